//! Users that are deleted while they are connected to every node.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout};

use super::{
    cluster::{Cluster, Urls},
    plan::Plan,
    world::{World, pause},
};
use crate::{
    planted::{self, Bug},
    resp::Value,
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until a node executes a command that a user has sent after its deletion.
pub(super) async fn check(cluster: &Cluster) -> Result<Infallible, String> {
    let mut round = 0;
    loop {
        round += 1;
        let user = &format!("user-{round}");
        pause(0..1_000).await;
        if cluster.send_to_any(&format!("ACL SETUSER {user} on >secret ~* +@all")).await.is_err() {
            continue;
        }
        let log_in = async |node: u64| {
            let mut client = cluster.target.connect(node as usize, TIMEOUT).await.ok()?;
            let reply = client.call(&format!("AUTH {user} secret")).await.ok()?;
            (!matches!(reply, Value::Error(_))).then_some((node, client))
        };
        let clients = join_all(cluster.members_with_data().into_iter().map(log_in)).await;
        pause(0..2_000).await;
        while cluster.send_to_any(&format!("ACL DELUSER {user}")).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
        let attempts = clients.into_iter().flatten().map(async |(node, mut client)| {
            // The key is in a random group, and is never created.
            let command = format!("{} {user}", ["GET", "DEL", "PUBLISH channel"][fastrand::usize(..3)]);
            match client.call(&command).await {
                Ok(Value::Error(error)) if !error.starts_with("UNKNOWN") => Ok(()),
                Ok(reply) => Err(format!("node {node} lets a deleted user run {command}: {reply:?}")),
                Err(_) => Ok(()),
            }
        });
        try_join_all(attempts).await?;
    }
}

/// Runs the check for a while, and cuts off one node after the other. Returns its violation.
async fn check_through_partitions(bug: Option<Bug>) -> Option<String> {
    fastrand::seed(1);
    planted::plant(bug);
    let cluster =
        Cluster::new(Arc::new(World::new(Plan { voters: 3, ..Plan::with(0, &[]) })), Urls::default());
    cluster.start_members();
    cluster.wait_until_ready().await.unwrap();
    let cut_off = async {
        for node in (1..=3).cycle() {
            sleep(Duration::from_secs(2)).await;
            cluster.world.network.partition(&[node], cluster.last_machine());
            sleep(Duration::from_secs(4)).await;
            cluster.world.network.heal();
        }
    };
    tokio::select! {
        biased;
        checked = timeout(Duration::from_mins(4), check(&cluster)) => checked.ok()?.err(),
        () = cut_off => None,
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_is_cut_off_serves_no_deleted_user() {
    assert_eq!(check_through_partitions(None).await, None);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_serves_a_deleted_user_is_found() {
    let violation = check_through_partitions(Some(Bug::UsersLeaseNeverEnds)).await;
    assert!(violation.as_ref().is_some_and(|it| it.contains("lets a deleted user")), "{violation:?}");
}
