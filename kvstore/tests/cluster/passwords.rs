//! The password that a node is started with, and that of the default user.

use std::fs;

use kvstore_testkit::{
    Cluster, HOST, eventually, run,
    wire::{Client, command},
};

/// Makes the later starts use this password.
fn give(cluster: &mut Cluster, password: &str) {
    let file = cluster.directory.path().join(format!("password-{password}")).display().to_string();
    fs::write(&file, password).unwrap();
    cluster.flags = vec!["--password-file".into(), file];
}

fn restart(cluster: &mut Cluster, node: usize) {
    assert!(cluster.terminate(node).success());
    cluster.start_node(node);
}

fn try_login(cluster: &Cluster, node: usize, password: &str) -> Result<Client, String> {
    cluster.connect(node);
    let mut client = Client::of_node(cluster.resp[node - 1]);
    let reply = client.say(&format!("AUTH default {password}"));
    if reply == "+OK" { Ok(client) } else { Err(reply) }
}

/// Logs in, and executes `line` without an error.
fn execute(cluster: &Cluster, node: usize, password: &str, line: &str) -> Client {
    eventually(line, || {
        let mut client = try_login(cluster, node, password)?;
        let reply = client.say(line);
        if reply.starts_with('-') { Err(reply) } else { Ok(client) }
    })
}

fn is_rejected(cluster: &Cluster, node: usize, password: &str) -> bool {
    try_login(cluster, node, password).is_err_and(|reply| reply.starts_with("-WRONGPASS"))
}

fn wait_for_alarm(client: &mut Client, is_expected: bool) {
    eventually("the alarm", || {
        let status = String::from_utf8(client.ask(command("KV.STATUS")).text).unwrap();
        if status.contains("stale_password") == is_expected { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_password_is_added_and_then_changed_one_node_at_a_time() {
    let mut cluster = Cluster::start(3, &[]);
    assert_eq!(Client::of_node(cluster.resp[0]).say("ACL SETUSER monitor on >other +info"), "+OK");
    give(&mut cluster, "first");
    for node in 1..=3 {
        restart(&mut cluster, node);
        let mut client = execute(&cluster, node, "first", "INCR n");
        assert!(client.say("ACL SETUSER default nopass").contains("started with a password"));
        assert!(Client::of_node(cluster.resp[node - 1]).say("GET n").starts_with("-NOAUTH"));
    }
    execute(&cluster, 1, "first", "ACL SETUSER default >lost");
    give(&mut cluster, "second");
    for node in 1..=3 {
        execute(&cluster, node % 3 + 1, "first", "INCR n");
        restart(&mut cluster, node);
        (1..=3).for_each(|other| _ = execute(&cluster, other, "second", "INCR n"));
    }
    for node in 1..=3 {
        eventually("the old password ends", || {
            is_rejected(&cluster, node, "first").then_some(()).ok_or(node)
        });
        assert!(is_rejected(&cluster, node, "lost"));
        wait_for_alarm(&mut execute(&cluster, node, "second", "GET n"), false);
    }
}

#[test]
fn only_a_changed_file_gives_the_default_user_its_password() {
    let mut cluster = Cluster::new(1, &[]);
    give(&mut cluster, "first");
    cluster.start_node(1);
    execute(&cluster, 1, "first", "CONFIG SET requirepass second");
    let record = cluster.data_dir(1).join("last-password");
    // Release 0.2.6 has no such file.
    for is_upgrade in [false, true] {
        eventually("the record", || fs::metadata(&record));
        if is_upgrade {
            fs::remove_file(&record).unwrap();
        }
        restart(&mut cluster, 1);
        wait_for_alarm(&mut execute(&cluster, 1, "second", "INCR n"), true);
        assert!(is_rejected(&cluster, 1, "first"));
    }

    eventually("the record", || fs::metadata(&record));
    execute(&cluster, 1, "second", "ACL SETUSER default reset");
    give(&mut cluster, "third");
    restart(&mut cluster, 1);
    let mut operator = execute(&cluster, 1, "third", "ACL SETUSER default ~* &* +@all");
    assert_eq!(operator.say("GET n"), r#"$1 "2""#);
    wait_for_alarm(&mut operator, false);
}

#[test]
fn hold_level_keeps_the_peer_port_open_after_an_upgrade_from_0_2_6() {
    let mut cluster = Cluster::new(1, &[]);
    give(&mut cluster, "secret");
    cluster.start_node(1);
    execute(&cluster, 1, "secret", "INCR n");
    assert!(cluster.terminate(1).success());
    // Release 0.2.6 has no such file.
    fs::remove_file(cluster.data_dir(1).join("peer-keys")).unwrap();

    cluster.flags.push("--hold-level".into());
    cluster.start_node(1);
    let logs = |cluster: &Cluster, text: &str| {
        eventually(text, || cluster.log(1).contains(text).then_some(()).ok_or_else(|| cluster.log(1)));
    };
    logs(&cluster, "does not require the password yet, because this node holds a rollback open");
    cluster.flags.pop();
    restart(&mut cluster, 1);
    logs(&cluster, "the peer port no longer accepts callers without the password");
}

#[test]
fn a_restore_gives_the_default_user_the_password_of_the_new_cluster() {
    for rules in ["nopass", "off >lost", ">lost"] {
        let old = Cluster::start(1, &[]);
        let mut admin = Client::of_node(old.resp[0]);
        for line in
            ["SET card 4111", "ACL SETUSER ann on nopass ~* +@all", &format!("ACL SETUSER default {rules}")]
        {
            assert_eq!(admin.say(line), "+OK");
        }
        let backup = old.directory.path().join("backup").display().to_string();
        let endpoint = format!("redis://ann:any@{HOST}:{}", old.resp[0]);
        assert!(run(&["backup", "save", &backup, "--endpoints", &endpoint]).status.success());

        let mut restored = Cluster::new(3, &[]);
        give(&mut restored, "given");
        restored.flags.extend(["--restore".into(), backup]);
        (1..=3).for_each(|node| restored.start_node(node));
        for node in 1..=3 {
            assert_eq!(execute(&restored, node, "given", "INCR n").say("GET card"), r#"$4 "4111""#);
            assert!(Client::of_node(restored.resp[node - 1]).say("GET card").starts_with("-NOAUTH"));
            assert!(Client::of_node(restored.resp[node - 1]).say("AUTH lost").starts_with("-WRONGPASS"));
        }
    }
}
