//! Quiescence: when an idle group stops sending messages, what wakes it, and that it misses nothing.

use paxos::{
    Change, NodeId,
    core::{Config, Input, Message, Phase, Standing},
    testing::sim::{Ending, Packet, Rig},
};

/// A group of `nodes` nodes, led by node 1, that all know each other to be alive.
fn watched(nodes: u64) -> Rig {
    let mut rig = Rig::new(nodes);
    for (node, peer) in pairs(nodes) {
        rig.step(node, Input::PeerAlive(NodeId(peer)));
    }
    rig.elect(1);
    rig
}

fn quiesced(nodes: u64) -> Rig {
    let mut rig = watched(nodes);
    rig.pass(1_500);
    assert!(all_quiesced(&rig, nodes), "{}", rig.transcript());
    rig
}

fn pairs(nodes: u64) -> impl Iterator<Item = (u64, u64)> {
    let all = move |node| (1..=nodes).map(move |peer| (node, peer));
    (1..=nodes).flat_map(all).filter(|(node, peer)| node != peer)
}

fn all_quiesced(rig: &Rig, nodes: u64) -> bool {
    (1..=nodes).all(|node| rig.status(node).resting)
}

/// Reports to the nodes in `by` that `silent` has stopped responding.
fn fall_silent(rig: &mut Rig, silent: u64, by: &[u64]) {
    for node in by {
        rig.step(*node, Input::PeerSilent(NodeId(silent)));
    }
}

fn is_quiesce(packet: &Packet) -> bool {
    matches!(packet.message, Message::Rest { .. })
}

#[test]
fn an_idle_group_quiesces() {
    let mut rig = quiesced(3);
    let length = rig.transcript().len();
    rig.pass(60_000);
    assert_eq!(rig.transcript().len(), length, "nothing happened for a minute");
    assert_eq!(rig.leader(), Some(1));
}

#[test]
fn a_group_without_liveness_reports_never_quiesces() {
    let mut rig = Rig::new(3);
    rig.elect(1);
    rig.pass(5_000);
    assert!((1..=3).all(|node| !rig.status(node).resting));
}

#[test]
fn quiescence_can_be_disabled() {
    let config = Config { rest_after_heartbeats: 0, ..Config::default() };
    let mut rig = Rig::with(3, config);
    for (node, peer) in pairs(3) {
        rig.step(node, Input::PeerAlive(NodeId(peer)));
    }
    rig.elect(1);
    rig.pass(5_000);
    assert!((1..=3).all(|node| !rig.status(node).resting));
}

#[test]
fn a_single_node_quiesces_too() {
    let mut rig = quiesced(1);
    let write = rig.propose(1, b"a");
    assert!(matches!(rig.ending(write), Some(Ending::Applied(_))));
}

#[test]
fn a_command_or_read_on_any_node_wakes_the_group_and_it_quiesces_again() {
    for node in 1..=3 {
        let mut rig = quiesced(3);
        let write = rig.propose(node, b"a");
        rig.settle();
        assert!(matches!(rig.ending(write), Some(Ending::Applied(_))), "the write needs no timer");
        rig.pass(1_500);
        assert!((1..=3).all(|node| rig.applied(node) == ["a"]));
        assert!(all_quiesced(&rig, 3), "{}", rig.transcript());
        let read = rig.read(node);
        rig.settle();
        assert!(matches!(rig.ending(read), Some(Ending::Read(_))), "the read needs no timer");
        rig.pass(1_500);
        assert!(all_quiesced(&rig, 3), "{}", rig.transcript());
    }
}

#[test]
fn a_group_does_not_quiesce_while_a_live_peer_lags() {
    let mut rig = watched(3);
    rig.cut_one_way(1, 3);
    rig.propose(1, b"a");
    rig.pass_for(&[1, 2], 5_000);
    assert!(!rig.status(1).resting);
    rig.heal();
    rig.pass_for(&[1, 2], 1_500);
    assert_eq!(rig.applied(3), ["a"]);
    assert!(rig.status(1).resting && rig.status(3).resting);
}

#[test]
fn the_leader_quiesces_only_after_every_peer_has() {
    let mut rig = watched(3);
    rig.pass_for_where(&[1], 5_000, |packet| !(is_quiesce(packet) && packet.to == 3));
    assert!(!rig.status(1).resting, "node 3 would miss the heartbeats and start an election");
    rig.take(|packet| is_quiesce(packet) && packet.to == 3);
    rig.pass_for(&[1], 200);
    assert!(all_quiesced(&rig, 3));
}

#[test]
fn a_dead_peer_does_not_prevent_quiescence_and_catches_up_when_it_returns() {
    let mut rig = watched(3);
    rig.isolate(3);
    rig.propose(1, b"a");
    rig.pass_for(&[1, 2], 2_000);
    assert!(!rig.status(1).resting, "node 3 is not known to be down");
    fall_silent(&mut rig, 3, &[1, 2]);
    rig.pass_for(&[1, 2], 1_500);
    assert!(rig.status(1).resting && rig.status(2).resting);
    rig.heal();
    for node in [1, 2] {
        rig.step(node, Input::PeerAlive(NodeId(3)));
    }
    rig.pass_for(&[1, 2], 1_500);
    assert_eq!(rig.applied(3), ["a"]);
    assert!(rig.status(1).resting);
}

#[test]
fn a_member_that_first_starts_while_the_group_is_quiesced_receives_the_membership() {
    let mut rig = watched(3);
    rig.join(4);
    rig.crash(4);
    let node = NodeId(4);
    let address = String::from("n4");
    rig.change(1, &[Change::AddLearner { node, address }], false);
    rig.pass(500);
    fall_silent(&mut rig, 4, &[1, 2, 3]);
    rig.pass(1_500);
    assert!(all_quiesced(&rig, 3), "{}", rig.transcript());
    rig.restart(4);
    for peer in 1..=3 {
        rig.step(peer, Input::Connected(node));
    }
    rig.pass_for_where(&[1, 2, 3], 2_000, |packet| packet.to != 4);
    assert!(!rig.status(1).resting, "node 4 may not know the members, and so be unable to reply");
    rig.take(|packet| packet.to == 4);
    rig.pass(1_000);
    assert_eq!(rig.status(4).standing, Standing::Learner);
}

/// Models a member that restarted with an empty disk before it was reported silent. It is connected, but
/// cannot reply because it does not know its peers' addresses.
#[test]
fn a_connected_member_that_cannot_reply_keeps_the_group_active() {
    let mut rig = watched(4);
    let node = NodeId(2);
    let address = String::from("elsewhere");
    rig.change(1, &[Change::SetAddress { node, address }], false);
    rig.pass(500);
    rig.isolate(4);
    rig.step(1, Input::Connected(NodeId(4)));
    fall_silent(&mut rig, 4, &[1, 2, 3]);
    rig.pass_for_where(&[1, 2, 3], 3_000, |packet| packet.to != 4);
    assert!(!rig.status(1).resting, "node 4 may not know the members");
    rig.step(1, Input::Disconnected(NodeId(4)));
    rig.pass_for(&[1, 2, 3], 3_000);
    assert!(rig.status(1).resting, "node 4 is down");
}

#[test]
fn a_connected_member_that_falls_silent_wakes_a_quiesced_group() {
    let mut rig = quiesced(3);
    rig.isolate(3);
    rig.step(1, Input::Connected(NodeId(3)));
    assert!(rig.status(1).resting, "node 3 is still alive");
    fall_silent(&mut rig, 3, &[1, 2]);
    assert!(!rig.status(1).resting, "node 3 may not know the members");
}

#[test]
fn a_quiesced_leader_without_a_live_quorum_steps_down() {
    let mut rig = quiesced(3);
    rig.isolate(1);
    fall_silent(&mut rig, 2, &[1]);
    assert!(rig.status(1).resting, "it still has a quorum with node 3");
    fall_silent(&mut rig, 3, &[1]);
    rig.pass_for(&[1], 1_000);
    assert_ne!(rig.status(1).phase, Phase::Leader);
}

#[test]
fn a_quiesced_group_elects_a_new_leader_as_fast_as_an_active_one() {
    let mut rig = quiesced(3);
    rig.crash(1);
    rig.pass_for(&[2, 3], 500);
    fall_silent(&mut rig, 1, &[2, 3]);
    rig.pass_for(&[2, 3], 600);
    let leader = rig.leader().expect("a leader within two election timeouts of the crash");
    assert_ne!(leader, 1);
    let write = rig.propose(leader, b"goes on");
    rig.settle();
    assert!(matches!(rig.ending(write), Some(Ending::Applied(_))));
}

#[test]
fn an_unnoticed_restart_of_the_leader_causes_an_election() {
    let mut rig = quiesced(3);
    rig.crash(1);
    rig.restart(1);
    rig.pass(2_000);
    let leader = rig.leader().expect("the restarted node's pre-vote shows that it no longer leads");
    let write = rig.propose(leader, b"goes on");
    rig.settle();
    assert!(matches!(rig.ending(write), Some(Ending::Applied(_))));
}

#[test]
fn a_leader_that_is_gone_from_a_live_node_is_replaced_on_demand() {
    let mut rig = quiesced(3);
    rig.crash(1);
    rig.pass_for(&[2, 3], 60_000);
    assert!(rig.status(2).resting, "nothing needs a leader yet");
    let write = rig.propose(2, b"goes on");
    rig.pass_for(&[2, 3], 4_000);
    assert!(matches!(rig.ending(write), Some(Ending::Applied(_))), "{}", rig.transcript());
}

#[test]
fn a_restarted_replica_wakes_the_group_and_learns_who_leads() {
    let mut rig = quiesced(3);
    rig.crash(3);
    rig.restart(3);
    for peer in [1, 2] {
        rig.step(3, Input::PeerAlive(NodeId(peer)));
    }
    rig.pass(3_000);
    assert_eq!(rig.leader(), Some(1), "the leader is not deposed");
    assert_eq!(rig.status(3).leader.map(|ballot| ballot.node), Some(NodeId(1)));
    assert!(all_quiesced(&rig, 3));
}

#[test]
fn a_learners_request_wakes_the_voters_after_the_leader_has_halted_on_a_live_node() {
    let mut rig = watched(4);
    rig.change(1, &[Change::Demote { node: NodeId(4) }], false);
    rig.pass(2_000);
    assert!(all_quiesced(&rig, 4), "{}", rig.transcript());
    rig.isolate(1);
    rig.propose(4, b"a");
    rig.pass(5_000);
    assert_eq!(rig.applied(4), ["a"]);
}
