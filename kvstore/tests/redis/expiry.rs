//! Key expiration in the state machine.

use bytes::{Bytes, BytesMut};
use kvstore::engine::{
    Machine, Operation,
    codec::{self, Header},
    op,
};
use paxos::{ApplyCommand, Ballot, Chosen, ProposalId, StateMachine};

fn machine() -> Machine {
    let mut machine = Machine::default();
    assert_eq!(at(&mut machine, 0, op::UPGRADE, &["2"]), "+OK\r\n");
    machine
}

/// Applies a command with the timestamp `time`, or without a timestamp if `time` is 0.
fn at(machine: &mut Machine, time: u64, operation: Operation, args: &[&str]) -> String {
    let mut payload = BytesMut::new();
    let header = Header { time: Some(time).filter(|time| *time > 0), ..Header::default() };
    codec::encode_with(header, &mut payload, operation.code, args.iter().map(|arg| arg.as_bytes()));
    let slot = machine.applied().next();
    let command =
        ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload: payload.freeze() };
    let mut replies: Vec<Bytes> = Vec::new();
    machine.apply(Chosen { upto: slot, commands: &[command] }, &mut replies).unwrap();
    String::from_utf8_lossy(&replies[0]).into_owned()
}

fn restored(machine: &Machine) -> Machine {
    let mut bytes = Vec::new();
    let mut restored = Machine::default();
    machine.snapshot().unwrap().write_to(&mut bytes).unwrap();
    restored.restore(machine.applied(), &mut &bytes[..]).unwrap();
    restored
}

#[test]
fn a_key_expires_when_the_groups_clock_reaches_its_expiry_time() {
    let mut machine = machine();
    for (time, operation, args, expected) in [
        (1_000, op::SET, &["a", "1", "PX", "500"][..], "+OK\r\n"),
        (1_001, op::PTTL, &["a"], ":499\r\n"),
        (1_001, op::TTL, &["a"], ":0\r\n"),
        (0, op::GET, &["a"], "$1\r\n1\r\n"),
        (1_002, op::SETEX, &["b", "10", "x"], "+OK\r\n"),
        (1_002, op::TTL, &["b"], ":10\r\n"),
        (1_002, op::PEXPIRETIME, &["b"], ":11002\r\n"),
        (1_003, op::INCR, &["a"], ":2\r\n"),
        (1_003, op::PTTL, &["a"], ":497\r\n"),
        (1_500, op::GET, &["a"], "_\r\n"),
        (900, op::GET, &["a"], "_\r\n"),
        (0, op::EXISTS, &["a", "b"], ":1\r\n"),
        (0, op::DBSIZE, &[], ":2\r\n"),
        (0, op::SETNX, &["a", "3"], ":1\r\n"),
        (0, op::PTTL, &["a"], ":-1\r\n"),
        (0, op::PTTL, &["missing"], ":-2\r\n"),
        (2_000, op::EXPIRE, &["a", "5", "GT"], ":0\r\n"),
        (2_000, op::EXPIRE, &["a", "5", "LT"], ":1\r\n"),
        (2_000, op::EXPIRE, &["a", "5", "NX"], ":0\r\n"),
        (2_000, op::GETEX, &["a", "PERSIST"], "$1\r\n3\r\n"),
        (2_000, op::PERSIST, &["a"], ":0\r\n"),
        (2_000, op::PEXPIREAT, &["a", "1"], ":1\r\n"),
        (2_000, op::GET, &["a"], "_\r\n"),
        (2_000, op::SET, &["b", "y", "KEEPTTL"], "+OK\r\n"),
        (2_000, op::PEXPIRETIME, &["b"], ":11002\r\n"),
        (2_000, op::SET, &["b", "y", "EX", "0"], "-ERR invalid expire time in 'set' command\r\n"),
        (2_000, op::SET, &["b", "y", "EX", "1", "PX", "1"], "-ERR syntax error\r\n"),
        (2_000, op::SET, &["b", "y"], "+OK\r\n"),
        (2_000, op::TTL, &["b"], ":-1\r\n"),
    ] {
        assert_eq!(at(&mut machine, time, operation, args), expected, "{time} {args:?}");
    }
    let refused = at(&mut machine, 0, op::EXPIRE, &["b", "1"]);
    assert!(refused.starts_with("-LOADING"), "{refused}");
}

#[test]
#[ignore = "slow"]
fn restored_replicas_remove_expired_keys_in_the_same_order() {
    let mut machine = machine();
    for key in 0..2_500 {
        let (key, millis) = (format!("key{key}"), (key % 700 + 1).to_string());
        at(&mut machine, 1_000, op::SET, &[&key, "x", "PX", "999999"]);
        at(&mut machine, 1_000, op::PEXPIRE, &[&key, &millis]);
    }
    at(&mut machine, 1_000, op::SET, &["stays", "x", "EX", "100"]);
    let mut other = restored(&machine);
    for expected in [":1000\r\n", ":1000\r\n", ":500\r\n", ":0\r\n"] {
        assert_eq!(at(&mut machine, 2_000, op::TICK, &[]), expected);
        assert_eq!(at(&mut other, 2_000, op::TICK, &[]), expected);
        assert_eq!(machine.digest(), other.digest());
        other = restored(&other);
        assert_eq!(machine.digest(), other.digest());
    }
    assert_eq!(at(&mut machine, 0, op::DBSIZE, &[]), ":1\r\n");
    assert_eq!(at(&mut machine, 0, op::NEXT_EXPIRY, &[]), "*3\r\n:101000\r\n:2000\r\n:1\r\n");
}

#[test]
fn field_expiry_spans_several_ticks_and_precedes_keys_that_expire_later() {
    let mut machine = machine();
    for (at, count) in [(1_050, 300), (1_200, 300)] {
        for key in 0..count {
            apply_ok(
                &mut machine,
                op::SET,
                &[format!("{at}-{key}"), "x".into(), "PXAT".into(), at.to_string()],
            );
        }
    }
    let fields: Vec<String> = (0..1_500).map(|field| format!("field{field}")).collect();
    let values = fields.iter().flat_map(|field| [field.clone(), "x".into()]);
    apply_ok(&mut machine, op::HSET, &["h".into()].into_iter().chain(values).collect::<Vec<_>>());
    apply_ok(&mut machine, op::HSET, &["h", "stays", "x"].map(str::to_owned));
    let expiry = ["h", "1100", "FIELDS", "1500"].map(str::to_owned).into_iter().chain(fields);
    apply_ok(&mut machine, op::HPEXPIREAT, &expiry.collect::<Vec<_>>());
    let mut other = restored(&machine);
    for (removed, keys) in [(1_000, 301), (1_000, 101), (100, 1), (0, 1)] {
        assert_eq!(at(&mut machine, 2_000, op::TICK, &[]), format!(":{removed}\r\n"));
        assert_eq!(at(&mut other, 2_000, op::TICK, &[]), format!(":{removed}\r\n"));
        assert_eq!(machine.store().totals().keys, keys);
        assert_eq!(machine.digest(), other.digest());
        other = restored(&other);
    }
    assert_eq!(at(&mut machine, 0, op::NEXT_EXPIRY, &[]), "*3\r\n:0\r\n:2000\r\n:0\r\n");
}

/// Applies a command at time 1000 and asserts that it succeeds.
fn apply_ok(machine: &mut Machine, operation: Operation, args: &[String]) {
    let reply = at(machine, 1_000, operation, &args.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(!reply.starts_with('-'), "{reply}");
}

#[test]
fn cluster_version_1_rejects_ttls() {
    let mut machine = Machine::default();
    let refused = at(&mut machine, 0, op::SET, &["a", "1", "EX", "10"]);
    assert_eq!(refused, "-ERR keys that expire are not supported by this version\r\n");
}
