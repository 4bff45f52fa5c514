//! Redis can `RESTORE` the output of `DUMP`, and vice versa.

use kvstore_testkit::{
    Cluster, RedisServer,
    wire::{Client, Command, command},
};

use super::same;

fn call(name: &str, arguments: &[&[u8]]) -> Command {
    std::iter::once(name.as_bytes()).chain(arguments.iter().copied()).map(<[u8]>::to_vec).collect()
}

/// Two commands that start with `begin`: one with 3 generated arguments and one with 1,000.
fn few_and_many(begin: &str, argument: fn(u32) -> String) -> [Command; 2] {
    [3, 1_000].map(|count| {
        let arguments = (0..count).map(argument).collect::<Vec<_>>().join(" ");
        command(&format!("{begin} {arguments}"))
    })
}

/// Commands that create values of every type, each with the command that reads the value.
fn values() -> Vec<(Command, &'static str)> {
    let integers =
        ["0", "-1", "127", "-128", "128", "32767", "-32769", "2147483647", "-2147483649", "007", "+1"];
    let mut strings: Vec<Vec<u8>> = integers.iter().map(|text| text.as_bytes().to_vec()).collect();
    let mut random = fastrand::Rng::with_seed(1);
    for length in [0, 1, 20, 21, 63, 64, 300, 16_383, 16_384, 70_000, 1_000_000] {
        // Redis compresses the last three.
        strings.push((0..length).map(|_| random.u8(..)).collect());
        strings.push((0..length).map(|_| random.u8(b'a'..b'c')).collect());
        strings.push(vec![b'x'; length]);
        strings.push(b"the quick brown fox ".iter().copied().cycle().take(length).collect());
    }
    let strings = strings.iter().map(|value| (call("SET", &[b"key", value]), "GET key"));
    let collections = [
        ("RPUSH key 7 -70000", (|n| format!("element{n}")) as fn(u32) -> String, "LRANGE key 0 -1"),
        ("SADD key", |n| (n * 70_000).to_string(), "SORT key"),
        ("SADD key 7", |n| format!("member{n}"), "SORT key ALPHA"),
        ("HSET key", |n| format!("field{n} {n}"), "HGETALL key"),
        ("ZADD key -inf first", |n| format!("{n}.5 member{n}"), "ZRANGE key 0 -1 WITHSCORES"),
        ("GEOADD key", |n| format!("{}.5 {}.25 town{n}", n % 180, n % 80), "GEOHASH key town1 town2"),
        ("PFADD key", |n| format!("element{n}"), "PFCOUNT key"),
        ("XADD key 5-1", |n| format!("field{n} {n}"), "XINFO STREAM key FULL"),
    ];
    let collections = collections.into_iter().flat_map(|(begin, argument, question)| {
        few_and_many(begin, argument).map(|command| (command, question))
    });
    // Test around the lengths at which a listpack's back-length grows by a byte.
    let lengths = [122, 125, 16_378, 2_097_146].into_iter().flat_map(|length| length - 1..=length + 1);
    let entries =
        lengths.map(|length| (call("XADD", &[b"key", b"1", b"f", &vec![b'v'; length]]), "XRANGE key - +"));
    strings.chain(collections).chain(entries).collect()
}

/// Copies `key` from one server to the other with `DUMP` and `RESTORE`.
fn copy_key(from: &mut Client, to: &mut Client, key: &[u8]) {
    let payload = from.ask(call("DUMP", &[key])).text;
    let restored = to.ask(call("RESTORE", &[key, b"0", &payload, b"REPLACE"]));
    assert_eq!(restored.line, b"+OK\r\n", "{restored}");
}

#[test]
#[ignore = "needs tools"]
fn dump_payloads_round_trip_with_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Client::of_redis(redis.connect());
    let mut ours = Client::of_node(cluster.resp[0]);
    for (value, question) in values() {
        for is_ours in [true, false] {
            let (from, to) = if is_ours { (&mut ours, &mut theirs) } else { (&mut theirs, &mut ours) };
            from.ask(command("DEL key"));
            let made = from.ask(value.clone());
            assert!(!made.is_error(), "{made}");
            copy_key(from, to, b"key");
            let question = command(question);
            let theirs = theirs.ask(question.clone());
            let ours = ours.ask(question.clone());
            assert!(
                same::are_equivalent(&question, &[], &theirs, &ours),
                "{question:?}\nredis {theirs}\nours {ours}"
            );
        }
    }
}

#[test]
#[ignore = "needs tools"]
fn a_large_payload_is_about_as_small_as_that_of_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut clients = [Client::of_redis(redis.connect()), Client::of_node(cluster.resp[0])];
    for write in [
        "'XADD', 'key', (1.7e12 + 7 * i) .. '-0', 'sensor', i % 50, 'temperature', i % 400 / 10, 'unit', 'celsius'",
        "'RPUSH', 'key', 'job:' .. i",
        "'RPUSH', 'key', i * 37",
        "'SADD', 'key', i * 1009",
        "'HSET', 'key', 'field:' .. i, string.rep('ab', 40)",
        "'ZADD', 'key', i, i * 11",
        "'APPEND', 'key', 'line ' .. i % 90 .. ' of a log;'",
    ] {
        let script = format!("redis.call('DEL', 'key') for i = 1, 5000 do redis.call({write}) end");
        let [theirs, ours] = clients.each_mut().map(|client| {
            let reply = client.ask(call("EVAL", &[script.as_bytes(), b"1", b"key"]));
            assert!(!reply.is_error(), "{reply}");
            client.ask(command("DUMP key")).text.len()
        });
        assert!(ours < theirs * 3 / 2, "{write}: {ours} bytes instead of {theirs}");
        let [redis, node] = &mut clients;
        copy_key(node, redis, b"key");
        copy_key(redis, node, b"key");
    }
}
