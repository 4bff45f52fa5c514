//! Thrifty replication: an entry goes to a quorum immediately, and the other peers get delayed copies in
//! batches.

use std::time::Duration;

use paxos::{
    Change, NodeId,
    core::{Config, Message},
    testing::sim::{Ending, Packet, Rig},
};

use crate::scenarios::happened;

/// The copy delay, in milliseconds. It is longer than everything else that happens between two heartbeats.
const DELAY: u64 = 20;
/// How long the leader waits for the votes of the first quorum, in milliseconds.
const VOTE_DELAY: u64 = 5;

fn led_by(leader: u64, nodes: u64) -> Rig {
    led_by_with(leader, nodes, |_| {})
}

fn led_by_with(leader: u64, nodes: u64, change: impl FnOnce(&mut Config)) -> Rig {
    let mut config = Config {
        max_copy_delay: Duration::from_millis(DELAY),
        max_vote_delay: Duration::from_millis(VOTE_DELAY),
        pin_storages: false,
        ..Config::default()
    };
    change(&mut config);
    let mut rig = Rig::with_delayed_copies(nodes, config);
    rig.elect(leader);
    // Let every peer answer a heartbeat, so that the leader knows their latencies.
    rig.pass(150);
    rig
}

fn entries_for(node: u64) -> impl Fn(&Packet) -> bool {
    move |packet| packet.to == node && matches!(packet.message, Message::Accept { .. })
}

/// Which of nodes 2 and 3 gets entries immediately, and which gets delayed copies.
fn prompt_and_delayed(rig: &mut Rig) -> (u64, u64) {
    let token = rig.propose(1, b"first");
    let to_2 = rig.take(entries_for(2));
    let to_3 = rig.take(entries_for(3));
    assert_eq!(to_2.len() + to_3.len(), 1, "{}", rig.transcript());
    let found = if to_2.is_empty() { (3, 2) } else { (2, 3) };
    for packet in to_2.into_iter().chain(to_3) {
        rig.deliver(packet);
    }
    rig.settle();
    assert!(happened(rig, token), "a quorum has accepted it");
    found
}

#[test]
fn the_peer_outside_the_quorum_gets_many_entries_in_one_message() {
    let mut rig = led_by(1, 3);
    let (_, delayed) = prompt_and_delayed(&mut rig);
    for _ in 0..9 {
        let token = rig.propose(1, b"next");
        rig.settle();
        assert!(happened(&rig, token));
    }
    assert_eq!(rig.applied(delayed), Vec::<&str>::new());
    rig.pass(VOTE_DELAY + 1);
    assert_eq!(rig.applied(delayed), Vec::<&str>::new(), "everything is chosen, so the copies can wait");
    let before = rig.transcript().lines().count();
    rig.pass(DELAY + 1);
    assert_eq!(rig.applied(delayed).len(), 10);
    let later: Vec<&str> = rig.transcript().lines().skip(before).collect();
    let copies = later.iter().filter(|line| line.contains(&format!("n{delayed} <- n1 accept")));
    assert_eq!(copies.count(), 1, "{later:#?}");
}

#[test]
fn copies_are_sent_before_they_would_exceed_the_receivers_window() {
    let mut rig = led_by_with(1, 3, |config| config.max_window_entries = 4);
    let (_, delayed) = prompt_and_delayed(&mut rig);
    for _ in 0..29 {
        let token = rig.propose(1, b"next");
        rig.settle();
        assert!(happened(&rig, token));
    }
    rig.pass(DELAY + 1);
    assert_eq!(rig.applied(delayed).len(), 30);
    assert!(!rig.transcript().contains(" learn "), "{}", rig.transcript());
}

#[test]
fn a_silent_voter_in_the_first_quorum_delays_only_one_entry() {
    let mut rig = led_by(1, 3);
    let (prompt, delayed) = prompt_and_delayed(&mut rig);
    rig.cut(1, prompt);
    let token = rig.propose(1, b"late");
    rig.settle();
    assert!(!happened(&rig, token), "the entry went only to {prompt}");
    rig.pass(VOTE_DELAY + 1);
    assert!(happened(&rig, token), "with the vote of {delayed}");
    let token = rig.propose(1, b"at once");
    rig.settle();
    assert!(happened(&rig, token), "{delayed} has acknowledged more by now");
}

#[test]
fn a_voter_with_a_slow_disk_is_not_preferred_right_after_it_catches_up() {
    let mut rig = led_by(1, 3);
    let (prompt, delayed) = prompt_and_delayed(&mut rig);
    rig.hold_disk(prompt);
    let token = rig.propose(1, b"late");
    rig.pass(VOTE_DELAY + 1);
    assert!(happened(&rig, token), "with the vote of {delayed}");
    rig.release_disk(prompt);
    rig.pass(DELAY + 1);
    assert_eq!(prompt_and_delayed(&mut rig), (delayed, prompt));
}

#[test]
fn a_voter_with_a_slow_disk_is_preferred_again_after_being_fast_for_a_while() {
    let mut rig = led_by(1, 3);
    let (prompt, _) = prompt_and_delayed(&mut rig);
    rig.hold_disk(prompt);
    rig.propose(1, b"late");
    rig.pass(VOTE_DELAY + 1);
    rig.release_disk(prompt);
    rig.pass(DELAY + 1);
    // The voter now acknowledges its delayed copies quickly.
    let is_counted_on = |rig: &mut Rig| {
        let found = prompt_and_delayed(rig).0 == prompt;
        rig.pass(DELAY + 1);
        found
    };
    assert!(!is_counted_on(&mut rig), "the voter is not preferred at first");
    assert!((0..200).any(|_| is_counted_on(&mut rig)), "the voter is eventually preferred again");
}

#[test]
fn a_peer_with_waiting_clients_gets_entries_immediately() {
    let mut rig = led_by(1, 3);
    let (_, delayed) = prompt_and_delayed(&mut rig);
    let token = rig.propose(delayed, b"forwarded");
    rig.settle();
    assert!(happened(&rig, token));
    let (_, delayed) = prompt_and_delayed(&mut rig);
    let read = rig.read(delayed);
    rig.settle();
    assert!(matches!(rig.ending(read), Some(Ending::Read(_))));
}

#[test]
fn a_leader_with_a_slow_disk_does_not_count_on_its_own_vote() {
    let mut rig = led_by(1, 3);
    rig.hold_disk(1);
    let token = rig.propose(1, b"late");
    rig.settle();
    assert!(!happened(&rig, token), "only one voter has it on disk");
    rig.pass(VOTE_DELAY + 1);
    assert!(happened(&rig, token), "both followers have it");
    let token = rig.propose(1, b"at once");
    rig.settle();
    assert!(happened(&rig, token), "both followers were asked immediately");
}

#[test]
fn a_successor_without_the_delayed_copies_adopts_the_chosen_entries() {
    let mut rig = led_by(1, 3);
    let (_, delayed) = prompt_and_delayed(&mut rig);
    rig.crash(1);
    rig.take(|_| true);
    rig.elect(delayed);
    assert_eq!(rig.applied(delayed), ["first"]);
    assert_eq!(rig.status(delayed).leader.map(|ballot| ballot.node), Some(NodeId(delayed)));
}

#[test]
fn all_peers_learn_of_a_membership_change_immediately() {
    let mut rig = led_by(1, 3);
    prompt_and_delayed(&mut rig);
    let address = String::from("elsewhere");
    let node = NodeId(1);
    rig.change(1, &[Change::SetAddress { node, address }], false);
    rig.settle();
    let version = rig.status(1).membership.version;
    for node in [2, 3] {
        assert_eq!(rig.status(node).membership.version, version);
    }
}

/// With this order, all groups that a node leads prefer the same voters.
#[test]
fn the_next_nodes_after_the_leader_are_asked_first() {
    for (leader, nodes, next) in
        [(1, 3, vec![2]), (2, 3, vec![3]), (3, 3, vec![1]), (1, 5, vec![2, 3]), (4, 5, vec![1, 5])]
    {
        let mut rig = led_by(leader, nodes);
        let token = rig.propose(leader, b"first");
        let packets = rig.take(|packet| matches!(packet.message, Message::Accept { .. }));
        let mut asked: Vec<u64> = packets.iter().map(|packet| packet.to).collect();
        asked.sort_unstable();
        assert_eq!(asked, next, "{leader} of {nodes} leads");
        for packet in packets {
            rig.deliver(packet);
        }
        rig.settle();
        assert!(happened(&rig, token));
    }
}
