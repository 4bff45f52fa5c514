//! `MONITOR`.

use kvstore_testkit::{Cluster, RedisServer, wire::Client};

#[test]
#[ignore = "needs tools"]
fn monitor_output_matches_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let lines = [
        "SET k \u{e9}\"\\",
        "SELECT 2",
        "get k",
        "AUTH x y",
        "CONFIG GET x",
        "PUBLISH a x",
        "EVAL redis.call('SET','k',1)redis.pcall('GET')redis.pcall('LPOP','k') 0",
        "EVAL_RO return(redis.call('GET','k')) 0",
        "NOPE",
        "GET",
        "PING",
    ];
    let shown = |connect: &dyn Fn() -> Client| -> Vec<String> {
        let mut monitor = connect();
        let mut client = connect();
        assert_eq!(monitor.say("MONITOR"), "+OK");
        lines.iter().for_each(|line| _ = client.say(line));
        let mut shown = Vec::new();
        while shown.last().is_none_or(|line: &String| !line.contains("PING")) {
            let line = String::from_utf8(monitor.reply().line).expect("the line is ASCII");
            // Strip the timestamp and the client address.
            let (_, command) = line.split_once("] ").expect("a client");
            let database = line.split(['[', ' ']).nth(2).expect("a database");
            shown.push(format!("{database} {} {command}", line.contains(" lua] ")));
        }
        assert_eq!(monitor.say("RESET"), "+RESET");
        client.say("GET k");
        assert_eq!(monitor.say("PING"), "+PONG", "monitoring has stopped");
        shown
    };
    let theirs = shown(&|| Client::of_redis(redis.connect()));
    let ours = shown(&|| Client::of_node(cluster.resp[0]));
    // `kvstore` redacts more than Redis, which redacts only passwords, so skip the redacted lines.
    let without_secrets = |shown: Vec<String>| -> Vec<String> {
        shown.into_iter().filter(|line| !line.contains("(redacted)")).collect()
    };
    assert!(!ours.concat().contains("\"y\""));
    assert_eq!(without_secrets(ours), without_secrets(theirs));
}
