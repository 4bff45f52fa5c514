//! Long strings: their content, their digest, and the work that a small command does on them.

use proptest::prelude::*;

use crate::{
    ClusterVersion, Record, op,
    store::CHUNK_BYTES,
    testing::{Drive, Replica, context, execute, new_store, saved},
};

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<u8>),
    SetRange(usize, Vec<u8>),
    SetBit(usize, bool),
    /// `BITFIELD SET u16` at a byte offset.
    SetField(usize, u16),
    Set(Vec<u8>),
    Expire,
    Snapshot,
    Begin,
    Commit,
    Rollback,
}

/// Offsets near the ends of a chunk, of the longest flat string, and of the tree's first level.
fn offset() -> impl Strategy<Value = usize> {
    let edges = prop::sample::select(vec![40, CHUNK_BYTES, 16 << 10, 5 * CHUNK_BYTES, 32 * CHUNK_BYTES]);
    (edges, 0..80_usize).prop_map(|(edge, distance)| edge + distance - 40)
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let len = prop_oneof![4 => 1..100_usize, 1 => 4_000..20_000_usize];
    (prop::collection::vec(prop::sample::select(vec![0, 0, 0xff, 0x12]), 1..4), len)
        .prop_map(|(pattern, len)| pattern.repeat(len)[..len].to_vec())
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => bytes().prop_map(Step::Append),
        3 => (offset(), bytes()).prop_map(|(at, part)| Step::SetRange(at, part)),
        3 => (offset(), 0..8_usize, any::<bool>()).prop_map(|(at, bit, value)| Step::SetBit(at * 8 + bit, value)),
        3 => (offset(), any::<u16>()).prop_map(|(at, value)| Step::SetField(at, value)),
        1 => bytes().prop_map(Step::Set),
        6 => prop::sample::select(vec![Step::Expire, Step::Snapshot, Step::Begin, Step::Commit, Step::Rollback]),
    ]
}

/// The bytes `start..start + len` of the model, which grows to hold them.
fn slice_of(model: &mut Vec<u8>, start: usize, len: usize) -> &mut [u8] {
    model.resize(model.len().max(start + len), 0);
    &mut model[start..start + len]
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(48))]

    #[test]
    fn a_string_behaves_like_a_vector_and_its_digest_depends_only_on_its_content(
        steps in prop::collection::vec((step(), offset(), 0..5_000_usize), 1..25)
    ) {
        let (mut store, mut model) = (new_store(), Vec::new());
        store.space.set(b"k", b"");
        let (mut savepoints, mut snapshots) = (Vec::new(), Vec::new());
        for (step, start, len) in steps {
            let mut run = |operation, operands: &[&[u8]]| {
                execute(&mut context(&mut store), operation, &[&[&b"k"[..]], operands].concat()).unwrap()
            };
            let text = |number: usize| number.to_string().into_bytes();
            match step {
                Step::Append(part) => {
                    run(op::APPEND, &[&part]);
                    model.extend(part);
                }
                Step::SetRange(at, part) => {
                    run(op::SETRANGE, &[&text(at), &part]);
                    slice_of(&mut model, at, part.len()).copy_from_slice(&part);
                }
                Step::SetBit(at, bit) => {
                    let (byte, mask) = (&mut slice_of(&mut model, at / 8, 1)[0], 0x80 >> (at % 8));
                    let reply = run(op::SETBIT, &[&text(at), &text(bit.into())]);
                    prop_assert_eq!(reply, format!(":{}\r\n", u8::from(*byte & mask != 0)));
                    *byte = if bit { *byte | mask } else { *byte & !mask };
                }
                Step::SetField(at, value) => {
                    let field = slice_of(&mut model, at, 2);
                    let reply = run(op::BITFIELD, &[b"SET", b"u16", &text(at * 8), &text(value.into())]);
                    prop_assert_eq!(reply, format!("*1\r\n:{}\r\n", u16::from_be_bytes([field[0], field[1]])));
                    field.copy_from_slice(&value.to_be_bytes());
                }
                Step::Set(value) => {
                    run(op::SET, &[&value]);
                    model = value;
                }
                Step::Expire => _ = run(op::EXPIRE, &[&text(start + 1)]),
                Step::Snapshot => snapshots.push((store.clone(), model.clone())),
                Step::Begin => savepoints.push((store.begin(), model.clone())),
                Step::Commit => savepoints.pop().into_iter().for_each(|(savepoint, _)| store.commit(savepoint)),
                Step::Rollback => if let Some((savepoint, before)) = savepoints.pop() {
                    store.rollback(savepoint);
                    model = before;
                },
            }
            prop_assert!(store.space.get(b"k").unwrap().value() == model);
            prop_assert_eq!(store.space.bytes(), 1 + model.len() as u64);
            if let Some(range) = model.get(start..=start + len) {
                let read = |store: &mut _, operation, before: &[&str]| {
                    let range = [start.to_string(), (start + len).to_string()];
                    crate::testing::run(store, operation, &[&["k"], before, &[&range[0], &range[1]]].concat())
                };
                let ones: u32 = range.iter().map(|byte| byte.count_ones()).sum();
                let first = range.iter().position(|byte| *byte != 0);
                let first = first.map_or(-1, |at| ((start + at) * 8) as i64 + i64::from(range[at].leading_zeros()));
                let bulk = format!("${}\r\n{}\r\n", range.len(), String::from_utf8_lossy(range));
                prop_assert!(read(&mut store, op::GETRANGE, &[]) == bulk);
                prop_assert_eq!(read(&mut store, op::BITCOUNT, &[]), format!(":{ones}\r\n"));
                prop_assert_eq!(read(&mut store, op::BITPOS, &["1"]), format!(":{first}\r\n"));
            }
        }
        snapshots.push((store, model));
        for (store, model) in snapshots {
            let (record, mut fresh) = (store.space.get(b"k").unwrap(), new_store());
            prop_assert!(record.read_string(0..usize::MAX) == model);
            fresh.space.set_with_expiry(b"k", &model, record.expires_at());
            prop_assert_eq!(fresh.space.digest(), store.space.digest());
        }
    }
}

#[test]
fn long_strings_that_differ_have_different_digests() {
    let digest = |writes: &[(usize, &[u8])]| {
        let mut store = new_store();
        store.space.overwrite(b"k", 50_000, b"\0");
        writes.iter().for_each(|(at, part)| _ = store.space.overwrite(b"k", *at, part));
        store.space.digest()
    };
    let digests = [
        digest(&[]),
        digest(&[(50_001, b"\0")]),
        digest(&[(0, b"a")]),
        digest(&[(1, b"a")]),
        digest(&[(64, b"a")]),
        digest(&[(CHUNK_BYTES, b"a")]),
        digest(&[(0, b"a"), (64, b"b")]),
        digest(&[(0, b"b"), (64, b"a")]),
    ];
    assert_eq!(std::collections::BTreeSet::from(digests).len(), digests.len());
    assert_eq!(digest(&[(9, b"a"), (9, b"\0")]), digest(&[]));
}

/// A replica with a string `k` whose first megabyte is not zero.
fn with_string_of(len: usize) -> Replica {
    let mut replica = Replica::new();
    replica.call(&[b"SET", b"k", &vec![b'x'; 1 << 20]]);
    replica.check(&[(&format!("SETRANGE k {} x", len - 1), &format!(":{len}"))]);
    replica
}

const SMALL_COMMANDS: [&str; 16] = [
    "APPEND k more",
    "SETRANGE k 4030 across",
    "SETBIT k 80000 1",
    "BITFIELD k INCRBY u8 #70000 1",
    "EXPIRE k 100",
    "PERSIST k",
    "GETRANGE k 4000 4100",
    "GETBIT k 9",
    "BITFIELD_RO k GET u8 9",
    "BITCOUNT k -100 -1",
    "BITPOS k 1 500000",
    "STRLEN k",
    "OBJECT ENCODING k",
    "INCR k",
    "LCS k missing",
    "RENAME k l",
];

#[test]
fn a_small_command_on_a_long_string_allocates_and_costs_little_even_during_a_snapshot() {
    let mut replica = with_string_of(500 << 20);
    for line in SMALL_COMMANDS {
        let snapshot = replica.machine.store().clone();
        assert!(replica.cost_of(line) < 200, "{line}");
        let taken = allocation_counter::measure(|| _ = replica.ask(line));
        // This includes a buffer for replies, and the parts of the keyspace that the snapshot shares.
        assert!(taken.bytes_total < 48 << 10, "{line}: {taken:?}");
        drop(snapshot);
    }
}

#[test]
fn a_write_to_a_chunk_that_nothing_shares_allocates_nothing() {
    let mut store = new_store();
    store.space.set(b"k", &vec![1; 1 << 20]);
    let taken = allocation_counter::measure(|| _ = store.space.overwrite(b"k", 500_000, b"new"));
    assert_eq!(taken.bytes_total, 0);
}

#[test]
fn a_short_string_takes_one_allocation_of_its_own_size() {
    let mut store = new_store();
    let value = vec![1; 16 << 10];
    store.space.set(b"k", &value);
    store.space.remove(b"k");
    let taken = allocation_counter::measure(|| store.space.set(b"k", &value));
    assert!(taken.count_total == 1 && taken.bytes_total < value.len() as u64 + 64, "{taken:?}");
}

#[test]
fn a_script_that_alternates_between_many_long_strings_copies_each_chunk_once() {
    let mut replica = with_string_of(2 << 20);
    (0..40).for_each(|key| replica.check(&[(&format!("COPY k {key}"), ":1")]));
    let script = b"for i = 0, 1999 do redis.call('SETRANGE', i % 40, 7, i) end return 1";
    let taken = allocation_counter::measure(|| assert_eq!(replica.call(&[b"EVAL", script, b"0"]), ":1\r\n"));
    assert!(taken.bytes_max < 2 << 20, "{taken:?}");
}

#[test]
fn a_rollback_restores_keys_that_were_written_in_turn_in_nested_scopes() {
    let mut store = new_store();
    let write_all = |store: &mut crate::Store| {
        (0..120_u8).for_each(|step| _ = store.space.overwrite(&[step % 40], 20_000, &[step; 2]));
        (0..40).for_each(|key| _ = store.space.append(&[key], b"x"));
        store.space.digest()
    };
    let first = write_all(&mut store);
    let outer = store.begin();
    let second = write_all(&mut store);
    let inner = store.begin();
    write_all(&mut store);
    store.rollback(inner);
    assert_eq!(store.space.digest(), second);
    write_all(&mut store);
    store.rollback(outer);
    assert_eq!(store.space.digest(), first);
}

#[test]
fn a_string_of_the_maximum_size_survives_a_snapshot_that_omits_its_zeros() {
    let mut replica = with_string_of(512 << 20);
    replica.check(&[
        ("APPEND k x", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        ("SETBIT k 4294967296 1", "-ERR bit offset is not an integer or out of range"),
        ("SETBIT k 4294967295 1", ":0"),
        ("EXPIRE k 100", ":1"),
    ]);
    assert!(saved(&replica.machine).len() < 2 << 20);
    let mut restored = replica.restored();
    assert_eq!(restored.machine.store().digest(), replica.machine.store().digest());
    restored.check(&[("GETRANGE k -1 -1", "$1 y"), ("STRLEN k", ":536870912"), ("TTL k", ":100")]);
}

#[test]
fn the_upgrade_to_version_4_converts_the_long_strings_of_every_database() {
    let mut replica = Replica::at(ClusterVersion(3));
    replica.check(&[
        ("SETRANGE k 16777216 x", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        ("SETRANGE k 100000 x", ":100001"),
        ("EXPIRE k 100", ":1"),
        ("COPY k k DB 3", ":1"),
    ]);
    let records = |replica: &Replica| {
        let describe = |(_, record): (u8, &Record)| {
            (
                record.string(&crate::store::Pins::default()).as_flat().is_some(),
                record.value().to_vec(),
                record.revision(),
                record.expires_at(),
            )
        };
        replica.machine.store().records().map(describe).collect::<Vec<_>>()
    };
    let mut expected = records(&replica);
    assert!(expected.len() == 2 && expected.iter().all(|(is_flat, ..)| *is_flat));
    replica = replica.restored();
    replica.machine.run(op::UPGRADE, &["4"]);
    expected.iter_mut().for_each(|(is_flat, ..)| *is_flat = false);
    assert!(records(&replica) == expected);
    // New and emptied databases use chunks too, as they do on a restored replica.
    for line in ["COPY k k DB 5", "SWAPDB 0 7", "SETBIT k 999999 1", "FLUSHALL", "SETBIT k 999999 1"] {
        replica.ask(line);
        assert_eq!(replica.restored().machine.store().digest(), replica.machine.store().digest(), "{line}");
    }
}

#[test]
fn commands_that_need_a_whole_string_accept_a_long_one() {
    let mut replica = Replica::new();
    let long = "ab".repeat(10_000);
    replica.check(&[
        (&format!("MSET w1 {long}z w2 {long} w3 b"), "+OK"),
        ("RPUSH l 1 2 3", ":3"),
        ("SORT l BY w* ALPHA", "*3 $1 2 $1 1 $1 3"),
        ("SORT l LIMIT 1 1 GET w* STORE to", ":1"),
        ("LINDEX to 0", &format!("$20000 {long}")),
        ("LCS w1 w3", "$1 b"),
        ("INCRBYFLOAT w1 1", "-ERR value is not a valid float"),
        ("BITOP NOT not w2", ":20000"),
        ("BITOP XOR ones not w2 w3", ":20000"),
        ("BITCOUNT ones", ":159997"),
        ("BITPOS ones 0 1", ":160000"),
        (&format!("CAS w1 {long}y new"), ":0"),
        (&format!("CAS w1 {long}z new"), ":1"),
    ]);
    let dump = replica.call(&[b"DUMP", b"w2"]);
    let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
    assert_eq!(replica.call(&[b"RESTORE", b"copy", b"0", payload]), "+OK\r\n");
    replica.check(&[("GETDEL copy", &format!("$20000 {long}"))]);
}

#[test]
fn restore_accepts_a_compressed_string_that_is_longer_than_any_argument() {
    // One literal byte, and back-references of 264 bytes each.
    let packed = [&b"\0a"[..], &b"\xe0\xff\0".repeat(64_000)].concat();
    let len = 1 + 264 * 64_000_u32;
    let lengths = [packed.len() as u32, len].map(|len| [&[0x80][..], &len.to_be_bytes()].concat());
    let mut payload = [&b"\0\xc3"[..], &lengths.concat(), &packed, b"\x09\0"].concat();
    payload.extend(kvstore_rdb::packed::crc64(0, &payload).to_le_bytes());
    let mut replica = Replica::new();
    assert_eq!(replica.call(&[b"RESTORE", b"k", b"0", &payload]), "+OK\r\n");
    replica.check(&[("STRLEN k", &format!(":{len}"))]);
}
