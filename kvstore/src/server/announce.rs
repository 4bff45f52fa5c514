//! Nodes tell each other through the log where clients reach them, so that any node can name the leader's address.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError},
    time::Duration,
};

use paxos::{NodeId, Slot, node::Read};

use super::{Report, Shared, groups::value};
use crate::{
    machine::{NodeAddresses, operations as op},
    net::{ListenerKind as Door, TLS_SCHEME as SCHEME},
    resp::Value,
};

/// How often the directory is read when nothing happens.
const REFRESH: Duration = Duration::from_secs(5);
/// How often while this node's own entry or another member's is missing.
const RETRY: Duration = Duration::from_millis(500);
/// A node that clients reach with TLS, too, says so in a second entry, under its id with this bit: to releases that do not
/// look for it there it is a node of which they never hear.
const WITH_TLS: u64 = 1 << 62;
/// Likewise for the entry with a node's Sentinel port.
const SENTINEL_PORT: u64 = 0b11 << 61;

/// Keeps the directory of nodes up to date and this node's entries in it; runs as long as the server.
pub async fn announce(shared: Arc<Shared>) {
    let (Some(group), Some(mut leader)) = (shared.groups.first(), shared.leaders.first().cloned()) else {
        return;
    };
    let mut told = Vec::new();
    loop {
        let doubts = shared.doubts();
        for doubt in doubts.iter().filter(|doubt| !told.contains(*doubt)) {
            tracing::warn!("{doubt}");
        }
        told = doubts;
        let known = match directory(&shared).await {
            Some(directory) => {
                let new = shared.unannounced(&directory);
                let status = group.status().await;
                let mut members = status.replica.membership.members.iter();
                let complete = members.all(|member| directory.contains_key(&member.node.0));
                shared.update_directory(directory);
                (new.is_empty() || (leader.borrow().is_some() && propose(&shared, new).await)) && complete
            }
            None => false,
        };
        tokio::select! {
            () = tokio::time::sleep(if known { REFRESH } else { RETRY }) => {}
            changed = leader.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// The directory as this node's replica has it.
async fn directory(shared: &Shared) -> Option<BTreeMap<u64, NodeAddresses>> {
    let local = Read::Stale { at_least: Slot::ZERO };
    let reply = shared.ask(0, local, shared.query(&op::NODES, 0, [])).await.ok()?;
    let Ok(Value::Array(entries)) = value(&reply) else {
        return None;
    };
    let entry = |entry: &[Value]| {
        let [Value::Integer(node), resp, http] = entry else {
            return None;
        };
        let addresses = NodeAddresses { resp: resp.to_text(), http: http.to_text() };
        Some((u64::try_from(*node).ok()?, addresses))
    };
    Some(entries.chunks(3).filter_map(entry).collect())
}

/// Writes entries of this node; false if that should be tried again.
async fn propose(shared: &Shared, entries: Vec<(u64, NodeAddresses)>) -> bool {
    for (id, NodeAddresses { resp, http }) in entries {
        let id = id.to_string();
        let draft = shared.draft(&op::ANNOUNCE, 0, [id.as_bytes(), resp.as_bytes(), http.as_bytes()]);
        let patience = shared.settings.request_timeout;
        if let Err(error) = shared.writers[0].write_one(draft, patience).await {
            tracing::debug!(?error, "could not announce this node's addresses yet");
            return false;
        }
    }
    true
}

impl Shared {
    fn update_directory(&self, directory: BTreeMap<u64, NodeAddresses>) {
        let mut known = self.directory.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = *known != directory;
        *known = directory;
        drop(known);
        if is_new {
            self.view.notify();
            // Clients that wait here and should wait elsewhere can be told where.
            self.watches.wake_all();
        }
    }

    /// The entries of this node that the directory does not have as they are.
    fn unannounced(&self, directory: &BTreeMap<u64, NodeAddresses>) -> Vec<(u64, NodeAddresses)> {
        let node = self.settings.node.0;
        let with_tls =
            NodeAddresses { resp: self.tls().clients.clone().unwrap_or_default(), http: String::new() };
        let mut entries = vec![(node, self.settings.addresses.clone())];
        // Who never had TLS says nothing of it.
        if node < WITH_TLS
            && (with_tls != NodeAddresses::default() || directory.contains_key(&(node | WITH_TLS)))
        {
            entries.push((node | WITH_TLS, with_tls));
        }
        let sentinel = self.sentinel_address.get();
        if node & SENTINEL_PORT == 0
            && (sentinel.is_some() || directory.contains_key(&(node | SENTINEL_PORT)))
        {
            entries.push((node | SENTINEL_PORT, sentinel.cloned().unwrap_or_default()));
        }
        entries.retain(|(id, addresses)| directory.get(id) != Some(addresses));
        entries
    }

    /// The address of a node's Sentinel port, if it has announced one.
    pub(super) fn sentinel_port_of(&self, node: NodeId) -> Option<NodeAddresses> {
        self.addresses_of(NodeId(node.0 | SENTINEL_PORT)).filter(|addresses| !addresses.resp.is_empty())
    }

    /// Where this node is reached by clients that come through such a door, or would if they did.
    pub(super) fn own_addresses(&self, door: Door) -> NodeAddresses {
        self.reached(self.settings.node, door).unwrap_or_else(|| self.settings.addresses.clone())
    }

    /// As [`report`](Self::report), with the addresses for somebody who has come through such a door.
    pub(super) async fn report_to(&self, door: Door) -> Report {
        let mut report = self.report().await;
        if door == Door::Tls {
            report.resp = self.own_addresses(door).resp;
            for member in report.groups.iter_mut().flat_map(|group| &mut group.members) {
                let reached = self.reached(NodeId(member.id), door).map(|addresses| addresses.resp);
                member.resp = reached.or_else(|| member.resp.take());
            }
        }
        report
    }

    /// How this node itself reaches another one as a client: in the same way as its own clients, if that one has it. A password
    /// goes over TLS where it can.
    pub(crate) fn endpoint_of(&self, node: NodeId, sends_password: bool) -> Option<String> {
        let plain = || self.reached(node, Door::Plain).map(|addresses| addresses.resp);
        let tls = || self.reached(node, Door::Tls).map(|addresses| format!("{SCHEME}{}", addresses.resp));
        if self.tls().is_only_way || sends_password && crate::net::has_ca() {
            tls().or_else(plain)
        } else {
            plain().or_else(tls)
        }
    }

    /// Where clients that come through such a door reach a node; `None` if they do not, or it has not said so yet.
    pub(super) fn reached(&self, node: NodeId, door: Door) -> Option<NodeAddresses> {
        let (plain, tls) = if node == self.settings.node {
            (Some(self.settings.addresses.clone()), self.tls().clients.clone())
        } else {
            let directory = self.directory.read().unwrap_or_else(PoisonError::into_inner);
            let with_tls = directory.get(&(node.0 | WITH_TLS)).map(|addresses| addresses.resp.clone());
            (directory.get(&node.0).cloned(), with_tls.filter(|address| !address.is_empty()))
        };
        let first = plain?;
        match (door, tls) {
            // Where there is no other way in, the first address is the one with TLS.
            (Door::Plain, Some(tls)) if tls == first.resp => None,
            (Door::Plain, _) => Some(first),
            (Door::Tls, Some(resp)) => Some(NodeAddresses { resp, ..first }),
            // An older release tells of one address only, which is as this node's own is.
            (Door::Tls, None) => self.tls().is_only_way.then_some(first),
        }
    }
}
