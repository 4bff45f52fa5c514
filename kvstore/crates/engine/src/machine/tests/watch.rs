//! `WATCH` sees every change of a key, and rarely aborts without one.

use std::collections::VecDeque;

use paxos::StateMachine;

use crate::{
    ClusterVersion, Shards, Store, Watch,
    eviction::{EvictionPolicy, Sweep},
    op,
    testing::{Drive, Replica, saved},
};

fn watch(replica: &Replica, key: &str) -> Watch {
    replica.machine.database(0, None).watch(key.as_bytes())
}

/// Whether an empty transaction that watches `key` is executed.
fn commits(replica: &Replica, key: &str, watch: Watch) -> bool {
    let watch = watch.to_string();
    let query = replica.encode(&op::EXEC_READ, &[b"1", b"0", key.as_bytes(), watch.as_bytes()]);
    match &replica.machine.query(query)[..] {
        b"*0\r\n" => true,
        b"_\r\n" => false,
        other => panic!("{}", other.escape_ascii()),
    }
}

/// Runs steps that are separated by semicolons: commands, `later`, `tick` and `evict`.
fn run(replica: &mut Replica, steps: &str) {
    for step in steps.split("; ").filter(|step| !step.is_empty()) {
        match step {
            "later" => {
                replica.now += 1_000;
                replica.ask("SET clock moves");
            }
            "tick" => _ = replica.tick(),
            "evict" => evict_all(replica),
            command => assert!(!replica.ask(command).starts_with('-'), "{command}"),
        }
    }
}

fn evict_all(replica: &mut Replica) {
    let store = replica.machine.store();
    let revision = store.revision().to_string();
    let sampled = store.sample(EvictionPolicy::AllKeysRandom, 1.0, &mut Sweep::default());
    let victims: Vec<u8> = sampled.iter().flat_map(|candidate| candidate.victim.encode()).collect();
    replica.apply(replica.encode(&op::EVICT, &[revision.as_bytes(), b"0", &victims]));
}

/// Whether a transaction commits if it watches `k` between these steps. A replica that was restored at any step must agree.
fn commits_after(before: &str, between: &str) -> bool {
    let mut replica = Replica::new();
    run(&mut replica, before);
    let watch = watch(&replica, "k");
    let mut restored = replica.restored();
    for step in between.split("; ") {
        run(&mut replica, step);
        run(&mut restored, step);
        restored = restored.restored();
        assert_eq!(restored.machine.digest(), replica.machine.digest(), "{between}");
    }
    let is_committed = commits(&replica, "k", watch);
    assert_eq!(commits(&restored, "k", watch), is_committed, "{between}");
    is_committed
}

/// Creates and deletes `count` unrelated keys, a hundred per command.
fn churn(replica: &mut Replica, count: usize) {
    for _ in 0..count / 100 {
        let first = replica.machine.store().revision() * 100;
        let keys: Vec<_> = (first..first + 100).map(|key| key.to_string()).collect();
        run(replica, &format!("MSET {} v; DEL {}", keys.join(" v "), keys.join(" ")));
    }
}

#[test]
fn a_key_that_came_and_went_aborts_the_transaction() {
    for between in [
        "SET k 1; DEL k",
        "SET k 1; GETDEL k",
        "SET k 1; RENAME k other",
        "SET other 1; RENAME other k; RENAME k other",
        "SET k 1; MOVE k 1",
        "SET k 1; PEXPIREAT k 1",
        "SET k 1 PX 10; later",
        "SET k 1 PX 10; later; tick",
        "SET k 1 PX 10; later; FLUSHDB",
        "HSET k f 1; HPEXPIRE k 10 FIELDS 1 f; later",
        "HSET k f 1; HPEXPIRE k 10 FIELDS 1 f; later; tick",
        "SET k 1; evict",
        "RPUSH k a; LPOP k",
        "SADD k a; SPOP k",
        "HSET k f 1; HDEL k f",
        "ZADD k 1 a; ZPOPMIN k",
        "SADD k a; SINTERSTORE k missing",
        "SET k 1; FLUSHDB",
        "SET k 1; FLUSHALL",
        "SET k 1; DEL k; FLUSHALL",
        "SET k 1; SWAPDB 0 1",
        "SET k 1; DEL k; SWAPDB 0 1",
        "EVAL redis.call('set','k',1)redis.call('del','k') 0",
        "EVAL redis.call('set','k',1)redis.call('flushdb') 0",
    ] {
        assert!(!commits_after("", between), "{between}");
    }
}

#[test]
fn a_swap_aborts_the_transaction_if_either_database_had_the_key() {
    for (before, between) in [
        ("SET k 1; MOVE k 1", "SWAPDB 0 1; DEL k"),
        ("SET k 1; MOVE k 1", "SWAPDB 0 1; SWAPDB 0 1"),
        ("SET k 1", "SWAPDB 0 1; SWAPDB 1 0"),
        // Both keys have the same revision.
        ("EVAL redis.call('set','k',0)redis.call('select',1)redis.call('set','k',1) 0", "SWAPDB 0 1"),
    ] {
        assert!(!commits_after(before, between), "{before}; {between}");
    }
}

#[test]
fn changes_of_other_keys_abort_nothing() {
    for (before, between) in [
        ("SET k 1; DEL k", "SET other 1; DEL other; DEL k"),
        ("SET other 1", "FLUSHDB; SET other 1; FLUSHALL"),
        ("SET other 1", "SWAPDB 0 1"),
        ("SET k 1 PX 10; later", "tick"),
        ("SET k 1 PX 10; later", "FLUSHDB"),
        ("", "EVAL redis.call('select',1)redis.call('set','k',1)redis.call('del','k') 0"),
        ("SET k 1", "SET other 1; DEL other; SWAPDB 1 2"),
    ] {
        assert!(commits_after(before, between), "{before}; {between}");
    }
}

#[test]
fn a_rollback_keeps_earlier_removals_and_adds_none() {
    let mut store = Store::for_restore(Shards::default(), 0, 1);
    let keyspace = store.database_mut(0);
    keyspace.set(b"earlier", b"1");
    keyspace.remove(b"earlier");
    let savepoint = store.begin();
    store.clear();
    store.database_mut(0).set(b"rolled back", b"1");
    store.rollback(savepoint);
    assert_eq!(store.database(0).removals.len(), 1);
}

/// Each step is 10 ms of 10,000 deletions per second, and each transaction lasts for 100 ms.
#[test]
fn unrelated_deletions_abort_no_short_transaction_and_use_bounded_memory() {
    for groups in [1, Shards::MAX_GROUPS] {
        let mut replica = Replica::new();
        replica.machine.run(op::UPGRADE, &["1", &groups.to_string()]);
        let mut open = VecDeque::new();
        let mut aborted = 0;
        for step in 0..400 {
            let key = format!("lock:{step}");
            open.push_back((watch(&replica, &key), key));
            churn(&mut replica, 100);
            if open.len() == 10
                && let Some((watch, key)) = open.pop_front()
            {
                aborted += usize::from(!commits(&replica, &key, watch));
            }
        }
        assert_eq!(aborted, 0, "{groups} groups");
        let max_bytes = if groups == 1 { 520 << 10 } else { 24 << 10 };
        assert!(saved(&replica.machine).len() < max_bytes, "{groups} groups");
    }
}

#[test]
fn a_forgotten_removal_still_aborts_but_only_watches_of_missing_keys() {
    let keys: Vec<_> = (0..2_000).map(|key| key.to_string()).collect();
    for is_flush in [false, true] {
        let mut replica = Replica::new();
        replica.machine.run(op::UPGRADE, &["1", "1024"]);
        let missing = watch(&replica, "k");
        if is_flush {
            run(&mut replica, &format!("MSET {} v k v; FLUSHDB", keys.join(" v ")));
        } else {
            run(&mut replica, "SET k 1; DEL k");
        }
        run(&mut replica, "SET kept 1");
        let present = watch(&replica, "kept");
        churn(&mut replica, if is_flush { 0 } else { 2_000 });
        let restored = replica.restored();
        assert_eq!(restored.machine.digest(), replica.machine.digest());
        assert!(!commits(&restored, "k", missing) && commits(&restored, "kept", present));
    }
}

#[test]
fn the_removal_of_any_number_of_older_keys_aborts_nothing() {
    let mut replica = Replica::new();
    replica.machine.run(op::UPGRADE, &["1", "1024"]);
    let keys: Vec<_> = (0..5_000).map(|key| key.to_string()).collect();
    run(&mut replica, &format!("MSET {} v", keys.join(" v ")));
    let watch = watch(&replica, "k");
    run(&mut replica, &format!("DEL {}", keys.join(" ")));
    assert!(commits(&replica, "k", watch));
}

#[test]
fn version_8_records_no_removals_and_its_watches_survive_the_upgrade() {
    let mut replica = Replica::at(ClusterVersion::V8);
    run(&mut replica, "SET k 1; SET gone 1; MOVE gone 1; SWAPDB 1 2");
    assert_eq!(replica.machine.store().removals().count(), 0);
    let old = watch(&replica, "k");
    assert_eq!((old, watch(&replica, "gone")), (Watch::Revision(2), Watch::Revision(0)));
    let mut replica = replica.restored();
    replica.machine.run(op::UPGRADE, &["9"]);
    assert!(commits(&replica, "k", old));
    let new = watch(&replica, "gone");
    run(&mut replica, "SET k 2; SET gone 1; DEL gone");
    assert!(!commits(&replica, "k", old) && !commits(&replica, "gone", new));
}

#[test]
fn keys_that_are_restored_from_version_8_record_their_removals() {
    let mut old = Replica::at(ClusterVersion::V8);
    run(&mut old, "SET k 1");
    let mut new = Store::for_restore(Shards::default(), 0, 10);
    new.swap_keys(&mut old.machine.store().clone());
    new.database_mut(0).remove(b"k");
    assert_eq!(new.database(0).removals.len(), 1);
}
