//! Detects a voter whose disk was *rolled back*, for example by restoring a VM image, and the *fork* that
//! such a voter can cause.
//!
//! A rolled-back voter has forgotten promises and votes. If it completes a quorum with voters that never had
//! those entries, that quorum chooses other entries for the same slots, and the log forks. Only a
//! [file copy](super::abstention) shows a sign of this, so every replica keeps [`Evidence`]:
//!
//! - [`voters`]: what each voter has reported as durable. The leader learns this from heartbeat replies.
//! - [`lineage`]: which leader first proposed each recent slot. It differs between the two sides of a fork.
//!
//! Evidence is a set of facts about the past, so it may be lost, delayed or duplicated. A replica sends it
//! ahead of the messages whose effect it could prevent: `Canvass`, `CanvassReply` and `Learn`. It also sends
//! it on every new connection. A leader sends it to absent peers, and to the others once per election timeout
//! while it changes. The driver saves it without a sync, at most twice per heartbeat interval. Nothing is sent
//! or written per command.
//!
//! | finding | response |
//! |---|---|
//! | This replica was rolled back. | It quarantines itself. |
//! | A peer was rolled back. | The peer is *excluded*: its messages are answered only with the evidence. A candidate or leader that may rely on its promise steps down. |
//! | A peer is on the other side of a fork. | The peer is excluded, so that neither log is extended or replaced by the other. A replica quarantines itself if its side has no quorum. |
//!
//! After a fork, the voter that caused it is named in an alarm, but remains a voter. Its side may have
//! acknowledged writes too, and excluding it would stop that side without recovering anything.
//!
//! For what remains undetectable, see `paxos/book/internals/protocol.md#rolled-back-disks`. In addition:
//!
//! - A fork can no longer be told from a local fault once the new side has had about 30 more changes of leader or
//!   membership. The old side is then quarantined for its running hash, or overwritten by a snapshot.
//! - A voter that has regained as many slots as it lost, and then restarts, is not named. Nor is one whose image
//!   holds unchosen entries of an earlier leader in all the slots that it lost.

mod lineage;
mod voters;

use alloc::{vec, vec::Vec};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use self::{
    lineage::Lineage,
    voters::{Observed, Voters},
};
use super::{
    Base, Replica,
    alarm::Alarm,
    extension::Extension,
    io::ChosenEntry,
    message::Message,
    report::{AcceptorId, DurableState, IncarnationState},
    role::Role,
    transition::Transition,
};
use crate::types::{Membership, NodeId, Quarantine, Slot, StorageId, Time};
use crate::{
    planted::{self, Bug},
    support::SmallSet,
};

/// What a replica knows about the past of its group. It is sent to peers and saved by the driver.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The disk for which this copy is meant, if known. A replica on another disk ignores it, because it may
    /// belong to a group that was bootstrapped again.
    addressee: Option<StorageId>,
    voters: Voters,
    lineage: Lineage,
    fork: Option<Fork>,
}

/// A fork between this replica's log and a peer's.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Fork {
    /// The first slot known to differ.
    slot: Slot,
    /// The voter whose rollback explains it.
    rolled_back: Option<NodeId>,
}

/// A replica's evidence, and its progress in sharing and saving it.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Observer {
    /// Has no report of this replica itself, which a rollback would roll back too.
    evidence: Evidence,
    /// The membership version with which this incarnation started.
    began_in: u64,
    /// The members on the other side of a fork.
    forked: SmallSet<AcceptorId>,
    sharing: Throttle,
    saving: Throttle,
}

/// Limits how often changed evidence is passed on.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Throttle {
    has_changed: bool,
    not_before: Time,
}

impl Throttle {
    /// Whether a change is due. If so, the next one is not due for `interval`.
    fn take(&mut self, now: Time, interval: Duration) -> bool {
        let is_due = self.has_changed && now >= self.not_before;
        if is_due {
            *self = Self { has_changed: false, not_before: now.plus(interval) };
        }
        is_due
    }
}

impl Observer {
    pub(super) fn new(members: &Membership) -> Self {
        let mut observer = Self { began_in: members.version, ..Self::default() };
        observer.evidence.voters.on_membership(members);
        observer
    }

    pub(super) fn on_applied(&mut self, entry: &ChosenEntry) {
        self.evidence.lineage.add(entry);
        self.note_change();
    }

    pub(super) fn on_membership(&mut self, members: &Membership) {
        self.evidence.voters.on_membership(members);
        self.forked.retain(|(node, _)| members.member(*node).is_some());
        self.note_change();
    }

    /// Everything that a voter has reported, in the name of its newest incarnation.
    pub(super) fn reported_by(&self, voter: AcceptorId) -> IncarnationState {
        self.evidence.voters.get(voter).map_or_default(|observed| observed.state)
    }

    fn lost_by(&self, voter: AcceptorId) -> Option<DurableState> {
        self.evidence.voters.get(voter)?.lost.filter(|_| !planted::is(Bug::RolledBackCounts))
    }

    /// Whether the peer was rolled back, or is on the other side of a fork.
    pub(super) fn excludes(&self, peer: AcceptorId) -> bool {
        self.lost_by(peer).is_some() || self.forked.contains(&peer)
    }

    /// Whether a leader should pass on a change now, which it does at most once per `interval`.
    pub(super) fn take_change(&mut self, now: Time, interval: Duration) -> bool {
        self.sharing.take(now, interval)
    }

    const fn note_change(&mut self) {
        self.sharing.has_changed = true;
        self.saving.has_changed = true;
    }
}

/// Sending evidence.
impl Base {
    pub(super) fn incarnation_state(&self) -> IncarnationState {
        let began = self.log.began().join(self.forgotten_state());
        IncarnationState { incarnation: self.incarnation, began, holds: self.log.holds().join(began) }
    }

    /// The evidence, with this replica's own report.
    fn evidence(&self) -> Evidence {
        let mut evidence = self.observer.evidence.clone();
        // A replica that lags may be replaying a membership in which it voted before it discarded its state.
        // One that may be creating its group again would report slots that it is about to disown, or omit its own.
        if self.is_voter() && !self.log.lags() && !self.needs_empty_logs() {
            evidence.voters.add(Observed { voter: self.own(), state: self.incarnation_state(), lost: None });
        }
        evidence
    }

    /// Sends the evidence to `peer`, if it is a member.
    pub(super) fn send_evidence(&mut self, peer: NodeId) {
        let Some(member) = self.log.members().member(peer) else { return };
        self.send_encoded(peer, &Evidence { addressee: member.storage, ..self.evidence() });
    }

    /// Asks `peer` for its evidence. Every release answers evidence of an older membership with its own.
    pub(super) fn request_evidence(&mut self, peer: NodeId) {
        self.send_encoded(peer, &Evidence::default());
    }

    fn send_encoded(&mut self, peer: NodeId, evidence: &Evidence) {
        let mut encoded = Vec::new();
        ciborium::into_writer(evidence, &mut encoded).expect("plain fields can be encoded into memory");
        self.send(peer, Extension::Evidence.message(vec![encoded.into()]));
    }

    pub(super) fn broadcast_evidence(&mut self) {
        for peer in self.other_members().collect::<Vec<_>>() {
            self.send_evidence(peer);
        }
    }

    /// Asks again which voters are on the other side of a fork. A voter does that with each pre-vote.
    pub(super) fn repeat_evidence_of_fork(&mut self) {
        if !self.observer.forked.is_empty() {
            self.broadcast_evidence();
        }
    }

    /// Answers a message from an excluded peer, so that the peer reaches the same conclusion.
    pub(super) fn answer_excluded(&mut self, peer: AcceptorId, message: &Message) {
        // A follower sends its leader nothing but replies.
        let follows =
            matches!(message, Message::HeartbeatReply { ballot, .. } if self.leader() == Some(*ballot));
        if !message.is_reply() || (follows && self.observer.lost_by(peer).is_some()) {
            self.send_evidence(peer.0);
        }
    }
}

/// Drawing conclusions.
impl Base {
    /// Adds a voter's report. `lost` is the state that the caller knows it to have lost. Returns whether the
    /// voter is newly found to be rolled back.
    pub(super) fn observe(
        &mut self,
        voter: AcceptorId,
        state: IncarnationState,
        lost: Option<DurableState>,
    ) -> bool {
        let voters = &mut self.observer.evidence.voters;
        let before = voters.get(voter).copied();
        voters.add(Observed { voter, state, lost });
        let after = voters.get(voter).copied();
        if after != before {
            self.observer.note_change();
        }
        match [before, after].map(|observed| observed?.lost) {
            [None, Some(lost)] => {
                self.alarm(Alarm::RolledBack { peer: voter.0, slot: lost.slot });
                self.broadcast_evidence();
                true
            }
            _ => false,
        }
    }

    /// The state that this replica has lost according to a peer.
    fn own_loss(&self, theirs: &Voters) -> Option<DurableState> {
        let observed = theirs.get(self.own())?;
        let own = self.incarnation_state();
        // A replica may discard its state while it is not a voter. It then starts without a membership, or
        // with one that is newer than any in which it reported that state.
        let may_have_discarded = observed.state.incarnation != own.incarnation
            && (self.observer.began_in == 0 || theirs.version() < self.observer.began_in);
        observed
            .lost
            .or_else(|| own.lost_since(observed.state))
            .filter(|_| !may_have_discarded && !self.awaits_identity())
    }

    /// Records that `peer` has another entry in `slot`, and names the voter that is to blame.
    fn on_fork(&mut self, peer: AcceptorId, slot: Slot, theirs: &Voters) {
        self.observer.forked.retain(|(node, _)| *node != peer.0);
        self.observer.forked.insert(peer);
        self.alarm(Alarm::HashesDiffer { slot, peer: peer.0 });
        let blamed = self.evidence().voters.contradicted_by(theirs);
        let fork = self.observer.evidence.fork.get_or_insert(Fork { slot, rolled_back: None });
        if fork.rolled_back.is_none()
            && let Some((node, lost)) = blamed
        {
            fork.rolled_back = Some(node);
            self.alarm(Alarm::RolledBack { peer: node, slot: lost.slot });
        }
        self.observer.note_change();
        // The replies show how many voters are on the other side.
        self.broadcast_evidence();
    }

    /// The slot of a fork, if the voters on this replica's side of it cannot form a quorum.
    fn lost_fork(&self) -> Option<Slot> {
        let Observer { evidence, forked, .. } = &self.observer;
        let rolled_back = evidence.voters.iter().filter(|observed| observed.lost.is_some());
        let excluded: Vec<_> = rolled_back.map(|observed| &observed.voter).chain(forked).collect();
        let has_quorum = self.log.members().is_quorum(|voter| {
            !excluded.iter().any(|(node, storage)| *node == voter.node && voter.admits(*storage))
        });
        evidence.fork.filter(|_| !forked.is_empty() && !has_quorum).map(|fork| fork.slot)
    }
}

impl Replica {
    /// Handles a peer's evidence. Anything that cannot be decoded is ignored, like a lost message.
    pub(super) fn on_evidence(&mut self, sender: AcceptorId, encoded: &[u8]) {
        let base = &mut self.base;
        let Ok(Evidence { addressee, voters, lineage, .. }) = ciborium::from_reader(&mut &*encoded) else {
            return;
        };
        let is_misdirected = addressee.is_some_and(|disk| disk != base.identity.storage);
        if is_misdirected || base.observer.forked.contains(&sender) {
            return;
        }
        if let Some(slot) = base.observer.evidence.lineage.first_difference(&lineage)
            && base.log.members().member(sender.0).is_some()
            && !planted::is(Bug::ForkIgnored)
        {
            base.on_fork(sender, slot, &voters);
            return self.exclude(sender);
        }
        if let Some(lost) = base.own_loss(&voters) {
            return self.transition(Transition::Quarantine(Quarantine::RolledBack { slot: lost.slot }));
        }
        base.abstention.note_answer(sender, voters.version());
        if base.leader().is_some_and(|leader| leader.node == sender.0) {
            base.observer.evidence.lineage.fill_gaps(&lineage, base.applying.applied());
        }
        let version = base.log.members().version;
        if voters.version() < version || base.observer.excludes(sender) {
            // Let the sender check itself.
            base.send_evidence(sender.0);
        }
        if voters.version() != version || planted::is(Bug::EvidenceNotShared) {
            // A voter may have discarded its state between the two memberships.
            return;
        }
        for &Observed { voter, state, lost } in voters.iter() {
            let base = &mut self.base;
            let is_other_voter =
                voter.0 != base.identity.node && base.log.members().may_vote(voter.0, voter.1);
            if is_other_voter && base.log.quarantine().is_none() && base.observe(voter, state, lost) {
                self.exclude(voter);
            }
        }
    }

    /// Stops relying on what a newly excluded peer has said.
    pub(super) fn exclude(&mut self, peer: AcceptorId) {
        if !self.base.observer.excludes(peer) {
            return;
        }
        self.wake();
        let base = &mut self.base;
        let node = peer.0;
        base.log.forget_commit_index_of(node);
        let next = match (base.lost_fork(), &mut self.role) {
            (Some(slot), _) => Transition::Quarantine(Quarantine::Diverged { slot }),
            (None, Role::Leader(leader)) => {
                let lost = base.observer.lost_by(peer);
                leader.on_excluded(base, node, lost)
            }
            (None, Role::Follower) if base.leader().is_none_or(|leader| leader.node != node) => {
                Transition::Stay
            }
            (None, _) => Transition::StepDown,
        };
        self.transition(next);
    }
}

#[cfg(feature = "runtime")]
impl Message {
    pub(crate) fn is_evidence(&self) -> bool {
        matches!(self.as_extension(), Some((Extension::Evidence, _)))
    }
}

/// Saving evidence across restarts.
#[cfg(feature = "runtime")]
impl Replica {
    /// Restores the evidence that an earlier incarnation saved. Call this before the first `step`.
    pub(crate) fn restore_evidence(&mut self, saved: Evidence) {
        let base = &mut self.base;
        if saved.addressee == Some(base.identity.storage) && !planted::is(Bug::EvidenceNotRestored) {
            base.observer.evidence = saved;
            base.observer.evidence.voters.on_membership(base.log.members());
        }
    }

    /// The evidence that the driver should save now, if any. Call this once per cycle.
    pub(crate) fn evidence_to_save(&mut self) -> Option<Evidence> {
        // A quiesced or quarantined replica may not be polled again.
        let is_last_chance = self.is_quiesced() || self.base.log.quarantine().is_some();
        let Base { observer, now, config, identity, .. } = &mut self.base;
        if is_last_chance {
            observer.saving.not_before = *now;
        }
        // At multiples of the interval, so that the groups of a node save together.
        let until_next = now.next_multiple_of(config.heartbeat_interval / 2).since(*now);
        let is_due = observer.saving.take(*now, until_next);
        is_due.then(|| Evidence { addressee: Some(identity.storage), ..observer.evidence.clone() })
    }

    /// Explains the cause of a quarantine to an operator.
    pub(crate) fn explain(&self, why: Quarantine) -> alloc::string::String {
        use alloc::format;
        let fork = self.base.observer.evidence.fork;
        let Some(Fork { slot, rolled_back }) =
            fork.filter(|fork| why == Quarantine::Diverged { slot: fork.slot })
        else {
            return why.cause();
        };
        let cause = rolled_back.map_or_else(
            || "probably because a voter's disk was rolled back".into(),
            |node| format!("because the disk of node {node} was rolled back"),
        );
        format!(
            "this replica is quarantined to preserve its data: other replicas have chosen different entries \
             from slot {slot} on, {cause}. It may hold the only copy of acknowledged writes"
        )
    }
}
