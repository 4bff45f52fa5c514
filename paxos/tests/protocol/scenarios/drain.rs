//! Draining: when a node is removed while it has commands in flight, every command still gets a definite
//! outcome.

use std::cell::Cell;

use paxos::{
    ChangeRejection, NodeId,
    core::{Message, Rejection, Standing, Token},
    testing::sim::{Ending, Packet, Rig},
};
use paxos_testkit::search;

use crate::scenarios::{changed, happened, is_drain, is_take_over, led_by, remove};

fn rejected_as_leaving(rig: &Rig, token: Token) -> bool {
    rig.ending(token) == Some(Ending::Rejected(Rejection::Leaving))
}

fn is_drained(packet: &Packet) -> bool {
    matches!(packet.message, Message::Drained { .. })
}

fn is_forward(packet: &Packet) -> bool {
    matches!(packet.message, Message::Forward { .. })
}

fn is_membership(rig: &Rig, version: u64) -> bool {
    rig.membership().version == version
}

mod answering {
    use super::*;

    #[test]
    fn commands_on_a_node_being_removed_get_definite_outcomes() {
        let mut rig = led_by(1, 3);
        let on_its_way = rig.propose(3, b"on its way");
        let removed = rig.change(1, &[remove(3)], false);
        rig.settle_where(|packet| is_drain(packet) || is_drained(packet));
        let late = rig.propose(3, b"late");
        assert!(rejected_as_leaving(&rig, late));
        assert_eq!(rig.ending(on_its_way), None);
        assert!(is_membership(&rig, 1), "the change waits");
        rig.pass(100);
        assert!(happened(&rig, on_its_way), "{}", rig.transcript());
        assert!(changed(&rig, removed));
        assert_eq!(rig.status(3).standing, Standing::Removed);
        let too_late = rig.propose(3, b"too late");
        assert!(rejected_as_leaving(&rig, too_late));
    }

    #[test]
    fn a_leader_that_removes_itself_completes_its_commands_in_flight() {
        let mut rig = led_by(1, 3);
        let under_way = rig.propose(1, b"under way");
        rig.change(2, &[remove(1)], false);
        rig.settle_where(|packet| matches!(packet.message, Message::ChangeMembership { .. }));
        let late = rig.propose(1, b"late");
        let elsewhere = rig.propose(2, b"elsewhere");
        assert!(rejected_as_leaving(&rig, late));
        rig.pass(1_000);
        assert!(is_membership(&rig, 2));
        assert!(happened(&rig, under_way) && happened(&rig, elsewhere));
        let too_late = rig.propose(1, b"too late");
        assert!(rejected_as_leaving(&rig, too_late));
    }

    #[test]
    fn a_node_that_learns_late_of_its_removal_accepts_no_commands_meanwhile() {
        let mut rig = led_by(1, 3);
        let removed = rig.change(1, &[remove(3)], false);
        rig.settle_where(|packet| !matches!(packet.message, Message::NotAdmitted { .. }));
        rig.take(|packet| matches!(packet.message, Message::NotAdmitted { .. }));
        assert!(changed(&rig, removed));
        let mut tokens = Vec::new();
        for _ in 0..100 {
            tokens.push(rig.propose(3, b"late"));
            rig.pass(20);
        }
        assert_eq!(rig.status(3).standing, Standing::Removed);
        for token in tokens {
            assert!(rejected_as_leaving(&rig, token), "{}", rig.transcript());
        }
    }

    #[test]
    fn several_nodes_leave_together() {
        let mut rig = led_by(1, 5);
        let tokens: Vec<Token> = (1..=5).map(|node| rig.propose(node, b"under way")).collect();
        let removed = rig.change(2, &[remove(1), remove(4), remove(5)], false);
        rig.pass(1_000);
        assert!(changed(&rig, removed));
        for token in tokens {
            assert!(happened(&rig, token), "{}", rig.transcript());
        }
    }

    #[test]
    fn a_draining_node_still_serves_reads() {
        let mut rig = led_by(1, 3);
        rig.take(|_| true);
        rig.propose(3, b"on its way");
        let forwarded = rig.take(is_forward);
        rig.change(1, &[remove(3)], false);
        rig.settle();
        assert!(rig.status(3).draining);
        let read = rig.read(3);
        rig.settle();
        assert!(matches!(rig.ending(read), Some(Ending::Read(_))));
        for packet in forwarded {
            rig.deliver(packet);
        }
        rig.pass(1_000);
        assert!(is_membership(&rig, 2));
    }
}

mod waiting {
    use super::*;

    #[test]
    fn a_silent_node_does_not_delay_a_change() {
        let mut rig = led_by(1, 3);
        rig.crash(3);
        rig.pass(1_000);
        let removed = rig.change(1, &[remove(3)], false);
        rig.pass(1);
        assert!(changed(&rig, removed), "{}", rig.transcript());
    }

    #[test]
    fn a_node_that_falls_silent_delays_a_change_by_one_election_timeout() {
        let mut rig = led_by(1, 3);
        rig.pass(200);
        rig.crash(3);
        let removed = rig.change(1, &[remove(3)], false);
        rig.pass(200);
        assert_eq!(rig.ending(removed), None);
        rig.pass(1_000);
        assert!(changed(&rig, removed));
    }

    #[test]
    fn a_lost_drain_message_is_retransmitted() {
        for lost in [is_drain, is_drained] {
            let mut rig = led_by(1, 3);
            let under_way = rig.propose(3, b"under way");
            let removed = rig.change(1, &[remove(3)], false);
            rig.settle_where(|packet| !lost(packet));
            assert_eq!(rig.take(lost).len(), 1);
            rig.pass(250);
            assert!(changed(&rig, removed), "{}", rig.transcript());
            assert!(happened(&rig, under_way));
        }
    }

    #[test]
    fn another_change_has_to_wait() {
        let mut rig = led_by(1, 3);
        let removed = rig.change(1, &[remove(3)], false);
        let other = rig.change(2, &[remove(2)], false);
        rig.settle_where(|packet| matches!(packet.message, Message::ChangeMembership { .. }));
        rig.pass(100);
        assert!(changed(&rig, removed));
        assert_eq!(rig.ending(other), Some(Ending::Refused(ChangeRejection::UnderWay)));
    }

    #[test]
    fn a_reply_to_an_earlier_drain_is_ignored() {
        let mut rig = led_by(1, 3);
        let first = rig.change(1, &[remove(3)], false);
        rig.settle_where(is_drain);
        let late = rig.take(is_drained);
        // A failed leadership transfer also aborts the change.
        rig.transfer(1, Some(2));
        rig.pass_for_where(&[1], 600, |packet| !is_take_over(packet));
        rig.take(is_take_over);
        assert_eq!(rig.ending(first), Some(Ending::Refused(ChangeRejection::UnderWay)));
        rig.pass(1_000);
        let held_up = rig.propose(3, b"held up");
        let second = rig.change(1, &[remove(3)], false);
        for packet in late {
            rig.deliver(packet);
        }
        rig.pass_for_where(&[1], 100, |packet| !is_forward(packet));
        assert!(rig.status(3).draining && is_membership(&rig, 1), "{}", rig.transcript());
        rig.pass(100);
        assert!(happened(&rig, held_up) && changed(&rig, second));
    }
}

mod ending {
    use super::*;

    #[test]
    fn nodes_accept_commands_again_when_the_change_is_rejected_after_draining() {
        let mut rig = led_by(1, 4);
        rig.pass(200);
        let held_up = rig.propose(3, b"held up");
        let removed = rig.change(1, &[remove(3), remove(2)], false);
        // Node 4, whose vote is needed, is unreachable when the drain times out.
        rig.isolate(4);
        rig.pass_for_where(&[1, 2, 3], 600, |packet| !is_forward(packet));
        let refused = Ending::Refused(ChangeRejection::Unreachable { nodes: vec![NodeId(4)] });
        assert_eq!(rig.ending(removed), Some(refused), "{}", rig.transcript());
        rig.pass(1_000);
        assert!(happened(&rig, held_up));
        let again = rig.propose(3, b"again");
        rig.pass(100);
        assert!(happened(&rig, again), "{}", rig.transcript());
    }

    #[test]
    fn nodes_accept_commands_again_when_the_leader_crashes() {
        let mut rig = led_by(1, 3);
        let removed = rig.change(2, &[remove(3)], false);
        rig.settle_where(|packet| is_drain(packet) || packet.to == 1 && !is_drained(packet));
        assert!(rig.status(3).draining);
        rig.crash(1);
        rig.take(|_| true);
        rig.pass(5_000);
        assert_eq!(rig.ending(removed), Some(Ending::Unknown), "the leader is down");
        assert!(is_membership(&rig, 1));
        let token = rig.propose(3, b"again");
        rig.pass(100);
        assert!(happened(&rig, token));
    }

    #[test]
    fn the_change_is_definitely_rejected_when_the_leader_steps_down() {
        let mut rig = led_by(1, 3);
        rig.pass(150);
        rig.propose(3, b"held up");
        let removed = rig.change(1, &[remove(3)], false);
        rig.isolate(1);
        rig.pass_for(&[1], 550);
        let refused = Ending::Refused(ChangeRejection::NoLeader);
        assert_eq!(rig.ending(removed), Some(refused), "{}", rig.transcript());
    }

    #[test]
    fn nodes_accept_commands_again_after_a_leadership_transfer() {
        let mut rig = led_by(1, 3);
        let removed = rig.change(1, &[remove(3)], false);
        rig.settle_where(is_drain);
        rig.take(is_drained);
        rig.transfer(1, Some(2));
        rig.pass(50);
        assert_eq!(rig.leader(), Some(2));
        let refused = Ending::Refused(ChangeRejection::NoLeader);
        assert_eq!(rig.ending(removed), Some(refused), "{}", rig.transcript());
        let token = rig.propose(3, b"again");
        rig.pass(100);
        assert!(happened(&rig, token));
    }

    #[test]
    fn a_node_accepts_commands_again_when_drain_messages_stop() {
        let mut rig = led_by(1, 3);
        let ballot = rig.status(1).leader.expect("node 1 leads");
        let message = Message::Drain { ballot, number: 1 };
        let from = 1;
        let to = 3;
        rig.deliver(Packet { from, to, message });
        let refused = rig.propose(3, b"refused");
        assert!(rejected_as_leaving(&rig, refused));
        rig.pass(500);
        let token = rig.propose(3, b"again");
        rig.pass(100);
        assert!(happened(&rig, token), "{}", rig.transcript());
    }
}

/// A seeded random number generator (Marsaglia, *Xorshift RNGs*).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

/// Delivers one of the six oldest messages in flight, chosen at random.
fn deliver_any(rig: &mut Rig, random: &mut Random) {
    let place = Cell::new(random.below(6));
    let is_there = |_: &Packet| place.replace(place.get().wrapping_sub(1)) == 0;
    for packet in rig.take(is_there) {
        rig.deliver(packet);
    }
}

#[test]
#[ignore = "slow"]
fn every_outcome_is_definite_under_any_message_reordering() {
    for seed in search::seeds(1..101) {
        let mut random = Random(seed * 0x9e37_79b9);
        let nodes = 2 + random.below(4);
        let mut rig = led_by(1 + random.below(nodes), nodes);
        let leaves = 1 + random.below(nodes);
        let mut tokens = Vec::new();
        for step in 0..400 {
            let node = 1 + random.below(nodes);
            if step == 100 {
                rig.change(node, &[remove(leaves)], false);
            }
            match random.below(20) {
                0..4 => tokens.push(rig.propose(node, b"command")),
                4 => rig.pass_for_where(&[1, 2, 3, 4, 5][..nodes as usize], 1, |_| false),
                _ => deliver_any(&mut rig, &mut random),
            }
        }
        rig.pass(3_000);
        assert_eq!(rig.status(leaves).standing, Standing::Removed, "seed {seed}");
        for token in tokens {
            let is_definite = happened(&rig, token) || rejected_as_leaving(&rig, token);
            assert!(is_definite, "seed {seed}: {:?}\n{}", rig.ending(token), rig.transcript());
        }
    }
}
