//! Restores from an archive.

use std::{fs, path::Path, time::Duration};

use paxos::{
    service::{Machine, Replica},
    typed::TypedStateMachine,
};
use paxos_server::{Config, Node, Server};
use paxos_testkit::{has_tool, manual};
use serde_json::Value;

use crate::{
    embedding::{address, alone, start},
    processes::{Cluster, eventually},
};

/// Starts three nodes, and returns the URL of their archive once it has a base.
fn bootstrap(cluster: &mut Cluster) -> String {
    let url = format!("file://{}", cluster.path("archive").display());
    cluster.bootstrap(&format!("--archive {url}"));
    eventually("The replay", || cluster.run(&format!("archive verify {url}")).1);
    url
}

/// The flags that restore the state before the first command that contains `text`.
fn before(cluster: &Cluster, url: &str, text: &str) -> String {
    let listed =
        eventually("--restore-to", || cluster.run(&format!("archive log {url} --contains {text}")).1);
    format!("--restore {url} --restore-to {}", listed.rsplit(' ').next().unwrap())
}

#[test]
#[ignore = "needs tools"]
fn the_manual_undoes_a_command_in_sqlite() {
    if has_tool("curl") {
        let page = include_str!("../../../../book/operations/point-in-time.md");
        let output = manual::run_section(page, "Undo a command in SQLite", &Cluster::new("orders").program);
        assert!(output.ends_with("\n500"), "{output}");
    }
}

#[test]
#[ignore = "slow"]
fn a_delete_is_undone_across_a_skipped_command_an_upgrade_and_a_migration() {
    let mut cluster = Cluster::new("ledger");
    let url = bootstrap(&mut cluster);
    assert_eq!(cluster.admin("add 5"), "5");
    cluster.expect(&cluster.remote("panic"), 1, "unknown");
    let listed: Value = serde_json::from_str(&eventually("Panic", || cluster.admin("skip -o json"))).unwrap();
    let slot = listed.as_array().unwrap().iter().find_map(|node| node["groups"][0]["slot"].as_u64()).unwrap();
    cluster.admin(&format!("skip {slot}"));
    cluster.release = "2";
    (1..=3).for_each(|node| cluster.start(node, &format!("--archive {url}")));
    cluster.wait_until_healthy();
    assert_eq!([cluster.admin("add 2"), cluster.admin("clear")], ["7", "0"]);

    let [before_migration, before_delete] = ["ALTER", "Clear"].map(|text| before(&cluster, &url, text));
    let report: Value = serde_json::from_str(&cluster.ok(&format!("archive verify {url} -o json"))).unwrap();
    let [replayed] = &report["replayed"].as_array().unwrap()[..] else { panic!("{report}") };
    assert!(replayed["base"].as_u64() < Some(slot) && replayed["matched"].as_u64() > Some(1), "{report}");
    for (flags, total) in [(&before_delete, "8"), (&before_migration, "6")] {
        cluster.bootstrap(flags);
        assert_eq!([cluster.admin("add 1"), cluster.admin("clear")], [total, "0"]);
    }

    cluster.release = "1";
    let flags = format!("--cluster 4={} {before_delete}", cluster.peer(4));
    cluster.expect(&cluster.serve(4, &flags), 1, "upgrade it");
    Cluster::new("orders").expect(&format!("archive verify {url}"), 1, "\"ledger\"");
}

#[test]
#[ignore = "needs tools"]
fn the_writes_before_a_poison_command_are_archived_and_backed_up() {
    let mut cluster = Cluster::new("ledger");
    let url = bootstrap(&mut cluster);
    assert_eq!(cluster.admin("add 5"), "5");
    cluster.expect(&cluster.remote("panic"), 1, "unknown");
    eventually("--restore-to", || cluster.run(&format!("archive log {url} --contains Add")).1);
    let probe = cluster.curl(&cluster.http(1), "/livez", &[]);
    assert!(probe.contains("has halted") && !probe.contains("panic"), "{probe}");
    cluster.expect(&cluster.rescue("halted", 1), 0, "before the poison command");
    // Node 1 has halted at the command. A node outside the quorum may not have received it.
    cluster.kill(1);
    cluster.expect("backup save offline --data-dir 1", 0, "the rest is omitted");
    (1..=3).for_each(|node| cluster.start(node, ""));
    eventually("paused", || {
        let listed = cluster.run(&cluster.remote("skip")).1;
        // A paused node would try the command again after a restart, so only those that have failed get one.
        for line in listed.lines().filter(|line| line.contains("Panic") && !line.contains("paused")) {
            let node =
                (1..=3).find(|node| line.contains(&cluster.http(*node))).expect("the line names its node");
            cluster.start(node, "");
        }
        if listed.matches("paused").count() >= 3 { listed } else { String::new() }
    });
    cluster.expect(&cluster.rescue("paused", 1), 0, "before the poison command");
    for source in [&url, "halted", "offline", "paused"] {
        cluster.bootstrap(&format!("--restore {source}"));
        assert_eq!(cluster.admin("add 1"), "6", "{source}");
    }
}

#[test]
#[ignore = "needs tools"]
fn a_service_in_memory_is_restored_from_an_archive_and_from_a_backup_at_a_url() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("locks");
    let url = bootstrap(&mut cluster);
    let backup = format!("file://{}", cluster.path("saved").display());
    let lock = |cluster: &Cluster, path| cluster.curl(&cluster.listen(2), path, &["-X", "PUT"]);
    assert_eq!(lock(&cluster, "/printer/a"), "1 200");
    cluster.admin(&format!("backup save {backup}"));
    assert_eq!(lock(&cluster, "/scanner/a"), "2 200");
    for flags in [before(&cluster, &url, "scanner"), format!("--restore {backup}")] {
        cluster.bootstrap(&flags);
        let printer = cluster.get(3, "/printer");
        assert!(printer.starts_with(r#"{"owner":"a","token":1,"#), "{printer}");
        assert_eq!(lock(&cluster, "/scanner/b"), "2 200");
    }
}

/// Adds `FACTOR` times each command.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Sum<const FACTOR: u64>(u64);

impl<const FACTOR: u64> TypedStateMachine for Sum<FACTOR> {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, add: u64) -> u64 {
        self.0 += FACTOR * add;
        self.0
    }

    fn query(&self, (): ()) {}

    fn digest_is_stable(&self) -> bool {
        true
    }
}

fn config(directory: &Path, name: &str) -> (Config, String) {
    (alone(&directory.join(name), &address()), format!("file://{}/archive", directory.display()))
}

#[tokio::test]
async fn a_release_that_replays_commands_differently_is_refused_and_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let (mut old, url) = config(directory.path(), "old");
    old.node.archive.url = Some(url.clone());
    let node = start(Server::in_memory("sum", Sum::<1>(0)), old).await;
    for _ in 0..3 {
        node.replica().handle().call(&1).await.unwrap();
        wait_for_archive(&node, directory.path()).await;
    }
    node.shutdown().await;

    let (mut new, _) = config(directory.path(), "new");
    new.node.restore = Some(url.into());
    let error = on_disk::<2>().start(new.clone()).await.unwrap_err();
    assert!(error.text.contains("but the cluster recorded"), "{error}");
    assert_eq!(start(on_disk::<1>(), new).await.replica().handle().call(&1).await, Ok(4));
}

/// A service that fails to open on the files of an earlier attempt.
fn on_disk<const FACTOR: u64>() -> Server<Replica<Sum<FACTOR>>> {
    Server::on_disk("sum", |state| fs::File::create_new(state.join("file")).map(|_| Machine::new(Sum(0))))
}

/// Waits for a base, and for an object that ends with the node's last slot.
async fn wait_for_archive(node: &Node<Replica<Sum<1>>>, directory: &Path) {
    let list = |path| fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    for _ in 0..1200 {
        let last = format!("/{:020}-", node.status().await.groups[0].applied);
        let [bases, segments] = ["1/base", "1/log"].map(|kind| {
            let files = list(directory.join("archive")).flat_map(|history| list(history.join(kind)));
            files
                .map(|file| file.display().to_string())
                .filter(|name| !name.contains('#'))
                .collect::<String>()
        });
        if !bases.is_empty() && (bases + &segments).contains(&last) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the archive does not catch up");
}
