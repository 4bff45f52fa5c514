//! The password that a node is started with, and that of the default user.

use std::{fs, path::Path};

use kvstore_testkit::{
    Cluster, HOST, eventually, http, run,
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
        if node == 1 {
            // It is ready only once the others have connected to it.
            eventually("node 1 is ready", || match http::get(cluster.http[0], "/readyz") {
                Ok(response) if response.status == 200 => Ok(()),
                _ => Err(cluster.log(1)),
            });
            for (other, line) in [(1, "ACL SETUSER default <first"), (3, "ACL SETUSER default <second")] {
                let reply = execute(&cluster, other, "second", "INCR n").say(line);
                assert!(reply.contains("the nodes have different passwords"), "{line}: {reply}");
            }
        }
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
fn no_command_takes_the_password_of_the_nodes_from_the_default_user() {
    let mut cluster = Cluster::new(1, &[]);
    give(&mut cluster, "first");
    cluster.start_node(1);
    let mut client = execute(&cluster, 1, "first", "CONFIG SET requirepass first");
    for line in [
        "CONFIG SET requirepass second",
        "CONFIG SET timeout 77 requirepass second",
        "ACL SETUSER default resetpass >second",
        "ACL SETUSER default >second <first",
        "ACL SETUSER default reset",
    ] {
        assert!(client.say(line).contains("put the new one into --password-file"), "{line}");
    }
    assert!(!client.say("CONFIG GET timeout").contains("77"));
    assert!(is_rejected(&cluster, 1, "second"));
    execute(&cluster, 1, "first", "ACL SETUSER default reset on >first >second");
}

#[test]
fn a_node_without_a_record_does_not_bring_back_a_password() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(Client::of_node(cluster.resp[0]).say("CONFIG SET requirepass second"), "+OK");
    assert!(cluster.terminate(1).success());
    for name in ["last-start", "peer-keys"] {
        fs::remove_file(cluster.data_dir(1).join(name)).unwrap();
    }
    give(&mut cluster, "first");
    cluster.start_node(1);
    let mut client = execute(&cluster, 1, "second", "INCR n");
    wait_for_alarm(&mut client, true);
    assert!(is_rejected(&cluster, 1, "first"));
    assert_eq!(client.say("ACL SETUSER default off"), "+OK");
    wait_for_alarm(&mut client, false);
}

#[test]
fn a_disabled_default_user_stays_so_while_the_password_changes_and_a_node_joins() {
    let mut cluster = Cluster::new(1, &[]);
    give(&mut cluster, "first");
    cluster.start_node(1);
    execute(&cluster, 1, "first", "ACL SETUSER admin on >admin ~* +@all");
    execute(&cluster, 1, "first", "ACL SETUSER default off");
    give(&mut cluster, "second");
    restart(&mut cluster, 1);
    let line = "the default user now has this node's new password";
    eventually(line, || cluster.log(1).contains(line).then_some(()).ok_or_else(|| cluster.log(1)));
    assert!(is_rejected(&cluster, 1, "second"));

    let added = cluster.join_node();
    eventually("the new node serves", || {
        cluster.connect(added);
        let mut admin = Client::of_node(cluster.resp[added - 1]);
        let replies = [admin.say("AUTH admin admin"), admin.say("SET a b")];
        if replies == ["+OK"; 2] { Ok(()) } else { Err(replies) }
    });
    assert!(!cluster.log(1).contains("stale_password"));
}

#[test]
fn the_files_of_a_node_let_an_operator_back_in() {
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::of_node(cluster.resp[0]);
    assert_eq!([client.say("SET a b"), client.say("ACL SETUSER default off")], ["+OK"; 2]);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    let unlock = |directory: &Path| {
        run(&["unlock", "admin", "--data-dir", directory.to_str().unwrap(), "--endpoints", &endpoint])
    };
    let other = Cluster::start(1, &[]);
    for directory in [cluster.directory.path(), &other.data_dir(1)] {
        assert!(!unlock(directory).status.success());
    }

    let unlocked = eventually("unlock", || {
        let output = unlock(&cluster.data_dir(1));
        if output.status.success() { Ok(output.stdout) } else { Err(output) }
    });
    let mut admin = Client::of_node(cluster.resp[0]);
    assert!(admin.say("GET a").starts_with("-NOAUTH"));
    assert_eq!(admin.say(&format!("AUTH admin {}", str::from_utf8(&unlocked).unwrap().trim())), "+OK");
    assert_eq!(admin.say("GET a"), r#"$1 "b""#);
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
        if rules.starts_with("off") {
            eventually("default is off", || is_rejected(&restored, 1, "given").then_some(()).ok_or(()));
            eventually("default is on", || {
                let mut ann = Client::of_node(restored.resp[0]);
                let replies = [ann.say("AUTH ann any"), ann.say("ACL SETUSER default on")];
                if replies == ["+OK"; 2] { Ok(()) } else { Err(replies) }
            });
        }
        for node in 1..=3 {
            assert_eq!(execute(&restored, node, "given", "INCR n").say("GET card"), r#"$4 "4111""#);
            assert!(Client::of_node(restored.resp[node - 1]).say("GET card").starts_with("-NOAUTH"));
            assert!(Client::of_node(restored.resp[node - 1]).say("AUTH lost").starts_with("-WRONGPASS"));
        }
    }
}
