use super::*;
use crate::scenarios::precedes_pre_vote;

#[test]
fn an_accept_for_an_already_trimmed_slot_is_acknowledged() {
    let mut rig = led_by(1, 3, on_request());
    rig.propose(1, b"a");
    let accepts = rig.take(|packet| matches!(packet.message, Message::Accept { .. }));
    for packet in &accepts {
        rig.deliver(packet.clone());
    }
    rig.pass(500);
    take_snapshot(&mut rig, 2);
    assert_eq!(rig.status(2).trimmed, Slot(1));
    rig.deliver(accepts[0].clone());
    let answers = rig.take(|packet| matches!(packet.message, Message::Accepted { .. }));
    assert_eq!(answers.len(), 1, "otherwise the leader would wait indefinitely");
}

#[test]
fn a_voter_rejects_a_candidate_that_lacks_entries_it_has_trimmed() {
    let mut rig = behind_the_trim_point(on_request());
    rig.crash(1);
    // n3 starts a pre-vote first, and learns how far behind it is.
    rig.pass_for_where(&[3], 2_000, |packet| !precedes_pre_vote(packet));
    assert_ne!(rig.status(3).phase, Phase::Leader);
    rig.pass(4_000);
    let leader = rig.leader().expect("n2, or n3 once it has caught up");
    write(&mut rig, leader, 1);
    rig.pass(500);
    assert!(in_sync(&rig, 2, 3), "{}", rig.transcript());
}

#[test]
fn a_candidate_fetches_what_its_voters_have_trimmed_before_it_leads() {
    // n2 grants the pre-vote, and trims before it promises.
    let mut rig = led_by(1, 3, on_request());
    rig.isolate(3);
    write(&mut rig, 1, 10);
    rig.pass(200);
    rig.crash(1);
    rig.take(|_| true);
    rig.heal();
    let is_prepare = |packet: &Packet| matches!(packet.message, Message::Prepare { .. });
    while rig.status(3).phase != Phase::Candidate {
        rig.pass_for_where(&[3], 1, |packet| {
            matches!(packet.message, Message::Canvass { .. } | Message::CanvassReply { .. })
        });
    }
    take_snapshot_alone(&mut rig, 2);
    assert_eq!(rig.status(2).trimmed, Slot(10));
    let prepares = rig.take(is_prepare);
    assert!(prepares.iter().any(|packet| packet.to == 2));
    for packet in prepares {
        rig.deliver(packet);
    }
    rig.pass_for(&[3], 400);
    assert_eq!(rig.status(3).phase, Phase::Leader, "{}", rig.transcript());
    assert_eq!(rig.snapshot(3), Slot(10));
    let token = rig.propose(3, b"after it all");
    rig.pass_for(&[3], 200);
    assert_eq!(rig.ending(token), Some(Ending::Applied(Slot(11))));
}

/// Takes a snapshot without delivering any messages.
fn take_snapshot_alone(rig: &mut Rig, node: u64) {
    rig.step(node, Input::TakeSnapshot);
}
