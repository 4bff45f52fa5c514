//! Administration of a running cluster through the CLI.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::Duration,
};

use kvstore_testkit::{Cluster, HOST, eventually, run};

/// Runs a CLI subcommand against `node`. Returns the exit code and the combined stdout and stderr.
fn run_cli(cluster: &Cluster, node: usize, words: &[&str]) -> (i32, String) {
    let endpoint = format!("{HOST}:{}", cluster.resp[node - 1]);
    let output = run(&[words, &["--endpoints", &endpoint]].concat());
    let text = [&output.stdout[..], &output.stderr].concat();
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned())
}

/// Runs a subcommand that must succeed, and parses its JSON output.
fn json(cluster: &Cluster, node: usize, words: &[&str]) -> serde_json::Value {
    let (code, output) = run_cli(cluster, node, &[words, &["-o", "json"]].concat());
    assert_eq!(code, 0, "{words:?}: {output}");
    serde_json::from_str(&output).expect("the output is JSON")
}

#[test]
fn leadership_can_be_transferred_through_any_node() {
    let cluster = Cluster::start(3, &["--groups", "2", "--balance-leaders", "false"]);
    let leader = cluster.leader();
    let next = leader % 3 + 1;
    let last = next % 3 + 1;
    let moved = json(&cluster, last, &["leader", "transfer", &next.to_string()]);
    for (group, outcome) in moved.as_array().expect("a list").iter().enumerate() {
        assert_eq!(outcome["group"], group);
        assert_eq!((&outcome["ok"], &outcome["leader"]), (&true.into(), &next.into()), "{moved}");
    }
    assert_eq!(cluster.leader(), next);
    eventually("every node knows the leader", || {
        let (code, output) = run_cli(&cluster, leader, &["leader", "--group", "1"]);
        let expected = format!("GROUP  LEADER\n1      {next}\n");
        if (code, output.as_str()) == (0, expected.as_str()) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn group_leaders_are_balanced_across_nodes() {
    let cluster = Cluster::start(3, &["--groups", "6", "--lease-reads"]);
    eventually("each node leads two groups", || {
        let (code, output) = run_cli(&cluster, 1, &["leader", "-o", "json"]);
        let outcomes: Vec<serde_json::Value> = serde_json::from_str(&output).unwrap_or_default();
        let led = |node: u64| outcomes.iter().filter(|outcome| outcome["leader"] == node).count();
        if code == 0 && (1..=3).all(|node| led(node) == 2) { Ok(()) } else { Err(output) }
    });
    let load = Load::at(&cluster, 1);
    for node in [2, 3] {
        let mut client = cluster.connect(node);
        redis::cmd("SET").arg("seen").arg(node).exec(&mut client).expect("a write");
        let seen: usize = redis::cmd("GET").arg("seen").query(&mut cluster.connect(1)).expect("a read");
        assert_eq!(seen, node);
    }
    load.finish(&cluster, 3);
}

#[test]
fn a_priority_is_listed_moves_the_leader_and_is_named_as_the_reason() {
    let cluster = Cluster::start(3, &[]);
    let next = cluster.leader() % 3 + 1;
    let id = next.to_string();
    assert_eq!(json(&cluster, 1, &["member", "priority", &id, "7"])[0]["changed"], true);
    assert_eq!(json(&cluster, 1, &["member", "priority", &id, "7"])[0]["changed"], false);
    assert_eq!(json(&cluster, 1, &["member", "list"])[0]["priorities"][&id], 7);
    let (_, table) = run_cli(&cluster, 1, &["member", "list"]);
    assert!(table.lines().nth(next).is_some_and(|row| row.ends_with(" 7")), "{table}");
    eventually("the status explains the handover", || {
        let (_, output) = run_cli(&cluster, 1, &["status"]);
        if output.contains(&format!("because node {id} has a higher priority")) {
            Ok(())
        } else {
            Err(output)
        }
    });
    assert_eq!(cluster.leader(), next);
    assert_eq!(run_cli(&cluster, 1, &["member", "priority", "9", "1"]).0, 3);
    assert_eq!(run_cli(&cluster, 1, &["member", "priority", "1", "256"]).0, 2);
}

#[test]
fn an_impossible_transfer_reports_the_reason() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let down = leader % 3 + 1;
    cluster.kill(down);
    let (code, output) = run_cli(&cluster, leader, &["leader", "transfer", "9", "--timeout", "1s"]);
    assert_eq!(code, 3, "{output}");
    assert!(output.contains("node 9 is not a voter in the group"), "{output}");
    eventually("the leader notices that the node is down", || {
        let to = down.to_string();
        let (code, output) = run_cli(&cluster, leader, &["leader", "transfer", &to, "--timeout", "3s"]);
        if code == 1 && output.contains("is not responding to the leader") { Ok(()) } else { Err(output) }
    });
    let (code, output) = run_cli(&cluster, leader, &["leader", "--group", "7"]);
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("no such group"), "{output}");
    let (code, output) = run_cli(&cluster, leader, &["leader", "transfer", "nobody"]);
    assert_eq!(code, 2, "{output}");
}

/// The status of a node's only group.
fn group(cluster: &Cluster, node: usize) -> serde_json::Value {
    let status = cluster.status(node);
    status.map_or(serde_json::Value::Null, |status| status["groups"][0].clone())
}

/// Waits until `node` has this standing, is in sync, and has the same state as the leader.
fn wait_until_in_sync(cluster: &Cluster, node: usize, standing: &str) -> serde_json::Value {
    eventually(&format!("node {node} is in sync as {standing}"), || {
        let own = group(cluster, node);
        let leaders = group(cluster, cluster.leader());
        let same = ["applied", "digest"].iter().all(|field| own[field] == leaders[field]);
        let is_healthy = own["in_sync"] == true && own["standing"] == standing;
        if same && is_healthy { Ok(own) } else { Err((own, leaders)) }
    })
}

/// Waits until `node` has this standing, is in sync, and has applied what the leader had applied a moment
/// earlier. Under load, two nodes cannot be observed at the same slot.
fn wait_until_caught_up(cluster: &Cluster, node: usize, standing: &str) {
    eventually(&format!("node {node} keeps up as {standing}"), || {
        let leaders = group(cluster, cluster.leader())["applied"].as_u64();
        let own = group(cluster, node);
        let is_healthy = own["in_sync"] == true && own["standing"] == standing;
        if is_healthy && leaders.is_some() && own["applied"].as_u64() >= leaders {
            Ok(())
        } else {
            Err((own, leaders))
        }
    });
}

/// The voters according to `node`.
fn voters(cluster: &Cluster, node: usize) -> Vec<u64> {
    let listed = json(cluster, node, &["member", "list"]);
    let members = listed[0]["members"].as_array().expect("members").clone();
    let voters = members.iter().filter(|member| member["role"] == "voter");
    voters.map(|member| member["id"].as_u64().expect("an id")).collect()
}

/// A client that writes consecutive keys and records the errors.
struct Load {
    stop: Arc<AtomicBool>,
    writer: JoinHandle<(u64, Vec<String>)>,
}

impl Load {
    /// Starts writing through `node`.
    fn at(cluster: &Cluster, node: usize) -> Self {
        let mut client = cluster.connect(node);
        let address = (HOST.to_string(), cluster.resp[node - 1]);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let writer = std::thread::spawn(move || {
            let mut written = 0;
            let mut errors = Vec::new();
            while !stopped.load(Relaxed) || (written == 0 && errors.is_empty()) {
                let set = redis::cmd("SET").arg(format!("key-{written}")).arg(written).exec(&mut client);
                match set {
                    Ok(()) => written += 1,
                    // A removed node disconnects its clients.
                    Err(error) if error.is_connection_dropped() => {
                        client = redis::Client::open(address.clone()).unwrap().get_connection().unwrap();
                    }
                    Err(error) => {
                        errors.push(format!("{} {error}", error.code().unwrap_or_default()));
                        std::thread::sleep(Duration::from_millis(1));
                    }
                }
            }
            (written, errors)
        });
        Self { stop, writer }
    }

    /// Stops the client. Checks that `node` has every key and that no write had an unknown outcome.
    fn finish(self, cluster: &Cluster, node: usize) {
        self.stop.store(true, Relaxed);
        let (written, errors) = self.writer.join().expect("the writer does not panic");
        assert!(written > 0);
        for error in &errors {
            assert!(["LOADING", "BUSY"].iter().any(|code| error.starts_with(code)), "{error}");
        }
        let mut client = cluster.connect(node);
        let mut reads = redis::pipe();
        (0..written).for_each(|key| _ = reads.cmd("GET").arg(format!("key-{key}")));
        let values: Vec<Option<u64>> = reads.query(&mut client).expect("the values");
        assert_eq!(values, (0..written).map(Some).collect::<Vec<_>>());
        println!("{written} writes, {} refused", errors.len());
    }
}

#[test]
fn a_node_joins_votes_and_leaves_under_load() {
    let mut cluster = Cluster::start(3, &[]);
    let load = Load::at(&cluster, 1);
    let four = cluster.join_node();
    wait_until_caught_up(&cluster, four, "learner");
    assert_eq!(voters(&cluster, 2), [1, 2, 3]);

    let (code, output) = run_cli(&cluster, 3, &["member", "promote", "4", "--wait"]);
    assert_eq!(code, 0, "{output}");
    assert_eq!(voters(&cluster, four), [1, 2, 3, 4]);
    let again = json(&cluster, 2, &["member", "promote", "4"]);
    assert_eq!((&again[0]["ok"], &again[0]["changed"]), (&true.into(), &false.into()));
    let (code, output) = run_cli(&cluster, 1, &["leader", "transfer", "4"]);
    assert_eq!(code, 0, "{output}");
    let (code, output) = run_cli(&cluster, 2, &["member", "demote", "4"]);
    assert_eq!(code, 0, "{output}");
    assert_eq!(voters(&cluster, 1), [1, 2, 3]);
    let (code, output) = run_cli(&cluster, 2, &["member", "promote", "4", "--wait"]);
    assert_eq!(code, 0, "{output}");
    let (code, output) = run_cli(&cluster, 3, &["member", "remove", "4"]);
    assert_eq!(code, 0, "{output}");
    assert_eq!(voters(&cluster, 1), [1, 2, 3]);
    eventually("the node knows that it was removed", || {
        let group = group(&cluster, four);
        if group["standing"] == "removed" { Ok(()) } else { Err(group) }
    });
    load.finish(&cluster, 2);

    let (code, output) = run_cli(&cluster, 1, &["member", "promote", "9"]);
    assert_eq!(code, 3, "{output}");
    assert!(output.contains("node 9 is not a member"), "{output}");
}

/// Clients keep writing to the nodes being replaced until those are shut down.
#[test]
fn no_write_has_an_unknown_outcome_while_three_nodes_are_replaced() {
    let mut cluster = Cluster::start(3, &["--groups", "3"]);
    let mut loads: VecDeque<[Load; 2]> =
        (1..=3).map(|node| [Load::at(&cluster, node), Load::at(&cluster, node)]).collect();
    for old in 1..=3 {
        let new = cluster.join_node();
        let member = format!("{new}={}", cluster.peer(new));
        let (code, output) = run_cli(&cluster, old + 1, &["member", "replace", &old.to_string(), &member]);
        assert_eq!(code, 0, "{output}");
        for load in loads.pop_front().expect("two clients at each node") {
            load.finish(&cluster, new);
        }
        assert!(cluster.terminate(old).success());
        // Clients started after the last replacement would have no time to write.
        if old < 3 {
            loads.push_back([Load::at(&cluster, new), Load::at(&cluster, new)]);
        }
    }
    assert_eq!(voters(&cluster, 4), [4, 5, 6]);
    for load in loads.iter().flatten() {
        load.stop.store(true, Relaxed);
    }
    for load in loads.into_iter().flatten() {
        load.finish(&cluster, 4);
    }
}

#[test]
fn a_joining_node_resumes_after_a_restart() {
    let mut cluster = Cluster::start(3, &[]);
    // The remaining node can report the cluster ID, but cannot add a member without a majority.
    cluster.kill(2);
    cluster.kill(3);
    let four = cluster.join_node();
    eventually("the node waits to be added", || {
        let log = cluster.log(four);
        if log.contains("not been added to the cluster yet") { Ok(()) } else { Err(log) }
    });
    cluster.kill(four);
    cluster.start_node(2);
    cluster.start_node(four);
    wait_until_in_sync(&cluster, four, "learner");
}

#[test]
fn a_joining_node_does_not_join_a_different_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kill(2);
    cluster.kill(3);
    let four = cluster.join_node();
    eventually("the node waits to be added", || {
        let log = cluster.log(four);
        if log.contains("not been added to the cluster yet") { Ok(()) } else { Err(log) }
    });
    cluster.kill(four);
    let other = Cluster::start(1, &["--cluster-id", "other"]);
    cluster.flags = vec!["--join".into(), other.peer(1)];
    cluster.start_node(four);
    eventually("the node detects the wrong cluster", || {
        let log = cluster.log(four);
        if log.contains("belongs to cluster") { Ok(()) } else { Err(log) }
    });
    let listed = json(&other, 1, &["member", "list"]);
    let members = listed[0]["members"].as_array().expect("members");
    assert_eq!(members.len(), 1, "{listed}");

    // A direct enrollment request gets the same error.
    let mut client = other.connect(1);
    let enrol = redis::cmd("KV.MEMBER").arg(&["ENROL", "4", &cluster.peer(four), "1"]).exec(&mut client);
    assert!(enrol.unwrap_err().to_string().contains("this node belongs to cluster"));
}

#[test]
fn a_removed_node_does_not_rejoin_automatically() {
    let mut cluster = Cluster::start(3, &[]);
    let four = cluster.join_node();
    wait_until_in_sync(&cluster, four, "learner");
    let (code, output) = run_cli(&cluster, 1, &["member", "remove", "4"]);
    assert_eq!(code, 0, "{output}");
    cluster.kill(four);
    std::fs::remove_dir_all(cluster.data_dir(four)).expect("the directory is removed");
    cluster.start_node(four);
    eventually("the node learns that it was removed", || {
        let log = cluster.log(four);
        if log.contains("node 4 was removed") { Ok(()) } else { Err(log) }
    });
    let listed = json(&cluster, 1, &["member", "list"]);
    let members = listed[0]["members"].as_array().expect("members");
    assert_eq!(members.len(), 3, "{listed}");

    let member = format!("4={}", cluster.peer(four));
    let (code, output) = run_cli(&cluster, 2, &["member", "add", &member]);
    assert_eq!(code, 0, "{output}");
    wait_until_in_sync(&cluster, four, "learner");
}

#[test]
fn a_change_that_would_lose_the_quorum_is_rejected_unless_forced() {
    let mut cluster = Cluster::start(3, &[]);
    let down = cluster.leader() % 3 + 1;
    let here = cluster.leader();
    let other = 6 - down - cluster.leader();
    cluster.kill(down);
    // Removing a live node would leave one live and one dead voter.
    eventually("the leader notices that the node is down", || {
        let listed = json(&cluster, here, &["member", "list"]);
        let members = listed[0]["members"].as_array().expect("members");
        let missed = members.iter().any(|member| member["id"] == down && member["alive"] == false);
        if missed { Ok(()) } else { Err(listed) }
    });
    let (code, refused) = run_cli(&cluster, here, &["member", "remove", &other.to_string()]);
    assert_eq!(code, 1, "{refused}");
    assert!(refused.contains(&format!("node {down}")) && refused.contains("force"), "{refused}");
    assert_eq!(voters(&cluster, other), [1, 2, 3]);
    let (code, output) = run_cli(&cluster, other, &["member", "remove", &down.to_string()]);
    assert_eq!(code, 0, "{output}");
    assert!(!voters(&cluster, here).contains(&(down as u64)));
}

#[test]
fn a_node_that_lost_its_disk_rejoins_automatically() {
    let mut cluster = Cluster::start(3, &[]);
    let load = Load::at(&cluster, cluster.leader());
    let lost = cluster.leader() % 3 + 1;
    wait_until_caught_up(&cluster, lost, "voter");
    cluster.kill(lost);
    std::fs::remove_dir_all(cluster.data_dir(lost)).expect("the directory is removed");
    cluster.start_node(lost);
    eventually("the node is admitted again", || {
        let group = group(&cluster, lost);
        if group["standing"] == "voter" && group["in_sync"] == true { Ok(()) } else { Err(group) }
    });
    load.finish(&cluster, lost);
    wait_until_in_sync(&cluster, lost, "voter");
}

#[test]
fn a_node_behind_the_trimmed_log_catches_up_from_a_snapshot() {
    let flags = ["--snapshot-entries", "200", "--snapshot-tail", "20"];
    let mut cluster = Cluster::start(3, &flags);
    let away = cluster.leader() % 3 + 1;
    let missed = group(&cluster, away)["chosen"].as_u64().expect("a slot");
    cluster.kill(away);
    let load = Load::at(&cluster, cluster.leader());
    eventually("the log is trimmed past the node's last slot", || {
        let group = group(&cluster, cluster.leader());
        if group["first_slot"].as_u64() > Some(missed + 100) { Ok(()) } else { Err(group) }
    });
    cluster.start_node(away);
    eventually("the node has a snapshot", || {
        let group = group(&cluster, away);
        if group["applied"].as_u64() > Some(missed + 100) { Ok(()) } else { Err(group) }
    });
    load.finish(&cluster, away);
    wait_until_in_sync(&cluster, away, "voter");

    let saved = json(&cluster, away, &["snapshot", "save"]);
    let upto = saved[0]["groups"][0]["snapshot"].as_u64();
    assert!(upto.is_some() && upto == group(&cluster, away)["snapshot"].as_u64(), "{saved}");
}

#[test]
fn a_node_reconnects_after_its_address_is_updated() {
    let mut cluster = Cluster::start(3, &[]);
    let moved = cluster.leader() % 3 + 1;
    cluster.terminate(moved);
    cluster.peers[moved - 1] = kvstore_testkit::free_ports(1)[0];
    let address = cluster.peer(moved);
    cluster.flags = vec!["--peer".into(), address.clone()];
    cluster.start_node(moved);
    let member = format!("{moved}={address}");
    let (code, output) = run_cli(&cluster, cluster.leader(), &["member", "update", &member]);
    assert_eq!(code, 0, "{output}");
    wait_until_in_sync(&cluster, moved, "voter");
}

#[test]
fn a_removed_node_learns_of_its_removal_after_all_members_restart() {
    let mut cluster = Cluster::start(3, &[]);
    let four = cluster.join_node();
    wait_until_in_sync(&cluster, four, "learner");
    cluster.kill(four);
    let (code, output) = run_cli(&cluster, 1, &["member", "remove", "4"]);
    assert_eq!(code, 0, "{output}");
    for node in 1..=3 {
        cluster.terminate(node);
        cluster.start_node(node);
    }
    cluster.leader();
    cluster.start_node(four);
    eventually("the node knows that it was removed", || {
        let group = group(&cluster, four);
        if group["standing"] == "removed" { Ok(()) } else { Err(group) }
    });
    eventually("its clients are sent elsewhere", || {
        let error = redis::cmd("GET").arg("key").exec(&mut cluster.connect(four)).unwrap_err();
        if error.to_string().contains("removed from the cluster") { Ok(()) } else { Err(error) }
    });
}

#[test]
fn a_node_reconnects_after_all_others_have_changed_address() {
    let mut cluster = Cluster::start(3, &["--cluster-id", "moving"]);
    cluster.kill(3);
    for node in [1, 2] {
        cluster.terminate(node);
    }
    // Both restart at new addresses, which are then recorded in the membership.
    let ports = kvstore_testkit::free_ports(2);
    for (node, port) in [(1, ports[0]), (2, ports[1])] {
        cluster.peers[node - 1] = port;
    }
    let flags = cluster.flags.clone();
    for (node, other) in [(1, 2), (2, 1)] {
        cluster.flags = flags.clone();
        cluster.flags.extend(["--peer".into(), cluster.peer(node)]);
        cluster.flags.extend(["--join".into(), cluster.peer(other)]);
        cluster.start_node(node);
    }
    cluster.flags = flags;
    for node in [1, 2] {
        let member = format!("{node}={}", cluster.peer(node));
        let (code, output) = run_cli(&cluster, cluster.leader(), &["member", "update", &member]);
        assert_eq!(code, 0, "{output}");
    }
    cluster.flags.extend(["--join".into(), cluster.peer(1)]);
    cluster.start_node(3);
    wait_until_in_sync(&cluster, 3, "voter");
}

#[test]
fn writes_continue_after_a_client_shuts_down_the_leader() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let other = leader % 3 + 1;
    let mut client = cluster.connect(leader);
    for (words, refusal) in [(["ABORT"], "No shutdown in progress"), (["LATER"], "syntax error")] {
        let refused = redis::cmd("SHUTDOWN").arg(&words).exec(&mut client);
        assert!(refused.unwrap_err().to_string().contains(refusal));
    }
    let stopped = redis::cmd("SHUTDOWN").arg("NOSAVE").exec(&mut client);
    assert!(stopped.is_err(), "the connection is closed without a reply");
    assert!(cluster.ends_well(leader));
    assert!(cluster.log(leader).contains("a client sent SHUTDOWN"));
    let mut client = cluster.connect(other);
    redis::cmd("SET").arg("a").arg(1).exec(&mut client).expect("a write");
    // The leader shut down gracefully, so its successor did not have to wait for an election timeout.
    assert!(cluster.log(leader).contains("node stopped"));
}

#[test]
fn a_disabled_shutdown_command_names_the_flag_that_enables_it() {
    let cluster = Cluster::start(1, &["--shutdown-command", "no"]);
    let refused = redis::cmd("SHUTDOWN").exec(&mut cluster.connect(1)).unwrap_err();
    assert!(refused.to_string().contains("--shutdown-command"), "{refused}");
    cluster.wait_until_it_reads(1);
}
