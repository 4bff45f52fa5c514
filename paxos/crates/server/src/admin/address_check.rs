//! Checks a node's new peer address before it is written to the membership.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use paxos::{
    ClusterId, NodeId,
    internal::{SmallSet, tasks::join_all},
};
use paxos_transports::tcp::Introduction;
use tokio::time::{sleep, timeout};

use crate::{
    introduction,
    platform::{Answer, Prober},
};

/// The timeout for name resolution, and for a node's handshake.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Enough connection attempts to reach a node that is restarting.
const ATTEMPTS: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("node {other} is at {address}; give the peer address of node {node}")]
    Taken { node: NodeId, address: String, other: NodeId },
    #[error(
        "node {other} of cluster {cluster} answers at {address}; give the peer address of node {node}, or use --force"
    )]
    OtherNode { node: NodeId, address: String, other: NodeId, cluster: ClusterId },
    #[error(
        "node {node} still answers at {current}, so it has not moved to {address}: {found}. Stop it, start it with its \
         data at the new address and try again, or use --force"
    )]
    NotMoved { node: NodeId, address: String, current: String, found: &'static str },
    #[error("node {0} is a witness, which a sharded cluster cannot have; start it empty, without --witness")]
    Witness(NodeId),
}

/// The address that a request assigns to a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewAddress<'a> {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) address: &'a str,
    pub(super) prober: &'a Prober,
}

impl NewAddress<'_> {
    /// Checks the new address. With `force`, it fails only if another of `members` has that address.
    pub(super) async fn check(
        self,
        members: &BTreeMap<NodeId, String>,
        force: bool,
    ) -> Result<(), AddressError> {
        let node = self.node;
        let address = self.address.to_owned();
        if let Some(other) = self.current_owner(members).await {
            return Err(AddressError::Taken { node, address, other });
        }
        if force {
            return Ok(());
        }
        let current = members.get(&node).filter(|current| **current != address);
        let (at_new, at_current) =
            tokio::join!(self.prober.who_is_at(&address, TIMEOUT), self.find_at(current));
        let at_new = at_new.ok();
        if let Some(answer) = at_new.as_ref().filter(|answer| !self.is_node(answer)) {
            let Introduction { cluster, node: other, .. } = answer.introduction;
            return Err(AddressError::OtherNode { node, address, other, cluster });
        }
        let Some((current, at_current)) = current.zip(at_current) else { return Ok(()) };
        let found = match at_new {
            // Both addresses reach the same process.
            Some(answer) if answer.run.is_some() && answer.run == at_current.run => return Ok(()),
            Some(_) => "another process runs there, on a copy of its disk",
            None => "nothing answers there",
        };
        Err(AddressError::NotMoved { node, address, current: current.clone(), found })
    }

    /// Fails if a witness answers at the address.
    pub(super) async fn check_has_data(self) -> Result<(), AddressError> {
        let answer = self.prober.who_is_at(self.address, TIMEOUT).await.ok().filter(|it| self.is_node(it));
        let is_witness = answer.is_some_and(|it| introduction::is_witness(&it.introduction.text));
        if is_witness { Err(AddressError::Witness(self.node)) } else { Ok(()) }
    }

    fn is_node(self, answer: &Answer) -> bool {
        (answer.introduction.cluster, answer.introduction.node) == (self.cluster, self.node)
    }

    /// The handshake of this node at `address`, if it answers there. Retries, in case it is restarting.
    async fn find_at(self, address: Option<&String>) -> Option<Answer> {
        for attempt in 1..=ATTEMPTS {
            match self.prober.who_is_at(address?, TIMEOUT).await {
                Ok(answer) => return Some(answer).filter(|answer| self.is_node(answer)),
                Err(error) if error.kind() == std::io::ErrorKind::TimedOut || attempt == ATTEMPTS => break,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        None
    }

    /// Another member that has this address, however it is spelled.
    async fn current_owner(self, members: &BTreeMap<NodeId, String>) -> Option<NodeId> {
        let others = || members.iter().filter(|(node, _)| **node != self.node);
        let (new, resolved) =
            tokio::join!(resolve(self.address), join_all(others().map(|(_, address)| resolve(address))));
        let mut others = others().zip(resolved);
        others
            .find(|((_, address), resolved)| {
                *address == self.address || resolved.iter().any(|it| new.contains(it))
            })
            .map(|((node, _), _)| *node)
    }
}

/// Empty if the address cannot be resolved.
async fn resolve(address: &str) -> SmallSet<SocketAddr> {
    let resolved = timeout(TIMEOUT, tokio::net::lookup_host(address)).await;
    let canonical = |socket: SocketAddr| SocketAddr::new(socket.ip().to_canonical(), socket.port());
    resolved.into_iter().flatten().flatten().map(canonical).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use paxos_transports::tcp::Security;

    use super::*;
    use crate::platform::System;

    #[tokio::test]
    async fn the_address_of_another_member_is_rejected_in_any_spelling() {
        let members =
            [(1, "127.0.0.1:2"), (2, "[::1]:3")].map(|(node, address)| (NodeId(node), address.to_owned()));
        let members = BTreeMap::from(members);
        let prober = &Prober { platform: Arc::new(System::default()), security: Security::default() };
        let new = |address| NewAddress { cluster: ClusterId(1), node: NodeId(3), address, prober };
        for (address, owner) in [
            ("127.0.0.1:2", 1),
            ("localhost:2", 1),
            ("[::ffff:127.0.0.1]:2", 1),
            ("127.1:2", 1),
            ("[0:0:0:0:0:0:0:1]:3", 2),
        ] {
            for force in [false, true] {
                let result = new(address).check(&members, force).await;
                assert!(
                    matches!(result, Err(AddressError::Taken { other, .. }) if other.0 == owner),
                    "{address}"
                );
            }
        }
        assert!(new("127.0.0.1:4").check(&members, true).await.is_ok());
    }
}
