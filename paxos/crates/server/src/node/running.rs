//! What a server needs from an application that runs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use axum::{Router, http::HeaderMap};
use paxos::{GroupId, NodeId, Slot, internal::GroupExt as _, metrics::Exposition};

use super::commit_indexes;
use crate::{
    admin::{LocalNode, Report, View},
    failure::Result,
    state::NodeState,
};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// An [`Application`](super::Application) whose groups have started. All methods have defaults.
#[async_trait]
pub trait Running: View + 'static {
    /// Returns when clients may be served. An error stops the node.
    ///
    /// The default waits until a restore is complete, and makes the groups refuse commands and queries until
    /// then. It also makes their stale reads wait until they have caught up. A `Replica` always does both.
    /// For other groups, any other implementation must reject reads and writes while the node [is
    /// restoring](LocalNode::is_restoring).
    async fn prepare(&self, node: &LocalNode) -> Result<()> {
        let home = node.sharding().map(|sharding| sharding.placement.home().id());
        // Placement records the restore in its home group.
        for group in self.groups().iter().filter(|group| Some(group.id()) != home) {
            group.admit_requests_while(node.context.state.admission());
            group.catch_up_before_stale_reads();
        }
        node.context.startup.begin("waiting for a majority of the initial members to have the data", 0);
        node.context.state.wait_for(NodeState::admits_clients).await;
        Ok(())
    }

    /// Returns when an initial member of a restored cluster may become a voter: by default, once it has caught up.
    async fn may_vote(&self) {
        while let Some(first) = self.groups().first()
            && first.read_barrier().await.is_err()
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// The commit indexes of the groups that other nodes lead, which the archive of a sharded cluster records. The
    /// default asks them over HTTP.
    async fn remote_commit_indexes(&self, node: &LocalNode) -> BTreeMap<GroupId, Slot> {
        commit_indexes::fetch(node).await
    }

    /// Completes the [status](LocalNode::status) for `/status` and `/readyz`. It must not block.
    ///
    /// A sentence that it adds to the alarms is only listed. [`LocalNode::set_alarm`] also logs it and fires an alert.
    fn amend(&self, _status: &mut Report) {}

    /// The size of the data on this node, which `/readyz` does not wait for.
    async fn data_bytes(&self) -> u64 {
        0
    }

    /// Adds to `/metrics`.
    async fn metrics(&self, _to: &mut Exposition) {}

    /// Adds routes and middleware to those of the operators' port, except for the probes. The
    /// [`password`](crate::Config::password) protects the result.
    fn routes(self: Arc<Self>, standard: Router) -> Router {
        standard
    }

    /// The report of another node for the web page, whose request has these `headers`. The default asks over HTTP.
    async fn report_of(
        &self,
        node: &LocalNode,
        other: NodeId,
        _headers: &HeaderMap,
        timeout: Duration,
    ) -> Result<Report, String> {
        node.status_over_http(other, timeout).await
    }
}
