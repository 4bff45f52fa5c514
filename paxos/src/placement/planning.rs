//! Observes the nodes and records the [planner](super::planner)'s decisions, on the leader of the home group.
//!
//! A new leader starts its observations over, which can only delay a decision.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, timeout};

use super::{
    client::Client,
    error::Error,
    home_members,
    planner::{self, Healths},
    record::Record,
    voters::Health,
};
use crate::{
    core::Status,
    types::{Member, NodeId, Slot},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a node must have kept up with the home group to count as stable.
const SETTLING_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Behind,
    Current,
}

struct Observations {
    /// Each member's state, and when it began.
    states: BTreeMap<NodeId, (State, Instant)>,
    /// The commit index that a member must have reached, which is at least an interval old.
    expected: Slot,
    /// The commit index that is expected next, and when it was read.
    next: (Slot, Instant),
}

impl Observations {
    fn new() -> Self {
        Self { states: BTreeMap::new(), expected: Slot::ZERO, next: (Slot::ZERO, Instant::now()) }
    }

    fn update(&mut self, own: NodeId, status: &Status) -> Healths {
        if self.next.1.elapsed() >= INTERVAL {
            (self.expected, self.next) = (self.next.0, (status.chosen, Instant::now()));
        }
        let observe = |member: &Member| {
            let state = match status.peers.get(&member.node).filter(|peer| peer.alive) {
                _ if member.node == own => State::Current,
                Some(peer) if peer.matched >= self.expected => State::Current,
                Some(_) => State::Behind,
                None => State::Down,
            };
            let earlier = self.states.get(&member.node).filter(|(earlier, _)| *earlier == state);
            (member.node, earlier.copied().unwrap_or((state, Instant::now())))
        };
        self.states = status.membership.members.iter().map(observe).collect();
        let health = |(state, since): &(State, Instant)| match state {
            State::Down => Health::Down(since.elapsed()),
            State::Current if since.elapsed() >= SETTLING_TIME => Health::Stable,
            State::Current | State::Behind => Health::Settling,
        };
        self.states.iter().map(|(node, observed)| (*node, health(observed))).collect()
    }
}

/// Returns when the home group has stopped. An idle cluster causes no messages.
pub(super) async fn run(client: &Client) {
    client
        .home
        .while_leader(|_| async {
            let (mut observations, mut changes) = (Observations::new(), client.map.clone());
            while !matches!(timeout(INTERVAL, changes.changed()).await, Ok(Err(_))) {
                if !client.local().is_enabled() {
                    observations = Observations::new();
                } else if let Err(error) = plan(client, &mut observations).await {
                    tracing::debug!(%error, "a placement plan was not recorded");
                }
            }
            Ok::<_, Error>(())
        })
        .await;
}

async fn plan(client: &Client, observations: &mut Observations) -> Result<(), Error> {
    // The map comes first, so that every node in it has had the chance to appear in the membership.
    let (map, group) = (client.local(), &client.home);
    let status = group.status().await.replica;
    if status.leader.is_none_or(|ballot| ballot.node != group.node()) {
        return Ok(());
    }
    let healths = observations.update(group.node(), &status);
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
