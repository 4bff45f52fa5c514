//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`, as clients use them.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
};

use kvstore_testkit::{Cluster, HOST, TIMEOUT, eventually};
use redis::{Connection, Value, cmd, pipe};

fn ask(client: &mut Connection, command: &str) -> Value {
    let mut words = command.split(' ');
    let mut asked = cmd(words.next().unwrap());
    words.for_each(|word| {
        asked.arg(word);
    });
    asked.query(client).unwrap_or_else(|error| Value::SimpleString(format!("error: {error}")))
}

fn ask_text(client: &mut Connection, command: &str) -> String {
    format!("{:?}", ask(client, command))
}

#[test]
#[ignore = "slow"]
fn a_transaction_is_atomic() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    let mut other = cluster.connect(2);

    let (count, missing, pong, set): (i64, Option<String>, String, String) = pipe()
        .atomic()
        .cmd("INCR")
        .arg("n")
        .cmd("GET")
        .arg("missing")
        .cmd("PING")
        .cmd("SET")
        .arg("a")
        .arg("1")
        .query(&mut client)
        .unwrap();
    assert_eq!((count, missing, pong.as_str(), set.as_str()), (1, None, "PONG", "OK"));

    // An error while queueing aborts the transaction. An error during execution affects only that command.
    for command in ["MULTI", "INCR n"] {
        ask(&mut client, command);
    }
    assert!(ask_text(&mut client, "NOSUCH").contains("unknown command"));
    assert!(ask_text(&mut client, "EXEC").to_uppercase().contains("EXECABORT"));
    assert_eq!(ask(&mut other, "GET n"), Value::BulkString(b"1".into()));
    for command in ["SET text abc", "MULTI", "INCR text", "INCR n"] {
        ask(&mut client, command);
    }
    let outcome = ask_text(&mut client, "EXEC");
    assert!(outcome.contains("not an integer") || outcome.contains("ServerError"), "{outcome}");
    assert_eq!(ask(&mut other, "GET n"), Value::BulkString(b"2".into()));

    // With and without a conflicting write by another client.
    for (between, expected) in [(true, "2"), (false, "7")] {
        ask(&mut client, "WATCH n");
        if between {
            ask(&mut other, "SET n 2");
        }
        for command in ["MULTI", "SET n 7"] {
            ask(&mut client, command);
        }
        assert_eq!(ask(&mut client, "EXEC") == Value::Nil, between);
        assert_eq!(ask(&mut other, "GET n"), Value::BulkString(expected.into()));
    }
    for command in ["WATCH n", "UNWATCH", "SET n 8", "MULTI", "SET n 9", "DISCARD"] {
        ask(&mut client, command);
    }
    assert_eq!(ask(&mut other, "GET n"), Value::BulkString(b"8".into()));

    // `EXEC` without `MULTI` does not unwatch keys.
    ask(&mut client, "WATCH n");
    assert!(ask_text(&mut client, "EXEC").contains("EXEC without MULTI"));
    ask(&mut other, "SET n 1");
    for command in ["MULTI", "SET n 2"] {
        ask(&mut client, command);
    }
    assert_eq!(ask(&mut client, "EXEC"), Value::Nil);
}

#[test]
#[ignore = "slow"]
fn a_connection_uses_its_selected_database() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--groups", "2"]);
    let mut client = cluster.connect(1);
    let mut other = cluster.connect(2);
    let bulk = |text: &str| Value::BulkString(text.into());
    for (command, expected) in [
        ("SET k zero", Value::Okay),
        ("SELECT 2", Value::Okay),
        ("GET k", Value::Nil),
        ("SET k two", Value::Okay),
        ("WATCH k", Value::Okay),
        ("MULTI", Value::Okay),
    ] {
        assert_eq!(ask(&mut client, command), expected, "{command}");
    }
    // The watched key is in database 2, and a queued `SELECT` applies to the commands queued after it.
    ask(&mut other, "SET k else");
    for command in ["GET k", "SELECT 0", "GET k", "SET n 1"] {
        ask(&mut client, command);
    }
    let done = Value::Array(vec![bulk("two"), Value::Okay, bulk("else"), Value::Okay]);
    assert_eq!(ask(&mut client, "EXEC"), done);
    assert_eq!(ask(&mut client, "GET n"), bulk("1"));
    for (command, expected) in [
        ("DBSIZE", Value::Int(2)),
        ("MOVE n 5", Value::Int(1)),
        ("SELECT 2", Value::Okay),
        ("KEYS *", Value::Array(vec![bulk("k")])),
        ("FLUSHDB", Value::Okay),
        ("DBSIZE", Value::Int(0)),
        ("SELECT 5", Value::Okay),
        ("GET n", bulk("1")),
        ("FLUSHALL", Value::Okay),
    ] {
        assert_eq!(ask(&mut client, command), expected, "{command}");
    }
    assert_eq!(ask(&mut other, "DBSIZE"), Value::Int(0));
    // A URL can also select a database.
    let url = format!("redis://{HOST}:{}/7", cluster.resp[0]);
    let mut client = redis::Client::open(url).unwrap().get_connection().unwrap();
    assert_eq!(ask(&mut client, "SET a 1"), Value::Okay);
    assert!(ask_text(&mut client, "INFO keyspace").contains("db7:keys=1,expires=0,avg_ttl=0"));
}

#[test]
#[ignore = "slow"]
fn a_watch_notices_a_short_lock_through_a_restart_of_each_other_node() {
    let mut cluster = Cluster::start(3, &["--storage", "wal", "--quorum-loss-timeout", "0s"]);
    let connect = |cluster: &Cluster| kvstore_testkit::wire::Client::of_node(cluster.resp[0]);
    let [mut locked, mut free, mut writer] = [(); 3].map(|()| connect(&cluster));
    assert_eq!([locked.say("WATCH lock"), free.say("WATCH other")], ["+OK", "+OK"]);
    assert_eq!([writer.say("SET lock 1"), writer.say("DEL lock")], ["+OK", ":1"]);
    for node in [2, 3] {
        eventually("a snapshot", || {
            cmd("KV.SNAPSHOT").arg("SAVE").query::<Value>(&mut cluster.connect(node))
        });
        cluster.terminate(node);
        cluster.start_node(node);
        cluster.wait_until_it_reads(node);
    }
    eventually("a write", || cmd("SET").arg("ready").arg(1).exec(&mut cluster.connect(1)));
    for (client, key, is_aborted) in [(&mut locked, "a", true), (&mut free, "b", false)] {
        client.say("MULTI");
        client.say(&format!("SET {key} 1"));
        assert_eq!(client.say("EXEC"), if is_aborted { "*-1" } else { "*1 (+OK)" });
    }
    for node in 1..=3 {
        assert_eq!(cmd("EXISTS").arg(&["a", "b"]).query(&mut cluster.connect(node)), Ok(1));
    }
}

#[test]
fn unwatch_releases_the_watch_limit() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    let watch = format!("WATCH {}", "k".repeat(1 << 20));
    for _ in 0..20 {
        assert_eq!([ask(&mut client, &watch), ask(&mut client, "UNWATCH")], [Value::Okay, Value::Okay]);
    }
}

#[test]
#[ignore = "slow"]
fn a_transaction_may_have_more_than_65_536_commands() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut transaction = pipe();
    (0..70_000).for_each(|_| _ = transaction.incr("n", 1).ignore());
    let mut client = cluster.connect(1);
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (count,): (u32,) = transaction.atomic().get("n").query(&mut client).unwrap();
    assert_eq!(count, 70_000);
}

/// Sends `first` while the node cannot serve requests, and `later` once it can. Returns the reply to `first`.
fn with_an_outage_between(cluster: &mut Cluster, first: &str, later: &[&str]) -> String {
    let mut stream = eventually("the node listens", || TcpStream::connect((HOST.ip(), cluster.resp[0])));
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "{first}\r\n").unwrap();
    let mut reply = String::new();
    BufReader::new(&stream).read_line(&mut reply).unwrap();
    cluster.start_node(2);
    cluster.wait_until_it_reads(1);
    // Both calls may fail, because the node may have closed the connection.
    _ = write!(stream, "{}\r\nQUIT\r\n", later.join("\r\n"));
    _ = stream.read_to_end(&mut Vec::new());
    reply
}

#[test]
#[ignore = "slow"]
fn commands_never_run_after_a_rejected_multi_select_auth_or_watch() {
    let mut cluster = Cluster::start(
        2,
        &["--storage", "wal", "--election-timeout", "200ms", "--heartbeat-interval", "40ms"],
    );
    eventually("a user is created", || cmd("ACL").arg(&["SETUSER", "app"]).exec(&mut cluster.connect(1)));
    let write = "SET escaped 1";
    for (is_starting, first, later) in [
        (true, "MULTI", &[write, "DISCARD"][..]),
        (true, "SELECT 1", &[write]),
        (true, "AUTH app secret", &[write]),
        (false, "WATCH escaped", &["MULTI", write, "EXEC"]),
        (false, "HELLO 2 AUTH app secret", &[write]),
    ] {
        cluster.kill(2);
        if is_starting {
            cluster.kill(1);
            cluster.start_node(1);
        }
        let reply = with_an_outage_between(&mut cluster, first, later);
        assert!(reply.starts_with('-'), "{first}: {reply}");
        let escaped =
            eventually("a read", || cmd("EXISTS").arg("escaped").query::<bool>(&mut cluster.connect(1)));
        assert!(!escaped, "the write after {first} was executed");
    }
}

#[test]
fn a_queued_select_that_fails_leaves_the_transaction_in_its_database() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--cluster-mode", "yes"]);
    let mut client = cluster.connect(1);
    for command in ["MULTI", "SELECT 1", "SET key 1", "EXEC"] {
        ask(&mut client, command);
    }
    assert_eq!(ask(&mut client, "EXISTS key"), Value::Int(1));
}

#[test]
fn exec_is_aborted_if_memory_has_filled_up_since_a_command_that_adds_data_was_queued() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let [mut admin, mut adder, mut deleter] =
        [(); 3].map(|()| kvstore_testkit::wire::Client::of_node(cluster.resp[0]));
    admin.say("MSET a 1 b 1");
    ["MULTI", "DEL a", "SET c 1"].iter().for_each(|line| _ = adder.say(line));
    ["MULTI", "DEL a"].iter().for_each(|line| _ = deleter.say(line));
    admin.say("CONFIG SET maxmemory 1");
    assert!(adder.say("EXEC").starts_with("-EXECABORT Transaction discarded because of: OOM "));
    assert_eq!(deleter.say("EXEC"), "*1 (:1)");
}
