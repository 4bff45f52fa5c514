//! Whether a node can be where a request says that it talks to the others: looked at before the members are told.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use futures_util::future::join_all;
use paxos::{ClusterId, NodeId};
use paxos_transports::tcp::{self, Answer, Security};
use tokio::time::{sleep, timeout};

use super::{Reason, Refusal};

/// How long a name may take to be resolved, and a node to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A node that is just being started again answers after so many attempts at the latest, as a rule.
const ATTEMPTS: u32 = 4;
/// The pause between two.
const PAUSE: Duration = Duration::from_millis(250);

/// Where a node shall be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) address: &'a str,
    /// How it is reached.
    pub(super) security: &'a Security,
}

impl Place<'_> {
    /// What is against it, if there is something. `members` tells where all are now.
    pub(super) async fn check(self, members: &BTreeMap<NodeId, String>, force: bool) -> Result<(), Refusal> {
        let refuse = |why: String| Err((Reason::Refused, why));
        let Self { node, address, .. } = self;
        if let Some(other) = self.whose(members).await {
            return refuse(format!(
                "node {other} is at {address}; give the address where node {node} itself talks to the others"
            ));
        }
        if force {
            return Ok(());
        }
        let present = members.get(&node).filter(|present| *present != address);
        let (found, known) =
            tokio::join!(self.security.who_is_at(address, ANSWER_WITHIN), self.known_at(present));
        let found = found.ok();
        if let Some(other) = found.as_ref().filter(|found| !self.is(found)) {
            let tcp::Introduction { cluster, node: other, .. } = other.introduction;
            return refuse(format!(
                "node {other} of cluster {cluster} answers at {address}; give the address where node {node} itself talks to \
                 the others, or force it"
            ));
        }
        let (Some(present), Some(known)) = (present, known) else {
            return Ok(());
        };
        let is_same = found.as_ref().is_some_and(|found| found.run.is_some() && found.run == known.run);
        if is_same {
            return Ok(());
        }
        let what = if found.is_some() {
            "what runs there is another process, on a copy of its disk"
        } else {
            "nobody answers there"
        };
        refuse(format!(
            "node {node} answers at {present}, so it has not moved to {address}: {what}. To move it, stop it, start it with its \
             data there, and ask again; or force it"
        ))
    }

    fn is(self, answer: &Answer) -> bool {
        (answer.introduction.cluster, answer.introduction.node) == (self.cluster, self.node)
    }

    /// Who answers as the node where it is now. One that is being started again is waited for.
    async fn known_at(self, present: Option<&String>) -> Option<Answer> {
        let present = present?;
        for attempt in 1..=ATTEMPTS {
            match self.security.who_is_at(present, ANSWER_WITHIN).await {
                Ok(answer) => return Some(answer).filter(|answer| self.is(answer)),
                Err(error) if error.kind() == std::io::ErrorKind::TimedOut => return None,
                Err(_) if attempt < ATTEMPTS => sleep(PAUSE).await,
                Err(_) => {}
            }
        }
        None
    }

    /// Which other member is at the same place, however the addresses are written.
    async fn whose(self, members: &BTreeMap<NodeId, String>) -> Option<NodeId> {
        let others = members.iter().filter(|(node, _)| **node != self.node);
        let wanted = resolve(self.address);
        let others =
            join_all(others.map(|(node, address)| async move { (*node, address, resolve(address).await) }));
        let (wanted, others) = tokio::join!(wanted, others);
        let is_there = |(_, address, places): &(NodeId, &String, BTreeSet<SocketAddr>)| {
            address.as_str() == self.address || !places.is_disjoint(&wanted)
        };
        others.into_iter().find(is_there).map(|(node, ..)| node)
    }
}

/// All that an address stands for; nothing if that cannot be found out.
async fn resolve(address: &str) -> BTreeSet<SocketAddr> {
    let resolved = timeout(ANSWER_WITHIN, tokio::net::lookup_host(address)).await;
    let canonical = |place: SocketAddr| SocketAddr::new(place.ip().to_canonical(), place.port());
    resolved.into_iter().flatten().flatten().map(canonical).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ports of this machine where nobody listens.
    const NOBODY: &str = "127.0.0.1:1";

    async fn refusal(address: &str, force: bool) -> Option<String> {
        let members = [(1, "127.0.0.1:2"), (2, "[::1]:3"), (3, NOBODY)];
        let members = members.map(|(node, address)| (NodeId(node), address.to_owned()));
        let security = &Security::default();
        let place = Place { cluster: ClusterId(1), node: NodeId(3), address, security };
        place.check(&BTreeMap::from(members), force).await.err().map(|(_, why)| why)
    }

    #[tokio::test]
    async fn nobody_is_where_another_member_is_however_that_is_written() {
        for (address, node) in [
            ("127.0.0.1:2", "node 1"),
            ("localhost:2", "node 1"),
            ("[::ffff:127.0.0.1]:2", "node 1"),
            ("127.1:2", "node 1"),
            ("[0:0:0:0:0:0:0:1]:3", "node 2"),
        ] {
            for force in [false, true] {
                let refusal = refusal(address, force).await.unwrap_or_default();
                assert!(refusal.contains(node), "{address}: {refusal}");
            }
        }
        assert_eq!(refusal("127.0.0.1:4", false).await, None);
    }
}
