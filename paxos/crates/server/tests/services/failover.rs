//! Three processes of a service lose their leader. This is part of plain `cargo test`, so it must need no tool.

use serde_json::Value;

use crate::processes::Cluster;

#[test]
fn three_processes_keep_every_command_when_their_leader_is_killed() {
    let mut cluster = Cluster::new("ledger");
    cluster.bootstrap("");
    assert_eq!(cluster.admin("add 5"), "5");

    let groups: Value = serde_json::from_str(&cluster.admin("leader --output json")).unwrap();
    let leader = groups[0]["leader"].as_u64().unwrap() as usize;
    cluster.kill(leader);
    assert_eq!(cluster.admin("add 2"), "7");

    // The next majority includes the restarted node.
    cluster.start(leader, "");
    cluster.wait_until_healthy();
    cluster.kill(leader % 3 + 1);
    assert_eq!(cluster.admin("add 1"), "8");
}
