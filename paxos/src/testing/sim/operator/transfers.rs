//! Leadership transfers.

use std::{collections::BTreeMap, format};

use crate::{
    core::{Input, Token, TransferRejection},
    testing::sim::{
        cluster::{Cluster, Exposure},
        coverage::Event,
        oracle::{Check, Violation, ensure},
    },
    types::{Incarnation, NodeId},
};

type Outcome = Result<NodeId, TransferRejection>;

#[derive(Clone, Copy, Debug)]
struct Request {
    node: usize,
    group: usize,
    instance: (u64, Incarnation),
    /// `None` while the request is pending.
    outcome: Option<Outcome>,
}

#[derive(Default)]
pub(crate) struct Transfers(BTreeMap<Token, Request>);

impl Transfers {
    /// Requests a transfer to a random node, or to any node other than the leader. The request goes to the
    /// leader or to `node`.
    pub(crate) fn request_any(&mut self, cluster: &mut Cluster<'_>, node: usize) {
        let (group, to) = (cluster.any_group(), cluster.any_node());
        let node = cluster.leader(group).filter(|_| cluster.world.random.chance(700)).unwrap_or(node);
        let to = cluster.world.random.chance(700).then(|| cluster.nodes[to].id());
        self.request(cluster, node, group, to);
        cluster.world.expose(Exposure::LeadershipTransfer { group });
    }

    /// Returns `None` if the node is down.
    pub(crate) fn request(
        &mut self,
        cluster: &mut Cluster<'_>,
        node: usize,
        group: usize,
        to: Option<NodeId>,
    ) -> Option<Token> {
        let instance = cluster.nodes[node].instance(group)?.started_in;
        let token = cluster.new_token();
        self.0.insert(token, Request { node, group, instance, outcome: None });
        cluster.input(node, group, Input::TransferLeadership { token, to });
        Some(token)
    }

    pub(crate) fn outcome(&self, token: Token) -> Option<Outcome> {
        self.0.get(&token)?.outcome
    }

    pub(crate) fn ended(
        &mut self,
        cluster: &mut Cluster<'_>,
        node: usize,
        token: Token,
        outcome: Outcome,
    ) -> Check {
        let id = cluster.nodes[node].id();
        let open = self.0.get_mut(&token).filter(|request| request.node == node && request.outcome.is_none());
        let Some(request) = open else {
            let detail = format!("{id} completes the transfer {token:?}, which is not pending there");
            return Err(Violation::new("exactly once", detail));
        };
        request.outcome = Some(outcome);
        cluster.world.coverage.record(match outcome {
            Ok(leader) => {
                ensure!(
                    cluster.groups[request.group].oracle.was_elected(leader),
                    "transfer",
                    "{id} reports {leader} as leader, but it was never elected"
                );
                Event::Transferred
            }
            Err(TransferRejection::TimedOut) => Event::TransferTimedOut,
            Err(_) => Event::TransferRefused,
        });
        Ok(())
    }

    /// At the end of a run, no request may be pending at a replica that still runs.
    pub(crate) fn all_ended(&self, cluster: &Cluster<'_>) -> Check {
        let open = self.0.iter().find(|(_, request)| {
            let instance = cluster.nodes[request.node].instance(request.group);
            request.outcome.is_none()
                && instance.is_some_and(|instance| instance.started_in == request.instance)
        });
        ensure!(open.is_none(), "exactly once", "the transfer {open:?} is still pending");
        Ok(())
    }
}
