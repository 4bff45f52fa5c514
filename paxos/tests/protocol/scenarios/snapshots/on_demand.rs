//! A replica that normally takes only checkpoints takes a full snapshot when a peer needs one.

use std::time::Duration;

use bytes::Bytes;
use paxos::{
    Accepted, Ballot, ChosenMembership, Entry, GroupId, HardState, Identity, Incarnation, Member, Membership,
    NodeId, Slot, SnapshotHeader, StorageId, Time,
    core::{Input, Message, Output, Replica, Start},
};

const CHECKPOINT: Slot = Slot(10);
const DONOR: usize = 0;
const FETCHER: usize = 1;

/// A donor whose log is trimmed up to a checkpoint, and an empty peer. Only catch-up messages are delivered.
struct Pair {
    replicas: [Replica; 2],
    now: Time,
    /// Whether each save that the donor asked for was a checkpoint.
    saves: Vec<bool>,
    chunk_reads: Vec<Slot>,
}

fn start(node: usize, upto: Slot) -> Start {
    let members = Membership::new((1..=3).map(|node| Member::voter(NodeId(node), "")));
    let membership = ChosenMembership::first(members);
    let header = SnapshotHeader { upto, membership: membership.clone(), ..SnapshotHeader::default() };
    Start {
        group: GroupId::default(),
        identity: Identity { node: NodeId(node as u64 + 1), ..Identity::default() },
        incarnation: Incarnation(1),
        seed: 1,
        membership,
        hard_state: HardState { chosen: upto, ..HardState::default() },
        trimmed: upto,
        tail: Vec::new(),
        damaged: Vec::new(),
        snapshot: (upto > Slot::ZERO).then_some(header),
    }
}

fn replica(start: Start) -> Replica {
    let mut replica = Replica::new(super::on_request(), start, Time::default());
    replica.use_checkpoints(true);
    replica
}

impl Pair {
    fn new() -> Self {
        let replicas = [start(DONOR, CHECKPOINT), start(FETCHER, Slot::ZERO)].map(replica);
        let mut pair = Self { replicas, now: Time::default(), saves: Vec::new(), chunk_reads: Vec::new() };
        pair.deliver(
            DONOR,
            Message::Learned { from: CHECKPOINT.next(), entries: Vec::new(), chosen: CHECKPOINT },
        );
        pair
    }

    fn deliver(&mut self, from: usize, message: Message) {
        let input = Input::Message { from: NodeId(from as u64 + 1), storage: StorageId::default(), message };
        self.step(1 - from, input);
    }

    fn step(&mut self, node: usize, input: Input) {
        self.replicas[node].step(self.now, input);
        while let Some(output) = self.replicas[node].poll() {
            match output {
                Output::Send { to, message } if !to.contains(&NodeId(3)) => self.deliver(node, message),
                Output::TakeSnapshot(_) => self.saves.push(self.replicas[node].wants_checkpoint()),
                Output::LoadChunk { upto, .. } => self.chunk_reads.push(upto),
                _ => {}
            }
        }
    }

    fn pass(&mut self, nodes: &[usize], seconds: u32) {
        for _ in 0..10 * seconds {
            self.now = self.now.plus(Duration::from_millis(100));
            for node in nodes {
                self.step(*node, Input::Tick);
            }
        }
    }

    fn is_fetching(&self) -> bool {
        self.replicas[FETCHER].status(self.now).fetch.is_some()
    }
}

#[test]
fn a_fetch_waits_for_as_long_as_the_snapshot_is_being_written() {
    let mut pair = Pair::new();
    pair.pass(&[DONOR, FETCHER], 1);
    for _ in 0..600 {
        assert!(pair.is_fetching());
        pair.pass(&[DONOR, FETCHER], 1);
    }
    assert_eq!((&pair.saves[..], &pair.chunk_reads[..]), (&[false][..], &[][..]));
    pair.step(DONOR, Input::SnapshotTaken { upto: CHECKPOINT });
    pair.pass(&[DONOR, FETCHER], 1);
    assert_eq!((&pair.saves[..], &pair.chunk_reads[..]), (&[false][..], &[CHECKPOINT][..]));
}

#[test]
fn a_snapshot_is_kept_for_a_silent_peer_in_proportion_to_the_length_of_its_transfer() {
    let mut pair = Pair::new();
    pair.pass(&[DONOR, FETCHER], 60);
    pair.step(DONOR, Input::SnapshotTaken { upto: CHECKPOINT });
    pair.pass(&[DONOR, FETCHER], 1);
    let data = Bytes::from_static(b"whole");
    pair.step(DONOR, Input::ChunkLoaded { to: NodeId(2), upto: CHECKPOINT, total: 5, offset: 0, data });
    pair.pass(&[DONOR], 50);
    assert_eq!(pair.replicas[DONOR].take_obsolete_snapshots(), None);
    pair.pass(&[DONOR], 20);
    assert_eq!(pair.replicas[DONOR].take_obsolete_snapshots(), Some(CHECKPOINT));
}

#[test]
fn nothing_is_applied_to_a_database_before_the_first_write_of_its_log_is_durable() {
    let mut replica = replica(start(FETCHER, Slot::ZERO));
    let now = Time::default();
    replica.apply_after_first_write();
    let entries = vec![Accepted { ballot: Ballot { round: 1, node: NodeId(1) }, entry: Entry::NOOP }];
    let message = Message::Learned { from: Slot(1), entries, chosen: Slot(1) };
    replica.step(now, Input::Message { from: NodeId(1), storage: StorageId::default(), message });
    let applies = |replica: &mut Replica| {
        std::iter::from_fn(|| replica.poll()).filter(|output| matches!(output, Output::Apply(_))).count()
    };
    assert_eq!(applies(&mut replica), 0);
    let write = replica.awaits().expect("the replica waits for the write");
    replica.step(now, Input::Persisted(write));
    assert_eq!(applies(&mut replica), 1);
}

#[test]
fn a_donor_that_needs_a_repair_before_it_can_take_a_snapshot_reports_that_it_has_none() {
    let mut damaged = start(DONOR, CHECKPOINT);
    let slot = CHECKPOINT.next();
    (damaged.hard_state.chosen, damaged.membership.at, damaged.damaged) = (slot, slot, vec![slot]);
    damaged.membership.membership = Membership::default();
    let mut donor = replica(damaged);
    let message = Message::FetchSnapshot { upto: CHECKPOINT, offset: 0 };
    donor.step(Time::default(), Input::Message { from: NodeId(2), storage: StorageId::default(), message });
    let total = std::iter::from_fn(|| donor.poll()).find_map(|output| match output {
        Output::Send { message: Message::SnapshotChunk { total, .. }, .. } => Some(total),
        _ => None,
    });
    assert_eq!(total, Some(0));
}
