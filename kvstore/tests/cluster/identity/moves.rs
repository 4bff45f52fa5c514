//! A node updates its own address in the membership, and a copy of it does not.

use std::fs;

use kvstore_testkit::{Cluster, eventually, free_ports, signal};

use super::{Copy, copy_directory, logs, reads, records_disks, start_with, unmount, write};

/// The address of `node` in each group, as node 1 knows it.
fn addresses(cluster: &Cluster, node: usize) -> Vec<String> {
    let status = eventually("a status", || cluster.status(1));
    let groups = status["groups"].as_array().expect("groups");
    let members = groups.iter().flat_map(|group| group["members"].as_array().expect("members"));
    let listed = members.filter(|member| member["id"] == node);
    listed.map(|member| member["address"].as_str().expect("an address").into()).collect()
}

fn wait_until_listed(cluster: &Cluster, node: usize) {
    eventually("the membership has the new address", || {
        let listed = addresses(cluster, node);
        let is_new = !listed.is_empty() && listed.iter().all(|address| *address == cluster.peer(node));
        if is_new { Ok(()) } else { Err(listed) }
    });
}

fn start_at_new_address(cluster: &mut Cluster, node: usize) {
    cluster.peers[node - 1] = free_ports(1)[0];
    let peer = cluster.peer(node);
    start_with(cluster, node, &["--peer", &peer]);
}

fn started(size: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(size, flags);
    write(&cluster, 1, "before");
    (1..=size).for_each(|node| records_disks(&cluster, node, size));
    cluster
}

fn wait_for_advice(copy: &Copy) {
    eventually("the copy leaves the update to the operator", || {
        let log = copy.read_log();
        if log.contains("the membership has another address") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn a_single_node_with_a_new_address_can_grow() {
    let mut cluster = started(1, &[]);
    cluster.kill(1);
    start_at_new_address(&mut cluster, 1);
    let joined = cluster.join_node();
    reads(&cluster, joined, "before");
    wait_until_listed(&cluster, 1);
}

#[test]
fn a_member_updates_its_address_also_after_an_interrupted_attempt() {
    let mut cluster = started(3, &["--groups", "2"]);
    (1..=3).for_each(|node| cluster.kill(node));
    start_at_new_address(&mut cluster, 3);
    logs(&cluster, 3, "does not have this node's new address yet");
    cluster.kill(3);
    (1..=3).for_each(|node| cluster.start_node(node));
    wait_until_listed(&cluster, 3);
    reads(&cluster, 3, "before");
}

#[test]
fn the_copied_nodes_of_a_named_cluster_record_their_new_addresses() {
    let mut cluster = started(3, &["--cluster-id", "shop"]);
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
        unmount(&cluster, node);
        copy_directory(&cluster.data_dir(node).with_extension("disk"), &cluster.data_dir(node));
    }
    cluster.peers = free_ports(3);
    let members: Vec<_> = (1..=3).map(|node| format!("{node}={}", cluster.peer(node))).collect();
    (1..=3).for_each(|node| start_with(&mut cluster, node, &["--cluster", &members.join(",")]));
    (1..=3).for_each(|node| wait_until_listed(&cluster, node));
}

#[test]
fn a_file_copy_does_not_take_the_address_of_a_node_that_is_down() {
    for is_listed in [false, true] {
        let mut cluster = started(3, &["--cluster-id", "shop"]);
        assert!(cluster.terminate(3).success());
        let port = free_ports(1)[0];
        let members = cluster.members().replace(&format!(":{}", cluster.peers[2]), &format!(":{port}"));
        let flags = if is_listed { vec!["--cluster", &members] } else { Vec::new() };
        let copy = Copy::start(3, &Copy::of(&cluster, 3), port, &flags);
        wait_for_advice(&copy);
        cluster.start_node(3);
        write(&cluster, 3, "after");
        assert_eq!(addresses(&cluster, 3), [cluster.peer(3)]);
    }
}

#[test]
fn a_disk_image_that_has_met_its_original_never_takes_its_address() {
    for is_paused in [false, true] {
        let mut cluster = started(3, &[]);
        signal(cluster.pid(3), "-STOP");
        let image = Copy::of(&cluster, 3);
        // Without this file, the copy passes for the original, as an image does.
        fs::remove_file(image.join("origin")).unwrap();
        let port = free_ports(1)[0];
        if is_paused {
            wait_for_advice(&Copy::start(3, &image, port, &[]));
        } else {
            signal(cluster.pid(3), "-CONT");
            assert!(Copy::start(3, &image, port, &[]).wait_for_failure().contains("on a copy of the disk"));
        }

        // A supervisor restarts the image while the original is down.
        cluster.kill(3);
        let copy = Copy::start(3, &image, port, &[]);
        wait_for_advice(&copy);
        cluster.start_node(3);
        write(&cluster, 3, "after");
        assert_eq!(addresses(&cluster, 3), [cluster.peer(3)]);
    }
}

#[test]
fn a_disk_image_that_starts_before_its_original_gives_up_once_it_meets_it() {
    let mut cluster = started(3, &[]);
    (1..=3).for_each(|node| cluster.kill(node));
    let image = Copy::of(&cluster, 3);
    fs::remove_file(image.join("origin")).unwrap();
    let port = free_ports(1)[0];
    let early = Copy::start(3, &image, port, &[]);
    eventually("the image asks for its address", || {
        early.read_log().contains("does not have this node's new address yet").then_some(()).ok_or("no")
    });
    drop(early);
    cluster.start_node(3);
    eventually("the original runs", || cluster.status(3));
    Copy::start(3, &image, port, &[]).wait_for_failure();

    cluster.kill(3);
    [1, 2].into_iter().for_each(|node| cluster.start_node(node));
    wait_for_advice(&Copy::start(3, &image, port, &[]));
    assert_eq!(addresses(&cluster, 3), [cluster.peer(3)]);
}
