//! Leadership transfers.

use crate::{
    core::{Token, TransferRejection},
    host::Request,
    support::SmallMap,
    testing::sim::{
        cluster::{Cluster, Exposure},
        coverage::Event,
        oracle::{Check, ensure},
    },
    types::NodeId,
};

type Outcome = Result<NodeId, TransferRejection>;

/// Requests a transfer to a random node, or to any node other than the leader. The request goes to the leader
/// or to `node`.
pub(crate) fn request_any(cluster: &mut Cluster<'_>, node: usize) {
    let group = cluster.any_group();
    let to = cluster.any_node();
    let node = cluster.leader(group).filter(|_| cluster.world.random.chance(700)).unwrap_or(node);
    let to = cluster.world.random.chance(700).then(|| cluster.nodes[to].id());
    cluster.administer(node, group, Request::Transfer { to });
    cluster.world.expose(Exposure::LeadershipTransfer { group });
}

/// The transfers that have ended.
#[derive(Default)]
pub(crate) struct Transfers(SmallMap<Token, Outcome>);

impl Transfers {
    pub(crate) fn outcome(&self, token: Token) -> Option<Outcome> {
        self.0.get(&token).copied()
    }

    pub(crate) fn ended(
        &mut self,
        cluster: &mut Cluster<'_>,
        (node, group): (usize, usize),
        token: Token,
        outcome: Outcome,
    ) -> Check {
        self.0.insert(token, outcome);
        cluster.world.coverage.record(match outcome {
            Ok(leader) => {
                ensure!(
                    cluster.groups[group].oracle.was_elected(leader),
                    "transfer",
                    "{} reports {leader} as leader, but it was never elected",
                    cluster.nodes[node].id()
                );
                Event::Transferred
            }
            Err(TransferRejection::TimedOut) => Event::TransferTimedOut,
            Err(_) => Event::TransferRefused,
        });
        Ok(())
    }
}
