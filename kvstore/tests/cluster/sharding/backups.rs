//! Backups, archives and restores, none of which needs one node to hold all data.

use std::{
    fs,
    io::Read as _,
    path::Path,
    process::{Command, Stdio},
};

use kvstore_testkit::{Cluster, eventually, kvstore};

use super::sharded::{
    self, Follower, all_keys, assert_filled, connect, endpoint, fill, finish, load_function, operate, settle,
};

const KEYS: usize = 150;

fn run(line: &str) -> Result<String, String> {
    finish(kvstore(&line.split(' ').collect::<Vec<_>>()))
}

fn restore(source: &str, more: &[&str]) {
    let flags = [&["--route", "redirect", "--sharded", "--restore", source], more].concat();
    let cluster = Cluster::start_without_waiting(4, &flags);
    eventually("the status succeeds", || operate(&cluster, 1, "status"));
    let admits = |node| !connect(&cluster, node).say("DBSIZE").contains("being restored");
    assert!((1..=4).any(admits));
    settle(&cluster, &[1, 2, 3, 4]);
    assert_filled(&cluster, 2, KEYS);
    assert_eq!(all_keys(&cluster, &[3]).len(), KEYS);
    assert_eq!(Follower::new(&cluster, 4).say("FCALL size 1 key-1"), ":700");
    assert!(connect(&cluster, 4).say("CONFIG GET hz timeout").contains("4321"));
    for node in 1..=4 {
        let loaded = cluster.log(node).matches("restored a group from the backup").count();
        assert!((1..=2).contains(&loaded), "node {node} has loaded {loaded} groups");
    }
}

fn start_filled(more: &[&str]) -> Cluster {
    let cluster = sharded::start(more);
    fill(&cluster, KEYS);
    let mut client = Follower::new(&cluster, 1);
    load_function(&mut client);
    assert_eq!(client.say("CONFIG SET timeout 4321"), "+OK");
    cluster
}

#[test]
fn a_backup_is_collected_from_running_or_stopped_nodes_and_restored_by_all_initial_members() {
    let mut cluster = start_filled(&["--value-cache", "1mb"]);
    let [online, offline, export] =
        ["online", "offline", "export"].map(|name| cluster.directory.path().join(name));
    let [online, offline, export] = [&online, &offline, &export].map(|path| path.to_str().unwrap());
    assert!(connect(&cluster, 1).say("KV.BACKUP BEGIN").contains("the cluster is sharded"));
    cluster.kill(5);
    assert!(operate(&cluster, 1, &format!("backup save {online}")).unwrap().contains("150 keys"));
    assert!(operate(&cluster, 2, &format!("export {export}")).unwrap().contains("exported 150 keys"));
    cluster.start_node(5);
    eventually("a flush", || {
        Some(connect(&cluster, 3).say("FLUSHALL")).filter(|it| it == "+OK").ok_or("failed")
    });
    assert!(operate(&cluster, 3, &format!("import {online}")).unwrap().contains("imported 150 keys"));
    assert!(operate(&cluster, 4, &format!("import --verify {online}")).unwrap().contains("no differences"));

    (1..=5).for_each(|node| assert!(cluster.terminate(node).success()));
    let save = |nodes: &[usize]| {
        let directories =
            nodes.iter().map(|node| format!("--data-dir {}", cluster.data_dir(*node).display()));
        run(&format!("backup save {offline} {}", directories.collect::<Vec<_>>().join(" ")))
    };
    assert!(save(&[1]).unwrap_err().contains("no directory has group"));
    assert!(!Path::new(offline).exists());
    assert!(save(&[1, 2, 3, 4]).unwrap().contains("150 keys"));
    restore(offline, &["--value-cache", "1mb"]);
}

#[test]
fn a_backup_fails_if_a_node_dies_before_it_has_sent_its_groups() {
    let mut cluster = sharded::start(&[]);
    let mut client = Follower::new(&cluster, 1);
    for key in 0..40 {
        assert_eq!(client.say(&format!("SETRANGE key-{key} 999999 x")), ":1000000");
    }
    let mut save = kvstore(&["backup", "save", "-", "--endpoints", &endpoint(&cluster, 1)]);
    let mut save = save.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // All nodes have begun by now, and the unread pipe holds up the first one.
    let mut first = [0];
    save.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    (2..=5).for_each(|node| cluster.kill(node));
    let output = save.wait_with_output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("interrupted"), "{error}");

    let file = cluster.directory.path().join("partial");
    fs::write(&file, [&first[..], &output.stdout].concat()).unwrap();
    assert!(run(&format!("backup verify {}", file.display())).is_err());
}

#[test]
fn an_archive_follows_the_groups_and_is_restored_to_a_time_at_which_most_of_them_were_idle() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}/archive", directory.path().display());
    let mut cluster = start_filled(&["--archive", &url, "--archive-interval", "100ms"]);
    let joined = cluster.join_node();
    settle(&cluster, &[1, 2, 3, 4, 5, joined]);
    let mut client = Follower::new(&cluster, 1);
    let mut date = Command::new("date");
    date.args(["-u", "-d", "+1 second", "+%FT%TZ"]);
    let point = finish(date).unwrap().trim().to_owned();
    eventually("the archive reaches that time", || {
        client.say(&format!("SET key-0 {:0700}", 0));
        run(&format!("archive verify {url} --to {point}"))
    });
    drop(cluster);
    restore(&url, &["--restore-to", &point]);
}

#[test]
fn an_archive_is_restored_with_another_number_of_groups_into_a_cluster_that_keeps_its_url() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}/archive", directory.path().display());
    let mut cluster = Cluster::start(1, &["--groups", "3", "--archive", &url]);
    fill(&cluster, KEYS);
    let mut client = Follower::new(&cluster, 1);
    load_function(&mut client);
    assert_eq!(client.say("CONFIG SET timeout 4321"), "+OK");
    eventually("all bases", || run(&format!("archive verify {url}")));
    assert!(cluster.terminate(1).success());
    restore(&url, &["--groups", "7", "--archive", &url]);
}
