//! `FUNCTION` and `FCALL`.

use std::io::{Read, Write};

use kvstore_testkit::{Cluster, HOST, RedisServer, eventually, oracle::Line, run};
use redis::cmd;

use super::wire::{ask, connect};

/// A library with a function of the same name, which runs the command in its arguments.
fn library(name: &str) -> String {
    let callback = "function(keys, args) return redis.call(unpack(args)) end";
    format!("#!lua name={name}\nredis.register_function('{name}', {callback})")
}

fn versioned(version: usize) -> String {
    format!("#!lua name=versioned\nredis.register_function('version', function() return {version} end)")
}

/// Keys that cover all groups of a cluster with four.
const KEYS: [&str; 4] = ["b", "c", "d", "a"];

/// Top levels that Redis 7.0 and 7.4 reject with the same error.
const INVALID: &[&str] = &[
    "",
    "x x",
    "x = 1",
    "return math.random()",
    "redis.call('PING')",
    "redis.log(1)",
    "redis.register_function()",
    "redis.register_function('f')",
    "redis.register_function({}, redis.log)",
    "redis.register_function('f', 1)",
    "redis.register_function('a-b', function() end)",
    "redis.register_function('f', function() end) redis.register_function('f', function() end)",
    "redis.register_function{function_name = 'f'}",
    "redis.register_function{callback = function() end}",
    "redis.register_function{[{}] = 1}",
    "redis.register_function{other = 1}",
    "redis.register_function{description = {}}",
    "redis.register_function{flags = 1}",
    "redis.register_function{flags = {'other'}}",
];

const COMMANDS: &[&str] = &[
    "FUNCTION LOAD return",
    "FUNCTION LOAD #!lua",
    "FUNCTION LOAD \"#!lua\n\"",
    "FUNCTION LOAD \"#!js name=a\n\"",
    "FUNCTION LOAD \"#!lua name=a-b\n\"",
    "FUNCTION LOAD \"#!lua name=a name=b\n\"",
    "FUNCTION LOAD \"#!lua other=1\n\"",
    "FUNCTION LOAD \"#!lua name=a\n\"",
    "FUNCTION LOAD NOW x",
    "FUNCTION LOAD \"#!lua name=b\nredis.register_function('A', function() end)\"",
    "FUNCTION LOAD \"#!lua name=b\nlocal saved = redis redis.register_function{function_name = 'b', \
     description = 'text', flags = {'allow-stale', 'no-writes'}, \
     callback = function(keys, args) return loadstring('local saved, keys = ... ' .. args[1])(saved, keys) end}\"",
    "FUNCTION LIST LIBRARYNAME B* WITHCODE",
    "FUNCTION LIST LIBRARYNAME",
    "FUNCTION LIST other",
    "FUNCTION STATS",
    "FUNCTION KILL",
    "FCALL A 1 k SET k v",
    "FCALL a 0 LPOP k",
    "FCALL a 0 FCALL a 0",
    "FCALL a x",
    "FCALL a -1",
    "FCALL a 1",
    "FCALL other 0",
    "FCALL_RO a 0 GET k",
    "FCALL_RO b 2 k l \"return {redis.call('GET', keys[1]), keys[2]}\"",
    "FCALL b 0 \"return redis.pcall('DEL', 'k')\"",
    "FCALL b 0 \"return select(2, pcall(function() return KEYS end))\"",
    "FCALL b 0 \"return select(2, pcall(saved.register_function, 'c', pcall))\"",
    "FCALL b 0 \"return {redis.acl_check_cmd('GET', 'k'), (pcall(redis.acl_check_cmd, 'other'))}\"",
    "MULTI",
    "FUNCTION LOAD \"#!lua name=c\nredis.register_function('c', function() return 3 end)\"",
    "FCALL c 0",
    "FUNCTION DELETE c",
    "FCALL c 0",
    "EXEC",
    "FUNCTION RESTORE 0123456789 other",
    "FUNCTION DELETE A",
    "FUNCTION DELETE a",
    "FLUSHALL",
    "FUNCTION LIST",
    "FUNCTION FLUSH other",
    "FUNCTION FLUSH ASYNC",
    "FUNCTION LIST",
];

fn transcript<S: Read + Write>(line: &mut Line<S>) -> Vec<String> {
    let invalid = INVALID.iter().map(|body| format!("FUNCTION LOAD \"#!lua name=l\n{body}\""));
    let valid = format!("FUNCTION LOAD \"{}\"", library("a"));
    let commands = invalid.chain([valid]).chain(COMMANDS.iter().map(ToString::to_string));
    commands.map(|command| format!("{command} -> {}", ask(line, &command))).collect()
}

#[test]
#[ignore = "needs tools"]
fn functions_get_the_same_replies_as_in_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    for version in ["2", "3"] {
        let mut theirs = Line(redis.connect());
        theirs.call(&[b"HELLO", version.as_bytes()]);
        let ours = transcript(&mut connect(&cluster, 1, version));
        let pairs = transcript(&mut theirs).into_iter().zip(ours);
        assert_eq!(pairs.filter(|(theirs, ours)| theirs != ours).collect::<Vec<_>>(), []);
    }
}

/// Copies all libraries with `FUNCTION DUMP` and `FUNCTION RESTORE`, and returns the reply to the latter.
fn copy(from: &mut Line<impl Read + Write>, to: &mut Line<impl Read + Write>, policy: &str) -> String {
    let reply = from.call(&[b"FUNCTION", b"DUMP"]);
    let start = reply.iter().position(|byte| *byte == b'\n').expect("a bulk string") + 1;
    let reply = to.call(&[b"FUNCTION", b"RESTORE", &reply[start..reply.len() - 2], policy.as_bytes()]);
    String::from_utf8_lossy(&reply).into_owned()
}

#[test]
#[ignore = "needs tools"]
fn dumps_are_exchanged_with_redis_in_both_directions() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Line(redis.connect());
    let mut ours = connect(&cluster, 1, "2");
    // Redis compresses the repetitive comment.
    ask(&mut theirs, &format!("FUNCTION LOAD \"{} --{}\"", library("theirs"), "x".repeat(20_000)));
    ask(&mut ours, &format!("FUNCTION LOAD \"{}\"", library("ours")));
    assert_eq!(copy(&mut theirs, &mut ours, "APPEND"), "+OK\r\n");
    assert_eq!(copy(&mut theirs, &mut ours, "APPEND"), "-ERR Library theirs already exists\r\n");
    assert_eq!(copy(&mut ours, &mut theirs, "REPLACE"), "+OK\r\n");
    for command in ["FUNCTION LIST LIBRARYNAME ours WITHCODE", "FUNCTION LIST LIBRARYNAME theirs WITHCODE"] {
        assert_eq!(ask(&mut ours, command), ask(&mut theirs, command));
    }
    ask(&mut theirs, "FUNCTION DELETE ours");
    assert_eq!(copy(&mut theirs, &mut ours, "FLUSH"), "+OK\r\n");
    assert_eq!(ask(&mut ours, "FCALL ours 0 PING"), "-ERR Function not found\r\n");
    assert_eq!(ask(&mut ours, "FCALL theirs 0 PING"), "+PONG\r\n");
}

#[test]
fn a_function_runs_with_the_permissions_of_its_caller() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut line = connect(&cluster, 1, "2");
    let check = "redis.register_function{function_name = 'may', flags = {'no-writes'}, \
        callback = function(_, args) return redis.acl_check_cmd(unpack(args)) and 1 or 0 end}";
    ask(&mut line, &format!("FUNCTION LOAD \"{} {check}\"", library("call")));
    ask(&mut line, "ACL SETUSER app on >secret +@scripting +@string -function|flush ~app:* %R~shared");
    ask(&mut line, "AUTH app secret");
    for (command, reply) in [
        ("FCALL call 0 SET app:1 v", "+OK"),
        ("FCALL call 0 SET shared v", "-ERR ACL failure in script: No permissions to access a key"),
        (
            "FCALL call 0 DEL app:1",
            "-ERR ACL failure in script: User app has no permissions to run the 'del'",
        ),
        ("FCALL call 1 other PING", "-NOPERM"),
        ("FCALL_RO may 0 GET shared", ":1"),
        ("FCALL_RO may 0 SET shared v", ":0"),
        ("FCALL_RO may 0 CONFIG GET x", ":0"),
        ("FUNCTION FLUSH", "-NOPERM"),
    ] {
        let found = ask(&mut line, command);
        assert!(found.starts_with(reply), "{command}: {found}");
    }
}

#[test]
fn info_counts_functions_and_libraries() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--groups", "2"]);
    let mut line = connect(&cluster, 1, "2");
    ask(
        &mut line,
        &format!("FUNCTION LOAD \"{} redis.register_function('b', function() end)\"", library("a")),
    );
    let info = ask(&mut line, "INFO memory");
    assert!(info.contains("number_of_functions:2\r\nnumber_of_libraries:1\r\n"), "{info}");
}

#[test]
fn a_transaction_cannot_load_a_library_when_memory_is_full() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut line = connect(&cluster, 1, "2");
    ask(&mut line, "SET k v");
    ask(&mut line, "CONFIG SET maxmemory 1");
    eventually("memory is full", || {
        Some(ask(&mut line, "SET k v")).filter(|it| it.starts_with("-OOM")).ok_or(())
    });
    ask(&mut line, "MULTI");
    assert_eq!(ask(&mut line, "FUNCTION FLUSH"), "+QUEUED\r\n");
    assert!(ask(&mut line, &format!("FUNCTION LOAD \"{}\"", library("a"))).starts_with("-OOM"));
    assert!(ask(&mut line, "EXEC").starts_with("-EXECABORT"));
}

fn versions(cluster: &Cluster, node: usize) -> redis::RedisResult<Vec<usize>> {
    let mut client = cluster.client(node)?;
    KEYS.iter().map(|key| cmd("FCALL").arg("version").arg(1).arg(key).query(&mut client)).collect()
}

#[test]
#[ignore = "slow"]
fn all_groups_agree_on_the_libraries_after_concurrent_loads_and_restarts() {
    let flags = ["--groups", "4", "--storage", "wal", "--snapshot-entries", "20", "--snapshot-tail", "5"];
    let mut cluster = Cluster::start(3, &flags);
    let load = |cluster: &Cluster, node, version| {
        let load = || {
            cmd("FUNCTION").arg(&["LOAD", "REPLACE", &versioned(version)]).exec(&mut cluster.client(node)?)
        };
        eventually("the library is loaded", load);
    };
    load(&cluster, 1, 0);
    assert_eq!(eventually("a call in each group", || versions(&cluster, 2)), [0; 4]);
    cluster.kill(3);
    std::thread::scope(|scope| {
        for node in 1..=2 {
            let cluster = &cluster;
            let load = &load;
            scope.spawn(move || (1..=20).for_each(|round| load(cluster, node, 100 * node + round)));
        }
    });
    let last = eventually("a call in each group", || versions(&cluster, 1));
    assert!(last == [120; 4] || last == [220; 4], "{last:?}");
    cluster.start_node(3);
    cluster.wait_until_it_reads(3);
    cluster.kill(1);
    assert_eq!(eventually("a call in each group", || versions(&cluster, 3)), last);
    let mut line = connect(&cluster, 3, "2");
    ask(&mut line, "MULTI");
    assert_eq!(ask(&mut line, "FUNCTION FLUSH"), "-ERR 'function' cannot be part of a transaction\r\n");
}

#[test]
fn a_leader_fetches_a_change_that_its_group_has_missed() {
    let cluster = Cluster::start(2, &["--storage", "memory", "--groups", "2"]);
    let load = |node, version| {
        cmd("FUNCTION").arg(&["LOAD", "REPLACE", &versioned(version)]).exec(&mut cluster.client(node)?)
    };
    eventually("the library is loaded", || load(2, 1));
    // From now on, node 2 can change the libraries of the first group but cannot copy them to the second.
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    let removed = run(&["member", "remove", "2", "--group", "1", "--force", "--endpoints", &endpoint]);
    assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
    let mut version = 1;
    eventually("a load reaches only the first group", || {
        version += 1;
        load(2, version).err().filter(|error| error.code() == Some("UNKNOWN")).ok_or("it reached both")
    });
    eventually("both groups have the library", || match versions(&cluster, 1) {
        Ok(found) if found == [version; 4] => Ok(()),
        other => Err(other),
    });
}

#[test]
#[ignore = "slow"]
fn a_leader_outside_the_first_group_fetches_the_libraries_from_a_peer() {
    let cluster = Cluster::start(2, &["--storage", "memory", "--groups", "2"]);
    let load = |version| {
        cmd("FUNCTION").arg(&["LOAD", "REPLACE", &versioned(version)]).exec(&mut cluster.client(1)?)
    };
    eventually("the library is loaded", || load(1));
    // Node 1 keeps the first group and node 2 the second, so neither can copy the libraries by itself.
    for (node, group, stays) in [("2", "0", 0), ("1", "1", 1)] {
        let endpoint = format!("{HOST}:{}", cluster.resp[stays]);
        let removed = run(&["member", "remove", node, "--group", group, "--force", "--endpoints", &endpoint]);
        assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
    }
    let mut version = 1;
    eventually("a load reaches only the first group", || {
        version += 1;
        load(version).err().filter(|error| error.code() == Some("UNKNOWN")).ok_or("it reached both")
    });
    eventually("the second group has the library", || {
        let found = cmd("FCALL").arg(&["version", "1", "a"]).query::<usize>(&mut cluster.connect(2));
        if found.as_ref().is_ok_and(|found| *found == version) { Ok(()) } else { Err(found) }
    });
}

#[test]
fn a_cluster_client_may_send_each_change_to_every_master() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--groups", "4", "--cluster-mode", "yes"]);
    let mut line = connect(&cluster, 1, "2");
    let load = |version| format!("FUNCTION LOAD \"{}\"", versioned(version));
    for (command, reply) in [
        (load(1), "$9\r\nversioned\r\n"),
        (load(2), "-ERR Library 'versioned' already exists\r\n"),
        ("FCALL version 1 a".into(), ":1\r\n"),
        ("FUNCTION DELETE versioned".into(), "+OK\r\n"),
        ("FCALL version 1 a".into(), "-ERR Function not found\r\n"),
    ] {
        assert_eq!([ask(&mut line, &command), ask(&mut line, &command)], [reply; 2], "{command}");
    }
}
