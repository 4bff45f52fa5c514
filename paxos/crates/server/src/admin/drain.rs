//! Changes the placement from outside, and waits for drains.

use std::time::{Duration, Instant};

use paxos::NodeId;

use super::{
    client::Client,
    placement_report::PlacementReport,
    request::{Action, PlacementChange},
};
use crate::failure::{Exit, Failure, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Client {
    /// Asks for a status, which a node of an earlier release also understands.
    pub(crate) async fn is_sharded(&self) -> bool {
        self.ask_all()
            .await
            .iter()
            .any(|(_, report)| report.as_ref().is_ok_and(|report| report.placement.is_some()))
    }

    pub(crate) async fn place(&self, change: PlacementChange) -> Result<PlacementReport> {
        Self { group: None, force: false, ..self.clone() }.call(Action::Placement(change)).await
    }

    pub(crate) async fn set_draining(&self, node: u64, is_draining: bool) -> Result<PlacementReport> {
        self.place(PlacementChange { drain: Some((NodeId(node), is_draining)), ..Default::default() }).await
    }

    /// Drains the nodes that are `selected`, and waits for up to `limit` until they have left the cluster.
    pub(crate) async fn drain(
        &self,
        selected: impl Fn(u64) -> bool,
        limit: Duration,
    ) -> Result<PlacementReport> {
        let deadline = Instant::now() + limit;
        let mut report = self.place(PlacementChange::default()).await?;
        // A node that has left can no longer report that.
        let mut client = self.clone();
        let mut shown = String::new();
        let staying = report.nodes.iter().filter(|node| !selected(node.id) && node.alive != Some(false));
        let staying: Vec<_> = staying
            .filter_map(|node| {
                Some(self.protocol.with_address(self.endpoints.first()?, node.endpoint.as_ref()?))
            })
            .collect();
        if staying.is_empty() {
            return Err(Failure::usage("no running node would remain"));
        }
        client.endpoints = [self.endpoints.clone(), staying].concat();
        for node in report.nodes.iter().filter(|node| selected(node.id) && !node.draining) {
            client.set_draining(node.id, true).await?;
        }
        while let Some(node) = report.nodes.iter().find(|node| selected(node.id)) {
            let why = report.waiting.as_ref().map_or_else(String::new, |why| format!("; {why}"));
            let paused = if report.paused { "; placement is paused" } else { "" };
            let state = format!("node {} has {} replicas left{why}{paused}", node.id, node.replicas);
            if Instant::now() >= deadline {
                return Err(Failure::error(format!("{state}; the drain continues")));
            }
            if state != shown {
                (self.on_wait)(&state);
                shown = state;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            match client.place(PlacementChange::default()).await {
                Ok(now) => report = now,
                Err(failure) if failure.exit == Exit::NoQuorum => client.endpoints.rotate_left(1),
                Err(failure) => return Err(failure),
            }
        }
        Ok(report)
    }
}
