//! The coordinator's part of the agreement to skip a command.
//!
//! 1. Every member is asked whether it has applied the command, because learners answer clients too. Nothing
//!    is stored, so a refusal changes nothing.
//! 2. Every member durably promises not to apply it.
//! 3. The coordinator stores the decision, and every replica passes it on.
//!
//! A promise is never withdrawn, so coordinators cannot disagree, and any node can finish an interrupted
//! agreement by starting again.

use std::{format, string::String, vec, vec::Vec};

use crate::{
    recovery::poison::Skip,
    support::SmallMap,
    types::{Member, Membership, NodeId, Role, Slot, StorageId},
    wire::skip::{Request, Vote},
};

/// The nodes that have not confirmed, each with the reason.
pub(crate) type Objections = Vec<(NodeId, String)>;

pub(crate) struct Agreement {
    request: Request,
    /// The members that have not objected in an earlier step.
    asked: Vec<Member>,
    votes: SmallMap<NodeId, Vote>,
    objections: Objections,
    max_objections: usize,
}

impl Agreement {
    /// `membership` is the coordinator's, without its identity, and was chosen at `since`.
    pub(crate) fn new(
        coordinator: NodeId,
        (since, membership): (Slot, &Membership),
        skip: Skip,
        is_forced: bool,
    ) -> Self {
        let mut asked = membership.members.clone();
        asked.retain(|member| !is_forced || member.role == Role::Voter);
        // A new disk, like an added node, gets a `first_round`. Merely recording the initial disks replaces nothing.
        let has_replaced =
            !membership.removed.is_empty() || asked.iter().any(|member| member.first_round > 0);
        let changed = "has seen the membership change since the command, so a former member or disk may have \
                       acknowledged it";
        Self {
            request: Request { skip, is_binding: false, is_forced },
            votes: SmallMap::new(),
            objections: if has_replaced && since > skip.slot && !is_forced {
                vec![(coordinator, changed.into())]
            } else {
                vec![]
            },
            max_objections: if is_forced { asked.len().saturating_sub(1) / 2 } else { 0 },
            asked,
        }
    }

    pub(crate) const fn request(&self) -> Request {
        self.request
    }

    /// The members that have yet to answer the [request](Self::request), or to acknowledge the decision.
    pub(crate) fn pending(&self) -> impl Iterator<Item = NodeId> {
        self.asked.iter().map(|member| member.node).filter(|node| !self.votes.contains_key(node))
    }

    pub(crate) fn on_vote(&mut self, (from, storage): (NodeId, StorageId), answered: Request, vote: Vote) {
        let Some(member) = self.asked.iter().find(|member| member.node == from) else { return };
        if answered == self.request {
            // A new disk does not know what the node applied with its old one.
            let has_memory = answered.is_forced || member.storage.is_none_or(|known| known == storage);
            self.votes
                .insert(from, if has_memory { vote } else { Vote::Unable("its disk was replaced".into()) });
        }
    }

    /// Ends a step with the votes that have arrived. Returns whether the command may now be skipped.
    pub(crate) fn end_step(&mut self) -> Result<bool, Objections> {
        self.asked.retain(|member| {
            let why = objection(self.votes.remove(&member.node));
            why.map(|why| self.objections.push((member.node, why))).is_none()
        });
        if self.objections.len() > self.max_objections {
            return Err(self.objections.clone());
        }
        Ok(core::mem::replace(&mut self.request.is_binding, true))
    }
}

fn objection(vote: Option<Vote>) -> Option<String> {
    Some(match vote {
        Some(Vote::Confirmed) => return None,
        Some(Vote::Applied) => "has applied the command, which may have been acknowledged".into(),
        Some(Vote::AppliedEarlier) => {
            "applied the command before its last restart, so it may have been acknowledged".into()
        }
        Some(Vote::Applying) => "is still applying the command: restart it until it pauses".into(),
        Some(Vote::Unable(why)) => format!("cannot confirm: {why}"),
        None => "did not answer: start it and its replica of the group".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ProposalId;

    #[test]
    fn a_member_that_may_have_left_since_the_command_requires_force() {
        let node = NodeId(1);
        let skip = Skip { slot: Slot(5), command: ProposalId::default() };
        let is_refused = |since, removed, is_forced| {
            let membership = Membership { removed, ..Membership::new([Member::voter(node, "")]) };
            let mut agreement = Agreement::new(node, (Slot(since), &membership), skip, is_forced);
            agreement.on_vote((node, StorageId(1)), agreement.request(), Vote::Confirmed);
            agreement.end_step().is_err()
        };
        assert!(is_refused(6, vec![NodeId(2)], false));
        assert!(!is_refused(6, vec![NodeId(2)], true));
        assert!(!is_refused(4, vec![NodeId(2)], false));
        assert!(!is_refused(6, vec![], false));
    }
}
