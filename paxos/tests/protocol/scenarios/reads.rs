use super::*;

#[test]
fn a_follower_read_sees_all_acknowledged_writes() {
    let mut rig = led_by(1, 3);
    rig.isolate(3);
    rig.propose(1, b"a");
    rig.settle();
    rig.heal();
    let read = rig.read(3);
    rig.pass(1_000);
    assert_eq!(rig.ending(read), Some(Ending::Read(Slot(1))));
}

#[test]
fn a_leader_that_is_unaware_of_being_deposed_serves_no_read() {
    let mut rig = led_by(1, 3);
    rig.isolate(1);
    let read = rig.read(1);
    rig.pass_for(&[2, 3], 3_000);
    let leader = rig.leader().expect("n2 or n3 leads at a higher ballot");
    let write = rig.propose(leader, b"a");
    rig.settle();
    assert!(happened(&rig, write));
    assert_eq!(rig.ending(read), None);
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.ending(read), Some(Ending::Read(Slot(1))));
}

#[test]
fn a_read_index_reply_to_an_earlier_incarnation_is_ignored() {
    let is_reply = |packet: &Packet| matches!(packet.message, Message::ReadIndexReply { .. });
    let mut rig = led_by(1, 3);
    rig.read(3);
    rig.settle_where(|packet| !is_reply(packet));
    let late = rig.take(is_reply);
    assert_eq!(late.len(), 1);
    rig.crash(3);
    rig.propose(1, b"a");
    rig.settle();
    rig.restart(3);
    rig.pass_for(&[1], 200);
    let read = rig.read(3);
    rig.take(|_| true);
    for packet in late {
        rig.deliver(packet);
    }
    assert_eq!(rig.ending(read), None);
    rig.pass(1_000);
    assert_eq!(rig.ending(read), Some(Ending::Read(Slot(1))));
}

#[test]
fn an_isolated_leader_serves_no_read() {
    let mut rig = led_by(1, 3);
    rig.isolate(1);
    let read = rig.read(1);
    rig.settle();
    assert_eq!(rig.ending(read), None, "another leader may have newer writes");
}
