//! A cluster that appears as one server behaves as one, whichever nodes its clients use.

use kvstore_testkit::{
    Cluster, HOST, eventually, signal,
    wire::{Client, command},
};

fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::of_node(cluster.resp[node - 1])
}

fn text(client: &mut Client, line: &str) -> String {
    String::from_utf8_lossy(&client.ask(command(line)).text).into_owned()
}

fn id(client: &mut Client) -> i64 {
    client.ask(command("CLIENT ID")).number().expect("an ID")
}

fn wait_for_reply(client: &mut Client, line: &str, expected: &str) {
    eventually(line, || Some(client.say(line)).filter(|reply| reply != expected).map_or(Ok(()), Err));
}

fn wait_for_command(admin: &mut Client, client: i64, name: &str) {
    eventually("the command has arrived", || {
        let line = text(admin, &format!("CLIENT LIST ID {client}"));
        if line.contains(&format!(" cmd={name} ")) { Ok(()) } else { Err(line) }
    });
}

/// Three nodes that have found each other, with one subscriber to `ready` on each. The long election timeout
/// keeps a slow machine from making a node appear dead.
fn start() -> (Cluster, [Client; 3]) {
    start_with_election_timeout("1500ms")
}

fn start_with_election_timeout(timeout: &str) -> (Cluster, [Client; 3]) {
    let cluster = Cluster::start(3, &["--election-timeout", timeout]);
    let mut subscribers = [1, 2, 3].map(|node| connect(&cluster, node));
    subscribers.iter_mut().for_each(|subscriber| _ = subscriber.say("SUBSCRIBE ready"));
    (1..=3).for_each(|node| wait_for_reply(&mut connect(&cluster, node), "PUBLISH ready x", ":3"));
    (cluster, subscribers)
}

#[test]
#[ignore = "slow"]
fn every_node_counts_a_subscription_as_soon_as_it_is_confirmed() {
    let (cluster, _subscribers) = start();
    let [mut first, mut second, mut observer] = [1, 2, 3].map(|node| connect(&cluster, node));
    for round in 0..50 {
        first.say(&format!("SUBSCRIBE c{round}"));
        assert_eq!(observer.ask(command(&format!("PUBSUB NUMSUB c{round}"))).items[1].number(), Some(1));
        first.say(&format!("UNSUBSCRIBE c{round}"));
        assert_eq!(observer.say(&format!("PUBLISH c{round} x")), ":0");
    }
    for client in [&mut first, &mut second] {
        ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news"].iter().for_each(|line| _ = client.say(line));
    }
    for (line, expected) in [
        ("PUBLISH news x", ":4"),
        ("PUBLISH night x", ":2"),
        ("SPUBLISH news x", ":2"),
        ("PUBSUB NUMPAT", ":1"),
        ("PUBSUB CHANNELS n*", "*1 ($4 \"news\")"),
        ("PUBSUB SHARDCHANNELS", "*1 ($4 \"news\")"),
        ("PUBSUB SHARDNUMSUB news", "*2 ($4 \"news\") (:2)"),
    ] {
        assert_eq!(observer.say(line), expected, "{line}");
    }
    drop(second);
    wait_for_reply(&mut observer, "PUBLISH news x", ":2");
}

#[test]
#[ignore = "slow"]
fn counts_follow_nodes_that_freeze_die_and_restart() {
    let (mut cluster, _subscribers) = start();
    let mut observer = connect(&cluster, 1);
    let mut many = connect(&cluster, 2);
    signal(cluster.pid(3), "-STOP");
    wait_for_reply(&mut observer, "PUBLISH ready x", ":2");
    signal(cluster.pid(3), "-CONT");
    wait_for_reply(&mut observer, "PUBLISH ready x", ":3");

    cluster.kill(3);
    wait_for_reply(&mut observer, "PUBLISH ready x", ":2");
    many.send(&(0..1_000).map(|number| command(&format!("SUBSCRIBE c{number}"))).collect::<Vec<_>>());
    (0..1_000).for_each(|_| _ = many.reply());
    cluster.start_node(3);
    cluster.wait_until_it_reads(3);
    let mut restarted = connect(&cluster, 3);
    wait_for_reply(&mut restarted, "PUBLISH ready x", ":2");
    assert_eq!(restarted.ask(command("PUBSUB CHANNELS c*")).items.len(), 1_000);
}

#[test]
#[ignore = "slow"]
fn clients_of_other_nodes_can_be_listed_unblocked_paused_and_killed() {
    let (cluster, _subscribers) = start();
    let [mut admin, mut worker, mut writer] = [1, 2, 3].map(|node| connect(&cluster, node));
    let worker_id = id(&mut worker);
    assert_eq!(text(&mut admin, "CLIENT LIST TYPE PUBSUB").lines().count(), 3);
    worker.say("CLIENT SETNAME worker");
    assert!(text(&mut admin, &format!("CLIENT LIST ID {worker_id}")).contains(" name=worker "));

    worker.send(&[command("BLPOP jobs 0")]);
    wait_for_reply(&mut admin, &format!("CLIENT UNBLOCK {worker_id} ERROR"), ":1");
    assert!(worker.reply().to_string().starts_with("-UNBLOCKED"));

    assert_eq!(admin.say("CLIENT PAUSE 600000 WRITE"), "+OK");
    let writer_id = id(&mut writer);
    writer.send(&[command("INCR paused")]);
    wait_for_command(&mut admin, writer_id, "incr");
    assert!(worker.ask(command("GET paused")).is_null());
    assert_eq!(worker.say("CLIENT UNPAUSE"), "+OK");
    assert_eq!(writer.reply().number(), Some(1));

    assert_eq!(admin.say(&format!("CLIENT KILL ID {worker_id}")), ":1");
    assert_eq!(admin.say("CLIENT KILL TYPE PUBSUB"), ":3");
    assert_eq!(admin.say("CLIENT KILL 127.0.0.1:1"), "-ERR No such client");
    wait_for_reply(&mut admin, "PUBLISH ready x", ":0");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_address_that_matches_clients_of_two_nodes_kills_neither() {
    let (cluster, _subscribers) = start();
    let mut address = "127.0.0.1:0".parse().unwrap();
    let mut connections = Vec::new();
    for port in &cluster.resp[..2] {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).and_then(|()| socket.bind(address)).unwrap();
        address = socket.local_addr().unwrap();
        connections.push(socket.connect((HOST.ip(), *port).into()).await.unwrap());
    }
    let mut admin = connect(&cluster, 1);
    let wait_for_clients = |admin: &mut Client, count| {
        eventually("the clients are listed", || {
            let list = text(admin, "CLIENT LIST");
            if list.matches(&format!(" addr={address} ")).count() == count { Ok(()) } else { Err(list) }
        });
    };
    wait_for_clients(&mut admin, 2);
    // The check needs all nodes to support it.
    eventually("the cluster version is raised", || {
        Some(cluster.status(1).unwrap()).filter(|it| it["level"].as_u64() < Some(5)).map_or(Ok(()), Err)
    });
    for line in [format!("CLIENT KILL {address}"), format!("CLIENT KILL ADDR {address}")] {
        assert!(admin.say(&line).starts_with("-ERR the address matches clients of 2 nodes"), "{line}");
    }
    assert_eq!(admin.say(&format!("CLIENT KILL ADDR {address} LADDR {HOST}:{}", cluster.resp[0])), ":1");
    wait_for_clients(&mut admin, 1);
    assert_eq!(admin.say(&format!("CLIENT KILL {address}")), "+OK");
}

#[test]
fn a_write_pause_delays_only_what_may_write_and_counts_its_clients_as_blocked() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let [mut admin, mut reader] = [1, 1].map(|node| connect(&cluster, node));
    let library = "#!lua name=l\nredis.register_function('write', function() return 1 end) \
        redis.register_function{function_name='read', callback=function() return 1 end, flags={'no-writes'}}";
    assert!(!admin.ask(vec!["FUNCTION".into(), "LOAD".into(), library.into()]).is_error());
    let mut transaction = connect(&cluster, 1);
    ["MULTI", "INCR n"].iter().for_each(|line| _ = transaction.say(line));

    admin.say("CLIENT PAUSE 600000 WRITE");
    for line in ["FCALL read 0", "EVAL_RO return(1) 0", "MULTI", "GET n", "EXEC"] {
        assert!(!reader.ask(command(line)).is_error(), "{line}");
    }
    let script = vec!["EVAL".into(), "#!lua flags=no-writes\nreturn 1".into(), "0".into()];
    assert_eq!(reader.ask(script).number(), Some(1));
    let lines = ["PUBLISH a b", "EVAL return(1) 0", "FCALL write 0", "FUNCTION RESTORE x"];
    let mut paused: Vec<_> = lines.iter().map(|_| connect(&cluster, 1)).collect();
    let publisher = id(&mut paused[0]);
    paused.iter_mut().zip(lines).for_each(|(client, line)| client.send(&[command(line)]));
    transaction.send(&[command("EXEC")]);
    eventually("all of them are paused", || {
        Some(text(&mut admin, "INFO clients"))
            .filter(|it| !it.contains("blocked_clients:5"))
            .map_or(Ok(()), Err)
    });
    assert_eq!(admin.say(&format!("CLIENT UNBLOCK {publisher}")), ":0");
    admin.say("CLIENT UNPAUSE");
    let replies: Vec<_> = paused.iter_mut().map(|client| client.reply().number()).collect();
    assert_eq!(replies, [Some(0), Some(1), Some(1), None]);
    assert_eq!(transaction.reply().to_string(), "*1 (:1)");
}

#[test]
#[ignore = "slow"]
fn a_command_skips_a_node_that_restarts_before_it_answers() {
    // The node must be back before it is considered down.
    let (mut cluster, _subscribers) = start_with_election_timeout("5s");
    let mut admin = connect(&cluster, 1);
    signal(cluster.pid(3), "-STOP");
    admin.send(&[command("CLIENT KILL TYPE PUBSUB")]);
    // Once the subscribers of nodes 1 and 2 are gone, the request has also been sent to node 3.
    let mut observer = connect(&cluster, 2);
    eventually("the request is sent", || {
        Some(observer.say("PUBLISH ready x"))
            .filter(|count| count != ":1" && count != ":0")
            .map_or(Ok(()), Err)
    });
    cluster.kill(3);
    cluster.start_node(3);
    assert_eq!(admin.reply().to_string(), ":2");
}

#[test]
fn the_write_of_a_client_that_is_killed_during_a_pause_is_not_executed() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let [mut admin, mut writer] = [1, 1].map(|node| connect(&cluster, node));
    let writer_id = id(&mut writer);
    admin.say("CLIENT PAUSE 600000 WRITE");
    writer.send(&[command("INCR paused")]);
    wait_for_command(&mut admin, writer_id, "incr");
    admin.say(&format!("CLIENT KILL ID {writer_id}"));
    wait_for_reply(&mut admin, &format!("CLIENT LIST ID {writer_id}"), "$0");
    assert!(admin.ask(command("GET paused")).is_null());
}

#[test]
#[ignore = "slow"]
fn settings_users_and_scripts_are_in_effect_on_all_nodes_when_the_command_returns() {
    let (cluster, _subscribers) = start();
    let [mut admin, mut other] = [1, 3].map(|node| connect(&cluster, node));
    admin.say("ACL SETUSER app on nopass ~* +@all");
    other.say("AUTH app x");
    for round in 1..10 {
        admin.say(&format!("CONFIG SET slowlog-max-len {round}"));
        assert_eq!(other.ask(command("CONFIG GET slowlog-max-len")).items[1].number(), Some(round));
        admin.say(if round % 2 == 0 { "ACL SETUSER app +get" } else { "ACL SETUSER app -get" });
        assert_eq!(other.ask(command("GET a")).is_error(), round % 2 == 1);
    }
    let sha = text(&mut admin, "SCRIPT LOAD return(7)");
    assert_eq!(other.say(&format!("EVALSHA {sha} 0")), ":7");
    other.say("SCRIPT FLUSH");
    assert_eq!(admin.say(&format!("SCRIPT EXISTS {sha}")), "*1 (:0)");
}

#[test]
#[ignore = "slow"]
fn invalidations_are_redirected_across_nodes_until_one_end_is_gone() {
    let (mut cluster, _subscribers) = start();
    let [mut reader, mut listener, mut writer] = [1, 2, 3].map(|node| connect(&cluster, node));
    let redirect = |reader: &mut Client, listener: &mut Client| {
        let target = id(listener);
        listener.say("SUBSCRIBE __redis__:invalidate");
        assert_eq!(reader.say(&format!("CLIENT TRACKING ON REDIRECT {target}")), "+OK");
        target
    };
    redirect(&mut reader, &mut listener);
    // More keys than the notifier handles without yielding.
    let keys: Vec<String> = (0..1_000).map(|number| format!("k{number}")).collect();
    reader.say(&format!("MGET {}", keys.join(" ")));
    writer.say(&format!("MSET {} 1", keys.join(" 1 ")));
    assert_eq!(listener.reply().items[2].items.len(), keys.len(), "one write gives one message");
    writer.say("FLUSHALL");
    assert!(listener.reply().items[2].is_null());

    drop(listener);
    eventually("the redirection is reported as broken", || {
        reader.say("GET a");
        writer.say("SET a 1");
        Some(reader.say("CLIENT TRACKINGINFO"))
            .filter(|it| !it.contains("broken_redirect"))
            .map_or(Ok(()), Err)
    });

    let mut listener = connect(&cluster, 2);
    let target = redirect(&mut reader, &mut listener);
    cluster.kill(1);
    wait_for_reply(&mut writer, &format!("CLIENT LIST ID {target}"), "$0");
}

#[test]
fn in_cluster_mode_each_node_reports_only_its_own_clients() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--cluster-mode", "yes"]);
    let mut subscribers = [1, 2, 3].map(|node| connect(&cluster, node));
    subscribers.iter_mut().for_each(|subscriber| _ = subscriber.say("SUBSCRIBE news"));
    let mut client = connect(&cluster, 1);
    // This write waits for the cluster version, so the nodes have found each other afterwards.
    assert_eq!(client.say("HSET hash field 1"), ":1");
    assert_eq!((client.say("PUBLISH news x"), client.say("ASKING")), (":1".into(), "+OK".into()));
    assert_eq!(text(&mut client, "CLIENT LIST TYPE PUBSUB").lines().count(), 1);
}
