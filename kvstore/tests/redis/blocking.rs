//! Blocking commands, with clients on several nodes.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::mpsc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use kvstore_testkit::{Cluster, HOST, TIMEOUT, eventually};
use redis::{Connection, FromRedisValue, RedisResult, Value, cmd};

fn ask<T: FromRedisValue>(client: &mut Connection, command: &str) -> RedisResult<T> {
    let mut words = command.split(' ');
    let mut asked = cmd(words.next().unwrap());
    words.for_each(|word| {
        asked.arg(word);
    });
    asked.query(client)
}

/// Sends a command from a new client and waits until that client is blocked.
fn start_blocked(cluster: &Cluster, node: usize, command: &str) -> JoinHandle<RedisResult<Value>> {
    let before = blocked(cluster, node);
    let mut client = cluster.connect(node);
    let command = command.to_owned();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let answer = thread::spawn(move || ask(&mut client, &command));
    eventually("the client is blocked", || {
        if blocked(cluster, node) > before { Ok(()) } else { Err("not yet") }
    });
    answer
}

/// The number of blocked clients on `node`.
fn blocked(cluster: &Cluster, node: usize) -> usize {
    let info: String = ask(&mut cluster.connect(node), "INFO clients").unwrap();
    let line = info.lines().find_map(|line| line.strip_prefix("blocked_clients:")).unwrap();
    line.trim().parse().unwrap()
}

fn strings(value: RedisResult<Value>) -> Vec<String> {
    redis::from_redis_value(value.unwrap()).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_push_on_one_node_wakes_clients_on_another_in_fifo_order() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    for node in [1, 2, 3] {
        let first = start_blocked(&cluster, node, "BLPOP other queue 0");
        let second = start_blocked(&cluster, node, "BRPOP queue 0");
        let third = start_blocked(&cluster, node, "BLMOVE queue moved left right 0");
        ask::<()>(&mut client, "RPUSH queue a").unwrap();
        assert_eq!(strings(first.join().unwrap()), ["queue", "a"]);
        // One write can serve several clients.
        ask::<()>(&mut client, "RPUSH queue b c").unwrap();
        assert_eq!(strings(second.join().unwrap()), ["queue", "c"]);
        assert_eq!(third.join().unwrap().unwrap(), Value::BulkString(b"b".into()));
        assert_eq!(ask::<Vec<String>>(&mut client, "LRANGE moved 0 -1").unwrap(), ["b"]);
        assert_eq!(ask::<i64>(&mut client, "DEL moved queue").unwrap(), 1);
    }

    // `RENAME` can also create the list.
    let waiting = start_blocked(&cluster, 2, "BLMPOP 0 1 queue left count 9");
    for command in ["RPUSH {queue}new 1 2", "RENAME {queue}new queue"] {
        ask::<()>(&mut client, command).unwrap();
    }
    let expected = "array([bulk-string('\"queue\"'), array([bulk-string('\"1\"'), bulk-string('\"2\"')])])";
    assert_eq!(format!("{:?}", waiting.join().unwrap().unwrap()), expected);
    // A client counts as blocked before it has checked the key's type, so a string may also precede its command.
    let popped = eventually("a string under the key does not wake the client", || {
        let waiting = start_blocked(&cluster, 2, "BLPOP queue 0");
        for command in ["SET queue text", "DEL queue", "RPUSH queue a"] {
            ask::<()>(&mut client, command).unwrap();
        }
        waiting.join().unwrap().inspect_err(|_| ask::<()>(&mut client, "DEL queue").unwrap())
    });
    assert_eq!(strings(Ok(popped)), ["queue", "a"]);
}

#[test]
fn a_client_blocked_on_several_keys_gets_what_earlier_clients_leave() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    for [one, other] in [["x", "y"], ["y", "x"]] {
        let [first, second, third] =
            ["BLPOP x 0", "BLPOP x 0", "BLPOP x y 0"].map(|command| start_blocked(&cluster, 1, command));
        redis::pipe().atomic().rpush(one, "1").rpush(other, "1").exec(&mut client).unwrap();
        assert_eq!(strings(third.join().unwrap()), ["y", "1"]);
        assert_eq!(strings(first.join().unwrap()), ["x", "1"]);
        ask::<()>(&mut client, "RPUSH x 2").unwrap();
        assert_eq!(strings(second.join().unwrap()), ["x", "2"]);
    }
}

#[test]
#[ignore = "slow"]
fn clients_can_block_on_sorted_sets_and_streams() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    let reply_of = |waiting: JoinHandle<RedisResult<Value>>| match waiting.join().unwrap() {
        Ok(value) => format!("{value:?}").replace("bulk-string", "").replace(['\'', '"', '(', ')'], ""),
        Err(error) => error.to_string(),
    };

    let [first, second, third] = ["BZPOPMIN none set 0", "BZPOPMAX set 0", "BZMPOP 0 1 set MIN COUNT 2"]
        .map(|command| start_blocked(&cluster, 2, command));
    ask::<()>(&mut client, "ZADD set 1 a 2 b 3 c 4 d").unwrap();
    assert_eq!(reply_of(first), "array[set, a, 1]");
    assert_eq!(reply_of(second), "array[set, d, 4]");
    assert_eq!(reply_of(third), "array[set, array[array[b, 2], array[c, 3]]]");

    // Every `XREAD` client gets the entries added after it blocked. In a consumer group, only one client gets
    // each entry.
    ask::<()>(&mut client, "XADD stream 1-1 f old").unwrap();
    ask::<()>(&mut client, "XGROUP CREATE stream group $").unwrap();
    let readers =
        [1, 2, 3].map(|node| start_blocked(&cluster, node, "XREAD BLOCK 0 STREAMS none stream 0 $"));
    let [first, second] = ["one", "other"].map(|name| {
        start_blocked(&cluster, 2, &format!("XREADGROUP GROUP group {name} COUNT 1 BLOCK 0 STREAMS stream >"))
    });
    ask::<()>(&mut client, "XADD stream 2-1 f new").unwrap();
    let entry =
        |id: &str, value: &str| format!("array[array[stream, array[array[{id}, array[f, {value}]]]]]");
    readers.into_iter().for_each(|reader| assert_eq!(reply_of(reader), entry("2-1", "new")));
    assert_eq!(reply_of(first), entry("2-1", "new"));
    ask::<()>(&mut client, "XADD stream 3-1 f newer").unwrap();
    assert_eq!(reply_of(second), entry("3-1", "newer"));
    let waiting = start_blocked(&cluster, 3, "XREADGROUP GROUP group one BLOCK 0 STREAMS stream >");
    ask::<()>(&mut client, "DEL stream").unwrap();
    let error = reply_of(waiting);
    assert!(error.contains("NOGROUP") || error.contains("No such key"), "{error}");
}

/// Races a push against a client that is about to block.
#[test]
fn a_value_of_another_type_does_not_unblock_xread() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    let waiting = start_blocked(&cluster, 1, "XREAD BLOCK 0 STREAMS s $");
    for command in
        ["MULTI", "XADD s 1-1 f old", "DEL s", "LPUSH s x", "EXEC", "LLEN s", "DEL s", "XADD s 2-1 f new"]
    {
        ask::<Value>(&mut client, command).unwrap();
    }
    assert!(format!("{:?}", waiting.join().unwrap().unwrap()).contains("new"));
}

#[test]
#[ignore = "slow"]
fn a_push_that_races_with_a_blocking_pop_is_never_missed() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut producer = cluster.connect(1);
    for node in [1, 2] {
        let mut consumer = cluster.connect(node);
        consumer.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (begin, begun) = mpsc::channel();
        let consumer = thread::spawn(move || {
            begun
                .iter()
                .map(|()| ask::<(String, i64)>(&mut consumer, "BLPOP queue 0").unwrap().1)
                .collect::<Vec<_>>()
        });
        for turn in 0..200_u64 {
            begin.send(()).unwrap();
            thread::sleep(Duration::from_micros(turn * 10));
            ask::<()>(&mut producer, &format!("RPUSH queue {turn}")).unwrap();
        }
        drop(begin);
        assert_eq!(consumer.join().unwrap(), (0..200).collect::<Vec<_>>());
    }
}

/// Sends a command and reads `bytes` bytes of the reply.
fn answer(client: &mut TcpStream, command: &str, bytes: usize) -> String {
    client.write_all(format!("{command}\r\n").as_bytes()).unwrap();
    let mut answer = vec![0; bytes];
    client.read_exact(&mut answer).unwrap();
    String::from_utf8(answer).unwrap()
}

#[test]
fn a_pipelined_blocking_pop_keeps_its_order_and_overtakes_no_client() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut other = cluster.connect(1);
    let mut client = TcpStream::connect((HOST.ip(), cluster.resp[0])).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut check = |commands: &str, expected: &str| {
        let expected = expected.replace(' ', "\r\n") + "\r\n";
        assert_eq!(
            answer(&mut client, &commands.replace("; ", "\r\n"), expected.len()),
            expected,
            "{commands}"
        );
    };
    check("RPUSH q a b; BLPOP q 0; BLPOP q 0; LLEN q", ":2 *2 $1 q $1 a *2 $1 q $1 b :0");
    check("SET k 1; BLMOVE q r left right 0.01; INCR k", "+OK *-1 :2");

    // Earlier commands in the pipeline are answered, and later ones wait.
    check("SET k 1; BLPOP q 0; INCR k", "+OK");
    assert_eq!(ask(&mut other, "GET k"), Ok(1));
    ask::<()>(&mut other, "RPUSH q c").unwrap();
    check("PING", "*2 $1 q $1 c :2 +PONG");

    let earlier = start_blocked(&cluster, 1, "BLPOP q 0");
    check("RPUSH q d; BLPOP q 0; INCR k", ":1");
    assert_eq!(strings(earlier.join().unwrap()), ["q", "d"]);
    ask::<()>(&mut other, "RPUSH q e").unwrap();
    check("PING", "*2 $1 q $1 e :3 +PONG");

    // The rest of the pipeline is dropped if the client disconnects while blocked.
    check("SET k 1; BLPOP q 0; INCR k", "+OK");
    client.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    assert_eq!(ask(&mut other, "GET k"), Ok(1));

    // Nothing is popped for a client that disconnected before its command ran.
    ask::<()>(&mut other, "RPUSH q f").unwrap();
    ask::<()>(&mut other, "CLIENT PAUSE 600000 WRITE").unwrap();
    let mut client = TcpStream::connect((HOST.ip(), cluster.resp[0])).unwrap();
    assert_eq!(answer(&mut client, "PING", 7), "+PONG\r\n");
    client.write_all(b"SET k 2\r\nBLPOP q 0\r\n").unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(std::io::read_to_string(client).unwrap(), "");
    ask::<()>(&mut other, "CLIENT UNPAUSE").unwrap();
    assert_eq!(ask(&mut other, "LLEN q"), Ok(1));
}

#[test]
fn a_blocked_command_ends_on_timeout_or_client_unblock() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = TcpStream::connect((HOST.ip(), cluster.resp[0])).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let began = Instant::now();
    for command in
        ["BLPOP a b 0.05", "BLMOVE a b left right 0.05", "BLMPOP 0.05 1 a left", "BRPOPLPUSH a b 0.05"]
    {
        assert_eq!(answer(&mut client, command, 5), "*-1\r\n", "{command}");
    }
    assert!(began.elapsed() >= Duration::from_millis(200));
    for (command, expected) in [
        ("BLPOP a x", "-ERR timeout is not a float or out of range\r\n"),
        ("BLPOP a -1", "-ERR timeout is negative\r\n"),
        ("BLMPOP 0 0 a left", "-ERR numkeys should be greater than 0\r\n"),
        // Commands do not block inside a transaction.
        ("MULTI\r\nBLPOP a 0\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n*-1\r\n"),
        ("EVAL \"return redis.call('blpop', 'a', 0)\" 1 a", "$-1\r\n"),
        ("BZPOPMIN a 0.01", "*-1\r\n"),
        ("XREAD BLOCK 10 STREAMS a $", "*-1\r\n"),
        ("XREAD BLOCK 0.1 STREAMS a $", "-ERR timeout is not an integer or out of range\r\n"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS a >", "-NOGROUP No such key 'a' or consumer group 'g'"),
    ] {
        assert_eq!(answer(&mut client, command, expected.len()), expected, "{command}");
    }

    let mut other = cluster.connect(1);
    for (how, is_error) in [("TIMEOUT", false), ("ERROR", true)] {
        let waiting = start_blocked(&cluster, 1, "BLPOP a 0");
        let list: String = ask(&mut other, "CLIENT LIST").unwrap();
        let line =
            list.lines().find(|line| line.contains(" flags=b ") && line.contains(" cmd=blpop ")).unwrap();
        let id = line.split(' ').next().unwrap().strip_prefix("id=").unwrap();
        assert_eq!(ask::<i64>(&mut other, &format!("CLIENT UNBLOCK {id} {how}")).unwrap(), 1);
        let reply = waiting.join().unwrap();
        assert_eq!(reply.is_err(), is_error, "{reply:?}");
        assert_eq!(ask::<i64>(&mut other, &format!("CLIENT UNBLOCK {id}")).unwrap(), 0);
    }
    assert_eq!(blocked(&cluster, 1), 0);
}

#[test]
#[ignore = "slow"]
fn blocked_clients_add_no_log_entries_and_pop_nothing_after_disconnecting() {
    let mut cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut client = cluster.connect(1);
    let connect = || TcpStream::connect((HOST.ip(), cluster.resp[1])).unwrap();
    let mut waiting: Vec<_> = (0..300).map(|_| connect()).collect();
    let revision = |client: &mut Connection| {
        ask::<()>(client, "SET revision 1").unwrap();
        ask::<i64>(client, "KV.REV revision").unwrap()
    };
    let before = revision(&mut client);
    for client in &mut waiting {
        client.write_all(b"BLPOP queue 0\r\n").unwrap();
    }
    // Later commands in the pipeline wait too.
    waiting[0].write_all(b"PING\r\n").unwrap();
    eventually(
        "all clients are blocked",
        || if blocked(&cluster, 2) == 300 { Ok(()) } else { Err("not yet") },
    );
    let during = revision(&mut client) - before;
    assert!(during < 20, "{during} entries were added, including clock ticks");
    drop(waiting);
    eventually("all clients have disconnected", || {
        if blocked(&cluster, 2) == 0 { Ok(()) } else { Err("not yet") }
    });
    assert_eq!(ask::<i64>(&mut client, "RPUSH queue 1").unwrap(), 1);
    assert_eq!(ask::<i64>(&mut client, "LLEN queue").unwrap(), 1);

    // A removed node releases its blocked clients, without a redirect.
    let waiting = ["BLPOP nothing 0", "BLPOP nothing 0", "XREAD BLOCK 0 STREAMS nothing $"]
        .map(|command| start_blocked(&cluster, 2, command));
    ask::<()>(&mut client, "KV.MEMBER REMOVE 2").unwrap();
    for answer in waiting {
        let error = answer.join().unwrap().unwrap_err();
        assert!(error.is_connection_dropped() || error.code() == Some("LOADING"), "{error}");
    }

    // Shutdown does not wait for blocked clients.
    let waiting = start_blocked(&cluster, 3, "BLPOP nothing 0");
    assert!(cluster.terminate(3).success());
    assert!(waiting.join().unwrap().is_err());
}

/// Without the error, the client would stay blocked while clients of other nodes get the elements.
#[test]
fn blocking_on_a_partitioned_node_returns_an_error() {
    let mut cluster = Cluster::start(3, &["--storage", "memory", "--quorum-loss-timeout", "0"]);
    let mut client = cluster.connect(1);
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    // Make sure that the cluster version supports lists.
    ask::<i64>(&mut client, "RPUSH other a").unwrap();
    for node in [2, 3] {
        cluster.kill(node);
    }
    for command in ["BLPOP queue 0", "BLPOP queue 0.01"] {
        let error = ask::<Value>(&mut client, command).unwrap_err().to_string();
        assert!(error.contains("UNAVAILABLE") || error.contains("leader"), "{command}: {error}");
    }
}

#[test]
fn a_client_stays_blocked_across_a_leader_failure() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let others: Vec<usize> = (1..=3).filter(|node| *node != leader).collect();
    let waiting =
        others.iter().map(|node| start_blocked(&cluster, *node, "BLPOP queue 0")).collect::<Vec<_>>();
    cluster.kill(leader);
    let mut client = cluster.connect(others[0]);
    eventually("pushing", || ask::<()>(&mut client, "RPUSH queue a b"));
    let mut answers: Vec<_> = waiting.into_iter().map(|answer| strings(answer.join().unwrap())).collect();
    answers.sort();
    assert_eq!(answers, [["queue", "a"], ["queue", "b"]]);
}
