//! A member gets another address. Whoever answers there may run on a copy of its disk, while the member itself goes on where
//! it was: the two must never count as one.

use super::*;
use crate::scenarios::is_prepare;

fn moved(node: u64, address: &str) -> Change {
    Change::SetAddress { node: NodeId(node), address: address.into() }
}

#[test]
fn a_member_that_has_moved_uses_no_ballot_that_a_copy_may_have_used() {
    let mut rig = led_by(1, 3);
    rig.pass(200);
    rig.isolate(2);
    let change = rig.change(1, &[moved(2, "elsewhere")], true);
    rig.pass(200);
    assert!(changed(&rig, change), "{}", rig.transcript());
    // It hears of that only when it stands already.
    rig.crash(1);
    rig.heal();
    rig.elect(2);
    let ballot = rig.status(2).leader.expect("it leads");
    assert!(ballot.round > 1 << 20, "{ballot}");
}

#[test]
fn what_a_voter_promised_where_it_was_does_not_bind_who_answers_where_it_is() {
    let mut rig = Rig::new(3);
    rig.cut(1, 3);
    rig.elect(1);
    rig.heal();
    rig.pass(200);
    // Node 1 leads by the promises of 1 and 2. Nobody answers at the new address of 2 yet.
    rig.relocate(2, "");
    let change = rig.change(1, &[moved(2, "elsewhere")], true);
    rig.settle_where(|letter| !is_prepare(letter));
    assert_eq!(rig.membership().version, 2);
    assert!(!changed(&rig, change), "one voter has promised, and one may be somebody else");
    rig.relocate(2, "elsewhere");
    rig.isolate(3);
    rig.pass(500);
    assert!(changed(&rig, change), "{}", rig.transcript());
    let token = rig.propose(1, b"a");
    rig.pass(100);
    assert!(happened(&rig, token));
}

#[test]
fn a_new_leader_reaches_members_where_they_are_whatever_it_once_accepted() {
    let mut rig = led_by(1, 3);
    rig.pass(200);
    rig.relocate(3, "");
    // Nobody but node 1 hears of the move, and another command takes its place.
    rig.isolate(1);
    rig.change(1, &[moved(3, "elsewhere")], true);
    rig.elect(2);
    let token = rig.propose(2, b"a");
    rig.pass(1000);
    assert!(happened(&rig, token));
    // Node 1 leads again, by the promise of node 2, and learns of that command only then.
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
