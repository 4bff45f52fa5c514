//! The statistics of `INFO` and `CLIENT LIST`.

use std::collections::BTreeMap;

use kvstore_testkit::{
    Cluster, RedisServer, eventually, http,
    wire::{Client, command},
};

fn fields(client: &mut Client, line: &str, separator: char) -> BTreeMap<String, String> {
    let text = String::from_utf8(client.ask(command(line)).text).expect("text");
    let fields = text.split_ascii_whitespace().filter_map(|field| field.split_once(separator));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn hits_and_misses(client: &mut Client, lines: &str) -> [String; 2] {
    client.say("CONFIG RESETSTAT");
    let pipeline: Vec<_> = lines.split('|').map(command).collect();
    client.send(&pipeline);
    pipeline.iter().for_each(|_| assert!(!client.reply().is_error(), "{lines}"));
    let stats = fields(client, "INFO stats", ':');
    ["keyspace_hits", "keyspace_misses"].map(|name| stats[name].clone())
}

#[test]
#[ignore = "needs tools"]
fn reads_count_hits_and_misses_as_in_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Client::of_redis(redis.connect());
    let mut ours = Client::of_node(cluster.resp[0]);
    let cases = "SET a 1|HSET h f 1|RPUSH l 1|SADD s 1|ZADD z 1 m|XADD x 1 f 1; GET a; GET no; MGET a no a; \
                 EXISTS a no; TTL a; TYPE no; STRLEN a; GETRANGE a 0 1; BITCOUNT a; HGET h no; HGET no f; \
                 HGETALL h; HMGET h f g; HSCAN h 0; LRANGE l 0 -1; LLEN no; SISMEMBER s 2; SMEMBERS no; \
                 SINTER s s; SUNION s no; ZRANGE z 0 -1; ZSCORE z m; XRANGE x - +; XLEN no; DUMP a; KEYS *; \
                 DBSIZE; INCR a; SET a 1|GET a|SET b 1|GET no; MULTI|GET a|GET no|EXEC; \
                 EVAL_RO return(redis.call('mget',KEYS[1],KEYS[2])) 2 a no";
    let compare = |lines| (lines, hits_and_misses(&mut ours, lines), hits_and_misses(&mut theirs, lines));
    let different: Vec<_> =
        cases.split("; ").map(compare).filter(|(_, ours, theirs)| ours != theirs).collect();
    assert!(different.is_empty(), "{different:?}");
}

#[test]
#[ignore = "needs tools"]
fn calls_and_errors_are_counted_as_in_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let lines = "SET a x|CONFIG RESETSTAT|GET|GET a|LPUSH a x|NOSUCH|CLIENT ID|CLIENT REPLY x|OBJECT ENCODING a|\
                 MULTI|SET b x|INCR b|EXEC|MULTI|APPEND b x|ECHO x|EXEC|MULTI|DEL a|DISCARD|\
                 WATCH a|SET a y|MULTI|UNLINK a|EXEC|MULTI|SAVE|EXEC|EVAL return({err='MINE'..string.char(32)..'x'}) 0";
    let counts = |mut client: Client| {
        lines.split('|').for_each(|line| _ = client.say(line));
        let mut counts = fields(&mut client, "INFO commandstats errorstats", ':');
        for value in counts.values_mut() {
            *value = value.split(',').filter(|it| !it.starts_with("usec")).collect::<Vec<_>>().join(",");
        }
        counts
    };
    assert_eq!(counts(Client::of_node(cluster.resp[0])), counts(Client::of_redis(redis.connect())));
}

#[test]
fn the_latency_monitor_records_commands_above_its_threshold() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = Client::of_node(cluster.resp[0]);
    let slow = "EVAL_RO return(#string.rep('ab',1e6):upper()) 0";
    client.say(slow);
    assert_eq!(client.say("LATENCY LATEST"), "*0");
    client.say("CONFIG SET latency-monitor-threshold 1");
    let latest = eventually("a command takes a millisecond", || {
        client.say(slow);
        client.ask(command("LATENCY LATEST")).items.pop().ok_or("no spike")
    });
    client.say("CONFIG SET latency-monitor-threshold 0");
    assert_eq!(latest.items[0].text, b"command");
    assert!(latest.items[2].number() >= Some(1) && latest.items[3].number() >= latest.items[2].number());
    assert_eq!(client.ask(command("LATENCY HISTORY command")).items[0].items.len(), 2);
    for (line, reply) in [("HISTORY other", "*0"), ("RESET other", ":0"), ("RESET", ":1"), ("LATEST", "*0")] {
        assert_eq!(client.say(&format!("LATENCY {line}")), reply, "{line}");
    }
}

#[test]
fn resetstat_resets_info_but_not_the_metrics() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = Client::of_node(cluster.resp[0]);
    client.say(&format!("SET a {}", "x".repeat(100_000)));
    client.say("GET a");
    let number = |fields: &BTreeMap<String, String>, name: &str| fields[name].parse::<u64>().expect(name);
    let before = fields(&mut client, "INFO all", ':');
    for name in ["total_net_input_bytes", "total_net_output_bytes"] {
        assert!((100_000..110_000).contains(&number(&before, name)), "{name}: {before:?}");
    }
    assert!(number(&before, "used_memory_peak") >= number(&before, "used_memory"));
    assert!(number(&before, "master_repl_offset") > 0 && before.contains_key("latency_percentiles_usec_get"));

    client.say("CONFIG RESETSTAT");
    client.say("GET no");
    let after = fields(&mut client, "INFO all", ':');
    assert!(number(&after, "total_net_input_bytes") < 100 && !after.contains_key("cmdstat_set"), "{after:?}");
    assert!(after["cmdstat_get"].starts_with("calls=1,") && after["keyspace_hits"] == "0", "{after:?}");
    assert!(http::metrics(cluster.http[0]).unwrap().contains("kvstore_keyspace_hits_total 1\n"));
}

#[test]
#[ignore = "needs tools"]
fn client_list_has_the_fields_and_states_of_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let describe = |connect: &dyn Fn() -> Client| {
        let mut client = connect();
        let mut observer = connect();
        let list = format!("CLIENT LIST ID {}", client.ask(command("CLIENT ID")).number().unwrap());
        for line in ["SELECT 2", "CLIENT NO-EVICT ON", "WATCH a", "MULTI", "SET a 1", "CLIENT GETNAME"] {
            client.say(line);
        }
        eventually("both commands are queued", || {
            let fields = fields(&mut observer, &list, '=');
            if fields["multi"] == "2" { Ok(fields) } else { Err(fields) }
        })
    };
    let theirs = describe(&|| Client::of_redis(redis.connect()));
    let ours = describe(&|| Client::of_node(cluster.resp[0]));
    for name in ["db", "sub", "cmd", "user", "redir", "resp", "events", "oll"] {
        assert_eq!(ours[name], theirs[name], "{name}");
    }
    assert_eq!((&ours["flags"][..], &ours["watch"][..], &ours["tot-cmds"][..]), ("xe", "1", "7"));
    let redis_7_4 = "id addr laddr fd name age idle flags db sub psub ssub multi watch qbuf qbuf-free argv-mem \
                     multi-mem rbs rbp obl oll omem tot-mem events cmd user redir resp lib-name lib-ver";
    redis_7_4.split(' ').for_each(|name| assert!(ours.contains_key(name), "{name}"));
}
