//! Expiry times while the group's clock differs from the date.

use crate::{
    op,
    testing::{Replica, encoded},
};

/// The date is 1,000 s, and the clock is two hours ahead.
fn ahead() -> Replica {
    let mut replica = Replica { now: 8_200_000, ..Replica::new() };
    replica.check(&[("SET k 1", "+OK"), ("HSET h f 1", ":1")]);
    replica.apply(encoded(op::SET_CLOCK_LEAD, &["7200000"]));
    replica.restored()
}

#[test]
fn every_way_to_set_a_ttl_gives_the_same_duration_and_date() {
    for line in [
        "SET k 1 EX 60",
        "SET k 1 EXAT 1060",
        "SET k 1 PXAT 1060000",
        "GETEX k EXAT 1060",
        "MSETEX 1 k 1 EXAT 1060",
        "INCREX k EXAT 1060",
        "EXPIREAT k 1060",
        "PEXPIREAT k 1060000",
        "EVAL return(redis.call('expireat','k',redis.call('time')[1]+60)) 1 k",
        "EVAL return(redis.call('restore','k',1060000,redis.call('dump','k'),'replace','absttl')) 1 k",
    ] {
        let mut replica = ahead();
        let reply = replica.ask(line);
        assert_eq!(
            ["TTL k", "EXPIRETIME k", "PEXPIRETIME k"].map(|ask| replica.ask(ask)),
            [":60", ":1060", ":1060000"],
            "{line}: {reply}"
        );
    }
}

#[test]
fn so_does_every_way_to_set_that_of_a_field() {
    for line in [
        "HEXPIRE h 60 FIELDS 1 f",
        "HEXPIREAT h 1060 FIELDS 1 f",
        "HSETEX h PXAT 1060000 FIELDS 1 f 1",
        "HGETEX h EXAT 1060 FIELDS 1 f",
    ] {
        let mut replica = ahead();
        replica.ask(line);
        replica.check(&[
            ("EVAL return(redis.call('restore','h',0,redis.call('dump','h'),'replace')) 1 h", "+OK"),
            ("HTTL h FIELDS 1 f", "*1 :60"),
            ("HEXPIRETIME h FIELDS 1 f", "*1 :1060"),
            ("HPEXPIRETIME h FIELDS 1 f", "*1 :1060000"),
        ]);
    }
}

#[test]
fn a_date_in_the_past_still_deletes_the_key() {
    ahead().check(&[("EXPIREAT k 999", ":1"), ("EXISTS k", ":0")]);
}

/// The clock is at 1,000 s, and the date two hours later. `old` and `long` were set before it jumped.
fn behind() -> Replica {
    let mut replica = Replica::new();
    replica.check(&[("SET old 1 EX 3600", "+OK"), ("SET long 1 EX 10000", "+OK")]);
    replica.apply(replica.encode(&op::SET_CLOCK_OFFSET, &[b"-7200000"]));
    replica
}

#[test]
fn a_step_counts_only_for_the_keys_that_were_not_written_while_it_was_pending() {
    let mut replica = behind();
    replica.check(&[
        ("SET relative 1 EX 60", "+OK"),
        ("SET absolute 1 EXAT 8260", "+OK"),
        ("SET past 1 EXAT 1", "+OK"),
        ("HSETEX hash EX 60 FIELDS 1 field 1", ":1"),
        ("EXPIRE hash 90", ":1"),
    ]);
    let revision = replica.ask("KV.REV hash");
    let unchanged = [
        ("TTL relative", ":60"),
        ("EXPIRETIME absolute", ":8260"),
        ("HTTL hash FIELDS 1 field", "*1 :60"),
        ("TTL hash", ":90"),
        ("EXISTS past", ":0"),
        ("KV.REV hash", &revision),
    ];
    replica.check(&unchanged);
    let mut replica = replica.restored();
    replica.now += 7_200_000;
    // A read cannot take the step.
    replica.check(&unchanged);
    replica.apply(replica.encode(&op::SET_CLOCK_OFFSET, &[b"0"]));
    replica.check(&unchanged);
    replica.check(&[("EXISTS old", ":0"), ("TTL long", ":2800")]);
    replica.now += 61_000;
    replica.apply(replica.encode(&op::TICK, &[]));
    replica.check(&[("DBSIZE", ":1"), ("EXISTS long", ":1")]);
}

#[test]
fn a_lag_that_ends_without_a_step_changes_no_ttl() {
    let mut replica = behind();
    replica.check(&[("SET new 1 EX 60", "+OK")]);
    replica.now += 5_000;
    replica.apply(replica.encode(&op::SET_CLOCK_OFFSET, &[b"0"]));
    replica.check(&[("TTL new", ":55"), ("TTL old", ":3595")]);
}

#[test]
fn a_read_with_a_timestamp_misses_what_is_overdue_also_in_a_copy_of_the_state() {
    let mut replica = Replica::new();
    replica.check(&[("SET key 1 PX 1000", "+OK"), ("HSETEX hash PX 1000 FIELDS 1 field 1", ":1")]);
    let machine = crate::Machine::with_store(replica.machine.store().clone(), paxos::Slot(9));
    let copy = Replica { machine, ..replica };
    for mut replica in [replica, copy] {
        replica.now += 1_499;
        replica.check(&[("EXISTS key", ":1"), ("HLEN hash", ":1")]);
        replica.now += 1;
        replica.check(&[("EXISTS key", ":0"), ("HLEN hash", ":0")]);
    }
}
