//! The machine's contract with the log: replies, revisions, cluster versions and snapshots.

use bytes::{Bytes, BytesMut};
use paxos::{ApplyCommand, Ballot, Chosen, MachineError, ProposalId, Slot, StateMachine};
use proptest::prelude::*;

use crate::{
    ClusterVersion, Machine, NodeAddresses, Operation, Record, Store, codec, op,
    testing::{Drive, encoded, new_store, saved},
};

/// The test uses enough keys to trigger prefetching.
#[test]
fn a_large_batch_has_the_same_effect_as_its_commands_one_by_one() {
    let mut payloads = vec![Bytes::from_static(b"garbage"), encoded(op::MSET, &[])];
    for round in 0..200 {
        let key = format!("key{}", round * 7);
        let tagged = format!("{{tag}}{}", round % 30);
        payloads.push(encoded(op::SET, &[&key, &tagged]));
        payloads.push(encoded(op::APPEND, &[&tagged, &key]));
        payloads.push(encoded(op::DEL, &[&format!("key{}", round * 3), "missing", ""]));
    }
    let mut one_by_one = Machine::default();
    let mut at_once = Machine::default();
    for machine in [&mut one_by_one, &mut at_once] {
        for key in 0..6_000 {
            machine.run(op::SET, &[&format!("key{key}"), "value"]);
        }
    }
    let commands: Vec<_> = (one_by_one.applied().0 + 1..)
        .zip(&payloads)
        .map(|(slot, payload)| ApplyCommand {
            slot: Slot(slot),
            ballot: Ballot::ZERO,
            id: ProposalId::default(),
            payload: payload.clone(),
        })
        .collect();
    let expected: Vec<_> = payloads.into_iter().map(|payload| one_by_one.apply_one(payload)).collect();
    let chosen = Chosen { upto: one_by_one.applied(), commands: &commands };
    let mut replies = Vec::new();
    at_once.apply(chosen, &mut replies).unwrap();
    assert_eq!(replies, expected);
    assert_eq!(at_once.digest(), one_by_one.digest());
}

#[test]
fn scripts_and_commands_that_combine_keys_may_be_slow_also_in_a_transaction() {
    let machine = Machine::default();
    for (operation, is_slow) in
        [(op::SET, false), (op::EVALSHA, true), (op::EVAL_AS, true), (op::BITOP, true)]
    {
        let command = encoded(operation, &["a", "b"]);
        assert_eq!(machine.may_be_slow(&command), is_slow);
        let transaction = codec::encoded(0, op::EXEC.code, [&b"0"[..], &encoded(op::INCR, &["n"]), &command]);
        assert_eq!(machine.may_be_slow(&transaction), is_slow);
    }
    assert!(!machine.may_be_slow(b"garbage"));
    assert!(machine.query_may_be_slow(&encoded(op::KEYS, &["*"])));
    assert!(!machine.query_may_be_slow(&encoded(op::GET, &["a"])));
}

#[test]
#[ignore = "slow"]
fn the_machine_keeps_the_contract_of_state_machines() {
    let mut commands = Vec::new();
    for round in 0..12 {
        let key = format!("key{}", round % 5);
        let value = format!("value{round}");
        commands.push(encoded(op::SET, &[&key, &value]));
        commands.push(encoded(op::MSET, &["a", &value, &key, "b"]));
        commands.push(encoded(op::INCR, &["n"]));
        commands.push(encoded(op::INCR, &[&key]));
        commands.push(encoded(op::APPEND, &[&key, "suffix"]));
        commands.push(encoded(op::CAS, &["a", &value, "swapped"]));
        commands.push(encoded(op::DEL, &["key3", "a"]));
        commands.push(encoded(op::ANNOUNCE, &[&round.to_string(), &value, "http"]));
        if round == 6 {
            commands.push(encoded(op::FLUSHDB, &[]));
        }
    }
    let mut queries = vec![
        encoded(op::SCAN, &["0", "16384", "COUNT", "100"]),
        encoded(op::NODES, &[]),
        encoded(op::SIZES, &[]),
    ];
    for key in ["a", "n", "key0", "key1", "key2", "key3", "key4"] {
        queries.push(encoded(op::GET, &[key]));
        queries.push(encoded(op::REVISION, &[key]));
    }
    paxos::testing::state_machine::check(Machine::default, &commands, &queries).unwrap();
}

/// Runs a script of operations and checks each reply.
fn script(steps: &[(Operation, &[&str], &str)]) -> Machine {
    let mut machine = Machine::default();
    for (operation, args, expected) in steps {
        assert_eq!(machine.run(*operation, args), *expected, "{args:?}");
    }
    machine
}

#[test]
fn set_honors_its_options() {
    script(&[
        (op::GET, &["a"], "_\r\n"),
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::GET, &["a"], "$1\r\n1\r\n"),
        (op::SET, &["a", "2", "NX"], "_\r\n"),
        (op::SET, &["b", "2", "xx"], "_\r\n"),
        (op::SET, &["a", "2", "XX"], "+OK\r\n"),
        (op::SET, &["a", "3", "GET"], "$1\r\n2\r\n"),
        (op::SET, &["a", "4", "NX", "GET"], "$1\r\n3\r\n"),
        (op::SET, &["n", "4", "GET", "NX"], "_\r\n"),
        (op::MGET, &["a", "n", "b"], "*3\r\n$1\r\n3\r\n$1\r\n4\r\n_\r\n"),
        (op::SET, &["a", "5", "NX", "XX"], "-ERR syntax error\r\n"),
        (op::SET, &["a", "5", "what"], "-ERR syntax error\r\n"),
        (op::SET, &["a", "5", "EX", "1"], "-ERR keys that expire are not supported by this version\r\n"),
        (op::GET, &["a"], "$1\r\n3\r\n"),
        (op::SETNX, &["a", "6"], ":0\r\n"),
        (op::SETNX, &["c", "6"], ":1\r\n"),
    ]);
}

#[test]
fn counters_reject_overflow_and_non_integers() {
    let not_an_integer = "-ERR value is not an integer or out of range\r\n";
    let overflow = "-ERR increment or decrement would overflow\r\n";
    script(&[
        (op::INCR, &["n"], ":1\r\n"),
        (op::DECR, &["n"], ":0\r\n"),
        (op::DECR, &["n"], ":-1\r\n"),
        (op::INCRBY, &["n", "11"], ":10\r\n"),
        (op::DECRBY, &["n", "-5"], ":15\r\n"),
        (op::INCRBY, &["n", "x"], not_an_integer),
        (op::SET, &["n", "9223372036854775807"], "+OK\r\n"),
        (op::INCR, &["n"], overflow),
        (op::DECRBY, &["n", "-9223372036854775808"], "-ERR decrement would overflow\r\n"),
        (op::SET, &["n", "-9223372036854775808"], "+OK\r\n"),
        (op::DECR, &["n"], overflow),
        (op::SET, &["n", "01"], "+OK\r\n"),
        (op::INCR, &["n"], not_an_integer),
        (op::GET, &["n"], "$2\r\n01\r\n"),
    ]);
}

#[test]
fn commands_on_several_keys_handle_duplicates() {
    script(&[
        (op::MSET, &["a", "1", "b", "2", "a", "3"], "+OK\r\n"),
        (op::MSET, &["a", "9", "b"], "-ERR wrong number of arguments for 'mset' command\r\n"),
        (op::MGET, &["a", "b"], "*2\r\n$1\r\n3\r\n$1\r\n2\r\n"),
        (op::EXISTS, &["a", "a", "c"], ":2\r\n"),
        (op::DBSIZE, &[], ":2\r\n"),
        (op::DEL, &["a", "a", "c"], ":1\r\n"),
        (op::FLUSHDB, &[], "+OK\r\n"),
        (op::DBSIZE, &[], ":0\r\n"),
    ]);
}

#[test]
fn append_strlen_and_type_treat_a_missing_key_as_redis_does() {
    script(&[
        (op::APPEND, &["a", "hello "], ":6\r\n"),
        (op::APPEND, &["a", "world"], ":11\r\n"),
        (op::APPEND, &["a", ""], ":11\r\n"),
        (op::STRLEN, &["a"], ":11\r\n"),
        (op::STRLEN, &["b"], ":0\r\n"),
        (op::TYPE, &["a"], "+string\r\n"),
        (op::TYPE, &["b"], "+none\r\n"),
        (op::GET, &["a"], "$11\r\nhello world\r\n"),
    ]);
}

#[test]
fn cas_sets_a_key_only_if_it_has_the_expected_value() {
    script(&[
        (op::CAS, &["a", "", "1"], ":0\r\n"),
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::CAS, &["a", "2", "3"], ":0\r\n"),
        (op::CAS, &["a", "1", "3"], ":1\r\n"),
        (op::GET, &["a"], "$1\r\n3\r\n"),
    ]);
}

#[test]
fn a_revision_counts_the_commands_of_the_log() {
    script(&[
        (op::REVISION, &["a"], ":0\r\n"),
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::SET, &["b", "1"], "+OK\r\n"),
        (op::SET, &["a", "1", "NX"], "_\r\n"),
        (op::REVISION, &["a"], ":1\r\n"),
        (op::REVISION, &["b"], ":2\r\n"),
        (op::DEL, &["a"], ":1\r\n"),
        (op::REVISION, &["a"], ":0\r\n"),
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::REVISION, &["a"], ":5\r\n"),
        (op::FLUSHDB, &[], "+OK\r\n"),
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::REVISION, &["a"], ":7\r\n"),
    ]);
}

#[test]
fn ranges_of_strings_are_read_and_written() {
    let missing = "$0\r\n\r\n";
    script(&[
        (op::UPGRADE, &["2"], "+OK\r\n"),
        (op::SETRANGE, &["a", "0", ""], ":0\r\n"),
        (op::EXISTS, &["a"], ":0\r\n"),
        (op::GETRANGE, &["a", "0", "-1"], missing),
        (op::SETRANGE, &["a", "2", "xy"], ":4\r\n"),
        (op::GET, &["a"], "$4\r\n\0\0xy\r\n"),
        (op::SETRANGE, &["a", "1", "b"], ":4\r\n"),
        (op::SETRANGE, &["a", "99", ""], ":4\r\n"),
        (op::SETRANGE, &["a", "3", "zzz"], ":6\r\n"),
        (op::GETRANGE, &["a", "1", "-1"], "$5\r\nbxzzz\r\n"),
        (op::GETRANGE, &["a", "-2", "100"], "$2\r\nzz\r\n"),
        (op::GETRANGE, &["a", "3", "2"], missing),
        (op::SETRANGE, &["a", "-1", "x"], "-ERR offset is out of range\r\n"),
        (
            op::SETRANGE,
            &["a", "16777216", "x"],
            "-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n",
        ),
        (op::GETSET, &["a", "new"], "$6\r\n\0bxzzz\r\n"),
        (op::GETDEL, &["a"], "$3\r\nnew\r\n"),
        (op::GETDEL, &["a"], "_\r\n"),
        (op::GETSET, &["a", "first"], "_\r\n"),
        (op::DBSIZE, &[], ":1\r\n"),
    ]);
}

#[test]
fn the_cluster_version_enables_operations_and_an_unknown_one_halts_the_machine() {
    let early = "-ERR this operation is in use from level 2 on; the group is at level 1\r\n";
    let mut machine = script(&[
        (op::VERSION, &[], ":1\r\n"),
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::GETDEL, &["a"], early),
        (op::GETRANGE, &["a", "0", "0"], early),
    ]);
    assert!(saved(&machine).starts_with(b"KVSTORE\x01"), "nodes of the first release read it");
    let before = machine.digest();
    machine.run(op::UPGRADE, &["2"]);
    assert_ne!(machine.digest(), before);
    assert_eq!(machine.run(op::UPGRADE, &["1"]), "+OK\r\n");
    assert_eq!(machine.run(op::VERSION, &[]), ":2\r\n", "the version never decreases");
    assert_eq!(machine.run(op::GETDEL, &["a"]), "$1\r\n1\r\n");
    let snapshot = saved(&machine);
    let mut restored = Machine::default();
    restored.restore(machine.applied(), &mut &snapshot[..]).unwrap();
    assert_eq!((restored.run(op::VERSION, &[]).as_str(), restored.digest()), (":2\r\n", machine.digest()));

    let mut newer = machine.store().clone();
    let unknown = ClusterVersion(ClusterVersion::NEWEST.0 + 1);
    newer.upgrade(unknown, None);
    let machine = Machine::with_store(newer, Slot(9));
    let error = Machine::default().restore(Slot(9), &mut &saved(&machine)[..]).unwrap_err();
    let newest = ClusterVersion::NEWEST;
    let why =
        format!("the group is at cluster version {unknown}, but this node knows versions up to {newest}");
    assert_eq!(error, MachineError::outdated(why.clone()));
    let mut payload = BytesMut::new();
    codec::encode(&mut payload, op::UPGRADE.code, [unknown.to_string().as_bytes()]);
    let error = restored.try_apply_one(payload.freeze()).unwrap_err();
    assert_eq!(error, MachineError::outdated(why));
}

#[test]
fn an_entry_of_a_newer_release_halts_the_machine() {
    for payload in [&[4, 1][..], &[codec::FORMAT, 250], &[codec::FORMAT_WITH_HEADER, 0, 0xff, 7]] {
        let mut machine = Machine::default();
        let error = machine.try_apply_one(Bytes::copy_from_slice(payload));
        assert!(error.unwrap_err().to_string().contains("older version"));
        assert_eq!(machine.applied(), Slot::ZERO);
        assert_eq!(machine.store().space.revision, 0);
        assert!(machine.query(Bytes::copy_from_slice(payload)).starts_with(b"-ERR "));
    }
}

#[test]
fn garbage_is_answered_with_an_error() {
    let mut machine = Machine::default();
    for payload in [&b""[..], &[99, 1], &[codec::FORMAT, 1, 5, b'a'], &[codec::FORMAT, 1]] {
        let reply = machine.apply_one(Bytes::copy_from_slice(payload));
        assert!(reply.starts_with("-ERR "), "{reply}");
        let reply = machine.query(Bytes::copy_from_slice(payload));
        assert!(reply.starts_with(b"-ERR "));
    }
    assert_eq!(machine.applied(), Slot(4));
    let mut write = BytesMut::new();
    codec::encode(&mut write, op::SET.code, [&b"a"[..], b"1"]);
    assert!(machine.query(write.freeze()).starts_with(b"-ERR this operation writes"));
    assert_eq!(machine.run(op::GET, &["a"]), "_\r\n");
}

fn some_state() -> Machine {
    script(&[
        (op::SET, &["a", "1"], "+OK\r\n"),
        (op::MSET, &["b", "2", "c", ""], "+OK\r\n"),
        (op::DEL, &["b"], ":1\r\n"),
        (op::ANNOUNCE, &["2", "127.0.0.1:7002", "127.0.0.1:7202"], "+OK\r\n"),
    ])
}

#[test]
fn values_and_replies_are_bounded() {
    let mut machine = Machine::default();
    let large = "x".repeat(16 << 20);
    assert_eq!(machine.run(op::SET, &["a", &large]), "+OK\r\n");
    assert_eq!(
        machine.run(op::APPEND, &["a", "x"]),
        "-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n"
    );
    assert_eq!(machine.run(op::STRLEN, &["a"]), ":16777216\r\n");
    assert!(machine.run(op::MGET, &["a"; 4]).starts_with("*4\r\n"));
    assert!(machine.run(op::MGET, &["a"; 5]).starts_with("-ERR the values have"));
}

#[test]
fn a_snapshot_is_the_state_when_it_was_taken() {
    let mut machine = some_state();
    let digest = machine.digest();
    let source = machine.snapshot().unwrap();
    machine.run(op::SET, &["a", "later"]);
    assert_ne!(machine.digest(), digest);
    let mut bytes = Vec::new();
    source.write_to(&mut bytes).unwrap();

    let mut restored = Machine::default();
    restored.run(op::SET, &["gone", "x"]);
    restored.restore(Slot(4), &mut &bytes[..]).unwrap();
    assert_eq!(restored.digest(), digest);
    assert_eq!(restored.applied(), Slot(4));
    assert_eq!(restored.run(op::REVISION, &["c"]), ":2\r\n");
    assert_eq!(restored.run(op::NODES, &[]), machine.run(op::NODES, &[]));
    restored.run(op::SET, &["a", "later"]);
    assert_eq!(restored.digest(), machine.digest());
}

#[test]
fn a_corrupt_snapshot_is_rejected() {
    let bytes = saved(&some_state());
    let mut machine = script(&[(op::SET, &["x", "y"], "+OK\r\n")]);
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x10;
        assert!(machine.restore(Slot(9), &mut &flipped[..]).is_err(), "byte {at}");
        assert!(machine.restore(Slot(9), &mut &bytes[..at]).is_err(), "cut at {at}");
    }
    assert!(machine.restore(Slot(9), &mut &[&bytes[..], b"x"].concat()[..]).is_err());
    assert_eq!(machine.applied(), Slot(1));
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(32))]

    #[test]
    fn replicas_agree_however_the_log_is_split_into_batches(
        commands in prop::collection::vec((0_usize..6, "[abc]", "[0-9x]{0,3}"), 1..40), cut in 0_usize..40,
    ) {
        let operations = [op::SET, op::INCR, op::APPEND, op::DEL, op::CAS, op::FLUSHDB];
        let commands: Vec<ApplyCommand> = commands.iter().enumerate().map(|(index, (operation, key, value))| {
            let mut payload = BytesMut::new();
            let args = [key, value, value];
            codec::encode(&mut payload, operations[*operation].code, args.iter().map(|arg| arg.as_bytes()));
            let slot = Slot(index as u64 + 1);
            ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload: payload.freeze() }
        }).collect();
        let upto = Slot(commands.len() as u64);
        let (mut whole, mut pieces) = (Machine::default(), Machine::default());
        let (mut replies, mut others) = (Vec::new(), Vec::new());
        whole.apply(Chosen { upto, commands: &commands }, &mut replies).unwrap();
        let (first, second) = commands.split_at(cut.min(commands.len()));
        pieces.apply(Chosen { upto: Slot(first.len() as u64), commands: first }, &mut others).unwrap();
        let mut restored = Machine::default();
        restored.restore(pieces.applied(), &mut &saved(&pieces)[..]).unwrap();
        restored.apply(Chosen { upto, commands: second }, &mut others).unwrap();
        prop_assert_eq!(replies, others);
        prop_assert_eq!(whole.digest(), restored.digest());
    }

    #[test]
    fn any_operation_on_any_arguments_is_answered(code in 0..512_u32, args in prop::collection::vec("[0-9a-zA-Z*]{0,6}", 0..5)) {
        let mut payload = BytesMut::new();
        codec::encode(&mut payload, code, args.iter().map(String::as_bytes));
        let mut machine = some_state();
        machine.run(op::UPGRADE, &[&ClusterVersion::NEWEST.to_string()]);
        prop_assert!(!machine.query(payload.clone().freeze()).is_empty());
        let known = op::by_opcode(code).is_some();
        let answered = machine.try_apply_one(payload.freeze()).is_ok_and(|reply| !reply.is_empty());
        prop_assert_eq!(answered, known && machine.store().version() <= ClusterVersion::NEWEST);
    }
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(32))]

    /// Holds for any writes to any databases, with nested savepoints.
    #[test]
    #[ignore = "slow"]
    fn a_rollback_restores_all_databases(
        steps in prop::collection::vec((0..9_u8, 0..3_u8, "[a-c]", "[a-z]{0,3}"), 0..40),
        outer in 0..20_usize, inner in 0..20_usize,
    ) {
        let mut store = new_store();
        let contents = |store: &Store| {
            let records = store.databases().flat_map(|(number, space)| {
                let record = |it: &Record| (it.key().to_vec(), it.value().to_vec(), it.expires_at());
                space.iter().map(move |each| (number, record(each))).collect::<Vec<_>>()
            });
            let mut records: Vec<_> = records.collect();
            records.sort();
            records
        };
        let (mut savepoints, mut seen) = (Vec::new(), Vec::new());
        for (at, (step, database, key, value)) in steps.into_iter().enumerate() {
            if at == outer || at == outer + inner {
                seen.push(contents(&store));
                savepoints.push(store.begin());
            }
            store.advance(None);
            let (space, key, value) = (store.database_mut(database), key.as_bytes(), value.as_bytes());
            match step {
                0..=2 => space.set(key, value),
                3 | 4 => space.set_with_expiry(key, value, Some(at as u64)),
                5 => _ = space.append(key, value),
                6 | 7 => _ = space.remove(key),
                _ => space.clear(),
            }
        }
        while let (Some(savepoint), Some(before)) = (savepoints.pop(), seen.pop()) {
            store.rollback(savepoint);
            prop_assert_eq!(contents(&store), before);
            let records = store.databases().flat_map(|(_, space)| space.iter());
            prop_assert_eq!(store.next_expiry(), records.filter_map(Record::expires_at).min());
        }
    }
}

#[test]
fn the_host_for_clients_has_no_brackets() {
    for (resp, expected) in [
        ("[::1]:7001", ("::1", "7001")),
        ("10.0.0.1:7001", ("10.0.0.1", "7001")),
        ("a.b:7001", ("a.b", "7001")),
        ("", ("unknown", "0")),
    ] {
        let addresses = NodeAddresses { resp: resp.into(), http: String::new() };
        assert_eq!(addresses.host_and_port(), expected);
    }
}
