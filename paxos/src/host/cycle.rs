//! The host's entry points, which pass each input and each output of the replica to the part that owns it.

use std::{boxed::Box, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;

use super::{
    admission::Admission,
    alarms::{self, Incidents},
    any_machine::AnyMachine,
    applying::{Applying, withhold_replies},
    audit::{Audit, DigestRecord},
    commit_syncs::CommitSyncs,
    condition::Condition,
    context::{Base, Budget, Context, GroupView, Settings},
    end::End,
    event::{Event, Loaded, Request},
    evidence::EvidenceStore,
    foreign::Unconfirmed,
    health::Cause,
    io::{Answer, Io, Notice},
    job::{ChunkRequest, Done},
    machine::Machine,
    offload::Offload,
    own_files::{self, CopyWait},
    poison::Guard,
    query::Read,
    reads::Reads,
    repair::{Repair, RepairRecord},
    snapshots::Snapshots,
    standby::Standby,
    status::{Gauges, GroupStatus, Outline},
    steps::Step,
    waiting::{Waiter, Waiting},
};
use crate::{
    alarm::AlarmKind,
    cluster::identity::{DiskHistory, FirstElection, Screen, Verdict, superseded_by},
    core::{Append, Input, Message, Output, PersistId, Replica, Start, Tombstone},
    peers,
    planted::{self, Bug},
    recovery::{fence::Fence, poison::Skip, state::Opened},
    snapshot::{Chunk, SnapshotError},
    state_machine::{FaultKind, Persistent},
    support::{
        SmallSet,
        unwind::{caught, lock},
    },
    types::{Ballot, GroupIdentity, Membership, NodeId, Slot, StorageId, Time},
    wire::audit::{AuditMessage, Extension},
};

/// The recovered state from which a host is created.
pub(crate) struct Setup<'a> {
    pub(crate) settings: Settings,
    pub(crate) start: Start,
    /// The membership that the group was added with.
    pub(crate) initial: &'a Membership,
    /// Shared by all groups of the node.
    pub(crate) history: Arc<DiskHistory>,
    pub(crate) tombstone: Tombstone,
    pub(crate) machine: Box<dyn AnyMachine>,
    /// The result of matching `machine` with the log.
    pub(crate) opened: &'a Opened,
    /// Whether the snapshot store keeps checkpoints.
    pub(crate) has_checkpoints: bool,
    pub(crate) guard: Arc<Guard>,
    pub(crate) evidence: EvidenceStore,
    pub(crate) repair: RepairRecord,
    pub(crate) digest: DigestRecord,
    /// Set if the files are an unconfirmed copy: the file that an operator deletes to let them vote.
    pub(crate) copied: Option<String>,
}

/// One group on one node; see the [contract](super#contract). `C` is the [`Caller`](super::Caller) of a
/// request.
pub(crate) struct Host<C> {
    base: Base<C>,
    parts: Parts,
    gauges: Gauges,
    /// Peers to which the transport has refused a message since the last flush.
    refused: SmallSet<NodeId>,
    /// The last slot that the machine gets, after [`Event::StopApplying`].
    final_slot: Option<Slot>,
    admission: Admission<C>,
}

struct Parts {
    applying: Applying,
    reads: Reads,
    snapshots: Snapshots,
    commit_syncs: CommitSyncs,
    audit: Audit,
    repair: Repair,
    standby: Standby,
    evidence: EvidenceStore,
    copy: Option<CopyWait>,
    unconfirmed: Unconfirmed,
    incidents: Incidents,
    /// `None` if the group records no storage ids, and therefore no identity.
    screen: Option<Screen>,
}

impl<C> Host<C> {
    /// Fails if the recovered state contradicts itself.
    pub(crate) fn new(now: Time, setup: Setup<'_>) -> Result<Self, String> {
        let Setup {
            settings,
            mut start,
            initial,
            history,
            tombstone,
            mut machine,
            opened,
            has_checkpoints,
            guard,
            mut evidence,
            repair,
            digest,
            copied,
        } = setup;
        let health = Arc::clone(&guard.health);
        let metrics = Arc::clone(&health.metrics);
        let id = start.group;
        let identity = start.identity;
        let chosen =
            start.snapshot.as_ref().map_or(Slot::ZERO, |header| header.upto).max(start.hard_state.chosen);
        if let Some(header) = &mut start.snapshot {
            guard.adopt(&Skip::take_from(header));
        }
        let config = settings.replica.clone();
        let proposed = GroupIdentity::new(start.seed, identity.storage, start.incarnation);
        let first_election =
            FirstElection::new(identity, initial, settings.is_strict, config.election_timeout, history, now);
        let screen = config.pin_storages.then(|| Screen::new(first_election));
        let mut replica =
            caught("the recovered state contradicts itself", || Replica::new(config, start, now))?;
        if let Some(evidence) = evidence.restored.take() {
            replica.restore_evidence(evidence);
        }
        if tombstone.had_skips {
            guard.expect_decisions();
        }
        replica.inherit(tombstone);
        replica.propose_identity(proposed);
        if identity.storage.is_witness() {
            guard.set_witness();
        }
        if machine.persistent().is_some() {
            replica.apply_after_first_write();
            replica.note_applied_earlier(opened.applied_earlier);
            if has_checkpoints {
                replica.use_checkpoints(opened.is_checkpoint);
            }
        }
        let status = replica.status(now);
        let offload = Offload::new(machine.may_block(), settings.has_threads);
        let unconfirmed = Unconfirmed::new(&mut *machine, chosen, guard.needs_read_index(), now);
        let files = machine.persistent().and_then(Persistent::file_check);
        let mut machine = if let Some(slot) = opened.distrusted {
            replica.distrust_state(slot);
            if planted::is(Bug::DistrustedStateIsRead) {
                Machine::new(machine)
            } else {
                Machine::distrusted(machine)
            }
        } else {
            Machine::new(machine)
        };
        let repair = Repair::new(repair, files, digest.replay(), &replica, identity, now);
        let membership = status.membership;
        let mut group = GroupView {
            id,
            identity,
            settings,
            metrics,
            health,
            guard,
            leader: None,
            membership,
            is_disputed: false,
            do_releases_differ: false,
            is_suspended: false,
            doubts_replay: false,
            succession: None,
        };
        repair.show(now, &mut group);
        if !identity.storage.is_witness() {
            machine.refresh_interpreter();
            group.begin_standby(&machine);
        }
        replica.restrain(repair.restraint(group.health.has(Cause::Standby)));
        let metrics = &group.metrics;
        metrics.snapshot_failures.add(opened.found.damaged.len() as u64);
        metrics.damaged_reads.add(u64::from(status.damaged > 0));
        let parts = Parts {
            applying: Applying::new(offload),
            reads: Reads::new(offload),
            snapshots: Snapshots::new(status.snapshot, replica.wants_checkpoint()),
            commit_syncs: CommitSyncs::default(),
            audit: Audit::new(identity.node, machine.is_at(Slot::ZERO), digest, now),
            repair,
            standby: Standby::default(),
            evidence,
            copy: copied.map(|wait_file| CopyWait::begin(&mut replica, wait_file)),
            unconfirmed,
            incidents: Incidents::default(),
            screen,
        };
        let base = Base { group, replica, machine, waiting: Waiting::default() };
        Ok(Self {
            base,
            parts,
            gauges: Gauges::default(),
            refused: SmallSet::new(),
            final_slot: None,
            admission: Admission::new(),
        })
    }

    /// When [`Event::Tick`] is due. Valid between cycles.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let Parts { applying, audit, repair, standby, reads, unconfirmed, .. } = &self.parts;
        let due = [
            self.base.replica.deadline(),
            self.base.waiting.next_deadline(),
            audit.deadline(),
            repair.deadline(),
            self.parts.snapshots.deadline(),
            standby.deadline(),
            self.admission.deadline(),
            applying.deadline(),
            reads.freshness.deadline(),
            unconfirmed.deadline(),
            self.parts.screen.as_ref().and_then(|screen| screen.first_election.deadline()),
        ];
        due.into_iter().flatten().min()
    }

    /// The last slot that the machine has applied.
    pub(crate) const fn applied(&self) -> Slot {
        self.base.machine.applied()
    }

    #[cfg(feature = "testing")]
    pub(crate) fn withholds_state(&self) -> bool {
        self.parts.repair.is_pending()
    }

    pub(crate) const fn replica(&self) -> &Replica {
        &self.base.replica
    }

    /// The machine, if it may be called now.
    #[cfg(feature = "testing")]
    pub(crate) fn machine_mut(&mut self) -> Option<&mut dyn AnyMachine> {
        self.base.machine.get_mut()
    }

    pub(crate) fn group_identity(&self) -> Option<GroupIdentity> {
        self.base.replica.chosen_membership().membership.identity()
    }

    /// See [`Replica::awaits`]. Valid after [`flush`](Self::flush).
    pub(crate) fn awaits(&self) -> Option<PersistId> {
        let writes =
            [self.base.replica.awaits(), self.parts.snapshots.awaits(), self.parts.commit_syncs.awaits()];
        writes.into_iter().flatten().min()
    }

    pub(crate) fn handle<I: Io<Caller = C>>(
        &mut self,
        now: Time,
        io: &mut I,
        event: Event,
    ) -> Result<(), End> {
        let cx = &mut self.base.context(now, io);
        let parts = &mut self.parts;
        match event {
            Event::Tick => cx.step(Input::Tick),
            Event::Message { from, storage, message } => parts.receive(cx, from, storage, message)?,
            Event::Reached(peer, storage) => {
                if parts.screen.as_mut().is_some_and(|screen| screen.on_reached(cx.replica, peer, storage)) {
                    send(cx, &[peer], Screen::introduction(cx.replica));
                }
            }
            Event::Audit { from, storage, message } => {
                if !parts.screen.as_ref().is_some_and(|screen| screen.is_stranger(cx.replica, from, storage))
                {
                    parts.receive_audit(cx, (from, storage), message);
                }
            }
            Event::Persisted(id) => {
                cx.step(Input::Persisted(id));
                parts.snapshots.persisted(cx, id);
                parts.commit_syncs.persisted(cx, id);
            }
            Event::Loaded { from, loaded } => {
                repair(cx, &loaded);
                cx.step(Input::Loaded { from, entries: loaded.entries });
            }
            Event::Damaged(loaded) => repair(cx, &loaded),
            Event::SnapshotLost(_) if cx.group.health.has(Cause::FilesLost) => {}
            Event::SnapshotLost(upto) => parts.snapshots.replace(cx, upto),
            Event::Done(done) => parts.finish_job(cx, done)?,
            Event::Connected(peer) => {
                cx.group.guard.gate.forget(peer);
                cx.step(Input::Connected(peer));
                if parts.screen.as_ref().is_some_and(|screen| screen.on_connected(cx.replica, peer)) {
                    send(cx, &[peer], Screen::introduction(cx.replica));
                }
                if cx.group.membership.member(peer).is_some() {
                    parts.standby.announce(cx, &parts.repair, &[peer], true);
                }
            }
            Event::Disconnected(peer) => {
                cx.group.guard.gate.forget(peer);
                cx.step(Input::Disconnected(peer));
                parts.standby.on_disconnected(peer);
            }
            Event::Peer(change) => {
                // A restart behind a relay breaks no connection of this node.
                if let peers::Change::Alive(peer) = change {
                    cx.group.guard.gate.forget(peer);
                }
                cx.step(change.into());
            }
            Event::Refused(peer) => {
                cx.group.metrics.refused_sends.increment();
                self.refused.insert(peer);
            }
            Event::PauseTrimming(is_paused) => cx.step(Input::PauseTrimming(is_paused)),
            Event::AvoidLeading(is_on) => cx.replica.avoid_leading(is_on),
            Event::NotifyPromptly(nodes) => cx.step(Input::HurryTo(nodes)),
            Event::MachineWaits => parts.applying.retire_if_stuck(cx),
            Event::CompareDigests => parts.audit.request_urgently(now),
            Event::Inquire(inquiry) => parts.audit.inquire(cx, *inquiry),
            Event::Adopt(donor) => parts.repair.adopt(cx, donor),
            Event::Keep => parts.repair.keep(cx),
            Event::Dismiss => parts.repair.dismiss(cx),
            Event::RecordDigests => parts.audit.record_digests(now),
            Event::StopAccepting => {
                cx.replica.stop_accepting();
                // Saving a large state takes long enough for a leader to hand back for priority or balance.
                cx.replica.avoid_leading(true);
                // The peers may be waiting for this node's commit index, to shut down as well.
                cx.step(Input::HurryTo(cx.group.membership.members.iter().map(|it| it.node).collect()));
            }
            Event::StopApplying => {
                cx.step(Input::HoldApply(true));
                self.final_slot = Some(cx.replica.status(now).applied);
            }
            Event::FilesLost(loss) => own_files::set_lost(cx, loss),
            Event::TrustCopy => parts.copy.take().into_iter().for_each(|copy| copy.end(cx)),
            Event::Resume => parts.applying.resume(cx),
            Event::AppliedSkipped(Skip { slot, command }) => {
                log!(
                    error,
                    cx,
                    "this replica has applied command {command} in slot {slot}, which the group has skipped"
                );
                cx.replica.quarantine_diverged(slot);
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn request<I: Io<Caller = C>>(&mut self, now: Time, io: &mut I, caller: C, request: Request) {
        self.admit(now, io, caller, request, None);
    }

    #[inline]
    fn admit<I: Io<Caller = C>>(
        &mut self,
        now: Time,
        io: &mut I,
        caller: C,
        request: Request,
        held_until: Option<Time>,
    ) {
        let cx = &mut self.base.context(now, io);
        let expects_to_serve = |cx: &Context<'_, I>| self.parts.expects_to_serve(cx);
        let Some((caller, request)) = self.admission.admit(cx, caller, request, held_until, expects_to_serve)
        else {
            return;
        };
        match request {
            Request::Propose { commands, deadline } => {
                let mut token = cx.waiting.add_proposal(caller, commands.all().len(), deadline);
                commands.for_each(|command| {
                    cx.step(Input::Propose { token, command });
                    token.0 += 1;
                });
            }
            Request::Read { read, query, deadline } => {
                self.parts.reads.open(cx, caller, read, query, deadline);
            }
            Request::ChangeMembership { expected, changes, force, deadline } => {
                let token = cx.waiting.add(Waiter::of(caller), Some(deadline));
                cx.step(Input::ChangeMembership { token, expected, changes, force });
            }
            Request::Transfer { to } => {
                let token = cx.waiting.add(Waiter::of(caller), None);
                cx.step(Input::TransferLeadership { token, to });
            }
            // Another node's directory may be at the same path.
            Request::SaveSnapshot if let Some(why) = cx.group.health.reason(Cause::FilesLost) => {
                cx.io.answer(caller, Answer::Saved(Err(SnapshotError::Stopped(why))));
            }
            Request::SaveSnapshot => {
                let token = cx.waiting.add(Waiter::of(caller), None);
                self.parts.snapshots.want(cx, token, self.final_slot.unwrap_or_default());
            }
            Request::SyncCommitIndex => {
                let token = cx.waiting.add(Waiter::of(caller), None);
                self.parts.commit_syncs.begin(cx, token);
            }
        }
    }

    /// See [`Replica::hold_commands`].
    pub(crate) fn hold_commands(&mut self, now: Time, until: Time) -> Option<Slot> {
        self.base.replica.hold_commands(now, until)
    }

    /// See [`Replica::append`].
    pub(crate) fn append(&mut self, now: Time, append: Append) -> bool {
        self.base.replica.append(now, append)
    }

    /// Answers a read between two cycles, if it has nothing to wait for.
    pub(crate) fn try_read(&mut self, read: Read, query: &Bytes, clock: impl Fn() -> Time) -> Option<Bytes> {
        if self.base.group.is_witness() || !self.base.group.health.condition().votes() {
            return None;
        }
        self.parts.reads.answer_directly(&self.base, read, query, clock)
    }

    /// Fires the timers that are due, and executes the replica's outputs.
    pub(crate) fn flush<I: Io<Caller = C>>(&mut self, now: Time, io: &mut I) -> Result<(), End> {
        if self.base.machine.interpreter().is_some() {
            let Parts { standby, audit, repair, .. } = &mut self.parts;
            standby.poll(&mut self.base.context(now, io), audit, repair);
        }
        if let Some(copy) = self.parts.copy.take_if(|copy| !copy.poll(&self.base.context(now, io))) {
            copy.end(&mut self.base.context(now, io));
        }
        for (until, caller, request) in self.admission.take_held() {
            self.admit(now, io, caller, request, Some(until));
        }
        let cx = &mut self.base.context(now, io);
        let parts = &mut self.parts;
        Reads::confirm_gathered(cx);
        while let Some(peer) = self.refused.pop_first() {
            cx.step(Input::SendRefused(peer));
        }
        for token in cx.waiting.take_expired(now) {
            if cx.waiting.read_slot(token).is_some() {
                parts.reads.expire(cx, token);
            } else {
                cx.step(Input::Cancel { token });
            }
        }
        if let Some(input) = parts.reads.freshness.poll(now, || cx.waiting.next_token()) {
            cx.step(input);
        }
        if let Some(screen) = &mut parts.screen {
            let is_held = screen.first_election.poll(cx.replica, now);
            cx.replica.hold_elections(now, is_held);
        }
        parts.applying.poll(cx);
        parts.unconfirmed.poll(cx);
        parts.repair.poll(cx);
        let finding = parts.audit.poll(cx, parts.repair.awaits(cx.group));
        parts.repair.on_finding(cx, finding);
        if let Some(tombstone) = cx.replica.revise_tombstone() {
            cx.io.notify(Notice::Tombstone(tombstone));
        }
        // Before polling, which may end the group with a quarantine that the evidence explains.
        parts.evidence.poll(cx);
        while let Some(output) = cx.replica.poll() {
            cx.io.polled(&output);
            parts.unconfirmed.check(cx, &output)?;
            parts.execute(cx, output)?;
        }
        parts.unconfirmed.check_peers(cx)?;
        parts.snapshots.release_unneeded(cx);
        parts.snapshots.repeat_restore(cx);
        Ok(())
    }

    /// Answers reads and takes the machine's steps. Returns whether work is left for another cycle.
    pub(crate) fn work<I: Io<Caller = C>>(
        &mut self,
        now: Time,
        io: &mut I,
        budget: &mut Budget,
    ) -> Result<bool, End> {
        let cx = &mut self.base.context(now, io);
        let parts = &mut self.parts;
        // Answer reads first, since a step may lend the machine out.
        parts.reads.answer(cx, budget);
        parts.take_steps(cx, budget)?;
        parts.reads.answer(cx, budget);
        match cx.machine.health() {
            // A machine that is lent out only counts as healthy.
            Ok(()) if cx.machine.get().is_some() => {
                cx.group.guard.end_wait();
                parts.repair.on_healthy(cx);
            }
            Ok(()) => {}
            Err(error) if error.kind == FaultKind::Unavailable => parts.applying.wait(cx, &error),
            Err(error) => parts.repair.on_failure(cx, error)?,
        }
        // Backpressure: the replica holds back chosen entries, which are on its disk.
        let holds = self.final_slot.is_some() || cx.machine.is_blocked(cx.group.settings.max_unapplied_bytes);
        if cx.replica.would_change_hold(holds) {
            cx.step(Input::HoldApply(holds));
        }
        // The replica may have to send to other peers in place of an unreachable one.
        Ok(cx.is_busy || !self.refused.is_empty() || parts.standby.is_outdated(cx))
    }

    /// Answers all open requests, with a definite outcome where possible. Returns the final status, unless
    /// the replica is broken. Dropping the host then cancels its jobs.
    pub(crate) fn stop<I: Io<Caller = C>>(
        &mut self,
        now: Time,
        io: &mut I,
        end: &End,
    ) -> Option<GroupStatus> {
        let cx = &mut self.base.context(now, io);
        let why = &*end.reason();
        if let End::Stopped(_) = end {
            log!(info, cx, "group stopped");
        } else {
            log!(error, cx, why, "group halted");
        }
        while cx.waiting.add_gathered().is_some() {}
        let is_sane = !matches!(end, End::Broken(_)) && caught("cancelling", || cancel_all(cx, why)).is_ok();
        cx.group.metrics.has_leader.set(0);
        cx.group.metrics.is_leader.set(0);
        for (_, caller, _) in self.admission.take_held() {
            cx.io.answer(caller, Answer::Stopped(why.into()));
        }
        for token in cx.waiting.tokens() {
            cx.answer(token, Answer::Unknown);
        }
        is_sane.then(|| self.status_without_digest(now))
    }

    /// The machine's slot at the start, if that was ahead of the log; otherwise zero.
    pub(crate) const fn slot_ahead_of_log(&self) -> Slot {
        self.parts.unconfirmed.slot()
    }

    /// Like [`refresh`](Self::refresh), with the machine's digest, which may be expensive.
    pub(crate) fn status(&mut self, now: Time) -> GroupStatus {
        GroupStatus { digest: self.base.machine.digest(), ..self.refresh(now) }
    }

    pub(crate) fn status_without_digest(&self, now: Time) -> GroupStatus {
        let Base { group, replica, machine, .. } = &self.base;
        let mut replica = replica.status(now);
        replica.membership.take_identity();
        replica.fetch = replica.fetch.or_else(|| self.parts.snapshots.pending_fetch(machine.applied()));
        GroupStatus {
            replica,
            applied: machine.applied(),
            digest: None,
            restoring: machine.restoring().map(|(upto, _)| upto),
            snapshots_off: self.parts.snapshots.blocker(),
            halted: None,
            paused: group.health.reason(Cause::Paused),
            condition: group.health.condition(),
        }
    }

    /// Updates the gauges and the alarms, and returns the status that they now show.
    pub(crate) fn refresh(&mut self, now: Time) -> GroupStatus {
        let status = self.status_without_digest(now);
        let group = &self.base.group;
        let outline = self.base.outline(self.parts.snapshots.is_blocked());
        self.log_handover(outline);
        alarms::follow_status(group, &self.base.replica, &status);
        self.parts.incidents.update(now, group);
        if let Some(screen) = &self.parts.screen {
            let absent = screen.first_election.absent_members(&self.base.replica, now);
            group.health.alarms.set_for_peers(AlarmKind::AbsentMember, absent);
            let former = screen.first_election.former_peer(&self.base.replica, now);
            group.health.alarms.set_for_peers(AlarmKind::FormerPeer, former);
        }
        self.parts.repair.show_past(now, group);
        *lock(&group.metrics.last_handover) = self.base.replica.last_handover().copied();
        self.gauges.set(now, outline, &status, &group.metrics, group.identity.node);
        status
    }

    /// The replica has no output for it.
    fn log_handover(&self, outline: Outline) {
        let group = self.base.group.id;
        let node = self.base.group.identity.node;
        let shown = self.gauges.shown();
        if let Some(handover) = self.base.replica.last_handover()
            && shown.and_then(|shown| shown.handover) != outline.handover
        {
            tracing::info!(%group, %node, "{handover}");
        }
    }

    /// Whether the gauges are due for a [`refresh`](Self::refresh).
    pub(crate) fn needs_refresh(&self, now: Time) -> bool {
        self.gauges.are_outdated(now, self.base.outline(self.parts.snapshots.is_blocked()))
    }
}

impl Parts {
    /// Whether a replica that refuses requests awaits only a takeover, a comparison or the answers to a copy.
    fn expects_to_serve<I: Io>(&self, cx: &Context<'_, I>) -> bool {
        let awaits_takeover = cx.machine.interpreter().is_some() && self.standby.holds_requests();
        let awaits_scan =
            matches!(cx.group.health.condition(), Condition::Unconfirmed | Condition::Unverified);
        // Peers that are up answer a copy at once.
        awaits_takeover || awaits_scan || self.copy.is_some()
    }

    /// Passes a message to the replica if its sender belongs to the group.
    fn receive<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        from: NodeId,
        storage: StorageId,
        message: Message,
    ) -> Result<(), End> {
        if !cx.group.guard.gate.may_receive(from, storage) && !is_introduction(&message) {
            return Ok(());
        }
        let check = |screen: &mut Screen| screen.check(cx.replica, cx.now, (from, storage), &message);
        match self.screen.as_mut().map_or(Verdict::Deliver, check) {
            Verdict::Deliver => {}
            Verdict::Answer => send(cx, &[from], Screen::introduction(cx.replica)),
            Verdict::Drop => return Ok(()),
            Verdict::Report(sighting) => {
                cx.io.notify(Notice::Stranger(sighting));
                return Ok(());
            }
            Verdict::Halt(sighting) => {
                cx.io.notify(Notice::Stranger(sighting));
                return Err(End::Stuck(superseded_by(from)));
            }
        }
        cx.step(Input::Message { from, storage, message });
        Ok(())
    }

    fn receive_audit<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        from @ (node, _): (NodeId, StorageId),
        message: AuditMessage,
    ) {
        if let AuditMessage::Extension(extension) = &message {
            match **extension {
                _ if cx.group.membership.member(node).is_none() => return,
                Extension::Seek { needs, trimmed, chosen } => {
                    self.repair.on_seek(cx, node, (needs, trimmed), chosen);
                }
                Extension::Condition { is_healthy } => self.repair.on_condition(cx, from, is_healthy),
                Extension::Standing { standing, wants_answer } => {
                    self.standby.on_standing(cx, &self.repair, node, (standing, wants_answer));
                }
                _ => {}
            }
        }
        let finding = self.audit.on_message(cx, from, message);
        self.repair.on_finding(cx, finding);
    }

    fn finish_job<I: Io>(&mut self, cx: &mut Context<'_, I>, done: Done) -> Result<(), End> {
        match done {
            Done::Applied(applied) => _ = self.applying.applied(cx, *applied)?,
            Done::SerialReads(batch) => self.reads.serial_done(cx, batch),
            Done::ParallelRead { attempt, is_last } => self.reads.parallel_done(cx, attempt, is_last),
            Done::DigestFrozen { machine, round, frozen } => {
                cx.machine.reclaim(machine, cx.machine.applied());
                self.audit.compute(cx, round, *frozen);
            }
            Done::Digested { round, computed } => {
                let finding = self.audit.digested(cx, round, *computed);
                self.repair.on_finding(cx, finding);
            }
            Done::SetAside(result) => self.repair.on_set_aside(cx, result),
            Done::Saved(saved) => self.snapshots.saved(cx, saved),
            Done::Restored { upto, machine } => {
                self.snapshots.restored(cx, upto, machine)?;
                if !cx.group.is_witness() {
                    cx.refresh_interpreter();
                }
                self.repair.on_restored(cx);
            }
            Done::RestoreInterrupted { upto, machine, why } => {
                self.snapshots.on_restore_interrupted(cx, upto, machine, &why);
            }
            Done::ChunkLoaded { request, chunk } => self.snapshots.chunk_loaded(cx, request, chunk),
            Done::ChunkStored { upto, stored, opened } => {
                self.snapshots.chunk_stored(cx, upto, stored, opened);
            }
        }
        Ok(())
    }

    fn execute<I: Io>(&mut self, cx: &mut Context<'_, I>, output: Output) -> Result<(), End> {
        match output {
            // Without a reply, the peer's fetch times out and moves to another node.
            Output::Send { message, .. } if message.is_preparing() && self.snapshots.is_stalled(cx) => {}
            Output::Send { to, message } => send(cx, &to, message),
            Output::Persist { id, ops, sync } => {
                cx.io.persist(id, ops, sync, std::iter::from_fn(|| cx.replica.message_after(id)));
            }
            Output::Load { from, upto, max_bytes } => cx.io.load(from, upto, max_bytes),
            Output::Apply(mut entry) => {
                if cx.group.is_witness() {
                    entry.commands.clear();
                }
                if !entry.commands.is_empty() {
                    cx.group.metrics.batch_entries.record_value(entry.commands.len() as u64);
                }
                let slot = entry.slot;
                cx.machine.push(entry);
                self.audit.on_entry(cx, slot);
            }
            Output::TakeSnapshot(header) if planted::is(Bug::FreezeOvertakesApply) => {
                self.snapshots.save(cx, header);
            }
            Output::TakeSnapshot(header) => cx.machine.steps.push(Step::Freeze(header)),
            Output::InstallSnapshot { upto } => cx.machine.steps.push(Step::Restore(upto)),
            Output::LoadChunk { to, upto, offset, max_bytes } => {
                self.snapshots.load_chunk(cx, ChunkRequest { to, upto, offset, max_bytes });
            }
            Output::StoreChunk { upto, .. } if !self.repair.admits_snapshot(cx, upto) => {}
            Output::StoreChunk { upto, total, offset, data } => {
                self.snapshots.store_chunk(cx, upto, offset, Chunk { total, data });
            }
            Output::ReadReady { token, slot, lease } => {
                self.reads.freshness.on_answer(token, Some(slot));
                cx.waiting.note_read_slot(token, slot, lease);
            }
            Output::Rejected { token, reason } => {
                self.reads.freshness.on_answer(token, None);
                cx.reject(token, reason);
            }
            Output::Unknown { token } => cx.answer(token, Answer::Unknown),
            Output::Transferred { token, result } => cx.answer(token, Answer::Transferred(result)),
            Output::MembershipChanged { token, result } => {
                cx.answer(token, Answer::Changed(result.map(Membership::without_identity)));
            }
            Output::Leader(leader) => self.note_leader(cx, leader),
            Output::Membership { membership, .. } => {
                note_membership(cx, membership);
                let finding = self.audit.on_membership(cx);
                self.repair.on_finding(cx, finding);
            }
            Output::Peers(peers) => cx.io.notify(Notice::Peers(peers)),
            Output::Departed { node, address } => cx.io.notify(Notice::Departed { node, address }),
            Output::Alarm(alarm) => self.incidents.raise(cx, alarm)?,
        }
        Ok(())
    }

    fn note_leader<I: Io>(&mut self, cx: &mut Context<'_, I>, leader: Option<Ballot>) {
        cx.io.notify(Notice::Leader(leader));
        if cx.group.leader == leader {
            return;
        }
        cx.group.leader = leader;
        self.audit.set_leader(leader.map(|ballot| ballot.node));
        if let Some(ballot) = leader {
            cx.group.metrics.leader_changes.increment();
            log!(info, cx, leader = %ballot.node, %ballot, "leader changed");
            self.applying.retire_if_stuck(cx);
        } else {
            log!(info, cx, "no leader");
        }
    }

    /// Takes the machine's steps while the budget lasts. The rest waits for later cycles, unless it exceeds
    /// `max_unapplied_bytes`.
    fn take_steps<I: Io>(&mut self, cx: &mut Context<'_, I>, budget: &mut Budget) -> Result<(), End> {
        if !self.uses_state() {
            cx.machine.end_draining();
        }
        while cx.machine.has_step() {
            if !budget.may_apply()
                && cx.machine.steps.waiting_bytes() <= cx.group.settings.max_unapplied_bytes
            {
                cx.is_busy = true;
                break;
            }
            match cx.machine.next_step() {
                Some(Step::Apply(run)) if cx.machine.is_broken() => withhold_replies(cx, &run),
                Some(Step::Apply(run)) => {
                    if let Some(run) = self.applying.admit(cx, run) {
                        self.applying.apply(cx, budget, run)?;
                    } else {
                        let paused =
                            SnapshotError::Stopped(cx.group.health.reason(Cause::Paused).unwrap_or_default());
                        self.snapshots.refuse_wanted(cx, &paused);
                    }
                }
                Some(Step::Freeze(header)) => self.snapshots.save(cx, header),
                Some(Step::Digest(round)) if self.applying.is_offloaded(budget.clock) => {
                    self.audit.freeze_in_job(cx, round);
                }
                Some(Step::Digest(round)) => self.audit.freeze(cx, round),
                Some(Step::Restore(upto)) if self.uses_state() => {
                    cx.machine.drain(upto);
                    break;
                }
                Some(Step::Restore(upto)) => {
                    self.audit.on_restore(cx);
                    self.reads.requeue(cx);
                    self.snapshots.restore(cx, upto);
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Whether a job may be reading the machine's state without holding the machine.
    fn uses_state(&self) -> bool {
        (self.reads.uses_state() || self.audit.uses_state()) && !planted::is(Bug::RestoreIgnoresReaders)
    }
}

/// Sends a message to the peers that know all commands that the group has skipped.
fn send<I: Io>(cx: &mut Context<'_, I>, to: &[NodeId], message: Message) {
    let gate = &cx.group.guard.gate;
    if !gate.has_decisions() || is_introduction(&message) {
        return cx.io.send(to, message);
    }
    let informed: Vec<_> = to.iter().copied().filter(|peer| gate.may_send(*peer)).collect();
    if !informed.is_empty() {
        cx.io.send(&informed, message);
    }
}

/// Such a message passes the gate: it has no commands, and shows whether a disk is foreign or rolled back.
fn is_introduction(message: &Message) -> bool {
    matches!(message, Message::Members { .. } | Message::NotAdmitted { .. }) || message.is_evidence()
}

/// Asks the replica to repair slots that the store could not read.
fn repair<I: Io>(cx: &mut Context<'_, I>, loaded: &Loaded) {
    let (Some(first), Some(last)) = (loaded.damaged.first(), loaded.damaged.last()) else { return };
    cx.group.metrics.damaged_reads.increment();
    log!(error, cx, %first, %last, why = loaded.why.as_str(), "the log is damaged; repairing it from peers");
    cx.step(Input::Damaged { slots: loaded.damaged.clone() });
}

/// A list such as `voter 1 at db1:7101, learner 4 at db4:7101`.
fn describe_members(membership: &Membership) -> String {
    let describe = |member: &crate::Member| {
        let role = match member.role {
            crate::Role::Voter if member.is_witness() => "witness",
            crate::Role::Voter => "voter",
            crate::Role::Learner => "learner",
        };
        alloc::format!("{role} {} at {}", member.node, member.address)
    };
    membership.members.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn note_membership<I: Io>(cx: &mut Context<'_, I>, mut membership: Membership) {
    let identity = membership.take_identity();
    let members = describe_members(&membership);
    log!(info, cx, version = membership.version, members = members.as_str(), "the membership changed");
    cx.group.membership = membership.clone();
    cx.io.notify(Notice::Membership(membership, identity, Fence::at(cx.replica.chosen_membership())));
    if cx.group.has_left() {
        // No leader would answer these reads.
        for token in cx.waiting.reads_without_slot() {
            cx.step(Input::Cancel { token });
        }
    }
}

/// Asks the replica which open requests definitely were not executed. All its other outputs are discarded.
fn cancel_all<I: Io>(cx: &mut Context<'_, I>, why: &str) {
    for token in cx.waiting.tokens() {
        cx.step(Input::Cancel { token });
    }
    while let Some(output) = cx.replica.poll() {
        if let Output::Rejected { token, .. } = output {
            cx.answer(token, Answer::Stopped(why.into()));
        }
    }
}
