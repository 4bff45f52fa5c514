//! What a replica on standby does next.

use std::{cmp::Reverse, time::Duration, vec::Vec};

use crate::{
    host::audit::Match,
    planted::{self, Bug},
    state_machine::interpreter::{Command, Interpreter},
    support::SmallMap,
    types::{Member, Membership, NodeId, Role, Slot},
    wire::audit::Standing,
};

/// How long nobody serves before a replica takes over without an absent voter, which may have more of the old version's
/// results. It depends on whether the versions have so far computed the same, were not compared, or have differed.
const WAIT_IF_EQUAL: Duration = Duration::from_secs(2);
const WAIT_IF_UNKNOWN: Duration = Duration::from_secs(15);
const WAIT_IF_DIFFERENT: Duration = Duration::from_mins(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Replicas with another version serve.
    AwaitUpgrade,
    Compare,
    /// The digest does not cover everything.
    CompareContents,
    /// Nobody serves, and a quorum could take over.
    AwaitTakeover,
    AwaitPeers,
    /// By the state of one of these peers.
    Replace(Vec<NodeId>),
    Propose(Command),
}

pub(super) struct Situation<'a> {
    pub(super) own: NodeId,
    pub(super) interpreter: &'a Interpreter,
    /// Includes this replica.
    pub(super) standings: SmallMap<NodeId, Standing>,
    pub(super) members: &'a Membership,
    pub(super) leader: Option<NodeId>,
    /// The last comparison in this term.
    pub(super) matches: &'a [Match],
    /// How long the group has been without a replica that serves.
    pub(super) waited: Duration,
    pub(super) was_replaced: bool,
    /// The state differed from a peer's before the standby.
    pub(super) is_disputed: bool,
}

impl Situation<'_> {
    pub(super) fn decide(&self) -> Decision {
        let serving =
            self.voters().filter_map(|node| self.standings.get(&node)).filter(|it| it.right_upto.is_none());
        let own = self.interpreter;
        match serving.max_by_key(|it| it.term) {
            Some(serving) if serving.version == own.version => self.confirm(serving.term),
            Some(serving) => self.await_upgrade(serving.version),
            None if !self.is_leader_silent() => self.take_over(),
            None if own.is_that_of_group() && own.record.term == Slot::ZERO => self.confirm(Slot::ZERO),
            None => self.await_upgrade(0),
        }
    }

    /// Those that have state.
    fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.members.members.iter().filter(|it| it.role == Role::Voter && !it.is_witness()).map(|it| it.node)
    }

    fn is_leader_silent(&self) -> bool {
        self.leader.is_some_and(|leader| !self.standings.contains_key(&leader))
    }

    /// The group prefers the version of most voters, and then the newer one.
    fn support(&self, version: u32) -> (usize, u32) {
        let has_it = |node: &NodeId| self.standings.get(node).is_some_and(|it| it.version == version);
        (self.voters().filter(has_it).count(), version)
    }

    fn are_all_in_term(&self) -> bool {
        let term = self.interpreter.record.term;
        self.voters().all(|node| self.standings.get(&node).is_some_and(|it| it.term == term))
    }

    fn replace(&self) -> Decision {
        Decision::Replace(self.matches.iter().map(|it| it.peer).collect())
    }

    fn confirm(&self, term: Slot) -> Decision {
        let own = self.interpreter;
        let is_final = |it: &Match| it.round.is_full() || !it.is_same_release;
        if let Some(it) = self.matches.iter().find(|it| it.proves(own) || self.is_disputed) {
            Decision::Propose(Command::Confirm { compared: it.round.slot, term, token: own.token })
        } else if self.matches.is_empty() || self.matches.iter().any(|it| it.is_equal && !is_final(it)) {
            Decision::CompareContents
        } else {
            self.replace()
        }
    }

    fn await_upgrade(&self, serving: u32) -> Decision {
        let own = self.interpreter;
        let is_due = self.are_all_in_term()
            && !self.standings.values().any(|it| it.awaits_repair)
            && !own.awaits_migration
            && self.support(own.version) > self.support(serving);
        let is_equal = self.matches.iter().any(|it| it.proves(own));
        if self.matches.is_empty() {
            Decision::Compare
        } else if is_equal && is_due {
            // Nobody serves after this slot, so the takeover can compare the final results of the old version.
            Decision::Propose(Command::Switch { after: own.record.term, version: own.version, token: None })
        } else if !is_equal
            && !self.was_replaced
            && !self.is_disputed
            && (is_due || own.record.has_hidden_changes)
        {
            self.replace()
        } else {
            Decision::AwaitUpgrade
        }
    }

    fn take_over(&self) -> Decision {
        if !self
            .members
            .is_quorum(|voter: &Member| voter.is_witness() || self.standings.contains_key(&voter.node))
        {
            return Decision::AwaitPeers;
        }
        let is_anyone_absent = self.voters().any(|node| !self.standings.contains_key(&node));
        let timeout = match self.standings.values().filter_map(|it| it.differs).max() {
            _ if self.are_all_in_term() => Duration::ZERO,
            Some(true) if is_anyone_absent => WAIT_IF_DIFFERENT,
            None if is_anyone_absent => WAIT_IF_UNKNOWN,
            _ => WAIT_IF_EQUAL,
        };
        let rank = |node| {
            let standing = self.standings.get(&node).filter(|it| !it.awaits_repair)?;
            let right_upto = self.right_upto(standing).filter(|_| !planted::is(Bug::AnyStandbyTakesOver));
            Some((right_upto, self.support(standing.version), Reverse(node)))
        };
        let is_best =
            self.voters().filter_map(rank).max().is_some_and(|(.., Reverse(node))| node == self.own);
        if !is_best || self.waited < timeout {
            return Decision::AwaitTakeover;
        }
        let after = self.standings.values().map(|it| it.term).max().unwrap_or_default();
        let Interpreter { version, token, .. } = *self.interpreter;
        Decision::Propose(Command::Switch { after, version, token: Some(token) })
    }

    /// A state was also right at the start of the term if it equalled one that was.
    pub(super) fn right_upto(&self, standing: &Standing) -> Option<Slot> {
        let Standing { term, digest, right_upto, .. } = *standing;
        let vouches =
            |other: &Standing| (other.term, other.digest) == (term, digest) && other.right_upto >= Some(term);
        right_upto.max((digest.is_some() && self.standings.values().any(vouches)).then_some(term))
    }
}
