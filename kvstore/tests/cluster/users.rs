//! Permissions end when they are revoked, also on a node that misses the change.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
};

use kvstore_testkit::{
    Cluster, HOST, TIMEOUT, eventually, signal,
    wire::{Client, command},
};

use crate::own_files::move_to_a_copy;

/// A connection that the node may close at any time.
struct Raw(TcpStream);

impl Raw {
    /// Sends the commands in `setup`, which are separated by commas, and reads as many lines as there are.
    fn open(cluster: &Cluster, node: usize, setup: &str) -> Self {
        let mut raw = Self(TcpStream::connect((HOST.ip(), cluster.resp[node - 1])).unwrap());
        raw.0.set_read_timeout(Some(TIMEOUT)).unwrap();
        raw.send(setup);
        let mut replies = Vec::new();
        while replies.split(|byte| *byte == b'\n').count() <= setup.split(',').count() {
            let mut byte = [0];
            raw.0.read_exact(&mut byte).unwrap();
            replies.extend(byte);
        }
        assert!(!replies.contains(&b'-'), "{setup}: {}", replies.escape_ascii());
        raw
    }

    fn send(&mut self, lines: &str) {
        let _ = self.0.write_all(format!("{}\r\n", lines.replace(',', "\r\n")).as_bytes());
    }

    /// Everything that the node sends until it closes the connection.
    fn rest(mut self) -> String {
        let mut bytes = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut bytes) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "after {}", bytes.escape_ascii());
        }
        String::from_utf8_lossy(&bytes).into()
    }
}

fn succeed(client: &mut Client, line: &str) {
    eventually(line, || Some(client.say(line)).filter(|reply| !reply.starts_with('-')).ok_or(()));
}

#[test]
fn a_stalled_node_gives_revoked_permissions_no_later_value_and_no_write() {
    let cluster = Cluster::start(3, &["--groups", "3", "--lease-reads", "--storage", "memory"]);
    let stalled = cluster.leader() % 3 + 1;
    let mut admin = Client::of_node(cluster.resp[stalled % 3]);
    succeed(&mut admin, "CONFIG SET notify-keyspace-events KA");
    for revocation in ["ACL DELUSER ann", "ACL SETUSER ann resetkeys resetchannels -monitor"] {
        succeed(&mut admin, "ACL SETUSER ann on >secret ~* &* +@all");
        succeed(&mut admin, "FLUSHALL");
        let open = |setup: &str| Raw::open(&cluster, stalled, &format!("AUTH ann secret{setup}"));
        let mut commands = [
            (open(""), "GET a,GET b,GET c,QUIT"),
            (open(",KV.CONSISTENCY BOUNDED 3600000,EXISTS a"), "GET a,GET a,QUIT"),
            (open(",MULTI,GET a"), "EXEC,QUIT"),
            (open(""), "EVAL_RO \"return redis.call('GET'\\x2c'a')\" 0,QUIT"),
            (open(""), "SET intruded 1,QUIT"),
            (open(""), "KV.BACKUP RESCUE,KV.BACKUP NEXT,QUIT"),
            (open(""), "AUTH ann secret,GET a,QUIT"),
            (open(",PSUBSCRIBE *"), "PUNSUBSCRIBE,QUIT"),
        ];
        let mut blocked = open("");
        blocked.send("BLPOP list 0,QUIT");
        let listeners = [open(",PSUBSCRIBE *"), open(",MONITOR")];
        eventually("blocking", || {
            admin
                .ask(command("CLIENT LIST"))
                .text
                .windows(7)
                .any(|it| it == b"flags=b")
                .then_some(())
                .ok_or(())
        });

        signal(cluster.pid(stalled), "-STOP");
        succeed(&mut admin, revocation);
        for line in [
            "SET a later",
            "SET b later",
            "SET c later",
            "SET later 1",
            "RPUSH list later",
            "PUBLISH news later",
        ] {
            succeed(&mut admin, line);
        }
        commands.iter_mut().for_each(|(client, lines)| client.send(lines));
        signal(cluster.pid(stalled), "-CONT");

        let clients = commands.into_iter().map(|(client, _)| client).chain(listeners).chain([blocked]);
        for (index, rest) in clients.map(Raw::rest).enumerate() {
            assert!(!rest.contains("later"), "client {index} after {revocation}: {rest}");
        }
        assert_eq!(["EXISTS intruded", "EXISTS list"].map(|line| admin.say(line)), [":0", ":1"]);
    }
}

#[test]
fn a_stalled_node_gives_no_access_to_a_replaced_password_or_to_none() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let stalled = cluster.leader() % 3 + 1;
    let mut admin = Client::of_node(cluster.resp[stalled % 3]);
    for (password, login) in [("first", "PING"), ("second", "AUTH first")] {
        signal(cluster.pid(stalled), "-STOP");
        succeed(&mut admin, &format!("CONFIG SET requirepass {password}"));
        succeed(&mut admin, "SET a later");
        let mut client = Raw(TcpStream::connect((HOST.ip(), cluster.resp[stalled - 1])).unwrap());
        client.send(&format!("{login},GET a,ACL SETUSER default nopass,QUIT"));
        signal(cluster.pid(stalled), "-CONT");
        let rest = client.rest();
        assert!(!rest.contains("later") && rest.contains("NOAUTH"), "{rest}");
    }
}

#[test]
fn a_node_that_applies_nothing_any_more_learns_of_a_revocation_from_its_peers() {
    let cluster = Cluster::start(3, &["--scrub-interval", "1s"]);
    let mut admin = Client::of_node(cluster.resp[0]);
    succeed(&mut admin, "ACL SETUSER ann on >secret ~* +@all");
    fs::rename(cluster.data_dir(3), cluster.directory.path().join("aside")).unwrap();
    wait_for_condition(&mut Client::of_node(cluster.resp[2]), "files_lost");
    succeed(&mut admin, "ACL DELUSER ann");
    let mut client = Raw(TcpStream::connect((HOST.ip(), cluster.resp[2])).unwrap());
    client.send("AUTH ann secret");
    client.send("KV.BACKUP RESCUE,QUIT");
    let rest = client.rest();
    assert!(rest.starts_with("-WRONGPASS") || rest.contains("-NOAUTH"), "{rest}");
}

fn wait_for_condition(client: &mut Client, condition: &str) {
    eventually(condition, || {
        let status = client.ask(command("KV.STATUS"));
        let status = String::from_utf8_lossy(&status.text).into_owned();
        if status.contains(&format!("\"{condition}\"")) { Ok(()) } else { Err(status) }
    });
}

/// Disputed and outvoted replicas load their users in the same way, but only a fault of the memory produces them.
#[test]
fn an_operator_logs_in_on_a_node_whose_first_group_refuses_clients() {
    let mut cluster = Cluster::start(3, &["--quorum-loss-timeout", "0"]);
    succeed(&mut Client::of_node(cluster.resp[0]), "CONFIG SET requirepass secret");
    // At once, so that no lazy write of the commit index covers the change.
    (1..=3).for_each(|node| cluster.kill(node));
    move_to_a_copy(&cluster.data_dir(1));
    cluster.start_node(1);
    cluster.connect(1);

    let mut operator = eventually("a login that is not only for the status", || {
        let mut client = Client::of_node(cluster.resp[0]);
        // A login that fails with `-LOADING` closes the connection.
        for (line, expected) in [("AUTH secret", "+OK"), ("ACL WHOAMI", r#"$7 "default""#)] {
            let reply = client.say(line);
            if reply != expected {
                return Err(reply);
            }
        }
        Ok(client)
    });
    wait_for_condition(&mut operator, "copied");
    assert!(!operator.say("KV.BACKUP RESCUE").starts_with('-'));
    let mut stranger = Client::of_node(cluster.resp[0]);
    let reply = stranger.say("KV.BACKUP RESCUE");
    assert!(reply.starts_with("-NOAUTH"), "{reply}");
}
