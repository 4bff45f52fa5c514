//! Maintenance of a node. The client notifies all nodes that are up, the others learn of it from their peers, and each
//! stores it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::{Mutex, PoisonError, Weak},
    time::{Duration, Instant},
};

use paxos::{
    NodeId,
    internal::{NodeExt as _, tasks::join_all},
};
use serde::de::DeserializeOwned;

use super::{
    client::{Client, exit_status},
    context::Context,
    outcome::{Outcome, Reason},
    protocol::CallFailure,
    report::{GroupReport, MemberReport, Report},
    request::{Action, RequestError},
};
use crate::{
    failure::{Exit, Failure, Result},
    platform::Prober,
    state_file,
};

/// The latest request for each node, including cancellations.
const REQUESTS: &str = "maintenance-requests.json";
/// Maps node ids to Unix times in seconds. Release 0.2.3 has stored nothing else; any later request overrides it.
const ENDS: &str = "maintenance.json";
const MAX_DURATION: Duration = Duration::from_hours(30 * 24);
/// A machine that is switched off does not refuse connections.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

static SAVING: Mutex<()> = Mutex::new(());

pub(super) async fn execute(
    local: &Context<'_>,
    node: NodeId,
    duration: Duration,
) -> Result<Outcome, RequestError> {
    if duration > MAX_DURATION {
        return Err("maintenance lasts at most 30 days; to take a node out for longer, remove it".into());
    }
    let (Some(first), Some(consensus)) = (local.groups.first(), local.consensus.upgrade()) else {
        return Err(RequestError::Unavailable("this node is stopping".into()));
    };
    let is_stranger = |now: &paxos::Membership| now.version > 0 && now.member(node).is_none();
    if is_stranger(&first.membership().borrow()) && !duration.is_zero() && !local.is_removed() {
        let why = format!("node {node} is not a member; see '{} member list'", local.program);
        return Ok(Outcome::failure(first, Reason::NotFound, why));
    }
    consensus.set_maintenance(node, duration);
    drop(consensus);
    if let Some(root) = local.data_dir {
        save(local.consensus, local.prober, root)
            .await
            .map_err(|why| format!("cannot write {REQUESTS}: {why}"))?;
    }
    Ok(Outcome::success(first))
}

/// Stores what the node knows, if that has changed.
pub(crate) async fn save(consensus: &Weak<paxos::Node>, prober: &Prober, data_dir: &Path) -> io::Result<()> {
    let consensus = consensus.clone();
    let root = data_dir.to_owned();
    let save = move || {
        // Held until the file is replaced, so that an older state never overwrites a newer one.
        let _saving = SAVING.lock().unwrap_or_else(PoisonError::into_inner);
        let requests = consensus.upgrade().map_or_default(|node| node.merge_maintenance(Vec::new()));
        if requests.is_empty() {
            return Ok(());
        }
        state_file::write(&root.join(REQUESTS), &serde_json::to_string(&requests)?)
    };
    prober.platform.blocking(save).await?
}

/// Resumes the maintenance that a node knew of before its restart.
pub(crate) fn resume(consensus: &paxos::Node, data_dir: &Path) {
    let ends: BTreeMap<u64, u64> = load(&data_dir.join(ENDS));
    consensus.merge_maintenance(
        ends.into_iter().map(|(node, end)| (NodeId(node), (0, end.saturating_mul(1_000)))).collect(),
    );
    consensus.merge_maintenance(load(&data_dir.join(REQUESTS)));
}

fn load<T: Default + DeserializeOwned>(file: &Path) -> T {
    let parsed = state_file::read(file)
        .and_then(|text| Ok(text.map(|it| serde_json::from_slice(it.as_bytes())).transpose()?));
    let parsed =
        parsed.inspect_err(|error| tracing::warn!(%error, "ignoring {}, which is damaged", file.display()));
    parsed.ok().flatten().unwrap_or_default()
}

/// The groups that have no majority in sync without `node`.
fn needing(node: u64, reports: &[&Report]) -> BTreeSet<u32> {
    let is_in_sync = |group: u32, voter: &MemberReport| match reports.iter().find(|it| it.node_id == voter.id)
    {
        Some(report) => report.groups.iter().any(|it| it.group == group && it.in_sync),
        None => voter.is_witness() && voter.alive == Some(true),
    };
    let needs = |group: &&GroupReport| {
        let voters = || group.members.iter().filter(|member| member.votes());
        let others = voters().filter(|voter| voter.id != node && is_in_sync(group.group, voter));
        voters().any(|voter| voter.id == node) && others.count() <= voters().count() / 2
    };
    reports.iter().flat_map(|report| &report.groups).filter(needs).map(|group| group.group).collect()
}

/// What the operator should know after a request for maintenance.
pub(crate) struct Caveats {
    pub(crate) unreachable: Vec<String>,
    /// The groups that would stop together with the node.
    pub(crate) needed_by: BTreeSet<u32>,
}

impl Client {
    /// Begins the maintenance of `node` and waits until it leads nothing, or ends it if `duration` is zero.
    pub(crate) async fn maintain(&self, node: u64, duration: Duration) -> Result<Caveats> {
        let survey = Self { timeout: self.timeout.min(SURVEY_TIMEOUT), ..self.clone() }.whole_cluster().await;
        let answers = survey.ask_all().await;
        let reports: Vec<_> = answers.iter().flat_map(|(_, answer)| answer).collect();
        let needed_by = if duration.is_zero() { BTreeSet::new() } else { needing(node, &reports) };
        let cluster = Self { group: None, timeout: self.timeout, ..survey };
        let nodes = cluster.each_node().zip(answers);
        let (up, down): (Vec<_>, Vec<_>) =
            nodes.partition(|(_, (_, answer))| answer.as_ref().map_or_else(CallFailure::is_reply, |_| true));
        if up.is_empty() {
            return Err(Failure::new(Exit::NoQuorum, "no node can be reached; see --endpoints"));
        }
        let action = Action::Maintain { node: NodeId(node), duration };
        let notify = async |(endpoint, client): &(String, Self)| {
            let result = client.call::<Vec<Outcome>>(action.clone()).await.and_then(|it| exit_status(&it));
            result.map_err(|it| Failure::new(it.exit, format!("{endpoint}: {it}")))
        };
        join_all(up.iter().map(|(node, _)| notify(node))).await.into_iter().collect::<Result<Vec<_>>>()?;
        let own = up.iter().find(|(_, (_, answer))| answer.as_ref().is_ok_and(|it| it.node_id == node));
        if let Some(((_, client), _)) = own.filter(|_| !duration.is_zero()) {
            client.wait_until_follower(node).await?;
        }
        Ok(Caveats { unreachable: down.into_iter().map(|((endpoint, _), _)| endpoint).collect(), needed_by })
    }

    /// The only endpoint is that of `node`.
    async fn wait_until_follower(&self, node: u64) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let Some((_, answer)) = self.ask_all().await.pop() else { return Ok(()) };
            let report = answer.map_err(Failure::error)?;
            let Some(led) = report.groups.iter().find(|group| group.is_leader) else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(Failure::error(format!(
                    "node {node} is in maintenance, but still leads group {}, because no other voter has taken over; \
                     see '{} status'",
                    led.group,
                    self.protocol.program()
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
