//! Nodes whose data directories are lost while they run, or are copies when they start.

use std::{
    fs,
    path::Path,
    process::{Command, ExitStatus},
};

use kvstore_testkit::{Cluster, HOST, eventually, http, run};
use redis::cmd;

fn probe(cluster: &Cluster, node: usize, path: &str) -> u16 {
    eventually("HTTP is served", || http::get(cluster.http[node - 1], path)).status
}

fn wait_until_ready(cluster: &Cluster, node: usize) {
    eventually("readiness", || Some(probe(cluster, node, "/readyz")).filter(|it| *it == 200).ok_or(node));
}

fn started(size: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(size, flags);
    (1..=size).for_each(|node| wait_until_ready(&cluster, node));
    cluster
}

/// Waits until all replicas of the node are in this condition, and have an alarm with this text.
fn wait_for(cluster: &Cluster, node: usize, condition: &str, alarm: &str) {
    eventually(condition, || {
        let status = cluster.status(node).map_err(|error| error.to_string())?;
        let holds =
            |group: &serde_json::Value| status["conditions"][group["group"].to_string()]["name"] == condition;
        let all = status["groups"].as_array().unwrap().iter().all(holds);
        if all && status["alarms"].to_string().contains(alarm) { Ok(()) } else { Err(status.to_string()) }
    });
}

fn set(cluster: &Cluster, node: usize, value: &str) {
    eventually("a write", || cmd("SET").arg(&["order", value]).exec(&mut cluster.connect(node)));
}

fn get(cluster: &Cluster, node: usize) -> Option<String> {
    eventually("a read", || cmd("GET").arg("order").query(&mut cluster.connect(node)))
}

fn endpoint(cluster: &Cluster, node: usize) -> String {
    format!("{HOST}:{}", cluster.resp[node - 1])
}

/// Everything that a subcommand prints.
fn said(args: &[&str]) -> String {
    let output = run(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into()
}

fn administer(cluster: &Cluster, nodes: &[usize], args: &[&str]) -> String {
    let endpoints: Vec<_> = nodes.iter().map(|node| endpoint(cluster, *node)).collect();
    said(&[args, &["--endpoints", &endpoints.join(",")]].concat())
}

/// Fails if a file vanishes meanwhile.
fn try_copy(from: &Path, to: &Path) -> Result<(), ExitStatus> {
    let status = Command::new("cp").arg("-pR").arg(from.join(".")).arg(to).status().unwrap();
    status.success().then_some(()).ok_or(status)
}

fn copy(from: &Path, to: &Path) {
    try_copy(from, to).unwrap();
}

pub(crate) fn move_to_a_copy(directory: &Path) {
    let copied = directory.with_extension("copy");
    copy(directory, &copied);
    fs::remove_dir_all(directory).and_then(|()| fs::rename(copied, directory)).unwrap();
}

#[test]
fn nodes_that_have_all_lost_their_directories_acknowledge_nothing_but_can_be_rescued() {
    let cluster = started(3, &["--groups", "2"]);
    set(&cluster, 2, "paid");
    // A node may create a file meanwhile.
    (1..=3).for_each(|node| eventually("the deletion", || fs::remove_dir_all(cluster.data_dir(node))));
    for node in 1..=3 {
        wait_for(&cluster, node, "files_lost", "backup save FILE --rescue");
        assert_eq!(
            ["/readyz", "/livez", "/livez?restart"].map(|path| probe(&cluster, node, path)),
            [503, 200, 200]
        );
    }
    cmd("SET").arg(&["order", "lost"]).exec(&mut cluster.connect(1)).unwrap_err();
    let status = administer(&cluster, &[1], &["status"]).replace('\n', " ");
    assert!(status.contains("0 of 3 voters") && status.contains("stop no node"), "{status}");

    let file = cluster.directory.path().join("rescue").display().to_string();
    for command in [&["backup", "save", &file][..], &["export", &file]] {
        let refused = administer(&cluster, &[1, 2, 3], command);
        assert!(refused.contains("add --rescue ENDPOINT") && !Path::new(&file).exists(), "{refused}");
    }
    let saved = administer(&cluster, &[1], &["backup", "save", &file, "--rescue", &endpoint(&cluster, 2)]);
    assert!(
        saved.contains("from node 2, whose condition is 'files_lost'") && saved.contains("saved "),
        "{saved}"
    );
    let verified = said(&["backup", "verify", &file]);
    assert!(
        verified.contains("may lack acknowledged writes") && verified.contains("was rescued"),
        "{verified}"
    );
    let restored = Cluster::start(1, &["--restore", &file]);
    assert_eq!(get(&restored, 1).as_deref(), Some("paid"));
    assert!(restored.log(1).contains("was rescued from node 2"));
}

#[test]
fn a_shard_that_no_replica_serves_is_saved_only_by_a_rescue() {
    let cluster = started(3, &["--groups", "3", "--sharded", "--route", "redirect"]);
    eventually("the placement", || {
        Some(administer(&cluster, &[1], &["placement", "show"])).filter(|it| it.contains("VOTERS")).ok_or(())
    });
    eventually("a write", || {
        (1..=3)
            .find(|node| cmd("SET").arg(&["order", "paid"]).exec(&mut cluster.connect(*node)).is_ok())
            .ok_or(())
    });
    cluster.wait_for_same_digests();
    (1..=3).for_each(|node| eventually("the deletion", || fs::remove_dir_all(cluster.data_dir(node))));
    (1..=3).for_each(|node| wait_for(&cluster, node, "files_lost", "--rescue"));
    let file = cluster.directory.path().join("rescue").display().to_string();
    let refused = administer(&cluster, &[1, 2, 3], &["backup", "save", &file]);
    assert!(refused.contains("add --rescue ENDPOINT") && !Path::new(&file).exists(), "{refused}");
    let saved = said(&["backup", "save", &file, "--rescue", &endpoint(&cluster, 2)]);
    assert!(saved.contains("1 key") && saved.matches("rescued from node 2").count() == 3, "{saved}");
}

#[test]
fn a_copy_of_a_running_node_is_rescued_but_does_not_start() {
    for backend in ["wal", "leveldb", "sqlite"] {
        let mut cluster = started(1, &["--storage", backend]);
        set(&cluster, 1, "paid");
        let copied = cluster.directory.path().join("copy");
        eventually("a copy", || try_copy(&cluster.data_dir(1), &copied));
        set(&cluster, 1, "shipped");
        cluster.kill(1);
        fs::copy(cluster.data_dir(1).join("last-commit"), copied.join("last-commit")).unwrap();

        let file = cluster.directory.path().join("rescue").display().to_string();
        let saved = said(&["backup", "save", &file, "--data-dir", &copied.display().to_string()]);
        assert!(saved.contains("the writes after slot") && saved.contains("1 key"), "{saved}");
        assert_eq!(get(&Cluster::start(1, &["--restore", &file]), 1).as_deref(), Some("paid"));
        fs::remove_dir_all(cluster.data_dir(1))
            .and_then(|()| fs::rename(copied, cluster.data_dir(1)))
            .unwrap();
        cluster.start_node(1);
        assert!(!cluster.ends_well(1) && cluster.log(1).contains("#a-copy-of-a-running-node"));
    }
}

#[test]
fn no_cluster_is_bootstrapped_around_data_that_is_too_deep() {
    let mut cluster = started(1, &[]);
    set(&cluster, 1, "paid");
    cluster.terminate(1);
    cluster.flags = vec!["--cluster".into(), cluster.members()];
    let directory = cluster.data_dir(1);
    let aside = directory.with_extension("aside");
    let nested = directory.join("var/lib/kvstore");
    fs::rename(&directory, &aside).unwrap();
    fs::create_dir_all(&nested).and_then(|()| fs::rename(&aside, &nested)).unwrap();
    cluster.start_node(1);
    assert!(!cluster.ends_well(1) && cluster.log(1).contains("var/lib/kvstore holds the data of a node"));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1, "nothing is created");

    fs::rename(&nested, directory.join(".snapshot")).unwrap();
    std::os::unix::fs::symlink(".snapshot", directory.join("link")).unwrap();
    cluster.start_node(1);
    assert!(!cluster.ends_well(1) && cluster.log(1).contains("link holds the data of a node"));

    // What is not ours, or is hidden, is harmless.
    fs::remove_file(directory.join("link")).unwrap();
    fs::create_dir(directory.join("lost+found")).unwrap();
    fs::write(directory.join("var/kvstore.json"), "{}").unwrap();
    cluster.start_node(1);
    assert_eq!(get(&cluster, 1), None);
}

#[test]
fn a_leader_whose_directory_is_replaced_leaves_the_other_untouched_and_resumes_with_its_own() {
    let cluster = started(3, &["--scrub-interval", "1s"]);
    let lost = cluster.leader();
    let other = lost % 3 + 1;
    let directory = cluster.data_dir(lost);
    let aside = directory.with_extension("aside");
    fs::rename(&directory, &aside).unwrap();
    wait_for(&cluster, lost, "files_lost", "deleted, moved or unmounted");
    fs::create_dir(&directory).unwrap();
    wait_for(&cluster, lost, "files_lost", "replaced");
    set(&cluster, other, "paid");
    let file = cluster.directory.path().join("backup").display().to_string();
    let saved = administer(&cluster, &[lost, other], &["backup", "save", &file]);
    assert!(saved.contains("1 key") && !saved.contains("note:"), "{saved}");
    let complete = fs::read(&file).unwrap();
    let refused = administer(&cluster, &[lost], &["backup", "save", &file]);
    assert!(refused.contains("no endpoint can") && fs::read(&file).unwrap() == complete, "{refused}");
    cmd("KV.SNAPSHOT").arg("SAVE").exec(&mut cluster.connect(lost)).unwrap();

    fs::remove_dir(&directory).expect("nothing was written to it");
    fs::rename(&aside, &directory).unwrap();
    wait_until_ready(&cluster, lost);
    assert_eq!(get(&cluster, lost).as_deref(), Some("paid"));
}

#[test]
fn a_node_without_a_segment_of_its_log_votes_again_when_that_is_back() {
    let cluster = started(1, &["--storage", "wal", "--scrub-interval", "1s"]);
    let mut files = fs::read_dir(cluster.data_dir(1).join("wal")).unwrap().map(|it| it.unwrap().path());
    let segment = files.find(|path| path.to_string_lossy().contains("segment-")).unwrap();
    let aside = cluster.directory.path().join("segment");
    fs::rename(&segment, &aside).unwrap();
    wait_for(&cluster, 1, "files_lost", "segment-");
    fs::rename(&aside, &segment).unwrap();
    set(&cluster, 1, "paid");
}

#[test]
fn an_old_copy_waits_for_the_node_that_has_the_writes_and_is_then_quarantined() {
    let mut cluster = started(3, &[]);
    (2..=3).for_each(|node| _ = cluster.terminate(node));
    let old = cluster.directory.path().join("old");
    copy(&cluster.data_dir(2), &old);
    cluster.start_node(2);
    set(&cluster, 1, "paid");
    // A node that starts reports what it holds at once.
    cluster.terminate(2);
    cluster.start_node(2);
    set(&cluster, 1, "paid");
    cluster.kill(2);
    cluster.terminate(1);
    // Into the existing files, whose inodes stay.
    copy(&old, &cluster.data_dir(2));

    cluster.start_node(3);
    for _ in 0..2 {
        cluster.kill(2);
        cluster.start_node(2);
        wait_for(&cluster, 2, "copied", "until node 1 has answered");
    }
    wait_for(&cluster, 2, "copied", "kvstore member trust");
    cmd("GET").arg("order").exec(&mut cluster.connect(3)).unwrap_err();
    cluster.start_node(1);
    wait_for(&cluster, 2, "quarantined", "rolled back");
    assert_eq!(get(&cluster, 3).as_deref(), Some("paid"));
}

#[test]
fn a_moved_cluster_serves_and_then_survives_a_reboot_with_one_node_down() {
    for size in [1, 3] {
        let mut cluster = started(size, &["--groups", "2"]);
        set(&cluster, 1, "paid");
        (1..=size).for_each(|node| cluster.kill(node));
        (1..=size).for_each(|node| move_to_a_copy(&cluster.data_dir(node)));
        (1..=size).for_each(|node| cluster.start_node(node));
        (1..=size).for_each(|node| wait_until_ready(&cluster, node));
        (1..=size).for_each(|node| _ = cluster.terminate(node));

        let majority = 1..=size / 2 + 1;
        majority.clone().for_each(|node| cluster.start_node(node));
        majority.for_each(|node| wait_until_ready(&cluster, node));
        assert_eq!(get(&cluster, 1).as_deref(), Some("paid"));
    }
}

#[test]
fn one_command_lets_a_copy_vote_without_a_node_that_is_gone() {
    let mut cluster = started(3, &["--groups", "2"]);
    set(&cluster, 1, "paid");
    (2..=3).for_each(|node| cluster.kill(node));
    move_to_a_copy(&cluster.data_dir(2));
    cluster.start_node(2);
    wait_for(&cluster, 2, "copied", "until node 3 has answered");
    let directory = cluster.data_dir(2).display().to_string();
    for expected in ["now votes", "nothing has changed"] {
        let output = run(&["member", "trust", "--data-dir", &directory]);
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected));
    }
    wait_until_ready(&cluster, 2);
    assert_eq!(get(&cluster, 2).as_deref(), Some("paid"));
}

#[test]
fn a_copy_does_not_wait_for_a_member_that_was_removed_while_it_was_down() {
    let mut cluster = started(4, &[]);
    cluster.terminate(2);
    move_to_a_copy(&cluster.data_dir(2));
    eventually("the removal", || {
        let said = administer(&cluster, &[1], &["member", "remove", "4", "--force"]);
        let members = cluster.status(1).unwrap()["groups"][0]["members"].as_array().unwrap().len();
        if members == 3 { Ok(()) } else { Err(said) }
    });
    set(&cluster, 1, "paid");
    cluster.kill(4);
    cluster.start_node(2);
    wait_until_ready(&cluster, 2);
    assert_eq!(get(&cluster, 2).as_deref(), Some("paid"));
}
