//! Machines that keep their values on disk.

use std::{cell::Cell, io, sync::Arc};

use bytes::Bytes;
use kvstore_blobs::{BlobId, BlobStore, MemoryBlobs, Operation as Fault};
use paxos::{
    ApplyCommand, Ballot, Chosen, Persistent, ProposalId, StateMachine,
    testing::{database::Database, sim::Random, state_machine::check_database},
};

use super::{
    changes::{configure, recording_store},
    golden::fingerprint_of,
    workload::Workload,
};
use crate::{
    ClusterVersion, Machine, Store, ValueCache, catch_disk_errors,
    events::Feed,
    machine::residency::entry_may_miss,
    may_read_values, op, parts,
    store::digest::key_hash,
    testing::{Drive, Replica, encoded, saved},
};

const KIB: u64 = 1 << 10;

type Inject<T> = fn(&MemoryBlobs, BlobId) -> T;

/// A replica with a blob store of its own.
struct Tiered {
    blobs: MemoryBlobs,
    cache: ValueCache,
    replica: Replica,
}

impl Tiered {
    fn new(capacity: u64) -> Self {
        let mut tiered = Self::open(MemoryBlobs::new(), capacity).unwrap();
        tiered.replica.machine.run(op::UPGRADE, &[&ClusterVersion::NEWEST.to_string()]);
        tiered
    }

    fn open(blobs: MemoryBlobs, capacity: u64) -> io::Result<Self> {
        let cache = ValueCache::new(Arc::new(blobs.clone()), capacity)?;
        let machine = Machine::open(&cache, 0, Feed::default())?;
        Ok(Self { blobs, cache, replica: Replica { machine, now: 1_000_000 } })
    }

    fn machine(&mut self) -> &mut Machine {
        &mut self.replica.machine
    }

    fn ask(&mut self, line: &str) -> String {
        self.replica.ask(line)
    }

    fn encode(&self, line: &str) -> Bytes {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        self.replica.encode(op::named(args[0]).unwrap(), &args[1..])
    }

    /// How many blobs `work` reads.
    fn reads(&mut self, work: impl FnOnce(&mut Self)) -> u64 {
        let before = self.blobs.reads();
        work(self);
        self.blobs.reads() - before
    }

    fn reads_of(&mut self, line: &str) -> u64 {
        self.reads(|it| assert!(!it.ask(line).starts_with('-'), "{line}"))
    }

    fn checkpoint(&mut self) -> io::Result<()> {
        self.machine().checkpoint().unwrap().write_to(&mut io::sink())
    }

    /// Stops the replica, and loses everything that was not synced.
    fn crash(self) -> MemoryBlobs {
        let Self { blobs, cache, replica } = self;
        drop((replica, cache));
        blobs.crash();
        blobs
    }

    /// Restarts from a new checkpoint, with an empty cache.
    fn restart(mut self, capacity: u64) -> Self {
        self.checkpoint().unwrap();
        Self::open(self.crash(), capacity).unwrap()
    }

    /// The number of blobs on disk once the dead ones are deleted.
    fn blobs_on_disk(&self) -> usize {
        self.cache.inner().delete_dead().unwrap();
        self.blobs.len()
    }

    fn ids(&self) -> Vec<BlobId> {
        self.blobs.list(BlobId::new(0, 0), usize::MAX).unwrap()
    }

    /// Sets the keys `{prefix}0` and so on to values of 1 KiB.
    fn fill(&mut self, prefix: &str, keys: usize) {
        for key in 0..keys {
            self.ask(&format!("SET {prefix}{key} {}", value(key)));
        }
    }

    /// Reads keys as `fill` wrote them. Unloading keeps up, as it does with a real disk.
    fn get_all(&mut self, prefix: &str, keys: usize) {
        for key in 0..keys {
            assert_eq!(self.ask(&format!("GET {prefix}{key}")), format!("$1024 {}", value(key)));
            self.cache.inner().catch_up().unwrap();
        }
    }

    /// Adds a value of each kind and form.
    fn add_samples(&mut self) {
        for line in samples() {
            assert!(!self.ask(&line).starts_with('-'), "{line}");
        }
    }
}

fn value(number: usize) -> String {
    format!("{number:01024}")
}

fn samples() -> Vec<String> {
    let each = |count, item: fn(usize) -> String| (0..count).map(item).collect::<Vec<_>>().join(" ");
    let mut lines = vec![
        format!("SET string {}", value(1)),
        format!("SET long {}", value(2).repeat(200)),
        "SETBIT sparse 4000000 1".into(),
        format!("HSET packed a {} b 2", value(3)),
        "HPEXPIRE packed 5000 FIELDS 1 b".into(),
        format!("RPUSH list {}", each(5_000, |at| at.to_string())),
        format!("SADD set {}", each(500, |at| at.to_string())),
        format!("HSET hash {}", each(500, |at| format!("{at} v{at}"))),
        format!("HPEXPIRE hash 9000 FIELDS 200 {}", each(200, |at| (at + 100).to_string())),
        format!("ZADD zset {}", each(1_000, |at| format!("{at} m{at}"))),
    ];
    lines.extend((1..=1_100).map(|id| format!("XADD stream {id}-0 field {id}")));
    lines.extend(["XGROUP CREATE stream g 0", "XREADGROUP GROUP g c STREAMS stream >"].map(String::from));
    lines.push("COPY list shared".into());
    lines
}

fn untiered_samples() -> Replica {
    let mut replica = Replica::new();
    samples().iter().for_each(|line| _ = replica.ask(line));
    replica
}

#[test]
#[ignore = "slow"]
fn unloading_everything_after_each_command_changes_no_reply_cost_digest_or_snapshot() {
    for version in [2, ClusterVersion::NEWEST.0] {
        let cache = ValueCache::new(Arc::new(MemoryBlobs::new()), 0).unwrap();
        let mut store = Store::default();
        store.spill_to(&cache, 0).unwrap();
        let tiered = fingerprint_of(store, version, 2_500, || cache.inner().trim().unwrap());
        assert_eq!(tiered, fingerprint_of(Store::default(), version, 2_500, || {}), "version {version}");
        cache.inner().delete_dead().unwrap();
        let stats = cache.stats();
        assert!(stats.misses > 500, "{stats:?}");
        assert_eq!((stats.resident_bytes, stats.disk_blobs, stats.disk_bytes), (0, 0, 0));
    }
}

#[test]
fn the_change_stream_does_not_depend_on_where_values_are() {
    let cache = ValueCache::new(Arc::new(MemoryBlobs::new()), 0).unwrap();
    let mut store = recording_store(50_000);
    store.spill_to(&cache, 0).unwrap();
    let tiered = fingerprint_of(store, 5, 1_500, || cache.inner().trim().unwrap());
    assert_eq!(tiered, fingerprint_of(recording_store(50_000), 5, 1_500, || {}));
}

#[test]
fn the_change_stream_survives_a_checkpoint_and_omits_prefetches() {
    let mut tiered = Tiered::new(0);
    configure(&mut tiered.replica, 1, "*", 1 << 20);
    tiered.fill("k", 200);
    let mut tiered = tiered.restart(0);
    let append = tiered.encode("APPEND k0 x");
    tiered.machine().prefetch(&[append]).unwrap().run();
    tiered.ask("APPEND k0 x");
    assert_eq!(tiered.ask("XLEN __kvstore__:changes"), ":201");
    assert_eq!(tiered.reads_of("XRANGE __kvstore__:changes - +"), 0);
}

#[test]
#[ignore = "slow"]
fn a_random_workload_survives_restarts_reads_the_disk_only_when_predicted_and_leaks_no_blob() {
    let mut tiered = Some(Tiered::new(0));
    let mut plain = Replica::new().machine;
    let mut count = 0;
    Workload::run(41, ClusterVersion::NEWEST.0, 2_500, |entry, is_write| {
        let entry = Bytes::copy_from_slice(entry);
        let it = tiered.as_mut().unwrap();
        let (is_predicted, before);
        let reply = if is_write {
            is_predicted = plain.may_be_slow(&entry) || entry_may_miss(it.machine().store(), &entry);
            before = it.blobs.reads();
            // Otherwise a command could have to read back what it has just written.
            it.blobs.fail(Fault::Put);
            let reply = it.replica.apply(entry.clone());
            it.blobs.heal();
            it.cache.inner().trim().unwrap();
            assert_eq!(reply, plain.try_apply_one(entry.clone()).unwrap());
            reply
        } else {
            before = it.blobs.reads();
            is_predicted = it.machine().query_may_be_slow(&entry);
            it.machine().try_query(entry.clone()).unwrap()
        };
        assert!(is_predicted || it.blobs.reads() == before, "{}", entry.escape_ascii());
        count += 1;
        if count % 500 == 0 {
            tiered = tiered.take().map(|it| it.restart(0));
            let it = tiered.as_mut().unwrap();
            assert_eq!((it.machine().digest(), saved(it.machine())), (plain.digest(), saved(&plain)));
            assert_eq!(it.machine().store().used_memory(), plain.store().used_memory());
            // In addition to the values, there are a root and one segment.
            assert_eq!(it.blobs_on_disk() as u64, it.cache.stats().disk_blobs + 2);
        }
        reply
    });
    let mut tiered = tiered.unwrap();
    tiered.ask("FLUSHALL");
    tiered.checkpoint().unwrap();
    assert_eq!((tiered.blobs_on_disk(), tiered.cache.stats().disk_bytes), (2, 0));
}

struct InMemory(MemoryBlobs, u64);

impl Database<Machine> for InMemory {
    fn open(&mut self) -> Machine {
        Tiered::open(self.0.clone(), self.1).unwrap().replica.machine
    }

    fn backup(&self) -> Box<dyn Database<Machine>> {
        unimplemented!("only the simulator copies databases")
    }

    fn lose_unsynced(&mut self, random: &mut Random) {
        if random.chance(500) {
            self.0.crash();
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_tiered_machine_keeps_the_contract_of_machines_on_disk() {
    let mut commands = vec![encoded(op::SET, &["first", &value(0)])];
    for round in 0..4 {
        let key = format!("key{}", round % 3);
        let value = value(round);
        commands.push(encoded(op::APPEND, &[&key, &value.repeat(9)]));
        commands.push(encoded(op::UPGRADE, &[&(round + 1).min(4).to_string()]));
        commands.push(encoded(op::RPUSH, &["list", &value, &value]));
        commands.push(encoded(op::HSET, &["hash", &key, &value]));
        commands.push(if round == 2 {
            encoded(op::DEL, &["first", "key1"])
        } else {
            encoded(op::LPOP, &["list"])
        });
    }
    let mut queries = vec![encoded(op::LRANGE, &["list", "0", "-1"]), encoded(op::HGETALL, &["hash"])];
    queries.extend(["first", "key0", "key1", "key2"].map(|key| encoded(op::GET, &[key])));
    for capacity in [0, 1 << 20] {
        check_database(|| InMemory(MemoryBlobs::new(), capacity), &commands, &queries).unwrap();
    }
}

#[test]
fn a_command_reads_only_the_blobs_that_it_needs() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    let cases = [
        ("GET string", 1),
        ("GETRANGE long 5000 5010", 1),
        ("GETBIT sparse 7", 0),
        ("HGET packed a", 1),
        ("LINDEX list 2500", 1),
        ("LRANGE list 60 70", 2),
        ("SISMEMBER set 250", 1),
        ("HGET hash 250", 1),
        ("ZSCORE zset m500", 1),
        ("ZRANK zset m500", 2),
        ("ZREVRANGE zset 0 5", 1),
        ("XRANGE stream 700 701", 1),
        ("LSET list 2500 x", 1),
        ("LPOP list", 2),
        ("RPUSH list x", 1),
        ("SETRANGE long 5000 x", 2),
        ("XADD stream * field value", 1),
    ];
    for (line, reads) in cases {
        assert_eq!(tiered.reads_of(line), reads, "{line}");
    }
}

#[test]
fn metadata_metering_overwriting_and_expiry_read_no_blob() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    let keys = ["string", "long", "packed", "list", "set", "hash", "zset", "stream"];
    keys.iter().for_each(|key| _ = tiered.ask(&format!("PEXPIRE {key} 100")));
    let reads = tiered.reads(|it| {
        for line in ["STRLEN string", "STRLEN long", "LLEN list", "SCARD set", "ZCARD zset", "SCAN 0"] {
            it.ask(line);
        }
        for key in keys {
            ["TYPE", "PTTL", "EXISTS"].iter().for_each(|name| _ = it.ask(&format!("{name} {key}")));
            assert!(it.machine().database(0, None).memory_usage(key.as_bytes()).is_some());
        }
        it.replica.check(&[("SET shared 1", "+OK"), ("DEL sparse", ":1")]);
        it.replica.now += 1_000;
        it.replica.tick();
        assert_eq!(it.ask("DBSIZE"), ":1");
    });
    assert_eq!(reads, 0);
}

#[test]
fn a_restart_reads_only_the_index_and_finds_every_value() {
    let mut tiered = Tiered::new(1 << 20);
    let mut plain = untiered_samples();
    tiered.add_samples();
    let before = tiered.blobs.reads();
    let mut tiered = tiered.restart(0);
    assert_eq!(tiered.blobs.reads() - before, 2);
    assert_eq!(tiered.machine().store().next_expiry(), plain.machine.store().next_expiry());
    let writes = [
        "LPUSH shared x",
        "LTRIM list 100 4000",
        "SETBIT sparse 4000000 0",
        "APPEND long x",
        "ZPOPMIN zset 990",
    ];
    for line in writes.into_iter().chain(["DUMP stream", "DUMP hash", "DUMP set", "DUMP zset", "DUMP list"]) {
        assert_eq!(tiered.ask(line), plain.ask(line), "{line}");
    }
    assert_eq!(tiered.machine().digest(), plain.machine.digest());
    assert!(saved(tiered.machine()) == saved(&plain.machine));
}

#[test]
fn a_frozen_copy_keeps_its_values_through_flushall_and_checkpoints() {
    let mut tiered = Tiered::new(64 * KIB);
    tiered.add_samples();
    let frozen = tiered.machine().snapshot().unwrap();
    // The background thread is still unloading these.
    tiered.fill("key", 200);
    tiered.ask("FLUSHALL");
    tiered.checkpoint().unwrap();
    let mut bytes = Vec::new();
    frozen.write_to(&mut bytes).unwrap();
    assert!(bytes == saved(&untiered_samples().machine));
    assert_eq!((tiered.blobs_on_disk(), tiered.cache.stats().resident_bytes), (2, 0));
}

#[test]
fn a_dead_blob_stays_only_while_the_last_checkpoint_needs_it() {
    let mut tiered = Tiered::new(0);
    tiered.fill("key", 10);
    tiered.checkpoint().unwrap();
    (0..3).for_each(|_| tiered.fill("key", 10));
    assert_eq!((tiered.blobs_on_disk(), tiered.cache.stats().reclaimable_bytes), (22, 10 * KIB));
    // The new values survive the crash as orphans.
    tiered.blobs.sync().unwrap();
    let mut tiered = Tiered::open(tiered.crash(), 0).unwrap();
    assert_eq!(tiered.blobs_on_disk(), 12);
    tiered.get_all("key", 10);
    tiered.fill("key", 10);
    tiered.checkpoint().unwrap();
    let stats = tiered.cache.stats();
    assert_eq!((tiered.blobs.len(), stats.disk_bytes, stats.reclaimable_bytes), (12, 10 * KIB, 0));
}

#[test]
fn a_value_that_is_overwritten_while_cached_never_reaches_the_disk() {
    let mut tiered = Tiered::new(64 * KIB);
    (0..50).for_each(|_| tiered.fill("key", 10));
    assert_eq!(tiered.cache.stats().written_bytes, 0);
}

#[test]
fn scans_snapshots_and_backups_leave_the_hot_values_in_the_cache() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    tiered.fill("hot", 100);
    tiered.fill("cold", 1_000);
    let mut tiered = tiered.restart(256 * KIB);
    tiered.get_all("hot", 100);
    tiered.get_all("cold", 2);
    tiered.get_all("hot", 100);
    let before = tiered.cache.stats();
    saved(tiered.machine());
    for (_, record) in tiered.machine().store().records() {
        assert!(record.read_string(0..record.string_len()).len() + parts(record).count() > 0);
    }
    assert_eq!(tiered.cache.stats(), before);

    tiered.get_all("cold", 1_000);
    for first in (0..1_000).step_by(10) {
        tiered.ask(&format!("ZRANGE zset {first} {}", first + 9));
        tiered.cache.inner().catch_up().unwrap();
    }
    assert!((200 * KIB..=256 * KIB).contains(&tiered.cache.stats().resident_bytes));
    assert_eq!(tiered.reads(|it| it.get_all("hot", 100)), 0);
}

#[test]
fn a_new_hot_set_replaces_the_old_contents_under_a_read_only_load() {
    let mut tiered = Tiered::new(256 * KIB);
    tiered.fill("hot", 150);
    tiered.fill("cold", 1_000);
    (0..3).for_each(|_| tiered.get_all("hot", 150));
    assert_eq!(tiered.reads(|it| it.get_all("hot", 150)), 0);
}

#[test]
fn a_restore_unloads_as_it_goes_even_within_one_value() {
    let mut plain = Replica::new();
    let element = vec![b'x'; 1 << 20];
    (0..48).for_each(|_| _ = plain.call(&[b"RPUSH", b"list", &element]));
    let bytes = saved(&plain.machine);
    let mut tiered = Tiered::new(1 << 20);
    /// Fails the test if too much of what was read is in neither the cache nor the blob store.
    struct Watched<'a>(io::Cursor<&'a [u8]>, ValueCache);
    impl io::Read for Watched<'_> {
        fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
            let stats = self.1.stats();
            assert!(stats.resident_bytes < 36 << 20, "{stats:?}");
            assert!(self.0.position() < stats.resident_bytes + stats.disk_bytes + (8 << 20), "{stats:?}");
            self.0.read(to)
        }
    }
    let mut from = Watched(io::Cursor::new(&bytes), tiered.cache.clone());
    tiered.machine().restore(plain.machine.applied(), &mut from).unwrap();
    assert_eq!(tiered.machine().digest(), plain.machine.digest());
}

#[test]
fn only_commands_that_need_the_disk_leave_the_event_loop() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    let mut tiered = tiered.restart(1 << 20);
    for line in ["GET string", "HGET hash 7", "LINDEX list 9", "GETRANGE long 0 1"] {
        let query = tiered.encode(line);
        assert!(tiered.machine().query_may_be_slow(&query), "{line}");
        let frozen = tiered.machine().freeze_reader().unwrap();
        frozen.view().unwrap().query(query.clone()).unwrap();
        assert!(!tiered.machine().query_may_be_slow(&query), "{line}");
    }
    let query = tiered.encode("ZCARD zset");
    let set = tiered.encode("SET packed 1 EX 5");
    let write = tiered.encode("HSET packed c 3");
    assert!(!tiered.machine().query_may_be_slow(&query) && !tiered.machine().may_be_slow(&set));
    assert!(!may_read_values(&set) && may_read_values(&write) && tiered.machine().may_be_slow(&write));

    let score =
        |machine: &Machine| machine.database(0, None).query(&op::ZSCORE, [&b"zset"[..], b"m7"]).unwrap();
    let copy = tiered.machine().read_cached(score).unwrap_err();
    assert_eq!(score(&copy), tiered.machine().read_cached(score).unwrap());
}

#[test]
fn prefetched_writes_read_nothing_when_they_are_applied() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    let mut tiered = tiered.restart(1 << 20);
    let entries = ["APPEND string x", "HSET packed c 3", "ZADD zset 1.5 m500", "LPOP list"]
        .map(|line| tiered.encode(line));
    let digest = tiered.machine().digest();
    tiered.machine().prefetch(&entries).unwrap().run();
    assert_eq!(tiered.machine().digest(), digest);
    assert!(tiered.machine().prefetch(&entries[..2]).is_none());
    assert_eq!(tiered.reads(|it| entries.into_iter().for_each(|entry| _ = it.replica.apply(entry))), 0);
}

#[test]
fn a_prefetch_gives_up_before_it_holds_much_of_a_large_value() {
    let mut tiered = Tiered::new(0);
    let element = vec![b'x'; 1 << 20];
    (0..24).for_each(|_| _ = tiered.replica.call(&[b"RPUSH", b"list", &element]));
    tiered.cache.inner().trim().unwrap();
    let prefetch = tiered.replica.machine.prefetch(&[tiered.encode("LREM list 0 absent")]).unwrap();
    assert_eq!(tiered.reads(|_| prefetch.run()), 16);
    assert_eq!(tiered.ask("LREM list 0 absent"), ":0");
}

#[test]
fn a_cold_read_between_two_writes_does_not_delay_the_second() {
    let mut tiered = Tiered::new(0);
    tiered.fill("key", 1);
    let batch = tiered.machine().interleaved_reads().batch();
    let header =
        crate::codec::Header { client: Some(batch.push(0, tiered.encode("GET key0"))), ..Default::default() };
    let tagged = crate::codec::encoded_with(header, 0, op::SET.code, [&b"other"[..], b"1"]).freeze();
    assert_eq!(tiered.reads(|it| _ = (it.replica.apply(tagged), it.ask("DEL key0"))), 0);
    assert!(batch.pop_may_block());
    assert_eq!(batch.pop().unwrap(), format!("$1024\r\n{}\r\n", value(0)));
}

#[test]
fn a_value_that_cannot_be_read_halts_the_replica_and_never_becomes_a_reply() {
    let faults: [(Inject<()>, &str); 3] = [
        (|blobs, _| blobs.fail(Fault::Get), "cannot read blob"),
        (|blobs, id| assert!(blobs.corrupt(id)), "has a wrong checksum"),
        (|blobs, id| assert!(blobs.lose(id)), "is missing"),
    ];
    let uses: [fn(&mut Tiered) -> bool; 6] = [
        |it| it.replica.machine.try_query(it.encode("GET key0")).is_err(),
        |it| {
            it.replica.machine.freeze_reader().unwrap().view().unwrap().query(it.encode("GET key0")).is_err()
        },
        |it| it.replica.machine.try_apply_one(encoded(op::APPEND, &["key0", "x"])).is_err(),
        |it| {
            it.replica
                .machine
                .try_apply_one(it.encode("EVAL return(pcall(redis.call,'GET','key0')) 0"))
                .is_err()
        },
        |it| it.machine().snapshot().unwrap().write_to(&mut io::sink()).is_err(),
        |it| {
            catch_disk_errors(|| it.machine().store().space.get(b"key0").unwrap().read_string(0..1).len())
                .is_err()
        },
    ];
    for (inject, message) in faults {
        for (number, fails) in uses.iter().enumerate() {
            let mut tiered = Tiered::new(0);
            tiered.fill("key", 1);
            inject(&tiered.blobs, tiered.ids()[0]);
            assert!(fails(&mut tiered), "{message}, use {number}");
            assert!(tiered.cache.damage(0).unwrap().contains(message));
            assert!(tiered.machine().health().unwrap_err().text().contains(message));
            assert!(tiered.machine().try_apply_one(encoded(op::DEL, &["other"])).is_err());
            assert_eq!(tiered.cache.stats().read_errors, 1);
        }
    }
    // The groups of a thread share an interpreter, which the failed script must not have changed.
    let script = "EVAL return{tostring({}),collectgarbage('count')} 0";
    let fresh = std::thread::spawn(|| Replica::new().ask(script)).join().unwrap();
    assert_eq!(Replica::new().ask(script), fresh);
}

#[test]
fn a_damaged_checkpoint_is_refused_until_the_group_is_erased() {
    // The blobs are the value, the segment and the root. A damaged value is found only when it is read.
    let faults: [(usize, Inject<bool>); 4] = [
        (0, MemoryBlobs::lose),
        (1, MemoryBlobs::lose),
        (1, MemoryBlobs::corrupt),
        (2, MemoryBlobs::corrupt),
    ];
    for (blob, inject) in faults {
        let mut tiered = Tiered::new(0);
        tiered.fill("key", 1);
        tiered.checkpoint().unwrap();
        let id = tiered.ids()[blob];
        let blobs = tiered.crash();
        assert!(inject(&blobs, id));
        let cache = ValueCache::new(Arc::new(blobs.clone()), 0).unwrap();
        let error = Machine::open(&cache, 0, Feed::default()).unwrap_err();
        assert!(
            error.kind() == io::ErrorKind::InvalidData && error.to_string().contains(&id.to_string()),
            "{error}"
        );
        cache.erase(0).unwrap();
        let machine = Machine::open(&cache, 0, Feed::default()).unwrap();
        assert_eq!((machine.applied().0, cache.damage(0), blobs.len()), (0, None, 0));
    }
}

#[test]
fn values_stay_in_memory_while_the_disk_rejects_writes() {
    for fault in [Fault::Put, Fault::Sync] {
        let mut tiered = Tiered::new(0);
        tiered.fill("old", 5);
        tiered.checkpoint().unwrap();
        tiered.blobs.fail(fault);
        tiered.fill("key", 5);
        assert!(tiered.checkpoint().is_err() && tiered.machine().health().is_ok());
        assert_eq!(tiered.ask("GET key4"), format!("$1024 {}", value(4)));
        tiered.blobs.heal();
        let mut tiered = tiered.restart(0);
        tiered.get_all("key", 5);
        assert_eq!(tiered.blobs_on_disk(), 12);
    }
}

#[test]
fn a_replica_that_cannot_unload_halts_before_it_exhausts_memory() {
    let mut tiered = Tiered::new(0);
    tiered.blobs.fail(Fault::Put);
    let element = "x".repeat(1 << 20);
    let error =
        (0..40).find_map(|_| tiered.machine().try_apply_one(encoded(op::RPUSH, &["list", &element])).err());
    assert!(error.unwrap().text().contains("free disk space"));
    assert_eq!(tiered.cache.damage(0), None);
}

#[test]
fn a_read_only_machine_changes_no_blob() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    tiered.checkpoint().unwrap();
    let expected = key_hash(&saved(tiered.machine()));
    let blobs = tiered.crash();
    blobs.put(&[(BlobId::new(0, 1 << 30), b"orphan")]).unwrap();
    [Fault::Put, Fault::Delete].into_iter().for_each(|fault| blobs.fail(fault));
    let cache = ValueCache::new(Arc::new(blobs), 0).unwrap();
    let mut replica = Replica { machine: Machine::open_read_only(&cache, 0).unwrap(), now: 1_000_000 };
    assert_eq!(key_hash(&saved(&replica.machine)), expected);
    replica.check(&[("APPEND string x", ":1025"), ("LPUSH list x", ":5001"), ("DEL hash", ":1")]);
    assert!(replica.machine.checkpoint().is_err());
    drop(replica);
    cache.inner().delete_dead().unwrap();
    assert_eq!(cache.stats().write_errors, 0);
}

#[test]
fn groups_that_share_a_cache_keep_their_own_checkpoints() {
    let cache = ValueCache::new(Arc::new(MemoryBlobs::new()), 1 << 20).unwrap();
    let open = |group| Machine::open(&cache, group, Feed::default()).unwrap();
    for group in 0..3 {
        let mut machine = open(group);
        machine.run(op::SET, &["key", &value(group as usize)]);
        machine.checkpoint().unwrap().write_to(&mut io::sink()).unwrap();
    }
    cache.erase(1).unwrap();
    let found = [0, 1, 2].map(|group| open(group).run(op::GET, &["key"]));
    assert_eq!(
        found,
        [format!("$1024\r\n{}\r\n", value(0)), "_\r\n".into(), format!("$1024\r\n{}\r\n", value(2))]
    );
}

#[test]
fn a_key_whose_value_is_on_disk_takes_less_than_200_bytes() {
    const KEYS: usize = 5_000;
    let mut tiered = Tiered::new(0);
    tiered.fill("{tag}key:0000", KEYS);
    tiered.checkpoint().unwrap();
    let blobs = tiered.crash();
    let mut opened = None;
    let memory = allocation_counter::measure(|| opened = Tiered::open(blobs, 0).ok());
    assert!(memory.bytes_current / (KEYS as i64) < 200 && opened.is_some(), "{memory:?}");
}

#[test]
fn a_push_or_pop_leaves_the_event_loop_only_if_its_end_of_the_queue_is_on_disk() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    let mut tiered = tiered.restart(1 << 20);
    for line in ["RPUSH list x", "LPOP list", "XADD stream * field value"] {
        let entry = tiered.encode(line);
        assert!(tiered.machine().may_be_slow(&entry), "{line}");
        tiered.replica.apply(entry.clone());
        assert!(!tiered.machine().may_be_slow(&entry), "{line}");
        assert_eq!(tiered.reads_of(line), 0, "{line}");
    }
    for line in ["LPOP list 100", "XADD stream MAXLEN 5 * field value"] {
        assert!(tiered.replica.machine.may_be_slow(&tiered.encode(line)), "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn a_write_to_a_large_value_stays_in_the_event_loop_while_all_its_pages_are_cached() {
    let fields = (0..10_000).map(|at| format!("{at} v{at}")).collect::<Vec<_>>().join(" ");
    let cases = [
        (format!("HSET large {fields}"), "HGETALL large", "HSET large 7 x"),
        (format!("SET large {}", value(1).repeat(200)), "GET large", "SETRANGE large 7 x"),
    ];
    for (create, read_all, write) in cases {
        let mut tiered = Tiered::new(0);
        tiered.fill("cold", 10);
        tiered.ask(&create);
        let is_slow = |it: &Tiered| it.replica.machine.may_be_slow(&it.encode(write));
        let mut tiered = tiered.restart(1 << 20);
        tiered.ask(write);
        assert!(is_slow(&tiered), "{write}");
        tiered.ask(read_all);
        tiered.ask(write);
        assert!(!is_slow(&tiered) && tiered.replica.machine.prefetch(&[tiered.encode(write)]).is_none());
        // New values displace its pages.
        for round in 0..6 {
            tiered.fill(&format!("new{round}:"), 1_000);
            tiered.cache.inner().catch_up().unwrap();
        }
        assert!(is_slow(&tiered), "{write}");
    }
}

#[test]
fn a_copy_that_shares_pages_is_not_taken_for_cached_after_a_restart() {
    let mut tiered = Tiered::new(0);
    tiered.add_samples();
    tiered.ask("LSET shared 2500 x");
    for (read, other) in [("list", "shared"), ("shared", "list")] {
        tiered = tiered.restart(1 << 20);
        tiered.ask(&format!("LRANGE {read} 0 -1"));
        let write = format!("LSET {other} 2500 y");
        assert!(tiered.replica.machine.may_be_slow(&tiered.encode(&write)), "{write}");
    }
}

#[test]
fn the_declared_keys_of_a_restricted_users_script_are_prefetched() {
    let mut tiered = Tiered::new(0);
    tiered.fill("key", 1);
    let script =
        ["+ ~*", &op::EVAL.code.to_string(), "return redis.call('APPEND', KEYS[1], 'x')", "1", "key0"];
    let entry = encoded(op::EVAL_AS, &script);
    assert!(may_read_values(&entry) && tiered.machine().prefetch(&[entry]).is_some());
}

#[test]
fn a_run_that_was_declared_fast_does_not_wait_when_another_group_fills_the_cache() {
    thread_local!(static WRITES: Cell<u32> = const { Cell::new(0) });
    // Failing writes keep the cache full, and show which thread attempts them.
    let blobs = Hooked(MemoryBlobs::new(), |_| WRITES.set(WRITES.get() + 1));
    blobs.0.fail(Fault::Put);
    let cache = ValueCache::new(Arc::new(blobs), 4 * KIB).unwrap();
    let [mut machine, mut other] = [0, 1].map(|group| Machine::open(&cache, group, Feed::default()).unwrap());
    let entry = encoded(op::SET, &["small", "1"]);
    assert!(!machine.may_be_slow(&entry));
    other.run(op::SET, &["large", &value(1).repeat(8)]);
    machine.try_apply_one(entry.clone()).unwrap();
    assert_eq!(WRITES.get(), 0);
    assert!(machine.may_be_slow(&entry));
    machine.try_apply_one(entry).unwrap();
    assert_eq!(WRITES.get(), 1);
}

#[test]
fn a_run_of_cold_writes_loads_its_values_in_advance_and_each_only_once() {
    let mut tiered = Tiered::new(0);
    tiered.fill("key", 40);
    let mut tiered = tiered.restart(1 << 20);
    let slot = tiered.machine().applied().next();
    let mut replies = Vec::new();
    let command = |key| {
        let payload = tiered.encode(&format!("APPEND key{key} x"));
        ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload }
    };
    let commands: Vec<_> = (0..40).map(command).collect();
    tiered.machine().apply(Chosen { upto: slot, commands: &commands }, &mut replies).unwrap();
    assert_eq!(replies, [":1025\r\n"; 40]);
    let stats = tiered.cache.stats();
    assert_eq!((stats.misses, stats.hits), (40, 40));
}

#[test]
fn a_checkpoint_of_a_newer_release_is_not_reported_as_damage() {
    let mut tiered = Tiered::new(0);
    let newer = (ClusterVersion::NEWEST.0 + 1).to_string();
    assert!(tiered.machine().try_apply_one(encoded(op::UPGRADE, &[&newer])).is_err());
    tiered.checkpoint().unwrap();
    let error = Tiered::open(tiered.crash(), 0).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
}

/// A store that calls a function whenever a put or a get fails.
#[derive(Debug)]
struct Hooked(MemoryBlobs, fn(&io::Error));

impl BlobStore for Hooked {
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()> {
        self.0.put(blobs).inspect_err(self.1)
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        self.0.get(id).inspect_err(self.1)
    }

    fn delete(&self, ids: &[BlobId]) -> io::Result<()> {
        self.0.delete(ids)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        self.0.list(from, limit)
    }

    fn disk_usage(&self) -> io::Result<u64> {
        self.0.disk_usage()
    }
}

#[test]
fn a_panic_of_the_storage_engine_counts_as_an_error() {
    let blobs = MemoryBlobs::new();
    let cache = ValueCache::new(Arc::new(Hooked(blobs.clone(), |error| panic!("{error}"))), 0).unwrap();
    let mut machine = Machine::open(&cache, 0, Feed::default()).unwrap();
    blobs.fail(Fault::Put);
    machine.run(op::SET, &["key", "value"]);
    blobs.heal();
    machine.checkpoint().unwrap().write_to(&mut io::sink()).unwrap();
    drop(machine);
    let machine = Machine::open(&cache, 0, Feed::default()).unwrap();
    blobs.fail(Fault::Get);
    assert!(machine.try_query(encoded(op::GET, &["key"])).is_err());
    assert!(cache.damage(0).unwrap().contains("panicked"));
}
