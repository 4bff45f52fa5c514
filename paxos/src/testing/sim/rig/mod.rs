//! A manually driven cluster, for scripted scenarios.

mod disks;
mod host;
mod link;
mod network;
mod snapshots;
#[cfg(test)]
mod tests;

use core::{fmt::Write, time::Duration};
use std::{collections::HashSet, format, string::String, vec::Vec};

use bytes::Bytes;

use self::{
    host::{GROUP, Host},
    link::Link,
    snapshots::thaw,
};
use super::{
    oracle::{Conformance, Oracle, Violation},
    trace,
};
use crate::{
    address_book::AddressBook,
    core::{
        Alarm, Config, Input, Message, Output, Phase, Rejection, Replica, Start, Status, Token,
        TransferRejection,
    },
    support::{SmallMap, SmallSet},
    types::{
        Ballot, Change, ChangeRejection, ClusterId, Identity, Incarnation, Member, Membership, NodeId, Slot,
        StorageId, Time,
    },
};

pub use self::disks::{DiskCopy, NodeCopy};
/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The message itself.
    pub message: Message,
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The command was applied in this slot.
    Applied(Slot),
    /// The read was answered after this slot had been applied.
    Read(Slot),
    /// The result of a leadership transfer.
    Transferred(Result<NodeId, TransferRejection>),
    /// The membership was changed and now has this version.
    Changed(u64),
    /// The membership change was rejected.
    Refused(ChangeRejection),
    /// The request was rejected and had no effect.
    Rejected(Rejection),
    /// The request may or may not have taken effect.
    Unknown,
}

/// Replicas 1 to n under manual control. The network delivers only on request, disks sync immediately unless
/// held, and the clock advances only on request. The safety oracles check every write and message, and panic
/// on a violation. The specification is checked only until a message is delivered that no replica has sent, or a
/// node with an id above 65,535 joins.
#[derive(Debug)]
pub struct Rig {
    config: Config,
    membership: Membership,
    now: Time,
    hosts: SmallMap<u64, Host>,
    packets: Vec<Packet>,
    cuts: SmallSet<(u64, u64)>,
    /// The links that are not instantaneous.
    links: SmallMap<(u64, u64), Link>,
    endings: SmallMap<Token, Ending>,
    by_lease: SmallSet<Token>,
    tokens: u64,
    undecidable: Option<Slot>,
    oracle: Oracle,
    sent: HashSet<(NodeId, Message)>,
    is_outside_specification: bool,
    /// The alarms raised since a disk was altered, each with its node.
    alarms: Vec<(u64, Alarm)>,
    transcript: String,
}

const fn nanos(time: Time) -> u64 {
    time.since_origin().as_nanos() as u64
}

impl Rig {
    /// Starts `nodes` replicas with the default configuration. There is no leader yet.
    pub fn new(nodes: u64) -> Self {
        Self::with(nodes, Config::default())
    }

    /// Starts `nodes` replicas with this configuration, except that leaders never change the membership on
    /// their own and send every entry to all peers immediately.
    pub fn with(nodes: u64, config: Config) -> Self {
        let config = Config { pin_storages: false, readmit: false, ..config };
        Self::with_storage_pinning(nodes, config)
    }

    /// Like [`Self::with`], but honours `pin_storages` and `readmit`.
    pub fn with_storage_pinning(nodes: u64, config: Config) -> Self {
        let config = Config { max_copy_delay: Duration::ZERO, ..config };
        Self::with_delayed_copies(nodes, config)
    }

    /// Like [`Self::with_storage_pinning`], but also honours `max_copy_delay`.
    pub fn with_delayed_copies(nodes: u64, config: Config) -> Self {
        let members = (1..=nodes).map(|id| Member::voter(NodeId(id), ""));
        Self::of(Membership::new(members), config)
    }

    /// Starts the replicas of this membership, whose nodes must be 1 to n, with the configuration unchanged.
    pub fn of(membership: Membership, config: Config) -> Self {
        #[cfg(paxos_planted)]
        crate::planted::plant_by_environment();
        let nodes = membership.members.len() as u64;
        let mut rig = Self {
            config,
            oracle: Oracle::new(membership.clone()),
            sent: HashSet::new(),
            is_outside_specification: false,
            membership,
            now: Time::default(),
            hosts: (1..=nodes).map(|id| (id, Host::default())).collect(),
            packets: Vec::new(),
            cuts: SmallSet::new(),
            links: SmallMap::new(),
            endings: SmallMap::new(),
            by_lease: SmallSet::new(),
            tokens: 0,
            alarms: Vec::new(),
            undecidable: None,
            transcript: String::new(),
        };
        if let Some(lease) = rig.config.lease {
            rig.oracle.conformance.enable_leases(lease, Duration::from_nanos(1));
        }
        for node in 1..=nodes {
            rig.restart(node);
        }
        rig
    }

    fn host(&mut self, node: u64) -> &mut Host {
        self.hosts.get_mut(&node).expect("the scenario names a node that exists")
    }

    fn trace(&mut self, line: &str) {
        let millis = self.now.since_origin().as_millis();
        let _ = writeln!(self.transcript, "{millis:>6} {line}");
    }

    fn require(&self, check: Result<(), Violation>) {
        if let Err(Violation { oracle, detail }) = check
            && !(self.is_outside_specification && oracle == "specification")
        {
            panic!("{oracle}: {detail}\n{}", self.transcript);
        }
    }

    /// Ignores violations at a node whose disk was altered.
    fn require_unless_altered(&self, node: u64, check: Result<(), Violation>) {
        if !self.is_altered(node) {
            self.require(check);
        }
    }

    /// Everything that has happened so far, one line per event.
    pub fn transcript(&self) -> &str {
        &self.transcript
    }

    /// Starts a node from the contents of its disk.
    pub fn restart(&mut self, node: u64) {
        let disk = self.host(node).durable().clone();
        let acceptor = self.acceptor(node);
        let snapshot = self.host(node).snapshots.files.open_newest();
        let (snapshot, state) = snapshot.unzip();
        let upto = snapshot.as_ref().map_or(Slot::ZERO, |header| header.upto);
        self.oracle.conformance.advance(nanos(self.now));
        let check = self.oracle.restarted(acceptor, &disk, upto);
        self.require_unless_altered(node, check);
        let now = self.now;
        let config = self.config.clone();
        let mut membership = self.membership.clone();
        if self.host(node).joins {
            membership = Membership::default();
        }
        let host = self.host(node);
        host.disk.incarnation += 1;
        let start = Start {
            group: GROUP,
            identity: Identity { cluster: ClusterId(1), node: NodeId(node), storage: acceptor.1 },
            incarnation: Incarnation(host.disk.incarnation),
            seed: node << 8 | host.disk.incarnation,
            membership: host.durable().membership(&membership),
            hard_state: host.durable().hard,
            trimmed: host.durable().trimmed,
            tail: host.durable().tail(),
            damaged: host.durable().damaged.iter().copied().collect(),
            snapshot,
        };
        let mut replica = Replica::new(config, start, now);
        if let Some(evidence) = host.evidence.clone() {
            replica.restore_evidence(evidence);
        }
        replica.inherit(host.tombstone.clone());
        host.book = AddressBook::default();
        host.book.put_in_force(GROUP, replica.status(now).membership);
        host.replica = Some(replica);
        host.applied_upto = upto;
        host.applied = thaw(state.unwrap_or_default());
        host.reads.clear();
        self.trace(&format!("n{node} starts"));
        self.step(node, Input::Tick);
    }

    /// The node's id and the id of its current disk.
    fn acceptor(&self, node: u64) -> (NodeId, StorageId) {
        let lost = self.hosts.get(&node).map_or(0, |host| host.disks_lost);
        let storage = StorageId(node + 1_000 * lost);
        let is_witness = self.hosts.get(&node).is_some_and(|host| host.is_witness);
        (NodeId(node), if is_witness { storage.to_witness() } else { storage })
    }

    /// Starts a node without an initial membership, as one that joins an existing group.
    pub fn join(&mut self, node: u64) {
        self.is_outside_specification |= node > Conformance::MAX_NODE;
        self.hosts.entry(node).or_default().joins = true;
        self.restart(node);
    }

    /// Restarts a node as a witness, with an empty disk.
    pub fn make_witness(&mut self, node: u64) {
        self.lose_disk(node);
        self.host(node).is_witness = true;
        self.restart(node);
    }

    /// Makes a node reachable only at this address.
    pub fn relocate(&mut self, node: u64, address: &str) {
        self.host(node).address = Some(address.into());
    }

    fn is_altered(&self, node: u64) -> bool {
        self.hosts[&node].altered
    }

    /// The alarms raised since a disk was altered, each with its node.
    pub fn alarms(&self) -> &[(u64, Alarm)] {
        &self.alarms
    }

    /// Asks this node to change the currently chosen membership.
    pub fn change(&mut self, node: u64, changes: &[Change], force: bool) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        let input = Input::ChangeMembership {
            token,
            expected: self.oracle.membership().version,
            changes: changes.to_vec(),
            force,
        };
        self.step(node, input);
        token
    }

    /// The latest chosen membership, according to the oracle.
    pub fn membership(&self) -> &Membership {
        self.oracle.membership()
    }

    /// Kills a node. Its unsynced writes are lost; the messages that it sent remain in flight.
    pub fn crash(&mut self, node: u64) {
        self.trace(&format!("n{node} crashes"));
        self.oracle.conformance.stopped(NodeId(node));
        let host = self.host(node);
        host.replica = None;
        host.disk.crash(0);
        host.snapshots.files.crash();
        host.snapshots.saving = None;
        host.snapshots.received = None;
        host.answers.clear();
        host.slow_answers.clear();
    }

    /// The slot of the latest [`Alarm::Undecidable`].
    pub const fn undecidable(&self) -> Option<Slot> {
        self.undecidable
    }

    /// Feeds an input to a running replica and executes the outputs.
    pub fn step(&mut self, node: u64, input: Input) {
        let now = self.now;
        let line = trace::input(&input);
        if let Input::Message { from, message, .. } = &input {
            // Any node may start an election, unless that releases a lease.
            let is_harmless = matches!(message, Message::TakeOver { .. }) && self.config.lease.is_none();
            self.is_outside_specification |= !is_harmless && !self.sent.contains(&(*from, message.clone()));
        }
        self.oracle.conformance.advance(nanos(now));
        self.oracle.conformance.input(NodeId(node), &input);
        let Some(replica) = &mut self.host(node).replica else {
            return;
        };
        replica.step(now, input);
        let outputs: Vec<Output> = core::iter::from_fn(|| replica.poll()).collect();
        let idle = line != "tick" || replica.deadline().is_none_or(|deadline| deadline > now);
        let undone = replica.left_undone();
        if let Some(evidence) = replica.evidence_to_save() {
            self.host(node).evidence = Some(evidence);
        }
        assert!(idle, "n{node} needs another tick immediately\n{}", self.transcript);
        assert!(undone.is_none(), "n{node} left work undone: {undone:?}\n{}", self.transcript);
        if line != "tick" || !outputs.is_empty() {
            self.trace(&format!("n{node} {line}"));
        }
        for output in outputs {
            self.trace(&format!("n{node}   {}", trace::output(&output)));
            self.execute(node, output);
        }
        self.check_status(node);
        self.sync(node);
        self.take_answers(node);
    }

    fn check_status(&mut self, node: u64) {
        let status = self.status(node);
        let lease = self.lease(node).map(|(ballot, until)| (ballot, nanos(until)));
        let check = self.oracle.conformance.observed(NodeId(node), status.chosen, lease);
        self.require_unless_altered(node, check);
        let check = self.oracle.status(NodeId(node), &status, None);
        self.require_unless_altered(node, check);
        let newest = self.host(node).snapshots.files.newest();
        let acceptor = self.acceptor(node);
        let check = self.oracle.snapshots(acceptor, &status, newest);
        self.require_unless_altered(node, check);
        if !self.is_altered(node) {
            let check = self.oracle.hashed(NodeId(node), status.checkpoint);
            self.require(check);
        }
    }

    fn take_answers(&mut self, node: u64) {
        while let Some(answer) = self.host(node).answers.pop_front() {
            self.step(node, answer);
        }
    }

    fn execute(&mut self, node: u64, output: Output) {
        let check = self.oracle.conformance.output(NodeId(node), &output);
        self.require_unless_altered(node, check);
        match output {
            Output::Send { to, message } => {
                let incarnation = Incarnation(self.host(node).disk.incarnation);
                self.sent.insert((NodeId(node), message.clone()));
                let check = self.oracle.sent(NodeId(node), incarnation, &message);
                self.require_unless_altered(node, check);
                for to in to.iter() {
                    self.post(node, to.0, message.clone());
                }
            }
            Output::Persist { id, ops, sync } => {
                let Host { disk, snapshots, .. } = &self.hosts[&node];
                let check = self.oracle.submitted(
                    NodeId(node),
                    disk.view.group(GROUP),
                    snapshots.files.newest(),
                    &ops,
                );
                self.require_unless_altered(node, check);
                let host = self.host(node);
                host.writes += 1;
                host.disk.submit(GROUP, id, ops, sync, host.writes);
            }
            Output::Load { from, upto, max_bytes } => {
                let now = self.now;
                let host = self.host(node);
                let view = host.disk.view.group(GROUP);
                let slots = view.damaged_run(from, upto);
                let entries = view.read(from, upto, max_bytes);
                if !slots.is_empty() {
                    host.answers.push_back(Input::Damaged { slots });
                }
                host.answer_read(now, Input::Loaded { from, entries });
            }
            Output::Apply(chosen) => {
                assert!(chosen.slot <= self.oracle.chosen(), "applied before it was chosen");
                let host = self.host(node);
                assert_eq!(chosen.slot, host.applied_upto.next(), "slots are applied in order");
                host.applied_upto = chosen.slot;
                for command in chosen.commands {
                    self.host(node).applied.push(command.command.payload);
                    self.end(command.token, Ending::Applied(chosen.slot));
                }
                self.answer_reads(node);
            }
            Output::ReadReady { token, slot, lease } => {
                if lease.is_some() {
                    self.by_lease.insert(token);
                }
                self.host(node).reads.push((slot, token));
                self.answer_reads(node);
            }
            Output::Rejected { token, reason } => self.end(Some(token), Ending::Rejected(reason)),
            Output::Unknown { token } => self.end(Some(token), Ending::Unknown),
            Output::TakeSnapshot(_)
            | Output::InstallSnapshot { .. }
            | Output::LoadChunk { .. }
            | Output::StoreChunk { .. } => self.execute_snapshot(node, output),
            Output::Transferred { token, result } => self.end(Some(token), Ending::Transferred(result)),
            Output::MembershipChanged { token, result } => {
                let ending = match result {
                    Ok(membership) => Ending::Changed(membership.version),
                    Err(refusal) => Ending::Refused(refusal),
                };
                self.end(Some(token), ending);
            }
            Output::Membership { membership, .. } => {
                self.host(node).book.put_in_force(GROUP, membership);
            }
            Output::Peers(membership) => {
                self.host(node).book.hear_of(GROUP, membership);
            }
            Output::Departed { node: departed, address } => {
                self.host(node).book.note_departed(departed, address);
            }
            Output::Leader(_) => {}
            Output::Alarm(Alarm::Undecidable { slot }) => self.undecidable = Some(slot),
            Output::Alarm(alarm) => {
                let expected = self.hosts.values().any(|host| host.altered || host.was_removed);
                assert!(expected, "n{node} raises {alarm:?}\n{}", self.transcript);
                self.alarms.push((node, alarm));
            }
        }
    }

    fn answer_reads(&mut self, node: u64) {
        let host = self.host(node);
        let upto = host.applied_upto;
        let ready: Vec<Token> =
            host.reads.extract_if(.., |(slot, _)| *slot <= upto).map(|(_, token)| token).collect();
        for token in ready {
            self.end(Some(token), Ending::Read(upto));
        }
    }

    fn end(&mut self, token: Option<Token>, ending: Ending) {
        let Some(token) = token else { return };
        let before = self.endings.insert(token, ending);
        assert!(before.is_none(), "{token:?} completed twice\n{}", self.transcript);
    }

    /// Proposes a command at this node.
    pub fn propose(&mut self, node: u64, command: &[u8]) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        let command = Bytes::copy_from_slice(command);
        self.step(node, Input::Propose { token, command });
        token
    }

    /// Starts a linearizable read at this node.
    pub fn read(&mut self, node: u64) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.step(node, Input::Read { token });
        token
    }

    /// Starts a lease read at this node.
    pub fn read_by_lease(&mut self, node: u64) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.step(node, Input::ReadByLease { token });
        token
    }

    /// Whether a read was served under a lease.
    pub fn was_by_lease(&self, token: Token) -> bool {
        self.by_lease.contains(&token)
    }

    /// Whether the node is running and currently holds a lease.
    pub fn holds_lease(&self, node: u64) -> bool {
        self.lease(node).is_some()
    }

    fn lease(&self, node: u64) -> Option<(Ballot, Time)> {
        self.hosts.get(&node)?.replica.as_ref()?.lease().filter(|(_, until)| self.now < *until)
    }

    /// Requests a leadership transfer at this node, to `to`, or to any other node if that is `None`.
    pub fn transfer(&mut self, node: u64, to: Option<u64>) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);
        let to = to.map(NodeId);
        self.step(node, Input::TransferLeadership { token, to });
        token
    }

    /// The outcome of a request, if it has completed.
    pub fn ending(&self, token: Token) -> Option<Ending> {
        self.endings.get(&token).cloned()
    }

    /// The commands in a node's state machine, in order, as text.
    pub fn applied(&self, node: u64) -> Vec<&str> {
        let text = |command| core::str::from_utf8(command).unwrap_or("?");
        self.hosts[&node].applied.iter().map(|command| text(command)).collect()
    }

    /// The last slot up to which a quorum has durably accepted every entry, according to the oracle.
    pub fn chosen(&self) -> Slot {
        self.oracle.chosen()
    }

    /// The status of a running replica.
    pub fn status(&self, node: u64) -> Status {
        let replica = self.hosts.get(&node).and_then(|host| host.replica.as_ref());
        replica.expect("the node is running").status(self.now)
    }

    /// The leader with the highest ballot.
    pub fn leader(&self) -> Option<u64> {
        let running = self.hosts.iter().filter(|(_, host)| host.replica.is_some());
        running
            .map(|(node, _)| (self.status(*node), *node))
            .filter(|(status, _)| status.phase == Phase::Leader)
            .max_by_key(|(status, _)| status.leader)
            .map(|(_, node)| node)
    }
}
