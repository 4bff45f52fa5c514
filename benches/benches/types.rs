//! The cost on a replica of one write to a large value, for each Redis type. Uses a list, set, sorted set,
//! hash and stream of a million members each, and a string of 8 MB, in memory, without log or network.
//!
//! While a snapshot is being written, the first write to each part of a value copies that part. To measure
//! this, the second benchmark always holds a snapshot and takes a new one every 1,000 writes.
//!
//! The last group measures long work: a bulk removal, a script loop, and saving and loading a million keys.
#![allow(missing_docs, reason = "criterion's macros make public items")]

use bytes::Bytes;
use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use kvstore::engine::{ClusterVersion, Machine, codec, op};
use paxos::{ApplyCommand, Ballot, Chosen, ProposalId, SnapshotSource, StateMachine};

const MEMBERS: u64 = 1_000_000;
/// The number of writes between snapshots.
const WRITES: u64 = 1_000;

/// A command's name, and a function that builds the command that adds member N.
type Type = (&'static str, fn(u64) -> Vec<String>);

const TYPES: [Type; 9] = [
    ("SET", |member| words(&["SET", &format!("key:{member}"), "value of a key"])),
    ("RPUSH", |member| words(&["RPUSH", "list", &format!("job:{member}")])),
    ("SADD", |member| words(&["SADD", "set", &format!("member:{member}")])),
    ("ZADD", |member| {
        words(&["ZADD", "ranks", &(member * 7919 % MEMBERS).to_string(), &format!("player:{member}")])
    }),
    ("HSET", |member| words(&["HSET", "hash", &format!("field:{member}"), "value of a field"])),
    ("XADD", |member| words(&["XADD", "stream", &format!("{}-0", member + 1), "field", "value"])),
    ("SETRANGE", |member| words(&["SETRANGE", "string", &offset(member, 8), &format!("{member:08}")])),
    ("BITFIELD", |member| words(&["BITFIELD", "string", "INCRBY", "u8", &offset(member, 64), "1"])),
    ("APPEND", |_| words(&["APPEND", "string", "8 bytes."])),
];

/// A scattered position in a string of `MEMBERS` fields, each `width` bytes or bits wide.
fn offset(member: u64, width: u64) -> String {
    (member * 7919 % MEMBERS * width).to_string()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn encoded(words: &[String]) -> Bytes {
    let operation = op::named(words[0].as_bytes()).expect("Redis has this command");
    codec::encoded(0, operation.code, words[1..].iter().map(String::as_bytes)).freeze()
}

fn apply(machine: &mut Machine, command: Bytes) {
    let slot = machine.applied().next();
    let command = ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload: command };
    let mut replies = Vec::new();
    machine.apply(Chosen { upto: slot, commands: &[command] }, &mut replies).expect("the command is known");
    assert!(replies.iter().all(|reply| reply.first() != Some(&b'-')), "{replies:?}");
}

/// Returns a state machine filled with this many members.
fn filled(member: fn(u64) -> Vec<String>, members: u64) -> Machine {
    let mut machine = Machine::default();
    let level = ClusterVersion::NEWEST.0.to_string();
    apply(&mut machine, codec::encoded(0, op::UPGRADE.code, [level.as_bytes(), b"1"]).freeze());
    (0..members).for_each(|number| apply(&mut machine, encoded(&member(number))));
    machine
}

fn writes(criterion: &mut Criterion) {
    for (name, member) in TYPES {
        let mut machine = filled(member, MEMBERS);
        let mut next = MEMBERS;
        let mut command = || {
            next += 1;
            encoded(&member(next))
        };
        let mut group = criterion.benchmark_group(format!("types: {name}, a million members"));
        group.bench_function("alone", |bencher| {
            bencher.iter_batched(&mut command, |command| apply(&mut machine, command), BatchSize::SmallInput);
        });
        let mut held: Option<Box<dyn SnapshotSource>> = None;
        let mut since = 0;
        group.bench_function("while a snapshot is taken", |bencher| {
            let write = |command| {
                if since % WRITES == 0 {
                    held = Some(machine.snapshot().expect("a snapshot begins"));
                }
                since += 1;
                apply(&mut machine, command);
            };
            bencher.iter_batched(&mut command, write, BatchSize::SmallInput);
        });
        group.finish();
        drop(held);
    }
}

fn long_work(criterion: &mut Criterion) {
    let [(_, key), _, _, (_, ranked), ..] = TYPES;
    let mut group = criterion.benchmark_group("types: long work");
    group.sample_size(10);
    for (name, members, command) in [
        ("ZREMRANGEBYSCORE of 50,000 members", 100_000, &["ZREMRANGEBYSCORE", "ranks", "0", "500000"][..]),
        ("a Lua loop of a million steps", 0, &["EVAL", "local n = 0 for i = 1, 1e6 do n = n + i end", "0"]),
    ] {
        let run = |machine: &mut Machine| apply(machine, encoded(&words(command)));
        group.bench_function(name, |bencher| {
            bencher.iter_batched_ref(|| filled(ranked, members), run, BatchSize::PerIteration);
        });
    }
    let mut machine = filled(key, MEMBERS);
    let mut snapshot = Vec::new();
    let save = |machine: &Machine, to: &mut Vec<u8>| {
        to.clear();
        machine.snapshot().expect("a snapshot begins").write_to(to).expect("memory accepts the bytes");
    };
    save(&machine, &mut snapshot);
    group.bench_function("saving a million keys", |bencher| bencher.iter(|| save(&machine, &mut snapshot)));
    group.bench_function("loading a million keys", |bencher| {
        bencher
            .iter(|| machine.restore(machine.applied(), &mut &snapshot[..]).expect("the snapshot is intact"));
    });
    group.finish();
}

criterion_group!(types, writes, long_work);
criterion_main!(types);
