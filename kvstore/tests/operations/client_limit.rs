//! A node at `--max-clients` refuses applications, but not its operators.

use std::{io::Read as _, net::TcpStream};

use kvstore_testkit::{Cluster, HOST, TIMEOUT, eventually, http, run, wire::Client};

const REFUSAL: &str = "-ERR max number of clients reached";

/// Lowers the node's limit to the one connection that this returns.
fn fill(port: u16) -> Client {
    let mut client = Client::of_node(port);
    assert_eq!(client.say("CONFIG SET maxclients 1"), "+OK");
    client
}

/// Returns whether it succeeded, and its output on one line.
fn cli(args: &[&str], flags: &[&str]) -> (bool, String) {
    let output = run(&[args, flags].concat());
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The node must be at its limit.
pub(crate) fn only_operators_are_served(flags: &[&str]) {
    let (succeeded, output) = cli(&["get", "key"], flags);
    assert!(!succeeded && output.contains(&REFUSAL[1..]), "{output}");
    eventually("status names the limit", || {
        let (_, output) = cli(&["status"], flags);
        if output.contains("--max-clients") && output.contains(" ready ") { Ok(()) } else { Err(output) }
    });
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("backup").display().to_string();
    for args in [&["member", "list"][..], &["leader", "transfer", "1"], &["backup", "save", &file]] {
        let (succeeded, output) = cli(args, flags);
        assert!(succeeded, "{args:?}: {output}");
    }
}

#[test]
fn operators_are_served_at_the_limit_with_and_without_a_password() {
    let cluster = Cluster::start(1, &[]);
    let mut holder = fill(cluster.resp[0]);
    only_operators_are_served(&["--endpoints", &format!("{HOST}:{}", cluster.resp[0])]);
    assert_eq!(holder.say("CONFIG SET requirepass secret"), "+OK");
    only_operators_are_served(&["--endpoints", &format!("redis://:secret@{HOST}:{}", cluster.resp[0])]);
    assert!(Client::of_node(cluster.resp[0]).say("CLIENT LIST").starts_with("-NOAUTH"));
}

#[test]
fn the_web_page_reaches_nodes_at_their_limit() {
    let cluster = Cluster::start(2, &[]);
    let _holder = fill(cluster.resp[0]);
    let _other = eventually("node 2 has a client", || {
        let mut client = Client::of_node(cluster.resp[1]);
        let reply = client.say("PING");
        if reply == "+PONG" { Ok(client) } else { Err(reply) }
    });
    assert_eq!(Client::of_node(cluster.resp[0]).say("PING"), REFUSAL);
    eventually("node 2 shows the alarm of node 1", || {
        let page = http::get(cluster.http[1], "/cluster").expect("a response").body;
        if page.contains("--max-clients") { Ok(()) } else { Err(page) }
    });
}

#[test]
fn status_names_the_limit_of_a_node_that_refuses_operators_too() {
    let cluster = Cluster::start(2, &[]);
    let endpoint = format!("{HOST}:{}", cluster.resp[1]);
    let _holder = fill(cluster.resp[0]);
    let mut operators = Vec::new();
    eventually("the reserve is exhausted", || {
        operators.extend((0..16).map(|_| {
            let mut operator = Client::of_node(cluster.resp[0]);
            operator.say("SLOWLOG LEN");
            operator
        }));
        let (_, output) = cli(&["status"], &["--endpoints", &endpoint]);
        let is_named = output.contains("refused by node 1") && output.contains("--max-clients");
        if is_named && !output.contains("firewalls") { Ok(()) } else { Err(output) }
    });
}

#[test]
fn idle_clients_are_refused_and_do_not_keep_an_operator_from_raising_the_limit() {
    let cluster = Cluster::start(1, &[]);
    let _holder = fill(cluster.resp[0]);
    let connect = |_| TcpStream::connect((HOST.ip(), cluster.resp[0])).expect("a connection");
    let idle: Vec<_> = (0..50).map(connect).collect();
    assert_eq!(Client::of_node(cluster.resp[0]).say("CONFIG SET maxclients 100"), "+OK");
    for mut stream in idle {
        let mut reply = String::new();
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.read_to_string(&mut reply).expect("the connection is closed");
        assert_eq!(reply.trim_end(), REFUSAL);
    }
    assert_eq!(Client::of_node(cluster.resp[0]).say("PING"), "+PONG");
    let has_alarm = || cluster.status(1).expect("a status").to_string().contains("--max-clients");
    assert!(has_alarm());
    eventually("the alarm ends", || if has_alarm() { Err("it lasts") } else { Ok(()) });
}
