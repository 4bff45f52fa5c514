//! How an operator asks the nodes, and administers the cluster.

use std::time::Duration;

use paxos::{NodeId, node::GroupStatus};
use paxos_server::admin::{Action, Outcome, Request};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep, timeout},
};

use super::{cluster::Cluster, feature::Feature, network::Port, service};
use crate::{admin::protocol, net::from_json, resp::Value};

/// How long the cluster may take to reach a state that it must reach.
const TIMEOUT: Duration = Duration::from_mins(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    pub(super) async fn send(&self, node: u64, line: &str) -> Result<Value, String> {
        let reply = async { self.target.connect(node as usize, CALL_TIMEOUT).await?.call(line).await };
        reply.await.map_err(|error| format!("node {node}: {error:?}"))
    }

    /// Tries the members until one replies without an error or a redirect. The command must be idempotent.
    pub(super) async fn send_to_any(&self, line: &str) -> Result<Value, String> {
        let mut replies = Vec::new();
        for node in self.shuffled_members() {
            match self.send(node, line).await {
                Ok(reply) if !matches!(reply, Value::Error(_)) => return Ok(reply),
                failed => replies.push(format!("node {node}: {failed:?}")),
            }
        }
        Err(replies.join("; "))
    }

    /// Sends a command that replies with JSON.
    pub(super) async fn call<T: DeserializeOwned>(&self, node: u64, line: &str) -> Result<T, String> {
        from_json(self.send(node, line).await?).map_err(|error| error.to_string())
    }

    /// Fails unless the request has succeeded in every group.
    pub(super) async fn request(&self, node: u64, request: &Request) -> Result<(), String> {
        let outcomes: Vec<Outcome> = if self.world.plan.has(Feature::Service) {
            let route = format!("POST /admin/{}/request", service::NAME);
            parse(&self.http(node, &route, &serde_json::json!(request).to_string()).await?)?
        } else {
            self.call(node, &protocol::command(request).expect("a command for it").join(" ")).await?
        };
        outcomes.into_iter().find(|outcome| !outcome.ok).map_or(Ok(()), |it| Err(format!("{:?}", it.error)))
    }

    /// Repeats a request at random members until it has succeeded.
    pub(super) async fn administer(&self, action: Action) -> Result<(), String> {
        let goal = format!("{action:?}");
        let request = action.into();
        self.world.event(format_args!("{goal}"));
        eventually(&goal, async || self.request(self.any_member(), &request).await).await
    }

    pub(super) async fn status<T: DeserializeOwned>(&self, node: u64) -> Result<T, String> {
        parse(&self.http(node, "GET /status", "").await?)
    }

    /// Returns the body of a successful response.
    async fn http(&self, node: u64, route: &str, body: &str) -> Result<String, String> {
        let request = format!(
            "{route} HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut response = String::new();
        let exchange = async {
            let mut connection = self.world.network.connect(node, Port::Http)?;
            connection.write_all(request.as_bytes()).await?;
            connection.read_to_string(&mut response).await
        };
        let result = timeout(CALL_TIMEOUT, exchange).await;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.into()),
            Some((_, body)) => Err(format!("node {node}: {body}")),
            None => Err(format!("node {node}: {result:?}")),
        }
    }

    /// Waits until all members pass their readiness probes.
    pub(super) async fn wait_until_ready(&self) -> Result<(), String> {
        // A probe is most likely to pass wrongly just when its node hears of a leader.
        let knows_leaders = |node| {
            let program = self.processes.running(node);
            program.is_some_and(|it| it.groups().iter().all(|group| group.leader().borrow().is_some()))
        };
        for _ in (0..1_000).take_while(|_| !self.members_with_data().into_iter().all(knows_leaders)) {
            sleep(Duration::from_millis(1)).await;
        }
        let attempt = async || {
            for node in self.members() {
                self.http(node, "GET /readyz?verbose", "").await?;
                self.check_admitted(node).await;
            }
            Ok(())
        };
        eventually("readiness", attempt).await
    }

    /// Unless every group has recorded a ready node's disk, wiping the next one may lose the majority.
    async fn check_admitted(&self, node: u64) {
        let Some(server) = self.processes.store(node) else { return };
        let disk = server.cluster.peers.node().map(|consensus| consensus.identity().storage);
        for GroupStatus { replica, .. } in
            futures_util::future::join_all(server.cluster.residents().iter().map(|it| it.status())).await
        {
            if replica.membership.member(NodeId(node)).and_then(|member| member.storage) != disk {
                let group = replica.group;
                self.world
                    .violation(format_args!("node {node} is ready before it may vote in group {group}"));
            }
        }
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    serde_json::from_str(json).map_err(|error| format!("{error} in {json}"))
}

/// Repeats `attempt` until it succeeds, often at first.
pub(super) async fn eventually<T>(
    goal: &str,
    attempt: impl AsyncFn() -> Result<T, String>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(why) if started.elapsed() > TIMEOUT => {
                return Err(format!("no progress toward {goal}: {why}"));
            }
            Err(_) => {
                let delay = started.elapsed() / 4;
                sleep(delay.clamp(Duration::from_millis(2), Duration::from_millis(300))).await;
            }
            done => return done,
        }
    }
}
