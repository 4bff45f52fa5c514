//! The password on the peer port of real processes: adding it, changing it, and upgrading with it.

use std::{fs, path::Path, time::Duration};

use paxos::{ClusterId, service::Handle};
use paxos_server::GROUP;
use paxos_transports::client::{self, ClientConfig};

use crate::{
    coordinator::Coordinator,
    last_release::released,
    processes::{Cluster, eventually},
    watches::put,
};

const OPEN: &str = "the peer port does not require the password yet";

/// The flag for `password`, which is also the name of its file. Empty for no password.
fn login(cluster: &Cluster, password: &str) -> String {
    if password.is_empty() {
        return String::new();
    }
    // A node that is starting may read the file, and must not find it truncated.
    if !cluster.path(password).exists() {
        fs::write(cluster.path(password), password).unwrap();
    }
    format!("--password-file {password}")
}

fn status(cluster: &Cluster, node: usize, password: &str) -> serde_json::Value {
    let line = format!("status -o json --endpoints {} {}", cluster.http(node), login(cluster, password));
    serde_json::from_slice(&cluster.command(&line).output().unwrap().stdout).unwrap_or_default()
}

#[track_caller]
fn wait_for(cluster: &Cluster, node: usize, password: &str, text: &str) {
    eventually(text, || status(cluster, node, password).to_string());
}

/// Waits until the node is ready, which takes a direct link to each peer that runs.
#[track_caller]
fn restart(cluster: &mut Cluster, node: usize, password: &str, flags: &str) {
    cluster.kill(node);
    cluster.start(node, &format!("{} {flags}", login(cluster, password)));
    wait_until_ready(cluster, node);
}

#[track_caller]
fn wait_until_ready(cluster: &Cluster, node: usize) {
    let port = cluster.http(node).rsplit_once(':').unwrap().1.parse().unwrap();
    eventually("Ok(200)", || format!("{:?}", paxos_testkit::http::get(port, "/readyz").map(|it| it.status)));
}

fn bootstrap(cluster: &mut Cluster, password: &str) {
    let flags = format!("{} {}", cluster.members(), login(cluster, password));
    (1..=3).for_each(|node| cluster.start(node, &flags));
    (1..=3).for_each(|node| wait_until_ready(cluster, node));
}

#[track_caller]
fn wait_until_closed(cluster: &Cluster, password: &str) {
    for node in 1..=3 {
        paxos_testkit::eventually("the node accepts only its password", || {
            let keys = fs::read_to_string(cluster.path(&format!("{node}/peer-keys"))).unwrap_or_default();
            let status = status(cluster, node, password);
            let is_closed = keys.trim().lines().count() == 1 && !status.to_string().contains("peer port");
            if is_closed && !status.is_null() { Ok(()) } else { Err(status) }
        });
    }
}

fn config(cluster: &Cluster, password: &str) -> ClientConfig {
    let config =
        ClientConfig::new(ClusterId::from_name("coordinator"), GROUP, (1..=3).map(|it| cluster.peer(it)));
    if password.is_empty() { config } else { config.with_password(password) }
}

async fn connect(cluster: &Cluster, password: &str) -> Handle<Coordinator> {
    client::connect(config(cluster, password)).await.unwrap()
}

async fn is_refused(cluster: &Cluster, password: &str) -> bool {
    let mut config = config(cluster, password);
    config.options.deadline = Duration::from_secs(1);
    client::connect::<Coordinator>(config).await.is_err()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_password_is_added_and_changed_one_node_at_a_time() {
    let mut cluster = Cluster::new("coordinator");
    bootstrap(&mut cluster, "");
    for (old, new, alarm) in [("", "first", OPEN), ("first", "second", "still accepts an earlier password")] {
        let unchanged = connect(&cluster, old).await;
        for node in 1..=2 {
            restart(&mut cluster, node, new, "");
            wait_for(&cluster, node, new, alarm);
            put(&unchanged, "key", 0).await;
        }
        // Only the nodes with the new password are left, and one of them restarts again.
        cluster.kill(3);
        restart(&mut cluster, 1, new, "");
        put(&connect(&cluster, new).await, "key", 0).await;
        wait_for(&cluster, 1, new, "because node 3 is unreachable");

        restart(&mut cluster, 3, new, "");
        wait_until_closed(&cluster, new);
        assert!(is_refused(&cluster, old).await);
        put(&connect(&cluster, new).await, "key", 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_new_cluster_gives_nothing_to_a_process_without_its_password() {
    let mut cluster = Cluster::new("coordinator");
    bootstrap(&mut cluster, "secret");
    put(&connect(&cluster, "secret").await, "the-card-number", 0).await;
    assert!(!cluster.log(1).contains(OPEN));

    for guess in ["", "guess"] {
        cluster.destroy(3);
        cluster.start(3, &format!("{} {}", cluster.members(), login(&cluster, guess)));
        wait_for(&cluster, 1, "secret", "node 3 does not prove a password");
        wait_for(&cluster, 3, guess, "does not prove a password");
        assert!(!holds(&cluster.path("3"), b"the-card-number"));
    }
    restart(&mut cluster, 3, "secret", "");
    assert!(holds(&cluster.path("3"), b"the-card-number"));
}

fn holds(path: &Path, text: &[u8]) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| holds(&entry.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|it| it == text)),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_sole_initial_member_with_another_password_does_not_start_its_cluster_over() {
    let mut cluster = Cluster::new("coordinator");
    let alone = format!("--cluster 1={}", cluster.peer(1));
    restart(&mut cluster, 1, "secret", &alone);
    for node in 2..=3 {
        let joins = format!("--join {} --peer {}", cluster.peer(1), cluster.peer(node));
        restart(&mut cluster, node, "secret", &joins);
        cluster.admin(&format!("member promote {node} --wait {}", login(&cluster, "secret")));
    }
    put(&connect(&cluster, "secret").await, "the-card-number", 0).await;

    cluster.destroy(1);
    cluster.start(1, &format!("{alone} {}", login(&cluster, "other")));
    eventually("may hold the cluster's data but is refused", || cluster.log(1));
    cluster.kill(1);
    cluster.start(1, &format!("{alone} {}", login(&cluster, "secret")));
    eventually("true", || holds(&cluster.path("1"), b"the-card-number").to_string());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn several_initial_members_with_another_password_do_not_start_their_cluster_over() {
    let mut cluster = Cluster::new("coordinator");
    bootstrap(&mut cluster, "secret");
    let joins = format!("--join {} --peer {}", cluster.peer(1), cluster.peer(4));
    restart(&mut cluster, 4, "secret", &joins);

    (1..=3).for_each(|node| cluster.destroy(node));
    let flags = format!("{} {}", cluster.members(), login(&cluster, "other"));
    (1..=3).for_each(|node| cluster.start(node, &flags));
    // One node that waits prevents the first election.
    let logs = || (1..=3).map(|node| cluster.log(node)).collect::<String>();
    eventually("waiting for node 4, which may hold the cluster's data", logs);

    cluster.kill(4);
    (1..=3).for_each(|node| wait_until_ready(&cluster, node));
}

/// Restarts a node so that it proves no password.
fn restart_without_keys(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    forget_last_start(cluster, node);
    restart(cluster, node, "", "");
}

fn forget_last_start(cluster: &Cluster, node: usize) {
    for name in ["last-start", "peer-keys"] {
        fs::remove_file(cluster.path(&format!("{node}/{name}"))).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn nodes_and_handles_without_the_password_are_admitted_until_no_node_allows_them() {
    let mut cluster = Cluster::new("coordinator");
    bootstrap(&mut cluster, "secret");
    (1..=3).for_each(|node| restart(&mut cluster, node, "secret", "--allow-unauthenticated-peers"));
    let handle = connect(&cluster, "").await;
    restart_without_keys(&mut cluster, 1);
    put(&handle, "key", 0).await;

    for node in 1..=2 {
        restart(&mut cluster, node, "secret", "");
        wait_for(&cluster, 3, "secret", "this node runs with --allow-unauthenticated-peers");
        put(&handle, "key", 0).await;
    }
    restart(&mut cluster, 3, "secret", "");
    wait_until_closed(&cluster, "secret");
    assert!(is_refused(&cluster, "").await);
    put(&connect(&cluster, "secret").await, "key", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_and_edited_files_do_not_open_the_peer_port() {
    let mut cluster = Cluster::new("coordinator");
    bootstrap(&mut cluster, "secret");
    (1..=3).for_each(|node| cluster.kill(node));
    forget_last_start(&cluster, 1);
    let manifest = cluster.path("2/coordinator.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, format!("{}\n", text.trim_end())).unwrap();
    fs::write(cluster.path("2/last-start"), "{}").unwrap();
    (1..=2).for_each(|node| cluster.start(node, &login(&cluster, "secret")));
    put(&connect(&cluster, "secret").await, "key", 0).await;
    assert!(is_refused(&cluster, "").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools"]
async fn the_peer_port_requires_the_password_throughout_an_upgrade_and_a_rollback() {
    let Some((mut cluster, steps)) = released("coordinator") else { return };
    bootstrap(&mut cluster, "secret");
    let handle = connect(&cluster, "secret").await;
    for (node, program) in steps {
        cluster.program = program;
        restart(&mut cluster, node, "secret", "");
        put(&handle, "key", 0).await;
        assert!(is_refused(&cluster, "").await);
    }
    for node in 1..=3 {
        assert!(!cluster.log(node).contains("peer port"), "the port was open:\n{}", cluster.log(node));
    }
}
