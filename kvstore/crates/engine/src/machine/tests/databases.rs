//! Databases are isolated from each other and survive a snapshot.

use paxos::StateMachine;

use crate::{
    Machine, Operation, codec, op,
    testing::{Drive, saved},
};

/// Runs a command in a database.
fn run_in(machine: &mut Machine, database: u8, operation: Operation, args: &[&str]) -> String {
    let header = codec::Header { time: Some(1_000), database, client: None };
    let args = args.iter().map(|arg| arg.as_bytes());
    let payload = codec::encoded_with(header, 0, operation.code, args).freeze();
    if operation.is_write() {
        machine.apply_one(payload)
    } else {
        String::from_utf8_lossy(&machine.query(payload)).into_owned()
    }
}

#[test]
fn databases_are_isolated() {
    let mut machine = Machine::default();
    machine.run(op::UPGRADE, &["2"]);
    for (database, operation, args, expected) in [
        (0, op::SET, &["a", "0"][..], "+OK\r\n"),
        (3, op::GET, &["a"], "_\r\n"),
        (3, op::SET, &["a", "3", "PX", "500"], "+OK\r\n"),
        (3, op::SET, &["b", "3"], "+OK\r\n"),
        (0, op::GET, &["a"], "$1\r\n0\r\n"),
        (0, op::DBSIZE, &[], ":1\r\n"),
        (3, op::DBSIZE, &[], ":2\r\n"),
        (3, op::MOVE, &["b", "3"], "-ERR source and destination objects are the same\r\n"),
        (3, op::MOVE, &["b", "16"], "-ERR DB index is out of range\r\n"),
        (3, op::MOVE, &["a", "0"], ":0\r\n"),
        (3, op::MOVE, &["b", "0"], ":1\r\n"),
        (0, op::GET, &["b"], "$1\r\n3\r\n"),
        (0, op::DATABASES, &[], "*8\r\n:0\r\n:2\r\n:0\r\n:0\r\n:3\r\n:1\r\n:1\r\n:500\r\n"),
        (0, op::SWAPDB, &["0", "3"], "+OK\r\n"),
        (0, op::MGET, &["a", "b"], "*2\r\n$1\r\n3\r\n_\r\n"),
        (0, op::PTTL, &["a"], ":500\r\n"),
        (3, op::FLUSHDB, &[], "+OK\r\n"),
        (0, op::SIZES, &[], "*4\r\n:1\r\n:2\r\n:10\r\n:1\r\n"),
        (3, op::SET, &["c", "3"], "+OK\r\n"),
    ] {
        let reply = run_in(&mut machine, database, operation, args);
        assert_eq!(reply, expected, "{database}: {operation:?} {args:?}");
        let mut restored = Machine::default();
        restored.restore(machine.applied(), &mut &saved(&machine)[..]).unwrap();
        assert_eq!(restored.digest(), machine.digest());
        assert_eq!(run_in(&mut restored, 3, op::GET, &["a"]), run_in(&mut machine, 3, op::GET, &["a"]));
    }
    let digest = machine.digest();
    run_in(&mut machine, 3, op::FLUSHALL, &["ASYNC"]);
    assert!(machine.digest() != digest && machine.store().databases().all(|(_, space)| space.is_empty()));
}
