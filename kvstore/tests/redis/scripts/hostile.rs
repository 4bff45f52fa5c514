//! Scripts that would hang a node, crash it or exhaust its memory. Each gets an error and has no effect, and
//! the node keeps running.

use std::time::Duration;

use kvstore_testkit::Cluster;
use redis::{ErrorKind, Value, cmd};

/// Uses all but one million of the budget's 256 million cost units. Spending them on real work would take
/// minutes in a debug build. A copy of the list costs a million units for its memory, but with a memory
/// limit it is copy-on-write and fast.
const USE_MOST_OF_THE_BUDGET: &str =
    "for i = 1, 255 do redis.call('copy', 'list', 'copy') redis.call('del', 'copy') end";

/// Each script, with a fragment of its expected error.
const HOSTILE: &[(&str, &str)] = &[
    ("while true do end", "too many steps"),
    ("while true do pcall(error) end", "too many steps"),
    ("while true do redis.pcall('set', KEYS[1], 'lost') end", "too many steps"),
    ("while true do redis.call('keys', '*') end", "too many steps"),
    ("while true do redis.call('scan', 0, 'match', 'nothing') end", "too many steps"),
    ("while true do redis.call('flushall') end", "too many steps"),
    ("local function f() return f() end return f()", "too many steps"),
    ("local function f() return 1 + f() end return f()", "stack overflow"),
    ("return redis.call('set', ('x'):rep(2 ^ 24 + 1), '')", "exceeds maximum allowed size"),
    ("return ('xxx'):rep(1e9)", "too much memory"),
    ("local t = {} for i = 1, 1e9 do t[i] = i end", "too m"),
    ("local s = 'x' while true do s = s .. s end", "too m"),
    ("return (('a'):rep(160)):find('a-a-a-a-a-a-a-a-b')", "too many steps"),
    ("return (('a'):rep(99999)):gsub('a?', ('x'):rep(9999))", "too m"),
    ("local s = ('x'):rep(1e6) local t = {} for i = 1, 1e4 do t[i] = s end return t", "too m"),
    ("return cjson.decode(('['):rep(1e6))", "nest"),
    ("return string.format('%99999d', 1)", "invalid"),
    ("return {pcall(string.rep, 'x', -1), unpack({}, 1, 1e7)}", "unpack"),
    ("for i = 1, 1e6 do redis.call('setrange', KEYS[1] .. i, 5e8, 'x') end", "too m"),
    (
        "redis.call('setrange', KEYS[1], 16000000, 'x') for i = 1, 99 do redis.call('get', KEYS[1]) end",
        "too m",
    ),
    (
        "local co = coroutine.wrap(function() while true do coroutine.yield() end end) while true do co() end",
        "too many steps",
    ),
];

#[test]
#[ignore = "slow"]
fn hostile_scripts_are_rejected_and_the_node_keeps_running() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--max-memory", "4gb"]);
    let mut client = cluster.connect(1);
    // This timeout is only meant to catch a hang.
    client.set_read_timeout(Some(Duration::from_mins(2))).expect("a timeout");
    let mut other = cluster.connect(1);
    let _: () = cmd("SET").arg("k").arg("kept").query(&mut client).unwrap();
    let element = "x".repeat(4_000_000);
    cmd("RPUSH").arg("list").arg(&element).arg(&element).exec(&mut client).unwrap();
    for (script, why) in HOSTILE {
        let reply = cmd("EVAL")
            .arg(format!("{USE_MOST_OF_THE_BUDGET} {script}"))
            .arg(1)
            .arg("k")
            .query::<Value>(&mut client);
        let reply = match reply {
            Err(error) if error.kind() != ErrorKind::Io => error.to_string(),
            reply => panic!("{script}: {reply:?}"),
        };
        assert!(reply.contains(why), "{script}: {reply}");
        let value: String = cmd("GET").arg("k").query(&mut other).expect("the node keeps running");
        assert_eq!(value, "kept", "{script}");
    }

    // All scripts in a transaction share one cost budget.
    let loops = "for i = 1, 3e5 do local x = i end return redis.call('incr', KEYS[1])";
    cmd("MULTI").exec(&mut client).unwrap();
    cmd("EVAL").arg(USE_MOST_OF_THE_BUDGET).arg(0).exec(&mut client).unwrap();
    for _ in 0..50 {
        cmd("EVAL").arg(loops).arg(1).arg("n").exec(&mut client).unwrap();
    }
    let reply = cmd("EXEC").query::<Value>(&mut client);
    let reply = reply.map_err(|error| error.to_string());
    assert!(reply.as_ref().is_err_and(|error| error.contains("takes too long")), "{reply:?}");
    let count: Option<i64> = cmd("GET").arg("n").query(&mut other).unwrap();
    assert_eq!(count, None, "the transaction was rolled back");
}
