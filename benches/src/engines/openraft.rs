//! Three openraft nodes in one process, each on its own thread, with an in-memory log. The counterpart of
//! [`Cluster`](crate::cluster::Cluster).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Debug},
    io::Cursor,
    ops::RangeBounds,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use openraft::{
    Config, Entry, EntryPayload, LogId, LogState, OptionalSend, Raft, RaftLogReader, RaftNetwork,
    RaftNetworkFactory, RaftSnapshotBuilder, Snapshot, SnapshotMeta, SnapshotPolicy, StorageError,
    StoredMembership, Vote,
    error::{InstallSnapshotError, RPCError, RaftError},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
        VoteRequest, VoteResponse,
    },
    storage::{LogFlushed, RaftLogStorage, RaftStateMachine},
};
use tokio::runtime::{Builder, Handle};

use crate::cluster::COMMAND_BYTES;

openraft::declare_raft_types!(
    /// The type configuration: commands are bytes, and replies are empty.
    pub Types: D = Bytes, R = (), Node = ()
);

type Result<T> = std::result::Result<T, StorageError<u64>>;

/// All nodes, indexed by id.
type Nodes = Arc<[OnceLock<Raft<Types>>; 3]>;

#[derive(Default)]
struct Stored {
    entries: BTreeMap<u64, Entry<Types>>,
    vote: Option<Vote<u64>>,
    purged: Option<LogId<u64>>,
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Stored>>);

impl Log {
    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<Types>>> {
        Ok(self.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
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

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        Ok(self.lock().vote)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<()>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.lock().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<()> {
        self.lock().entries.split_off(&from.index);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<()> {
        let mut kept = self.lock();
        kept.entries = kept.entries.split_off(&(upto.index + 1));
        kept.purged = Some(upto);
        Ok(())
    }
}

/// A state machine that only tracks the applied log id and the membership, so that it adds no cost to the
/// measurement.
#[derive(Clone, Default)]
struct Counter {
    applied: Option<LogId<u64>>,
    membership: StoredMembership<u64, ()>,
}

impl Counter {
    fn meta(&self) -> SnapshotMeta<u64, ()> {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            snapshot_id: self.applied.map_or_else(String::new, |applied| applied.to_string()),
        }
    }
}

impl RaftSnapshotBuilder<Types> for Counter {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        Ok(Snapshot { meta: self.meta(), snapshot: Box::default() })
    }
}

impl RaftStateMachine<Types> for Counter {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, StoredMembership<u64, ()>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let apply = |entry: Entry<Types>| {
            self.applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, ()>,
        _: Box<Cursor<Vec<u8>>>,
    ) -> Result<()> {
        (self.applied, self.membership) = (meta.last_log_id, meta.last_membership.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        let snapshot = || Snapshot { meta: self.meta(), snapshot: Box::default() };
        Ok(self.applied.is_some().then(snapshot))
    }
}

/// An in-process connection to another node.
#[derive(Clone)]
struct Line {
    nodes: Nodes,
    to: usize,
}

type Failed<E = openraft::error::Infallible> = RPCError<u64, (), RaftError<u64, E>>;

impl Line {
    fn node(&self) -> &Raft<Types> {
        self.nodes[self.to].wait()
    }
}

fn failed<E: std::error::Error + 'static>(error: RaftError<u64, E>) -> Failed<E> {
    RPCError::Network(openraft::error::NetworkError::new(&error))
}

impl RaftNetwork<Types> for Line {
    async fn append_entries(
        &mut self,
        entries: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> std::result::Result<AppendEntriesResponse<u64>, Failed> {
        self.node().append_entries(entries).await.map_err(failed)
    }

    async fn install_snapshot(
        &mut self,
        snapshot: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> std::result::Result<InstallSnapshotResponse<u64>, Failed<InstallSnapshotError>> {
        self.node().install_snapshot(snapshot).await.map_err(failed)
    }

    async fn vote(
        &mut self,
        vote: VoteRequest<u64>,
        _: RPCOption,
    ) -> std::result::Result<VoteResponse<u64>, Failed> {
        self.node().vote(vote).await.map_err(failed)
    }
}

impl RaftNetworkFactory<Types> for Line {
    type Network = Self;

    async fn new_client(&mut self, to: u64, (): &()) -> Self {
        Self { nodes: self.nodes.clone(), to: to as usize }
    }
}

/// A cluster with a leader.
pub struct Cluster {
    nodes: Nodes,
    runtimes: Vec<Handle>,
    leader: usize,
}

impl Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("leader", &self.leader).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts the nodes and waits for a leader.
    pub fn start() -> Self {
        let nodes: Nodes = Arc::default();
        let config = Config { snapshot_policy: SnapshotPolicy::LogsSinceLast(50_000), ..Config::default() };
        let config = Arc::new(config.validate().expect("the configuration is valid"));
        let mut runtimes = Vec::new();
        for id in 0..3 {
            let (nodes, config) = (nodes.clone(), config.clone());
            let (ready, started) = mpsc::channel();
            thread::spawn(move || {
                let runtime =
                    Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
                runtime.block_on(async {
                    let line = Line { nodes: nodes.clone(), to: 0 };
                    let raft = Raft::new(id, config, line, Log::default(), Counter::default()).await;
                    let raft = raft.expect("the node starts");
                    let mut metrics = raft.server_metrics();
                    let _ = nodes[id as usize].set(raft);
                    let _ = ready.send(runtime.handle().clone());
                    // Runs until the node is shut down.
                    while metrics.changed().await.is_ok() {}
                });
            });
            runtimes.push(started.recv().expect("the node starts"));
        }
        let first = nodes[0].wait();
        runtimes[0].block_on(async {
            first.initialize(BTreeSet::from([0, 1, 2])).await.expect("all are new");
        });
        let leader = loop {
            if let Some(leader) = runtimes[0].block_on(first.current_leader()) {
                break leader as usize;
            }
            thread::yield_now();
        };
        Self { nodes, runtimes, leader }
    }

    /// Runs `clients` clients that each send `commands` commands to the leader. Returns the elapsed time.
    pub fn write(&self, clients: u64, commands: u64) -> Duration {
        let (done, all_done) = mpsc::channel::<()>();
        let start = Instant::now();
        for _ in 0..clients {
            let (raft, done) = (self.nodes[self.leader].wait().clone(), done.clone());
            self.runtimes[self.leader].spawn(async move {
                let command = Bytes::from(vec![b'v'; COMMAND_BYTES]);
                for _ in 0..commands {
                    raft.client_write(command.clone()).await.expect("the write is answered");
                }
                drop(done);
            });
        }
        drop(done);
        // Returns when the last client has dropped its sender.
        let _ = all_done.recv();
        start.elapsed()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (node, runtime) in self.nodes.iter().zip(&self.runtimes) {
            let _ = runtime.block_on(node.wait().shutdown());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_is_answered() {
        assert!(Cluster::start().write(7, 3) > Duration::ZERO);
    }
}
