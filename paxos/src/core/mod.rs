//! The protocol: one replica of one group, as a pure state machine.
//!
//! A [`Replica`] is acceptor, proposer and learner of one group on one node. It does no IO, knows no clock, has no
//! thread and draws its randomness from a seed, so the same inputs give the same outputs, always. A *driver* owns it:
//! the tokio [`node`](crate::node) in production, the simulator in tests.
//!
//! # The contract between driver and replica
//!
//! 1. The driver calls [`Replica::step`] with the time and an [`Input`]; as many as are waiting.
//! 2. Then it calls [`Replica::poll`] until that returns `None`, and carries out each [`Output`] in order.
//! 3. It calls `step` with [`Input::Tick`] no later than at [`Replica::deadline`].
//!
//! Commands that were stepped before one round of polling share an entry; writes that came out of one round of polling
//! are one [`Output::Persist`].
//!
//! **Writes**: persists are made durable in order. When one is, the driver steps [`Input::Persisted`] with its
//! number; that acknowledges all earlier ones too. The driver may merge several into one write. If a write fails, the
//! driver must stop the replica for good.
//!
//! **Messages**: an output message may be sent at once: what it asserts is durable by the time it exists. Messages may
//! be lost, repeated, delayed and reordered by the network.
//!
//! **Time** is monotonic. The driver looks at the clock after it has taken in what it steps, or a lease might be counted
//! from before it was asked for. A driver that was held up steps what came in meanwhile before it polls, so that a pause
//! is not taken for silence.
//!
//! **Replay**: a new replica hands out [`Output::Apply`] for every entry of the log from the first one held, because what
//! earlier entries held decides which later commands are duplicates; from the first one above its snapshot, if it began
//! with one. A driver whose state machine is ahead skips what the machine has.
//!
//! **Snapshots** exist only with a driver that keeps them ([`Config::snapshots`]). A driver whose state machine is
//! on disk can have most of them replaced by checkpoints: [`Replica::use_checkpoints`].
//!
//! **Crash**: a replica is made anew from what the store holds, [`Replica::new`].
//!
//! # Who may change what
//!
//! Every replica accepts, learns and applies, whatever its role: that is its `Base`, of which each state has one owner. What
//! only some do is a `Role`: the one that asks for votes (`election`), and the leader (`leader`).
//!
//! | state | owner |
//! |---|---|
//! | the promise, the accepted entries, the watermark, who votes | `log` |
//! | what users of this node wait for | `requests` |
//! | whom this replica follows, and how long it waits for a leader | `follower` |
//! | how far the state machine is | `apply` |
//! | the snapshots here, and who needs the log behind them | `snapshots`, `checkpoints` |
//! | what is read back from the store, and for whom | `loading` |
//! | what is known of memberships that are not learned yet | `membership` |
//! | what is missing or damaged here, and who is asked for it | `catch_up` |
//! | the role | `Replica::turn`, which does what the role itself says (`next`) |
//!
//! Each calls those above it in this table only; all of them may ask who leads.
//!
//! # The way of a command
//!
//! 1. [`Input::Propose`] puts it into the `requests`. On a follower, it goes on to the leader from there.
//! 2. The leader gives it a slot (`leader::proposing`), writes it to its own log, and sends it to its peers
//!    (`leader::replication`).
//! 3. Each peer accepts it (`acceptor`) and says so once it is durable.
//! 4. The leader counts who has accepted it (`leader`), and moves the watermark: now it is chosen. The next message tells the
//!    followers.
//! 5. Everybody hands it to the state machine (`apply`); its own node answers the user.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod acceptor;
pub mod address_book;
mod alarm;
mod apply;
mod audit;
pub mod batch;
mod catch_up;
mod checkpoints;
mod config;
mod election;
#[cfg(feature = "testing")]
mod exploration;
mod follower;
mod hash;
mod inspect;
mod io;
mod leader;
mod lease;
mod loading;
mod log;
mod membership;
mod message;
mod next;
mod nodes;
pub mod peers;
mod promises;
mod rejection;
mod report;
mod requests;
mod role;
mod routing;
mod snapshots;
mod status;
mod waking;

use alloc::{collections::VecDeque, sync::Arc};

#[cfg(feature = "testing")]
pub use self::exploration::Timer;
pub use self::{
    alarm::Alarm,
    batch::Command,
    config::{Config, ConfigError},
    io::{ChosenCommand, ChosenEntry, Input, Output, PersistId, Receivers, Start, Token},
    lease::Lease,
    message::Message,
    rejection::{Rejection, TransferRejection},
    report::{Checkpoint, Holding, Life, Pulse, Reported},
    status::{FetchStatus, PeerStatus, Phase, Standing, Status},
};
use self::{
    apply::Applying,
    catch_up::CatchUp,
    follower::Following,
    leader::{ChangeRequest, Leader},
    loading::Loading,
    log::{After, Log},
    membership::Told,
    next::Next,
    nodes::Nodes,
    report::AcceptorId,
    requests::{Asker, Requests},
    role::Role,
    snapshots::Snapshots,
};
use crate::types::{Ballot, Identity, Incarnation, NodeId, Time};

/// One replica of one group. See the [module's contract](self).
#[derive(Clone, Debug, Hash)]
pub struct Replica {
    base: Base,
    role: Role,
}

/// The part of a replica that is the same in every role.
#[derive(Clone, Debug, Hash)]
struct Base {
    config: Arc<Config>,
    identity: Identity,
    incarnation: Incarnation,
    now: Time,
    log: Log,
    following: Following,
    nodes: Nodes,
    told: Told,
    applying: Applying,
    catch_up: CatchUp,
    loading: Loading,
    snapshots: Snapshots,
    requests: Requests,
    /// Something has happened that the next pass over everything has to look at, or that the last one has looked at too
    /// early.
    unsettled: bool,
    outputs: VecDeque<Output>,
}

impl Replica {
    /// A replica as its store remembers it, at this time. It follows nobody yet. The replicas of a node should share their
    /// configuration: what each turn looks at is then one place in memory less.
    ///
    /// # Panics
    ///
    /// If a bound or interval of the configuration is zero ([`Config::check`]), or the recovered state contradicts
    /// itself.
    pub fn new(config: impl Into<Arc<Config>>, start: Start, now: Time) -> Self {
        let config = config.into();
        if let Err(error) = config.check() {
            panic!("{error}");
        }
        let mut base = Base::new(config, start, now);
        base.postpone_election();
        base.tell_quarantine();
        Self { base, role: Role::Follower }
    }

    /// Takes one input in. Cheap; all effects come out of [`Self::poll`]. A time before an earlier one counts as that.
    pub fn step(&mut self, now: Time, input: Input) {
        self.base.now = self.base.now.max(now);
        self.base.unsettled = true;
        // In quarantine users are still answered, and the quarantine itself becomes durable.
        let passes = || input.is_request() || matches!(input, Input::Persisted(_) | Input::Cancel { .. });
        if self.base.log.quarantine().is_some() && !passes() {
            return;
        }
        self.wake_for(&input);
        let base = &mut self.base;
        match input {
            Input::Tick => {}
            Input::Message { from, storage, message } => {
                let is_barred = base.is_barred((from, storage), &message);
                if from != base.identity.node && !(is_barred && base.turn_away(from, &message)) {
                    let next = self.on_message((from, storage), message);
                    self.turn(next);
                }
            }
            Input::Persisted(id) => {
                base.log.persisted(id);
                while let Some(released) = self.base.log.gate.released() {
                    self.release(released);
                }
            }
            Input::Propose { token, command } => base.on_propose(token, command),
            Input::Read { token } => base.on_read(token),
            Input::ReadByLease { token } => match self.lease() {
                Some((ballot, until)) if self.base.now < until => {
                    let (slot, lease) = (self.base.log.chosen(), Some(ballot));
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
                    leader.on_change(base, Asker::Own(token), ChangeRequest { expected, changes, force });
                }
                _ => base.ask_for_change(token, expected, changes, force),
            },
            Input::Cancel { token } => {
                if let Role::Leader(leader) = &mut self.role
                    && leader.forget_asker(token)
                {
                    base.outputs.push_back(Output::Unknown { token });
                } else {
                    base.on_cancel(token);
                }
            }
            Input::Loaded { from, entries } => base.on_loaded(from, entries),
            Input::TakeSnapshot => base.on_take_snapshot(),
            Input::SnapshotTaken { upto } => base.on_snapshot_taken(upto),
            Input::SnapshotFailed { upto } => base.on_snapshot_failed(upto),
            Input::SnapshotGap(bytes) => base.snapshots.gap = bytes,
            Input::HoldApply(is_held) => base.applying.hold(is_held),
            Input::PauseTrimming(is_paused) => base.snapshots.pause_trimming(is_paused),
            Input::HurryTo(nodes) => base.nodes.hurried = nodes,
            Input::SnapshotsOff => base.on_snapshots_off(),
            Input::ChunkLoaded { to, upto, total, offset, data } => {
                base.on_chunk_loaded(to, upto, total, offset, data);
            }
            Input::ChunkStored { upto, next_offset } => base.on_chunk_stored(upto, next_offset),
            Input::SnapshotReceived(header) => self.on_snapshot_received(header),
            Input::Damaged { slots } => base.on_damaged(slots),
            Input::Connected(peer) => self.on_connected(peer),
            Input::Disconnected(peer) => self.on_disconnected(peer),
            Input::PeerAlive(peer) => self.on_peer_alive(peer),
            Input::PeerSilent(peer) => self.on_peer_silent(peer),
            Input::SendRefused(peer) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.pause(peer);
                }
            }
        }
    }

    /// Acts on something that the log held back until its write was durable.
    fn release(&mut self, released: After) {
        match released {
            After::Send(message) => self.base.send(message.0, message.1),
            After::Accepted { ballot, upto, is_told } => {
                self.base.unsettled |= self.base.log.accepted_durably(ballot, upto, is_told);
            }
            After::OwnPromise { ballot } => {
                if let Role::Candidate(candidate) = &mut self.role
                    && candidate.ballot == ballot
                {
                    let next = candidate.on_own_promise(&mut self.base);
                    self.turn(next);
                }
            }
            After::Quarantined => self.base.tell_quarantine(),
        }
    }

    /// The next thing to do, until `None`.
    pub fn poll(&mut self) -> Option<Output> {
        while self.base.unsettled && self.base.outputs.is_empty() && self.base.log.quarantine().is_none() {
            self.base.unsettled = false;
            self.flush();
        }
        self.base.outputs.pop_front().or_else(|| self.base.log.gate.take_write())
    }

    /// What may be said as soon as a write is durable, without another look at this replica; `None` when that is all. For
    /// the write that [`Self::poll`] has just handed out. What is not asked for comes out as [`Output::Send`] after
    /// [`Input::Persisted`].
    ///
    /// These messages stay true whatever happens until then: a promise and an acceptance are never taken back, and a later
    /// promise reports what was accepted before it.
    pub fn message_after(&mut self, id: PersistId) -> Option<(NodeId, Message)> {
        self.base.log.gate.message_after(id, self.base.identity.node, self.base.log.chosen())
    }

    /// The first write that this replica waits for: [`Input::Persisted`] is due as soon as it is durable. Other writes may
    /// be reported with whatever comes next. Valid after `poll` has returned `None`, until the next `step`.
    pub fn awaits(&self) -> Option<PersistId> {
        let waits = |what: &After| match (what, &self.role) {
            (After::Accepted { is_told: true, .. }, _) => false,
            (After::Accepted { ballot, .. }, role) if ballot.node == self.base.identity.node => {
                matches!(role, Role::Leader(leader) if leader.is_next_chosen(&self.base, true))
            }
            _ => true,
        };
        self.base.log.awaits(self.base.disk_lags(), waits)
    }

    /// Turns what was stepped into outputs: once for all inputs of a round, so that they share entries, messages and
    /// writes. Each part comes after those that give it something to do. Whatever gives an earlier one something to do sets
    /// `unsettled`, and there is another pass; the simulator checks that nothing is left undone.
    fn flush(&mut self) {
        self.send_acknowledgement();
        self.on_time();
        self.lead(Leader::tend_reconfiguration);
        self.base.refuse_when_leaving();
        self.lead(|leader, base| {
            leader.propose_waiting(base);
            leader.replicate(base);
            leader.hand_over(base)
        });
        self.base.forward_waiting();
        self.base.apply_chosen();
        let next = self.base.catch_up();
        self.turn(next);
        self.base.end_proposals_of_removed();
        self.base.answer_drain();
        self.base.ask_for_reads();
        self.lead(|leader, base| {
            leader.serve_reads(base);
            leader.tell_watermark(base);
            Next::Stay
        });
        self.base.tend_checkpoints();
        if self.base.snapshots.take_trim_due() {
            let peers = self.role.leader().map(|leader| leader.laggards(&self.base));
            self.base.trim(&peers.unwrap_or_default());
        }
        self.base.log.write_watermark(self.base.now, self.base.config.heartbeat_interval);
    }

    /// When [`Input::Tick`] is due at the latest. Valid after `poll` has returned `None`, until the next `step`.
    pub fn deadline(&self) -> Option<Time> {
        let base = &self.base;
        if base.log.quarantine().is_some() {
            return None;
        }
        let times = [
            self.role_deadline(),
            base.forward_deadline(),
            base.questions_deadline(),
            base.transfers_deadline(),
            base.catch_up_deadline(),
            base.checkpoints_deadline(),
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
            "the log is trimmed up to slot {trimmed}, but the newest snapshot is of slot {upto}, and none can be fetched"
        );
        let log = Log::recovered(start, &snapshot, now);
        Self {
            following: Following::new(config.lease, seed, now),
            nodes: Nodes::default(),
            told: Told::default(),
            applying: Applying::new(group, snapshot),
            catch_up: CatchUp::default(),
            loading: Loading::default(),
            snapshots: Snapshots::new(upto, log.damage.count() > 0),
            requests: Requests::new(incarnation),
            unsettled: true,
            outputs: VecDeque::new(),
            config,
            identity,
            incarnation,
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

    /// Whom this node follows, if it is another one.
    fn leader_elsewhere(&self) -> Option<Ballot> {
        self.leader().filter(|ballot| ballot.node != self.identity.node)
    }

    /// How many slots above its watermark a node accepts entries: memory is bounded by it.
    fn max_ahead(&self) -> u64 {
        2 * self.config.max_window_entries as u64
    }

    /// Whether the disk is so far behind that this node takes no more entries: memory is bounded by that, too. A quorum
    /// of faster disks goes on without it.
    fn disk_lags(&self) -> bool {
        self.log.pending_bytes() >= self.config.max_window_bytes
    }

    /// When a question that is asked now is asked again, if nobody answers it.
    fn ask_again_at(&self) -> Time {
        self.now.plus(self.config.heartbeat_interval * 2)
    }

    fn alarm(&mut self, alarm: Alarm) {
        self.outputs.push_back(Output::Alarm(alarm));
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.send_all(to.into(), message);
    }

    fn send_all(&mut self, to: Receivers, message: Message) {
        if !to.is_empty() {
            self.outputs.push_back(Output::Send { to, message });
        }
    }

    /// Sends a message that says something about this node's disk, as soon as that is true.
    fn send_when_durable(&mut self, to: NodeId, message: Message) {
        if let Some(After::Send(message)) = self.log.gate.after(After::Send((to, message).into())) {
            self.send(message.0, message.1);
        }
    }
}
