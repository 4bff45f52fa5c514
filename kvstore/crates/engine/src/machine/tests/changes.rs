//! The change stream.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use paxos::Slot;
use paxos_testkit::search;

use super::workload::Workload;
use crate::{
    Kind, LookupCounters, Machine, Operation, Record, Shards, Store,
    changes::{ChangeSettings, position, restart, stream_name},
    dispatch::{answer_query, apply_entry},
    events::Classes,
    exec::EventBuffer,
    machine::snapshot,
    op, parts,
    store::Pins,
    testing::{Replica, encoded, saved},
    types::{Stream, changes},
};

const NAME: &str = "__kvstore__:changes";

type Fields = BTreeMap<String, Vec<u8>>;

fn apply(replica: &mut Replica, operation: Operation, operands: &[impl AsRef<[u8]>]) -> String {
    let operands: Vec<_> = operands.iter().map(AsRef::as_ref).collect();
    String::from_utf8_lossy(&replica.apply(replica.encode(&operation, &operands))).trim_end().into()
}

fn settings(patterns: &str, max_memory: u64) -> ChangeSettings {
    ChangeSettings { patterns: patterns.into(), max_memory, max_value_bytes: 600 }
}

pub(super) fn configure(replica: &mut Replica, revision: u64, patterns: &str, max_memory: u64) {
    let operands = settings(patterns, max_memory).operands(revision, 0);
    assert_eq!(apply(replica, op::CONFIGURE_CHANGES, &operands), "+OK");
}

/// Its IDs start at `1000000-1`.
fn recording(patterns: &str, max_memory: u64) -> Replica {
    let mut replica = Replica::new();
    configure(&mut replica, 1, patterns, max_memory);
    replica
}

/// Like [`recording`], with a clock that suits a [`Workload`].
pub(super) fn recording_store(max_memory: u64) -> Store {
    let mut store = Store::default();
    store.upgrade(crate::ClusterVersion::V5, None);
    store.changes.settings_revision = 1;
    changes::configure(&mut store, settings("*", max_memory), NAME, 1);
    store
}

/// `@` stands for the stream.
fn ask(replica: &mut Replica, line: &str) -> String {
    replica.ask(&line.replace('@', NAME))
}

fn run(replica: &mut Replica, lines: &str) {
    for line in lines.split("; ") {
        let reply = ask(replica, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

#[track_caller]
fn assert_gap(replica: &mut Replica, line: &str, reason: &str) {
    let reply = ask(replica, line);
    assert!(reply.starts_with("-GAP") && reply.contains(reason), "{reply}");
}

fn entries(store: &Store, first: usize) -> Vec<Fields> {
    let pins = Pins::default();
    let entries = Stream::of(store.get(0, NAME.as_bytes()).unwrap().tables(&pins)).entries();
    let decoded = entries.scan(first..entries.len(), |entry| {
        let items: Vec<_> = entry.fields().1.collect();
        items.chunks(2).map(|pair| (text(pair[0]), pair[1].to_vec())).collect()
    });
    decoded.collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

/// `event db key value` for each entry.
fn log(replica: &Replica) -> String {
    let line = |fields: &Fields| {
        let present = ["event", "db", "key", "value"].into_iter().filter_map(|name| fields.get(name));
        present.map(|value| text(value)).collect::<Vec<_>>().join(" ")
    };
    entries(replica.machine.store(), 0).iter().map(line).collect::<Vec<_>>().join("; ")
}

fn fill(replica: &mut Replica, keys: usize) {
    (0..keys).for_each(|key| run(replica, &format!("SET k{key} v")));
}

fn memory(replica: &Replica) -> usize {
    replica.machine.database(0, None).memory_usage(NAME.as_bytes()).unwrap()
}

#[test]
fn selected_keys_are_recorded_with_their_revision_and_small_values() {
    let mut replica = recording("a* b", 1 << 20);
    run(&mut replica, &format!("MSET a 1 b 2 c 3; SET b {}; SADD as x; MOVE a 2", "v".repeat(601)));
    assert_eq!(log(&replica), "set 0 a 1; set 0 b 2; set 0 b; sadd 0 as; move_from 0 a; move_to 2 a 1");
    assert_eq!(ask(&mut replica, "KV.REV as"), ":5");
    assert_eq!(
        ask(&mut replica, "XRANGE @ 1000000-4 + COUNT 1"),
        "*1 *2 $9 1000000-4 *8 $5 event $4 sadd $8 revision $1 5 $2 db $1 0 $3 key $2 as"
    );
}

#[test]
fn the_expiry_of_keys_and_fields_is_recorded_once() {
    let mut replica = recording("other", 1 << 20);
    run(&mut replica, "SET a 1 PX 5; SET b 1 PX 5; HSET h f v g v; HPEXPIRE h 5 FIELDS 1 f");
    configure(&mut replica, 2, "*", 1 << 20);
    replica.now += 10;
    run(&mut replica, "INCRBY a 7; DEL b; HDEL h f");
    replica.tick();
    assert_eq!(log(&replica), "patterns *; expired 0 a; incrby 0 a 7; hexpired 0 h; expired 0 b");
}

#[test]
fn flushes_and_swaps_are_recorded_and_spare_the_stream() {
    let mut replica = recording("a", 1 << 20);
    run(&mut replica, "XGROUP CREATE @ g $; SET a 1; SWAPDB 0 3; FLUSHDB; FLUSHALL; XINFO CONSUMERS @ g");
    assert_eq!(log(&replica), "set 0 a 1; swapdb 0 3; flushdb 0; flushall");
    assert_eq!(replica.machine.database(5, None).query(&op::XLEN, [NAME.as_bytes()]).unwrap(), ":4\r\n");
    replica.check(&[("DBSIZE", ":0"), ("KEYS *", "*0")]);
}

#[test]
fn clients_cannot_change_the_entries_and_a_key_of_the_same_name_is_kept() {
    let mut replica = Replica::new();
    run(&mut replica, "SET @ mine; RPUSH l 1");
    configure(&mut replica, 1, "*", 1 << 20);
    let writes = "DEL l @; SET @ v; RENAME @ x; RENAME l @; COPY l @ REPLACE; MOVE @ 1; EXPIRE @ 1; \
                  XADD @ * f v; XTRIM @ MAXLEN 0; XDEL @ 1-1; XSETID @ 9-9; XACKDEL @ g IDS 1 1-1; \
                  SORT l STORE x STORE @; EVAL redis.call('DEL',KEYS[1]) 1 @";
    for write in writes.split("; ") {
        assert!(ask(&mut replica, write).contains("the change stream is read-only"), "{write}");
    }
    run(&mut replica, "SET a @");
    assert_eq!(log(&replica), format!("set 0 a {NAME}"));
    configure(&mut replica, 2, "", 0);
    assert_eq!(ask(&mut replica, "GET @"), "$4 mine");
}

#[test]
fn a_rollback_undoes_changes_and_acknowledgements() {
    let mut replica = recording("*", 1 << 20);
    run(&mut replica, "XGROUP CREATE @ g $; SADD s a; XREADGROUP GROUP g c STREAMS @ >");
    let transaction = [
        Bytes::from("0"),
        encoded(op::XACK, &[NAME, "g", "1000000-1"]),
        encoded(op::SET, &[&"k".repeat(1 << 20), "more than the stream retains"]),
        encoded(op::SRANDMEMBER, &["s", "-1000000000"]),
    ];
    assert!(apply(&mut replica, op::EXEC, &transaction).contains("nothing of it has happened"));
    assert!(ask(&mut replica, "EVAL redis.call('SET','kept',1)error() 0").starts_with('-'));
    assert_eq!(log(&replica), "sadd 0 s; set 0 kept 1");
    assert_eq!(position(replica.machine.store()).unwrap().1, "1000000-2");
    assert_eq!(ask(&mut replica, "XACK @ g 1000000-1"), ":1");
}

#[test]
fn a_reader_gets_an_error_exactly_when_it_has_fallen_behind_retention() {
    let mut replica = recording("*", 20_000);
    fill(&mut replica, 1_000);
    assert!((15_000..=20_000).contains(&memory(&replica)), "{}", memory(&replica));
    let trimmed = 1_000 - entries(replica.machine.store(), 0).len();
    run(&mut replica, &format!("XREAD STREAMS @ 1000000-{trimmed}; XREAD STREAMS @ 0; XREAD STREAMS @ +"));
    assert_gap(&mut replica, &format!("XREAD STREAMS @ 1000000-{}", trimmed - 1), "no longer retained");
    configure(&mut replica, 2, "*", 10_000);
    assert!(memory(&replica) <= 10_000);
}

#[test]
fn a_group_gets_an_error_once_an_undelivered_or_unacknowledged_change_is_trimmed() {
    let mut replica = recording("*", 20_000);
    run(
        &mut replica,
        "XGROUP CREATE @ idle $; XGROUP CREATE @ g $; SET a 1; XREADGROUP GROUP g c STREAMS @ >",
    );
    fill(&mut replica, 1_000);
    run(&mut replica, "XGROUP SETID @ g $");
    assert_gap(&mut replica, "XREADGROUP GROUP idle c STREAMS @ >", "after 1000000-0");
    assert_gap(&mut replica, "XREADGROUP GROUP g c STREAMS @ >", "unacknowledged change 1000000-1");
    run(&mut replica, "XACK @ g 1000000-1; XREADGROUP GROUP g c STREAMS @ >");
}

#[test]
fn a_group_that_starts_at_zero_misses_no_trimmed_change_silently() {
    let mut replica = recording("*", 20_000);
    run(
        &mut replica,
        "SET a 1; XGROUP CREATE @ created 0; XGROUP CREATE @ reset $; XGROUP SETID @ reset 0-0",
    );
    fill(&mut replica, 1_000);
    for group in ["created", "reset"] {
        assert_gap(&mut replica, &format!("XREADGROUP GROUP {group} c STREAMS @ >"), "after 1000000-0");
    }
    run(&mut replica, "XGROUP SETID @ reset 0; XREADGROUP GROUP reset c STREAMS @ >");
}

#[test]
fn a_command_with_more_changes_than_are_retained_leaves_a_gap_in_bounded_memory() {
    let mut replica = recording("*", 20_000);
    run(&mut replica, "SET a 1");
    let script = ["for i = 1, 20000 do redis.call('SET', 'k', ARGV[1]) end", "0", &"v".repeat(600)];
    let peak = allocation_counter::measure(|| _ = apply(&mut replica, op::EVAL, &script)).bytes_max;
    assert!(peak < 6 << 20, "{peak}");
    assert_gap(&mut replica, "XREAD STREAMS @ 1000000-1", "no longer retained");
    run(&mut replica, "SET b 2; XREAD STREAMS @ 1000000-20001");
    assert_eq!(log(&replica), "set 0 b 2");
}

#[test]
fn switching_the_stream_off_and_on_is_a_gap_and_late_settings_are_ignored() {
    let mut replica = recording("*", 1 << 20);
    configure(&mut replica, 3, "", 0);
    let mut replica = replica.restored();
    configure(&mut replica, 2, "*", 1 << 20);
    assert_gap(&mut replica, "XREAD STREAMS @ 1000000-0", "is off");
    configure(&mut replica, 4, "*", 1 << 20);
    assert_gap(&mut replica, "XREAD STREAMS @ 1000000-0", "was off");
}

#[test]
fn a_restored_cluster_starts_a_new_epoch_even_if_its_clock_is_behind() {
    let mut replica = recording("*", 1 << 20);
    apply(&mut replica, op::SET_SETTINGS, &[ChangeSettings::KEYS, "*"]);
    run(&mut replica, "SET a 1");
    let mut groups = [replica.machine.store().clone()];
    restart(&mut groups, 5);
    replica.machine = Machine::with_store(groups[0].clone(), Slot(1));
    run(&mut replica, "SET b 2; SET c 3");
    assert_gap(&mut replica, "XREAD STREAMS @ 1000000-1", "restored");
    assert_eq!(log(&replica), "set 0 b; set 0 c");
}

#[test]
fn the_stream_counts_toward_the_memory_limit_and_records_evictions() {
    let mut replica = recording("*", 1 << 30);
    fill(&mut replica, 2_000);
    apply(&mut replica, op::LIMIT_MEMORY, &["100000", "100000", "1000000000", "2"]);
    assert!(memory(&replica) <= 25_000);
    fill(&mut replica, 2_000);
    let store = replica.machine.store();
    assert_eq!(store.used_memory(), store.database(0).footprint() + memory(&replica) as u64);
    assert!(
        store.used_memory() < 101_000 && store.totals().keys > 500 && log(&replica).contains("evicted 0 k")
    );
}

#[test]
fn an_import_may_begin_and_is_recorded() {
    let mut replica = recording("*", 1 << 20);
    assert_eq!(apply(&mut replica, op::IMPORT_BEGIN, &["7"]), "+OK");
    for _ in 0..2 {
        apply(&mut replica, op::IMPORT_APPLY, &[b"7", b"0", &encoded(op::INCR, &["n"])[..]]);
    }
    run(&mut replica, "XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >; XACK @ g 1000000-1");
    assert!(ask(&mut replica, "XGROUP CREATE other @ 0 MKSTREAM").starts_with("-READONLY"));
    assert_eq!(log(&replica), "incrby 0 n 1");
}

#[test]
fn the_name_of_a_stream_belongs_to_its_group() {
    for shards in [1, 2, 7, Shards::MAX_GROUPS].map(Shards::new) {
        for group in [0, shards.groups() / 2, shards.groups() - 1] {
            assert_eq!(shards.group_of(stream_name(shards, group).unwrap().as_bytes()), group);
        }
        assert_eq!(stream_name(shards, shards.groups()), None);
    }
}

fn execute(store: &mut Store, classes: Classes, entry: &[u8], is_write: bool) -> Bytes {
    let mut reply = BytesMut::new();
    let mut events = EventBuffer::default();
    events.classes = classes;
    if is_write {
        apply_entry(store, &mut events, entry, &mut reply).unwrap();
    } else {
        answer_query(store, None, entry, 0, &LookupCounters::default(), &mut reply);
    }
    reply.freeze()
}

#[test]
#[ignore = "slow"]
fn replicas_agree_whatever_their_subscribers_and_snapshots() {
    let mut one = recording_store(50_000);
    let mut other = recording_store(50_000);
    Workload::run(1, 5, 3_000, |entry, is_write| {
        if is_write && other.revision().is_multiple_of(100) {
            let bytes = saved(&Machine::with_store(other.clone(), Slot(1)));
            other = snapshot::read(&mut &bytes[..], None, None).unwrap();
        }
        let reply = execute(&mut one, Classes::ALL, entry, is_write);
        assert_eq!(execute(&mut other, Classes::NONE, entry, is_write), reply);
        assert_eq!((one.digest(), one.used_memory()), (other.digest(), other.used_memory()));
        reply
    });
}

/// The value and TTL. Of a stream, only the entries count.
fn content(record: &Record) -> String {
    let count = if record.kind() == Kind::Stream { record.element_count() } else { usize::MAX };
    let parts: Vec<_> = parts(record).take(count).collect();
    format!("{:?} {:?} {parts:?}", record.expires_at(), record.read_string(0..record.string_len()))
}

/// Adds the store's keys. Iterating over them is slow, so it does that only if some are missing.
fn collect_keys(store: &Store, keys: &mut BTreeSet<(u8, Vec<u8>)>) {
    let stored = keys.iter().filter(|(db, key)| store.database(*db).stored(key).is_some());
    if stored.count() as u64 != store.totals().keys {
        for (db, keyspace) in store.databases() {
            keys.extend(keyspace.iter().map(|record| (db, record.key().to_vec())));
        }
    }
}

/// Compares the changes of one log entry with the difference that it made.
fn check_changes(
    before: &Store,
    after: &Store,
    keys: &BTreeSet<(u8, Vec<u8>)>,
    changes: &[Fields],
) -> Result<(), String> {
    for (db, key) in keys.iter().map(|(db, key)| (*db, key.as_slice())) {
        let of_db = || changes.iter().filter(|it| it.get("db").is_none_or(|it| text(it) == db.to_string()));
        if of_db().any(|it| !it.contains_key("key")) || changes.iter().any(|it| it["event"] == b"swapdb") {
            continue;
        }
        let own: Vec<_> = of_db().filter(|it| it["key"] == key).collect();
        let events: Vec<_> = own.iter().map(|it| text(&it["event"])).collect();
        let [old, new] = [before, after].map(|store| store.database(db).stored(key));
        let fail = |what| Err(format!("{what} for {} in {db}: {events:?}", text(key)));
        let Some(last) = own.last() else {
            if old.map(Record::revision) != new.map(Record::revision) && old.map(content) != new.map(content)
            {
                return fail("no change");
            }
            continue;
        };
        // The workload has pushes without an element, which a server rejects.
        if last["event"].ends_with(b"push") && after.get(db, key).is_none() {
            continue;
        }
        if old.is_some_and(|old| old.is_expired(after.clock())) != (events[0] == "expired") {
            return fail("wrong expiry");
        }
        if ["del", "expired", "rename_from", "move_from"].contains(&&*text(&last["event"])) != new.is_none() {
            return fail("wrong removal");
        }
        let small = new.filter(|new| new.kind() == Kind::String && new.string_len() <= 600);
        if last.get("value") != small.map(|new| new.read_string(0..new.string_len()).to_vec()).as_ref() {
            return fail("wrong value");
        }
    }
    Ok(())
}

/// Makes some of the keys that occur in `entry` expire, without removing them.
fn expire_some(store: &mut Store, keys: &BTreeSet<(u8, Vec<u8>)>, entry: &[u8], random: &mut fastrand::Rng) {
    let entry = text(entry);
    for (db, key) in keys {
        if random.u8(..8) == 0
            && entry.contains(&text(key))
            && let Some(record) = store.database(*db).get(key).cloned()
        {
            store.database_mut(*db).put_value_of(&record, key, Some(1));
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_change_of_a_random_workload_is_recorded() {
    for seed in search::seeds(0..1) {
        let mut store = recording_store(1 << 30);
        let mut seen = 0;
        let mut keys = BTreeSet::new();
        let mut random = fastrand::Rng::with_seed(seed);
        Workload::run(seed, 5, 3_000, |entry, is_write| {
            if !is_write {
                return execute(&mut store, Classes::NONE, entry, is_write);
            }
            expire_some(&mut store, &keys, entry, &mut random);
            let before = store.clone();
            let reply = execute(&mut store, Classes::NONE, entry, is_write);
            let changes = entries(&store, seen);
            seen += changes.len();
            assert!(changes.iter().all(|it| text(&it["revision"]) == store.revision().to_string()));
            collect_keys(&store, &mut keys);
            let outcome = check_changes(&before, &store, &keys, &changes);
            assert_eq!(outcome, Ok(()), "seed {seed}: {}", entry.escape_ascii());
            reply
        });
        assert!(seen > 300, "{seen}");
    }
}
