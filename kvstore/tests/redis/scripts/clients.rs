//! The behavior of `EVAL` and `SCRIPT` that clients rely on.

use kvstore_testkit::{Cluster, oracle::Reference};
use redis::{Value, cmd, pipe};

use super::wire::{ask, connect};

/// Commands, one per line, whose replies must match Redis byte for byte.
const SAME_AS_REDIS: &str = r##"
EVAL "return redis.call('set', KEYS[1], ARGV[1])" 1 a 1
EVAL "return {redis.call('get', KEYS[1]), 1.9, false, true, {ok='fine'}, {1, {2}}}" 1 a
EVAL "return redis.call('get', 'missing')" 0
EVAL "return {KEYS[2], ARGV[2], #KEYS, #ARGV}" 2 a b x y z
EVAL "redis.setresp(3) return {redis.call('get', 'missing'), true, {double=1.5}, {map={a=1}}}" 0
EVAL "return redis.call('nosuch')" 0
EVAL "return redis.pcall('nosuch')" 0
EVAL "return redis.call('get')" 0
EVAL "return redis.call('multi')" 0
EVAL "return redis.call('EVAL', 'return 1', 0)" 0
EVAL "return redis.call()" 0
EVAL "return redis.call('ping')" 0
EVAL "return redis.call('ping', 'x')" 0
EVAL "return redis.call('echo', 5)" 0
EVAL "return #redis.call('time')" 0
EVAL "return redis.call('time', 1)" 0
EVAL "redis.call('set', KEYS[1], 'text') return redis.call('incr', KEYS[1])" 1 a
EVAL "local r = redis.pcall('incr', KEYS[1]) return r.err" 1 a
EVAL "return redis.error_reply('MY error')" 0
EVAL "return {err='short'}" 0
EVAL "error('thrown')" 0
EVAL "error({err='TABLE thrown'})" 0
EVAL "return nosuch" 0
EVAL "return +" 0
EVAL "return 1" -1
EVAL "return 1" x
EVAL "return 1" 2 a
EVAL "return 1"
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db x
EVALSHA ffffffffffffffffffffffffffffffffffffffff 0
EVALSHA short 0
SCRIPT LOAD "return 1"
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0
EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db x
SCRIPT LOAD "return +"
SCRIPT EXISTS
SCRIPT NOSUCH
SCRIPT KILL
SCRIPT DEBUG NO
SCRIPT DEBUG MAYBE
SCRIPT FLUSH LATER
SCRIPT FLUSH ASYNC
SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db
SCRIPT FLUSH
FLUSHALL
EVAL "return redis.call('keys', ARGV[1])" 0 *
EVAL "return redis.call('set', 'k1', 1)" 0
EVAL "return redis.call('keys', 'k?')" 0
EVAL "return redis.call('scan', 0, 'match', 'k*', 'count', 100)" 0
EVAL "return redis.call('scan', 0, 'match', 'x*', 'count', 100)" 0
EVAL "return redis.call('scan', 'x')" 0
EVAL "return redis.call('scan', 0, 'match')" 0
EVAL "return redis.call('scan')" 0
EVAL "return redis.call('del', unpack(redis.call('keys', '*')))" 0
SET a 1
EVAL_RO "return redis.call('get', KEYS[1])" 1 a
EVAL_RO "return redis.call('set', KEYS[1], 1)" 1 a
EVAL_RO "return redis.pcall('set', KEYS[1], 1)" 1 a
EVAL "#!lua flags=no-writes
return redis.call('set', KEYS[1], 1)" 1 a
EVAL "#!lua flags=nosuch
return 1" 0
EVAL "#!python
return 1" 0
MULTI
EVAL "return redis.call('set', KEYS[1], 5)" 1 a
EVAL "return redis.call('incr', KEYS[1])" 1 a
EVAL "return redis.call('nosuch')" 0
EVAL "return 1"
EXEC
MULTI
EVAL "return redis.call('set', KEYS[1], 5)" 1 a
EVAL "return redis.call('incr', KEYS[1])" 1 a
EVAL "return redis.call('nosuch')" 0
EVALSHA ffffffffffffffffffffffffffffffffffffffff 0
GET a
EXEC
"##;

/// Like `SAME_AS_REDIS`, for a user with restricted permissions.
const SAME_FOR_BOB: &str = r#"
ACL SETUSER bob on >pw ~app:* %R~shared:* +@all -@dangerous -incr
SET shared:1 5
AUTH bob pw
EVAL "return redis.call('set', 'app:1', 1)" 0
EVAL "return redis.call('set', 'other', 1)" 0
EVAL "return redis.pcall('set', 'shared:1', 1)" 0
EVAL "return redis.call('get', 'shared:1')" 0
EVAL "return redis.call('incr', 'app:1')" 0
EVAL "return redis.pcall('keys', '*')" 0
EVAL "return redis.call('flushall')" 0
EVAL "return redis.call('nosuch')" 0
EVAL_RO "return redis.call('get', 'other')" 0
MULTI
EVAL "return redis.call('set', 'other', 1)" 0
EVAL "return redis.call('mget', 'app:1', 'shared:1')" 0
EXEC
"#;

/// Splits `text` into one command per line. A line with an unclosed quote continues on the next line.
fn commands(text: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in text.trim().lines() {
        match commands.last_mut() {
            Some(last) if last.matches('"').count() % 2 == 1 => *last = format!("{last}\n{line}"),
            _ => commands.push(line.to_owned()),
        }
    }
    commands
}

/// Converts ACL errors from the wording of Redis 7.0 to that of 7.4. `script` was run by the user `bob`, and
/// its first quoted word is the command that it calls.
fn with_acl_errors_of_7_4(reply: &str, script: &str) -> String {
    let called = script.split('\'').nth(1).unwrap_or_default();
    let command = format!("User bob has no permissions to run the '{called}' command");
    let key = "No permissions to access a key";
    reply
        .replace("The user executing the script can't", "ACL failure in script:")
        .replace("access at least one of the keys mentioned in the command arguments", key)
        .replace("run this command or subcommand", &command)
}

#[test]
#[ignore = "needs tools"]
fn script_replies_match_redis() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    for version in ["2", "3"] {
        let Some(mut redis) = Reference::start() else { return };
        redis.line.call(&[b"HELLO", version.as_bytes()]);
        let mut ours = connect(&cluster, 1, version);
        ask(&mut ours, "FLUSHALL");
        for command in [commands(SAME_AS_REDIS), commands(SAME_FOR_BOB)].concat() {
            let expected = with_acl_errors_of_7_4(&ask(&mut redis.line, &command), &command);
            assert_eq!(ask(&mut ours, &command), expected, "{command} in RESP{version}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_script_accesses_only_the_keys_of_its_group() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--groups", "4"]);
    let mut client = cluster.connect(2);
    let both = "redis.call('set', KEYS[1], ARGV[1]) redis.call('set', KEYS[1] .. ':copy', ARGV[1])
        return redis.call('mget', KEYS[1], KEYS[1] .. ':copy')";
    for key in ["{a}", "{b}", "{c}", "{d}", "{e}"] {
        let values: Vec<i64> =
            cmd("EVAL").arg(both).arg(1).arg(key).arg(7).query(&mut client).expect("keys with one tag");
        assert_eq!(values, [7, 7]);
    }
    // Without a hash tag, some of the `:copy` keys belong to a different group than the original key.
    let errors: Vec<_> = (0..20)
        .filter_map(|key| cmd("EVAL").arg(both).arg(1).arg(key).arg(7).query::<Value>(&mut client).err())
        .collect();
    assert!(!errors.is_empty());
    assert!(errors.iter().all(|error| error.to_string().contains("one hash tag")), "{errors:?}");

    for script in ["return redis.call('keys', '*')", "return redis.call('flushall')"] {
        let error = cmd("EVAL").arg(script).arg(0).query::<Value>(&mut client).unwrap_err();
        assert!(error.to_string().contains("about all keys"), "{error}");
    }

    // A loaded script is available in all groups and on all nodes.
    let script = "return redis.call('incrby', KEYS[1], ARGV[1])";
    let sha: String = cmd("SCRIPT").arg("LOAD").arg(script).query(&mut client).unwrap();
    for key in 0..20 {
        let node = key % 3 + 1;
        let key = format!("n{key}");
        let sum: i64 =
            cmd("EVALSHA").arg(&sha).arg(1).arg(key).arg(3).query(&mut cluster.connect(node)).unwrap();
        assert_eq!(sum, 3);
    }
    let exists: Vec<bool> = cmd("SCRIPT").arg("EXISTS").arg(&sha).arg("no").query(&mut client).unwrap();
    assert_eq!(exists, [true, false]);

    // `SCRIPT SHOW` also finds a script that only one group has cached.
    let mut show = |sha: &str| cmd("SCRIPT").arg("SHOW").arg(sha).query::<String>(&mut client);
    for key in 0..8 {
        let source = format!("return {key}");
        cmd("EVAL").arg(&source).arg(1).arg(key).exec(&mut cluster.connect(2)).unwrap();
        assert_eq!(show(&kvstore::lua::sha1::hex(source.as_bytes())).unwrap(), source);
    }
    assert_eq!(show("no").unwrap_err().code(), Some("NOSCRIPT"));

    // Scripts also work in pipelines and transactions, including `EVAL_RO`.
    let mut pipeline = pipe();
    for _ in 0..100 {
        pipeline.cmd("EVALSHA").arg(&sha).arg(1).arg("n0").arg(1);
    }
    let sums: Vec<i64> = pipeline.query(&mut client).unwrap();
    assert_eq!(sums, (4..104).collect::<Vec<i64>>());
    let (sum, read): (i64, i64) = pipe()
        .atomic()
        .cmd("EVALSHA")
        .arg(&sha)
        .arg(1)
        .arg("n0")
        .arg(1)
        .cmd("EVAL_RO")
        .arg("return redis.call('get', KEYS[1])")
        .arg(1)
        .arg("n0")
        .query(&mut client)
        .unwrap();
    assert_eq!((sum, read), (104, 104));
}

#[test]
fn a_script_selects_only_the_databases_that_its_user_may_select() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    let rules = ["SETUSER", "app", "on", ">secret", "~*", "+@all", "-select", "+select|1"];
    cmd("ACL").arg(&rules).exec(&mut client).unwrap();
    cmd("AUTH").arg("app").arg("secret").exec(&mut client).unwrap();
    let script = "server.call('SELECT', ARGV[1]) return server.call('INCR', KEYS[1])";
    let mut run = |database| cmd("EVAL").arg(script).arg(1).arg("n").arg(database).query::<i64>(&mut client);
    assert_eq!(run(1).unwrap(), 1);
    assert!(run(2).unwrap_err().to_string().contains("no permissions to run the 'select' command"));
    let found: (Option<i64>, (), i64) =
        pipe().get("n").cmd("SELECT").arg(1).get("n").query(&mut client).unwrap();
    assert_eq!(found, (None, (), 1));
}
