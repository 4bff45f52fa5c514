//! Administers a cluster from outside: retries, and the changes that take several requests.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use paxos::{
    NodeId,
    internal::{SmallMap, SmallSet, tasks::join_all},
};
use serde::de::DeserializeOwned;

use super::{
    failover::{Effect, with_failover},
    membership::Goal,
    outcome::{Outcome, Reason},
    protocol::{CallFailure, Protocol, from_json},
    report::Report,
    request::{Action, Request},
};
use crate::failure::{Exit, Failure, Result};

/// The delay before retrying a request that found no leader, or another change in progress.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often to retry while a node catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An endpoint, without its login, and its report.
pub(crate) type Answer = (String, Result<Report, CallFailure>);

#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) protocol: Arc<dyn Protocol>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) timeout: Duration,
    pub(crate) group: Option<u32>,
    pub(crate) force: bool,
    /// Receives each new reason why a change has to wait.
    pub(crate) on_wait: fn(&str),
}

impl Client {
    pub(crate) fn new(protocol: Arc<dyn Protocol>, endpoints: Vec<String>, timeout: Duration) -> Self {
        let endpoints = endpoints.iter().map(|it| protocol.normalize(it)).collect();
        Self {
            protocol,
            endpoints,
            timeout,
            group: None,
            force: false,
            on_wait: |why| tracing::info!(why, "waiting"),
        }
    }

    /// Each endpoint without its login, and a client that uses only that one.
    pub(crate) fn each_node(&self) -> impl Iterator<Item = (String, Self)> {
        self.endpoints
            .iter()
            .map(|it| (self.protocol.redact(it), Self { endpoints: vec![it.clone()], ..self.clone() }))
    }

    /// Executes `action` once, at the first endpoint that answers.
    pub(crate) async fn call<T: DeserializeOwned>(&self, action: Action) -> Result<T> {
        let request = Request { action, group: self.group, force: self.force };
        let send = |endpoint, _, timeout| self.protocol.send(endpoint, &request, timeout);
        let json =
            with_failover(&*self.protocol, &self.endpoints, self.timeout, Effect::Idempotent, send).await?;
        from_json(&json).map_err(Failure::error)
    }

    /// Executes `action`, and retries it within the timeout while a group has no leader or is busy.
    pub(crate) async fn execute(&self, action: Action) -> Result<Vec<Outcome>> {
        let mut client = self.clone();
        let deadline = Instant::now() + client.timeout;
        loop {
            let asked = Instant::now();
            let outcomes: Vec<Outcome> = client.call(action.clone()).await?;
            let took = asked.elapsed();
            let is_retryable =
                |outcome: &Outcome| matches!(outcome.reason, Some(Reason::NoLeader | Reason::Busy));
            client.timeout = deadline.saturating_duration_since(Instant::now());
            // Retry only if the retry has time to finish: this definite answer is better than a timeout.
            if !outcomes.iter().any(is_retryable) || client.timeout <= RETRY_DELAY + took {
                return Ok(outcomes);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            client.timeout -= RETRY_DELAY;
            // Try the next endpoint, because this one may be partitioned from the others.
            client.endpoints.rotate_left(1);
        }
    }

    pub(crate) async fn change(&self, node: u64, goal: Goal) -> Result<Vec<Outcome>> {
        self.execute(Action::Change { node: NodeId(node), goal }).await
    }

    /// Retries for up to `limit` while a node is catching up.
    pub(crate) async fn change_within(&self, node: u64, goal: Goal, limit: Duration) -> Result<Vec<Outcome>> {
        let deadline = Instant::now() + limit;
        let mut reported = String::new();
        loop {
            let outcomes = self.change(node, goal.clone()).await;
            let waits = match &outcomes {
                Ok(outcomes) => waits_for(outcomes),
                // The quorum may be lost only briefly.
                Err(failure) if failure.exit == Exit::NoQuorum => Some(failure.text.clone()),
                Err(_) => None,
            };
            let Some(why) = waits.filter(|_| Instant::now() + POLL_INTERVAL < deadline) else {
                return outcomes;
            };
            if why != reported {
                (self.on_wait)(&why);
                reported = why;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Every step is idempotent. The last step swaps the two nodes atomically, so the quorum never grows and
    /// never depends on the new node before it has caught up.
    pub(crate) async fn replace(
        &self,
        old: u64,
        new: u64,
        address: &str,
        limit: Duration,
    ) -> Result<Vec<Outcome>> {
        if self.is_sharded().await {
            return self.replace_sharded(old, new, address, limit).await;
        }
        let listed: Vec<Outcome> = self.execute(Action::Members).await?;
        exit_status(&listed)?;
        if let Some(group) =
            listed.iter().find(|group| group.members.iter().all(|it| it.id != old && it.id != new))
        {
            let group = group.group;
            let program = self.protocol.program();
            let why = format!("group {group}: node {old} is not a member; see '{program} member list'");
            return Err(Failure::new(Exit::NotFound, why));
        }
        exit_status(&self.change(new, Goal::Added(address.into())).await?)?;
        let limit = if self.force { Duration::ZERO } else { limit };
        self.change_within(old, Goal::Replaced(NodeId(new), address.into()), limit).await
    }

    async fn replace_sharded(
        &self,
        old: u64,
        new: u64,
        address: &str,
        limit: Duration,
    ) -> Result<Vec<Outcome>> {
        if old == new {
            return Err(Failure::usage(format!(
                "node {old} cannot replace itself; give the new node a new ID"
            )));
        }
        exit_status(&self.change(new, Goal::Added(address.into())).await?)?;
        self.set_draining(old, true).await?;
        self.drain(|node| node == old, limit).await?;
        Ok(vec![drained()])
    }

    /// Removes the members with an id above `last`, one at a time.
    pub(crate) async fn shrink(&self, last: u64, limit: Duration) -> Result<Vec<Outcome>> {
        if self.is_sharded().await {
            return self.drain(|node| node > last, limit).await.map(|_| vec![drained()]);
        }
        let mut outcomes: Vec<Outcome> = self.execute(Action::Leader).await?;
        exit_status(&outcomes)?;
        // A node that lags may not know all members.
        let answers = self.ask_cluster().await;
        let mut members = Vec::new();
        // The first group comes last, so that its roles count.
        for &Outcome { group, .. } in outcomes.iter().rev() {
            let current = reports(&answers)
                .flat_map(|report| &report.groups)
                .filter(|it| it.group == group && it.in_sync);
            let newest = current.max_by_key(|it| it.membership_version);
            let unknown =
                || Failure::new(Exit::NoQuorum, format!("group {group}: no node that answers is in sync"));
            members.extend(newest.ok_or_else(unknown)?.members.clone());
        }
        let members: SmallMap<_, _> = members.into_iter().map(|member| (member.id, member)).collect();
        let (kept, leaving): (Vec<_>, Vec<_>) = members.into_values().partition(|member| member.id <= last);
        if kept.is_empty() {
            return Err(Failure::usage(format!(
                "no member has an id of {last} or less, so none would remain"
            )));
        }
        let mut spares =
            kept.into_iter().filter(|it| !it.votes() && !it.is_witness() && it.alive != Some(false));
        for member in leaving.iter().rev() {
            let spare = if member.votes() { spares.next() } else { None };
            let goal = spare.map_or(Goal::Removed, |it| Goal::Replaced(NodeId(it.id), it.address));
            outcomes = self.change_within(member.id, goal, limit).await?;
            // A node may have joined only some of the groups.
            outcomes.retain(|group| group.reason != Some(Reason::NotFound));
            exit_status(&outcomes)?;
        }
        Ok(outcomes)
    }

    /// Asks all endpoints for their status, concurrently.
    pub(crate) async fn ask_all(&self) -> Vec<Answer> {
        let answers = join_all(self.endpoints.iter().map(|it| self.protocol.status(it, self.timeout))).await;
        self.endpoints.iter().map(|it| self.protocol.redact(it)).zip(answers).collect()
    }

    /// Asks the endpoints, and then the other members that they report.
    pub(crate) async fn ask_cluster(&self) -> Vec<Answer> {
        let mut answers = self.ask_all().await;
        answers.extend(Self { endpoints: self.other_members(&answers), ..self.clone() }.ask_all().await);
        answers
    }

    /// A client whose endpoints also include the other members that the present ones report.
    pub(crate) async fn whole_cluster(&self) -> Self {
        let others = self.other_members(&self.ask_all().await);
        Self { endpoints: [self.endpoints.clone(), others].concat(), ..self.clone() }
    }

    fn other_members(&self, answers: &[Answer]) -> Vec<String> {
        let known: SmallSet<u64> = reports(answers).map(|report| report.node_id).collect();
        let members = reports(answers).flat_map(|report| &report.groups).flat_map(|group| &group.members);
        let others: SmallSet<String> = members
            .filter(|member| !known.contains(&member.id))
            .filter_map(|member| {
                Some(self.protocol.with_address(self.endpoints.first()?, member.resp.as_ref()?))
            })
            .filter(|address| !self.endpoints.contains(address))
            .collect();
        Vec::from_iter(others)
    }
}

/// The outcome of a drain, which ends with the node's removal from the first group.
fn drained() -> Outcome {
    Outcome { ok: true, changed: Some(true), ..Outcome::default() }
}

pub(crate) fn reports(answers: &[Answer]) -> impl Iterator<Item = &Report> {
    answers.iter().flat_map(|(_, answer)| answer)
}

/// Success, or a failure that names every group that failed.
pub(crate) fn exit_status(outcomes: &[Outcome]) -> Result {
    let failed: Vec<&Outcome> = outcomes.iter().filter(|outcome| !outcome.ok).collect();
    if failed.is_empty() {
        return Ok(Exit::Ok);
    }
    let all = |reason| failed.iter().all(|outcome| outcome.reason == Some(reason));
    let exit = if all(Reason::NoLeader) {
        Exit::NoQuorum
    } else if all(Reason::NotFound) {
        Exit::NotFound
    } else {
        Exit::Error
    };
    Err(Failure::new(exit, failed.into_iter().map(describe).collect::<Vec<_>>().join("; ")))
}

fn describe(failed: &Outcome) -> String {
    format!("group {}: {}", failed.group, failed.error.as_deref().unwrap_or("it failed"))
}

/// The reason to wait, if every group that failed may still succeed.
fn waits_for(outcomes: &[Outcome]) -> Option<String> {
    let failed: Vec<&Outcome> = outcomes.iter().filter(|outcome| !outcome.ok).collect();
    let is_temporary = |outcome: &&Outcome| {
        use Reason::{Behind, Busy, NoLeader, Unknown, Unreachable};
        matches!(outcome.reason, Some(Behind | Busy | NoLeader | Unknown | Unreachable))
    };
    failed.first().filter(|_| failed.iter().all(is_temporary)).map(|first| describe(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(group: u32, reason: Reason) -> Outcome {
        Outcome { group, reason: Some(reason), error: Some("why".into()), ..Outcome::default() }
    }

    #[test]
    fn the_exit_code_says_what_all_failures_have_in_common() {
        let done = Outcome { ok: true, ..Outcome::default() };
        let exit = |outcomes: &[Outcome]| exit_status(outcomes).unwrap_or_else(|failure| failure.exit);
        assert_eq!(exit(std::slice::from_ref(&done)), Exit::Ok);
        assert_eq!(exit(&[done, failed(1, Reason::NoLeader)]), Exit::NoQuorum);
        assert_eq!(exit(&[failed(0, Reason::NotFound), failed(1, Reason::NotFound)]), Exit::NotFound);
        assert_eq!(exit(&[failed(0, Reason::NotFound), failed(1, Reason::NoLeader)]), Exit::Error);
        assert_eq!(exit(&[failed(0, Reason::Refused)]), Exit::Error);
    }

    #[test]
    fn every_group_that_failed_is_named() {
        let failure = exit_status(&[failed(0, Reason::Busy), failed(7, Reason::Busy)]).unwrap_err();
        assert_eq!(failure.text, "group 0: why; group 7: why");
    }

    #[test]
    fn only_temporary_failures_are_waited_for() {
        let failed =
            |reason| Outcome { reason: Some(reason), error: Some("why".into()), ..Outcome::default() };
        let done = Outcome { ok: true, ..Outcome::default() };
        assert_eq!(waits_for(std::slice::from_ref(&done)), None);
        let waiting = Some("group 0: why".to_owned());
        assert_eq!(waits_for(&[done, failed(Reason::Behind)]), waiting);
        assert_eq!(waits_for(&[failed(Reason::Behind), failed(Reason::NotFound)]), None);
    }
}
