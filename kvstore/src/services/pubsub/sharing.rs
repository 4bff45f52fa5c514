//! Sends this node's subscriber counts to the other nodes.
//!
//! One *feed* runs for each peer. It sends the current count of every channel or pattern that has changed
//! since its previous request. After any failure, a new feed starts with a reset and sends all counts again.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use kvstore_engine::Reply;
use paxos::{NodeId, internal::SmallMap};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{local::LocalSubscribers, remote::RemoteSubscribers};
use crate::{cluster::Calls, services::clients::SubscriptionKind as Kind};

pub(crate) const SUBSCRIPTIONS_REQUEST: &[u8] = b"subscriptions";

/// How often to check which peers are reachable.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// An idle feed sends an empty update this often, to learn whether its peer has dropped the counts.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// Longer channel names and patterns are not sent to peers, so that a request always fits in a peer message.
const MAX_NAME_BYTES: usize = 16 << 10;
const NAMES_PER_REQUEST: usize = 256;

type Names = BTreeSet<(Kind, Bytes)>;

#[derive(Debug, Default)]
pub(crate) struct Sharing {
    state: Mutex<State>,
    changed: watch::Sender<()>,
    acknowledged: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of changes to this node's subscriptions so far.
    version: u64,
    feeds: SmallMap<NodeId, Feed>,
}

#[derive(Debug, Default)]
struct Feed {
    unsent: Names,
    /// The latest `State::version` that the peer has acknowledged. It is `None` until a new feed's reset
    /// succeeds, and clients do not wait for such a feed, so an unresponsive peer delays them only once.
    acknowledged: Option<u64>,
}

impl Sharing {
    /// Records that the subscriber count of a channel or pattern has changed.
    pub(super) fn mark(&self, kind: Kind, name: &Bytes) {
        let mut state = self.lock();
        state.version += 1;
        state.feeds.values_mut().for_each(|feed| _ = feed.unsent.insert((kind, name.clone())));
        self.changed.send_replace(());
    }

    /// Waits until every reachable peer has this node's current subscriber counts.
    pub(crate) async fn wait_for_peers(&self) {
        let version = self.lock().version;
        let is_current = |feed: &Feed| feed.acknowledged.is_none_or(|acknowledged| acknowledged >= version);
        let _ = self.acknowledged.subscribe().wait_for(|()| self.lock().feeds.values().all(is_current)).await;
    }

    /// Runs a feed for every reachable peer, and drops the counts of unreachable ones. Never returns.
    pub(crate) async fn run(&self, local: &LocalSubscribers, remote: &RemoteSubscribers, calls: &Calls) {
        let mut feeds = FuturesUnordered::new();
        let mut running = BTreeSet::new();
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some(peer) = feeds.next() => {
                    running.remove(&peer);
                }
                _ = ticks.tick() => {
                    let reachable = reachable(calls);
                    remote.retain_nodes(|node| reachable.contains(&node));
                    let new = reachable.into_iter().filter(|peer| running.insert(*peer));
                    feeds.extend(new.map(|peer| self.run_feed(local, calls, peer)));
                }
            }
        }
    }

    /// Runs until `peer` becomes unreachable or fails to reply, and then returns its ID.
    async fn run_feed(&self, local: &LocalSubscribers, calls: &Calls, peer: NodeId) -> NodeId {
        self.lock().feeds.insert(peer, Feed::default());
        let disconnected = async {
            while reachable(calls).contains(&peer) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.send_changes(local, calls, peer) => {}
            () = disconnected => {}
        }
        self.lock().feeds.remove(&peer);
        self.acknowledged.send_replace(());
        peer
    }

    /// Returns only after a failure.
    async fn send_changes(&self, local: &LocalSubscribers, calls: &Calls, peer: NodeId) -> Option<()> {
        let mut changed = self.changed.subscribe();
        let mut is_reset = true;
        loop {
            changed.mark_unchanged();
            let (version, mut names) = {
                let mut state = self.lock();
                (state.version, mem::take(&mut state.feeds.get_mut(&peer)?.unsent))
            };
            if is_reset {
                let of_kind = |kind| local.names(kind).into_iter().map(move |name| (kind, name));
                names = Kind::ALL.into_iter().flat_map(of_kind).collect();
            }
            is_reset = !send_counts(local, calls, peer, names, is_reset).await?;
            if is_reset {
                continue;
            }
            self.lock().feeds.get_mut(&peer)?.acknowledged = Some(version);
            self.acknowledged.send_replace(());
            // Wait for a change. A node with subscribers also sends an empty update when the interval ends.
            while timeout(REFRESH_INTERVAL, changed.changed()).await.is_err() && local.client_count() == 0 {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn reachable(calls: &Calls) -> Vec<NodeId> {
    calls.callees().into_iter().filter(|peer| peer.is_connected).map(|peer| peer.node).collect()
}

/// Sends the counts of `names`, or an empty update if there are none. Returns `Some(false)` if the peer needs
/// a reset, and `None` if it did not reply.
async fn send_counts(
    local: &LocalSubscribers,
    calls: &Calls,
    peer: NodeId,
    mut names: Names,
    mut is_reset: bool,
) -> Option<bool> {
    names.retain(|(_, name)| name.len() <= MAX_NAME_BYTES);
    let mut names = names.into_iter().peekable();
    loop {
        let counted = |(kind, name): (Kind, Bytes)| (kind, local.count(kind, &name).to_string(), name);
        let counts: Vec<_> = names.by_ref().take(NAMES_PER_REQUEST).map(counted).collect();
        let mode = if mem::take(&mut is_reset) { "reset" } else { "change" };
        let mut request = vec![SUBSCRIPTIONS_REQUEST, mode.as_bytes()];
        for (kind, count, name) in &counts {
            request.extend([kind.prefix().as_bytes(), &name[..], count.as_bytes()]);
        }
        let Reply::Integer(is_applied) = Reply::of(&calls.call(peer, &request).await.ok()?) else {
            return None;
        };
        if is_applied == 0 || names.peek().is_none() {
            return Some(is_applied != 0);
        }
    }
}
