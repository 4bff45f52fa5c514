//! The client addresses of all nodes. Each node writes its own to the log of the first group, so that any
//! node can redirect clients to any other.

use std::{
    collections::BTreeMap,
    sync::{OnceLock, PoisonError, RwLock},
    time::Duration,
};

use kvstore_engine::{NodeAddresses, codec::Header, op};
use paxos::NodeId;

use super::{
    replica::{LOCAL, Replica},
    view::View,
    writer::Proposal,
};
use crate::net::{ListenerKind, NodeTls, TLS_SCHEME, has_ca};

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The refresh interval while any member's entry is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A node's TLS address is a second entry, under its ID with this bit set.
const TLS_ENTRY: u64 = 1 << 62;
/// Likewise, these bits mark the entry for a node's Sentinel port.
const SENTINEL_ENTRY: u64 = 0b11 << 61;

#[derive(Debug)]
pub(crate) struct Directory {
    node: NodeId,
    own: NodeAddresses,
    tls: OnceLock<NodeTls>,
    sentinel: OnceLock<NodeAddresses>,
    zone: OnceLock<String>,
    entries: RwLock<BTreeMap<u64, NodeAddresses>>,
}

impl Directory {
    pub(crate) fn new(node: NodeId, own: NodeAddresses) -> Self {
        Self {
            node,
            own,
            tls: OnceLock::new(),
            sentinel: OnceLock::new(),
            zone: OnceLock::new(),
            entries: RwLock::default(),
        }
    }

    /// Takes effect only before the first call of [`tls`](Self::tls).
    pub(crate) fn set_tls(&self, tls: NodeTls) {
        let _ = self.tls.set(tls);
    }

    pub(crate) fn tls(&self) -> &NodeTls {
        self.tls.get_or_init(NodeTls::default)
    }

    pub(crate) fn set_zone(&self, zone: &str) {
        // It becomes a line of `INFO`.
        let _ = self.zone.set(zone.replace(char::is_control, " "));
    }

    /// This node's `--zone`; empty if it has none.
    pub(crate) fn zone(&self) -> &str {
        self.zone.get().map_or("", String::as_str)
    }

    pub(crate) fn set_sentinel_address(&self, resp: String) {
        let _ = self.sentinel.set(NodeAddresses { resp, http: String::new() });
    }

    pub(crate) fn own_sentinel_address(&self) -> Option<&NodeAddresses> {
        self.sentinel.get()
    }

    /// The addresses in a node's main entry: plaintext, unless the node serves only TLS.
    pub(crate) fn announced(&self, node: NodeId) -> Option<NodeAddresses> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner).get(&node.0).cloned()
    }

    /// A node's TLS or Sentinel entry. An empty entry means that the address was withdrawn.
    fn extra(&self, node: NodeId, kind: u64) -> Option<NodeAddresses> {
        self.announced(NodeId(node.0 | kind)).filter(|addresses| !addresses.resp.is_empty())
    }

    pub(crate) fn sentinel_address(&self, node: NodeId) -> Option<NodeAddresses> {
        self.extra(node, SENTINEL_ENTRY)
    }

    /// A node's addresses for clients of this kind of listener; `None` if it has none, or has not announced
    /// them.
    pub(crate) fn addresses(&self, node: NodeId, listener: ListenerKind) -> Option<NodeAddresses> {
        let (first, tls) = if node == self.node {
            (self.own.clone(), self.tls().clients.clone())
        } else {
            (self.announced(node)?, self.extra(node, TLS_ENTRY).map(|addresses| addresses.resp))
        };
        match (listener, tls) {
            // The node serves only TLS.
            (ListenerKind::Plain, Some(tls)) if tls == first.resp => None,
            (ListenerKind::Plain, _) => Some(first),
            (ListenerKind::Tls, Some(resp)) => Some(NodeAddresses { resp, ..first }),
            (ListenerKind::Tls, None) => None,
        }
    }

    pub(crate) fn own_addresses(&self, listener: ListenerKind) -> NodeAddresses {
        self.addresses(self.node, listener).unwrap_or_else(|| self.own.clone())
    }

    /// The endpoint at which this node connects to another as a client. Passwords go over TLS if possible.
    pub(crate) fn endpoint(&self, node: NodeId, sends_password: bool) -> Option<String> {
        let plain = self.addresses(node, ListenerKind::Plain).map(|addresses| addresses.resp);
        let tls = self
            .addresses(node, ListenerKind::Tls)
            .map(|addresses| format!("{TLS_SCHEME}{}", addresses.resp));
        if self.tls().is_only_way || sends_password && has_ca() { tls.or(plain) } else { plain.or(tls) }
    }

    /// Keeps the directory, and this node's entries in it, up to date. Never returns.
    pub(crate) async fn run(&self, first: &Replica, view: &View) {
        loop {
            let changed = view.group_changed(0);
            let is_complete = self.refresh(first, || view.notify()).await;
            let interval = if is_complete { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            let _ = tokio::time::timeout(interval, changed).await;
        }
    }

    /// Returns whether all members have an entry, and this node's entries are correct.
    async fn refresh(&self, first: &Replica, on_change: impl Fn()) -> bool {
        let Ok(entries) = first.inspect(LOCAL, |machine| machine.store().nodes().clone()).await else {
            return false;
        };
        let before = std::mem::replace(
            &mut *self.entries.write().unwrap_or_else(PoisonError::into_inner),
            entries.clone(),
        );
        if before != entries {
            on_change();
        }
        for (id, NodeAddresses { resp, http }) in self.outdated(&entries) {
            let operands = [id.to_string(), resp, http];
            let proposal =
                Proposal::encode(Header::default(), op::ANNOUNCE.code, operands.iter().map(String::as_bytes));
            if first.leader().is_none() || first.write(proposal).await.is_err() {
                return false;
            }
        }
        first.members().iter().all(|member| entries.contains_key(&member.0))
    }

    /// This node's entries that differ from those in `entries`.
    fn outdated(&self, entries: &BTreeMap<u64, NodeAddresses>) -> Vec<(u64, NodeAddresses)> {
        let node = self.node.0;
        let tls = self.tls().clients.clone().map(|resp| NodeAddresses { resp, http: String::new() });
        let mut own = Vec::new();
        for (kind, addresses) in [(TLS_ENTRY, tls), (SENTINEL_ENTRY, self.sentinel.get().cloned())] {
            if node & kind == 0 && (addresses.is_some() || entries.contains_key(&(node | kind))) {
                own.push((node | kind, addresses.unwrap_or_default()));
            }
        }
        // The main entry comes last, so that a node which sees it knows all of this node's listeners.
        own.push((node, self.own.clone()));
        own.retain(|(id, addresses)| entries.get(id) != Some(addresses));
        own
    }
}
