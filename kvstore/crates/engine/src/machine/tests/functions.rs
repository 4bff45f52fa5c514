//! Function libraries as replicated state, and the Lua dialect of each cluster version.

use paxos::StateMachine;

use crate::{
    ClusterVersion, Operation, op,
    testing::{Drive, Replica},
};

/// A library named `l` with this top level.
fn library(body: &str) -> String {
    format!("#!lua name=l\n{body}")
}

/// A library with one function, which has the same name and returns `result`.
fn returning(name: &str, result: &str) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)")
}

fn run(replica: &mut Replica, operation: Operation, operands: &[&str]) -> String {
    replica.machine.run(operation, operands).trim_end().replace("\r\n", " ")
}

fn load(replica: &mut Replica, source: &str) -> String {
    run(replica, op::FUNCTION, &["LOAD", "REPLACE", source])
}

#[test]
fn every_call_starts_from_the_state_that_the_top_level_left() {
    let mut replica = Replica::new();
    let source = library(
        "local count, nested, words = 1, {inner = {1, 2}}, ('a b c'):gmatch('%a')
        nested.outer = nested
        redis.register_function('change', function(_, args)
            count = count + 1
            local seen = {count, #nested.inner, words(), nested.added or 'none', tostring(getmetatable(nested))}
            for i = 1, 100 do table.insert(nested.inner, {i}) end
            nested.added, nested.inner, nested.outer = 'some', nil, nil
            setmetatable(nested, {})
            if args[1] then error('stop') end
            return seen
        end)",
    );
    assert_eq!(load(&mut replica, &source), "$1 l");
    let first = ("FCALL change 0", "*5 :2 :2 $1 a $4 none $3 nil");
    let failed = ("FCALL change 0 x", "-ERR user_function:10: stop script: change, on @user_function:10.");
    replica.check(&[first, first, failed, first]);
    let mut restored = replica.restored();
    assert_eq!(restored.machine.digest(), replica.machine.digest());
    assert_eq!(restored.cost_of(first.0), replica.cost_of(first.0));
    restored.check(&[first]);
}

#[test]
fn the_cost_of_a_call_does_not_depend_on_the_number_of_functions() {
    let cost = |functions: usize| {
        let mut replica = Replica::new();
        let register = |number| {
            format!("redis.register_function{{function_name='f{number}', callback=function() return 1 end}} ")
        };
        assert_eq!(load(&mut replica, &library(&(0..functions).map(register).collect::<String>())), "$1 l");
        replica.cost_of("FCALL f0 0")
    };
    assert_eq!(cost(1), cost(500));
}

#[test]
fn flags_decide_whether_a_function_runs_as_a_read_or_when_memory_is_full() {
    let mut replica = Replica::new();
    let source = library(
        "local function add(name, flags)
            local function callback(_, args) return redis.call(unpack(args)) end
            redis.register_function{function_name = name, flags = flags, callback = callback}
        end
        add('plain', {}) add('reads', {'no-writes'}) add('frees', {'allow-oom'})",
    );
    load(&mut replica, &source);
    let out_of_memory = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert_eq!(run(&mut replica, op::FCALL_OOM, &["plain", "0", "GET", "k"]), out_of_memory);
    assert_eq!(run(&mut replica, op::FCALL_OOM, &["frees", "0", "SET", "k", "v"]), "+OK");
    assert_eq!(run(&mut replica, op::FCALL_OOM, &["reads", "0", "GET", "k"]), "$1 v");
    replica.check(&[
        ("FCALL_RO READS 0 GET k", "$1 v"),
        ("FCALL_RO plain 0 GET k", "-ERR Can not execute a script with write flag using *_ro command."),
        (
            "FCALL reads 0 DEL k",
            "-ERR Write commands are not allowed from read-only scripts. script: reads, on @user_function:3.",
        ),
    ]);
}

#[test]
fn a_failed_change_leaves_the_libraries_as_they_were() {
    let mut replica = Replica::new();
    load(&mut replica, &returning("a", "1"));
    load(&mut replica, &returning("b", "2"));
    let before = run(&mut replica, op::FUNCTION_READ, &["LIST", "WITHCODE"]);
    for (source, error) in [
        (returning("a", "1").replace("'a'", "'B'"), "-ERR Function B already exists"),
        (returning("a", "+"), "-ERR Error compiling function: user_function:2: unexpected symbol near '+'"),
        (
            returning("a", "1") + " local text = ('x'):rep(70000000)",
            "-ERR Error registering functions: ERR a library may allocate at most 67108864 bytes",
        ),
        (
            returning("a", "1") + " local a, b = ('x'):rep(9000000), ('x'):rep(9000000) while a == b do end",
            "-ERR Error registering functions: ERR FUNCTION LOAD timeout",
        ),
    ] {
        assert_eq!(load(&mut replica, &source), error);
    }
    let flush = replica.encode(&op::FUNCTION, &[b"FLUSH"]);
    let add = replica.encode(&op::SADD, &[b"s", b"a"]);
    let too_long = replica.encode(&op::SRANDMEMBER, &[b"s", b"-1000000000"]);
    let reply = replica.apply(replica.encode(&op::EXEC, &[b"0", &flush, &add, &too_long]));
    assert!(reply.starts_with(b"-ERR the transaction takes too long"));
    assert_eq!(run(&mut replica, op::FUNCTION_READ, &["LIST", "WITHCODE"]), before);
}

#[test]
fn the_memory_of_all_libraries_is_limited() {
    let mut replica = Replica::new();
    let large = |number| returning(&format!("l{number}"), "1") + " local text = ('x'):rep(60000000)";
    (0..4).for_each(|number| assert_eq!(load(&mut replica, &large(number)), format!("$2 l{number}")));
    assert!(load(&mut replica, &large(4)).starts_with("-ERR function libraries are limited to"));
    assert_eq!(load(&mut replica, &large(3)), "$2 l3");
}

#[test]
#[ignore = "slow"]
fn the_work_of_loading_all_libraries_is_limited() {
    // About 90% of the steps that one library may take.
    const WORK: &str =
        " local a, b = ('x'):rep(1000000), ('x'):rep(1000000) for _ = 1, 2900 do _ = a == b end";
    let mut replica = Replica::new();
    let slow = |number| returning(&format!("l{number}"), "1") + WORK;
    (0..5).for_each(|number| assert_eq!(load(&mut replica, &slow(number)), format!("$2 l{number}")));
    assert!(load(&mut replica, &slow(5)).starts_with("-ERR the top-level code of all function libraries"));
}

#[test]
fn a_group_ignores_a_copy_that_is_older_than_its_libraries() {
    let mut replica = Replica::new();
    run(&mut replica, op::FUNCTION_SYNC, &["2", &returning("a", "2"), &returning("b", "2")]);
    run(&mut replica, op::FUNCTION_SYNC, &["1", &returning("a", "1")]);
    replica.check(&[("FCALL a 0", ":2"), ("FCALL b 0", ":2")]);
    run(&mut replica, op::FUNCTION_SYNC, &["3"]);
    let mut restored = replica.restored();
    run(&mut restored, op::FUNCTION_SYNC, &["2", &returning("a", "2")]);
    restored.check(&[("FCALL a 0", "-ERR Function not found")]);
}

#[test]
fn lua_follows_redis_7_4_only_from_cluster_version_4_on() {
    const MISPLACED: &str = "if true then return 1 else elseif true then end";
    let mut old = Replica::at(ClusterVersion::V3);
    let mut new = Replica::new();
    let compiles = "return loadstring(ARGV[1]) ~= nil";
    for (script, before, after) in [
        (
            MISPLACED,
            ":1",
            "-ERR Error compiling script (new function): user_script:1: 'end' expected near 'elseif'",
        ),
        (compiles, ":1", "_"),
        ("return type(redis.acl_check_cmd)", "$3 nil", "$8 function"),
    ] {
        assert_eq!(run(&mut old, op::EVAL, &[script, "0", MISPLACED]), before);
        assert_eq!(run(&mut new, op::EVAL, &[script, "0", MISPLACED]), after);
    }
    // A cached script keeps working, also on a replica that has to compile it again.
    run(&mut old, op::UPGRADE, &["4"]);
    assert_eq!(run(&mut old.restored(), op::EVAL, &[MISPLACED, "0"]), ":1");
    assert_eq!(run(&mut old, op::EVAL, &[MISPLACED, "0"]), ":1");
}
