//! Scenarios that need parts of the core that are not public.

use super::{Packet, Rig};
use crate::{
    core::Message,
    types::{NodeId, Slot},
};

/// Restarts n1 with a database at slot 1, and lets it be elected by n2, which accepts nothing.
fn restart_with_database(rig: &mut Rig) {
    // A database has applied the slot only if a leader has counted its votes.
    let leader = NodeId(rig.leader().unwrap());
    rig.oracle.conformance.observed(leader, Slot(1), None).unwrap();
    rig.crash(1);
    rig.crash(3);
    rig.take(|_| true);
    rig.heal();
    rig.restart(1);
    assert_eq!([1, 2].map(|node| rig.status(node).chosen), [Slot::ZERO; 2]);
    rig.host(1).replica.as_mut().unwrap().note_applied_earlier(Slot(1));
    let elects_1 = |packet: &Packet| match packet.message {
        Message::Canvass { .. } => packet.from == 1,
        _ => !is_accept(packet),
    };
    rig.pass_for_where(&[1], 3_000, elects_1);
    assert_eq!(rig.leader(), Some(1));
}

fn is_accept(packet: &Packet) -> bool {
    matches!(packet.message, Message::Accept { .. })
}

#[test]
fn a_new_leader_needs_votes_only_for_the_slots_that_its_database_has_not_applied() {
    let mut rig = Rig::new(3);
    rig.elect(1);
    rig.propose(1, b"applied");
    rig.settle_where(is_accept);
    rig.propose(1, b"only proposed");
    restart_with_database(&mut rig);
    assert_eq!(rig.applied(1), ["applied"]);
}

#[test]
fn an_applied_slot_gets_the_chosen_value_although_the_log_has_an_older_one() {
    let mut rig = Rig::new(3);
    rig.elect(1);
    rig.isolate(1);
    rig.propose(1, b"superseded");
    rig.elect(3);
    rig.propose(3, b"applied");
    rig.settle_where(is_accept);
    restart_with_database(&mut rig);
    assert_eq!(rig.applied(1), ["applied"]);
}

#[test]
fn an_applied_slot_needs_no_votes_if_only_a_late_promise_decides_it() {
    let mut rig = Rig::new(3);
    rig.elect(1);
    rig.propose(1, b"applied");
    rig.settle_where(is_accept);
    rig.crash(2);
    rig.damage(2, 1);
    rig.restart(2);
    restart_with_database(&mut rig);
    assert!(rig.applied(1).is_empty());
    rig.restart(3);
    rig.pass_for_where(&[1], 1_000, |packet| !is_accept(packet));
    assert_eq!(rig.applied(1), ["applied"]);
}
