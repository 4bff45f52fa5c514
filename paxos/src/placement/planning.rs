//! Records the [planner](super::planner)'s decisions, on the leader of the home group.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{
    client::Client, error::Error, health::Observer, home_members, planner, record::Record, voters::Health,
};
use crate::{NodeId, node::Node, support::SmallMap};

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a drained node gets to delete its replicas. It never deletes a quarantined or disputed one, or any if its disk fails.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns when the home group has stopped. An idle cluster causes no messages.
pub(super) async fn run(node: &Node, client: &Client) {
    client
        .home
        .while_leader(|_| async {
            let mut observer = Observer::default();
            let mut changes = client.map.clone();
            let mut drained = SmallMap::new();
            while !matches!(timeout(INTERVAL, changes.changed()).await, Ok(Err(_))) {
                if !client.local().is_enabled() {
                    observer = Observer::default();
                } else if let Err(error) = plan(node, client, &mut observer, &mut drained).await {
                    tracing::debug!(%error, "a placement plan was not recorded");
                }
            }
            Ok::<_, Error>(())
        })
        .await;
}

/// `drained` has the time since which each draining node has not been needed.
async fn plan(
    node: &Node,
    client: &Client,
    observer: &mut Observer,
    drained: &mut SmallMap<NodeId, Instant>,
) -> Result<(), Error> {
    // The map comes first, so that every node in it has had the chance to appear in the membership.
    let map = client.local();
    let group = &client.home;
    let status = group.status_without_digest().await.replica;
    if status.leader.is_none_or(|ballot| ballot.node != group.node()) {
        return Ok(());
    }
    let mut healths = observer.update(node, &status, map.policy.replace_after);
    let is_drained = |node: NodeId| map.is_draining(node) && !map.needs(node);
    drained.retain(|node, _| is_drained(*node));
    for (node, health) in healths.iter_mut().filter(|(node, _)| is_drained(**node)) {
        if drained.entry(*node).or_insert_with(Instant::now).elapsed() >= RELEASE_TIMEOUT {
            *health = Health::Down(Duration::ZERO);
        }
    }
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
