use super::*;

/// Whether the message carries entries to `node`.
fn carries_entries(packet: &Packet, node: u64) -> bool {
    packet.to == node && matches!(packet.message, Message::Learned { .. } | Message::Accept { .. })
}

#[test]
fn a_joining_node_that_lost_the_membership_receives_it_again() {
    let mut rig = led_by(1, 3);
    rig.propose(1, b"a");
    rig.join(4);
    let added = rig.change(1, &[add(4)], false);
    rig.pass_for_where(&[1, 2, 3, 4], 300, |packet| !carries_entries(packet, 4));
    assert!(changed(&rig, added));
    assert!(rig.status(1).peers[&NodeId(4)].alive, "the node knows the members and replies");
    rig.take(|packet| packet.to == 4);
    rig.crash(4);
    rig.restart(4);
    rig.pass(3_000);
    assert_eq!(rig.status(4).standing, Standing::Learner);
    assert_eq!(rig.applied(4), ["a"]);
}

#[test]
fn a_peer_that_has_lost_its_membership_does_not_hide_the_members_from_a_joining_node() {
    let mut rig = led_by(1, 3);
    rig.join(4);
    rig.change(1, &[add(4)], false);
    rig.pass_for_where(&[1, 2, 3], 300, |packet| packet.to != 4);
    let message = Message::Members { at: rig.status(1).chosen, membership: paxos::Membership::default() };
    rig.deliver(Packet { from: 2, to: 4, message });
    rig.pass(3_000);
    assert_eq!(rig.status(4).standing, Standing::Learner);
}

#[test]
fn a_joining_node_learns_that_a_member_has_moved() {
    let mut rig = led_by(1, 1);
    rig.propose(1, b"learned from the node that moves");
    rig.crash(1);
    rig.restart(1);
    rig.elect(1);
    rig.join(2);
    rig.change(1, &[add(2)], false);
    rig.pass_for_where(&[1, 2], 300, |packet| !carries_entries(packet, 2));
    assert_eq!(rig.status(2).standing, Standing::Joining);
    let address = String::from("elsewhere");
    let moved = Change::SetAddress { node: NodeId(1), address };
    let moved = rig.change(1, &[moved], false);
    rig.relocate(1, "elsewhere");
    rig.pass_for_where(&[1, 2], 3_000, |packet| !carries_entries(packet, 2));
    assert!(changed(&rig, moved));
    assert_eq!(rig.status(2).standing, Standing::Joining);
    rig.take(|packet| carries_entries(packet, 2));
    rig.pass(1_000);
    assert_eq!(rig.status(2).standing, Standing::Learner);
}

#[test]
fn a_voter_presents_its_membership_before_its_first_pre_vote() {
    let mut unpinned = led_by(1, 3);
    unpinned.join(4);
    unpinned.change(1, &[add(4)], false);
    unpinned.pass(500);
    for mut rig in [with_pinning(1, 3), unpinned] {
        rig.crash(1);
        rig.pass_for_where(&[2], 2_000, |_| false);
        let sent = rig.take(|packet| {
            (packet.from, packet.to) == (2, 3)
                && matches!(packet.message, Message::Members { .. } | Message::Canvass { .. })
        });
        let sent: Vec<_> = sent.iter().map(|packet| &packet.message).collect();
        assert!(matches!(sent[..], [Message::Members { .. }, Message::Canvass { .. }, ..]), "{sent:?}");
    }
}

#[test]
fn a_former_sole_voter_that_joins_again_does_not_lead_under_its_old_membership() {
    let mut rig = Rig::with_storage_pinning(1, Config { max_message_bytes: 64, ..Config::default() });
    rig.elect(1);
    rig.pass(1_000);
    rig.propose(1, &[b'a'; 64]);
    rig.join(2);
    for change in [add(2), promote(2), remove(1)] {
        let token = rig.change(1, &[change], false);
        rig.pass(2_000);
        assert!(changed(&rig, token));
    }
    rig.crash(1);
    rig.remove_group(1);
    rig.restart(1);
    rig.change(2, &[add(1)], false);
    let is_late = |packet: &Packet| matches!(packet.message, Message::Learned { from, .. } if from.0 > 1);
    while rig.status(1).standing != Standing::Voter {
        rig.pass_for_where(&[1, 2], 1, |packet| !is_late(packet));
    }
    rig.pass_for_where(&[1, 2], 3_000, |_| false);
    assert_ne!(rig.status(1).phase, Phase::Leader);
    rig.pass(5_000);
    assert_eq!((rig.status(1).standing, rig.applied(1)), (Standing::Learner, rig.applied(2)));
}

#[test]
fn a_node_with_a_large_id_joins_and_leads() {
    let mut rig = Rig::new(3);
    let node = NodeId(1 << 40);
    rig.elect(1);
    rig.join(node.0);
    for change in [Change::AddLearner { node, address: format!("n{node}") }, Change::Promote { node }] {
        rig.change(1, &[change], false);
        rig.pass(200);
    }
    for (from, to) in [(1, node.0), (node.0, 2)] {
        rig.transfer(from, Some(to));
        rig.pass(200);
        assert_eq!(rig.leader(), Some(to));
        rig.propose(to, b"a");
        rig.pass(200);
    }
    assert_eq!(rig.applied(node.0), ["a", "a"]);
}
