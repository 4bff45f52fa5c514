//! `CLIENT TRACKING ... REDIRECT` to a client of another node.
//!
//! The *source* node tracks the keys, and forwards the invalidations to the node of the *target* client. No
//! invalidation may be lost silently, so after a failed request the source sends an invalidation of all keys.
//! If the source goes down or restarts, the target is disconnected, so that the application flushes its
//! cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use kvstore_engine::Reply;
use paxos::{
    Incarnation, NodeId,
    internal::{SmallMap, tasks::join_all},
};
use tokio::{sync::Notify, time::sleep};

use super::message::Invalidation;
use crate::{
    cluster::{Callee, Calls},
    resp::{Args, number},
    services::clients::Clients,
};

/// `redirect client`: the reply is 1 if the client is connected to the called node.
pub(crate) const REDIRECT_REQUEST: &[u8] = b"redirect";
/// `invalidate client key*`, where no key means all keys. The reply is as for [`REDIRECT_REQUEST`].
pub(crate) const INVALIDATE_REQUEST: &[u8] = b"invalidate";

/// How often failed requests are retried, and sources are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A larger backlog for one target is replaced by an invalidation of all keys.
const MAX_PENDING_BYTES: usize = 4 << 20;
const OVERHEAD_PER_KEY: usize = 32;

/// The client IDs of targets, each with its pending invalidation.
type Backlogs = Vec<(u64, Invalidation)>;

#[derive(Debug)]
pub(crate) struct Redirects {
    clients: Arc<Clients>,
    state: Mutex<State>,
    has_pending: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The clients of other nodes that this node's clients redirect to, by client ID.
    targets: BTreeMap<u64, Target>,
    /// The local targets of redirections from other nodes: the client ID, the source node and its
    /// incarnation.
    sources: BTreeSet<(u64, NodeId, Option<Incarnation>)>,
}

#[derive(Debug)]
struct Target {
    node: NodeId,
    /// The local clients that redirect to this target.
    trackers: BTreeSet<u64>,
    pending: Option<Invalidation>,
    pending_bytes: usize,
    /// Whether the last request failed.
    is_failing: bool,
}

impl Redirects {
    pub(super) fn new(clients: Arc<Clients>) -> Self {
        Self { clients, state: Mutex::default(), has_pending: Notify::new() }
    }

    /// Records that the local client `tracker` redirects to the client `target` of `node`.
    pub(super) fn add(&self, tracker: u64, target: u64, node: NodeId) {
        let new =
            Target { node, trackers: BTreeSet::new(), pending: None, pending_bytes: 0, is_failing: false };
        self.lock().targets.entry(target).or_insert(new).trackers.insert(tracker);
    }

    pub(super) fn remove(&self, tracker: u64, target: u64) {
        if let Some(target) = self.lock().targets.get_mut(&target) {
            target.trackers.remove(&tracker);
        }
    }

    /// Whether a target, on this node or another, is known to receive its invalidations.
    pub(crate) fn is_reachable(&self, target: u64) -> bool {
        self.is_open(target) || self.lock().targets.get(&target).is_some_and(|it| !it.is_failing)
    }

    /// Sends an invalidation to a target. Returns false if the redirection is broken.
    pub(super) fn send(&self, target: u64, invalidation: Invalidation) -> bool {
        if let Some(is_open) = self.deliver(target, &invalidation) {
            return is_open;
        }
        let mut state = self.lock();
        let Some(target) = state.targets.get_mut(&target) else { return false };
        target.enqueue(invalidation);
        self.has_pending.notify_one();
        !target.is_failing
    }

    /// Answers a [`REDIRECT_REQUEST`].
    pub(crate) fn accept(&self, source: Callee, client: &[u8]) -> bool {
        let client = client_id(client).filter(|client| self.is_open(*client));
        client
            .inspect(|client| _ = self.lock().sources.insert((*client, source.node, source.incarnation)))
            .is_some()
    }

    /// Answers an [`INVALIDATE_REQUEST`].
    pub(crate) fn receive(&self, args: Args<'_>) -> bool {
        let keys: Vec<Bytes> = args.from(1).map(Bytes::copy_from_slice).collect();
        let invalidation = if keys.is_empty() { Invalidation::All } else { Invalidation::Keys(keys) };
        client_id(args.get(0)).and_then(|client| self.deliver(client, &invalidation)).unwrap_or(false)
    }

    /// Returns whether the connection stays open to receive the message; `None` if it is not on this node.
    fn deliver(&self, client: u64, invalidation: &Invalidation) -> Option<bool> {
        self.clients.with(client, |session| {
            invalidation.deliver(session, true);
            !session.handle.is_closing()
        })
    }

    fn is_open(&self, client: u64) -> bool {
        self.clients.with(client, |session| !session.handle.is_closing()).unwrap_or(false)
    }

    /// Forwards invalidations, and disconnects the targets whose source is gone. Never returns.
    pub(crate) async fn run(&self, calls: &Calls) {
        // Each node is served on its own, so that a frozen node does not delay invalidations for the others.
        let forward = async {
            let mut running = FuturesUnordered::new();
            let mut busy = BTreeSet::new();
            loop {
                tokio::select! {
                    biased;
                    Some(node) = running.next() => {
                        busy.remove(&node);
                    }
                    () = self.has_pending.notified() => {}
                }
                for (node, backlogs) in self.take_pending(&busy) {
                    busy.insert(node);
                    running.push(self.forward_all(calls, node, backlogs));
                }
            }
        };
        let clean_up = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                self.lock().targets.retain(|_, target| target.is_needed());
                self.disconnect_orphans(calls);
            }
        };
        tokio::join!(forward, clean_up);
    }

    /// Takes the backlogs of the targets on all nodes except the `busy` ones.
    fn take_pending(&self, busy: &BTreeSet<NodeId>) -> SmallMap<NodeId, Backlogs> {
        let mut by_node = SmallMap::<_, Backlogs>::new();
        self.lock().targets.retain(|id, target| {
            if let Some(pending) = target.pending.take_if(|_| !busy.contains(&target.node)) {
                target.pending_bytes = 0;
                by_node.entry(target.node).or_default().push((*id, pending));
            }
            target.is_needed()
        });
        by_node
    }

    /// Returns `node` when the next requests may be sent to it.
    async fn forward_all(&self, calls: &Calls, node: NodeId, backlogs: Backlogs) -> NodeId {
        let forward = |(target, invalidation)| self.forward(calls, target, node, invalidation);
        if join_all(backlogs.into_iter().map(forward)).await.contains(&false) {
            sleep(CHECK_INTERVAL).await;
        }
        node
    }

    /// Returns whether `node` has replied.
    async fn forward(&self, calls: &Calls, target: u64, node: NodeId, invalidation: Invalidation) -> bool {
        let id = target.to_string();
        let mut request = vec![INVALIDATE_REQUEST, id.as_bytes()];
        if let Invalidation::Keys(keys) = &invalidation {
            request.extend(keys.iter().map(|key| &key[..]));
        }
        let reply = calls.call(node, &request).await;
        let targets = &mut self.lock().targets;
        if reply.as_ref().is_ok_and(|reply| Reply::of(reply) == Reply::Integer(0)) {
            targets.remove(&target);
        } else if let Some(target) = targets.get_mut(&target) {
            target.is_failing = reply.is_err();
            if target.is_failing {
                target.enqueue(Invalidation::All);
            }
        }
        reply.is_ok()
    }

    fn disconnect_orphans(&self, calls: &Calls) {
        let sources = &mut self.lock().sources;
        if sources.is_empty() {
            return;
        }
        let alive = calls.callees();
        sources.retain(|(client, node, incarnation)| {
            if alive.iter().any(|it| it.node == *node && it.incarnation == *incarnation) {
                return self.clients.contains(*client);
            }
            self.clients.with(*client, |session| {
                tracing::info!(client, %node, "disconnecting a client: the node that sends its invalidations is gone");
                session.handle.drain();
            });
            false
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    fn is_needed(&self) -> bool {
        !self.trackers.is_empty() || self.pending.is_some()
    }

    fn enqueue(&mut self, invalidation: Invalidation) {
        let pending = self.pending.get_or_insert_with(|| Invalidation::Keys(Vec::new()));
        if let (Invalidation::Keys(pending), Invalidation::Keys(keys)) = (&mut *pending, invalidation) {
            self.pending_bytes += keys.iter().map(|key| key.len() + OVERHEAD_PER_KEY).sum::<usize>();
            pending.extend(keys);
            if self.pending_bytes <= MAX_PENDING_BYTES {
                return;
            }
        }
        *pending = Invalidation::All;
    }
}

fn client_id(arg: &[u8]) -> Option<u64> {
    number::integer(arg).and_then(|id| u64::try_from(id).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_merged_and_becomes_an_invalidation_of_all_keys_when_it_is_too_large() {
        let redirects = Redirects::new(Arc::default());
        let node = NodeId(2);
        let keys =
            |keys: &[&[u8]]| Invalidation::Keys(keys.iter().copied().map(Bytes::copy_from_slice).collect());
        assert!(!redirects.send(7, keys(&[b"a"])));
        redirects.add(1, 7, node);
        assert!(redirects.send(7, keys(&[b"a"])) && redirects.send(7, keys(&[b"b"])));
        assert!(redirects.take_pending(&[node].into()).is_empty());
        assert_eq!(redirects.take_pending(&[NodeId(3)].into())[&node], [(7, keys(&[b"a", b"b"]))]);
        redirects.send(7, keys(&[&vec![0; MAX_PENDING_BYTES]]));
        redirects.send(7, keys(&[b"c"]));
        redirects.remove(1, 7);
        assert_eq!(redirects.take_pending(&BTreeSet::new())[&node], [(7, Invalidation::All)]);
        assert!(!redirects.is_reachable(7));
    }
}
