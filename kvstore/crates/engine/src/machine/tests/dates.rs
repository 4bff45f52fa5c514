//! Expiry times while the group's clock differs from the date.

use crate::{
    ClusterVersion, op,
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
fn behind(version: ClusterVersion) -> Replica {
    let mut replica = Replica::at(version);
    replica.check(&[("SET old 1 EX 3600", "+OK"), ("SET long 1 EX 10000", "+OK")]);
    set_clock(&mut replica, "-7200000", "0");
    replica
}

/// Logs an offset as a node of the replica's cluster version does.
fn set_clock(replica: &mut Replica, offset: &str, is_step: &str) {
    if replica.machine.store().version() < op::SET_CLOCK.since {
        replica.apply(replica.encode(&op::SET_CLOCK_OFFSET, &[offset.as_bytes()]));
    } else {
        replica.apply(encoded(op::SET_CLOCK, &[&replica.now.to_string(), offset, is_step]));
    }
}

#[test]
fn a_step_counts_only_for_the_keys_that_were_not_written_while_it_was_pending() {
    [ClusterVersion::V8, ClusterVersion::NEWEST].into_iter().for_each(take_step);
}

fn take_step(version: ClusterVersion) {
    let mut replica = behind(version);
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
    if version == ClusterVersion::V8 {
        // A read cannot take the step.
        replica.check(&unchanged);
    }
    // Several nodes may log it.
    set_clock(&mut replica, "0", "1");
    set_clock(&mut replica, "0", "1");
    replica.check(&unchanged);
    replica.check(&[("EXISTS old", ":0"), ("TTL long", ":2800")]);
    replica.now += 61_000;
    replica.apply(replica.encode(&op::TICK, &[]));
    replica.check(&[("DBSIZE", ":1"), ("EXISTS long", ":1")]);
}

#[test]
fn a_lag_that_ends_without_a_step_changes_no_ttl() {
    for version in [ClusterVersion::V8, ClusterVersion::NEWEST] {
        let mut replica = behind(version);
        replica.check(&[("SET new 1 EX 60", "+OK")]);
        replica.now += 5_000;
        set_clock(&mut replica, "0", "0");
        replica.check(&[("TTL new", ":55"), ("TTL old", ":3595")]);
    }
}

#[test]
fn a_pause_that_is_longer_than_the_lag_is_no_step() {
    let mut replica = Replica::new();
    set_clock(&mut replica, "-1000", "0");
    replica.check(&[("SET new 1 EX 60", "+OK")]);
    for left in [":50", ":40"] {
        replica.now += 10_000;
        replica.check(&[("TTL new", left), ("SET other 1 EX 1", "+OK"), ("TTL new", left)]);
    }
}

#[test]
fn an_offset_from_before_a_step_does_not_bring_the_lag_back() {
    let mut replica = behind(ClusterVersion::NEWEST);
    let late = encoded(op::SET_CLOCK, &[&replica.now.to_string(), "-7200000", "0"]);
    replica.now += 7_200_000;
    set_clock(&mut replica, "0", "1");
    replica.apply(late);
    assert_eq!(replica.machine.store().clock_offset(), 0);
}

#[test]
fn a_step_that_is_proposed_before_an_upgrade_is_still_taken_after_it() {
    let mut replica = behind(ClusterVersion::NEWEST);
    replica.check(&[("SET new 1 EX 60", "+OK")]);
    replica.now += 7_200_000;
    replica.apply(replica.encode(&op::SET_CLOCK_OFFSET, &[b"0"]));
    replica.check(&[("TTL new", ":60"), ("EXISTS old", ":0")]);
}

#[test]
fn a_step_moves_the_keys_that_any_command_has_written() {
    let mut replica = behind(ClusterVersion::NEWEST);
    replica.check(&[
        ("FLUSHALL", "+OK"),
        ("SET renamed 1 EX 60", "+OK"),
        ("RENAME renamed swapped", "+OK"),
        ("COPY swapped copied DB 1", ":1"),
        ("SWAPDB 0 1", "+OK"),
        ("EVAL return(redis.call('set','scripted',1,'ex',60)) 1 scripted", "+OK"),
    ]);
    replica.now += 7_200_000;
    set_clock(&mut replica, "0", "1");
    replica.check(&[
        ("TTL copied", ":60"),
        ("TTL scripted", ":60"),
        ("SWAPDB 0 1", "+OK"),
        ("TTL swapped", ":60"),
    ]);
}

#[test]
fn a_step_ages_nothing_in_a_stream_that_happened_while_it_was_pending() {
    let mut replica = behind(ClusterVersion::NEWEST);
    let add = "XADD jobs IDMP producer first * pay 100";
    replica.check(&[("XGROUP CREATE jobs workers $ MKSTREAM", "+OK"), (add, "$9 8200000-0")]);
    replica.ask("XREADGROUP GROUP workers first STREAMS jobs >");
    replica.now += 3_000;
    let pending = replica.ask("XPENDING jobs workers - + 1");
    let consumers = replica.ask("XINFO CONSUMERS jobs workers");
    assert!(pending.contains(":3000") && consumers.contains(":3000"), "{pending} {consumers}");
    replica.now += 7_200_000;
    set_clock(&mut replica, "0", "1");
    replica.tick();
    replica.check(&[
        ("XPENDING jobs workers - + 1", &pending),
        ("XINFO CONSUMERS jobs workers", &consumers),
        ("XCLAIM jobs workers second 3001 8200000-0 JUSTID", "*0"),
        (add, "$9 8200000-0"),
    ]);
}

#[test]
fn an_import_outlasts_a_step() {
    let mut replica = Replica::new();
    set_clock(&mut replica, "-7200000", "0");
    replica.apply(replica.encode(&op::IMPORT_BEGIN, &[b"7"]));
    replica.now += 7_200_000;
    set_clock(&mut replica, "0", "1");
    assert!(replica.ask("SET k 1").starts_with("-READONLY"));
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
