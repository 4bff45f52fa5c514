//! Memory accounting, access history, sampling and `EVICT`.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    ClusterVersion, Machine,
    events::{Classes, Event, Feed},
    eviction::{Candidate, EvictionPolicy, EvictionPolicy::*, EvictionSettings, Sweep, UsageTracker},
    op,
    store::key_hash,
    testing::{Drive, Replica},
};

/// A replica with its node's tracker.
struct Tracked {
    replica: Replica,
    tracker: UsageTracker,
    policy: EvictionPolicy,
}

impl Tracked {
    fn new(policy: EvictionPolicy) -> Self {
        Self::of(Replica::new(), policy)
    }

    fn of(replica: Replica, policy: EvictionPolicy) -> Self {
        let tracked = Self { replica, tracker: UsageTracker::default(), policy };
        tracked.replica.machine.report_to(tracked.tracker.clone());
        tracked.at_second(0);
        tracked
    }

    fn at_second(&self, second: u64) {
        let settings = EvictionSettings { policy: self.policy, ..EvictionSettings::default() };
        self.tracker.configure(settings, Duration::from_secs(second));
    }

    fn ask(&mut self, line: &str) -> String {
        self.replica.ask(line)
    }

    fn all_candidates(&self) -> Vec<Candidate> {
        self.replica.machine.store().sample(self.policy, 2.0, &mut Sweep::default())
    }

    /// Those of `keys` that are candidates, coldest first.
    fn order(&self, keys: &str) -> String {
        let mut sample = self.all_candidates();
        sample.sort_by_key(|candidate| !candidate.coldness);
        let name = |it: &Candidate| keys.split(' ').find(|key| key_hash(key.as_bytes()) == it.victim.hash);
        sample.iter().filter_map(name).collect::<Vec<_>>().join(" ")
    }
}

fn evict(replica: &mut Replica, revision: u64, needs_ttl: &str, victims: &[Candidate]) -> String {
    let victims: Vec<u8> = victims.iter().flat_map(|candidate| candidate.victim.encode()).collect();
    let entry =
        replica.encode(&op::EVICT, &[revision.to_string().as_bytes(), needs_ttl.as_bytes(), &victims]);
    String::from_utf8_lossy(&replica.apply(entry)).trim_end().to_owned()
}

/// The counter sees the requested sizes, which an allocator rounds up by as much as a quarter.
#[test]
#[ignore = "slow"]
fn used_memory_agrees_with_the_allocations_for_every_type_and_size() {
    let short = "x".repeat(100);
    let medium = "x".repeat(3_000);
    let long = "x".repeat(100_000);
    let ratios = [
        (4_000, 1, "SET K 1".to_owned()),
        (4_000, 1, "SET K 1 EX 100".to_owned()),
        (2_000, 1, format!("SET K {short}")),
        (500, 1, format!("SET K {medium}")),
        (10, 1, format!("SET K {long}")),
        (500, 5, "HSET K field:N value".to_owned()),
        (1, 4_000, "HSET K field:N value".to_owned()),
        (1, 4_000, "RPUSH K N".to_owned()),
        (1, 200, format!("RPUSH K {medium}")),
        (1, 4_000, "SADD K member:N".to_owned()),
        (1, 4_000, "ZADD K N member:N".to_owned()),
        (1, 4_000, format!("XADD K * field {short}")),
    ]
    .map(|(keys, members, template)| {
        let mut node = Tracked::new(NoEviction);
        node.ask("SET {tag} warm-up");
        let allocated = allocation_counter::measure(|| {
            for (key, member) in (0..keys).flat_map(|key| (0..members).map(move |member| (key, member))) {
                node.ask(&template.replace('N', &member.to_string()).replace('K', &format!("{{tag}}:{key}")));
            }
        });
        node.tracker.used_memory() as f64 / allocated.bytes_current as f64
    });
    assert!(ratios.iter().all(|ratio| (0.9..1.4).contains(ratio)), "{ratios:.2?}");
}

#[test]
fn used_memory_depends_only_on_the_content() {
    let mut node = Tracked::new(NoEviction);
    (0..500).for_each(|member| _ = node.ask(&format!("SADD set {member}x")));
    (3..500).for_each(|member| _ = node.ask(&format!("SREM set {member}x")));
    for line in ["SETRANGE sparse 1000000 x", "SET short-lived 1 EX 100", "MOVE sparse 3"] {
        node.ask(line);
    }
    let used = node.tracker.used_memory();
    assert_eq!(Tracked::of(node.replica.restored(), NoEviction).tracker.used_memory(), used);
    node.ask("FLUSHALL");
    assert!(used > 1_000_000 && node.tracker.used_memory() == 0);
}

#[test]
fn each_policy_ranks_the_keys_that_it_may_evict() {
    for (policy, expected) in [
        (AllKeysLru, "popular permanent soon late"),
        (AllKeysLfu, "permanent soon late popular"),
        (VolatileLru, "popular soon late"),
        (VolatileLfu, "soon late popular"),
        (VolatileTtl, "soon popular late"),
    ] {
        let mut node = Tracked::new(policy);
        let writes = ["SET popular 1 EX 200", "SET permanent 1", "SET soon 1 EX 100", "SET late 1 EX 300"];
        node.ask("HSET fields a 1");
        node.ask("HEXPIRE fields 1 FIELDS 1 a");
        for (second, line) in (1..).zip(writes) {
            node.at_second(second);
            node.ask(line);
            if second == 1 {
                node.ask("GET popular");
            }
        }
        assert_eq!(node.order("popular permanent soon late"), expected, "{policy}");
        assert_eq!(node.order("fields").is_empty(), policy.is_volatile(), "{policy}");
    }
}

#[test]
fn consecutive_samples_visit_every_key_once_however_the_keys_are_tagged() {
    let mut node = Tracked::new(AllKeysRandom);
    for key in 0..512 {
        node.ask(&format!("MSET {{tag}}{key} 1 plain{key} 1"));
    }
    let store = node.replica.machine.store();
    let mut sweep = Sweep::default();
    let visited = (0..8).flat_map(|_| store.sample(AllKeysRandom, 0.125, &mut sweep));
    assert_eq!(visited.map(|candidate| candidate.victim).collect::<BTreeSet<_>>().len(), 1_024);
}

#[test]
fn idle_time_restarts_at_the_commands_that_touch_a_key_in_redis() {
    let mut node = Tracked::new(AllKeysLru);
    node.ask("SET k 1");
    node.at_second(7);
    for line in ["EXISTS k", "TYPE k", "TTL k", "OBJECT ENCODING k", "EVAL return 1 k"] {
        node.ask(line);
        assert_eq!(node.ask("OBJECT IDLETIME k"), ":7", "{line}");
    }
    let scripted = "EVAL_RO return(redis.call('touch','k')) 0";
    for (second, line) in (8..).zip(["GET k", "MGET a k", "INCR k", "EXPIRE k 100", scripted]) {
        node.at_second(second);
        node.ask(line);
        assert_eq!(node.ask("OBJECT IDLETIME k"), ":0", "{line}");
    }
    assert!(node.ask("OBJECT FREQ k").contains("not selected"));
}

#[test]
fn the_access_counter_grows_logarithmically_decays_and_restarts_with_the_key() {
    let mut node = Tracked::new(AllKeysLfu);
    node.replica.check(&[("GET k", "_"), ("SET k 1", "+OK"), ("OBJECT FREQ k", ":5")]);
    (0..1_000).for_each(|_| _ = node.ask("GET k"));
    let count: u8 = node.ask("OBJECT FREQ k")[1..].parse().unwrap();
    assert!((11..35).contains(&count), "Redis reaches about 18, not {count}");
    node.at_second(180);
    assert_eq!(node.ask("OBJECT FREQ k"), format!(":{}", count - 3));
    assert!(node.ask("OBJECT IDLETIME k").contains("idle time not tracked"));
    node.replica.check(&[
        ("SET other 1", "+OK"),
        ("DEL k", ":1"),
        ("SET k 1", "+OK"),
        ("OBJECT FREQ k", ":5"),
    ]);
}

#[test]
fn restore_sets_the_idle_time_or_the_counter() {
    for (policy, option) in [(AllKeysLru, "IDLETIME"), (AllKeysLfu, "FREQ")] {
        let mut node = Tracked::new(policy);
        node.ask("RPUSH list a");
        let dump = node.replica.call(&[b"DUMP", b"list"]);
        let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
        node.replica.call(&[b"RESTORE", b"copy", b"0", payload, option.as_bytes(), b"100"]);
        assert_eq!(node.ask(&format!("OBJECT {option} copy")), ":100");
    }
}

#[test]
fn a_logged_script_cannot_see_the_access_history_of_its_node() {
    let mut node = Tracked::new(AllKeysLru);
    node.ask("SET k 1");
    node.at_second(7);
    let script = "return(redis.call('object','idletime','k')) 0";
    assert!(node.ask(&format!("EVAL {script}")).starts_with("-ERR idle time is not available"));
    assert_eq!(node.ask(&format!("EVAL_RO {script}")), ":7");
}

#[test]
fn an_unknown_idle_time_is_an_error() {
    let mut untracked = Replica::new();
    untracked.check(&[("OBJECT IDLETIME k", "_"), ("SET k 1", "+OK")]);
    assert!(untracked.ask("OBJECT IDLETIME k").contains("idle time not tracked"));
    let mut tracked = Tracked::of(untracked, AllKeysLru);
    tracked.at_second(7);
    assert!(tracked.ask("OBJECT IDLETIME k").contains("no record of its last access"));
    Replica::at(ClusterVersion::V8).check(&[("SET k 1", "+OK"), ("OBJECT IDLETIME k", ":0")]);
}

#[test]
fn other_nodes_learn_of_reads_from_reports_and_of_everything_from_an_export() {
    let [mut reader, mut peer] = [AllKeysLfu; 2].map(Tracked::new);
    for node in [&mut reader, &mut peer] {
        (0..2_000).for_each(|key| _ = node.ask(&format!("SET {key} 1")));
    }
    assert_eq!(reader.tracker.take_reports(), [], "writes are in the log");
    (0..100).for_each(|_| _ = reader.ask("GET 7"));
    peer.tracker.merge(&reader.tracker.take_reports());
    assert_ne!(peer.ask("OBJECT FREQ 7"), ":5");

    let mut restarted = Tracked::of(peer.replica.restored(), AllKeysLfu);
    (0..UsageTracker::PARTS).for_each(|part| restarted.tracker.merge(&peer.tracker.export(part)));
    for line in (0..2_000).map(|key| format!("OBJECT FREQ {key}")) {
        assert_eq!([peer.ask(&line), restarted.ask(&line)], [reader.ask(&line), reader.ask(&line)]);
    }
}

#[test]
fn nearly_all_keys_keep_their_history_while_the_table_grows() {
    let mut node = Tracked::new(AllKeysLru);
    for batch in 0..150 {
        node.ask(&(0..200).fold("MSET".to_owned(), |line, key| format!("{line} {batch}:{key} 1")));
    }
    let forgotten = node.all_candidates().iter().filter(|candidate| candidate.coldness == u64::MAX).count();
    assert!(forgotten < 150, "{forgotten} of 30000");
}

#[test]
fn evict_spares_keys_that_were_written_after_the_sample_and_emits_events_for_the_others() {
    let feed = Feed::default();
    let mut replica = Replica { machine: Machine::with_feed(feed.clone()), now: 1_000_000 };
    replica.machine.run(op::UPGRADE, &["4"]);
    let mut node = Tracked::of(replica, AllKeysLru);
    for line in ["SET old 1 EX 100", "SET rewritten 1 EX 100", "SET permanent 1", "SET expired 1 EX 1"] {
        node.ask(line);
    }
    let revision = node.replica.machine.store().revision();
    let victims = node.all_candidates();
    node.ask("SET rewritten 2 EX 100");
    let mut untracked = node.replica.restored();
    feed.subscribe(Classes::ALL);
    for replica in [&mut node.replica, &mut untracked] {
        replica.now += 2_000;
        assert_eq!(evict(replica, revision, "1", &victims), ":1");
        replica.check(&[("EXISTS old expired", ":0"), ("EXISTS rewritten permanent", ":2")]);
    }
    assert_eq!(node.replica.machine.store().digest(), untracked.machine.store().digest());
    assert_eq!(node.tracker.evicted_keys(), 1);
    let events = feed.take().into_iter().map(|notification| match notification.event {
        Event::Key { name, key, .. } => format!("{name} {}", key.escape_ascii()),
        other => panic!("{other:?}"),
    });
    assert_eq!(events.collect::<BTreeSet<_>>(), ["evicted old", "expired expired"].map(String::from).into());
}

#[test]
fn evict_rejects_malformed_victims_and_older_cluster_versions() {
    assert!(evict(&mut Replica::at(ClusterVersion::V3), 0, "0", &[]).starts_with('-'));
    let mut replica = Replica::new();
    for (victims, expected) in
        [(&[0; 5][..], b'-'), (&[0xff; 11], b'-'), (&[0, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0], b':')]
    {
        let entry = replica.encode(&op::EVICT, &[b"9", b"0", victims]);
        assert_eq!(replica.apply(entry)[0], expected);
    }
}
