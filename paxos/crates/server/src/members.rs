//! The members of the cluster, with the addresses at which they serve clients.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use paxos::{Membership, NodeId, Role};
use tokio::sync::watch;

use crate::node_context::Observations;

/// Lists the members of the cluster, for a client that asks where else it can connect.
///
/// A [route](crate::Server::routes) extracts it as `Extension<Members>`. It also comes from
/// [`Clients::members`](crate::node::Clients::members) and [`Node::members`](crate::Node::members).
#[derive(Clone, Debug, Default)]
pub struct Members(Arc<OnceLock<Source>>);

#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) own: (NodeId, BTreeMap<String, String>),
    pub(crate) membership: watch::Receiver<Membership>,
    pub(crate) observations: watch::Receiver<Observations>,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its `--id`.
    pub id: NodeId,
    /// Whether it votes.
    pub role: Role,
    /// Its address for other nodes.
    pub peer: String,
    listeners: BTreeMap<String, String>,
}

impl Members {
    pub(crate) fn attach(&self, source: Source) {
        let _ = self.0.set(source);
    }

    /// Ordered by id. Empty until this node has started, and knows the membership.
    pub fn list(&self) -> Vec<Member> {
        let Some(Source { own, membership, observations }) = self.0.get() else { return Vec::new() };
        let members = membership.borrow().members.clone();
        let seen = observations.borrow();
        let describe = |member: paxos::Member| {
            let other = seen.endpoints.get(&member.node).map(|it| &it.listeners);
            let listeners = if member.node == own.0 { Some(&own.1) } else { other };
            let listeners = listeners.cloned().unwrap_or_default();
            Member { id: member.node, role: member.role, peer: member.address, listeners }
        };
        members.into_iter().map(describe).collect()
    }
}

impl Member {
    /// The `host:port` of the listener that was [bound](crate::node::Ports::bind) with this `flag`. The host of the peer address
    /// replaces a wildcard.
    ///
    /// `None` if the member has no such listener, or has not answered since this node started.
    pub fn address(&self, flag: &str) -> Option<&str> {
        self.listeners.get(flag).map(String::as_str)
    }

    /// The URL of its [routes](crate::Server::routes), with TLS if it has `--tls-listen`.
    pub fn url(&self) -> Option<String> {
        let tls = self.address("--tls-listen").map(|address| format!("https://{address}"));
        tls.or_else(|| self.address("--listen").map(|address| format!("http://{address}")))
    }
}
