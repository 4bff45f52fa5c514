//! Records the [planner](super::planner)'s decisions, on the leader of the home group.

use std::time::Duration;

use tokio::time::timeout;

use super::{client::Client, error::Error, health::Observer, home_members, planner, record::Record};
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns when the home group has stopped. An idle cluster causes no messages.
pub(super) async fn run(node: &Node, client: &Client) {
    client
        .home
        .while_leader(|_| async {
            let (mut observer, mut changes) = (Observer::default(), client.map.clone());
            while !matches!(timeout(INTERVAL, changes.changed()).await, Ok(Err(_))) {
                if !client.local().is_enabled() {
                    observer = Observer::default();
                } else if let Err(error) = plan(node, client, &mut observer).await {
                    tracing::debug!(%error, "a placement plan was not recorded");
                }
            }
            Ok::<_, Error>(())
        })
        .await;
}

async fn plan(node: &Node, client: &Client, observer: &mut Observer) -> Result<(), Error> {
    // The map comes first, so that every node in it has had the chance to appear in the membership.
    let (map, group) = (client.local(), &client.home);
    let status = group.status().await.replica;
    if status.leader.is_none_or(|ballot| ballot.node != group.node()) {
        return Ok(());
    }
    let healths = observer.update(node, &status, map.policy.replace_after);
    let plan = planner::plan(&map, &healths);
    if plan.changes(&map) {
        client.write(Record::Planned { revision: map.revision, plan: plan.clone() }).await?;
        for (group, planned) in plan.moves {
            tracing::info!(%group, "{planned}");
        }
        if let Some(why) = plan.waiting.filter(|why| map.waiting.as_ref() != Some(why)) {
            tracing::info!("placement is waiting: {why}");
        }
    } else if let Some(changes) = home_members::next_change(&map, &status.membership, &healths)
        && client.read().await?.revision == map.revision
        && let Err(error) = group.change_membership(status.membership.version, changes, false).await
    {
        tracing::debug!(%error, "the home group cannot change its members yet");
    }
    Ok(())
}
