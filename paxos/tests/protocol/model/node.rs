//! One node in the model: the real replica, its disk, and the effects of an event.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    Accepted, Ballot, ChosenMembership, ClusterId, Entry, GroupId, HardState, Identity, Incarnation,
    Membership, NodeId, Slot, StorageId, Time, WriteOp,
    core::{
        ChosenEntry, Command, Config, Input, Lease, Message, Output, PersistId, Phase, Replica, Start, Timer,
        Token,
    },
    snapshot::SnapshotHeader,
};

use crate::model::Bounds;

pub(crate) const NEW_DISK: StorageId = StorageId(100);

const LEASE: Lease = Lease { duration: Duration::from_nanos(200), max_drift_permille: 0 };

/// The time until a lease expires. It is late enough for every timeout since time zero to have expired.
const START: Time = Time::at(Duration::from_secs(1_000));

/// A fingerprint that is the same in every run.
pub(crate) fn fingerprint(what: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct Packet {
    pub(crate) from: u64,
    storage: StorageId,
    pub(crate) to: u64,
    pub(crate) message: Message,
}

/// An event at one node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    /// A message arrives.
    Deliver(Arc<Packet>),
    /// The election timer fires and the pre-vote succeeds.
    Campaign,
    /// A leader's next heartbeat is due.
    Heartbeat,
    /// The oldest pending write becomes durable.
    Sync,
    /// The user requests a membership change and proposes a command.
    Change,
    /// A read begins, which must see every slot that some node has applied: up to `visible`.
    Read { visible: Slot },
    /// The node crashes, loses its pending writes, and restarts.
    Restart,
    /// Like `Restart`, and the record of this slot is damaged.
    Damage(Slot),
    /// Like `Restart`, with a new disk.
    LoseDisk,
    /// One lease duration passes. This happens on all nodes at once.
    Expire,
}

/// A durable accept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Vote {
    pub(crate) slot: Slot,
    pub(crate) ballot: Ballot,
    /// The entry's payload: empty for a no-op.
    pub(crate) value: Bytes,
    pub(crate) voter: (NodeId, StorageId),
}

/// The effects of an event.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) sent: Vec<Packet>,
    pub(crate) votes: Vec<Vote>,
    /// An invariant violation that the node detected locally.
    pub(crate) fault: Option<String>,
}

/// A pending write, and whether it counts as a vote. A learned entry does not.
#[derive(Clone, Debug, Hash)]
struct Change {
    op: WriteOp,
    is_vote: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Read {
    /// The lowest valid read index.
    pub(crate) visible: Slot,
    pub(crate) is_answered: bool,
}

/// The token of a node's first read.
const FIRST_READ: u64 = 200;

#[derive(Clone, Debug, Hash)]
pub(crate) struct ModelNode {
    node: u64,
    replica: Replica,
    incarnations: u64,
    has_witness: bool,
    storage: StorageId,
    now: Time,
    pub(crate) damaged: BTreeSet<Slot>,
    pub(crate) durable: HardState,
    /// The header that a witness has saved last, and the slot up to which its log is trimmed.
    header: Option<SnapshotHeader>,
    trimmed: Slot,
    pub(crate) entries: BTreeMap<Slot, Accepted>,
    /// Pending writes, oldest first.
    writing: VecDeque<Vec<Change>>,
    /// The entries that this incarnation has applied, starting at slot 1.
    pub(crate) applied: Vec<(Ballot, Vec<Command>)>,
    pub(crate) candidacies: usize,
    pub(crate) heartbeats: usize,
    pub(crate) has_changed: bool,
    /// The reads that have begun, in order.
    pub(crate) reads: Vec<Read>,
}

/// The payload of the `count`th command that `node` proposes.
pub(crate) fn command(node: u64, count: u64) -> Bytes {
    Bytes::from(format!("n{node} c{count}"))
}

/// The membership in force at the stored commit index.
fn in_force(bounds: &Bounds, hard_state: HardState, entries: &BTreeMap<Slot, Accepted>) -> ChosenMembership {
    let at = hard_state.membership;
    let stored = entries.get(&at).and_then(|Accepted { ballot, entry }| {
        Some(ChosenMembership { at, ballot: *ballot, membership: Membership::from_entry(entry)? })
    });
    stored.unwrap_or_else(|| ChosenMembership::first(bounds.initial_members()))
}

const fn storage(node: u64, has_witness: bool) -> StorageId {
    if has_witness && node == 3 { StorageId(node).to_witness() } else { StorageId(node) }
}

/// The replica of a fresh node, or of one that restarts from the disk of `before`.
fn replica(node: u64, bounds: &Bounds, before: Option<&ModelNode>) -> Replica {
    let storage = before.map_or(storage(node, bounds.has_witness), |it| it.storage);
    let (hard_state, entries) = before.map_or_default(|it| (it.durable, it.entries.clone()));
    let config = Config {
        // Send the commit index as soon as it advances, without a timer.
        max_watermark_delay: Duration::ZERO,
        max_copy_delay: Duration::ZERO,
        // The minimum gap between read rounds is a hundredth of this, so that they overlap without a timer.
        heartbeat_interval: Duration::from_nanos(99),
        snapshots: storage.is_witness(),
        lease: bounds.expiries.map(|_| LEASE),
        snapshot_entries: 1,
        keep_entries: 0,
        max_laggard_entries: 0,
        ..Config::default()
    };
    let config = if bounds.has_witness {
        Config { max_batch_commands: 1, max_cache_bytes: 0, ..config }
    } else {
        config
    };
    let tail = entries.range(hard_state.chosen.next()..);
    let start = Start {
        group: GroupId(1),
        identity: Identity { cluster: ClusterId(1), node: NodeId(node), storage },
        incarnation: Incarnation(before.map_or(1, |it| it.incarnations)),
        seed: 0,
        membership: in_force(bounds, hard_state, &entries),
        hard_state,
        trimmed: before.map_or(Slot::ZERO, |it| it.trimmed),
        tail: tail.map(|(slot, accepted)| (*slot, accepted.clone())).collect(),
        damaged: before.iter().flat_map(|it| &it.damaged).copied().collect(),
        snapshot: before.and_then(|it| it.header.clone()),
    };
    // A fresh node has already waited for the leases of earlier incarnations.
    let fresh =
        Time::at(START.since_origin().saturating_sub(config.lease.map_or(Duration::ZERO, |it| it.duration)));
    Replica::new(config, start, before.map_or(fresh, |it| it.now))
}

impl ModelNode {
    /// A fresh node on which its commands have been proposed.
    pub(crate) fn new(node: u64, bounds: &Bounds) -> Self {
        let proposals = bounds.proposals.get(node as usize - 1).copied().unwrap_or(0);
        let has_witness = bounds.has_witness;
        let mut model_node = Self {
            node,
            replica: replica(node, bounds, None),
            storage: storage(node, has_witness),
            now: START,
            damaged: BTreeSet::new(),
            has_witness,
            header: None,
            trimmed: Slot::ZERO,
            incarnations: 1,
            durable: HardState::default(),
            entries: BTreeMap::new(),
            writing: VecDeque::new(),
            applied: Vec::new(),
            candidacies: 0,
            heartbeats: 0,
            has_changed: false,
            reads: Vec::new(),
        };
        model_node.step(Input::Tick, &mut Effects::default());
        for count in 1..=proposals as u64 {
            let input = Input::Propose { token: Token(count), command: command(node, count) };
            model_node.step(input, &mut Effects::default());
        }
        model_node.replica.normalize();
        model_node
    }

    pub(crate) fn phase(&self) -> Phase {
        self.replica.status(self.now).phase
    }

    /// The slot up to which a witness may have dropped its entries.
    pub(crate) fn given_up(&self) -> Slot {
        self.header.as_ref().map_or(Slot::ZERO, |header| header.upto)
    }

    pub(crate) fn holds_lease(&self) -> bool {
        self.replica.lease().is_some_and(|(_, until)| self.now < until)
    }

    pub(crate) fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// The node's state after `event`, and the effects.
    pub(crate) fn after(&self, event: &Event, bounds: &Bounds) -> (Self, Effects) {
        let mut next = self.clone();
        let mut effects = Effects::default();
        let attempt = catch_unwind(AssertUnwindSafe(|| next.handle(event, bounds, &mut effects)));
        if attempt.is_err() {
            effects.fault = Some(format!("n{} panics", self.node));
        }
        effects.sent.retain(|packet| bounds.carries(packet));
        (next, effects)
    }

    fn handle(&mut self, event: &Event, bounds: &Bounds, effects: &mut Effects) {
        match event {
            Event::Deliver(packet) => {
                let message = packet.message.clone();
                self.receive((packet.from, packet.storage), message, effects);
            }
            Event::Campaign => {
                self.candidacies += 1;
                self.replica.expire(Timer::Election);
                self.step(Input::Tick, effects);
                self.grant_pre_vote(effects);
            }
            Event::Heartbeat => {
                self.heartbeats += 1;
                self.replica.expire(Timer::Heartbeat);
                self.step(Input::Tick, effects);
            }
            Event::Sync => self.sync(effects),
            Event::Change => self.change(bounds, effects),
            Event::Read { visible } => {
                let token = Token(FIRST_READ + self.reads.len() as u64);
                self.reads.push(Read { visible: *visible, is_answered: false });
                self.step(Input::Read { token }, effects);
            }
            Event::Restart => self.restart(bounds, effects),
            Event::Damage(slot) => {
                self.entries.remove(slot);
                self.damaged.insert(*slot);
                self.restart(bounds, effects);
            }
            Event::LoseDisk => {
                (self.storage, self.durable) = (NEW_DISK, HardState::default());
                self.entries.clear();
                self.restart(bounds, effects);
            }
            Event::Expire => {
                self.now = self.now.plus(LEASE.duration);
                self.step(Input::Tick, effects);
            }
        }
        while bounds.disks_lag.get(self.node as usize - 1) != Some(&true) && self.is_writing() {
            self.sync(effects);
        }
        self.replica.normalize();
    }

    fn restart(&mut self, bounds: &Bounds, effects: &mut Effects) {
        self.writing.clear();
        self.applied.truncate(self.given_up().0 as usize);
        self.incarnations += 1;
        self.replica = replica(self.node, bounds, Some(self));
        self.step(Input::Tick, effects);
    }

    fn change(&mut self, bounds: &Bounds, effects: &mut Effects) {
        self.has_changed = true;
        let leaves = |node: &u64| Some(*node) != bounds.last_voter;
        // Demote node 1 instead of removing it: a removed leader would accept no further commands.
        let changes = (1..=3).filter(leaves).map(|node| match node {
            1 => paxos::Change::Demote { node: NodeId(node) },
            _ => paxos::Change::Remove { node: NodeId(node) },
        });
        let replace = paxos::Change::Replace { node: NodeId(3), by: NodeId(4), address: String::new() };
        let change = Input::ChangeMembership {
            token: Token(100),
            expected: bounds.initial_members().version,
            changes: if bounds.replaces { vec![replace] } else { changes.collect() },
            force: true,
        };
        self.step(change, effects);
        // A lease is stale as soon as the rival commits, and a second command would multiply the states.
        if bounds.expiries.is_some() {
            return;
        }
        let next = bounds.proposals[self.node as usize - 1] as u64 + 1;
        let propose = Input::Propose { token: Token(next), command: command(self.node, next) };
        self.step(propose, effects);
    }

    fn receive(&mut self, (from, storage): (u64, StorageId), message: Message, effects: &mut Effects) {
        let input = Input::Message { from: NodeId(from), storage, message };
        self.step(input, effects);
    }

    /// A pre-vote promises nothing, so a candidacy must be safe whatever the peers reply. Here they always
    /// agree, and never reveal the ballots that they have seen.
    fn grant_pre_vote(&mut self, effects: &mut Effects) {
        let pre_vote = effects.sent.iter().find_map(|packet| match packet.message {
            Message::Canvass { ballot, .. } => Some((packet.to, ballot)),
            _ => None,
        });
        let Some((peer, ballot)) = pre_vote else { return };
        let message =
            Message::CanvassReply { ballot, granted: true, highest: Ballot::ZERO, chosen: Slot::ZERO };
        self.receive((peer, storage(peer, self.has_witness)), message, effects);
    }

    fn step(&mut self, input: Input, effects: &mut Effects) {
        let learned = matches!(&input, Input::Message { message: Message::Learned { .. }, .. });
        self.replica.step(self.now, input);
        while let Some(output) = self.replica.poll() {
            self.execute(output, learned, effects);
        }
    }

    fn execute(&mut self, output: Output, learned: bool, effects: &mut Effects) {
        match output {
            // No disk is rolled back and no link is slow in the model, so these would only multiply the states.
            Output::Send { message, .. } if matches!(message.name(), "evidence" | "window" | "wait") => {}
            // The reason for a handover does not affect safety.
            Output::Send { message, .. } if message.name() == "handover" => {}
            Output::Send { to, message } => {
                let promised = match message {
                    Message::Prepare { ballot, .. } | Message::Promise { ballot, .. } => ballot,
                    _ => Ballot::ZERO,
                };
                if promised > self.durable.promised {
                    effects.fault =
                        Some(format!("n{} sends {message:?} without a durable promise", self.node));
                }
                effects.sent.extend(to.iter().map(|to| Packet {
                    from: self.node,
                    storage: self.storage,
                    to: to.0,
                    message: message.clone(),
                }));
            }
            Output::Persist { ops, .. } => {
                let own = self.replica.status(self.now).leader;
                let own = own.filter(|ballot| ballot.node.0 == self.node);
                let changes = ops.into_iter().map(|op| {
                    let is_vote = match &op {
                        WriteOp::Accept { ballot, .. } => !learned || own == Some(*ballot),
                        _ => false,
                    };
                    Change { op, is_vote }
                });
                self.writing.push_back(changes.collect());
            }
            Output::Apply(entry) => self.apply(entry, effects),
            Output::ReadReady { token, slot, .. } => {
                let read = &mut self.reads[(token.0 - FIRST_READ) as usize];
                if slot < read.visible || read.is_answered {
                    effects.fault = Some(format!("n{} answers {read:?} at {slot}", self.node));
                }
                read.is_answered = true;
            }
            Output::Load { from, upto, .. } => {
                let entries = self
                    .entries
                    .range(from..=upto)
                    .take_while(|(slot, _)| self.damaged.range(from..**slot).next().is_none());
                let entries = entries.map(|(slot, accepted)| (*slot, accepted.clone())).collect();
                self.replica.step(self.now, Input::Loaded { from, entries });
            }
            Output::TakeSnapshot(header) if self.has_witness => {
                self.replica.step(self.now, Input::SnapshotTaken { upto: header.upto });
                self.header = Some(header);
            }
            Output::TakeSnapshot(_)
            | Output::InstallSnapshot { .. }
            | Output::LoadChunk { .. }
            | Output::StoreChunk { .. } => {
                effects.fault = Some(format!("n{} uses a snapshot although snapshots are off", self.node));
            }
            Output::Alarm(alarm) => effects.fault = Some(format!("n{} raises {alarm:?}", self.node)),
            Output::Rejected { .. }
            | Output::Unknown { .. }
            | Output::Transferred { .. }
            | Output::Leader(_)
            | Output::Membership { .. }
            | Output::Peers(_)
            | Output::Departed { .. }
            | Output::MembershipChanged { .. } => {}
        }
    }

    fn apply(&mut self, entry: ChosenEntry, effects: &mut Effects) {
        if entry.slot != Slot(self.applied.len() as u64 + 1) {
            effects.fault = Some(format!("n{} applies {} out of order", self.node, entry.slot));
        }
        let commands: Vec<Command> = entry.commands.into_iter().map(|chosen| chosen.command).collect();
        let again =
            commands.iter().any(|command| self.applied.iter().any(|(_, earlier)| earlier.contains(command)));
        if again {
            effects.fault = Some(format!("n{} applies a command of {} again", self.node, entry.slot));
        }
        self.applied.push((entry.ballot, commands));
    }

    /// Completes the oldest write. Its ID is 1, because `normalize` renumbers pending writes.
    fn sync(&mut self, effects: &mut Effects) {
        let Some(changes) = self.writing.pop_front() else {
            return;
        };
        for Change { op, is_vote } in changes {
            match op {
                WriteOp::HardState { state, .. } => {
                    if state.promised < self.durable.promised || state.chosen < self.durable.chosen {
                        effects.fault = Some(format!("n{} regresses to {state:?}", self.node));
                    }
                    self.durable = state;
                }
                WriteOp::Accept { slot, ballot, entry, .. } => {
                    if is_vote {
                        effects.votes.push(Vote {
                            slot,
                            ballot,
                            value: value(&entry),
                            voter: (NodeId(self.node), self.storage),
                        });
                    }
                    self.damaged.remove(&slot);
                    self.entries.insert(slot, Accepted { ballot, entry });
                }
                WriteOp::Trim { upto, .. } if upto <= self.given_up() => {
                    self.entries.retain(|slot, _| *slot > upto);
                    self.trimmed = upto;
                }
                WriteOp::Trim { .. } | WriteOp::RemoveGroup { .. } => {
                    effects.fault = Some(format!("n{} deletes entries unexpectedly", self.node));
                }
            }
        }
        self.replica.normalize();
        self.step(Input::Persisted(PersistId(1)), effects);
    }
}

/// The value recorded in a vote for `entry`.
fn value(entry: &Entry) -> Bytes {
    entry.payload.clone()
}
