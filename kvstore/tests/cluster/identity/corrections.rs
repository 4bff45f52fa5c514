//! A member list that is corrected after a first start.

use std::fs;

use kvstore_testkit::{Cluster, HOST, eventually, free_ports, http, run};

use super::{logs, reads, start_with, unmount, write};

/// Starts `node` with `members`, and returns once it has stored them and waits for a member.
fn start_waiting(cluster: &mut Cluster, node: usize, members: &str, flags: &[&str]) {
    start_with(cluster, node, &[&["--cluster", members], flags].concat());
    logs(cluster, node, "waits for node");
}

/// The first two members, and `third`.
fn list(cluster: &Cluster, third: &str) -> String {
    format!("1={},2={},{third}", cluster.peer(1), cluster.peer(2))
}

fn unused_address() -> String {
    format!("{HOST}:{}", free_ports(1)[0])
}

fn assert_forms(cluster: &Cluster) {
    write(cluster, 1, "formed");
    (1..=3).for_each(|node| reads(cluster, node, "formed"));
}

#[track_caller]
fn assert_refuses(cluster: &Cluster, node: usize, members: &str) {
    let arguments = cluster.arguments(node);
    let arguments: Vec<_> = arguments.iter().map(String::as_str).chain(["--cluster", members]).collect();
    let output = run(&arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && stderr.contains("never voted"), "{stderr}");
    assert!(!cluster.data_dir(node).join("unused").exists());
}

#[test]
fn nodes_that_have_never_voted_use_a_corrected_address_or_id() {
    for flags in [&["--groups", "2"][..], &["--cluster-id", "shop"]] {
        for is_id_wrong in [false, true] {
            let mut cluster = Cluster::new(3, &[]);
            let third = if is_id_wrong {
                format!("4={}", cluster.peer(3))
            } else {
                format!("3={}", unused_address())
            };
            let mistyped = list(&cluster, &third);
            [1, 2].into_iter().for_each(|node| start_waiting(&mut cluster, node, &mistyped, flags));
            [1, 2].into_iter().for_each(|node| cluster.kill(node));
            let members = cluster.members();
            (1..=3)
                .for_each(|node| start_with(&mut cluster, node, &[&["--cluster", &members], flags].concat()));
            assert_forms(&cluster);
        }
    }
}

#[test]
fn a_node_that_the_mistyped_list_has_omitted_uses_the_corrected_one() {
    let mut cluster = Cluster::new(3, &[]);
    let peer = cluster.peer(3);
    let mistyped = list(&cluster, &format!("4={peer}"));
    [1, 2]
        .into_iter()
        .for_each(|node| start_waiting(&mut cluster, node, &mistyped, &["--cluster-id", "shop"]));
    start_with(&mut cluster, 3, &["--cluster", &mistyped, "--cluster-id", "shop", "--peer", &peer]);
    eventually("node 3 has stored its cluster", || fs::metadata(cluster.data_dir(3).join("identity")));
    (1..=3).for_each(|node| cluster.kill(node));
    let members = cluster.members();
    (1..=3).for_each(|node| start_with(&mut cluster, node, &["--cluster", &members, "--cluster-id", "shop"]));
    assert_forms(&cluster);
}

#[test]
fn a_corrected_node_waits_until_the_others_are_corrected_too() {
    let mut cluster = Cluster::new(3, &[]);
    let mistyped = list(&cluster, &format!("3={}", unused_address()));
    let members = cluster.members();
    [1, 2].into_iter().for_each(|node| start_waiting(&mut cluster, node, &mistyped, &[]));
    cluster.kill(1);
    start_with(&mut cluster, 1, &["--cluster", &members]);
    logs(&cluster, 1, "waiting for node 2");
    cluster.kill(2);
    [2, 3].into_iter().for_each(|node| start_with(&mut cluster, node, &["--cluster", &members]));
    assert_forms(&cluster);
}

#[test]
fn the_only_node_with_a_typo_continues_an_interrupted_correction() {
    let mut cluster = Cluster::new(3, &[]);
    let mistyped = list(&cluster, &format!("3={}", unused_address()));
    let members = cluster.members();
    start_waiting(&mut cluster, 1, &mistyped, &[]);
    cluster.kill(1);
    [2, 3].into_iter().for_each(|node| start_waiting(&mut cluster, node, &members, &[]));
    let directory = cluster.data_dir(1);
    fs::write(directory.join("first-start"), "").unwrap();
    fs::remove_file(directory.join("identity")).unwrap();
    fs::write(directory.join("notes.txt"), "the operator's").unwrap();
    start_with(&mut cluster, 1, &["--cluster", &members]);
    assert_forms(&cluster);
    assert!(directory.join("notes.txt").exists());
}

#[test]
fn a_directory_that_has_voted_gets_no_vote_in_another_list() {
    let mut cluster = Cluster::start(3, &[]);
    assert_forms(&cluster);
    (1..=3).for_each(|node| cluster.kill(node));
    assert_refuses(&cluster, 1, &list(&cluster, &format!("3={}", unused_address())));
    assert_refuses(&cluster, 1, &list(&cluster, &format!("4={}", cluster.peer(3))));
    (1..=3).for_each(|node| cluster.start_node(node));
    reads(&cluster, 1, "formed");
}

#[test]
fn a_node_whose_peers_have_bootstrapped_without_its_vote_starts_no_second_cluster() {
    let mut cluster = Cluster::new(3, &[]);
    let members = cluster.members();
    start_waiting(&mut cluster, 3, &members, &[]);
    cluster.kill(3);
    unmount(&cluster, 3);
    (1..=3).for_each(|node| start_with(&mut cluster, node, &["--cluster", &members]));
    assert_forms(&cluster);
    cluster.kill(3);
    let directory = cluster.data_dir(3);
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(directory.with_extension("disk"), &directory).unwrap();
    let own = format!("3={}", cluster.peer(3));

    // The first cluster runs, at addresses that the new list lacks.
    let elsewhere = format!("1={},2={},{own}", unused_address(), unused_address());
    start_with(&mut cluster, 3, &["--cluster", &elsewhere]);
    logs(&cluster, 3, &format!("waiting for node 1 at {}", cluster.peer(1)));

    // The first cluster is down. A list either drops its majority, or needs a node that has voted.
    (1..=3).for_each(|node| cluster.kill(node));
    assert_refuses(&cluster, 3, &own);
    let pair = format!("1={},{own}", cluster.peer(1));
    assert_refuses(&cluster, 1, &pair);
    start_with(&mut cluster, 3, &["--cluster", &pair]);
    eventually("node 3 waits", || {
        let reply = http::get(cluster.http[2], "/readyz?verbose").map_err(|error| error.to_string())?;
        if reply.status == 503 && reply.body.contains("waits for node 1") { Ok(()) } else { Err(reply.body) }
    });
}
