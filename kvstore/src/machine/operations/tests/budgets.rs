//! No command keeps a replica busy for long or fills it, and each costs the same on all replicas.

use proptest::prelude::*;

use super::Replica;
use crate::{
    machine::{Kept, Kind, Level, State},
    resp::write,
    shards::Shards,
};

fn megabytes(count: usize) -> String {
    "x".repeat(count << 20)
}

#[test]
fn a_short_command_that_goes_over_a_large_member_again_and_again_is_refused() {
    let mut replica = Replica::new();
    for begin in ["HSET h g 1 f", "ZADD z 1", "XADD s 1 f"] {
        replica.ask(&format!("{begin} {}", megabytes(1)));
    }
    replica.check(&[("XGROUP CREATE s new 0", "+OK"), ("XGROUP CREATE s old 0", "+OK")]);
    replica.ask("XREADGROUP GROUP old c STREAMS s >");
    let before = replica.machine.state().space.digest();
    let often = |word: &str| [word; 300].join(" ");
    for line in [
        format!("HEXPIRE h 100 FIELDS 300 {}", often("f")),
        format!("ZUNIONSTORE d 300 {}", often("z")),
        format!("ZINTERSTORE d 300 {}", often("z")),
        format!("XREADGROUP GROUP old c STREAMS {} {}", often("s"), often("0")),
        format!("XREADGROUP GROUP new c STREAMS s {} > {}", often("s"), often("0")),
    ] {
        assert!(replica.ask(&line).starts_with("-ERR so many bytes take too long"), "{line}");
    }
    for call in
        ["'COPY','z',i", "'EXPIRE','z',i", "'ZRANGESTORE',i,'z',0,0", "'HEXPIRE','h',i,'FIELDS',1,'f'"]
    {
        let reply =
            replica.call(&[b"EVAL", format!("for i=1,300 do redis.call({call}) end").as_bytes(), b"0"]);
        assert!(reply.starts_with(b"-"), "{call}");
    }
    assert_eq!(replica.machine.state().space.digest(), before);
}

#[test]
fn a_sorted_set_that_takes_too_long_is_refused_before_it_is_made() {
    let (mut state, member) = (State::default(), megabytes(1));
    state.level = Level::NEWEST;
    state.start(None);
    let members = std::iter::repeat_n((member.as_bytes(), 1.0), 300);
    let taken = allocation_counter::measure(|| assert!(state.new_ranking(300, members).is_err()));
    assert!(taken.bytes_total < 1 << 10, "{taken:?}");
}

#[test]
fn a_dump_pays_for_each_copy_of_a_consumer_s_name() {
    let mut replica = Replica::new();
    (0..300).for_each(|_| _ = replica.ask("XADD s * f v"));
    replica.ask("XGROUP CREATE s g 0");
    replica.ask(&format!("XREADGROUP GROUP g {} STREAMS s >", megabytes(1)));
    assert!(replica.ask("DUMP s").starts_with("-ERR so many bytes take too long"));
}

/// Else a long script ends on one of them and is taken back on the other.
#[test]
fn a_write_to_a_list_that_has_shrunk_costs_the_same_on_a_restored_replica() {
    let mut replica = Replica::new();
    (0..100).for_each(|number| _ = replica.ask(&format!("RPUSH l {number:050}")));
    replica.ask("LTRIM l 35 90");
    let [restored, original] = [replica.restored(), replica].map(|mut replica| {
        replica.check(&[("LSET l 0 x", "+OK")]);
        replica.machine.state().steps()
    });
    assert_eq!(restored, original);
}

#[test]
fn level_2_does_not_count_the_bytes_of_members_as_older_nodes_do_not() {
    let steps = |level, member: &str| {
        let mut replica = Replica::at(Level(level));
        replica.check(&[(&format!("ZADD z 1 {member}"), ":1"), ("ZUNIONSTORE d 2 z z", ":1")]);
        replica.machine.state().steps()
    };
    assert_eq!(steps(2, &megabytes(1)), steps(2, "x"));
    assert!(steps(3, &megabytes(1)) < steps(3, "x"));
}

#[test]
fn an_entry_that_is_longer_than_any_value_comes_back_from_a_snapshot() {
    let (mut replica, value) = (Replica::new(), megabytes(9));
    let field: [&[u8]; 2] = [b"f", value.as_bytes()];
    let mut add = |fields| replica.call(&[vec![&b"XADD"[..], b"s", b"*"], field.repeat(fields)].concat());
    assert!(add(2).starts_with(b"$"));
    assert!(add(4).starts_with(b"-ERR an entry of a stream has at most"));
    assert_eq!(replica.restored().machine.state().digest(), replica.machine.state().digest());
}

#[test]
fn a_backup_may_hold_longer_commands_than_clients_send_and_keys_that_have_just_expired() {
    let mut state = State::beginning(Shards::default(), 100, 1);
    let mut put_back = |kind, deadline, words: &[&[u8]]| {
        let mut value = bytes::BytesMut::new();
        write::command(&mut value, words);
        state
            .put_back(&Kept { kind, database: 0, revision: 1, deadline, key: words[1], value: &value })
            .unwrap();
    };
    put_back(Kind::List, None, &[b"RPUSH", b"l", b"first", megabytes(16).as_bytes()]);
    put_back(Kind::Stream, Some(99), &[b"XADD", b"s", b"1", b"f", b"v"]);
    put_back(Kind::Stream, Some(99), &[b"XSETID", b"s", b"1"]);
    assert_eq!(state.records().map(|(_, record)| record.key()).collect::<Vec<_>>(), [b"l"]);
}

proptest! {
    #[test]
    fn spans_within_spans_take_back_exactly_their_own_writes(steps in prop::collection::vec((0..9, 0..3_u8), 0..80)) {
        let (mut state, mut open) = (State::default(), Vec::new());
        for ((step, key), deadline) in steps.into_iter().zip(1..) {
            match step {
                0 | 1 => open.push((state.begin(), (state.space.digest(), state.first_due()))),
                2 => open.pop().into_iter().for_each(|(span, _)| state.keep(&span)),
                3 => if let Some((span, before)) = open.pop() {
                    state.undo(&span);
                    prop_assert_eq!((state.space.digest(), state.first_due()), before);
                },
                4 => _ = state.space.remove(&[key]),
                5 if key == 0 => state.flush(),
                6 => _ = state.change(&[key], Kind::Set, |tables| Ok(tables.set_member(&[deadline as u8], &[]))),
                _ => state.space.set_until(&[key], b"value", Some(deadline)),
            }
        }
    }
}
