//! What the probes report while a node starts, joins or gets a new disk.

use std::{fs, io::Write as _, net::SocketAddr, process::Command};

use kvstore_testkit::{Cluster, HOST, eventually, http, run};
use redis::cmd;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::{Handle, Runtime},
    sync::watch,
};

fn status(cluster: &Cluster, node: usize, path: &str) -> u16 {
    eventually("HTTP is served", || http::get(cluster.http[node - 1], path)).status
}

/// Polls without a pause, to catch even a short false success.
fn wait_until_ready(cluster: &Cluster, node: usize) {
    eventually("the node is ready", || {
        let is_ready = || http::get(cluster.http[node - 1], "/readyz").is_ok_and(|reply| reply.status == 200);
        (0..200).any(|_| is_ready()).then_some(()).ok_or_else(|| cluster.log(node))
    });
}

#[test]
fn an_idle_cluster_becomes_ready_if_a_member_fails_right_after_the_first_election() {
    let mut cluster = Cluster::start_without_waiting(3, &["--election-timeout", "1s"]);
    cluster.wait_until_it_reads(1);
    cluster.kill(3);
    (1..=2).for_each(|node| wait_until_ready(&cluster, node));
}

/// Forwards connections to `target`. Each lasts as long as the runtime that `owner` named when it was accepted.
async fn proxy(target: String, owner: watch::Receiver<Handle>) -> SocketAddr {
    let listener = TcpListener::bind(format!("{HOST}:0")).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let Ok(mut to) = TcpStream::connect(&target).await else { continue };
            owner.borrow().spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    address
}

#[test]
fn a_node_that_hears_its_leader_but_reaches_nobody_takes_no_traffic() {
    let mut cluster = Cluster::new(3, &[]);
    let [lasting, of_node_3] = [(); 2].map(|()| Runtime::new().unwrap());
    let (owner, owners) = watch::channel(lasting.handle().clone());
    let [first, second] = [1, 2].map(|node| lasting.block_on(proxy(cluster.peer(node), owners.clone())));
    let members = format!("1={first},2={second},3={}", cluster.peer(3));
    let start = |cluster: &mut Cluster, node| {
        // With a directory, the node gets no other `--cluster`.
        fs::create_dir_all(cluster.data_dir(node)).unwrap();
        cluster.flags = vec!["--cluster".into(), members.clone(), "--peer".into(), cluster.peer(node)];
        cluster.start_node(node);
    };
    (1..=3).for_each(|node| start(&mut cluster, node));
    (1..=3).for_each(|node| wait_until_ready(&cluster, node));
    cluster.kill(3);
    (1..=2).for_each(|node| cluster.wait_until_it_reads(node));
    owner.send_replace(of_node_3.handle().clone());
    start(&mut cluster, 3);
    wait_until_ready(&cluster, 3);
    drop(of_node_3);
    eventually("the cause is named", || {
        let reply = http::get(cluster.http[2], "/readyz?verbose").map_err(|error| error.to_string())?;
        if reply.body.contains("but cannot connect to it") { Ok(()) } else { Err(reply.body) }
    });
    assert_eq!(["/readyz", "/trafficz"].map(|path| status(&cluster, 3, path)), [503; 2]);
}

#[test]
fn a_node_that_is_loading_is_alive_and_reports_its_progress() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.kill(1);
    // A pipe in place of a file of the log holds the start up.
    let file = cluster.data_dir(1).join("identity");
    let kept = cluster.directory.path().join("identity");
    fs::rename(&file, &kept).unwrap();
    assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
    cluster.start_node(1);
    eventually("the progress", || {
        let reply = http::get(cluster.http[0], "/readyz").map_err(|error| error.to_string())?;
        if reply.status == 503 && reply.body.contains("opening the log") { Ok(()) } else { Err(reply.body) }
    });
    assert_eq!(["/livez", "/status"].map(|path| status(&cluster, 1, path)), [200, 503]);
    let mut client = cluster.connect(1);
    let info: String = cmd("INFO").query(&mut client).unwrap();
    assert!(info.contains("loading:1\r\nloading_stage:opening the log\r\n"), "{info}");
    assert_eq!(cmd("GET").arg("key").exec(&mut client).unwrap_err().code(), Some("LOADING"));
    let mut pipe = fs::File::options().write(true).open(&file).unwrap();
    fs::rename(kept, &file).unwrap();
    pipe.write_all(&fs::read(file).unwrap()).unwrap();
    drop(pipe);
    wait_until_ready(&cluster, 1);
}

#[test]
fn the_handshake_of_a_client_library_succeeds_before_the_users_are_loaded() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.start_node(1);
    eventually("the node has started", || cmd("PING").exec(&mut cluster.connect(1)));
    let mut client = cluster.connect(1);
    cmd("CLIENT").arg(&["SETINFO", "LIB-NAME", "test"]).exec(&mut client).unwrap();
    assert_eq!(cmd("CLIENT").arg("LIST").exec(&mut client).unwrap_err().code(), Some("LOADING"));
}

#[test]
fn a_node_without_data_serves_its_status_only_with_the_clusters_password() {
    let mut cluster = Cluster::start(2, &[]);
    (1..=2).for_each(|node| wait_until_ready(&cluster, node));
    let mut admin = cluster.connect(1);
    eventually("a password", || cmd("ACL").arg(&["SETUSER", "default", ">word"]).exec(&mut admin));
    // A killed node may not know that its last entries were chosen.
    cmd("KV.SNAPSHOT").arg("SAVE").exec(&mut admin).unwrap();
    (1..=2).for_each(|node| cluster.kill(node));
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.start_node(2);
    let refusal = |cluster: &Cluster, command| cmd(command).exec(&mut cluster.connect(2)).unwrap_err();
    eventually("the node has started", || {
        let error = refusal(&cluster, "KV.STATUS");
        if error.to_string().contains("has no users yet") { Ok(()) } else { Err(error) }
    });
    assert_eq!(["/status", "/metrics", "/cluster"].map(|path| status(&cluster, 2, path)), [503; 3]);

    // Without a majority, node 2 can get the users only by asking node 1.
    cluster.start_node(1);
    eventually("a login", || {
        assert_ne!(status(&cluster, 2, "/status"), 200);
        let login = ["Authorization: Basic ZGVmYXVsdDp3b3Jk"];
        let reply = http::get_with(cluster.http[1], "/status", &login).unwrap();
        if reply.status == 200 { Ok(()) } else { Err(reply) }
    });
    assert_eq!(status(&cluster, 2, "/status"), 401);
    for command in ["KV.STATUS", "INFO"] {
        assert_eq!(refusal(&cluster, command).code(), Some("NOAUTH"));
        let mut client = cluster.connect(2);
        cmd("AUTH").arg("word").exec(&mut client).unwrap();
        cmd(command).exec(&mut client).unwrap();
    }
}

#[test]
fn a_login_before_the_users_are_loaded_is_checked_again_afterwards() {
    let mut cluster = Cluster::start(3, &[]);
    let mut admin = cluster.connect(1);
    let set_user = |admin: &mut redis::Connection, name, password| {
        let rules = ["SETUSER", name, "on", "resetpass", password, "~*", "+@all"];
        eventually("a user", || cmd("ACL").arg(&rules).exec(admin));
    };
    set_user(&mut admin, "kept", ">word");
    set_user(&mut admin, "changed", ">word");
    cmd("KV.SNAPSHOT").arg("SAVE").exec(&mut admin).unwrap();
    cluster.kill(1);
    set_user(&mut cluster.connect(2), "changed", ">other");
    (2..=3).for_each(|node| cluster.kill(node));

    cluster.start_node(1);
    let log_in = |name| {
        eventually("a login", || {
            let mut client = cluster.connect(1);
            cmd("AUTH").arg(&[name, "word"]).exec(&mut client).map(|()| client)
        })
    };
    let [mut kept, mut changed] = ["kept", "changed"].map(log_in);
    cluster.start_node(2);
    wait_until_ready(&cluster, 1);
    let whoami = |client: &mut redis::Connection| cmd("ACL").arg("WHOAMI").query::<String>(client);
    assert_eq!(eventually("the users are loaded", || whoami(&mut kept)), "kept");
    assert_eq!(whoami(&mut changed).unwrap_err().code(), Some("NOAUTH"));
}

#[test]
fn the_only_member_exits_if_its_snapshots_are_gone() {
    let mut cluster = Cluster::start(1, &["--snapshot-tail", "0"]);
    wait_until_ready(&cluster, 1);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    assert!(run(&["snapshot", "save", "--endpoints", &endpoint]).status.success());
    // The trim becomes durable with a later write.
    (0..3).for_each(|_| cmd("INCR").arg("key").exec(&mut cluster.connect(1)).unwrap());
    cluster.terminate(1);
    fs::remove_dir_all(cluster.data_dir(1).join("snapshots")).unwrap();
    cluster.start_node(1);
    assert!(!cluster.ends_well(1));
    assert!(cluster.log(1).contains("knows no other member"), "{}", cluster.log(1));
}

#[test]
fn a_restarted_node_is_not_ready_while_it_replays_a_few_slow_commands() {
    let mut cluster = Cluster::start(3, &[]);
    let slow = "for i = 1, 5e6 do end return redis.call('INCR', KEYS[1])";
    (0..10).for_each(|_| cmd("EVAL").arg(&[slow, "1", "key"]).exec(&mut cluster.connect(1)).unwrap());
    let before = cluster.status(1).unwrap()["groups"][0]["applied"].as_u64().unwrap();
    cluster.terminate(1);
    cluster.start_node(1);
    wait_until_ready(&cluster, 1);
    let report: serde_json::Value =
        serde_json::from_str(&http::get(cluster.http[0], "/status").unwrap().body).unwrap();
    assert!(report["groups"][0]["applied"].as_u64().unwrap() >= before, "{report}");
}
