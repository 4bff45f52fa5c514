//! What a node needs from the kind of state that it replicates. `R` is what the service's own code receives.

use std::{io, marker::PhantomData, path::Path, sync::Arc};

use async_trait::async_trait;
use axum::http::StatusCode;
use paxos::{
    Group, GroupId, Node, NodeError, Read, ReadError, Slot, SnapshotSource, StateMachine,
    internal::{
        GroupExt as _,
        service::{end_watches, set_time_back_to},
    },
    service::{Machine, Origin, Replica},
    typed::Service,
};
use paxos_transports::{client, client::ClientConfig};

use crate::{draining::Draining, failure::Result, http_error::HttpError, service::directory::DataDir};

/// Opens the state in a data directory. Blocks.
pub(crate) type Open<R> = Arc<dyn Fn(&DataDir) -> io::Result<Box<dyn Opened<R>>> + Send + Sync>;
/// Creates the state in a data directory from an unreplicated database. Blocks.
pub(crate) type Import<R> = Arc<dyn Fn(&Path, &DataDir) -> io::Result<Box<dyn Opened<R>>> + Send + Sync>;

/// The state as of a slot.
pub(crate) type Frozen = (Slot, Box<dyn SnapshotSource>);

/// Where a node's state comes from.
pub(crate) enum State<R> {
    Single {
        open: Open<R>,
        import: Option<Import<R>>,
    },
    Sharded {
        count: u16,
        open: Open<()>,
        /// Receives the configuration of a client of each shard.
        connect: fn(Vec<ClientConfig>, Option<&Draining>) -> R,
        announce: fn(&Node) -> Result<(), NodeError>,
    },
}

impl<R: 'static> State<R> {
    /// 0 if the service is not sharded.
    pub(crate) const fn shards(&self) -> u16 {
        if let Self::Sharded { count, .. } = self { *count } else { 0 }
    }

    pub(crate) const fn can_import(&self) -> bool {
        matches!(self, Self::Single { import: Some(_), .. })
    }

    pub(crate) fn open_machine(&self) -> Open<()> {
        match self {
            Self::Single { open, .. } => erase(Arc::clone(open)),
            Self::Sharded { open, .. } => Arc::clone(open),
        }
    }
}

/// A state machine that is not running yet.
#[async_trait]
pub(crate) trait Opened<R>: Send {
    fn machine(&mut self) -> &mut dyn StateMachine;

    fn into_machine(self: Box<Self>) -> Box<dyn StateMachine>;

    /// For `--restore-reset-time`. An untyped machine has no time.
    fn set_time_back_to(&mut self, _time_ms: u64) {}

    async fn start(
        self: Box<Self>,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<(R, Arc<dyn Serving>), NodeError>;
}

/// A state machine that runs.
#[async_trait]
pub(crate) trait Serving: Send + Sync {
    fn group(&self) -> &Group;

    /// A state that includes every acknowledged command.
    async fn freeze(&self) -> Result<Frozen, ReadError>;

    /// Runs before the node serves clients. An error stops the node.
    async fn prepare(&self) -> Result<()> {
        Ok(())
    }

    fn offer(&self, _clients: &client::Server) {}

    fn end_watches(&self) {}

    /// The active version of the service, and that of this program.
    fn versions(&self) -> (u32, u32) {
        (0, 0)
    }

    fn has_incremental_digest(&self) -> bool {
        false
    }

    fn data_bytes(&self) -> u64 {
        0
    }

    /// It prevents a backup.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Names, descriptions and values, which are summed over a node's shards.
    fn gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        Vec::new()
    }

    /// Executes an operation of the subcommand `sql`.
    async fn operate(&self, _operation: &str) -> Result<String, HttpError> {
        Err(StatusCode::NOT_FOUND.into())
    }
}

/// For callers that do not pass the replica to the service's code.
fn erase<R: 'static>(open: Open<R>) -> Open<()> {
    Arc::new(move |data| Ok(Box::new(Erased(open(data)?))))
}

struct Erased<R>(Box<dyn Opened<R>>);

#[async_trait]
impl<R> Opened<()> for Erased<R> {
    fn set_time_back_to(&mut self, time_ms: u64) {
        self.0.set_time_back_to(time_ms);
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        self.0.as_mut().machine()
    }

    fn into_machine(self: Box<Self>) -> Box<dyn StateMachine> {
        self.0.into_machine()
    }

    async fn start(
        self: Box<Self>,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<((), Arc<dyn Serving>), NodeError> {
        Ok(((), self.0.start(node, group, origin).await?.1))
    }
}

async fn freeze<M: StateMachine>(group: &Group) -> Result<Frozen, ReadError> {
    let (slot, source) =
        group.inspect(Read::Linearizable, |machine: &M| (machine.applied(), machine.snapshot())).await?;
    Ok((slot, source.map_err(|error| ReadError::Failed(error.to_string().into()))?))
}

#[async_trait]
impl<S: Service> Opened<Replica<S>> for Machine<S> {
    fn set_time_back_to(&mut self, time_ms: u64) {
        set_time_back_to(self, time_ms);
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        self
    }

    fn into_machine(self: Box<Self>) -> Box<dyn StateMachine> {
        self
    }

    async fn start(
        self: Box<Self>,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<(Replica<S>, Arc<dyn Serving>), NodeError> {
        let replica = Replica::start(node, group, origin, *self).await?;
        Ok((replica.clone(), Arc::new(replica)))
    }
}

#[async_trait]
impl<S: Service> Serving for Replica<S> {
    fn group(&self) -> &Group {
        Self::group(self)
    }

    async fn freeze(&self) -> Result<Frozen, ReadError> {
        freeze::<Machine<S>>(self.group()).await
    }

    fn offer(&self, clients: &client::Server) {
        clients.serve_replica(self);
    }

    fn end_watches(&self) {
        end_watches(self);
    }

    fn versions(&self) -> (u32, u32) {
        (*self.version().borrow(), S::VERSION)
    }
}

#[async_trait]
impl<M: StateMachine> Opened<Group> for M {
    fn machine(&mut self) -> &mut dyn StateMachine {
        self
    }

    fn into_machine(self: Box<Self>) -> Box<dyn StateMachine> {
        self
    }

    async fn start(
        self: Box<Self>,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<(Group, Arc<dyn Serving>), NodeError> {
        let group = origin.start(node, group, *self).await?;
        group.catch_up_before_stale_reads();
        Ok((group.clone(), Arc::new(Untyped::<M>(group, PhantomData))))
    }
}

struct Untyped<M>(Group, PhantomData<fn(M)>);

#[async_trait]
impl<M: StateMachine> Serving for Untyped<M> {
    fn group(&self) -> &Group {
        &self.0
    }

    async fn freeze(&self) -> Result<Frozen, ReadError> {
        freeze::<M>(&self.0).await
    }
}
