//! With values on disk, a command's memory must not depend on the size of a collection that it only walks.

use std::{io, ops::Range, slice, sync::Arc};

use allocation_counter::measure;
use bytes::Bytes;
use kvstore_blobs::MemoryBlobs;
use paxos::Persistent;

use crate::{
    ClusterVersion, Machine, ValueCache,
    events::Feed,
    op,
    testing::{Drive, Replica},
};

/// With `item`, each collection has a thousand leaves.
const ITEMS: usize = 3_000;

/// What a command may allocate in addition to its reply: a quarter of a collection.
const MAX_EXTRA_BYTES: u64 = 1 << 20;

/// Long, and equal to the others except for its end.
fn item(number: usize) -> String {
    format!("x{number:01300}")
}

fn open(blobs: &MemoryBlobs, capacity: u64) -> Replica {
    let cache = ValueCache::new(Arc::new(blobs.clone()), capacity).unwrap();
    Replica { machine: Machine::open(&cache, 0, Feed::default()).unwrap(), now: 1_000_000 }
}

fn tiered(blobs: &MemoryBlobs, capacity: u64, version: ClusterVersion) -> Replica {
    let mut replica = open(blobs, capacity);
    replica.machine.run(op::UPGRADE, &[&version.to_string()]);
    replica
}

/// The reply to a command, and the peak of its allocations.
fn measured(replica: &mut Replica, line: &str) -> (Bytes, u64) {
    let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    let mut reply = Bytes::new();
    let peak = measure(|| reply = replica.call(&args)).bytes_max;
    (reply, peak)
}

/// `prefix`, followed by the arguments for each of `numbers`.
fn line(prefix: &str, numbers: impl Iterator<Item = usize>, arguments: impl Fn(usize) -> String) -> String {
    [prefix.to_owned()].into_iter().chain(numbers.map(arguments)).collect::<Vec<_>>().join(" ")
}

/// A script that runs `line`, so that all replicas make the same random choices.
fn logged(line: &str) -> String {
    format!("EVAL return\tredis.call(unpack(ARGV)) 0 {line}")
}

/// A tiered replica and an untiered one that receive the same commands.
struct Pair {
    blobs: MemoryBlobs,
    tiered: Replica,
    plain: Replica,
}

impl Pair {
    fn new(capacity: u64) -> Self {
        let blobs = MemoryBlobs::new();
        Self { tiered: tiered(&blobs, capacity, ClusterVersion::NEWEST), plain: Replica::new(), blobs }
    }

    fn fill(&mut self, prefix: &str, arguments: impl Fn(usize) -> String) {
        self.run(&line(prefix, 0..ITEMS, arguments));
    }

    /// Checks that the replicas agree. Returns the size of the reply and the tiered replica's peak memory.
    fn run(&mut self, line: &str) -> (u64, u64) {
        let expected = measured(&mut self.plain, line).0;
        let (reply, peak) = measured(&mut self.tiered, line);
        assert!(reply == expected && !reply.starts_with(b"-"), "{line:.60}");
        assert_eq!(self.tiered.machine.store().totals(), self.plain.machine.store().totals(), "{line:.60}");
        (reply.len() as u64, peak)
    }

    /// The peak memory of a command in addition to its reply. It is measured on a clone of the store, because
    /// the machine may go on to write blobs on the same thread.
    fn extra_bytes(&mut self, line: &str) -> u64 {
        let mut cost = 0;
        let peak = measure(|| cost = self.tiered.cost_of(line)).bytes_max;
        assert_eq!(cost, self.plain.cost_of(line), "{line:.60}");
        // A buffer doubles as it grows, and the old one is freed after the copy.
        peak.saturating_sub(3 * self.run(line).0)
    }

    fn check(&mut self, lines: &[&str]) {
        let extras = lines.iter().map(|line| (format!("{line:.60}"), self.extra_bytes(line)));
        let excessive: Vec<_> = extras.filter(|(_, extra)| *extra > MAX_EXTRA_BYTES).collect();
        assert!(excessive.is_empty(), "{excessive:#?}");
    }

    fn reads_of(&mut self, line: &str) -> u64 {
        let before = self.blobs.reads();
        self.run(line);
        self.blobs.reads() - before
    }
}

#[test]
fn list_commands_hold_one_leaf_at_a_time() {
    let mut pair = Pair::new(0);
    pair.fill("RPUSH l", |at| if at % 2 == 0 && at < 400 { "often".into() } else { item(at) });
    pair.check(&[
        "LPOS l absent",
        "LPOS l often RANK -1 COUNT 0",
        "LREM l 0 absent",
        "LREM l -1 absent",
        &format!("LINSERT l BEFORE {} x", item(ITEMS - 1)),
        "LRANGE l 1000 1400",
        "LREM l -3 often",
        "LREM l 0 often",
        "RPOP l 300",
        "LTRIM l 100 200",
    ]);
}

#[test]
fn a_bulk_push_reads_no_leaf_and_a_bulk_removal_rewrites_only_its_own() {
    let mut pair = Pair::new(0);
    pair.fill("RPUSH l", item);
    for push in ["LPUSH l", "RPUSH l"] {
        let push = line(push, 0..400, |at| (at % 2).to_string());
        // The price of a rebuild.
        assert!(pair.tiered.cost_of(&push) > 2 * ITEMS as u64);
        assert_eq!(pair.reads_of(&push), 0);
    }
    // The search reads each of the 1,014 leaves once.
    assert!(pair.reads_of("LREM l 0 1") < 1_040);
    assert_eq!(pair.tiered.ask("LRANGE l 199 200"), format!("*2 $1 0 $1301 {}", item(0)));
}

/// Earlier releases charge for a list that fits in one leaf, but not for the same elements in two leaves.
#[test]
fn before_metering_a_bulk_push_leaves_the_same_leaves_as_in_earlier_releases() {
    let cost_after = |pushes: &[Range<usize>]| {
        let mut replica = tiered(&MemoryBlobs::new(), 0, ClusterVersion(2));
        for push in pushes {
            replica.ask(&line("RPUSH l", push.clone(), |at| format!("{at:050}")));
        }
        replica.ask("LTRIM l 1088 1151");
        replica.cost_of("LSET l 0 x")
    };
    assert_eq!(cost_after(&[0..1_100, 1_100..1_200]), cost_after(slice::from_ref(&(0..1_200))));
}

#[test]
#[ignore = "slow"]
fn removing_much_of_a_sorted_set_reads_each_leaf_about_once() {
    for removal in ["ZREMRANGEBYRANK z 100 1100", "ZREMRANGEBYRANK z 0 5000"] {
        let mut pair = Pair::new(0);
        pair.run(&line("ZADD z", 0..8_000, |at| format!("{} m{at}", at / 10)));
        let reads = pair.reads_of(removal);
        assert!(reads < 250, "{removal}: {reads} reads");
    }
}

#[test]
fn bitop_reads_a_long_flat_string_once() {
    let blobs = MemoryBlobs::new();
    let mut replica = tiered(&blobs, 0, ClusterVersion::V3);
    for key in ["a", "b", "c"] {
        replica.ask(&format!("SET {key} {}", key.repeat(300 << 10)));
    }
    let before = blobs.reads();
    assert_eq!(replica.ask("BITOP OR d a b c"), ":307200");
    assert_eq!(blobs.reads() - before, 3);
}

#[test]
#[ignore = "slow"]
fn hash_commands_hold_one_leaf_at_a_time() {
    let mut pair = Pair::new(0);
    pair.fill("HSET h", |at| format!("{at} {}", item(at)));
    let all = |prefix| line(prefix, 0..ITEMS, |at| at.to_string());
    pair.run("HPEXPIRE h 5 FIELDS 2 7 8");
    (pair.tiered.now, pair.plain.now) = (2_000_000, 2_000_000);
    pair.run("SET clock advanced");
    assert_eq!(pair.tiered.ask("HLEN h"), ":2998");
    pair.check(&[
        "HKEYS h",
        &logged("HRANDFIELD h"),
        &logged("HRANDFIELD h 700"),
        &logged("HRANDFIELD h -20 WITHVALUES"),
        "EVAL for\ti=1,1000\tdo\tredis.call('HSTRLEN','h',i)\tend 0",
        "HSCAN h 0 COUNT 4000 MATCH *00",
        &all("HTTL h FIELDS 3000"),
        &all("HPERSIST h FIELDS 3000"),
        &all("HEXPIRE h 100 XX FIELDS 3000"),
    ]);
}

#[test]
#[ignore = "slow"]
fn set_commands_hold_one_leaf_at_a_time() {
    let mut pair = Pair::new(0);
    pair.fill("SADD s", item);
    pair.run("COPY s t");
    pair.run(&line("SREM t", 0..20, item));
    pair.check(&[
        "SINTERCARD 2 s t",
        "SDIFF s t",
        "SDIFFSTORE u s t",
        "ZINTERCARD 2 s t",
        "ZDIFF 2 s t",
        "SSCAN s 0 COUNT 4000 MATCH y*",
        &line("SMISMEMBER s", 0..ITEMS, |at| at.to_string()),
        &line("SREM s", 0..ITEMS, |at| at.to_string()),
        &logged("SRANDMEMBER s 100"),
        "SPOP s 200",
    ]);
}

#[test]
#[ignore = "slow"]
fn sorted_set_commands_hold_one_leaf_at_a_time() {
    let mut pair = Pair::new(0);
    // These scores are geohashes close to longitude 0 and latitude 0.
    pair.fill("ZADD z", |at| format!("{} {}", (3 << 50) + at / 1_000 * 1_000_000, item(at)));
    pair.run("COPY z y");
    pair.run("ZPOPMAX y 20");
    pair.check(&[
        "ZINTERCARD 2 z y",
        "ZDIFF 2 z y WITHSCORES",
        "ZSCAN z 0 COUNT 4000 MATCH y*",
        "ZCOUNT z -inf +inf",
        &format!("ZLEXCOUNT z [{} +", item(1_500)),
        &format!("ZRANK z {}", item(1_500)),
        &line("ZMSCORE z", 0..ITEMS, |at| at.to_string()),
        "GEOSEARCH z FROMLONLAT 0 0 BYBOX 0.01 5000 m",
        "ZRANGE z 100 400 REV",
    ]);
    pair.run("ZREMRANGEBYRANK z 0 200");
    pair.run("ZREMRANGEBYRANK y 100 -150");
}

#[test]
#[ignore = "slow"]
fn stream_commands_hold_one_leaf_at_a_time() {
    let mut pair = Pair::new(0);
    (1..=ITEMS).for_each(|id| _ = pair.run(&format!("XADD x {id}-0 f {}", item(id))));
    pair.run("XGROUP CREATE x g 0");
    pair.run("XREADGROUP GROUP g c STREAMS x >");
    let all = |prefix| line(prefix, 1..=1_500, |id| id.to_string());
    pair.check(&[
        "XTRIM x MAXLEN 0 ACKED",
        "XAUTOCLAIM x g d 999999 0 COUNT 1000",
        "XAUTOCLAIM x g d 0 0 COUNT 2000 JUSTID",
        &(all("XCLAIM x g d 999999") + " JUSTID"),
        &all("XCLAIM x g d 999999"),
        "XPENDING x g IDLE 999999 - + 10",
        "XREADGROUP GROUP g c COUNT 1 STREAMS x x 0 0",
        "XINFO STREAM x FULL",
        "XREVRANGE x + - COUNT 300",
        &all("XDEL x"),
        "XTRIM x MAXLEN 10 DELREF",
    ]);
}

#[test]
#[ignore = "slow"]
fn string_commands_hold_one_chunk_at_a_time() {
    let mut pair = Pair::new(0);
    pair.run(&format!("SET b {}", "x".repeat(4 << 20)));
    pair.run("BITOP XOR zeros b b");
    pair.run("BITOP NOT ones zeros");
    pair.check(&[
        "BITCOUNT b",
        "BITPOS ones 0",
        "DIGEST b",
        "BITOP XOR zeros b b",
        &line("BITFIELD_RO b", 0..1_000, |at| format!("GET u8 #{}", at * 4_000)),
    ]);
}

/// Cluster version 3 has a limit of 64 MiB.
#[test]
#[ignore = "slow"]
fn a_reply_that_is_too_large_is_rejected_without_holding_its_values() {
    let value = "v".repeat(1 << 20);
    let fields = line("HMGET k", 0..65, |at| at.to_string());
    for (add, lines) in [
        ("RPUSH k #", &["LRANGE k 0 -1", "RPOP k 99"][..]),
        ("SADD k #", &["SMEMBERS k", "SPOP k 99", "SRANDMEMBER k 99"]),
        ("HSET k ? #", &["HGETALL k", "HRANDFIELD k 99 WITHVALUES", &fields]),
        ("ZADD k ? #", &["ZRANGE k 0 -1", "ZPOPMIN k 99", "ZRANDMEMBER k 99"]),
        ("XADD k 1-* f #", &["XRANGE k - +", "XREAD STREAMS k 0"]),
    ] {
        let mut replica = tiered(&MemoryBlobs::new(), 0, ClusterVersion::V3);
        for at in 0..65 {
            let number = at.to_string();
            let value = format!("{at}{value}");
            let args = add.split(' ').map(|arg| match arg {
                "?" => number.as_bytes(),
                "#" => value.as_bytes(),
                _ => arg.as_bytes(),
            });
            replica.call(&args.collect::<Vec<_>>());
        }
        for line in lines {
            let (reply, peak) = measured(&mut replica, line);
            assert!(String::from_utf8_lossy(&reply).contains("67108864"), "{line}: {}", reply.len());
            assert!(peak < 8 << 20, "{line}: {peak} bytes");
        }
    }
}

#[test]
fn long_members_do_not_stay_in_memory_or_in_the_checkpoint() {
    const MEMBERS: u64 = 500;
    let blobs = MemoryBlobs::new();
    let mut replica = tiered(&blobs, 0, ClusterVersion::NEWEST);
    replica.ask(&line("ZADD z", 0..MEMBERS as usize, |at| format!("0 {at:03000}")));
    replica.machine.checkpoint().unwrap().write_to(&mut io::sink()).unwrap();
    drop(replica);
    let empty = measure(|| drop(open(&MemoryBlobs::new(), 0))).bytes_max;
    let mut reopened = None;
    let bytes = measure(|| reopened = Some(open(&blobs, 0))).bytes_current as u64;
    // Each member has a leaf in both tables.
    let per_leaf = bytes.saturating_sub(empty) / (2 * MEMBERS);
    assert!(per_leaf < 300, "{per_leaf} bytes");
    assert_eq!(reopened.unwrap().ask(&format!("ZRANK z {:03000}", 321)), ":321");
}
