//! Polls `/status`, as monitoring does, and compares its verdict with the truth.

use std::{convert::Infallible, time::Duration};

use futures_util::future::join_all;
use paxos::Group;
use paxos_server::{admin::Report, internal::Verdict};
use serde::Deserialize as _;
use serde_json::Value as Json;
use tokio::time::Instant;

use super::{archive::Archive, cluster::Cluster, world::pause};
use crate::program::with_plugins;

/// How long a node that has stopped may still count as up.
const DETECTION: Duration = Duration::from_secs(3);

/// Returns a violation.
pub(super) async fn watch(cluster: &Cluster, archive: &Archive) -> Result<Infallible, String> {
    loop {
        pause(200..1_000).await;
        let began = Instant::now();
        let before = tolerated(cluster, began);
        let asked = cluster.members_with_data().into_iter().map(|node| cluster.status::<Json>(node));
        let statuses: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        statuses.iter().for_each(|status| archive.note(status));
        // A node that is starting answers with less than a report.
        let reports: Vec<_> = statuses.iter().filter_map(|status| Report::deserialize(status).ok()).collect();
        let program = with_plugins(paxos::plugins::Plugins::default());
        let Verdict { text, .. } = Verdict::of(program, &reports.iter().collect::<Vec<_>>());
        let most = before.max(tolerated(cluster, began));
        if claimed(&text) > most {
            return Err(format!("at most {most} failures are tolerated, but the status is: {text}"));
        }
    }
}

/// The number in "1 failure is tolerated" or "2 failures are tolerated".
fn claimed(verdict: &str) -> usize {
    let claim =
        verdict.split_once(" failure is tolerated").or_else(|| verdict.split_once(" failures are tolerated"));
    claim.and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok()).unwrap_or_default()
}

/// How many of its voters every group can lose, if those that were up shortly before `at` still are.
fn tolerated(cluster: &Cluster, at: Instant) -> usize {
    let spare = |replica: &Group| {
        let voters: Vec<_> = replica.membership().borrow().voters().collect();
        let up = voters
            .iter()
            .filter(|voter| cluster.down_since(voter.0).is_none_or(|since| since + DETECTION >= at));
        up.count().saturating_sub(voters.len() / 2 + 1)
    };
    let newest = |group| {
        cluster.processes.replicas(group).into_iter().max_by_key(|it| it.membership().borrow().version)
    };
    let groups = cluster.world.plan.group_ids().into_iter().filter_map(newest);
    groups.map(|replica| spare(&replica)).min().unwrap_or_default()
}
