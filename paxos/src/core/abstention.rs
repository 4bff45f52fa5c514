//! A replica *abstains* while it cannot vouch for its files. It then promises, accepts, confirms and leads nothing.
//!
//! | cause | it still exchanges | it votes again |
//! |---|---|---|
//! | Its files are lost, so a restart would forget its next vote. | nothing | when they are back |
//! | Its files are a copy, which may lack earlier votes. | evidence, memberships and chosen entries | when every other voter has answered |
//!
//! A voter's answer is its [evidence](super::evidence), which quarantines a copy that lacks a vote. A copy learns chosen
//! entries, because its membership may name voters that have left, and omit those that have the evidence.

use alloc::vec::Vec;

use super::{
    Base, Replica, extension::Extension, message::Message, report::AcceptorId, status::Standing,
    transition::Transition,
};
use crate::{
    planted::{self, Bug},
    support::SmallMap,
    types::{MAX_MEMBERS, Member, NodeId, Slot, StorageId},
};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Abstention {
    are_files_lost: bool,
    /// Set while the files are an unconfirmed copy.
    answers: Option<Answers>,
}

#[derive(Clone, Debug, Default, Hash)]
struct Answers {
    disks: SmallMap<NodeId, StorageId>,
    /// The newest membership that any of them has.
    version: u64,
}

impl Abstention {
    pub(super) const fn is_on(&self) -> bool {
        self.are_files_lost || self.answers.is_some()
    }

    /// Whether `message` may be sent or received.
    #[inline]
    pub(super) fn passes(&self, message: &Message) -> bool {
        !self.is_on() || (!self.are_files_lost && is_voteless(message))
    }

    /// Records evidence that shows no loss, from a peer at this membership version. Version 0 is only a request.
    pub(super) fn note_answer(&mut self, (node, storage): AcceptorId, version: u64) {
        let Some(answers) = self.answers.as_mut().filter(|_| version > 0) else { return };
        // A voter that is displaced by former members is asked again.
        if answers.disks.len() >= 2 * MAX_MEMBERS {
            answers.disks.clear();
        }
        answers.disks.insert(node, storage);
        answers.version = answers.version.max(version);
    }
}

fn is_voteless(message: &Message) -> bool {
    match message.as_extension() {
        Some((kind, _)) => kind == Extension::Evidence || kind.serves_catch_up(),
        None => matches!(
            message,
            Message::Members { .. }
                | Message::NotAdmitted { .. }
                | Message::Learn { .. }
                | Message::Learned { .. }
                | Message::Trimmed { .. }
                | Message::FetchSnapshot { .. }
                | Message::SnapshotChunk { .. }
        ),
    }
}

impl Base {
    /// See [`Replica::unanswered`].
    fn unanswered(&self) -> Option<Vec<NodeId>> {
        let answers = self.abstention.answers.as_ref()?;
        let members = self.log.members();
        // A damaged log may have lost the membership, which a peer then supplies.
        let lacks_members = members.version == 0 && self.log.membership().at > Slot::ZERO;
        // A learner waits too, because it may have been promoted since the copy was made.
        let is_member = matches!(self.standing(), Standing::Voter | Standing::Learner);
        let is_silent = |voter: &&Member| {
            voter.node != self.identity.node
                && !answers.disks.get(&voter.node).is_some_and(|disk| voter.admits(*disk))
        };
        let silent: Vec<_> = members.voting().filter(is_silent).map(|voter| voter.node).collect();
        let is_satisfied = silent.is_empty() || (planted::is(Bug::CopyNeedsOneAnswer) && answers.version > 0);
        let waits = !is_satisfied || members.version < answers.version;
        (lacks_members || (is_member && waits)).then_some(silent)
    }

    /// Asks the voters that have not answered a copy yet, of those that `is_selected`.
    pub(super) fn ask_unanswered(&mut self, is_selected: impl Fn(NodeId) -> bool) {
        for voter in self.unanswered().into_iter().flatten().filter(|voter| is_selected(*voter)) {
            self.request_evidence(voter);
        }
    }
}

/// The driver must poll after each change, as after `step`.
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
impl Replica {
    /// Makes the replica abstain until [`trust_copy`](Self::trust_copy). Call this before the first `step`.
    pub(crate) fn begin_as_copy(&mut self) {
        self.base.abstention.answers = Some(Answers::default());
    }

    /// The voters whose answers a copy lacks, which is empty while it has yet to learn who they are. `None` if it has
    /// nothing to wait for.
    pub(crate) fn unanswered(&self) -> Option<Vec<NodeId>> {
        self.base.unanswered()
    }

    pub(crate) fn trust_copy(&mut self) {
        if self.base.abstention.answers.take().is_some() {
            self.resume_voting();
        }
    }

    pub(crate) fn set_files_lost(&mut self, are_lost: bool) {
        if are_lost == self.base.abstention.are_files_lost || self.base.log.quarantine().is_some() {
            return;
        }
        if are_lost {
            self.lead(|leader, base| {
                leader.hand_over_at_once(base);
                Transition::Stay
            });
            self.transition(Transition::StepDown);
        } else {
            self.resume_voting();
        }
        self.base.abstention.are_files_lost = are_lost && !planted::is(Bug::LostFilesVote);
    }

    /// The pre-vote also wakes a quiesced leader.
    fn resume_voting(&mut self) {
        self.base.schedule_early_election();
        self.base.needs_flush = true;
    }
}
