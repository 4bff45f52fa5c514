//! Node 1 of a group, and the messages of its peers. Each node's disk has the node's id.

use alloc::{format, vec, vec::Vec};
use core::time::Duration;

use crate::{
    core::{
        Config, HeartbeatState, IncarnationState, Input, Lease, LogHash, Message, Output, Phase, Replica,
        Reported, Start, transition::Transition,
    },
    snapshot::SnapshotHeader,
    types::{
        Accepted, Ballot, Change, ChosenMembership, ClusterId, Entry, GroupId, HardState, Identity,
        Incarnation, Member, Membership, NodeId, Slot, StorageId, Time,
    },
};

pub(super) const LEASE: Duration = Duration::from_millis(300);
/// The first ballot of the subject, and ballots of node 2 on either side of it.
pub(super) const OWN: Ballot = Ballot { round: 2, node: NodeId(1) };
pub(super) const LOWER: Ballot = Ballot { round: 1, node: NodeId(2) };
pub(super) const HIGHER: Ballot = Ballot { round: 9, node: NodeId(2) };

pub(super) struct Subject {
    pub(super) replica: Replica,
    pub(super) outputs: Vec<Output>,
    pub(super) is_disk_held: bool,
}

impl Subject {
    pub(super) fn new() -> Self {
        Self::with(|_| ())
    }

    /// One of three voters, whose wait after the start is over.
    pub(super) fn with(adjust: impl FnOnce(&mut Start)) -> Self {
        let mut start = Start {
            group: GroupId(1),
            identity: Identity { cluster: ClusterId(1), node: NodeId(1), storage: StorageId(1) },
            incarnation: Incarnation(1),
            seed: 1,
            membership: ChosenMembership::first(voters(1, &[1, 2, 3])),
            hard_state: HardState { promised: LOWER, ..HardState::default() },
            trimmed: Slot::ZERO,
            tail: vec![],
            damaged: vec![],
            snapshot: None,
        };
        adjust(&mut start);
        let lease = Some(Lease { duration: LEASE, max_drift_permille: 0 });
        let mut replica =
            Replica::new(Config { lease, snapshots: true, ..Config::default() }, start, Time::default());
        replica.base.now = Time::at(LEASE);
        Self { replica, outputs: vec![], is_disk_held: false }
    }

    /// A leader whose election has found these entries on node 2.
    pub(super) fn leader(inherited: &[Entry]) -> Self {
        let mut this = Self::new();
        this.campaign();
        this.hear(2, promise(0, votes(1, inherited)));
        assert!(this.leads());
        this
    }

    /// The leader of an adjusted membership.
    pub(super) fn elected(adjust: impl FnOnce(&mut Membership)) -> Self {
        let mut this = Self::with(|start| adjust(&mut start.membership.membership));
        this.campaign();
        this.hear(2, promise(0, votes(1, &[])));
        assert!(this.leads());
        this
    }

    pub(super) fn campaign(&mut self) {
        self.replica.transition(Transition::Campaign { released: None, by_hand: false });
        self.step(Input::Tick);
    }

    pub(super) fn step(&mut self, input: Input) {
        let now = self.replica.base.now;
        self.replica.step(now, input);
        while let Some(output) = self.replica.poll() {
            if let Output::Persist { id, .. } = output
                && !self.is_disk_held
            {
                self.replica.step(now, Input::Persisted(id));
            }
            self.outputs.push(output);
        }
    }

    pub(super) fn hear(&mut self, node: u64, message: Message) {
        self.hear_disk(node, node, message);
    }

    pub(super) fn hear_disk(&mut self, node: u64, disk: u64, message: Message) {
        self.step(Input::Message { from: NodeId(node), storage: StorageId(disk), message });
    }

    pub(super) fn wait(&mut self, millis: u64) {
        self.replica.base.now = self.replica.base.now.plus(Duration::from_millis(millis));
        self.step(Input::Tick);
    }

    pub(super) fn force(&mut self, change: Change) {
        self.hear(2, Message::ChangeMembership { token: 1, expected: 1, changes: vec![change], force: true });
    }

    /// The last message with this name.
    pub(super) fn sent(&self, name: &str) -> Option<&Message> {
        self.outputs.iter().rev().find_map(|output| match output {
            Output::Send { message, .. } if message.name() == name => Some(message),
            _ => None,
        })
    }

    pub(super) fn has_alarm(&self, name: &str) -> bool {
        self.outputs
            .iter()
            .any(|it| matches!(it, Output::Alarm(alarm) if format!("{alarm:?}").starts_with(name)))
    }

    pub(super) fn leads(&self) -> bool {
        self.replica.role.phase() == Phase::Leader
    }

    pub(super) fn chosen(&self) -> u64 {
        self.replica.base.log.chosen().0
    }

    pub(super) fn last(&self) -> u64 {
        self.replica.base.log.last().0
    }
}

pub(super) fn voters(version: u64, nodes: &[u64]) -> Membership {
    let voter =
        |id: &u64| Member { storage: Some(StorageId(*id)), ..Member::voter(NodeId(*id), format!("{id}")) };
    Membership { version, ..Membership::new(nodes.iter().map(voter)) }
}

/// Nodes 4 and 5 replace both peers.
pub(super) fn replacement() -> Entry {
    voters(2, &[1, 4, 5]).to_entry()
}

pub(super) fn votes(first: u64, entries: &[Entry]) -> Reported {
    let records = entries.iter().cloned().map(|entry| Accepted { ballot: LOWER, entry });
    Reported {
        first: Slot(first),
        last: Slot::MAX,
        entries: (first..).map(Slot).zip(records).collect(),
        damaged: vec![],
    }
}

pub(super) const fn promise(chosen: u64, reported: Reported) -> Message {
    Message::Promise { ballot: OWN, chosen: Slot(chosen), reported }
}

pub(super) fn accept(slot: u64, entry: Entry, chosen: u64) -> Message {
    Message::Accept {
        ballot: HIGHER,
        start: Slot(1),
        first: Slot(slot),
        entries: vec![entry],
        chosen: Slot(chosen),
    }
}

pub(super) const fn accepted(upto: u64) -> Message {
    Message::Accepted { ballot: OWN, upto: Slot(upto), chosen: Slot::ZERO }
}

pub(super) fn learned(slot: u64, entry: Entry) -> Message {
    Message::Learned {
        from: Slot(slot),
        entries: vec![Accepted { ballot: LOWER, entry }],
        chosen: Slot(slot),
    }
}

pub(super) fn reply(round: u64, adjust: impl FnOnce(&mut HeartbeatState)) -> Message {
    let mut pulse = HeartbeatState {
        round,
        received: Slot::ZERO,
        accepted: Slot::ZERO,
        chosen: Slot::ZERO,
        ready: true,
        leased: true,
        checkpoint: LogHash::default(),
        life: IncarnationState::default(),
    };
    adjust(&mut pulse);
    Message::HeartbeatReply { ballot: OWN, pulse }
}

/// A snapshot at slot 5, with a newer membership of the same voters.
pub(super) fn snapshot() -> SnapshotHeader {
    let membership = ChosenMembership { at: Slot(4), ballot: HIGHER, membership: voters(2, &[1, 2, 3]) };
    SnapshotHeader { group: GroupId(1), upto: Slot(5), membership, ..SnapshotHeader::default() }
}
