//! A service's member list is corrected after a first start, and a member gets a new address.

use paxos::{
    Ballot, ClusterId, GroupId, HardState, NodeId,
    storage::{Owner, WriteBatch, WriteOp},
};
use paxos_backends::Backend;

use crate::processes::{Cluster, eventually};

/// Nodes 1 and 2 have waited for node 3 at a wrong address, and are stopped.
fn mistyped(program: &str) -> Cluster {
    let mut cluster = Cluster::new(program);
    let members = cluster.members().replace(&cluster.peer(3), &cluster.peer(4));
    [1, 2].into_iter().for_each(|node| cluster.start(node, &members));
    for node in [1, 2] {
        eventually("waits for node 3", || cluster.log(node));
        cluster.kill(node);
    }
    cluster
}

#[test]
#[ignore = "slow"]
fn services_that_have_never_voted_use_a_corrected_list() {
    for program in ["store", "orders", "tenants"] {
        let mut cluster = mistyped(program);
        (1..=3).for_each(|node| cluster.start(node, &cluster.members()));
        cluster.wait_until_healthy();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_single_promise_rules_out_a_correction() {
    let cluster = mistyped("store");
    let manifest = std::fs::read(cluster.path("1/store.json")).unwrap();
    let manifest: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
    let id = u64::from_str_radix(manifest["cluster"].as_str().unwrap(), 16).unwrap();
    let owner = Owner { cluster: ClusterId(id), node: NodeId(1) };
    let mut log = paxos_backends::open(Backend::Wal, &cluster.path("1/log"), owner).unwrap();
    log.recover().await.unwrap();
    let state = HardState { promised: Ballot { round: 1, node: NodeId(2) }, ..HardState::default() };
    let ops = vec![WriteOp::HardState { group: GroupId(1), state }];
    log.write(WriteBatch { ops, sync: true }).await.unwrap();
    log.close().await.unwrap();
    cluster.expect(&cluster.serve(1, &cluster.members()), 1, "never voted");
}

#[test]
#[ignore = "slow"]
fn a_member_of_a_service_updates_its_address() {
    for program in ["store", "tenants"] {
        let mut cluster = Cluster::new(program);
        cluster.bootstrap("");
        cluster.stop(3);
        cluster.start(3, &format!("--peer {}", cluster.peer(4)));
        eventually(&cluster.peer(4), || cluster.run(&cluster.remote("member list")).1);
        cluster.wait_until_healthy();
    }
}
