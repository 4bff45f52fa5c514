use super::*;

#[test]
fn a_cancelled_proposal_keeps_its_slot() {
    let mut rig = led_by(1, 3);
    rig.isolate(1);
    let first = rig.propose(1, b"first");
    rig.step(1, Input::Cancel { token: first });
    rig.propose(1, b"second");
    assert_eq!(rig.ending(first), Some(Ending::Unknown), "it may be chosen later");
    rig.heal();
    rig.pass(3_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node), ["first", "second"], "node {node}");
    }
}

#[test]
fn late_acks_of_an_old_ballot_are_ignored() {
    // n2 accepts two slots at n1's first ballot. n1 loses them in a crash, and n2's acks are delayed.
    let mut rig = led_by(1, 3);
    rig.hold_disk(1);
    rig.isolate(3);
    rig.propose(1, b"old 1");
    rig.propose(1, b"old 2");
    rig.settle_where(|packet| !is_accepted(packet));
    let late = rig.take(is_accepted);
    assert!(!late.is_empty());
    rig.crash(1);
    rig.release_disk(1);
    rig.restart(1);
    // The others continue without n2. Then n1 leads again and proposes for slot 2, but its accepts are lost.
    rig.heal();
    rig.isolate(2);
    rig.elect(3);
    rig.propose(3, b"new 1");
    rig.settle();
    rig.pass_for(&[3], 200);
    rig.crash(3);
    rig.restart(3);
    rig.elect(1);
    rig.heal();
    let token = rig.propose(1, b"new 2");
    rig.take(is_accept);
    for packet in late {
        rig.deliver(packet);
    }
    assert_eq!(rig.ending(token), None, "only n1 has accepted it");
    rig.pass(3_000);
    assert!(happened(&rig, token));
}

#[test]
fn a_later_commit_index_does_not_make_a_stale_local_value_chosen() {
    // n2 holds a value for slot 1 that was never chosen. A later leader has chosen a different one.
    let mut rig = led_by(1, 5);
    for node in [3, 4, 5] {
        rig.cut(1, node);
        rig.cut(2, node);
    }
    rig.propose(1, b"never chosen");
    rig.settle();
    rig.crash(1);
    rig.elect(3);
    rig.propose(3, b"x");
    rig.propose(3, b"y");
    rig.settle();
    rig.heal();
    rig.pass(2_000);
    assert_eq!(rig.applied(2), ["x", "y"]);
}

#[test]
fn a_promise_in_several_chunks_loses_no_entry() {
    for lost_chunk in [None, Some(0), Some(1), Some(3)] {
        let config = Config { max_message_bytes: 100, ..Config::default() };
        let mut rig = Rig::with(3, config);
        rig.elect(1);
        rig.hold_disk(1);
        rig.isolate(3);
        for command in [b"a", b"b", b"c", b"d"] {
            rig.propose(1, command);
        }
        rig.settle();
        assert_eq!(rig.disk(2).entries.len(), 4);
        rig.heal();
        rig.isolate(1);
        let mut chunks = 0;
        while rig.status(3).phase != Phase::Leader {
            rig.pass_for_where(&[3], 1, |packet| !is_promise(packet));
            for packet in rig.take(is_promise) {
                if lost_chunk != Some(chunks) {
                    rig.deliver(packet);
                }
                chunks += 1;
            }
        }
        assert!(chunks >= 4);
        rig.pass(1_000);
        assert_eq!(rig.applied(3), ["a", "b", "c", "d"], "lost chunk: {lost_chunk:?}");
    }
}

#[test]
fn an_accept_for_an_already_chosen_slot_is_acknowledged() {
    let mut rig = led_by(1, 3);
    rig.propose(1, b"a");
    let accepts = rig.take(is_accept);
    for packet in &accepts {
        rig.deliver(packet.clone());
    }
    rig.pass(500);
    assert_eq!(rig.status(2).chosen, Slot(1));
    rig.deliver(accepts[0].clone());
    assert_eq!(
        rig.take(is_accepted).len(),
        1,
        "otherwise the leader would wait indefinitely: {}",
        rig.transcript()
    );
}

#[test]
fn pipelined_slots_lost_out_of_order_are_retransmitted() {
    let mut rig = led_by(1, 3);
    let tokens = [b"a", b"b", b"c", b"d", b"e"].map(|command| rig.propose(1, command));
    let lost = |packet: &Packet| matches!(packet.message, Message::Accept { first: Slot(2 | 4), .. });
    assert_eq!(rig.take(lost).len(), 4);
    rig.pass(1_000);
    assert!(tokens.into_iter().all(|token| happened(&rig, token)));
    assert_eq!(rig.applied(3), ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_hole_is_filled_and_later_entries_are_kept() {
    // n2's command in slot 2 survives only on n3. The entry in slot 1 is lost with n1.
    let mut rig = led_by(1, 3);
    rig.hold_disk(1);
    rig.propose(1, b"lost");
    rig.take(is_accept);
    let kept = rig.propose(2, b"kept");
    rig.settle_where(|packet| !is_accept(packet) || packet.to == 3);
    rig.crash(1);
    rig.take(|_| true);
    assert_eq!(rig.disk(3).entries.keys().copied().collect::<Vec<_>>(), [Slot(2)]);
    rig.elect(2);
    rig.pass(1_000);
    assert!(happened(&rig, kept));
    assert_eq!(rig.applied(3), ["kept"]);
    assert_eq!(rig.chosen(), Slot(2));
}

#[test]
fn duplicated_and_very_late_messages_have_no_effect() {
    let mut rig = led_by(1, 3);
    for command in [b"a", b"b", b"c"] {
        rig.propose(1, command);
    }
    let mut old = rig.take(|_| true);
    for packet in old.clone() {
        rig.deliver(packet);
    }
    old.extend(rig.take(|_| true));
    for packet in old.clone() {
        rig.deliver(packet);
    }
    rig.settle();
    rig.crash(1);
    rig.elect(2);
    rig.restart(1);
    rig.propose(2, b"d");
    for packet in old {
        rig.deliver(packet);
    }
    rig.pass(3_000);
    for node in 1..=3 {
        assert_eq!(rig.applied(node), ["a", "b", "c", "d"], "node {node}");
    }
}
