//! Keyspace notifications.

use kvstore_testkit::{
    Cluster, HOST, RedisServer, eventually,
    wire::{Client, Reply, command},
};

use super::{listening, metric};

/// The messages that a subscriber to `listen` receives while another client sends `lines`.
fn messages_during(connect: impl Fn() -> Client, listen: &str, lines: &[&str]) -> Vec<Reply> {
    let mut listener = connect();
    let mut client = connect();
    client.say("CONFIG SET notify-keyspace-events KEAn");
    listener.say(listen);
    for line in lines {
        client.say(line);
    }
    client.say("SET end 1");
    let mut messages = Vec::new();
    while messages.last().is_none_or(|push: &Reply| !push.to_string().contains("end")) {
        messages.push(listener.reply());
    }
    messages
}

#[test]
#[ignore = "needs tools"]
fn keyspace_events_match_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let lines = [
        "SET a 1",
        "SET a 2 EX 100",
        "SET a 3 NX",
        "SETNX b 1",
        "SETNX b 1",
        "SETEX c 100 x",
        "PSETEX c 100000 x",
        "MSET d 1 e 2",
        "MSETNX d 1 f 2",
        "MSETNX f 1 g 2",
        "GETSET a 4",
        "GETDEL a",
        "GETDEL a",
        "GETEX b EX 100",
        "GETEX b PERSIST",
        "GETEX b PERSIST",
        "GETEX b",
        "APPEND b x",
        "INCR n",
        "DECRBY n 5",
        "INCRBYFLOAT n 1.5",
        "SETRANGE b 2 xy",
        "SETRANGE b 2 ",
        "SETBIT bits 7 1",
        "BITFIELD bits SET u8 0 7",
        "BITFIELD bits GET u8 0",
        "BITOP AND to bits b",
        "BITOP AND to nothing",
        "EXPIRE b 100",
        "PERSIST b",
        "PERSIST b",
        "EXPIRE b -1",
        "RENAME c cc",
        "RENAMENX cc d",
        "COPY cc c",
        "COPY cc c",
        "MOVE cc 3",
        "DEL c d nothing",
        "UNLINK e",
        "SORT nothing STORE f",
        "FLUSHALL",
        "LPUSH l a b c",
        "RPUSH l d",
        "LPUSHX none a",
        "LSET l 0 x",
        "LINSERT l BEFORE x y",
        "LINSERT l BEFORE none y",
        "LREM l 0 x",
        "LREM l 0 x",
        "LTRIM l 0 2",
        "LMOVE l l2 LEFT RIGHT",
        "RPOPLPUSH l l2",
        "LMPOP 2 none l LEFT COUNT 9",
        "BLPOP l2 1",
        "BRPOPLPUSH l2 l 1",
        "RPOP l",
        "SORT l2 STORE sorted",
        "SADD s a b c",
        "SADD s a",
        "SREM s a none",
        "SMOVE s s2 b",
        "SMOVE s s2 none",
        "SINTERSTORE s3 s s",
        "SINTERSTORE s3 s none",
        "SUNIONSTORE s3 s s2",
        "SDIFFSTORE s3 s s",
        "SPOP s 5",
        "SRANDMEMBER s2",
        "HSET h f 1 g 2",
        "HSETNX h f 1",
        "HSETNX h i 1",
        "HINCRBY h f 1",
        "HINCRBYFLOAT h f 1.5",
        "HDEL h f none",
        "HDEL h g i",
        "ZADD z 1 a 2 b 3 c 4 d 5 e",
        "ZADD z 1 a",
        "ZADD z INCR 1 a",
        "ZINCRBY z 1 a",
        "ZREM z a none",
        "ZREMRANGEBYSCORE z 2 2",
        "ZREMRANGEBYRANK z 0 0",
        "ZREMRANGEBYLEX z [x [y",
        "ZRANGESTORE z2 z 0 -1",
        "ZUNIONSTORE z3 2 z z2",
        "ZINTERSTORE z3 2 z none",
        "ZDIFFSTORE z3 2 z none",
        "ZPOPMIN z3",
        "ZPOPMAX z3 5",
        "BZPOPMIN z2 1",
        "ZMPOP 1 z2 MAX",
        "GEOADD g 1 1 a",
        "GEOSEARCHSTORE g2 g FROMMEMBER a BYRADIUS 1 km",
        "GEORADIUS g 1 1 1 km STORE g3",
        "PFADD p a",
        "PFADD p a",
        "PFCOUNT p",
        "PFMERGE p2 p",
        "XADD x 1-1 a 1",
        "XADD x 2-1 a 1",
        "XADD x MAXLEN 1 3-1 a 1",
        "XTRIM x MAXLEN 0",
        "XTRIM x MAXLEN 0",
        "XADD x 4-1 a 1",
        "XGROUP CREATE x group 0",
        "XGROUP CREATECONSUMER x group c",
        "XGROUP SETID x group 0",
        "XREADGROUP GROUP group d STREAMS x >",
        "XCLAIM x group e 0 4-1",
        "XAUTOCLAIM x group f 0 0",
        "XACK x group 4-1",
        "XGROUP DELCONSUMER x group c",
        "XGROUP DESTROY x group",
        "XDEL x 4-1",
        "XSETID x 9-1",
        "FLUSHALL",
        "MULTI",
        "SET a 1",
        "DEL a",
        "EXEC",
        "EVAL redis.call('set','a',1)redis.call('publish','__keyevent@0__:x',7)return{} 1 a",
        "SET soon 1 PX 1",
    ];
    let theirs = messages_during(|| Client::of_redis(redis.connect()), "PSUBSCRIBE __key*", &lines);
    let ours = messages_during(|| Client::of_node(cluster.resp[0]), "PSUBSCRIBE __key*", &lines);
    // Expiry events depend on timing.
    let without_time = |messages: &[Reply]| -> Vec<String> {
        let messages = messages.iter().map(ToString::to_string);
        messages.filter(|push| !push.contains("expired")).collect()
    };
    let theirs = without_time(&theirs);
    let ours = without_time(&ours);
    for (at, (theirs, ours)) in theirs.iter().zip(&ours).enumerate() {
        assert_eq!(ours, theirs, "event {at}");
    }
    assert_eq!(ours.len(), theirs.len());
}

#[test]
#[ignore = "slow"]
fn every_node_publishes_all_events_and_repeats_none_after_a_restart() {
    let (mut cluster, _listeners) = listening(&["--notify-keyspace-events", "KEA"]);
    let mut writer = Client::of_node(cluster.resp[0]);
    let mut listener = Client::of_node(cluster.resp[2]);
    listener.say("SUBSCRIBE __keyevent@0__:set __keyevent@0__:expired by-script");
    listener.reply();
    listener.reply();
    writer.say("SET before 1");
    assert_eq!(listener.message(), b"before");
    writer.say("SET short 1 PX 50");
    assert_eq!((listener.message(), listener.message()), (b"short".to_vec(), b"short".to_vec()));
    writer.say("EVAL return(redis.call('publish','by-script','hello')) 0");
    assert_eq!(listener.message(), b"hello");
    cluster.terminate(3);
    writer.say("SET meanwhile 1");
    cluster.start_node(3);
    cluster.wait_until_it_reads(3);
    let mut listener = Client::of_node(cluster.resp[2]);
    listener.say("SUBSCRIBE __keyevent@0__:set");
    // The node publishes events again once it knows that it has caught up.
    let mut writes = 0;
    eventually("the node publishes events for new writes", || {
        writer.say(&format!("SET after {writes}"));
        writes += 1;
        let metrics = metric(&cluster, cluster.resp[2], "kvstore_messages_delivered_total");
        if metrics > 0 { Ok(()) } else { Err("none") }
    });
    assert_eq!(listener.message(), b"after");
}

#[test]
#[ignore = "slow"]
fn in_a_redis_cluster_a_master_publishes_the_events_of_its_slots_and_a_replica_all() {
    let flags = "--storage memory --groups 2 --cluster-mode yes --notify-keyspace-events E$ \
                 --balance-leaders false --election-timeout 1500ms";
    let cluster = Cluster::start(3, &flags.split_whitespace().collect::<Vec<_>>());
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    for (group, leader) in [(0, 1), (1, 2)] {
        let line = format!("leader transfer {leader} --group {group} --endpoints {endpoint}");
        eventually("all nodes know the leader", || {
            let moved = kvstore_testkit::run(&line.split(' ').collect::<Vec<_>>());
            let knows = |node| cluster.status(node).is_ok_and(|it| it["groups"][group]["leader"] == leader);
            if (1..=3).all(knows) { Ok(()) } else { Err(moved) }
        });
    }
    let mut listeners: Vec<_> = cluster.resp.iter().map(|port| Client::of_node(*port)).collect();
    for listener in &mut listeners {
        // A node publishes nothing until it has caught up in both groups.
        eventually("the node is ready", || {
            let replies = ["GET a", "GET b"].map(|line| listener.ask(command(line)));
            replies.into_iter().find(Reply::is_error).map_or(Ok(()), Err)
        });
        listener.say("SUBSCRIBE __keyevent@0__:set");
    }
    // `b` is in the first group, and `a` in the second.
    let mut clients: Vec<_> = cluster.resp.iter().map(|port| Client::of_node(*port)).collect();
    for key in ["{a}1", "{b}1", "{a}2", "{b}2"] {
        clients[2].say(&format!("SET {key} x"));
        // The read makes every node apply the write before the next one.
        clients.iter_mut().for_each(|client| assert_eq!(client.say(&format!("EXISTS {key}")), ":1"));
    }
    let expected: [&[&str]; 3] = [&["{b}1", "{b}2"], &["{a}1", "{a}2"], &["{a}1", "{b}1", "{a}2", "{b}2"]];
    for (listener, keys) in listeners.iter_mut().zip(expected) {
        let received: Vec<_> = keys.iter().map(|_| String::from_utf8(listener.message()).unwrap()).collect();
        assert_eq!(received, keys);
    }
}
