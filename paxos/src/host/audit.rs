//! Compares the state digests of a group's replicas. The core's running hash shows that replicas applied the
//! same log; the digests show that they reached the same state.
//!
//! 1. The leader starts a round at its last slot, which no replica can have passed.
//! 2. Each replica computes its digest at that slot and sends it to all members.
//! 3. Each replica judges only itself. It raises an alarm for every peer that differs, and passes the [`Vote`] to
//!    [`repair`](super::repair).
//!
//! A replica that misses the slot or has no digest reports nothing, and silence is
//! never held against it. Any message may be lost: a replica requests rounds until one has verified it.
//!
//! If digests are slow to compute, the interval grows to 200 times the slowest replica's computation time, so
//! comparisons take under 1% of the time. A service's replica also keeps a [`record`] of its own last digest.

mod record;
mod relation;
mod rounds;
mod scans;
mod vote;

use std::{boxed::Box, collections::VecDeque, string::String, time::Duration, vec::Vec};

pub(crate) use self::record::DigestRecord;
pub(super) use self::{
    record::Replay,
    relation::Depth,
    vote::{Review, Vote},
};
use self::{
    relation::{Coverage, Relation, is_same_release},
    rounds::{MAX_ROUNDS, Rounds, Verdict},
    vote::{History, MIN_WAIT, Tally, WAIT_FACTOR},
};
use super::{
    condition::Condition,
    context::Context,
    digest::{Computed, Frozen},
    health::{Cause, Health},
    io::{Io, Notice},
    job::{Done, Job, JobKind},
    steps::Step,
    store::CancelOnDrop,
};
use crate::{
    planted::{self, Bug},
    recovery::listing::Listing,
    state_machine::{Digests, interpreter::Interpreter},
    types::{Identity, Member, NodeId, Slot, StorageId, Time},
    wire::audit::{AuditMessage, Extension, Inquiry, Listed, Report, Round, Status, Succession},
};

/// A replica that lags by more slots than this does not request a comparison yet, because it might catch up
/// through a snapshot and skip the slot being compared.
const MAX_LAG_SLOTS: u64 = 1_024;

/// A machine whose contents are scanned also scrubs itself, so its health is checked this often in an idle group.
const HEALTH_INTERVAL: Duration = Duration::from_secs(30);

/// How long the peers get to answer a report that covers the whole state, in addition to a multiple of its cost. The
/// scan of the only other copy may fail, and that copy is repaired only once this replica is a voter.
const MIN_SILENCE: Duration = Duration::from_secs(30);

pub(super) struct Audit {
    rounds: Rounds,
    record: DigestRecord,
    /// Set from the freeze of a digest until its result.
    computation: Option<CancelOnDrop>,
    /// The slot of the newest comparison that has a result.
    compared: Slot,
    /// The result of the last computation.
    own: Option<Digests>,
    /// The node that gets a listing at the next round.
    inquiry: Option<(NodeId, Inquiry)>,
    wake_at: Option<Time>,
    /// The last digests of a replica on standby. Its peers get one only to [break a tie](Self::break_tie).
    standby_reports: VecDeque<StandbyReport>,
    /// While a comparison is awaited, when [`Finding::NoPeerReports`] is due.
    silent_at: Option<Time>,
}

struct StandbyReport {
    round: Round,
    report: Report,
    is_sent: bool,
}

/// What [`repair`](super::repair) must know.
pub(super) enum Finding {
    Round(Ruling),
    /// The machine is replaying the whole log, and has reached a membership without this disk.
    NewDisk,
    /// The machine has reached the slot of the recorded digest.
    Replayed(Replay),
    NoDigest,
    NoPeerReports,
}

/// What the reports of a round so far say about this replica's state.
#[derive(Clone, Debug)]
pub(super) struct Ruling {
    pub(super) round: Round,
    pub(super) vote: Vote,
    pub(super) review: Review,
    /// The depth that it takes to see the differences to other voters, if there are any.
    pub(super) difference: Option<Depth>,
    /// The depth of the best comparison with another voter that is equal.
    pub(super) best_match: Option<Depth>,
    pub(super) is_stable: bool,
    pub(super) declines_repair: bool,
}

/// How a replica on standby compares with a peer that serves.
pub(super) struct Match {
    pub(super) round: Round,
    pub(super) peer: NodeId,
    pub(super) has_equal_digest: bool,
    /// Also in all that the digest omits, as far as the round and the releases show that.
    pub(super) is_equal: bool,
    pub(super) is_same_release: bool,
}

impl Match {
    /// Whether `own` has computed the peer's results. Any other difference is not due to the interpreter, so it takes a
    /// [`Vote`] to say which state is wrong.
    pub(super) fn proves(&self, own: &Interpreter) -> bool {
        if own.record.has_hidden_changes {
            self.is_equal && self.round.is_full() && self.is_same_release
        } else {
            self.has_equal_digest && (self.is_equal || !planted::is(Bug::StandbyNeedsNoMajority))
        }
    }
}

impl Audit {
    /// `is_empty` says whether the machine has applied nothing.
    pub(super) const fn new(own: NodeId, is_empty: bool, record: DigestRecord, now: Time) -> Self {
        Self {
            rounds: Rounds::new(own, History::new(is_empty), now),
            record,
            computation: None,
            compared: Slot::ZERO,
            own: None,
            inquiry: None,
            wake_at: None,
            standby_reports: VecDeque::new(),
            silent_at: None,
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        [self.rounds.deadline(), self.record.deadline(), self.wake_at, self.silent_at]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn record_digests(&mut self, now: Time) {
        self.record.enable(now);
    }

    pub(super) fn on_membership<I: Io>(&self, cx: &Context<'_, I>) -> Option<Finding> {
        let Identity { node, storage, .. } = cx.group.identity;
        let is_new_disk =
            cx.group.membership.member(node).is_none_or(|own| own.storage.is_some_and(|it| it != storage));
        let is_replay = is_new_disk && self.rounds.history.is_unchecked_replay();
        (is_replay && !cx.group.has_left()).then_some(Finding::NewDisk)
    }

    /// Whether a job may be reading the machine's state.
    pub(super) const fn uses_state(&self) -> bool {
        self.computation.is_some()
    }

    pub(super) const fn set_leader(&mut self, leader: Option<NodeId>) {
        self.rounds.set_leader(leader);
    }

    pub(super) const fn request_urgently(&mut self, now: Time) {
        self.rounds.request_urgently(now);
    }

    pub(super) fn request_full<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if let Some(leader) = cx.group.leader {
            self.send(cx, leader.node, Extension::RequestFull.into());
        }
    }

    /// Those of the newest round in which a peer has reported too.
    pub(super) fn matches(&self) -> impl Iterator<Item = Match> {
        let newest = self
            .standby_reports
            .iter()
            .rev()
            .find_map(|own| Some((own.round, &own.report, self.rounds.reports(own.round)?)));
        newest.into_iter().flat_map(|(round, own, reports)| {
            reports.iter().map(move |(peer, (_, theirs))| Match {
                round,
                peer: *peer,
                has_equal_digest: own.digest == theirs.digest,
                is_equal: Relation::of(own, theirs) == Relation::Equal,
                is_same_release: is_same_release(own, theirs),
            })
        })
    }

    /// A snapshot is about to replace the state.
    pub(super) fn on_restore<I: Io>(&mut self, cx: &Context<'_, I>) {
        self.reverify(cx);
        self.rounds.history = History::default();
    }

    /// No earlier comparison applies to the state.
    pub(super) fn reverify<I: Io>(&mut self, cx: &Context<'_, I>) {
        self.standby_reports.clear();
        self.silent_at = None;
        self.rounds.forget();
        self.rounds.reverify_urgently(cx.now);
        cx.group.metrics.digest_mismatches.set(0);
    }

    pub(super) fn inquire<I: Io>(&mut self, cx: &mut Context<'_, I>, inquiry: Inquiry) {
        self.note_inquiry(cx, cx.group.identity.node, inquiry);
        broadcast(cx, Extension::Inquire(inquiry).into());
    }

    fn note_inquiry<I: Io>(&mut self, cx: &mut Context<'_, I>, from: NodeId, inquiry: Inquiry) {
        if let Some((to, Inquiry { id, .. })) =
            self.inquiry.replace((from, inquiry)).filter(|earlier| *earlier != (from, inquiry))
        {
            let listing = Err("another comparison has begun".into());
            answer(cx, to, id, (Slot::ZERO, None), listing);
        }
    }

    /// `awaited` is the depth of the comparison that the replica needs. Called before the replica is polled, so a
    /// `Start` leaves ahead of every message about a later slot.
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>, awaited: Option<Depth>) -> Option<Finding> {
        self.rounds.set_awaited(cx.now, awaited);
        self.advance(cx);
        if let Some(slot) = self.record.poll(cx) {
            cx.machine.steps.push(Step::Digest(Round::local(slot)));
        }
        // Without a leader, the silence may be this replica's own.
        self.silent_at = self.silent_at.filter(|_| awaited.is_some() && cx.group.leader.is_some());
        self.silent_at.take_if(|at| *at <= cx.now).map(|_| Finding::NoPeerReports)
    }

    /// Requests or starts a round if one is due.
    fn advance<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let now = cx.now;
        if let Some(at) = self.wake_at.as_mut().filter(|at| **at <= now) {
            *at = now.plus(HEALTH_INTERVAL);
        }
        if let Some(computation) = &self.computation
            && cx.machine.steps.is_restore_next()
        {
            computation.cancel();
            self.rounds.postpone(now);
        }
        if self.rounds.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        let status = cx.replica.status(now);
        let applied = cx.machine.applied();
        if status.membership.members.len() == 1 || cx.group.has_left() {
            self.rounds.skip(now);
            self.rounds.postpone(now);
            self.rounds.forget();
            if status.membership.member(cx.group.identity.node).is_some() {
                // The only replica agrees with itself.
                self.rounds.history = History::AGREED;
            }
            return cx.group.metrics.digest_mismatches.set(0);
        }
        let is_catching_up = applied == Slot::ZERO
            || status.fetch.is_some()
            || cx.machine.restoring().is_some()
            || (!cx.group.leads() && status.known.since(applied) > MAX_LAG_SLOTS);
        if is_catching_up || self.computation.is_some() {
            return self.rounds.postpone(now);
        }
        if let Some((leader, is_urgent)) = self.rounds.take_request(now) {
            self.send(cx, leader, AuditMessage::Request { is_urgent });
            if self.awaits_scan() {
                self.request_full(cx);
            }
            if !cx.group.is_compared() {
                // No round can verify this state.
                self.rounds.stop_requesting();
            }
        }
        if let Some(round) = self.rounds.due_round(now, status.last) {
            // The replicas scan their contents anyway, so a difference that an operator sees must have its consequences.
            let is_scanned = self.inquiry.is_some() && self.own.is_some_and(|own| own.epoch.is_some());
            let round = if is_scanned { round.full() } else { round };
            self.on_start(cx, round);
            broadcast(cx, AuditMessage::Start(round));
        }
    }

    /// Whether only a full round can confirm the state.
    fn awaits_scan(&self) -> bool {
        self.rounds.awaited() > Some(Depth::Digest) && self.own.is_some_and(|own| own.is_incomplete())
    }

    pub(super) fn on_message<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        from @ (node, storage): (NodeId, StorageId),
        message: AuditMessage,
    ) -> Option<Finding> {
        match message {
            AuditMessage::Request { is_urgent } => {
                if cx.group.membership.member(node).is_some() {
                    self.rounds.on_request(cx.now, node, storage, is_urgent);
                }
            }
            AuditMessage::Start(round) => self.on_start(cx, round),
            AuditMessage::Extension(extension) => match *extension {
                Extension::Report(round, report) => return self.on_report(cx, round, from, report),
                Extension::RequestFull => self.rounds.scans.request(),
                Extension::Inquire(inquiry) => self.note_inquiry(cx, node, inquiry),
                Extension::Listed(listed) => cx.io.notify(Notice::Listed(node, listed)),
                Extension::Seek { .. } | Extension::Condition { .. } | Extension::Standing { .. } => {}
            },
        }
        None
    }

    fn on_start<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        if self.rounds.on_start(cx.now, round, cx.machine.last_queued())
            || planted::is(Bug::DigestAtWrongSlot)
        {
            cx.machine.steps.push(Step::Digest(round));
        }
    }

    /// Queues a digest if a round waits for the entry at `slot`, which has just been given to the machine.
    pub(super) fn on_entry<I: Io>(&mut self, cx: &mut Context<'_, I>, slot: Slot) {
        self.record.note_entry(cx.now);
        if self.record.unchecked_slot() == Some(slot) {
            cx.machine.steps.push(Step::Digest(Round::local(slot)));
        }
        if let Some(round) = self.rounds.on_entry(slot) {
            cx.machine.steps.push(Step::Digest(round));
        }
    }

    /// Freezes the machine in the cycle, for [`Step::Digest`].
    pub(super) fn freeze<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        if self.begin(cx, round)
            && let Some(machine) = cx.machine.get()
        {
            let frozen = Frozen::of(machine, round, self.take_inquiry(round), || cx.io.clock());
            self.compute(cx, round, frozen);
        }
    }

    /// Like [`freeze`](Self::freeze), for a machine that may block.
    pub(super) fn freeze_in_job<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        if self.begin(cx, round)
            && let Some(machine) = cx.machine.lend()
        {
            let inquiry = self.take_inquiry(round);
            cx.io.spawn(Job::new(JobKind::FreezeDigest, move |runner| {
                let frozen = Box::new(Frozen::of(&*machine, round, inquiry, runner.clock));
                runner.report(Done::DigestFrozen { machine, round, frozen });
            }));
        }
    }

    fn take_inquiry(&mut self, round: Round) -> Option<(NodeId, Inquiry)> {
        self.inquiry.take_if(|_| round != Round::local(round.slot))
    }

    /// Starts a computation, unless one is running, the machine has missed the round's slot, or the check of a replay
    /// comes first.
    fn begin<I: Io>(&mut self, cx: &Context<'_, I>, round: Round) -> bool {
        let is_at_slot =
            cx.machine.is_at(round.slot) || planted::is(Bug::DigestAtWrongSlot) && cx.machine.get().is_some();
        let begins = is_at_slot
            && self.computation.is_none()
            && self.record.unchecked_slot().is_none_or(|slot| round == Round::local(slot))
            && (cx.group.is_compared() || self.inquiry.is_some() || cx.machine.is_on_standby());
        if begins {
            self.computation = Some(CancelOnDrop::default());
        }
        begins
    }

    pub(super) fn compute<I: Io>(&self, cx: &mut Context<'_, I>, round: Round, frozen: Frozen) {
        let Some(cancel) = self.computation.as_deref().cloned() else { return };
        let build = cx.group.settings.build;
        cx.io.spawn(Job::new(JobKind::ComputeDigest, move |runner| {
            let computed = Box::new(frozen.compute(round, build, &cancel, runner.clock));
            runner.report(Done::Digested { round, computed });
        }));
    }

    pub(super) fn digested<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        round: Round,
        Computed { report, inquiry, listing }: Computed,
    ) -> Option<Finding> {
        if self.computation.take().is_some_and(|computation| computation.is_cancelled()) {
            return None;
        }
        let computed = report.as_ref().ok().and_then(|it| it.map(|(report, digests)| (digests, report.cost)));
        let replay = self.record.on_digest(cx, round.slot, computed);
        if round == Round::local(round.slot) {
            return replay.map(Finding::Replayed);
        }
        let Identity { node, storage, .. } = cx.group.identity;
        let is_withheld = !cx.group.is_compared();
        if let Some((to, Inquiry { id, .. })) = inquiry {
            let digests = report.as_ref().ok().and_then(|report| Some(report.as_ref()?.1));
            answer(cx, to, id, (round.slot, digests), listing);
        }
        if round.is_full() {
            // Also after a failure, which would otherwise be repeated at every round.
            let digests = report.as_ref().map_or(self.own, |report| Some(report.as_ref()?.1));
            self.rounds.scans.note_own(cx.now, digests.and_then(|digests| digests.epoch));
        }
        let covers_all = |digests: &Digests| round.is_full() || !digests.is_incomplete();
        let cost = match &report {
            Ok(Some((report, digests))) => covers_all(digests).then_some(report.cost),
            Ok(None) | Err(_) => Some(Duration::ZERO),
        };
        if let Some(cost) = cost.filter(|_| !is_withheld && !cx.machine.is_on_standby()) {
            self.silent_at.get_or_insert(cx.now.plus(silence(cx, cost)));
        }
        match report {
            Ok(Some((report, _))) if cx.machine.is_on_standby() => {
                if self.standby_reports.len() == MAX_ROUNDS {
                    self.standby_reports.pop_front();
                }
                self.standby_reports.push_back(StandbyReport { round, report, is_sent: false });
                self.break_tie(cx, round);
            }
            _ if is_withheld => {}
            Ok(Some((report, digests))) => {
                let report = self.rounds.history.sign(round, report).with_status(status(&cx.group.health));
                let report = report.with_succession(cx.group.succession);
                cx.group.metrics.digests.increment();
                self.own = Some(digests);
                self.wake_at = digests.epoch.map(|_| cx.now.plus(HEALTH_INTERVAL));
                broadcast(cx, Extension::Report(round, report).into());
                return self.on_report(cx, round, (node, storage), report);
            }
            Ok(None) => {
                if self.own.replace(Digests::default()).is_none() && !cx.group.is_witness() {
                    log!(
                        warn,
                        cx,
                        "the state machine has no digest, so nothing notices if its replicas differ"
                    );
                }
                self.rounds.skip(cx.now);
                return Some(Finding::NoDigest);
            }
            Err(why) => {
                log!(warn, cx, slot = %round.slot, why, "the state digest could not be computed");
                // Stop requesting rounds, which would only waste the peers' time.
                self.rounds.skip(cx.now);
            }
        }
        None
    }

    fn on_report<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        round: Round,
        from: (NodeId, StorageId),
        report: Report,
    ) -> Option<Finding> {
        for peer in self.rounds.on_report(cx.now, round, from, report, &cx.group.membership) {
            log!(error, cx, slot = %round.slot, %peer, "this replica's state digest differs from a peer's");
        }
        cx.group.metrics.digest_mismatches.set(self.rounds.differing_peers() as u64);
        self.break_tie(cx, round);
        let own = self.own?;
        let members = &cx.group.membership;
        let coverage = match (own.is_incomplete(), round.is_full()) {
            (false, _) => Coverage::CompleteDigest,
            (true, true) => Coverage::Scan,
            (true, false) => Coverage::IncompleteDigest,
        };
        let Verdict {
            comparison,
            vote,
            review,
            difference,
            best_match,
            has_same_release,
            do_releases_differ,
        } = self.rounds.evaluate(cx.now, (round, coverage), members, |peer| cx.replica.is_up(peer))?;
        self.silent_at = self.silent_at.filter(|_| difference.is_none());
        let is_newest = self.compared <= round.slot;
        if is_newest {
            self.compared = round.slot;
            cx.group.is_disputed = comparison.is_disputed;
            cx.group.do_releases_differ = do_releases_differ;
            cx.io.notify(Notice::Compared(comparison));
        }
        if (has_same_release || self.awaits_scan()) && self.rounds.wants_full(cx.now, own.epoch) {
            self.request_full(cx);
        }
        let is_against = matches!(vote, Vote::Outvoted(_) | Vote::Refuted(_));
        let is_stable = self.rounds.reports(round)?.get(&cx.group.identity.node)?.1.is_stable();
        let declines_repair = own.declines_repair;
        let ruling = Ruling { round, vote, review, difference, best_match, is_stable, declines_repair };
        // A later round of digests has already decided anything else.
        (is_newest || round.is_full() || is_against).then_some(Finding::Round(ruling))
    }

    /// Reports the state of a replica on standby if it equals that of a voter from which another differs. Otherwise, one
    /// wrong replica of three would stop the only other one that serves. The report is not independent, so it replaces nothing.
    fn break_tie<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        // Peers remember a difference until a later report of this replica ends it.
        let has_reported = self.standby_reports.iter().any(|it| it.is_sent);
        let Some(own) = self.standby_reports.iter_mut().find(|it| it.round == round && !it.is_sent) else {
            return;
        };
        let Some(reports) = self.rounds.reports(round) else { return };
        // Another replica on standby takes an equal report as proof of its own results.
        let is_comparable = cx.machine.interpreter().is_some_and(|it| !it.record.has_hidden_changes);
        let tally = Tally {
            node: cx.group.identity.node,
            own: &own.report,
            coverage: Coverage::IncompleteDigest,
            reports,
            members: &cx.group.membership,
        };
        let is_needed = tally.allies().any(|ally| has_reported || tally.is_contested(ally));
        if is_needed && is_comparable && !cx.group.health.has(Cause::Withheld) {
            own.is_sent = true;
            let report = History::default().sign(round, own.report).with_status(status(&cx.group.health));
            broadcast(cx, Extension::Report(round, report).into());
        }
    }

    /// Sends a request to the leader, which may be this replica.
    fn send<I: Io>(&mut self, cx: &mut Context<'_, I>, leader: NodeId, request: AuditMessage) {
        let Identity { node, storage, .. } = cx.group.identity;
        if leader == node {
            self.on_message(cx, (node, storage), request);
        } else {
            cx.io.send_audit(&[leader], request);
        }
    }
}

/// How long a replica that awaits a comparison gives its peers to answer a report of this cost.
fn silence<I: Io>(cx: &Context<'_, I>, cost: Duration) -> Duration {
    let is_awaited =
        |it: &Member| it.node != cx.group.identity.node && !it.is_witness() && cx.replica.is_up(it.node);
    let least = match cx.group.succession {
        Some(Succession::Waiting(_)) if !cx.group.membership.voting().any(is_awaited) => {
            return Duration::ZERO;
        }
        Some(Succession::Waiting(_)) => MIN_WAIT,
        _ => MIN_SILENCE,
    };
    least.saturating_add(cost.saturating_mul(WAIT_FACTOR))
}

fn status(health: &Health) -> Status {
    if health.has(Cause::Withheld) {
        Status::Outvoted
    } else if health.has(Cause::Disputed) {
        Status::Disputed
    } else {
        Status::Undisputed
    }
}

fn answer<I: Io>(
    cx: &mut Context<'_, I>,
    to: NodeId,
    id: u64,
    (slot, digests): (Slot, Option<Digests>),
    listing: Result<Listing, String>,
) {
    // In these conditions, an adoption may choose the state.
    let condition = cx.group.health.condition();
    let listed = Listed {
        id,
        slot,
        digest: digests.map(|digests| digests.portable),
        rows: digests.and_then(|digests| digests.as_rows()),
        is_withheld: !cx.group.is_visible()
            && !matches!(condition, Condition::Unconfirmed | Condition::Unverified | Condition::Disputed),
        repairs: cx.group.metrics.state_repairs.get(),
        build: cx.group.settings.build,
        listing,
    };
    if to == cx.group.identity.node {
        cx.io.notify(Notice::Listed(to, listed));
    } else {
        cx.io.send_audit(&[to], Extension::Listed(listed).into());
    }
}

/// Sends a message to the other members.
fn broadcast<I: Io>(cx: &mut Context<'_, I>, message: AuditMessage) {
    let members = cx.group.membership.members.iter().map(|member| member.node);
    let peers: Vec<_> = members.filter(|node| *node != cx.group.identity.node).collect();
    cx.io.send_audit(&peers, message);
}
