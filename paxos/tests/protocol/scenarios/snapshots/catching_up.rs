use super::*;

#[test]
fn a_node_behind_the_trim_point_gets_a_snapshot_and_votes_again() {
    let mut rig = behind_the_trim_point(on_request());
    rig.pass(2_000);
    assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
    assert_eq!((rig.status(3).snapshot, rig.status(3).trimmed), (Slot(12), Slot(12)));
    rig.crash(2);
    let token = rig.propose(1, b"needs n3");
    rig.pass(500);
    assert!(matches!(rig.ending(token), Some(Ending::Applied(_))));
}

#[test]
fn entries_are_preferred_to_a_snapshot() {
    let mut rig = led_by(1, 3, on_request());
    rig.isolate(3);
    write(&mut rig, 1, 10);
    rig.pass(200);
    assert_eq!(take_snapshot(&mut rig, 1), Slot(10));
    rig.heal();
    rig.pass(2_000);
    assert!(in_sync(&rig, 3, 1));
    assert_eq!(rig.snapshot(3), Slot::ZERO, "n2 still had the entries");
}

#[test]
#[ignore = "slow"]
fn chunks_may_be_lost_and_duplicated() {
    for lost in 0..4 {
        let mut rig = behind_the_trim_point(on_request());
        let mut chunks = 0;
        for _ in 0..8_000 {
            rig.pass_for_where(&[1, 2, 3], 1, |packet| !is_chunk(packet));
            for packet in rig.take(is_chunk) {
                if chunks % 4 != lost {
                    rig.deliver(packet.clone());
                    rig.deliver(packet);
                }
                chunks += 1;
            }
        }
        assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
        assert!(chunks > 4);
    }
}

#[test]
fn a_peer_with_an_unreadable_snapshot_does_not_block_the_transfer() {
    let mut rig = behind_the_trim_point(on_request());
    rig.make_snapshots_unreadable(2);
    rig.pass(5_000);
    assert!(in_sync(&rig, 3, 1), "n1 has a snapshot too");
}

#[test]
fn an_emptied_node_that_knows_only_the_leader_gets_a_snapshot_from_a_follower() {
    let mut rig = Rig::with_storage_pinning(3, on_request());
    rig.elect(1);
    rig.pass(1_000);
    write(&mut rig, 1, 10);
    rig.pass(200);
    (1..=2).for_each(|node| _ = take_snapshot(&mut rig, node));
    rig.make_snapshots_unreadable(1);
    // It returns before the leader has noticed its silence.
    rig.lose_disk(3);
    rig.join(3);
    let is_hint = |packet: &Packet| matches!(packet.message, Message::Members { .. });
    rig.pass_for_where(&[1, 2, 3], 1_000, |packet| !is_hint(packet));
    rig.take(is_hint);
    assert!(!in_sync(&rig, 3, 1));
    rig.pass(10_000);
    assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
}

#[test]
fn fetches_from_peers_with_unreadable_snapshots_back_off() {
    let mut rig = behind_the_trim_point(on_request());
    rig.make_snapshots_unreadable(1);
    rig.make_snapshots_unreadable(2);
    let mut fetches = [0, 0];
    for count in &mut fetches {
        for _ in 0..10_000 {
            let asks = |packet: &Packet| matches!(packet.message, Message::FetchSnapshot { .. });
            rig.pass_for_where(&[1, 2, 3], 1, |packet| !asks(packet));
            for packet in rig.take(asks) {
                *count += 1;
                rig.deliver(packet);
            }
        }
    }
    assert!(fetches[0] > 2 && fetches[1] < fetches[0], "{fetches:?}");
    assert!(!in_sync(&rig, 3, 1));
}

/// Lets n3 fetch `count` chunks and returns the sender.
fn fetch_chunks(rig: &mut Rig, count: usize) -> u64 {
    let mut sender = None;
    for wanted in (0..).step_by(64).take(count) {
        let is_wanted = |packet: &Packet| matches!(packet.message, Message::SnapshotChunk { offset, .. } if offset == wanted);
        let chunk = (0..5_000).find_map(|_| {
            rig.pass_for_where(&[1, 2, 3], 1, |packet| !is_chunk(packet));
            rig.take(is_wanted).pop()
        });
        let chunk = chunk.expect("n3 fetches");
        sender = Some(chunk.from);
        rig.deliver(chunk);
    }
    sender.expect("at least one chunk is fetched")
}

#[test]
fn a_transfer_resumes_after_the_sender_restarts() {
    let mut rig = behind_the_trim_point(on_request());
    let sender = fetch_chunks(&mut rig, 2);
    rig.crash(sender);
    rig.take(|_| true);
    rig.restart(sender);
    let mut restarted = 0;
    for _ in 0..5_000 {
        rig.pass_for_where(&[1, 2, 3], 1, |packet| !is_fetch_from_the_start(packet));
        let packets = rig.take(is_fetch_from_the_start);
        restarted += packets.len();
        for packet in packets {
            rig.deliver(packet);
        }
    }
    assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
    assert_eq!(restarted, 0);
}

#[test]
#[ignore = "slow"]
fn chunks_that_arrive_after_the_timeout_are_still_accepted() {
    // This happens when many transfers share the sender's rate limit.
    let mut rig = behind_the_trim_point(on_request());
    fetch_chunks(&mut rig, 2);
    for _ in 0..20 {
        rig.pass_for_where(&[1, 2, 3], 4_000, |packet| !is_chunk(packet));
        let oldest = rig.take(is_chunk).into_iter().next();
        if let Some(packet) = oldest {
            rig.deliver(packet);
        }
    }
    assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
}

#[test]
fn a_fetch_restarts_when_it_switches_to_a_peer_with_a_shorter_snapshot() {
    let mut rig = behind_the_trim_point(on_request());
    let sender = fetch_chunks(&mut rig, 2);
    rig.crash(sender);
    let mut chunk = None;
    while chunk.is_none() {
        rig.pass_for_where(&[1, 2, 3], 100, |packet| !is_chunk(packet));
        chunk = rig.take(is_chunk).into_iter().find(|packet| packet.from != sender);
    }
    let mut chunk = chunk.expect("the other peer sends");
    if let Message::SnapshotChunk { data, total, offset, .. } = &mut chunk.message {
        assert_eq!(*offset, 128, "the fetch resumes at the previous offset");
        // Simulate the reply to a fetch past the end.
        (*data, *total) = (Bytes::new(), 100);
    }
    rig.take(|_| true);
    rig.deliver(chunk);
    assert_eq!(rig.take(is_fetch_from_the_start).len(), 1);
}

#[test]
fn a_sender_that_stays_down_is_replaced() {
    let mut rig = behind_the_trim_point(on_request());
    let sender = fetch_chunks(&mut rig, 2);
    rig.crash(sender);
    rig.pass(8_000);
    assert!(in_sync(&rig, 3, 3 - sender), "{}", rig.transcript());
}

#[test]
fn a_receiver_that_crashes_restarts_the_fetch() {
    let mut rig = behind_the_trim_point(on_request());
    fetch_chunks(&mut rig, 2);
    rig.crash(3);
    rig.take(|_| true);
    rig.restart(3);
    rig.pass(3_000);
    assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
}

#[test]
fn a_damaged_snapshot_is_never_installed() {
    let mut rig = behind_the_trim_point(on_request());
    let mut damaged = 0;
    for _ in 0..5_000 {
        rig.pass_for_where(&[1, 2, 3], 1, |packet| !is_chunk(packet));
        for mut packet in rig.take(is_chunk) {
            if let Message::SnapshotChunk { data, offset: 64, .. } = &mut packet.message
                && damaged < 2
            {
                damaged += 1;
                *data = data.iter().map(|byte| byte ^ 1).collect::<Bytes>();
            }
            rig.deliver(packet);
        }
    }
    assert_eq!(damaged, 2);
    assert!(in_sync(&rig, 3, 1), "{}", rig.transcript());
}

#[test]
fn a_crash_between_receiving_and_installing_restarts_from_the_snapshot() {
    let mut rig = behind_the_trim_point(on_request());
    rig.hold_disk(3);
    rig.pass(2_000);
    assert_eq!(rig.snapshot(3), Slot(12), "the snapshot is complete");
    rig.crash(3);
    assert!(rig.disk(3).hard.chosen < Slot(12), "the log has not recorded the snapshot");
    rig.release_disk(3);
    rig.restart(3);
    assert_eq!((rig.status(3).chosen, rig.applied(3).len()), (Slot(12), 12));
    rig.pass(500);
    assert_eq!(rig.disk(3).trimmed, Slot(12));
    write(&mut rig, 1, 2);
    rig.pass(500);
    assert!(in_sync(&rig, 3, 1));
}

#[test]
fn a_snapshot_that_the_log_has_overtaken_is_not_installed() {
    // n1 offers a snapshot while n2 is unreachable. Then n2's entries arrive while n3 is still verifying the
    // snapshot.
    let mut rig = led_by(1, 3, on_request());
    rig.isolate(3);
    write(&mut rig, 1, 10);
    rig.pass(200);
    take_snapshot(&mut rig, 1);
    rig.take(|_| true);
    rig.heal();
    rig.cut(2, 3);
    rig.hold_snapshots(3);
    rig.pass(3_000);
    assert_eq!(rig.status(3).fetch.map(|fetch| fetch.upto), Some(Slot(10)));
    rig.heal();
    write(&mut rig, 1, 2);
    let message = Message::Learn { from: Slot(1), upto: Slot(12) };
    rig.deliver(Packet { from: 3, to: 2, message });
    rig.pass(500);
    assert_eq!(rig.status(3).chosen, Slot(12));
    rig.release_snapshots(3);
    rig.pass(500);
    assert_eq!((rig.status(3).chosen, rig.status(3).fetch), (Slot(12), None));
    assert!(in_sync(&rig, 3, 1));
}

#[test]
#[ignore = "slow"]
fn a_lagging_node_catches_up_under_full_load_despite_frequent_snapshots() {
    let config = Config {
        snapshot_entries: 10,
        keep_entries: 5,
        keep_bytes: 1 << 20,
        max_laggard_entries: 5_000,
        max_window_entries: 64,
        ..on_request()
    };
    let mut rig = led_by(1, 3, config);
    rig.isolate(3);
    for _ in 0..100 {
        rig.propose(1, b"x");
        rig.pass(1);
    }
    rig.pass_for(&[1, 2, 3], 600);
    rig.heal();
    // Delay each snapshot message long enough for several more snapshots to be taken.
    let of_snapshots = |packet: &Packet| {
        is_chunk(packet) || matches!(packet.message, Message::FetchSnapshot { .. } | Message::Trimmed { .. })
    };
    for round in 0..2_000 {
        rig.propose(1, b"x");
        rig.pass_for_where(&[1, 2, 3], 1, |packet| !of_snapshots(packet));
        if round % 25 == 0 {
            for packet in rig.take(of_snapshots) {
                rig.deliver(packet);
            }
        }
    }
    let chosen = rig.status(1).chosen;
    let laggard = rig.status(3).chosen;
    assert!(chosen.since(laggard) < 100, "{laggard} of {chosen}: {:?}", rig.status(3));
}

#[test]
fn local_proposals_covered_by_a_snapshot_are_unknown_and_applied_once() {
    let mut rig = led_by(1, 3, on_request());
    let token = rig.propose(3, b"from n3");
    rig.settle_where(|packet| matches!(packet.message, Message::Forward { .. }));
    rig.isolate(3);
    rig.settle();
    rig.pass(200);
    assert!(rig.applied(1).contains(&"from n3"));
    take_snapshot(&mut rig, 1);
    take_snapshot(&mut rig, 2);
    assert_eq!(rig.ending(token), None);
    rig.heal();
    rig.pass(3_000);
    assert_eq!(rig.ending(token), Some(Ending::Unknown), "{}", rig.transcript());
    let next = rig.propose(3, b"next");
    rig.pass(500);
    assert!(matches!(rig.ending(next), Some(Ending::Applied(_))));
    assert_eq!(rig.applied(3), ["from n3", "next"]);
}

#[test]
fn a_fetch_reaches_the_leader_if_every_follower_offers_a_snapshot_but_sends_none() {
    let mut rig = led_by(1, 5, on_request());
    rig.isolate(5);
    write(&mut rig, 1, 10);
    rig.pass(200);
    (1..=4).for_each(|node| _ = take_snapshot(&mut rig, node));
    rig.take(|_| true);
    rig.heal();
    rig.pass_for_where(&[1, 2, 3, 4, 5], 20_000, |packet| !is_chunk(packet) || packet.from == 1);
    assert!(in_sync(&rig, 5, 1) && rig.snapshot(5) > Slot::ZERO);
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_if_its_quorum_waits_for_a_snapshot() {
    let mut rig = behind_the_trim_point(on_request());
    for node in [1, 2] {
        rig.slow_down_reads(node, std::time::Duration::from_hours(1));
    }
    rig.hold_disk(1);
    let command = rig.propose(2, b"needs n3");
    rig.pass(1_500);
    assert_eq!((rig.leader(), rig.ending(command)), (Some(1), None), "n3 cannot vote in this ballot");
    rig.pass(3_000);
    assert_eq!(rig.leader(), Some(2));
    assert!(matches!(rig.ending(command), Some(Ending::Applied(_))));
}

#[test]
fn a_leader_of_five_whose_disk_hangs_is_replaced_while_two_voters_wait_for_a_snapshot() {
    for witness in [None, Some(3)] {
        let mut rig = Rig::with(5, on_request());
        witness.into_iter().for_each(|node| rig.make_witness(node));
        rig.elect(1);
        write(&mut rig, 1, 2);
        (4..=5).for_each(|node| rig.isolate(node));
        write(&mut rig, 1, 10);
        rig.pass(200);
        for node in (1..=3).filter(|node| witness != Some(*node)) {
            take_snapshot(&mut rig, node);
            rig.slow_down_reads(node, std::time::Duration::from_hours(1));
        }
        rig.take(|_| true);
        rig.heal();
        rig.hold_disk(1);
        let command = rig.propose(2, b"needs n4 or n5");
        rig.pass(900);
        assert!(
            witness.is_some() || rig.ending(command).is_none(),
            "only a witness has retained the entries"
        );
        rig.pass(5_000);
        assert!(matches!(rig.leader(), Some(2..=5)), "{witness:?}");
        assert!(matches!(rig.ending(command), Some(Ending::Applied(_))), "{}", rig.transcript());
    }
}
