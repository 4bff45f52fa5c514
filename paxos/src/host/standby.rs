//! Keeps a replica from serving while its state is [unconfirmed](crate::state_machine::interpreter), and changes the group's version.
//!
//! A replica on standby withholds its state as in a [repair](super::repair), and compares it with those that serve.
//!
//! - If they have its version, it is confirmed if it has computed their results, and otherwise replaced.
//! - If they have another one, it waits until its own is preferred. If it is equal then, it ends their term.
//! - If nobody serves, the replica whose state is known to be right for the most slots takes over.
//!
//! So if the versions compute different results, the last replica with the old one serves until it is upgraded itself. Its
//! state then has every result that a client has seen, and replaces the others. A difference that the version cannot have caused,
//! or that was there before, replaces nothing: the replica is confirmed, and a [vote](super::audit::Vote) or an operator decides.

mod decision;

use std::{format, mem, string::String, time::Duration, vec::Vec};

use self::decision::{Decision, Situation};
use super::{
    audit::{Audit, Match},
    condition::Condition,
    context::Context,
    health::Cause,
    io::{Io, Notice},
    repair::{Ground, Repair, Restriction},
    status::StandbyStatus,
};
use crate::{
    core::{Input, Token},
    state_machine::interpreter::{Command, Interpreter, Record},
    support::SmallMap,
    types::{Ballot, Member, NodeId, Slot, Time},
    wire::audit::{Extension, Standing},
};

/// How often a replica on standby asks its peers, and repeats a proposal.
const INTERVAL: Duration = Duration::from_secs(1);
/// A peer's standing is forgotten after this time.
const MAX_AGE: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct Standby {
    /// As of the last poll.
    record: Option<Record>,
    leader: Option<Ballot>,
    /// The version of the membership to which this replica has reported.
    greeted: u64,
    peers: SmallMap<NodeId, (Time, Standing)>,
    matches: Vec<Match>,
    /// The last slot at which a comparison has proved the state right.
    verified: Slot,
    decision: Option<Decision>,
    proposal: Option<Token>,
    unserved_since: Option<Time>,
    /// Bounds the transfers to a replica that keeps computing other results.
    was_replaced: bool,
    tick_at: Option<Time>,
    status: StandbyStatus,
}

impl Standby {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.tick_at
    }

    /// Whether a replica on standby expects to serve at any moment, or has no peer that does.
    pub(super) const fn holds_requests(&self) -> bool {
        self.record.is_none()
            || matches!(
                self.decision,
                Some(Decision::AwaitTakeover | Decision::AwaitPeers | Decision::Propose(_))
            )
    }

    /// Whether the record or the leader has changed since the last poll.
    #[inline]
    pub(super) fn is_outdated<I: Io>(&self, cx: &Context<'_, I>) -> bool {
        cx.machine
            .interpreter()
            .is_some_and(|own| Some(own.record) != self.record || cx.group.leader != self.leader)
    }

    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    pub(super) fn on_standing<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        repair: &Repair,
        from: NodeId,
        (standing, wants_answer): (Standing, bool),
    ) {
        self.peers.insert(from, (cx.now, standing));
        if wants_answer {
            self.announce(cx, repair, &[from], false);
        }
    }

    pub(super) fn announce<I: Io>(
        &self,
        cx: &mut Context<'_, I>,
        repair: &Repair,
        to: &[NodeId],
        wants_answer: bool,
    ) {
        if let Some(own) = cx.machine.interpreter() {
            cx.io.send_audit(
                to,
                Extension::Standing { standing: self.standing(own, repair), wants_answer }.into(),
            );
        }
    }

    fn standing(&self, own: &Interpreter, repair: &Repair) -> Standing {
        let Record { term, digest, right_upto, has_hidden_changes, .. } = own.record;
        let awaits_repair = repair.is_pending();
        Standing {
            version: own.version,
            term,
            digest: (!has_hidden_changes).then_some(digest),
            right_upto: if awaits_repair {
                Some(Slot::ZERO)
            } else {
                right_upto.map(|slot| slot.max(self.verified))
            },
            differs: self.matches.iter().map(|it| !it.proves(own)).min(),
            awaits_repair,
        }
    }

    #[inline]
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>, audit: &mut Audit, repair: &mut Repair) {
        let Some(own) = cx.machine.interpreter() else { return };
        if self.tick_at.is_some()
            || !self.peers.is_empty()
            || self.is_outdated(cx)
            || self.greeted != cx.group.membership.version
        {
            self.update(cx, &own.clone(), audit, repair);
        }
    }

    fn update<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        own: &Interpreter,
        audit: &mut Audit,
        repair: &mut Repair,
    ) {
        let now = cx.now;
        let is_unconfirmed = own.record.right_upto.is_some();
        let has_changed = self.record.replace(own.record) != Some(own.record);
        if has_changed {
            self.matches.clear();
            self.unserved_since = None;
        }
        self.peers.retain(|_, (at, _)| now.since(*at) < MAX_AGE);
        let is_tick = self.tick_at.take_if(|at| *at <= now).is_some() || has_changed;
        if is_unconfirmed || !self.peers.is_empty() {
            self.tick_at.get_or_insert(now.plus(INTERVAL));
        }
        if has_changed || (is_tick && is_unconfirmed) || self.greeted != cx.group.membership.version {
            self.greeted = cx.group.membership.version;
            let members = cx.group.membership.members.iter().map(|member| member.node);
            let peers: Vec<_> = members.filter(|node| *node != cx.group.identity.node).collect();
            self.announce(cx, repair, &peers, true);
        }
        let may_act = is_unconfirmed && !repair.is_pending() && !cx.machine.awaits_restore();
        let decision = may_act.then(|| self.decide(cx, own, audit, repair));
        let takes_over = matches!(decision, Some(Decision::Propose(Command::Switch { token: Some(_), .. })));
        repair.restrict(
            cx,
            is_unconfirmed.then_some(if takes_over { Restriction::MayLead } else { Restriction::MayVote }),
        );
        cx.replica.vouch_for_state(may_act && self.matches.iter().any(|it| it.proves(own)));
        let has_new_leader = mem::replace(&mut self.leader, cx.group.leader) != cx.group.leader;
        if decision != self.decision || is_tick || has_new_leader {
            self.decision = decision;
            self.act(cx, own, audit, repair);
        }
        let was_on_standby = cx.group.health.has(Cause::Standby);
        self.publish(cx, own);
        if was_on_standby && !is_unconfirmed {
            log!(info, cx, "this replica serves again, with {}", own.name);
            audit.reverify(cx);
            cx.is_busy = true;
        }
    }

    fn decide<I: Io>(
        &mut self,
        cx: &Context<'_, I>,
        own: &Interpreter,
        audit: &Audit,
        repair: &Repair,
    ) -> Decision {
        let matches: Vec<_> = audit.matches().filter(|it| it.round.slot >= own.record.term).collect();
        if !matches.is_empty() {
            self.verified =
                matches.iter().find(|it| it.proves(own)).map_or(self.verified, |it| it.round.slot);
            self.matches = matches;
        }
        let node = cx.group.identity.node;
        let standing = self.standing(own, repair);
        let peers = self.peers.iter().map(|(peer, (_, standing))| (*peer, *standing));
        let since = self.unserved_since.take().unwrap_or(cx.now);
        let situation = Situation {
            own: node,
            interpreter: own,
            standings: peers.chain([(node, standing)]).collect(),
            members: &cx.group.membership,
            leader: cx.group.leader.map(|ballot| ballot.node),
            matches: &self.matches,
            waited: cx.now.since(since),
            was_replaced: self.was_replaced,
            is_disputed: repair.is_disputed(),
        };
        let decision = situation.decide();
        self.verified = situation.right_upto(&standing).unwrap_or_default();
        if matches!(
            decision,
            Decision::AwaitTakeover | Decision::Propose(Command::Switch { token: Some(_), .. })
        ) {
            self.unserved_since = Some(since);
        }
        decision
    }

    fn act<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        own: &Interpreter,
        audit: &mut Audit,
        repair: &mut Repair,
    ) {
        if let Some(token) = self.proposal.take() {
            cx.step(Input::Cancel { token });
        }
        match &self.decision {
            Some(decision @ (Decision::AwaitUpgrade | Decision::Compare | Decision::CompareContents)) => {
                if *decision == Decision::CompareContents {
                    audit.request_full(cx);
                }
                // Further rounds would displace the one for which a slow peer is still scanning.
                if *decision != Decision::CompareContents || self.matches.is_empty() {
                    audit.request_urgently(cx.now);
                }
                cx.hand_over();
            }
            Some(Decision::Replace(donors)) => {
                self.was_replaced = true;
                // Only a minority's word says that the difference is due to the version.
                let is_unproven = self.matches.iter().all(|it| !it.is_equal)
                    && !cx.group.membership.is_quorum(|voter: &Member| donors.contains(&voter.node));
                repair.withhold(
                    cx,
                    format!("the results of its {} are not those of the group's version", own.name),
                    donors.clone(),
                    if is_unproven { Ground::Difference } else { Ground::Defect },
                );
            }
            // Without a leader, the proposal would wait for one that may be serving.
            Some(Decision::Propose(command)) if cx.group.leader.is_some() => {
                if let Command::Switch { token: Some(_), .. } = command {
                    log!(
                        warn,
                        cx,
                        "the group continues from this replica's state, with {}. That version has executed any commands after slot {}, whose earlier results cannot be checked",
                        own.name,
                        self.verified
                    );
                }
                let token = *self.proposal.insert(cx.waiting.next_token());
                cx.step(Input::Propose { token, command: own.encode(*command) });
            }
            _ => {}
        }
    }

    fn publish<I: Io>(&mut self, cx: &mut Context<'_, I>, own: &Interpreter) {
        let status = StandbyStatus {
            do_versions_differ: self.peers.values().any(|(_, peer)| peer.version != own.version),
            term: own.record.term,
        };
        if status != self.status {
            self.status.clone_from(&status);
            cx.io.notify(Notice::Standby(status));
        }
        if cx.machine.is_on_standby() {
            let awaits_upgrade = self.decision == Some(Decision::AwaitUpgrade);
            cx.group
                .health
                .enter(Condition::Standby { awaits_upgrade }, explain(own, self.decision.as_ref()));
        } else {
            cx.group.health.leave(Cause::Standby);
        }
    }
}

fn explain(own: &Interpreter, decision: Option<&Decision>) -> String {
    let next = match decision {
        Some(Decision::AwaitUpgrade) => {
            "the nodes that serve have another version, so give all nodes the same one"
        }
        Some(Decision::AwaitTakeover | Decision::AwaitPeers) => {
            "it has heard of no node that serves; start any that are down, or a majority takes over within two minutes"
        }
        _ => "it is comparing its state with the others",
    };
    format!("the results of its {} are not confirmed; {next}", own.name)
}
