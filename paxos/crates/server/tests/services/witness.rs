//! A service with a witness, on real processes.

use paxos_testkit::has_tool;

use crate::processes::{Cluster, eventually};

#[test]
#[ignore = "slow"]
fn a_witness_is_an_initial_member_carries_writes_over_and_is_replaced_with_an_empty_disk() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("ledger");
    let members = cluster.members();
    let witness = format!("{members} --witness");
    for (node, flags) in [(3, &witness), (2, &members), (1, &members)] {
        cluster.start(node, flags);
    }
    cluster.wait_until_healthy();
    assert!(cluster.curl(&cluster.http(3), "/metrics", &[]).ends_with(" 401"));
    assert!(cluster.curl(&cluster.http(3), "/status", &["-u", "admin:open: sesame"]).ends_with(" 200"));
    cluster.destroy(3);
    assert_eq!(cluster.admin("add 5"), "5");
    cluster.start(3, &witness);
    eventually("ready\n 200", || cluster.curl(&cluster.http(3), "/readyz", &[]));

    cluster.kill(2);
    assert_eq!(cluster.admin("add 1"), "6");
    cluster.destroy(1);
    cluster.start(2, "");
    eventually("EUR 6 200", || cluster.get(2, "/"));
    cluster.start(1, &members);
    cluster.wait_until_healthy();
}
