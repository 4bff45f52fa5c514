use super::*;

#[test]
fn a_log_is_trimmed_only_up_to_a_durable_snapshot() {
    let mut rig = led_by(1, 3, on_request());
    write(&mut rig, 1, 10);
    rig.hold_snapshots(1);
    take_snapshot(&mut rig, 1);
    write(&mut rig, 1, 2);
    rig.pass(500);
    assert_eq!(rig.status(1).trimmed, Slot::ZERO, "the snapshot is not durable yet");
    rig.release_snapshots(1);
    write(&mut rig, 1, 1);
    assert_eq!(rig.disk(1).trimmed, Slot(10), "the snapshot covers slot 10");
    assert_eq!(rig.disk(1).entries.keys().next(), Some(&Slot(11)));
}

#[test]
fn snapshots_are_taken_by_count_and_by_bytes() {
    let by_count = Config { snapshot_entries: 5, ..on_request() };
    let by_bytes = Config { snapshot_bytes: 900, ..on_request() };
    for (config, expected) in [(by_count, 10), (by_bytes, 8)] {
        let mut rig = led_by(1, 1, config);
        write(&mut rig, 1, 11);
        assert_eq!(rig.snapshot(1), Slot(expected));
    }
}

#[test]
fn the_next_snapshot_waits_for_the_minimum_gap_unless_it_is_requested() {
    let mut rig = led_by(1, 1, Config { snapshot_entries: 5, ..on_request() });
    rig.step(1, Input::SnapshotGap(900));
    write(&mut rig, 1, 7);
    assert_eq!(rig.snapshot(1), Slot::ZERO);
    write(&mut rig, 1, 2);
    assert_eq!(rig.snapshot(1), Slot(8), "900 bytes");
    write(&mut rig, 1, 3);
    assert_eq!(take_snapshot(&mut rig, 1), Slot(12));
}

#[test]
fn a_failed_snapshot_is_retried_later() {
    let config = Config { snapshot_entries: 5, ..on_request() };
    let mut rig = led_by(1, 1, config);
    rig.hold_snapshots(1);
    write(&mut rig, 1, 6);
    rig.step(1, Input::SnapshotFailed { upto: Slot(5) });
    write(&mut rig, 1, 3);
    rig.release_snapshots(1);
    write(&mut rig, 1, 1);
    assert_eq!(rig.snapshot(1), Slot(10));
}

#[test]
fn a_tail_of_entries_or_of_bytes_is_kept() {
    for (keep_entries, keep_bytes, kept) in [(4, 1 << 20, 4), (1_000, 500, 4)] {
        let config = Config { keep_entries, keep_bytes, ..on_request() };
        let mut rig = led_by(1, 1, config);
        write(&mut rig, 1, 20);
        take_snapshot(&mut rig, 1);
        let trimmed = rig.status(1).trimmed.0;
        assert!((20 - kept - 2..=20 - kept).contains(&trimmed), "trimmed {trimmed}");
    }
}

#[test]
fn trimming_waits_for_a_lagging_peer_unless_it_is_far_behind_or_down() {
    let from_log = |packet: &Packet| {
        let log = matches!(packet.message, Message::Accept { .. } | Message::Learned { .. });
        !log || packet.to != 3
    };
    for (max_laggard_entries, alive, trimmed) in [(100, true, 2), (5, true, 12), (100, false, 12)] {
        let config = Config { max_laggard_entries, ..on_request() };
        let mut rig = led_by(1, 3, config);
        write(&mut rig, 1, 2);
        rig.pass(200);
        if !alive {
            rig.crash(3);
        }
        for _ in 0..10 {
            rig.propose(1, b"x");
            rig.settle_where(from_log);
        }
        rig.pass_for_where(&[1, 2, 3], 2_500, from_log);
        rig.step(1, Input::TakeSnapshot);
        assert_eq!(rig.status(1).trimmed, Slot(trimmed), "{max_laggard_entries} {alive}");
        rig.pass(1_000);
        assert_eq!(rig.status(1).trimmed, Slot(12), "the peer has caught up or is no longer waited for");
    }
}

#[test]
fn trimming_can_be_paused_and_resumed() {
    let mut rig = led_by(1, 1, on_request());
    rig.step(1, Input::PauseTrimming(true));
    write(&mut rig, 1, 5);
    assert_eq!(take_snapshot(&mut rig, 1), Slot(5));
    rig.pass(500);
    assert_eq!(rig.status(1).trimmed, Slot::ZERO);
    rig.step(1, Input::PauseTrimming(false));
    assert_eq!(rig.status(1).trimmed, Slot(5));
}

#[test]
fn a_restart_from_snapshot_and_tail_restores_the_same_state() {
    let mut rig = led_by(1, 3, on_request());
    rig.propose(2, b"forwarded");
    let forwards = rig.take(|packet| matches!(packet.message, Message::Forward { .. }));
    for packet in &forwards {
        rig.deliver(packet.clone());
    }
    write(&mut rig, 1, 5);
    take_snapshot(&mut rig, 1);
    write(&mut rig, 1, 3);
    rig.pass(300);
    let before: Vec<String> = rig.applied(2).into_iter().map(String::from).collect();
    for node in 1..=3 {
        rig.crash(node);
    }
    for node in 1..=3 {
        rig.restart(node);
    }
    rig.elect(1);
    // The duplicate filter was restored from the snapshot.
    for packet in forwards {
        rig.deliver(packet);
    }
    rig.pass(2_000);
    assert_eq!(rig.applied(1), before);
    assert!(in_sync(&rig, 1, 2), "n2 has replayed the whole log");
}

#[test]
fn without_a_snapshot_store_nothing_is_snapshotted_or_trimmed() {
    let config = Config { snapshots: false, snapshot_entries: 1, ..on_request() };
    let mut rig = led_by(1, 1, config);
    write(&mut rig, 1, 5);
    assert_eq!((take_snapshot(&mut rig, 1), rig.status(1).trimmed), (Slot::ZERO, Slot::ZERO));
}
