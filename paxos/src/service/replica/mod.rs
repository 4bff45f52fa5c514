//! A service on one node.

mod effects;
mod evaluations;
mod gate;
mod intake;
mod key_monitor;
mod leading;
mod local;
mod outages;
mod progress;
mod streak;

use std::{
    boxed::Box,
    fmt, format,
    string::String,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::sync::watch;

use self::{gate::Gate, intake::Intake, local::Local};
use crate::{
    alarm::AlarmKind,
    error::ReadError,
    host::AnyMachine,
    node::{Group, Node, NodeError, Read, ext::GroupExt as _},
    planted::{self, Bug},
    service::{
        client::handle::Handle,
        error::Error,
        machine::{
            Machine,
            format::{self, Query, Timer},
            pipelines::wire::Header,
            position::Position,
            published::Published,
            untyped::Untyped,
            versions,
        },
    },
    sessions::Link,
    state_machine::StateMachine,
    support::{opaque::Opaque, small_bytes::SmallBytes, tasks::spawn, unwind::caught},
    typed::{Service, TypedStateMachine, decode_command, decode_query, topics::Topic},
    types::{GroupId, Membership, Slot},
};

/// How a replica gets its first membership.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The group has these initial members; see [`Node::add_group`].
    Members(Membership),
    /// The group exists, and adds this node or has added it; see [`Node::join_group`].
    Join,
    /// A new group starts from this node's existing data; see [`Node::bootstrap_group`].
    Import {
        /// This node's address.
        address: String,
    },
}

impl Origin {
    /// Starts any state machine as a group of `node`, with the method that the variant names.
    pub async fn start(
        self,
        node: &Node,
        group: GroupId,
        machine: impl StateMachine,
    ) -> Result<Group, NodeError> {
        self.open(node, group, Box::new(machine)).await
    }

    fn open(
        self,
        node: &Node,
        group: GroupId,
        machine: Box<dyn AnyMachine>,
    ) -> BoxFuture<'_, Result<Group, NodeError>> {
        match self {
            Self::Members(members) => node.open_group(group, Some(members), machine),
            Self::Join => node.open_group(group, None, machine),
            Self::Import { address } => node.create_group(group, address, machine),
        }
    }
}

/// The service `S` on one node. Clones are cheap. It runs until its group stops, also without any clone.
pub struct Replica<S> {
    group: Group,
    gate: Opaque<Gate>,
    handle: Handle<S>,
    applied: Arc<watch::Receiver<Slot>>,
}

impl<S: Service> Replica<S> {
    /// Starts `machine` as a group of `node`.
    ///
    /// This [announces](Node::announce) the service's [version](Service::VERSION), so all services of a node must
    /// have the same one, and the program must announce nothing else.
    ///
    /// # Errors
    ///
    /// The node already announces something else, the version is 0, or the group cannot be started.
    pub async fn start(
        node: &Node,
        group: GroupId,
        origin: Origin,
        mut machine: Machine<S>,
    ) -> Result<Self, NodeError> {
        let prepared = Prepared::new(node, &origin, &mut machine.untyped)?;
        let group = origin.open(node, group, Box::new(machine)).await?;
        let applied = prepared.applied.clone();
        let (gate, local) = prepared.serve(node, group.clone(), version_of::<S>, topic_of::<S>);
        Ok(Self { handle: local.into_handle(), group, gate: Opaque::new(gate), applied })
    }

    /// Announces the service's version, as [`start`](Self::start) does. With [placement](crate::placement), call this
    /// when the node starts: a version becomes active only once all nodes announce it, also those without a replica.
    ///
    /// # Errors
    ///
    /// The node already announces something else, or the version is 0.
    pub fn announce(node: &Node) -> Result<(), NodeError> {
        announce(node, S::VERSION)
    }

    /// A handle that sends its requests through this node. All are clones of one.
    pub fn handle(&self) -> Handle<S> {
        self.handle.clone()
    }

    /// Why the service's [timer](crate::typed::TypedStateMachine::timer) has not run for a while. A follower does not know.
    pub fn timer_alarm(&self) -> Option<String> {
        self.group.alarms().text(AlarmKind::TimerFails)
    }

    /// The group, for administration and for [tasks on the leader](Group::while_leader).
    pub const fn group(&self) -> &Group {
        &self.group
    }

    /// Notifies whenever this replica has applied commands or a snapshot, and holds the slot of the last one.
    ///
    /// Notifications are merged if the receiver is slow, so query the state after each. That query sees the
    /// commands even if it is [stale](crate::Read::Stale). The channel closes when the group stops.
    pub fn applied(&self) -> watch::Receiver<Slot> {
        let mut applied = watch::Receiver::clone(&self.applied);
        self.gate.published.watchers.demand.notify_one();
        applied.mark_unchanged();
        applied
    }

    /// Watches the *active* [version](Service::VERSION) of the service, as far as this replica has applied the
    /// log. It rises soon after all members have announced a newer one, unless one
    /// [holds a rollback open](crate::node::Config::holds_rollback). From then on, an older node halts.
    pub fn version(&self) -> watch::Receiver<u32> {
        self.gate.active_version.clone()
    }
}

impl<S: TypedStateMachine> Replica<S> {
    /// Runs a closure on this node's state in memory, and returns its result with the state's position: a
    /// query that needs no encoding, and is not retried. Commands wait while it runs.
    pub async fn inspect<T: Send + 'static>(
        &self,
        read: Read,
        inspect: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<(T, Position), Error> {
        let inspected = self.group.inspect(read, |machine: &Machine<S>| machine.inspect(inspect)).await?;
        inspected.ok_or_else(|| Error::Rejected("`inspect` needs a machine from `Machine::new`".into()))
    }
}

/// Fails the current and all later watches and feeds at the replica, so that they do not delay a shutdown.
pub fn end_watches<S: Service>(replica: &Replica<S>) {
    replica.gate.published.watchers.close("this node is shutting down".into());
}

/// For one client in another process.
pub fn link<S: Service>(replica: &Replica<S>) -> Arc<dyn Link> {
    Arc::new(Intake::new(Gate::clone(&replica.gate)))
}

/// For a client in another process. The query is submitted at the call.
pub fn query_encoded<S: Service>(
    replica: &Replica<S>,
    read: Read,
    query: Bytes,
) -> impl Future<Output = Result<Bytes, ReadError>> + Send + use<S> {
    Published::query(replica.gate.published.clone(), replica.group.clone(), read, SmallBytes::Shared(query))
        .map(|answer| answer.map(Bytes::from))
}

/// The time in Unix milliseconds and the encoded command of the replica's timer.
pub async fn timer<S: Service>(replica: &Replica<S>) -> Result<Option<(u64, Bytes)>, ReadError> {
    let answer = replica.group.query(Read::Linearizable, Query::Timer.encode()).await?;
    Ok(Timer::decode(answer).map(|timer| (timer.at_ms, timer.command)))
}

impl<S> Clone for Replica<S> {
    fn clone(&self) -> Self {
        Self {
            group: self.group.clone(),
            gate: self.gate.clone(),
            handle: self.handle.clone(),
            applied: self.applied.clone(),
        }
    }
}

impl<S> fmt::Debug for Replica<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(&self.group).finish()
    }
}

fn announce(node: &Node, version: u32) -> Result<(), NodeError> {
    let liveness = node.liveness();
    let announcement = versions::announcement(version);
    if version == 0 {
        return Err(NodeError::Configuration("the service's `VERSION` is 0; it must be at least 1".into()));
    }
    if ![Bytes::new(), announcement.clone()].contains(&liveness.metadata()) {
        return Err(NodeError::Configuration(
            "the node already announces other metadata; give all its services the same `VERSION`, and do not \
             call `Node::announce`"
                .into(),
        ));
    }
    node.announce(announcement)
}

/// What a replica keeps of its machine, before the group takes that. It is not generic, so that a service's
/// crate does not compile the replica's tasks.
struct Prepared {
    own_version: u32,
    active_version: watch::Receiver<u32>,
    applied: Arc<watch::Receiver<Slot>>,
    sender: Weak<watch::Sender<Slot>>,
    published: Arc<Published>,
    can_limit_reads: bool,
}

impl Prepared {
    fn new(node: &Node, origin: &Origin, machine: &mut Untyped) -> Result<Self, NodeError> {
        announce(node, machine.service.version)?;
        let prepared = Self {
            own_version: machine.service.version,
            active_version: machine.version.subscribe(),
            applied: Arc::new(machine.applied.subscribe()),
            sender: Arc::downgrade(&machine.applied),
            published: machine.published.clone(),
            can_limit_reads: machine.can_limit_reads(),
        };
        machine.share_quotas(node.result_quotas.clone());
        if let Origin::Import { .. } = origin {
            machine.prepare_bootstrap(node.liveness().wall_clock().as_millis() as u64)?;
        }
        Ok(prepared)
    }

    fn serve(
        self,
        node: &Node,
        group: Group,
        version_of: fn(&[u8]) -> Result<u32, String>,
        topic_of: fn(&[u8]) -> Option<Topic>,
    ) -> (Gate, Local) {
        group.catch_up_before_stale_reads();
        group.record_digests();
        if !planted::is(Bug::ShutdownWithoutCheckpoint) {
            group.save_at_shutdown();
        }
        if let Some(flag) = node.admits_clients.get() {
            group.admit_requests_while(flag.clone());
        }
        let gate = Gate {
            membership: group.membership(),
            leader: group.leader(),
            clock: node.clock(),
            max_command_bytes: node.replica_config().max_command_bytes,
            max_batch_commands: node.replica_config().max_batch_commands,
            uses_threads: node.uses_threads(),
            group: group.clone(),
            liveness: node.liveness(),
            published: self.published.clone(),
            active_version: self.active_version,
            own_version: self.own_version,
            can_limit_reads: self.can_limit_reads,
            version_of,
        };
        gate.clock.follow_date_at_once();
        let _ = self.published.clock.set(gate.clock.clone());
        spawn(gate.clone().raise_version());
        spawn(gate.clone().settle_versions());
        spawn(leading::run(gate.clone()));
        spawn(key_monitor::run(gate.clone()));
        spawn(local::attend(
            group.clone(),
            node.liveness(),
            self.published.clone(),
            self.sender,
            self.applied,
        ));
        let local = Local::new(Intake::for_handle(gate.clone()), group, self.published, topic_of);
        (gate, local)
    }
}

/// A panic must not end the task that serves all calls of a client.
fn version_of<S: Service>(command: &[u8]) -> Result<u32, String> {
    let version = caught("checking the command panicked", || {
        if Header::split(command).is_some_and(|(header, _)| !header.is_call()) {
            return Ok(1);
        }
        // A key needs the time, and a pipeline its table.
        let own = format::unwrapped(command);
        let least = (own.len() < command.len()).into();
        decode_command(own).map(|command| S::version_of(&command).max(least))
    })?;
    version.map_err(|error| format!("{error}; this node runs version {}", S::VERSION))
}

fn topic_of<S: Service>(query: &[u8]) -> Option<Topic> {
    S::topic(&decode_query(query)?).map(Topic::of)
}
