//! Address changes. The process at a member's new address may run on a clone of its disk while the original
//! still runs at the old address. The two must never count as one voter.

use super::*;
use crate::scenarios::is_prepare;

fn moved(node: u64, address: &str) -> Change {
    Change::SetAddress { node: NodeId(node), address: address.into() }
}

#[test]
fn a_moved_member_reuses_no_ballot_that_a_clone_may_have_used() {
    let mut rig = led_by(1, 3);
    rig.pass(200);
    rig.isolate(2);
    let change = rig.change(1, &[moved(2, "elsewhere")], true);
    rig.pass(200);
    assert!(changed(&rig, change), "{}", rig.transcript());
    // Node 2 learns of the move only after it has become a candidate.
    rig.crash(1);
    rig.heal();
    rig.elect(2);
    let ballot = rig.status(2).leader.expect("node 2 leads");
    assert!(ballot.round > 1 << 20, "{ballot}");
}

#[test]
fn a_promise_made_at_the_old_address_does_not_count_for_the_new_one() {
    let mut rig = Rig::new(3);
    rig.cut(1, 3);
    rig.elect(1);
    rig.heal();
    rig.pass(200);
    // Node 1 leads with promises from 1 and 2. Nothing responds at node 2's new address yet.
    rig.relocate(2, "");
    let change = rig.change(1, &[moved(2, "elsewhere")], true);
    rig.settle_where(|packet| !is_prepare(packet));
    assert_eq!(rig.membership().version, 2);
    assert!(!changed(&rig, change), "only one promise counts, because node 2 may now be a different process");
    rig.relocate(2, "elsewhere");
    rig.isolate(3);
    rig.pass(500);
    assert!(changed(&rig, change), "{}", rig.transcript());
    let token = rig.propose(1, b"a");
    rig.pass(100);
    assert!(happened(&rig, token));
}

#[test]
fn a_new_leader_ignores_addresses_that_it_accepted_but_were_never_chosen() {
    let mut rig = led_by(1, 3);
    rig.pass(200);
    rig.relocate(3, "");
    // Only node 1 accepts the move, and another command is chosen in its slot.
    rig.isolate(1);
    rig.change(1, &[moved(3, "elsewhere")], true);
    rig.elect(2);
    let token = rig.propose(2, b"a");
    rig.pass(1000);
    assert!(happened(&rig, token));
    // Node 1 leads again with node 2's promise, and only then learns of that command.
    rig.crash(2);
    rig.restart(2);
    rig.heal();
    rig.isolate(3);
    rig.elect(1);
    rig.heal();
    let led = rig.transcript().len();
    rig.propose(1, b"b");
    rig.pass(200);
    assert_eq!(rig.applied(3), ["a", "b"]);
    assert!(!rig.transcript()[led..].contains("does not know where"), "{}", rig.transcript());
}

#[test]
fn two_voters_elect_a_leader_if_one_has_moved_before_either_knew_that_the_move_is_chosen() {
    let mut rig = led_by(1, 2);
    rig.pass(200);
    rig.change(1, &[moved(1, "elsewhere")], true);
    rig.relocate(1, "elsewhere");
    rig.pass(10_000);
    let token = rig.propose(2, b"a");
    rig.pass(500);
    assert!(happened(&rig, token));
}

#[test]
#[ignore = "slow"]
fn a_follower_returns_to_the_chosen_address_of_a_leader_that_has_not_moved() {
    for absence in (3_000..5_000).step_by(400) {
        let mut rig = led_by(1, 3);
        rig.pass(200);
        rig.relocate(2, "");
        rig.isolate(1);
        rig.change(1, &[moved(2, "elsewhere")], true);
        rig.elect(2);
        rig.pass(absence);
        rig.heal();
        rig.pass(3_000);
        let token = rig.propose(1, b"a");
        rig.pass(500);
        assert!(happened(&rig, token), "after {absence} ms");
    }
}
