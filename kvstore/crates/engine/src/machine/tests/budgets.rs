//! The time and memory of a command are bounded, and it costs the same on all replicas.

use kvstore_resp::write;
use proptest::prelude::*;

use crate::{
    BackupRecord, ClusterVersion, Kind, Shards, Store,
    commands::common::build_zset,
    restore_record,
    testing::{Replica, context, new_store},
};

fn megabytes(count: usize) -> String {
    "x".repeat(count << 20)
}

#[test]
fn a_short_command_that_processes_a_large_member_repeatedly_is_rejected() {
    for (version, repetitions) in [(3, 300), (4, 20_000)] {
        let mut replica = Replica::at(ClusterVersion(version));
        for begin in ["HSET h g 1 f", "ZADD z 1", "XADD s 1 f"] {
            replica.ask(&format!("{begin} {}", megabytes(1)));
        }
        replica.check(&[("XGROUP CREATE s new 0", "+OK"), ("XGROUP CREATE s old 0", "+OK")]);
        replica.ask("XREADGROUP GROUP old c STREAMS s >");
        let before = replica.machine.store().space.digest();
        let often = |word: &str| vec![word; repetitions].join(" ");
        for line in [
            format!("HEXPIRE h 100 FIELDS {repetitions} {}", often("f")),
            format!("ZUNIONSTORE d {repetitions} {}", often("z")),
            format!("ZINTERSTORE d {repetitions} {}", often("z")),
            format!("XREADGROUP GROUP old c STREAMS {} {}", often("s"), often("0")),
            format!("XREADGROUP GROUP new c STREAMS s {} > {}", often("s"), often("0")),
        ] {
            assert!(replica.ask(&line).starts_with("-ERR so many bytes take too long"), "{line}");
        }
        assert_eq!(replica.machine.store().space.digest(), before);
    }
}

#[test]
#[ignore = "slow"]
fn a_script_pays_for_the_large_members_that_it_copies() {
    let mut replica = Replica::at(ClusterVersion::V3);
    for begin in ["HSET h g 1 f", "ZADD z 1"] {
        replica.ask(&format!("{begin} {}", megabytes(1)));
    }
    let before = replica.machine.store().space.digest();
    for call in
        ["'COPY','z',i", "'EXPIRE','z',i", "'ZRANGESTORE',i,'z',0,0", "'HEXPIRE','h',i,'FIELDS',1,'f'"]
    {
        let reply =
            replica.call(&[b"EVAL", format!("for i=1,300 do redis.call({call}) end").as_bytes(), b"0"]);
        assert!(reply.starts_with(b"-"), "{call}");
    }
    assert_eq!(replica.machine.store().space.digest(), before);
}

#[test]
fn a_sorted_set_that_exceeds_the_budget_is_rejected_before_it_is_built() {
    let mut store = new_store();
    let member = megabytes(1);
    let ctx = context(&mut store);
    let members = std::iter::repeat_n((member.as_bytes(), 1.0), 20_000);
    let taken = allocation_counter::measure(|| assert!(build_zset(&ctx, 20_000, members).is_err()));
    assert!(taken.bytes_total < 1 << 10, "{taken:?}");
}

#[test]
fn a_dump_pays_for_each_copy_of_a_consumer_s_name() {
    let mut replica = Replica::at(ClusterVersion::V3);
    (0..300).for_each(|_| _ = replica.ask("XADD s * f v"));
    replica.ask("XGROUP CREATE s g 0");
    replica.ask(&format!("XREADGROUP GROUP g {} STREAMS s >", megabytes(1)));
    assert!(replica.ask("DUMP s").starts_with("-ERR so many bytes take too long"));
}

/// If the costs differed, a long script could finish on one replica and be rolled back on the other.
#[test]
fn a_write_to_a_list_that_has_shrunk_costs_the_same_on_a_restored_replica() {
    let mut replica = Replica::new();
    (0..100).for_each(|number| _ = replica.ask(&format!("RPUSH l {number:050}")));
    replica.ask("LTRIM l 35 90");
    let [restored, original] = [replica.restored(), replica].map(|replica| replica.cost_of("LSET l 0 x"));
    assert_eq!(restored, original);
}

#[test]
fn cluster_version_2_does_not_charge_for_the_bytes_of_members() {
    let steps = |version, member: &str| {
        let mut replica = Replica::at(ClusterVersion(version));
        replica.check(&[(&format!("ZADD z 1 {member}"), ":1")]);
        replica.cost_of("ZUNIONSTORE d 2 z z")
    };
    assert_eq!(steps(2, &megabytes(1)), steps(2, "x"));
    assert!(steps(3, &megabytes(1)) > steps(3, "x"));
}

#[test]
fn a_stream_entry_that_exceeds_the_value_size_survives_a_snapshot() {
    let mut replica = Replica::new();
    let value = megabytes(9);
    let field: [&[u8]; 2] = [b"f", value.as_bytes()];
    let mut add = |fields| replica.call(&[vec![&b"XADD"[..], b"s", b"*"], field.repeat(fields)].concat());
    assert!(add(2).starts_with(b"$"));
    assert!(add(4).starts_with(b"-ERR an entry of a stream has at most"));
    assert_eq!(replica.restored().machine.store().digest(), replica.machine.store().digest());
}

#[test]
fn a_backup_may_hold_longer_commands_than_clients_send_and_keys_that_have_just_expired() {
    let mut store = Store::for_restore(Shards::default(), 100, 1);
    let mut restore = |kind, expires_at, words: &[&[u8]]| {
        let mut value = bytes::BytesMut::new();
        write::command(&mut value, words);
        restore_record(
            &mut store,
            &BackupRecord {
                kind,
                is_continuation: false,
                database: 0,
                revision: 1,
                expires_at,
                stream_time: 0,
                key: words[1],
                value: &value,
            },
        )
        .unwrap();
    };
    restore(Kind::List, None, &[b"RPUSH", b"l", b"first", megabytes(16).as_bytes()]);
    restore(Kind::Stream, Some(99), &[b"XADD", b"s", b"1", b"f", b"v"]);
    restore(Kind::Stream, Some(99), &[b"XSETID", b"s", b"1"]);
    assert_eq!(store.records().map(|(_, record)| record.key()).collect::<Vec<_>>(), [b"l"]);
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(256))]

    #[test]
    fn nested_savepoints_roll_back_exactly_their_own_writes(steps in prop::collection::vec((0..9, 0..3_u8), 0..80)) {
        let (mut store, mut open) = (Store::default(), Vec::new());
        for ((step, key), expires_at) in steps.into_iter().zip(1..) {
            match step {
                0 | 1 => open.push((store.begin(), (store.space.digest(), store.next_expiry()))),
                2 => open.pop().into_iter().for_each(|(savepoint, _)| store.commit(savepoint)),
                3 => if let Some((savepoint, before)) = open.pop() {
                    store.rollback(savepoint);
                    prop_assert_eq!((store.space.digest(), store.next_expiry()), before);
                },
                4 => _ = store.space.remove(&[key]),
                5 if key == 0 => store.space.clear(),
                6 => _ = context(&mut store).update_set(&[key], |set| set.insert(&[expires_at as u8])),
                _ => store.space.set_with_expiry(&[key], b"value", Some(expires_at)),
            }
        }
    }
}
