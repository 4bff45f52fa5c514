//! Three OmniPaxos replicas on one thread, with in-memory storage. The counterpart of
//! [`Lockstep`](crate::lockstep::Lockstep).

use std::fmt;

use bytes::Bytes;
use omnipaxos::{
    ClusterConfig, OmniPaxos, ServerConfig,
    messages::Message,
    storage::{Entry, NoSnapshot},
};
use omnipaxos_storage::memory_storage::MemoryStorage;

/// The log is trimmed each time it grows by this many entries.
const KEPT: usize = 10_000;

#[derive(Clone, Debug)]
struct Command(#[allow(dead_code, reason = "the payload is never read")] Bytes);

impl Entry for Command {
    type Snapshot = NoSnapshot;
}

struct Replica {
    engine: OmniPaxos<Command, MemoryStorage<Command>>,
    applied: usize,
}

/// Three replicas, one of which is the leader.
pub struct Lockstep {
    replicas: Vec<Replica>,
    messages: Vec<Message<Command>>,
    leader: usize,
    trimmed: usize,
    /// Commands applied by the leader.
    pub answered: u64,
}

impl fmt::Debug for Lockstep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lockstep").field("answered", &self.answered).finish_non_exhaustive()
    }
}

impl Lockstep {
    /// Creates the replicas and elects a leader. At most `batch` commands are sent together.
    pub fn new(batch: usize) -> Self {
        let nodes = vec![1, 2, 3];
        let replica = |pid| {
            let server = ServerConfig { pid, batch_size: batch, ..ServerConfig::default() };
            let cluster = ClusterConfig { configuration_id: 1, nodes: nodes.clone(), flexible_quorum: None };
            let engine = cluster.build_for_server(server, MemoryStorage::default());
            Replica { engine: engine.expect("the configuration is valid"), applied: 0 }
        };
        let replicas = nodes.iter().map(|pid| replica(*pid)).collect();
        let mut cluster = Self { replicas, messages: Vec::new(), leader: 0, trimmed: 0, answered: 0 };
        loop {
            cluster.replicas.iter_mut().for_each(|replica| replica.engine.tick());
            cluster.settle();
            if let Some((leader, true)) = cluster.replicas[0].engine.get_current_leader() {
                cluster.leader = leader as usize - 1;
                return cluster;
            }
        }
    }

    /// Proposes a batch of commands at the leader. They commit when the cluster [settles](Self::settle).
    pub fn propose(&mut self, commands: usize, command: &Bytes) {
        for _ in 0..commands {
            let appended = self.replicas[self.leader].engine.append(Command(command.clone()));
            assert!(appended.is_ok(), "the membership never changes");
        }
    }

    /// Delivers messages until none are left, then reads the decided entries.
    pub fn settle(&mut self) {
        loop {
            for replica in &mut self.replicas {
                replica.engine.take_outgoing_messages(&mut self.messages);
            }
            if self.messages.is_empty() {
                break;
            }
            for message in self.messages.drain(..) {
                let to = message.get_receiver() as usize - 1;
                self.replicas[to].engine.handle_incoming(message);
            }
        }
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            let decided =
                replica.engine.read_decided_suffix(replica.applied).map_or(0, |entries| entries.len());
            replica.applied += decided;
            self.answered += if index == self.leader { decided as u64 } else { 0 };
        }
        let applied = self.replicas[self.leader].applied;
        if applied - self.trimmed > KEPT && self.replicas[self.leader].engine.trim(Some(applied)).is_ok() {
            self.trimmed = applied;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = ".ci/full engines"]
    fn commands_are_answered() {
        let mut cluster = Lockstep::new(4);
        cluster.propose(20, &Bytes::from_static(b"command"));
        cluster.settle();
        assert_eq!(cluster.answered, 20);
    }
}
