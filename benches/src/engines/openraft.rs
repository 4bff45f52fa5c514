//! Three openraft nodes in one process, with the settings of openraft's own benchmark: an in-memory log, empty
//! commands, a state machine that does nothing, and function calls in place of a network.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Debug},
    io::Result,
    ops::RangeBounds,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use openraft::{
    Config, EntryPayload, LogState, Raft, RaftLogReader, RaftNetworkFactory, RaftSnapshotBuilder, Snapshot,
    SnapshotMeta, StoredMembership,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError},
    network::{RPCOption, v2::RaftNetworkV2},
    raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse},
    storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf},
};
use tokio::runtime::{Builder, Runtime};

use crate::services::load;

const COMMAND_BYTES: usize = 256;

openraft::declare_raft_types!(
    /// The type configuration: commands are strings, and replies are empty.
    pub Types: D = String, R = (), Node = ()
);

type Sent<T, E = RPCError<Types>> = std::result::Result<T, E>;
type Node = Raft<Types, Nothing>;
/// All nodes, indexed by id.
type Nodes = Arc<[OnceLock<Node>; 3]>;

#[derive(Default)]
struct Stored {
    entries: BTreeMap<u64, EntryOf<Types>>,
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Stored>>);

impl Log {
    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<EntryOf<Types>>> {
        Ok(self.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>> {
        let kept = self.lock();
        let last_log_id = kept.entries.last_key_value().map(|(_, entry)| entry.log_id).or(kept.purged);
        Ok(LogState { last_purged_log_id: kept.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<()> {
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        self.lock().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<()> {
        self.lock().entries.split_off(&last.map_or(0, |last| last.index + 1));
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> Result<()> {
        let mut kept = self.lock();
        kept.entries = kept.entries.split_off(&(upto.index + 1));
        kept.purged = Some(upto);
        Ok(())
    }
}

/// A state machine that only tracks the applied log id and the membership.
#[derive(Clone, Default)]
struct Nothing {
    applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
}

impl RaftSnapshotBuilder<Types> for Nothing {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, ()>> {
        Ok(Snapshot {
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            snapshot: (),
        })
    }
}

impl RaftStateMachine<Types> for Nothing {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S: Stream<Item = Result<EntryResponder<Types>>> + Unpin + Send>(
        &mut self,
        mut entries: S,
    ) -> Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, (): ()) -> Result<()> {
        *self = Self { applied: meta.last_log_id, membership: meta.last_membership.clone() };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, ()>>> {
        Ok(self.applied.and(Some(self.build_snapshot().await?)))
    }
}

/// An in-process connection to another node.
#[derive(Clone)]
struct Line {
    nodes: Nodes,
    to: usize,
}

impl Line {
    fn node(&self) -> &Node {
        self.nodes[self.to].wait()
    }
}

fn failed<E: From<NetworkError<Types>>>(error: impl std::error::Error + 'static) -> E {
    NetworkError::new(&error).into()
}

impl RaftNetworkV2<Types> for Line {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        entries: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendResult<Types>> {
        self.node().append_entries(entries).await.map_err(failed)
    }

    /// Pipelines the requests, which the default does not.
    fn stream_append<S>(
        &mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'_, Sent<BoxStream<'_, Sent<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async { Ok(self.node().stream_append(requests).map_err(failed).boxed()) })
    }

    async fn vote(&mut self, vote: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        self.node().vote(vote).await.map_err(failed)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Sent<SnapshotResponse<Types>, StreamingError<Types>> {
        self.node().install_full_snapshot(vote, snapshot).await.map_err(failed)
    }
}

impl RaftNetworkFactory<Types> for Line {
    type Network = Self;

    async fn new_client(&mut self, to: u64, (): &()) -> Self {
        Self { nodes: self.nodes.clone(), to: to as usize }
    }
}

/// A cluster with a leader, on a runtime with two threads.
pub struct Cluster {
    nodes: Nodes,
    leader: usize,
    runtime: Runtime,
}

impl Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("leader", &self.leader).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts the nodes and waits for a leader.
    pub fn start() -> Self {
        let config = Config {
            election_timeout_min: 200,
            election_timeout_max: 2_000,
            purge_batch_size: 1_024,
            max_payload_entries: 1_024,
            ..Config::default()
        };
        let config = Arc::new(config.validate().expect("the configuration is valid"));
        let nodes = Nodes::default();
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        let leader = runtime.block_on(async {
            for (id, node) in (0..).zip(nodes.iter()) {
                let line = Line { nodes: nodes.clone(), to: 0 };
                let raft = Raft::new(id, config.clone(), line, Log::default(), Nothing::default()).await;
                let _ = node.set(raft.expect("the node starts"));
            }
            nodes[0].wait().initialize(BTreeSet::from([0, 1, 2])).await.expect("all are new");
            loop {
                tokio::time::sleep(Duration::from_millis(100)).await;
                if let Some(leader) = nodes[0].wait().current_leader().await {
                    break leader as usize;
                }
            }
        });
        Self { nodes, leader, runtime }
    }

    /// Runs `clients` clients that each send `commands` commands to the leader. Returns the elapsed time.
    pub fn write(&self, clients: u64, commands: u64) -> Duration {
        self.send(&self.runtime, "v".repeat(COMMAND_BYTES), clients, commands)
    }

    /// Like [`write`](Self::write), with empty commands.
    pub fn write_empty(&self, clients: u64, commands: u64) -> Duration {
        self.write_from(&self.runtime, clients, commands)
    }

    /// Like [`write_empty`](Self::write_empty), with the clients on another runtime, as in openraft's own benchmark.
    pub fn write_from(&self, runtime: &Runtime, clients: u64, commands: u64) -> Duration {
        self.send(runtime, String::new(), clients, commands)
    }

    fn send(&self, runtime: &Runtime, command: String, clients: u64, commands: u64) -> Duration {
        load(runtime, clients, || {
            let leader = self.nodes[self.leader].wait().clone();
            let command = command.clone();
            async move {
                for _ in 0..commands {
                    leader.client_write(command.clone()).await.expect("the write is answered");
                }
            }
        })
    }
}
