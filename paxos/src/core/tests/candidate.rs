//! Phase 1, for an election or a repair.

use alloc::{vec, vec::Vec};

use super::subject::{HIGHER, LOWER, OWN, Subject, accept, learned, promise, voters, votes};
use crate::{
    core::{Input, Message, PersistId, Reported, promises::Promises},
    types::{Ballot, ChosenMembership, Entry, NodeId, Slot, StorageId},
};

/// The promises of node 2, each with its commit index.
fn promises<const N: usize>(chunks: [(u64, Reported); N]) -> Promises {
    let mut promises = Promises::default();
    for (chosen, reported) in chunks {
        promises.take((NodeId(2), StorageId(2)), Slot(chosen), Slot::ZERO, reported);
    }
    promises
}

#[test]
fn a_promise_says_nothing_about_slots_that_it_has_committed_or_not_reached() {
    let vote = || votes(1, &[Entry::NOOP]);
    let decides = |promises: Promises| promises.value_of_chosen(Slot(1), &voters(1, &[2])).is_some();
    assert!(decides(promises([(0, vote())])));
    assert!(!decides(promises([(0, vote()), (1, votes(1, &[]))])));
    assert!(!decides(promises([(0, Reported { last: Slot(1), ..vote() })])));
}

#[test]
fn a_leader_inherits_the_damaged_slots_above_all_votes() {
    assert_eq!(
        promises([(0, Reported { damaged: vec![Slot(3)], ..votes(1, &[Entry::NOOP]) })]).last(),
        Slot(3)
    );
}

#[test]
fn a_candidates_earlier_promise_does_not_count_for_its_next_ballot() {
    let mut node = Subject::with(|start| start.membership.membership = voters(1, &[1]));
    node.is_disk_held = true;
    node.campaign();
    node.campaign();
    node.step(Input::Persisted(PersistId(1)));
    assert!(!node.leads());
    node.step(Input::Persisted(PersistId(2)));
    assert!(node.leads());
}

#[test]
fn a_candidate_leads_only_if_the_latest_membership_allows_its_ballot() {
    for (ballot, first_round, first_voter, leads) in
        [(OWN, 2, 1, true), (HIGHER, 2, 1, false), (LOWER, 3, 1, false), (LOWER, 2, 4, false)]
    {
        let mut node = Subject::new();
        node.campaign();
        let mut membership = voters(2, &[first_voter, 2, 3]);
        membership.members[0].first_round = first_round;
        node.replica.base.log.enact(ChosenMembership { at: Slot::ZERO, ballot, membership });
        assert!(node.replica.base.log.highest_ballot() >= ballot);
        node.hear(2, promise(0, votes(1, &[])));
        node.hear(3, promise(0, votes(1, &[])));
        assert_eq!(node.leads(), leads, "{ballot}, {first_round}, {first_voter}");
    }
}

#[test]
fn promises_repair_only_the_slots_that_were_chosen_before_the_election() {
    let mut node = Subject::with(|start| {
        start.hard_state.chosen = Slot(1);
        start.damaged = vec![Slot(1), Slot(2)];
    });
    node.campaign();
    for peer in [2, 3] {
        node.hear(peer, promise(0, votes(1, &[Entry::NOOP; 2])));
    }
    assert_eq!(node.replica.base.log.damage.lost_from(Slot(1)).collect::<Vec<_>>(), [Slot(2)]);
}

#[test]
fn a_successor_may_have_a_damaged_vote_but_no_damaged_chosen_entry() {
    for chosen in [0, 1] {
        let mut node = Subject::with(|start| {
            start.hard_state.chosen = Slot(chosen);
            start.damaged = vec![Slot(1)];
        });
        node.hear(2, accept(5, Entry::NOOP, 0));
        node.hear(2, Message::TakeOver { ballot: HIGHER, start: Slot(1), chosen: Slot::ZERO, by_hand: true });
        assert_eq!(node.replica.base.leader().is_none(), chosen == 0);
        let ballot = node.replica.base.log.promised();
        node.hear(2, Message::Promise { ballot, chosen: Slot::ZERO, reported: votes(1, &[]) });
        assert_eq!(node.leads(), chosen == 0);
    }
}

#[test]
fn a_promise_with_an_implausible_slot_does_not_count() {
    let mut node = Subject::new();
    node.campaign();
    node.hear(2, promise(0, Reported { damaged: vec![Slot(1), Slot(1 << 40)], ..votes(1, &[]) }));
    assert!(node.has_alarm("Implausible") && !node.leads());
}

#[test]
fn ballots_do_not_wrap_around() {
    let mut node = Subject::leader(&[]);
    node.hear(2, Message::Refuse { ballot: OWN, promised: Ballot { round: u64::MAX, ..HIGHER } });
    assert!(!node.leads());
    node.campaign();
    assert!(node.has_alarm("NoBallotLeft"));
}

#[test]
fn a_sole_member_may_lead_despite_damage_unless_it_is_a_witness() {
    for storage in [StorageId(1), StorageId(1).to_witness()] {
        let mut node = Subject::with(|start| {
            start.identity.storage = storage;
            start.membership.membership = voters(1, &[1]);
            start.membership.membership.members[0].storage = None;
        });
        node.is_disk_held = true;
        node.hear(2, learned(1, Entry::NOOP));
        node.step(Input::Damaged { slots: vec![Slot(1)] });
        assert_eq!(node.replica.base.could_lead(), !storage.is_witness());
    }
}

#[test]
fn a_repair_needs_intact_records_on_a_quorum_of_the_voters_that_chose_the_slot() {
    for (membership, damaged) in [(Slot(1), vec![]), (Slot::ZERO, vec![Slot(1)])] {
        let mut node = Subject::with(|start| {
            start.membership.at = membership;
            start.hard_state.chosen = Slot(1);
            start.damaged = vec![Slot(1)];
        });
        node.campaign();
        node.hear(2, promise(0, Reported { damaged, ..votes(1, &[]) }));
        node.hear(3, promise(0, votes(1, &[Entry::NOOP])));
        assert!(node.replica.base.log.damage.has(Slot(1)));
    }
}
