//! What a Redis client sees of a cluster, whichever node it connects to.

#![allow(clippy::cast_possible_wrap, reason = "counts are far below 2^63")]

mod routes;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{TcpListener, TcpStream},
};

use kvstore_testkit::{
    Cluster, HOST, TIMEOUT, http,
    wire::{Client, command},
};
use redis::{Connection, RedisResult, cmd, pipe};

fn error_of<T: redis::FromRedisValue + std::fmt::Debug>(outcome: RedisResult<T>) -> String {
    outcome.expect_err("an error is expected").to_string()
}

/// Sends raw bytes, then reads until the server closes the connection or the reply contains `until`.
fn raw(port: u16, bytes: &[u8], until: &str) -> String {
    let mut stream = TcpStream::connect((HOST.ip(), port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut text = String::new();
    let mut chunk = [0; 4096];
    while until.is_empty() || !text.contains(until) {
        match stream.read(&mut chunk).unwrap() {
            0 => break,
            read => text.push_str(&String::from_utf8_lossy(&chunk[..read])),
        }
    }
    text
}

#[test]
fn client_kill_maxage_disconnects_only_older_clients() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let [mut old, mut admin] = [(); 2].map(|()| Client::of_node(cluster.resp[0]));
    let id = old.ask(command("CLIENT ID")).number().unwrap();
    assert_eq!(admin.say("CLIENT KILL MAXAGE 0"), "-ERR maxage should be greater than 0");
    assert_eq!(admin.say("CLIENT KILL MAXAGE 100000"), ":0");
    kvstore_testkit::eventually("the client is a second old", || {
        let killed = admin.say(&format!("CLIENT KILL ID {id} MAXAGE 1"));
        if killed == ":1" { Ok(()) } else { Err(killed) }
    });
}

/// Runs `check` while `command`, an endless script, is running.
fn during(command: &str, check: impl Fn(&Cluster)) {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    // A new node serves reads before it has recorded its disk ID, which the script would hold up.
    kvstore_testkit::eventually("the node is ready", || {
        let body = http::get(cluster.http[0], "/readyz").unwrap().body;
        if body == "ready\n" { Ok(()) } else { Err(body) }
    });
    let mut client = TcpStream::connect((HOST.ip(), cluster.resp[0])).unwrap();
    client.write_all(format!("{command} 'while true do end' 0\r\n").as_bytes()).unwrap();
    // The first round may overtake the script.
    for _ in 0..3 {
        check(&cluster);
    }
    client.set_nonblocking(true).unwrap();
    let pending = client.read(&mut [0]).unwrap_err();
    assert_eq!(pending.kind(), std::io::ErrorKind::WouldBlock, "the script is still running");
}

#[test]
fn monitoring_answers_while_a_script_runs() {
    during("EVAL", |cluster| {
        assert_eq!(http::get(cluster.http[0], "/readyz").unwrap().body, "ready\n");
        for path in ["/status", "/metrics"] {
            assert_eq!(http::get(cluster.http[0], path).unwrap().status, 200);
        }
    });
}

#[test]
fn a_read_only_script_delays_neither_writes_nor_reads() {
    during("EVAL_RO", |cluster| {
        let mut client = Client::of_node(cluster.resp[0]);
        assert_eq!([client.say("SET b 1"), client.say("STRLEN b")], ["+OK", ":1"]);
    });
}

#[test]
#[ignore = "slow"]
fn any_node_serves_any_client() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    for writer in 1..=3 {
        let key = format!("key{writer}");
        let _: () = cmd("SET").arg(&key).arg(writer).query(&mut cluster.connect(writer)).unwrap();
        for reader in 1..=3 {
            let found: usize = cmd("GET").arg(&key).query(&mut cluster.connect(reader)).unwrap();
            assert_eq!(found, writer, "written through {writer}, read through {reader}");
        }
    }
    let mut clients: Vec<Connection> = (1..=3).map(|node| cluster.connect(node)).collect();
    for round in 1..=30 {
        let count: i64 = cmd("INCR").arg("n").query(&mut clients[round % 3]).unwrap();
        assert_eq!(count, round as i64);
    }

    a_pipeline_executes_in_order(&mut clients[1]);
    errors_match_redis(&mut clients[2]);
    resp2_and_resp3_work(&cluster);
    broken_clients_do_not_affect_others(&cluster, &mut clients[0]);
    http_reports_node_status(&cluster);
    sentinel_and_wait_report_the_replicas(&cluster);
    settings_and_pauses_take_effect(&cluster);
}

fn sentinel_and_wait_report_the_replicas(cluster: &Cluster) {
    let master: (String, u16) =
        cmd("SENTINEL").arg(&["get-master-addr-by-name", "mymaster"]).query(&mut cluster.connect(3)).unwrap();
    let leader = cluster.resp.iter().position(|port| *port == master.1).unwrap() + 1;
    assert_eq!(master.0, HOST.to_string());
    let mut client = cluster.connect(leader);
    let _: () = cmd("SET").arg("a").arg(1).query(&mut client).unwrap();
    // On any node, a majority has the write immediately, and all replicas have it soon after.
    let replicas: usize = cmd("WAIT").arg(2).arg(0).query(&mut client).unwrap();
    assert_eq!(replicas, 2);
    let replicas: usize = cmd("WAIT").arg(1).arg(0).query(&mut cluster.connect(leader % 3 + 1)).unwrap();
    assert_eq!(replicas, 1);
    let (disk, replicas): (i64, i64) = cmd("WAITAOF").arg(1).arg(2).arg(0).query(&mut client).unwrap();
    assert_eq!((disk, replicas), (1, 2));
    let others = kvstore_testkit::eventually("the other nodes' client addresses are known", || {
        let others: Vec<BTreeMap<String, String>> =
            cmd("SENTINEL").arg("REPLICAS").arg("mymaster").query(&mut client).unwrap();
        if others.len() == 2 { Ok(others) } else { Err(others) }
    });
    let ports: BTreeSet<_> = others.iter().map(|fields| fields["port"].parse().unwrap()).collect();
    assert_eq!(ports.len(), 2);
    assert!(ports.iter().all(|port| *port != master.1 && cluster.resp.contains(port)), "{others:?}");
    let quorum: String = cmd("SENTINEL").arg("ckquorum").arg("mymaster").query(&mut client).unwrap();
    assert!(quorum.starts_with("OK 3 usable"), "{quorum}");
    let unknown: Option<(String, u16)> =
        cmd("SENTINEL").arg("get-master-addr-by-name").arg("nobody").query(&mut client).unwrap();
    assert_eq!(unknown, None);
}

fn settings_and_pauses_take_effect(cluster: &Cluster) {
    let mut client = cluster.connect(1);
    let mut other = cluster.connect(1);
    let set = |client: &mut Connection, name: &str, value: &str| {
        cmd("CONFIG").arg("SET").arg(name).arg(value).query::<()>(client).map_err(|error| error.to_string())
    };
    let before: (String, String) = cmd("CONFIG").arg("GET").arg("maxclients").query(&mut client).unwrap();
    set(&mut client, "maxclients", "2").unwrap();
    let reply = raw(cluster.resp[0], b"", "");
    assert_eq!(reply, "-ERR max number of clients reached\r\n");
    set(&mut client, "maxclients", &before.1).unwrap();
    set(&mut client, "maxmemory", "5mb").unwrap();
    let (_, bytes): (String, u64) = cmd("CONFIG").arg("GET").arg("maxmemory").query(&mut other).unwrap();
    assert_eq!(bytes, 5 << 20);
    set(&mut client, "maxmemory", "0").unwrap();
    assert!(set(&mut client, "maxmemory", "much").unwrap_err().contains("argument 'maxmemory'"));
    assert!(set(&mut client, "appendonly", "no").unwrap_err().contains("always 'yes'"));
    assert!(set(&mut client, "port", "1").unwrap_err().contains("kvstore serve --resp"));

    // The slow log records commands with their secrets redacted.
    set(&mut client, "slowlog-log-slower-than", "0").unwrap();
    let _: redis::Value = cmd("GET").arg("slow").query(&mut client).unwrap();
    let _: RedisResult<()> = cmd("AUTH").arg("nobody").arg("hunter2").query(&mut client);
    set(&mut client, "slowlog-log-slower-than", "-1").unwrap();
    let slow = format!("{:?}", cmd("SLOWLOG").arg("GET").arg(-1).query::<redis::Value>(&mut client).unwrap());
    assert!(slow.contains("slow") && slow.contains("(redacted)") && !slow.contains("hunter2"), "{slow}");
    let usage: (Option<u64>, Option<u64>) = pipe()
        .cmd("MEMORY")
        .arg(&["USAGE", "a"])
        .cmd("MEMORY")
        .arg(&["USAGE", "nokey"])
        .query(&mut client)
        .unwrap();
    assert!(usage.0.is_some_and(|bytes| (40..100).contains(&bytes)) && usage.1.is_none(), "{usage:?}");
    let taken = cmd("LATENCY").arg("HISTOGRAM").arg("get").query::<redis::Value>(&mut client).unwrap();
    assert!(format!("{taken:?}").contains("histogram_usec"), "{taken:?}");

    let pause = |client: &mut Connection, args: &[&str]| cmd("CLIENT").arg(args).query::<()>(client).unwrap();
    pause(&mut client, &["PAUSE", "600000", "WRITE"]);
    let _: Option<i64> = cmd("GET").arg("a").query(&mut other).unwrap();
    let written = std::thread::spawn(move || cmd("INCR").arg("paused").query::<i64>(&mut other).unwrap());
    let count: Option<i64> = cmd("GET").arg("paused").query(&mut cluster.connect(2)).unwrap();
    assert_eq!(count, None);
    pause(&mut client, &["UNPAUSE"]);
    assert_eq!(written.join().unwrap(), 1);
}

fn a_pipeline_executes_in_order(client: &mut Connection) {
    let (before, set, between, count, after, missing): (Option<i64>, String, i64, i64, i64, Option<i64>) =
        pipe()
            .cmd("GET")
            .arg("p")
            .cmd("SET")
            .arg("p")
            .arg(5)
            .cmd("GET")
            .arg("p")
            .cmd("INCR")
            .arg("p")
            .cmd("GET")
            .arg("p")
            .cmd("GET")
            .arg("q")
            .query(client)
            .unwrap();
    assert_eq!((before, set.as_str(), between, count, after, missing), (None, "OK", 5, 6, 6, None));

    let mut burst = pipe();
    for index in 0..3_000 {
        burst.cmd("SET").arg(format!("burst{index}")).arg(index).ignore();
        burst.cmd("GET").arg(format!("burst{index}"));
    }
    let found: Vec<i64> = burst.query(client).unwrap();
    assert!(found.into_iter().eq(0..3_000));
    let all: i64 = cmd("DBSIZE").query(client).unwrap();
    assert!(all >= 3_000);
    let _: () = cmd("FLUSHALL").query(client).unwrap();
    let all: i64 = cmd("DBSIZE").query(client).unwrap();
    assert_eq!(all, 0);
}

fn errors_match_redis(client: &mut Connection) {
    let _: () = cmd("SET").arg("text").arg("abc").query(client).unwrap();
    for (args, expected) in [
        (&["nosuch", "a", "b"][..], "unknown command 'nosuch', with args beginning with: 'a' 'b' "),
        (&["get"], "wrong number of arguments for 'get' command"),
        (&["SET", "a"], "wrong number of arguments for 'set' command"),
        (&["mset", "a", "1", "b"], "wrong number of arguments for 'mset' command"),
        (&["INCR", "text"], "value is not an integer or out of range"),
        (&["SELECT", "16"], "DB index is out of range"),
        (&["CLIENT", "nosuch"], "unknown subcommand 'nosuch'. Try CLIENT HELP."),
        (&["CLIENT", "setname"], "wrong number of arguments for 'client|setname' command"),
        (&["CLIENT", "NO-EVICT", "x"], "syntax error"),
        (&["FLUSHALL", ""], "syntax error"),
        (&["FLUSHDB", "ASYNC", "SYNC"], "syntax error"),
        (
            &["CONFIG", "SET", "nosuch", "1"],
            "Unknown option or number of arguments for CONFIG SET - 'nosuch'",
        ),
        (&["SCAN", "x"], "invalid cursor"),
        (&["HELLO", "4"], "unsupported protocol version"),
    ] {
        let error = error_of(cmd(args[0]).arg(&args[1..]).query::<redis::Value>(client));
        assert!(error.contains(expected.trim_end()), "{args:?}: {error}");
    }
}

fn resp2_and_resp3_work(cluster: &Cluster) {
    let asked = b"GET none\r\nHELLO 3\r\nGET none\r\nCONFIG GET save\r\nHELLO 2\r\nGET none\r\nQUIT\r\n";
    let text = raw(cluster.resp[0], asked, "");
    assert!(text.starts_with("$-1\r\n%7\r\n$6\r\nserver\r\n"), "{text}");
    assert!(text.contains("\r\n_\r\n%1\r\n$4\r\nsave\r\n$0\r\n\r\n*14\r\n$6\r\nserver"), "{text}");
    assert!(text.ends_with("$-1\r\n+OK\r\n"), "{text}");
}

fn broken_clients_do_not_affect_others(cluster: &Cluster, other: &mut Connection) {
    let port = cluster.resp[0];
    assert_eq!(
        raw(port, b"PING\r\n*1\r\n:1\r\n", ""),
        "+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"
    );
    assert_eq!(raw(port, b"*99999999\r\n", ""), "-ERR Protocol error: invalid multibulk length\r\n");
    let too_large = raw(port, b"*2\r\n$3\r\nGET\r\n$999999999\r\n", "");
    assert!(
        too_large.starts_with("-ERR Protocol error: invalid bulk length; a command may have"),
        "{too_large}"
    );
    // Cross-protocol scripting: HTTP requests that a web page can make a browser send.
    for request in ["POST / HTTP/1.1\r\nHost: x\r\n\r\nSET stolen 1\r\n", "host: x\r\n\r\nSET stolen 1\r\n"] {
        assert_eq!(raw(port, request.as_bytes(), ""), "");
    }
    assert_eq!(cmd("GET").arg("stolen").query::<Option<i64>>(other).unwrap(), None);
    assert_eq!(
        raw(port, b"AUTH default x\r\nAUTH x y\r\nQUIT\r\n", ""),
        "+OK\r\n-WRONGPASS invalid username-password pair or user is disabled.\r\n+OK\r\n"
    );
    drop(TcpStream::connect((HOST.ip(), port)).unwrap());
    assert_eq!(cmd("PING").query::<String>(other).unwrap(), "PONG");
}

fn http_reports_node_status(cluster: &Cluster) {
    let get = |path: &str| http::get(cluster.http[1], path).expect("HTTP is served");
    assert_eq!(get("/livez").status, 200);
    let ready = get("/readyz?verbose");
    assert!(ready.status == 200 && ready.body.contains("group 0: leader node"), "{ready:?}");
    let metrics = get("/metrics").body;
    for name in [
        "paxos_has_leader{group=\"0\"} 1",
        "paxos_commit_index{group=\"0\"}",
        "kvstore_commands_total{cmd=\"get\",result=\"ok\"}",
        "kvstore_connected_clients",
        "kvstore_keys{group=\"0\"}",
        "kvstore_data_bytes{group=\"0\"}",
        "kvstore_expires 0",
        "build_info{version=",
    ] {
        assert!(metrics.contains(name), "{name} is missing from {metrics}");
    }
    let leader = cluster.leader();
    let metrics = http::metrics(cluster.http[leader - 1]).expect("HTTP is served");
    for name in ["paxos_peer_active", "paxos_peer_match_index"] {
        let peers = metrics.lines().filter(|line| line.starts_with(&format!("{name}{{group=\"0\",peer=")));
        assert_eq!(peers.count(), 2, "{name}: {metrics}");
    }
    let status = kvstore_testkit::eventually("the first member's client address is known", || {
        let status: serde_json::Value = serde_json::from_str(&get("/status").body).unwrap();
        if status["groups"][0]["members"][0]["resp"].is_string() {
            Ok(status)
        } else {
            Err(status.to_string())
        }
    });
    let fields =
        |value: &serde_json::Value| value.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
    let expected = |names: &str| names.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
    assert_eq!(
        fields(&status),
        expected(
            "node_id cluster_id version level storage uptime_seconds groups ready stopping alarms alarm_details \
             conditions resp http clients data_bytes disk traffic leader_changes handovers maintenance identity"
        )
    );
    assert_eq!(
        fields(&status["groups"][0]),
        expected(
            "group is_leader leader ballot standing halted in_sync chosen applied lag snapshot first_slot last_slot damaged \
             repaired digest hash membership_version library_version members"
        )
    );
    assert_eq!(
        fields(&status["groups"][0]["members"][0]),
        expected("id address role matched alive resp disk")
    );
    assert_eq!(status["node_id"], 2);
    assert_eq!(status["ready"], true);
}

#[test]
#[ignore = "slow"]
fn cli_subcommands_work_against_any_node_and_exit_with_the_documented_codes() {
    let mut cluster = Cluster::start(3, &["--storage", "memory"]);
    let endpoints = format!("127.0.0.1:1,{HOST}:{}", cluster.resp[2]);
    let run_cli = |args: &[&str]| {
        let output = kvstore_testkit::run(&[args, &["--endpoints", &endpoints, "--timeout", "5s"]].concat());
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        (output.status.code().unwrap(), text)
    };
    let exits_with = |code: i32, text: &str| (code, text.to_owned());
    assert_eq!(run_cli(&["get", "a"]), exits_with(3, "(not found)"));
    assert_eq!(run_cli(&["put", "a", "1"]), exits_with(0, "OK"));
    assert_eq!(run_cli(&["get", "a", "-o", "json"]), exits_with(0, r#"{"key":"a","value":"1"}"#));
    assert_eq!(run_cli(&["incr", "a"]), exits_with(0, "2"));
    assert_eq!(run_cli(&["incr", "a", "-5"]), exits_with(0, "-3"));
    assert_eq!(run_cli(&["cas", "a", "-3", "x"]), exits_with(0, "swapped"));
    assert_eq!(run_cli(&["cas", "a", "-3", "y"]).0, 3);
    assert_eq!(run_cli(&["incr", "a"]).0, 1);
    assert_eq!(run_cli(&["del", "a", "b"]), exits_with(0, "1"));
    assert_eq!(run_cli(&["del", "a"]), exits_with(3, "0"));
    let (code, json) = run_cli(&["status", "-o", "json"]);
    let nodes: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((code, &nodes[1]["status"]["node_id"]), (0, &3.into()));
    let (code, json) = run_cli(&[
        "bench",
        "--duration",
        "200ms",
        "--clients",
        "4",
        "--pipeline",
        "4",
        "--read-ratio",
        "0.5",
        "-o",
        "json",
    ]);
    let summary: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(code, 0);
    assert!(summary["commands"].as_u64().unwrap() > 0, "{summary}");
    assert_eq!(run_cli(&["get"]).0, 2);
    assert_eq!(run_cli(&["frobnicate"]).0, 2);

    // With an endpoint that accepts connections but never replies, a read fails over to the next endpoint,
    // and a write reports an unknown outcome.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("{},{HOST}:{}", listener.local_addr().unwrap(), cluster.resp[2]);
    let asked =
        |args: &[&str]| kvstore_testkit::run(&[args, &["--endpoints", &silent, "--timeout", "2s"]].concat());
    assert_eq!(asked(&["get", "n"]).status.code(), Some(3));
    let output = asked(&["put", "n", "1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("may have been executed"));

    cluster.kill(1);
    cluster.kill(2);
    let (code, _) = run_cli(&["put", "a", "1"]);
    assert!(code == 4 || code == 1, "without a quorum nothing is acknowledged: {code}");
    assert_eq!(run_cli(&["get", "a"]).0, 4);
    assert!(cluster.terminate(3).success(), "{}", cluster.log(3));
    assert_eq!(run_cli(&["get", "a"]).0, 1);
}

#[test]
fn a_closed_stdout_ends_the_program_quietly() {
    let mut child = kvstore_testkit::kvstore(&["status", "--watch", "--endpoints", "127.0.0.1:1"])
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    assert!(kvstore_testkit::wait_for_end(&mut child).success());
    let mut complaints = String::new();
    child.stderr.take().unwrap().read_to_string(&mut complaints).unwrap();
    assert_eq!(complaints, "");
}
