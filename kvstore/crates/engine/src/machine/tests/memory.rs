//! The memory limit, as the state machine enforces it.

use bytes::Bytes;
use kvstore_lua::sha1;
use paxos::{ApplyCommand, Ballot, Chosen, NodeId, ProposalId, Slot, StateMachine};

use super::workload::Workload;
use crate::{
    ClusterVersion, Machine, ReplyBudget,
    eviction::{EvictionPolicy, UsageTracker},
    op,
    testing::{Drive, Replica, encoded},
};

const MIB: u64 = 1 << 20;
const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

fn used(replica: &Replica) -> u64 {
    replica.machine.store().used_memory()
}

/// One of `groups` groups, with a string of a little over 1 MiB at `big`.
fn group_of(groups: u16) -> Replica {
    let mut replica = Replica::new();
    replica.machine.run(op::UPGRADE, &[&ClusterVersion::NEWEST.to_string(), &groups.to_string()]);
    replica.machine.report_to(UsageTracker::default());
    replica.ask("SETRANGE big 1048575 x");
    replica
}

/// Updates the limit as a server does, while the other groups use `others`. Returns whether that took a
/// write.
fn limit(replica: &mut Replica, bytes: u64, policy: EvictionPolicy, others: u64) -> bool {
    let next = replica.machine.memory().next_limit(bytes, bytes, policy, used(replica) + others);
    let Some(operands) = next.map(|numbers| numbers.map(|number| number.to_string())) else { return false };
    assert_eq!(replica.machine.run(op::LIMIT_MEMORY, &operands.each_ref().map(String::as_str)), "+OK\r\n");
    true
}

fn limited(bytes: u64, policy: EvictionPolicy) -> Replica {
    let mut replica = group_of(1);
    limit(&mut replica, bytes, policy, 0);
    replica
}

/// Copies `big` this many times, and returns the number of copies that succeeded.
fn copy(replica: &mut Replica, times: usize) -> usize {
    (0..times).filter(|key| replica.ask(&format!("COPY big copy{key} REPLACE")) == ":1").count()
}

fn call(replica: &mut Replica, args: &[&str]) -> String {
    let reply = replica.call(&args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
    String::from_utf8_lossy(&reply).trim_end().to_owned()
}

fn exec(replica: &mut Replica, lines: &[impl AsRef<str>]) -> String {
    let queue = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        encoded(*op::named(words[0].as_bytes()).unwrap(), &words[1..])
    };
    let queued: Vec<Bytes> = lines.iter().map(|line| queue(line.as_ref())).collect();
    let watched: [&[u8]; 4] = [b"1", b"0", b"missing", b"0"];
    let operands: Vec<_> = watched.into_iter().chain(queued.iter().map(|command| &command[..])).collect();
    let reply = replica.apply(replica.encode(&op::EXEC, &operands));
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

#[test]
fn commands_that_add_data_fail_from_the_one_that_follows_the_limit() {
    let mut replica = limited(10 * MIB, EvictionPolicy::NoEviction);
    assert_eq!(copy(&mut replica, 200), 9);
    let mut restored = replica.restored();
    assert_eq!(restored.machine.digest(), replica.machine.digest());
    assert_eq!(restored.machine.store().memory_limit(), Some(10 * MIB));
    restored.check(&[("SET k v", OOM), ("EXPIRE big 9", ":1"), ("DEL copy0", ":1"), ("SET k v", "+OK")]);
    replica.machine.run(op::LIMIT_MEMORY, &[]);
    assert_eq!((replica.machine.store().memory_limit(), copy(&mut replica, 20)), (None, 20));
}

#[test]
fn there_is_no_limit_before_cluster_version_5() {
    let mut replica = Replica::at(ClusterVersion::V4);
    assert!(replica.machine.run(op::LIMIT_MEMORY, &["1", "1", "1", "0"]).starts_with("-ERR"));
    assert_eq!(replica.machine.store().memory_limit(), None);
}

#[test]
fn a_transaction_starts_above_the_limit_only_if_none_of_its_commands_adds_data() {
    let mut replica = limited(1, EvictionPolicy::NoEviction);
    let aborted = format!("-EXECABORT Transaction discarded because of: {}", &OOM[1..]);
    assert_eq!(exec(&mut replica, &["DEL big", "SET k v"]), aborted);
    assert_eq!(exec(&mut replica, &["DEL big", "EVAL #!lua\nreturn(1) 0"]), aborted);
    assert_eq!(exec(&mut replica, &["DEL big", "EXISTS k"]), "*2 :1 :0");
    assert_eq!(exec(&mut replica, &["SET a v", "SET b v"]), "*2 +OK +OK");
}

#[test]
fn scripts_above_the_limit_follow_the_rules_of_redis() {
    let mut replica = limited(1, EvictionPolicy::NoEviction);
    for (script, expected) in [
        ("return redis.call('strlen', 'big')", ":1048576"),
        ("return redis.call('set', 'k', 'v')", OOM),
        ("redis.call('del', 'k') return redis.call('set', 'k', 'v')", "+OK"),
        ("#!lua\nreturn 1", OOM),
        ("#!lua flags=no-cluster\nreturn redis.call('del', 'k')", OOM),
        ("#!lua flags=no-writes\nreturn 1", ":1"),
        ("#!lua flags=allow-oom\nreturn redis.call('set', 'k', 'v')", "+OK"),
    ] {
        assert!(call(&mut replica, &["EVAL", script, "0"]).starts_with(expected), "{script}");
        replica.machine.run(op::SCRIPT_LOAD, &[script]);
        let sha = sha1::hex(script.as_bytes());
        assert!(call(&mut replica, &["EVALSHA", &sha, "0"]).starts_with(expected), "{script}");
        let restricted = ["user=app + ~*", &op::EVAL.code.to_string(), script, "0"];
        assert!(replica.machine.run(op::EVAL_AS, &restricted).starts_with(expected), "{script}");
    }
}

#[test]
fn function_libraries_count_toward_the_limit() {
    let mut replica = limited(2 * MIB, EvictionPolicy::NoEviction);
    let library = |name: &str, bytes: u64| {
        format!(
            "#!lua name={name}\nlocal text = ('x'):rep({bytes})\n\
             redis.register_function('{name}', function() return #text end)\n\
             redis.register_function{{function_name='{name}_oom', callback=function() return 1 end, \
             flags={{'allow-oom'}}}}"
        )
    };
    assert!(call(&mut replica, &["FUNCTION", "LOAD", &library("huge", 20 * MIB)]).contains("rolled back"));
    assert_eq!(call(&mut replica, &["FUNCTION", "LOAD", &library("a", 2 * MIB)]), "$1\r\na");
    assert_eq!(call(&mut replica, &["FUNCTION", "LOAD", &library("b", 1)]), OOM);
    replica.check(&[("SET k v", OOM), ("FCALL a 0", OOM), ("FCALL a_oom 0", ":1")]);
    assert_eq!(used(&replica.restored()), used(&replica));
    replica.check(&[("FUNCTION DELETE a", "+OK"), ("SET k v", "+OK")]);
}

#[test]
fn an_entry_that_far_exceeds_the_limit_is_rolled_back() {
    let mut replica = limited(40 * MIB, EvictionPolicy::NoEviction);
    let before = used(&replica);
    let copies: Vec<_> = (0..200).map(|key| format!("COPY big {key}")).collect();
    let reply = exec(&mut replica, &copies);
    assert!(reply.starts_with("-OOM") && reply.contains("rolled back"), "{reply}");
    for script in [
        "for key = 1, 200 do redis.pcall('copy', 'big', key) end",
        "local message = ('x'):rep(1e6) for _ = 1, 200 do redis.call('publish', 'c', message) end",
        "return pcall(redis.call, 'setrange', 'k', 70000000, 'x')",
        "return redis.call('setrange', 'k', 70000000, 'x')",
    ] {
        assert_eq!(call(&mut replica, &["EVAL", script, "0"]), reply, "{script}");
    }
    assert_eq!(used(&replica), before);
    replica.check(&[("SETRANGE big 39000000 x", ":39000001"), ("COPY big copy", &reply), ("DBSIZE", ":1")]);
}

#[test]
fn the_reply_to_a_log_entry_must_fit_the_headroom() {
    let mut replica = limited(4 * MIB, EvictionPolicy::NoEviction);
    let reply = exec(&mut replica, &["GET big"; 70]);
    assert!(reply.starts_with("-ERR the transaction has a reply of more than 68157440 bytes"), "{reply:.80}");
}

#[test]
#[ignore = "slow"]
fn a_cache_accepts_a_burst_and_all_replicas_evict_the_same_keys() {
    for (policy, ttl) in [(EvictionPolicy::AllKeysLru, ""), (EvictionPolicy::VolatileLru, " EX 99")] {
        let mut replica = limited(16 * MIB, policy);
        for key in 0..100 {
            replica.ask(&format!("SET small{key} v{ttl}"));
        }
        let mut restored = replica.restored();
        for key in 0..200 {
            for replica in [&mut replica, &mut restored] {
                assert_eq!(replica.ask(&format!("SETRANGE {key} 1000000 x")), ":1000001");
                assert_eq!(replica.ask(&format!("EXPIRE {key} 99")), ":1");
            }
            assert!((key * 1_000_000).min(30 * MIB) < used(&replica) && used(&replica) < 34 * MIB, "{key}");
        }
        assert_eq!(restored.machine.digest(), replica.machine.digest());
        assert_eq!(replica.ask("EXISTS big") == ":1", policy.is_volatile());
    }
}

#[test]
#[ignore = "slow"]
fn a_random_workload_at_the_limit_has_the_same_results_on_a_replica_that_loads_snapshots() {
    for evictable in ["0", "1", "2"] {
        let mut replica = Replica::new();
        let mut count = 0;
        let mut rejected = 0;
        replica.machine.report_to(UsageTracker::default());
        replica.machine.run(op::LIMIT_MEMORY, &["3000", "3000", "100000", evictable]);
        let mut restored = replica.restored();
        Workload::run(5, ClusterVersion::NEWEST.0, 1_000, |entry, is_write| {
            let entry = Bytes::copy_from_slice(entry);
            if !is_write {
                return replica.machine.query(entry);
            }
            let reply = replica.apply(entry.clone());
            assert_eq!((&restored.apply(entry), used(&restored)), (&reply, used(&replica)));
            (count, rejected) = (count + 1, rejected + u64::from(reply.starts_with(b"-OOM")));
            if count % 50 == 0 {
                restored = restored.restored();
            }
            reply
        });
        assert_eq!(restored.machine.digest(), replica.machine.digest());
        let evicted = replica.machine.store().tracker.get().unwrap().evicted_keys();
        assert!(rejected + evicted > 10 && (evicted > 0) == (evictable != "0"), "{rejected} {evicted}");
    }
}

#[test]
fn a_volatile_cache_rejects_writes_once_no_key_has_a_ttl() {
    let mut replica = limited(MIB, EvictionPolicy::VolatileTtl);
    replica.check(&[("SET t v EX 9", "+OK"), ("HSET h f v", ":1"), ("HEXPIRE h 9 FIELDS 1 f", "*1 :1")]);
    assert_eq!(copy(&mut replica, 30), 16);
    replica.check(&[("EXISTS t", ":0"), ("EXISTS h big", ":2")]);
}

#[test]
fn lowering_the_limit_of_a_cache_leaves_the_excess_to_the_evictor() {
    let mut replica = limited(100 * MIB, EvictionPolicy::AllKeysLru);
    assert_eq!(copy(&mut replica, 80), 80);
    assert!(limit(&mut replica, MIB, EvictionPolicy::AllKeysLru, 0));
    replica.check(&[("SET k v", "+OK"), ("DBSIZE", ":82")]);
}

#[test]
fn one_of_several_groups_creates_only_its_share_of_the_free_memory_at_once() {
    let mut replica = group_of(4);
    let policy = EvictionPolicy::NoEviction;
    assert!(limit(&mut replica, 100 * MIB, policy, 59 * MIB));
    assert!(!limit(&mut replica, 100 * MIB, policy, 60 * MIB));
    assert_eq!(copy(&mut replica, 200), 10);
    assert!(limit(&mut replica, 100 * MIB, policy, 59 * MIB));
    // Data that commands carry is bounded by the server, and needs no credit.
    let value = vec![b'x'; MIB as usize];
    let accepted = (0..40).filter(|key: &u8| replica.call(&[b"SET", &[*key], &value]) == "+OK\r\n").count();
    assert_eq!(accepted, 30);
    assert!(limit(&mut replica, 100 * MIB, policy, 0));
    assert_eq!(replica.ask("SET k v"), "+OK");
}

#[test]
fn a_run_keeps_large_replies_only_for_waiting_clients_and_within_their_budget() {
    let mut replica = Replica::new();
    call(&mut replica, &["SET", "big", &"x".repeat(4 << 20)]);
    let kept = |proposer, has_caught_up| {
        let machine = Machine::with_store(replica.machine.store().clone(), Slot::ZERO);
        let mut machine = machine.with_reply_budget(ReplyBudget::serving(NodeId(1), 48 << 20));
        if has_caught_up {
            machine.mark_caught_up();
        }
        let payload = crate::codec::encoded(0, op::GETEX.code, [&b"big"[..]]).freeze();
        let id = ProposalId { node: NodeId(proposer), ..ProposalId::default() };
        let commands = vec![ApplyCommand { slot: Slot(1), ballot: Ballot::ZERO, id, payload }; 20];
        let mut replies = Vec::new();
        machine.apply(Chosen { upto: Slot(1), commands: &commands }, &mut replies).unwrap();
        assert!(replies[19].starts_with(b"-UNKNOWN the command was executed"));
        replies.iter().filter(|reply| reply.starts_with(b"$")).count()
    };
    assert_eq!([kept(1, true), kept(2, true), kept(1, false)], [12, 8, 8]);
}
