//! `KV.CONSISTENCY`.

use kvstore_testkit::{
    Cluster,
    wire::{Client, command},
};

const AN_HOUR: &str = "KV.CONSISTENCY BOUNDED 3600000";

#[test]
fn a_connection_that_opts_in_reads_without_a_majority() {
    let flags = ["--storage=memory", "--groups=2", "--quorum-loss-timeout=0"];
    let mut cluster = Cluster::start(3, &flags);
    let mut client = Client::of_node(cluster.resp[0]);
    assert_eq!(client.say("KV.CONSISTENCY GET"), ":0");
    assert_eq!(client.say(AN_HOUR), "+OK");
    assert_eq!(client.say("KV.CONSISTENCY GET"), ":3600000");
    for count in 1..=50 {
        client.send(&["INCR n", "PING", "GET n", "DBSIZE"].map(command));
        let replies = [(); 4].map(|()| client.reply().number());
        assert_eq!(replies, [Some(count), None, Some(count), Some(1)]);
    }
    let reads = [
        "GET n",
        "MGET n n",
        "DBSIZE",
        "KEYS *",
        "SCAN 0",
        "RANDOMKEY",
        "MEMORY USAGE n",
        "EVAL_RO return(1) 1 n",
    ];
    let expected = reads.map(|read| client.say(read));
    assert!(expected.iter().all(|reply| !reply.starts_with('-')), "{expected:?}");
    let mut watcher = Client::of_node(cluster.resp[0]);
    assert_eq!([AN_HOUR, "WATCH n"].map(|line| watcher.say(line)), ["+OK"; 2]);

    cluster.kill(2);
    cluster.kill(3);
    assert_eq!(reads.map(|read| client.say(read)), expected);
    client.send(&["GET n", "MULTI", "GET n", "EXEC"].map(command));
    assert_eq!([(); 4].map(|()| client.reply())[3].items[0].number(), Some(50));

    watcher.send(&["MULTI", "GET n", "EXEC"].map(command));
    let others = ["KV.CONSISTENCY BOUNDED 1", "KV.CONSISTENCY LINEARIZABLE", "RESET"].map(|line| {
        let mut other = Client::of_node(cluster.resp[0]);
        other.send(&[AN_HOUR, line, "GET n"].map(command));
        other
    });
    for mut other in others.into_iter().chain([watcher]) {
        assert_eq!([(); 3].map(|()| other.reply().is_error()), [false, false, true]);
    }
}

#[test]
fn an_invalid_bound_is_rejected_and_changes_nothing() {
    let cluster = Cluster::start(1, &["--storage=memory"]);
    let mut client = Client::of_node(cluster.resp[0]);
    for bound in ["0", "-5", "1s", "99999999999999999999"] {
        let reply = client.say(&format!("KV.CONSISTENCY BOUNDED {bound}"));
        assert!(reply.contains("expected a positive number of milliseconds"), "{reply}");
    }
    assert_eq!(client.say("KV.CONSISTENCY GET"), ":0");
    assert_eq!(client.say(&format!("KV.CONSISTENCY BOUNDED {}", i64::MAX)), "+OK");
    assert_eq!(["INCR n", "EXISTS n", "EXISTS n"].map(|line| client.say(line)), [":1"; 3]);
}

#[test]
fn a_pipeline_that_is_ordered_per_key_shares_entries_across_groups() {
    let cluster = Cluster::start(3, &["--groups", "4"]);
    let entries = || -> u64 {
        let status = cluster.status(1).unwrap();
        status["groups"].as_array().unwrap().iter().map(|group| group["chosen"].as_u64().unwrap()).sum()
    };
    let mut client = cluster.connect(1);
    let mut pipeline = redis::pipe();
    for key in 0..1_000 {
        pipeline.cmd("INCR").arg(key % 500);
    }
    let mut order = |order: &str| redis::cmd("KV.CONSISTENCY").arg(&["ORDER", order]).exec(&mut client);
    assert!(order("SLOT").unwrap_err().to_string().contains("expected ALL or KEY"));
    order("KEY").unwrap();
    let before = entries();
    let counts: Vec<u64> = pipeline.query(&mut client).unwrap();
    assert_eq!(counts, [[1; 500], [2; 500]].concat());
    let used = entries() - before;
    assert!(used < 100, "{used} entries");
}
