//! The memory of scripts, and the scripting API of cluster version 5.

use allocation_counter::measure;

use crate::{
    ClusterVersion, op,
    testing::{Drive, Replica},
};

const TOO_MUCH_MEMORY: &str = "-ERR the script used too much memory; nothing was changed";

fn ask(replica: &mut Replica, arguments: &[&str]) -> String {
    let reply = replica.call(&arguments.iter().map(|argument| argument.as_bytes()).collect::<Vec<_>>());
    String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
}

fn eval(replica: &mut Replica, script: &str) -> String {
    ask(replica, &["EVAL", script, "0"])
}

/// A replica whose scripts may have 20 MiB of live data.
fn limited() -> Replica {
    let mut replica = Replica::new();
    let limit = (64 << 20).to_string();
    replica.machine.run(op::LIMIT_MEMORY, &[&limit, &limit, &limit, "0"]);
    replica
}

/// Allocates `count` times 200 KB, of which 400 KB are live.
fn garbage(count: usize) -> String {
    format!("local s = ('x'):rep(2e5) for i = 1, {count} do s = 'y' .. s:sub(2) end return #s")
}

#[test]
fn memory_follows_the_live_data_at_every_version_and_old_limits_remain() {
    for (version, count, expected) in [
        (ClusterVersion::V3, 300, ":200000"),
        (ClusterVersion::V4, 10_700, ":200000"),
        (ClusterVersion::V4, 10_800, TOO_MUCH_MEMORY),
        (ClusterVersion::V5, 12_000, ":200000"),
    ] {
        let mut replica = Replica::at(version);
        let peak = measure(|| assert_eq!(eval(&mut replica, &garbage(count)), expected)).bytes_max;
        assert!(peak < 10 << 20, "{peak} bytes at version {version}");
    }
}

#[test]
fn the_live_memory_of_a_script_is_derived_from_the_memory_limit() {
    let mut replica = limited();
    for replica in [&mut replica.restored(), &mut replica] {
        assert_eq!(eval(replica, "return #('x'):rep(20e6)"), ":20000000");
        assert_eq!(eval(replica, "redis.call('SET', 'k', 1) return #('x'):rep(21e6)"), TOO_MUCH_MEMORY);
        assert_eq!(ask(replica, &["EVAL_RO", "return #('x'):rep(21e6)", "0"]), TOO_MUCH_MEMORY);
        assert_eq!(replica.ask("EXISTS k"), ":0");
    }
    assert_eq!(eval(&mut Replica::new(), "return #('x'):rep(21e6)"), ":21000000");
    assert_eq!(eval(&mut Replica::new(), "return #('x'):rep(2 ^ 30 + 1)"), TOO_MUCH_MEMORY);
}

#[test]
fn a_script_fails_before_it_reserves_much_more_than_its_limit() {
    for script in [
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = ('x'):rep(1e4) end",
        "local t while true do t = {t} end",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end return table.concat(t)",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end return cmsgpack.pack(t)",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end return t",
    ] {
        let mut replica = limited();
        let peak = measure(|| assert_eq!(eval(&mut replica, script), TOO_MUCH_MEMORY, "{script}")).bytes_max;
        assert!(peak < 6 * (20 << 20), "{peak} bytes: {script}");
    }
}

#[test]
fn suspended_coroutines_do_not_keep_the_stack_of_earlier_calls() {
    let script = "local t = {} for i = 1, 200 do
        t[i] = coroutine.wrap(function() unpack(t, 1, 7000) coroutine.yield() end) t[i]()
    end";
    let mut replica = limited();
    let peak = measure(|| assert_eq!(eval(&mut replica, script), "_")).bytes_max;
    assert!(peak < 2 << 20, "{peak} bytes");
}

/// Each script, with the start of its reply at cluster version 4, and its reply from version 5 on.
const ADDITIONS: &[(&str, &str, &str)] = &[
    ("return server.call('INCRBY', 'n', 5)", "-ERR user_script:1: Script attempted to access", ":5"),
    ("return server == redis", "-ERR", ":1"),
    (
        "return {redis.SERVER_NAME, redis.VALKEY_VERSION, redis.VALKEY_VERSION_NUM}",
        "*0",
        "*3 $6 valkey $5 8.0.0 :524288",
    ),
    ("local t = os.clock() while os.clock() < t + 1e-4 do end return t < 1e-6", "-ERR", ":1"),
    ("return pcall(function() os.clock = nil end) or os.time", "-ERR", "_"),
    ("#!lua flags=\nreturn 1", "-ERR Unexpected flag", ":1"),
    ("return redis.call('ECHO', 0.1)", "$19 0.10000000000000001", "$3 0.1"),
    ("return redis.call('ECHO', 1e18)", "$5 1e+18", "$19 1000000000000000000"),
    ("return redis.call('ECHO', 1e-7)", "$22 9.9999999999999995e-08", "$4 1e-7"),
    ("return cjson.encode(setmetatable({}, {__is_cjson_array = true}))", "$2 {}", "$2 []"),
    ("return cjson.encode(setmetatable({1, x = 2}, {__is_cjson_array = true}))", "$13 {", "$3 [1]"),
    (
        "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[[],{}]'))",
        "-ERR",
        "$7 [[],{}]",
    ),
    ("return cjson.encode(cjson.decode('[[],{}]'))", "$7 [{},{}]", "$7 [{},{}]"),
    ("local f = cjson.decode_array_with_array_mt return {f(), f('on'), f()}", "-ERR", "*3 _ :1 :1"),
    ("return redis.pcall('SELECT', 16)", "-ERR This Redis command is not", "-ERR DB index is out of range"),
    (
        "return redis.pcall('CLUSTER', 'INFO')",
        "-ERR Unknown Redis command",
        "-ERR This Redis command is not allowed from script",
    ),
];

#[test]
fn the_additions_of_valkey_and_redis_8_require_cluster_version_5() {
    for (script, before, after) in ADDITIONS {
        let reply = eval(&mut Replica::at(ClusterVersion::V4), script);
        assert!(reply.starts_with(before), "{script}: {reply}");
        let mut replica = Replica::new();
        assert_eq!(eval(&mut replica, script), *after, "{script}");
        let sha = kvstore_lua::sha1::hex(script.as_bytes());
        assert!(!ask(&mut replica.restored(), &["EVALSHA", &sha, "0"]).contains("shebang"), "{script}");
    }
}

#[test]
fn select_lasts_until_the_end_of_the_script_and_is_rolled_back_with_it() {
    let mut replica = limited();
    eval(&mut replica, "redis.call('SELECT', 3) redis.call('SET', 'k', 'three')");
    let failing = "redis.call('SELECT', 3) redis.call('DEL', 'k') return ('x'):rep(1e9)";
    assert_eq!(eval(&mut replica, failing), TOO_MUCH_MEMORY);
    let read = "return {redis.call('GET', 'k'), redis.call('SELECT', 3), redis.call('GET', 'k')}";
    assert_eq!(ask(&mut replica, &["EVAL_RO", read, "0"]), "*3 _ +OK $5 three");
}

#[test]
fn a_library_that_uses_server_loads_from_version_5_on_and_survives_a_snapshot() {
    let source =
        "#!lua name=l\nserver.register_function('f', function() return server.call('INCR', 'n') end)";
    let mut replica = Replica::at(ClusterVersion::V4);
    assert!(replica.machine.run(op::FUNCTION, &["LOAD", source]).contains("global variable 'server'"));
    replica.machine.run(op::UPGRADE, &["5"]);
    assert_eq!(replica.machine.run(op::FUNCTION, &["LOAD", source]), "$1\r\nl\r\n");
    assert_eq!([replica.ask("FCALL f 0"), replica.restored().ask("FCALL f 0")], [":1", ":2"]);
}

#[test]
fn a_library_behaves_the_same_whether_a_replica_loaded_it_before_or_after_the_upgrade() {
    let source = "#!lua name=l\nlocal saved = redis
        redis.register_function('f', function()
            return {tostring({}), (pcall(function() return saved.SERVER_NAME, server end))}
        end)";
    let mut replica = Replica::at(ClusterVersion::V4);
    replica.machine.run(op::FUNCTION, &["LOAD", source]);
    let state = |replica: &mut Replica| {
        let library = replica.machine.store().functions.libraries().next().unwrap().clone();
        (replica.ask("FCALL f 0"), replica.cost_of("FCALL f 0"), library.size(), library.load_steps())
    };
    for (version, has_server) in [("4", "_"), ("5", ":1")] {
        replica.machine.run(op::UPGRADE, &[version]);
        let restored = state(&mut replica.restored());
        assert!(restored.0.ends_with(has_server), "{restored:?}");
        assert_eq!(state(&mut replica), restored);
    }
}
