//! From cluster version 4 on, any command that Redis finishes within a second succeeds, and longer commands
//! are still limited.

use bytes::{Bytes, BytesMut};

use crate::dispatch::apply_entry;
use crate::exec::{EventBuffer, cost};
use crate::op::{COPY, EVAL, EXEC};
use crate::spec::{Behavior, ClusterVersion};
use crate::testing::{Replica, context, encoded, execute};

fn eval(replica: &mut Replica, script: &str) -> String {
    let reply = replica.call(&[b"EVAL", script.as_bytes(), b"0"]);
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

/// A replica at cluster version 3, whose limits the test is about to exceed.
fn before_upgrade() -> Replica {
    Replica::at(ClusterVersion::V3)
}

fn upgrade(replica: &mut Replica) {
    replica.apply(encoded(crate::op::UPGRADE, &["4"]));
}

/// Adds the members `0..count` with their numbers as scores, padded to `width` bytes.
fn fill_zset(replica: &mut Replica, key: &str, count: usize, width: usize) {
    for first in (0..count).step_by(10_000) {
        let members = (first..count.min(first + 10_000)).map(|at| format!("{at} {at:0width$}"));
        replica.ask(&format!("ZADD {key} {}", members.collect::<Vec<_>>().join(" ")));
    }
}

#[test]
#[ignore = "slow"]
fn laravel_moves_ten_thousand_due_jobs() {
    let mut replica = Replica::new();
    fill_zset(&mut replica, "delayed", 10_000, 700);
    let script = "
        local due = redis.call('ZRANGEBYSCORE', 'delayed', '-inf', '+inf')
        redis.call('ZREMRANGEBYRANK', 'delayed', 0, #due - 1)
        for first = 1, #due, 100 do
            redis.call('RPUSH', 'queue', unpack(due, first, first + 99))
            for _ = 1, 100 do redis.call('RPUSH', 'notify', 1) end
        end
        return due";
    assert!(eval(&mut replica, script).starts_with("*10000 "));
    replica.check(&[("LLEN queue", ":10000"), ("LLEN notify", ":10000"), ("EXISTS delayed", ":0")]);
}

#[test]
#[ignore = "slow"]
fn bullmq_removes_twenty_thousand_finished_jobs() {
    let mut replica = Replica::new();
    fill_zset(&mut replica, "completed", 21_000, 0);
    eval(&mut replica, "for job = 0, 20999 do redis.call('HSET', 'job:' .. job, 'data', '{}') end");
    let script = "
        for _, job in ipairs(redis.call('ZREVRANGE', 'completed', 1000, -1)) do
            local key = 'job:' .. job
            redis.call('HMGET', key, 'parentKey', 'parent')
            redis.call('DEL', key, key .. ':logs', key .. ':dependencies', key .. ':processed')
        end
        return redis.call('ZREMRANGEBYRANK', 'completed', 0, -1001)";
    assert_eq!(eval(&mut replica, script), ":20000");
    replica.check(&[("DBSIZE", ":1001")]);
}

#[test]
#[ignore = "slow"]
fn half_of_a_large_sorted_set_is_removed_after_the_upgrade() {
    let mut replica = before_upgrade();
    fill_zset(&mut replica, "z", 80_002, 0);
    assert!(replica.ask("ZREMRANGEBYSCORE z 0 40000").starts_with("-ERR so many members"));
    upgrade(&mut replica);
    replica.check(&[("ZREMRANGEBYSCORE z 0 40000", ":40001"), ("ZCARD z", ":40001")]);
}

#[test]
fn a_script_scans_all_keys_with_the_default_count_after_the_upgrade() {
    let mut replica = before_upgrade();
    eval(&mut replica, "for i = 1, 8000 do redis.call('SET', i, '') end");
    let script = "
        local cursor, count = '0', 0
        repeat
            local page = redis.call('SCAN', cursor)
            cursor, count = page[1], count + #page[2]
        until cursor == '0'
        return count";
    assert!(eval(&mut replica, script).contains("too many steps"));
    upgrade(&mut replica);
    assert_eq!(eval(&mut replica, script), ":8000");
}

#[test]
#[ignore = "slow"]
fn the_upgrade_raises_the_limits_on_size() {
    let mut replica = before_upgrade();
    replica.ask(&format!("MSET a {} large {}", "a".repeat(4_100), "x".repeat(1 << 20)));
    let long_source = format!("return 1 --{}", "x".repeat(1 << 20));
    let mget = [&[&b"MGET"[..]], &[&b"large"[..]; 65][..]].concat();
    let cases: [(&[&[u8]], &str, &str); 4] = [
        (&[b"EVAL", b"return #('x'):rep(1e8)", b"0"], "-ERR the script used too much memory", ":100000000"),
        (&[b"EVAL", long_source.as_bytes(), b"0"], "-ERR a script has at most 1048576 bytes", ":1"),
        (&[b"LCS", b"a", b"a", b"LEN"], "-ERR the values have 4100 and 4100 bytes", ":4100"),
        (&mget, "-ERR the values have", "*65"),
    ];
    for (command, error, _) in cases {
        assert!(replica.call(command).starts_with(error.as_bytes()), "{error}");
    }
    upgrade(&mut replica);
    for (command, _, reply) in cases {
        assert!(replica.call(command).starts_with(reply.as_bytes()), "{reply}");
    }
}

#[test]
fn xreadgroup_delivers_more_than_ten_thousand_entries() {
    let mut replica = Replica::new();
    eval(&mut replica, "for i = 1, 10001 do redis.call('XADD', 's', i, 'f', 'v') end");
    replica.ask("XGROUP CREATE s g 0");
    assert!(replica.ask("XREADGROUP GROUP g c NOACK STREAMS s >").contains(" *10001 "));
}

/// Scripts that handle 1,000 items each, with the nanoseconds per item that Redis 7.4 took. These times and
/// the prices were measured on the same machine.
const REDIS_NANOS: &[(&str, u64)] = &[
    ("for i = 1, 1000 do end", 4),
    ("local x = 0 for i = 1, 1000 do x = x + i end", 7),
    ("local t = {} for i = 1, 1000 do t[i] = i end", 29),
    ("local function f(x) return x end for i = 1, 1000 do f(i) end", 25),
    ("for i = 1, 1000 do string.format('%d:%s', i, 'a') end", 410),
    ("for i = 1, 1000 do cjson.encode(cjson.decode('{\"a\":1,\"b\":\"hello\",\"c\":[1,2,3]}')) end", 3_000),
    ("for i = 1, 1000 do redis.call('INCR', 'n') end", 1_050),
    ("for i = 1, 1000 do redis.call('SET', 'k' .. i, i) end", 2_200),
    ("for i = 1, 1000 do redis.call('HSET', 'j' .. i, 'a', 1, 'b', 2) end", 2_750),
    ("for i = 1, 1000 do redis.call('RPUSH', 'l', i) end", 580),
    ("for i = 1, 1000 do redis.call('SADD', 's', 'm' .. i) end", 1_450),
    ("for i = 1, 1000 do redis.call('ZREM', 'z', i) end", 1_650),
    ("for i = 1, 1000 do redis.call('XADD', 'x', '*', 'f', i) end", 1_400),
    ("for i = 1, 1000 do redis.call('PFADD', 'p', 'e') end", 1_200),
    ("redis.call('ZRANGE', 'z', 0, 999)", 350),
    ("redis.call('ZRANGESTORE', 'd', 'z', 0, 999)", 450),
    ("redis.call('ZREMRANGEBYSCORE', 'z', 0, 999)", 258),
    ("redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'x', '>')", 2_650),
    ("redis.call('RESTORE', 'd', 0, redis.call('GET', 'dump'))", 450),
];

#[test]
#[ignore = "slow"]
fn the_budget_covers_a_second_of_redis_time() {
    let mut replica = Replica::new();
    fill_zset(&mut replica, "z", 2_000, 0);
    eval(&mut replica, "for i = 1, 1000 do redis.call('XADD', 'x', i, 'f', 'v') end");
    replica.check(&[("XGROUP CREATE x g 0", "+OK"), ("ZRANGESTORE half z 0 999", ":1000")]);
    eval(&mut replica, "redis.call('SET', 'dump', redis.call('DUMP', 'half'))");
    for (script, nanos) in REDIS_NANOS {
        // Compiling is paid for only once.
        replica.apply(encoded(crate::op::SCRIPT_LOAD, &[script]));
        let mut store = replica.machine.store().clone();
        let mut reply = BytesMut::new();
        let entry = replica.encode(&EVAL, &[script.as_bytes(), b"0"]);
        let units = apply_entry(&mut store, &mut EventBuffer::default(), &entry, &mut reply).unwrap();
        assert_eq!(reply, "_\r\n", "{script}");
        let per_second = units * 1_000_000 / nanos;
        assert!(
            per_second <= Behavior::at(ClusterVersion::NEWEST).limits.cost_units,
            "{script}: {per_second}"
        );
    }
}

#[test]
fn an_infinite_loop_is_stopped_and_rolled_back() {
    let mut store = Replica::new().machine.store().clone();
    for body in [
        "",
        "pcall(error)",
        "redis.pcall('SET', math.random(), 'v')",
        "redis.pcall('SCAN', 0)",
        "redis.pcall('RANDOMKEY')",
        "redis.pcall('SRANDMEMBER', 's', -1e9)",
        "redis.pcall('PFMERGE', 'p', unpack(keys))",
    ] {
        let script = format!(
            "redis.call('SADD', 's', 'a') local keys = {{('p'):rep(200):byte(1, -1)}} while true do {body} end"
        );
        let mut ctx = context(&mut store);
        // A debug build takes minutes to use up the whole budget.
        ctx.charge(cost::SCRIPT_STEPS, (ctx.budget() as usize - 50_000) * 4);
        let error = execute(&mut ctx, EVAL, &[&script, "0"]).unwrap_err();
        assert_eq!(error.to_string(), "ERR the script took too many steps; nothing was changed", "{body}");
        assert_eq!(store.totals().keys, 0, "{body}");
    }
}

/// With a memory limit, the copies share their memory at first, which makes this test fast.
#[test]
fn a_script_or_transaction_adds_at_most_two_gigabytes() {
    let mut replica = Replica::new();
    let limit = (16_u64 << 30).to_string();
    replica.apply(encoded(crate::op::LIMIT_MEMORY, &[&limit, &limit, &limit, "0"]));
    let element = vec![b'x'; 1_000_000];
    replica.call(&[b"RPUSH", b"l", &element, &element]);
    let script = |count| format!("for i = 1, {count} do redis.call('COPY', 'l', i) end");
    assert!(eval(&mut replica, &script(1_100)).contains("nothing was changed"));

    let copies: Vec<Bytes> = (0..1_100).map(|key| encoded(COPY, &["l", &key.to_string()])).collect();
    let operands: Vec<&[u8]> = [&b"0"[..]].into_iter().chain(copies.iter().map(|copy| &copy[..])).collect();
    let reply = replica.apply(replica.encode(&EXEC, &operands));
    assert!(reply.starts_with(b"-ERR the transaction takes too long"));
    replica.check(&[("DBSIZE", ":1")]);

    assert_eq!(eval(&mut replica, &script(1_000)), "_");
    replica.check(&[("DBSIZE", ":1001")]);
}

#[test]
fn a_script_cannot_repeat_a_reply_that_is_too_large_for_free() {
    let mut replica = Replica::new();
    replica.call(&[b"SADD", b"s", &vec![b'x'; 1 << 20]]);
    assert!(replica.ask("SRANDMEMBER s -1025").starts_with("-ERR the result would have"));
    let script = "for i = 1, 20 do redis.pcall('SRANDMEMBER', 's', -1025) end";
    assert!(eval(&mut replica, script).contains("too many steps"));
}
