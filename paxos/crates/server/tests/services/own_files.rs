//! A service whose nodes lose their files, or start on copies of them.

use std::{fs, process::Command};

use paxos_testkit::has_tool;

use crate::processes::{Cluster, eventually};

fn status(cluster: &Cluster, node: usize) -> String {
    cluster.curl(&cluster.http(node), "/status", &[])
}

fn stock(cluster: &Cluster, node: usize, command: &str) -> String {
    cluster.curl(&cluster.listen(node), "/stock", &["-H", "Content-Type: application/json", "-d", command])
}

#[test]
#[ignore = "slow"]
fn a_database_that_is_deleted_on_all_nodes_stops_the_writes_and_is_rescued() {
    if !has_tool("curl") {
        return;
    }
    for entry in ["", "orders.db"] {
        let mut cluster = Cluster::new("orders");
        cluster.bootstrap("");
        assert_eq!(stock(&cluster, 2, r#"{"Restock":["nails",9]}"#), "9 200");
        for node in 1..=3 {
            let path = cluster.path(&format!("{node}/{entry}"));
            paxos_testkit::eventually("the deletion", || {
                fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))
            });
        }
        (1..=3).for_each(|node| _ = eventually("files_lost", || status(&cluster, node)));
        let refusal = stock(&cluster, 2, r#"{"Restock":["nails",1]}"#);
        assert!(refusal.contains("has lost its files") && refusal.ends_with(" 503"), "{refusal}");
        let (status, refusal) = cluster.run(&cluster.remote("backup save rescue.backup"));
        assert!(status != 0 && refusal.contains("add --rescue ENDPOINT"), "{refusal}");
        cluster.expect(&cluster.rescue("rescue.backup", 2), 0, "'files_lost'");
        cluster.expect("backup verify rescue.backup", 0, "was rescued from node 2");
        for node in 1..=3 {
            let path = cluster.path(&format!("{node}/{entry}"));
            assert!(!path.exists(), "the backup has created {} again", path.display());
        }
        cluster.bootstrap("--restore rescue.backup");
        assert!(cluster.log(1).contains("was rescued from node 2"));
        assert_eq!(stock(&cluster, 1, r#"{"Order":["nails",1]}"#), "8 200");
    }
}

#[test]
#[ignore = "slow"]
fn a_copied_witness_waits_for_the_other_voters_until_it_is_trusted() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("orders");
    let members = cluster.members();
    let witness = format!("{members} --witness");
    (1..=2).for_each(|node| cluster.start(node, &members));
    cluster.start(3, &witness);
    eventually(" 200", || stock(&cluster, 1, r#"{"Restock":["nails",9]}"#));
    (1..=3).for_each(|node| _ = eventually(" 200", || cluster.curl(&cluster.http(node), "/readyz", &[])));
    (2..=3).for_each(|node| cluster.stop(node));
    let [directory, original] = ["3", "original"].map(|name| cluster.path(name));
    fs::rename(&directory, &original).unwrap();
    assert!(Command::new("cp").arg("-pR").args([original, directory]).status().unwrap().success());
    cluster.start(3, &witness);
    eventually("until node 2 has answered", || status(&cluster, 3));
    cluster.expect("member trust --data-dir 3", 0, "now votes");
    eventually(" 200", || stock(&cluster, 1, r#"{"Restock":["nails",1]}"#));
}

#[test]
#[ignore = "slow"]
fn a_copy_whose_database_does_not_fit_its_wal_is_rescued_from_the_log() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("orders");
    let alone = format!("--cluster 1={}", cluster.peer(1));
    let database = cluster.path("1/orders.db");
    let mut first = None;
    // Each shutdown moves the WAL into the database.
    for item in ["nails", "screws", "bolts"] {
        cluster.start(1, &alone);
        eventually(" 200", || cluster.get(1, "/stock/nails"));
        assert_eq!(stock(&cluster, 1, &format!(r#"{{"Restock":["{item}",9]}}"#)), "9 200");
        if item == "bolts" {
            cluster.kill(1);
        } else {
            cluster.stop(1);
        }
        first.get_or_insert_with(|| fs::read(&database).unwrap());
    }
    fs::write(&database, first.unwrap()).unwrap();
    cluster.expect("backup save rescue.backup --data-dir 1", 0, "rescued from the files of node 1");
    cluster.bootstrap("--restore rescue.backup");
    for item in ["nails", "screws", "bolts"] {
        assert_eq!(stock(&cluster, 1, &format!(r#"{{"Order":["{item}",1]}}"#)), "8 200");
    }
}
