//! Maintenance of a node. Any node may come to lead, so the client notifies all, and each stores the end time.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use paxos::NodeId;
use tokio::sync::Mutex;

use super::{
    client::{Client, exit_status, require_current_release},
    context::Context,
    outcome::{Outcome, Reason},
    protocol::CallFailure,
    request::{Action, RequestError},
};
use crate::{
    failure::{Exit, Failure, Result},
    manifest::replace_file,
};

/// Maps node ids to Unix times in seconds.
const FILE: &str = "maintenance.json";
const MAX_DURATION: Duration = Duration::from_hours(30 * 24);
/// A machine that is switched off does not refuse connections.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

static SAVING: Mutex<()> = Mutex::const_new(());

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
    if let Some(file) = local.data_dir.map(|root| root.join(FILE)) {
        // Held until the file is replaced, so that an older state never overwrites a newer one.
        let saving = SAVING.lock().await;
        let (platform, remaining) = (&local.prober.platform, consensus.maintenance());
        drop(consensus);
        let now = platform.unix_time();
        let ends: BTreeMap<_, _> =
            remaining.into_iter().map(|(node, left)| (node.0, (now + left).as_secs() + 1)).collect();
        let save = move || {
            let _saving = saving;
            replace_file(&file, &serde_json::to_vec(&ends)?)
        };
        let saved = platform.blocking(move || save().map_err(|error| error.to_string())).await;
        saved
            .map_err(|error| error.to_string())
            .flatten()
            .map_err(|why| format!("cannot write {FILE}: {why}"))?;
    }
    Ok(Outcome::success(first))
}

/// Resumes the maintenance that a node knew of before its restart.
pub(crate) fn resume(consensus: &paxos::Node, data_dir: &Path, unix_time: Duration) {
    let Ok(json) = fs::read(data_dir.join(FILE)) else { return };
    let ends = serde_json::from_slice::<BTreeMap<u64, u64>>(&json);
    let ends = ends.inspect_err(|error| tracing::warn!(%error, "ignoring {FILE}, which is damaged"));
    for (node, end) in ends.unwrap_or_default() {
        consensus.set_maintenance(
            NodeId(node),
            Duration::from_secs(end).saturating_sub(unix_time).min(MAX_DURATION),
        );
    }
}

impl Client {
    /// Begins the maintenance of `node` and waits until it leads nothing, or ends it if `duration` is zero. Returns
    /// the endpoints that could not be reached.
    pub(crate) async fn maintain(&self, node: u64, duration: Duration) -> Result<Vec<String>> {
        let survey = Self { timeout: self.timeout.min(SURVEY_TIMEOUT), ..self.clone() }.whole_cluster().await;
        let answers = survey.ask_all().await;
        require_current_release(&answers, "maintenance")?;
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
        let own =
            up.iter().find(|(_, (_, answer))| answer.as_ref().is_ok_and(|it| it.report.node_id == node));
        if let Some(((_, client), _)) = own.filter(|_| !duration.is_zero()) {
            client.wait_until_follower(node).await?;
        }
        Ok(down.into_iter().map(|((endpoint, _), _)| endpoint).collect())
    }

    /// The only endpoint is that of `node`.
    async fn wait_until_follower(&self, node: u64) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let Some((_, answer)) = self.ask_all().await.pop() else { return Ok(()) };
            let report = answer.map_err(Failure::error)?.report;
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
