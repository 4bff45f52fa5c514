//! Three replicas of one group on one thread. Messages arrive instantly, writes are durable instantly and
//! nothing is lost, so only the cost of the protocol remains.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use paxos::{
    ChosenMembership, ClusterId, GroupId, HardState, Identity, Incarnation, Member, Membership, NodeId, Slot,
    StorageId, Time,
    core::{Config, Input, Message, Output, PersistId, Phase, Replica, Start, Token},
};

/// The replicas, with their in-flight messages and writes.
#[derive(Debug)]
pub struct Lockstep {
    /// Node `n` is at index `n - 1`.
    replicas: Vec<Replica>,
    messages: VecDeque<(NodeId, NodeId, Message)>,
    writes: VecDeque<(NodeId, PersistId)>,
    now: Time,
    last_token: u64,
    /// Commands applied by the node that proposed them.
    pub answered: u64,
    /// Commands applied, summed over all nodes.
    pub applied: u64,
    /// Messages sent, counted once per recipient.
    pub sent: u64,
    /// Log writes, each of which would need its own sync.
    pub written: u64,
}

impl Lockstep {
    /// Creates `nodes` replicas and runs them until one is the leader.
    pub fn new(nodes: u64, config: &Config) -> Self {
        let membership = Membership::new((1..=nodes).map(|node| Member::voter(NodeId(node), "")));
        let replica = |node| {
            let start = Start {
                group: GroupId(1),
                identity: Identity { cluster: ClusterId(1), node: NodeId(node), storage: StorageId(node) },
                incarnation: Incarnation(1),
                seed: node,
                membership: ChosenMembership::first(membership.clone()),
                hard_state: HardState::default(),
                trimmed: Slot::ZERO,
                tail: Vec::new(),
                damaged: Vec::new(),
                snapshot: None,
            };
            Replica::new(config.clone(), start, Time::default())
        };
        let mut cluster = Self {
            replicas: (1..=nodes).map(replica).collect(),
            messages: VecDeque::new(),
            writes: VecDeque::new(),
            now: Time::default(),
            last_token: 0,
            answered: 0,
            applied: 0,
            sent: 0,
            written: 0,
        };
        while cluster.leader().is_none() {
            cluster.pass(Duration::from_millis(10));
        }
        cluster
    }

    /// The current leader, if any.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |replica: &Replica| replica.status(self.now).phase == Phase::Leader;
        self.replicas.iter().position(leads).map(|index| NodeId(index as u64 + 1))
    }

    /// Advances the clock by `time`, ticks every replica and lets the cluster settle.
    pub fn pass(&mut self, time: Duration) {
        self.now = self.now.plus(time);
        for node in (1..=self.replicas.len() as u64).map(NodeId) {
            self.step(node, Input::Tick);
            self.poll(node);
        }
        self.settle();
    }

    /// Proposes a batch of commands at `node`. They commit when the cluster [settles](Self::settle).
    pub fn propose(&mut self, node: NodeId, commands: usize, command: &Bytes) {
        for _ in 0..commands {
            self.last_token += 1;
            self.step(node, Input::Propose { token: Token(self.last_token), command: command.clone() });
        }
        self.poll(node);
    }

    fn step(&mut self, node: NodeId, input: Input) {
        if let Some(replica) = self.replicas.get_mut(index_of(node)) {
            replica.step(self.now, input);
        }
    }

    fn poll(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(index_of(node)) else {
            return;
        };
        while let Some(output) = replica.poll() {
            match output {
                Output::Send { to, message } => {
                    self.sent += to.iter().count() as u64;
                    self.messages.extend(to.iter().map(|to| (node, *to, message.clone())));
                }
                Output::Persist { id, .. } => {
                    self.written += 1;
                    self.writes.push_back((node, id));
                }
                Output::Apply(entry) => {
                    self.applied += entry.commands.len() as u64;
                    self.answered +=
                        entry.commands.iter().filter(|command| command.token.is_some()).count() as u64;
                }
                Output::Alarm(alarm) => panic!("{alarm:?}"),
                _ => {}
            }
        }
    }

    /// Delivers messages and completes writes until none are left. A node receives all its pending inputs
    /// before it is polled.
    pub fn settle(&mut self) {
        // Advance the clock slightly, so that timers fire as they would in a real run.
        self.now = self.now.plus(Duration::from_micros(10));
        while !self.messages.is_empty() || !self.writes.is_empty() {
            for _ in 0..self.writes.len() {
                if let Some((node, id)) = self.writes.pop_front() {
                    self.step(node, Input::Persisted(id));
                }
            }
            for _ in 0..self.messages.len() {
                if let Some((from, to, message)) = self.messages.pop_front() {
                    let storage = StorageId(from.0);
                    let input = Input::Message { from, storage, message };
                    self.step(to, input);
                }
            }
            for node in 1..=self.replicas.len() as u64 {
                self.poll(NodeId(node));
            }
        }
    }
}

const fn index_of(node: NodeId) -> usize {
    (node.0 as usize).wrapping_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_from_every_node_are_applied_everywhere() {
        let mut cluster = Lockstep::new(3, &Config::default());
        let command = Bytes::from_static(b"command");
        for node in 1..=3 {
            cluster.propose(NodeId(node), 10, &command);
        }
        cluster.settle();
        for _ in 0..20 {
            cluster.pass(Duration::from_millis(10));
        }
        assert_eq!((cluster.answered, cluster.applied), (30, 90));
    }
}
