//! Administrative requests as `KV.*` commands.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{NodeId, plugins::Plugins};
use paxos_server::{
    Program,
    admin::{Action, CallFailure, Goal, PlacementChange, Protocol, Report, Request},
    internal::CONNECT_TIMEOUT,
};

use crate::{
    net::{
        CallError, Client, Login, Secret, default_login, from_json, redact, with_host, without_default_login,
    },
    platform::{Platform, System},
    program::with_plugins,
    resp::Value,
};

#[derive(Debug)]
pub(crate) struct Resp(pub(crate) Arc<dyn Platform>);

/// The protocol on the real network.
pub(crate) fn system(plugins: Plugins) -> Arc<dyn Protocol> {
    Arc::new(Resp(Arc::new(System(plugins))))
}

#[async_trait]
impl Protocol for Resp {
    fn program(&self) -> Program {
        with_plugins(self.0.plugins())
    }

    fn password(&self) -> Option<Secret> {
        default_login().map(|login| login.secret.clone())
    }

    async fn send(&self, endpoint: &str, request: &Request, timeout: Duration) -> Result<Bytes, CallFailure> {
        let mut client =
            self.0.connect(endpoint, timeout.min(CONNECT_TIMEOUT)).await.map_err(CallError::from)?;
        client.set_timeout(timeout);
        let words = command(request).ok_or_else(|| CallError::Reply("kvstore has no such request".into()))?;
        match client
            .call(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
            .await
            .map_err(CallError::from)?
        {
            Value::Bulk(json) => Ok(json),
            other => Err(CallError::Reply(other.to_text()).into()),
        }
    }

    async fn status(&self, endpoint: &str, timeout: Duration) -> Result<Report, CallFailure> {
        Ok(fetch_report(endpoint, None, timeout).await?)
    }

    fn redact(&self, endpoint: &str) -> String {
        redact(endpoint)
    }

    fn with_address(&self, known: &str, address: &str) -> String {
        with_host(known, address)
    }
}

/// `login` takes precedence over any other login.
pub(crate) async fn fetch_report(
    address: &str,
    login: Option<&Login>,
    timeout: Duration,
) -> Result<Report, CallError> {
    match fetch_as(address, login, timeout).await {
        // An empty node does not know the cluster's users yet, and may report without a login.
        Err(error) => {
            fetch_as(&without_default_login(&redact(address)), None, timeout / 5).await.or(Err(error))
        }
        report => report,
    }
}

async fn fetch_as(address: &str, login: Option<&Login>, timeout: Duration) -> Result<Report, CallError> {
    from_json(Client::connect_as(address, login, timeout).await?.call(&[b"KV.STATUS"]).await?)
}

pub(crate) fn command(request: &Request) -> Option<Vec<String>> {
    macro_rules! words {
        ($($word:expr),*) => { vec![$($word.to_string()),*] };
    }
    let mut words = match &request.action {
        Action::Leader => words!["KV.LEADER"],
        Action::Transfer { to } => words!["KV.LEADER", "TRANSFER", to],
        Action::Snapshot => words!["KV.SNAPSHOT", "SAVE"],
        Action::Members => words!["KV.MEMBER", "LIST"],
        Action::Enrol { node, address, cluster } => words!["KV.MEMBER", "ENROL", node, address, cluster],
        Action::Change { node, goal } => match goal {
            Goal::Added(address) | Goal::Enrolled(address) => words!["KV.MEMBER", "ADD", node, address],
            Goal::Voter => words!["KV.MEMBER", "PROMOTE", node],
            Goal::Learner => words!["KV.MEMBER", "DEMOTE", node],
            Goal::Removed => words!["KV.MEMBER", "REMOVE", node],
            Goal::Replaced(by, address) => words!["KV.MEMBER", "REPLACE", node, by, address],
            Goal::Moved(address) => words!["KV.MEMBER", "UPDATE", node, address],
            Goal::Priority(priority) => words!["KV.MEMBER", "PRIORITY", node, priority],
            _ => return None,
        },
        Action::Maintain { node, duration } => words!["KV.MEMBER", "MAINTENANCE", node, duration.as_millis()],
        Action::Diff => words!["KV.MEMBER", "DIFF"],
        Action::Adopt { donor } => words!["KV.MEMBER", "ADOPT", donor],
        Action::Dismiss { node } => words!["KV.MEMBER", "DISMISS", node],
        // These four have no options.
        Action::StepTime => return Some(words!["KV.MEMBER", "STEP-TIME"]),
        Action::TimeLag => return Some(words!["KV.MEMBER", "TIME-LAG"]),
        Action::Placement(change) => return Some(placement_command(change)),
        Action::Poison => return Some(words!["KV.SKIP"]),
        Action::Skip { slot, command: None } => words!["KV.SKIP", slot],
        Action::Skip { slot, command: Some(id) } => words!["KV.SKIP", slot, "COMMAND", id],
        _ => return None,
    };
    words.extend(request.force.then(|| "FORCE".into()));
    words.extend(request.group.iter().flat_map(|group| words!["GROUP", group]));
    Some(words)
}

fn placement_command(change: &PlacementChange) -> Vec<String> {
    let flag = |is_on| if is_on { "YES" } else { "NO" }.to_owned();
    let options = [
        change.sharded.map(|is_on| ("SHARDED", flag(is_on))),
        change.paused.map(|is_on| ("PAUSED", flag(is_on))),
        change.voters.map(|count| ("VOTERS", count.to_string())),
        change.replace_after.map(|time| ("REPLACE-AFTER", time.as_millis().to_string())),
        change.drain.map(|(node, is_on)| (if is_on { "DRAIN" } else { "UNDRAIN" }, node.to_string())),
        change.pin.as_ref().map(|(group, nodes)| match &nodes[..] {
            [] => ("UNPIN", group.to_string()),
            nodes => (
                "PIN",
                format!("{group}={}", nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")),
            ),
        }),
    ];
    let options: Vec<_> =
        options.into_iter().flatten().flat_map(|(name, value)| [name.to_owned(), value]).collect();
    let subcommand = if options.is_empty() { "SHOW" } else { "SET" };
    ["KV.PLACEMENT".to_owned(), subcommand.to_owned()].into_iter().chain(options).collect()
}
