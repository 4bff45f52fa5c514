//! The life of a connection: waiting, leaving and idling.

use kvstore_testkit::{
    Cluster, eventually,
    wire::{Client, command},
};

fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::of_node(cluster.resp[node - 1])
}

fn info(client: &mut Client, field: &str) -> Option<u64> {
    let text = String::from_utf8(client.ask(command("INFO")).text).unwrap();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
}

fn wait_for(client: &mut Client, field: &str, holds: impl Fn(u64) -> bool) {
    eventually(field, || match info(client, field) {
        Some(value) if holds(value) => Ok(()),
        other => Err(other),
    });
}

/// A new client of node 1, whose command has blocked.
fn blocked(cluster: &Cluster, line: &str) -> Client {
    let mut observer = connect(cluster, 1);
    let mut client = connect(cluster, 1);
    let before = info(&mut observer, "blocked_clients").unwrap();
    client.send(&[command(line)]);
    wait_for(&mut observer, "blocked_clients", |count| count > before);
    client
}

#[test]
fn the_commands_of_clients_that_leave_during_a_pause_do_not_run() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut admin = connect(&cluster, 1);
    assert_eq!([admin.say("RPUSH jobs a"), admin.say("CLIENT PAUSE 999999 WRITE")], [":1", "+OK"]);
    let mut staying = blocked(&cluster, "INCR n");
    drop(
        ["INCR n", "LPOP jobs", "BLPOP jobs 0", "EVAL redis.call('incr','n') 0"]
            .map(|line| blocked(&cluster, line)),
    );
    wait_for(&mut admin, "blocked_clients", |count| count == 1);
    admin.say("CLIENT UNPAUSE");
    assert_eq!(
        [staying.reply().to_string(), admin.say("INCR n"), admin.say("LLEN jobs")],
        [":1", ":2", ":1"]
    );
}

#[test]
#[ignore = "slow"]
fn wait_counts_both_replicas_on_every_node_and_ends_with_its_client() {
    let mut cluster = Cluster::start(3, &["--storage", "memory", "--groups", "3"]);
    for node in 1..=3 {
        let mut client = connect(&cluster, node);
        eventually("a write", || Some(client.say("SET a 1")).filter(|reply| reply == "+OK").ok_or(()));
        assert_eq!([client.say("WAIT 2 0"), client.say("WAITAOF 1 2 0")], [":2", "*2 (:1) (:2)"]);
    }
    cluster.kill(3);
    let mut client = connect(&cluster, 1);
    eventually("a write", || Some(client.say("SET a 2")).filter(|reply| reply == "+OK").ok_or(()));
    assert_eq!(client.say("WAIT 2 100"), ":1");
    drop(blocked(&cluster, "WAIT 2 0"));
    wait_for(&mut client, "connected_clients", |count| count == 1);

    cluster.kill(2);
    eventually("the link is down", || {
        info(&mut connect(&cluster, 1), "master_link_down_since_seconds").ok_or(())
    });
}

#[test]
fn idle_blocked_and_subscribed_clients_release_their_buffers() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let echo = command(&format!("ECHO {}", "x".repeat(100_000)));
    let mut clients = ["PING", "BLPOP jobs 0", "SUBSCRIBE news"].map(|line| {
        let mut client = connect(&cluster, 1);
        client.ask(echo.clone());
        client.send(&[command(line)]);
        client
    });
    let memory = || info(&mut connect(&cluster, 1), "mem_clients_normal").unwrap();
    eventually("the buffers are released", || Some(memory()).filter(|bytes| *bytes < 50_000).ok_or(()));
    clients[0].reply();
    eventually("buffers are counted", || {
        assert_eq!(clients[0].ask(echo.clone()).text.len(), 100_000);
        Some(memory()).filter(|bytes| *bytes > 100_000).ok_or(())
    });
}

#[test]
fn a_blocked_consumer_claims_entries_that_become_idle_or_are_released() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = connect(&cluster, 1);
    for line in ["XADD x 1 a b", "XGROUP CREATE x g 0", "XREADGROUP GROUP g dead STREAMS x >"] {
        client.say(line);
    }
    let _ahead = blocked(&cluster, "XREADGROUP GROUP g plain BLOCK 0 STREAMS x >");
    let mut patient = blocked(&cluster, "XREADGROUP GROUP g patient BLOCK 0 CLAIM 9999999 STREAMS x >");
    assert!(client.say("XREADGROUP GROUP g eager BLOCK 0 CLAIM 500 STREAMS x >").contains("1-0"));
    assert_eq!(client.say("XNACK x g FAIL IDS 1 1"), ":1");
    assert!(patient.reply().to_string().contains("1-0"));
}

#[test]
fn clients_are_filtered_as_in_valkey_and_learn_the_zone() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--zone", "north"]);
    let mut admin = connect(&cluster, 1);
    let mut worker = connect(&cluster, 1);
    for line in [
        "CLIENT SETNAME worker",
        "SELECT 3",
        "CLIENT CAPA redirect",
        "ACL SETUSER u alldbs -commandlog -@json",
    ] {
        assert_eq!(worker.say(line), "+OK");
    }
    assert!(admin.say("ACL SETUSER u db=1").contains("cannot be restricted to databases"));
    for (filter, is_listed) in [
        ("NAME worker DB 3", true),
        ("NOT-ID 1 2 CAPA r FLAGS N", true),
        ("NOT-DB 3", false),
        ("IDLE 9999", false),
    ] {
        let list = String::from_utf8(admin.ask(command(&format!("CLIENT LIST {filter}"))).text).unwrap();
        assert_eq!(list.contains("name=worker"), is_listed, "{filter}");
    }
    assert_eq!(admin.say("CLIENT KILL NAME worker"), ":1");
    assert_eq!(admin.ask(command("HELLO")).items.pop().unwrap().text, b"north");
    assert!(String::from_utf8(admin.ask(command("INFO")).text).unwrap().contains("availability_zone:north"));
}
