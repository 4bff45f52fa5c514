//! The Multi-Paxos protocol: one replica of one group, as a pure state machine.
//!
//! A [`Replica`] is the acceptor, proposer and learner of one group on one node. It performs no IO, reads no
//! clock, starts no threads and takes its randomness from a seed, so its outputs are a deterministic function
//! of its inputs. A *driver* owns it: the tokio [`node`](crate::node) in production, the simulator in tests.
//!
//! The *commit index* (`chosen` in the code) is the slot up to which a replica knows every entry to be
//! chosen. An *incarnation* is one run of a replica, from a start to the following shutdown or crash.
//!
//! # Driver contract
//!
//! 1. The driver calls [`Replica::step`] with the current time, once for each pending [`Input`].
//! 2. It then calls [`Replica::poll`] until that returns `None`, and executes each [`Output`] in order.
//! 3. It steps [`Input::Tick`] no later than [`Replica::deadline`].
//!
//! Steps 1 and 2 form a *cycle*. Commands stepped in the same cycle are batched into one entry, and the
//! writes of a cycle form one [`Output::Persist`].
//!
//! **Writes** must become durable in order. When one is durable, the driver steps [`Input::Persisted`] with
//! its id, which also acknowledges all earlier writes. The driver may merge several writes into one. If a
//! write fails, the driver must stop the replica permanently.
//!
//! **Messages** may be sent immediately: a message is emitted only after the state that it asserts is
//! durable. The network may drop, duplicate, delay and reorder messages.
//!
//! **Time** is monotonic. The driver must read the clock after it has received the inputs that it steps;
//! otherwise a lease could be counted from before it was requested. After a stall, the driver must step the
//! inputs that arrived in the meantime before it polls, so that its own pause is not mistaken for a peer's
//! silence.
//!
//! **Replay**: a new replica emits [`Output::Apply`] for every chosen entry after its snapshot, or from the
//! start of the log if it has none, because duplicate detection depends on the earlier entries. If the state
//! machine is further ahead, the driver skips the entries that it has already applied.
//!
//! **Checkpoints** replace most snapshots if the state machine is on disk: see [`Replica::use_checkpoints`].
//!
//! **Snapshots** are used only if the driver stores them ([`Config::snapshots`]).
//!
//! **Witnesses** are replicas whose [storage id](crate::StorageId::to_witness) says so. Their driver applies
//! nothing, and stores only the header of an [`Output::TakeSnapshot`], which may be for any slot.
//!
//! **Crash recovery**: the driver builds a new replica from the stored state with [`Replica::new`].
//!
//! # State ownership
//!
//! A replica accepts, learns and applies in every role; that state is in `Base`. State that only a candidate
//! (`election`) or a leader (`leader`) needs is in `Role`. Each piece of state is modified by one module:
//!
//! | state | owner |
//! |---|---|
//! | promised ballot, accepted entries, commit index, chosen memberships | `log` |
//! | liveness of the other nodes | `nodes` |
//! | the last handover, voters that have failed recently, the answer to a survey | `placement` |
//! | evidence of rollbacks and forks, and the peers that it excludes | `evidence` |
//! | whether the replica's files are lost or a copy | `abstention` |
//! | pending requests of local clients | `requests` |
//! | current leader and election timer | `follower` |
//! | applied index and duplicate detection | `apply` |
//! | local snapshots, and peers that still need the log they cover | `snapshots`, `checkpoints` |
//! | pending reads from storage, and transfers to peers | `loading`, `serving` |
//! | the votes that this node has deleted | `tombstone` |
//! | the addresses in use, and the peers that have the membership | `addresses`, `introductions` |
//! | hints about memberships not yet learned from the log | `membership` |
//! | requests to peers for missing or damaged entries | `catch_up` |
//! | on a witness: how much of the log the other voters have stored | `witness` |
//! | the role | `Replica::transition`, which performs the transition that a role returns (`transition`) |
//!
//! A module calls only the modules above it in this table, except that any module may query the current
//! leader.
//!
//! # Life of a command
//!
//! 1. [`Input::Propose`] queues the command in `requests`. A follower forwards it to the leader.
//! 2. The leader assigns it a slot (`leader::proposing`), writes it to its own log, and sends it to its peers
//!    (`leader::replication`).
//! 3. Each peer accepts the entry (`acceptor`) and acknowledges it once it is durable.
//! 4. When a quorum has accepted the entry, it is chosen and the leader advances the commit index (`leader`).
//!    The next message carries the commit index to the followers.
//! 5. Every replica passes the command to its state machine (`apply`). The node that proposed it replies to
//!    the client.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod abstention;
mod acceptor;
mod addresses;
mod alarm;
#[cfg(feature = "runtime")]
mod appending;
mod apply;
mod audit;
pub mod batch;
mod catch_up;
mod checkpoints;
mod config;
mod disk;
mod election;
mod evidence;
#[cfg(feature = "testing")]
mod exploration;
mod extension;
mod follower;
mod hash;
#[cfg(feature = "runtime")]
mod identity;
mod inspect;
mod introductions;
mod io;
mod leader;
mod lease;
mod loading;
mod log;
mod membership;
mod message;
mod nodes;
mod placement;
mod promises;
mod rejection;
mod report;
mod requests;
mod role;
mod routing;
mod serving;
mod snapshots;
mod status;
#[cfg(feature = "runtime")]
mod tail;
#[cfg(test)]
mod tests;
mod timeout;
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
mod tombstone;
mod transition;
mod waking;
#[cfg(feature = "runtime")]
mod withheld;
mod witness;

use alloc::{boxed::Box, collections::VecDeque, sync::Arc};
use core::time::Duration;

#[cfg(feature = "runtime")]
pub(crate) use self::evidence::Evidence;
#[cfg(feature = "testing")]
pub use self::exploration::Timer;
use self::{
    abstention::Abstention,
    addresses::Addresses,
    apply::Applying,
    catch_up::CatchUp,
    evidence::Observer,
    follower::Following,
    introductions::Introductions,
    leader::{ChangeRequest, Leader},
    loading::Loading,
    log::{Deferred, Log},
    membership::MembershipHints,
    nodes::Nodes,
    placement::Placement,
    report::AcceptorId,
    requests::{Requester, Requests},
    role::Role,
    serving::Serving,
    snapshots::Snapshots,
    tombstone::Forgotten,
    transition::Transition,
    witness::Witness,
};
pub use self::{
    alarm::Alarm,
    batch::Command,
    config::{Config, ConfigError},
    io::{ChosenCommand, ChosenEntry, Input, Output, PersistId, Receivers, Start, Token},
    lease::Lease,
    message::Message,
    placement::{Handover, HandoverReason},
    rejection::{Rejection, TransferRejection},
    report::{DurableState, HeartbeatState, IncarnationState, LogHash, Reported},
    status::{FetchStatus, PeerStatus, Phase, Standing, Status},
};
#[cfg(feature = "runtime")]
pub(crate) use self::{appending::Append, catch_up::Restraint, tail::Tail, tombstone::Tombstone};
#[cfg(feature = "testing")]
pub(crate) use self::{extension::Extension, requests::Endorsement};
use crate::types::{Ballot, GroupIdentity, Identity, Incarnation, NodeId, Time};

/// One replica of one group. See the [driver contract](self).
#[derive(Clone, Debug, Hash)]
pub struct Replica {
    base: Base,
    role: Role,
}

/// The state that a replica has in every role.
#[derive(Clone, Debug, Hash)]
struct Base {
    config: Arc<Config>,
    identity: Identity,
    incarnation: Incarnation,
    /// The identity that this replica gives its group if it leads one that has none.
    proposed_identity: Option<GroupIdentity>,
    now: Time,
    log: Log,
    following: Following,
    nodes: Nodes,
    placement: Placement,
    observer: Observer,
    abstention: Abstention,
    /// False while the node shuts down.
    is_accepting: bool,
    hints: MembershipHints,
    addresses: Addresses,
    introductions: Introductions,
    forgotten: Forgotten,
    applying: Applying,
    catch_up: CatchUp,
    loading: Loading,
    serving: Serving,
    snapshots: Snapshots,
    requests: Requests,
    /// Set if this replica is a witness.
    witness: Option<Box<Witness>>,
    /// Another `flush` pass is needed: an input arrived, or the last pass created work for a stage that had
    /// already run.
    needs_flush: bool,
    outputs: VecDeque<Output>,
}

impl Replica {
    /// Creates a replica from recovered state, as a follower with no known leader. Replicas on one node
    /// should share one `Arc<Config>` for cache locality.
    ///
    /// # Panics
    ///
    /// Panics if the configuration is invalid ([`Config::check`]) or the recovered state is inconsistent.
    pub fn new(config: impl Into<Arc<Config>>, start: Start, now: Time) -> Self {
        let config = config.into();
        if let Err(error) = config.check() {
            panic!("{error}");
        }
        let mut base = Base::new(config, start, now);
        base.reset_election_timer();
        base.restart_introductions();
        base.report_quarantine();
        Self { base, role: Role::Follower }
    }

    /// Processes one input. This is cheap; all effects are returned by [`Self::poll`]. If `now` is earlier
    /// than a previous time, the previous time is used.
    pub fn step(&mut self, now: Time, input: Input) {
        self.base.now = self.base.now.max(now);
        self.base.needs_flush = true;
        // A quarantined replica still answers client requests, and must see its quarantine record become
        // durable.
        let passes = || input.is_request() || matches!(input, Input::Persisted(_) | Input::Cancel { .. });
        if self.base.log.quarantine().is_some() && !passes() {
            return;
        }
        self.wake_for(&input);
        let base = &mut self.base;
        match input {
            Input::Tick => {}
            Input::Message { from, storage, message } => self.receive((from, storage), message),
            Input::Persisted(id) => {
                base.needs_flush |= base.awaits_first_write();
                base.log.persisted(id);
                while let Some(released) = self.base.log.gate.released() {
                    self.release(released);
                }
            }
            Input::Propose { token, command } => base.on_propose(token, command),
            Input::Read { token } => base.on_read(token),
            Input::ReadByLease { token } => match self.lease() {
                Some((ballot, until)) if self.base.now < until => {
                    let slot = self.base.log.chosen();
                    let lease = Some(ballot);
                    self.base.outputs.push_back(Output::ReadReady { token, slot, lease });
                }
                _ => self.base.on_read(token),
            },
            Input::TransferLeadership { token, to } => match &mut self.role {
                Role::Leader(leader) => leader.transfer_for_user(base, token, to),
                _ => base.ask_for_transfer(token, to),
            },
            Input::ChangeMembership { token, expected, changes, force } => match &mut self.role {
                Role::Leader(leader) => {
                    leader.on_change(base, Requester::Own(token), ChangeRequest { expected, changes, force });
                }
                _ => base.ask_for_change(token, expected, changes, force),
            },
            Input::Cancel { token } => {
                if let Role::Leader(leader) = &mut self.role
                    && leader.forget_requester(token)
                {
                    base.outputs.push_back(Output::Unknown { token });
                } else {
                    base.on_cancel(token);
                }
            }
            Input::Loaded { from, entries } => base.on_loaded(from, entries),
            Input::TakeSnapshot => base.on_take_snapshot(),
            Input::SnapshotTaken { upto } => match base.end_header_save(upto) {
                Some(adopted) => self.on_snapshot_received(adopted),
                None => base.on_snapshot_taken(upto),
            },
            Input::SnapshotFailed { upto } => base.on_snapshot_failed(upto),
            Input::SnapshotGap(bytes) => base.snapshots.set_gap(bytes),
            Input::HoldApply(is_held) => base.applying.hold(is_held),
            Input::PauseTrimming(is_paused) => base.snapshots.pause_trimming(is_paused),
            Input::HurryTo(nodes) => base.nodes.set_urgent(nodes),
            Input::SnapshotsOff => base.on_snapshots_off(),
            Input::ChunkLoaded { to, upto, total, offset, data } => {
                base.on_chunk_loaded(to, upto, total, offset, data);
            }
            Input::ChunkStored { upto, next_offset } => base.on_chunk_stored(upto, next_offset),
            Input::SnapshotReceived(header) => self.on_snapshot_received(header),
            Input::Damaged { slots } => base.on_damaged(slots),
            Input::Connected(peer) => self.on_connected(peer),
            Input::Disconnected(peer) => self.on_disconnected(peer),
            Input::PeerAlive(peer) => {
                base.penalize_outage(peer);
                self.on_peer_alive(peer);
            }
            Input::PeerSilent(peer) => self.on_peer_silent(peer),
            Input::SendRefused(peer) => {
                base.serving.suspect_loss(peer);
                if let Role::Leader(leader) = &mut self.role {
                    leader.pause(peer);
                }
            }
        }
    }

    /// Performs an action that the log deferred until a write was durable.
    fn release(&mut self, released: Deferred) {
        match released {
            Deferred::Send(message) => self.base.send(message.0, message.1),
            Deferred::Accepted { ballot, upto, is_sent } => {
                self.base.needs_flush |= self.base.log.accepted_durably(ballot, upto, is_sent);
            }
            Deferred::OwnPromise { ballot } => {
                if let Role::Candidate(candidate) = &mut self.role
                    && candidate.ballot == ballot
                {
                    let next = candidate.on_own_promise(&mut self.base);
                    self.transition(next);
                }
            }
            Deferred::MembershipStored { at } => self.base.on_membership_stored(at),
            Deferred::Quarantined => self.base.report_quarantine(),
        }
    }

    /// While `is_on`, no leader hands over to this replica for priority, latency or balance.
    #[cfg(any(feature = "runtime", feature = "testing"))]
    pub(crate) const fn avoid_leading(&mut self, is_on: bool) {
        self.base.placement.avoids_leading = is_on;
    }

    /// From now on, the replica neither accepts entries nor proposes commands. It still learns the chosen ones.
    #[cfg(feature = "runtime")]
    pub(crate) const fn stop_accepting(&mut self) {
        self.base.is_accepting = false;
    }

    /// Returns the next output, or `None` when there is nothing left to do.
    pub fn poll(&mut self) -> Option<Output> {
        while self.base.needs_flush && self.base.outputs.is_empty() && self.base.log.quarantine().is_none() {
            self.base.needs_flush = false;
            self.flush();
        }
        self.base.outputs.pop_front().or_else(|| self.base.log.gate.take_write())
    }

    /// Takes the next message that may be sent as soon as write `id` is durable, without stepping the replica
    /// again. Returns `None` when none is left. `id` must be the write that [`Self::poll`] has just returned.
    /// Messages that the driver does not take are emitted as [`Output::Send`] after [`Input::Persisted`].
    ///
    /// These messages remain valid no matter what happens in the meantime: promises and acceptances are never
    /// retracted, and a later promise reports everything accepted before it.
    pub fn message_after(&mut self, id: PersistId) -> Option<(NodeId, Message)> {
        self.base.log.gate.message_after(id, self.base.identity.node, self.base.log.chosen())
    }

    /// The first write that this replica is waiting for. The driver must step [`Input::Persisted`] as soon as
    /// that write is durable; other writes may be reported with the next input. Valid from when `poll`
    /// returns `None` until the next `step`.
    pub fn awaits(&self) -> Option<PersistId> {
        let waits = |what: &Deferred| match (what, &self.role) {
            (Deferred::Accepted { is_sent: true, .. }, _) => false,
            (Deferred::Accepted { ballot, .. }, role) if ballot.node == self.base.identity.node => {
                matches!(role, Role::Leader(leader) if leader.is_next_chosen(&self.base, true))
            }
            _ => true,
        };
        self.base.log.awaits(self.base.disk_lags() || self.base.awaits_first_write(), waits)
    }

    /// Turns the stepped inputs into outputs. It runs once per cycle, so that inputs share entries, messages
    /// and writes. Each stage runs after the stages that create work for it. A stage that creates work for an
    /// earlier one must set `needs_flush` to force another pass; the simulator checks that no work is left
    /// over.
    fn flush(&mut self) {
        self.send_acknowledgement();
        self.on_time();
        self.base.poll_probe();
        self.lead(Leader::poll_reconfiguration);
        self.base.refuse_when_leaving();
        self.lead(|leader, base| {
            leader.propose_waiting(base);
            leader.replicate(base);
            leader.poll_transfer(base)
        });
        self.base.forward_waiting();
        self.base.apply_chosen();
        self.base.catch_up();
        self.base.poll_changes();
        self.base.end_proposals_of_removed();
        self.base.answer_drain();
        self.base.ask_for_reads();
        self.lead(|leader, base| {
            leader.serve_reads(base);
            leader.send_commit_index(base);
            Transition::Stay
        });
        self.base.poll_addresses();
        self.base.poll_checkpoints();
        if self.base.snapshots.take_trim_due() {
            let peers = self.role.leader().map(|leader| leader.laggards(&self.base));
            self.base.trim(&peers.unwrap_or_default());
        }
        self.base.poll_witness();
        self.base.log.write_commit_index(self.base.now, self.base.config.heartbeat_interval);
        self.base.log.gate.note_waiting(self.base.now);
    }

    /// The latest time at which the driver must step [`Input::Tick`]. Valid from when `poll` returns `None`
    /// until the next `step`.
    pub fn deadline(&self) -> Option<Time> {
        let base = &self.base;
        if base.log.quarantine().is_some() {
            return None;
        }
        let times = [
            self.role_deadline(),
            base.forward_deadline(),
            base.read_index_deadline(),
            base.transfers_deadline(),
            base.changes_deadline(),
            base.addresses.deadline(),
            base.probe_deadline(),
            base.catch_up_deadline(),
            base.checkpoints_deadline(),
            base.witness_deadline(),
            base.foreign_at().filter(|at| *at > base.now),
        ];
        times.into_iter().flatten().min()
    }
}

impl Base {
    fn new(config: Arc<Config>, mut start: Start, now: Time) -> Self {
        let Start { group, identity, incarnation, seed, trimmed, .. } = start;
        let snapshot = start.snapshot.take().unwrap_or_default();
        let upto = snapshot.upto;
        assert!(
            trimmed <= upto || config.snapshots,
            "the log is trimmed up to slot {trimmed}, but the newest snapshot is at slot {upto}, and \
             snapshots are disabled"
        );
        let log = Log::recovered(start, &snapshot, now);
        Self {
            following: Following::new(config.lease, seed, now),
            nodes: Nodes::default(),
            placement: Placement::default(),
            observer: Observer::new(log.members()),
            abstention: Abstention::default(),
            is_accepting: true,
            hints: MembershipHints::default(),
            addresses: Addresses::default(),
            introductions: Introductions::default(),
            forgotten: Forgotten::default(),
            applying: Applying::new(group, snapshot),
            catch_up: CatchUp::default(),
            loading: Loading::default(),
            serving: Serving::default(),
            snapshots: Snapshots::new(upto, log.damage.count() > 0 || identity.storage.is_witness()),
            requests: Requests::new(incarnation),
            witness: identity.storage.is_witness().then(Box::default),
            needs_flush: true,
            outputs: VecDeque::new(),
            config,
            identity,
            incarnation,
            proposed_identity: None,
            now,
            log,
        }
    }

    const fn own(&self) -> AcceptorId {
        (self.identity.node, self.identity.storage)
    }

    fn other_members(&self) -> impl Iterator<Item = NodeId> {
        let own = self.identity.node;
        let members = self.log.members().members.iter();
        members.map(|member| member.node).filter(move |node| *node != own)
    }

    fn leads(&self) -> bool {
        self.leader().is_some_and(|ballot| ballot.node == self.identity.node)
    }

    /// The leader's ballot, if the leader is another node.
    fn leader_elsewhere(&self) -> Option<Ballot> {
        self.leader().filter(|ballot| ballot.node != self.identity.node)
    }

    /// How many slots above its commit index an acceptor accepts. Bounds memory use.
    fn max_ahead(&self) -> u64 {
        2 * self.config.max_window_entries as u64
    }

    /// How long to wait for the answer to a request, unless the answer may be large.
    fn retry_interval(&self) -> Duration {
        self.config.heartbeat_interval * 2
    }

    /// The retry time for a request sent now.
    fn retry_at(&self) -> Time {
        self.now.plus(self.retry_interval())
    }

    fn alarm(&mut self, alarm: Alarm) {
        self.outputs.push_back(Output::Alarm(alarm));
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.send_all(to.into(), message);
    }

    fn send_all(&mut self, to: Receivers, message: Message) {
        if !to.is_empty() && self.abstention.passes(&message) {
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    /// Sends a message that asserts durable state, once all preceding writes are durable.
    fn send_when_durable(&mut self, to: NodeId, message: Message) {
        if let Some(Deferred::Send(message)) = self.log.gate.after(Deferred::Send((to, message).into())) {
            self.send(message.0, message.1);
        }
    }
}
