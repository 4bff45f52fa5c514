//! Whether this node can serve data.
//!
//! Client libraries look for another node when they lose a connection, but after an error reply most of them
//! pass it to the application and stay connected. So a node that is cut off or removed closes its connections
//! and names no master. It still accepts connections, for operators and liveness probes.
//!
//! | Command sent to an unavailable node | Reply |
//! |---|---|
//! | `PING`, `INFO`, `CONFIG`, `CLIENT`, `KV.STATUS` and other administrative commands | The usual reply. |
//! | `ROLE`, `INFO replication` | `slave`, with the link down. |
//! | `SENTINEL GET-MASTER-ADDR-BY-NAME`, `SENTINEL MASTERS` | Null and an empty list, respectively. |
//! | `SENTINEL MASTER`, `SENTINEL REPLICAS`, `CLUSTER SLOTS`, `CLUSTER SHARDS` | An error, so that clients ask the next node. |
//! | Data commands, `PUBLISH` | `-LOADING`, and the connection is closed. With `--route redirect`, the error is `-CLUSTERDOWN` instead, or `-MOVED` if the node was removed. |
//! | `SUBSCRIBE` and its variants | The confirmation, and the connection is closed. |
//! | `CLIENT SETINFO` from Jedis or node-redis | None. The connection is closed. |

use std::{
    sync::atomic::{AtomicU8, Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{replicas::Replicas, view::View};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// Includes elections, during which commands wait for the new leader.
    Serving,
    /// No group has had a leader for the quorum loss timeout.
    CutOff,
    /// The node has been removed from all groups.
    Removed,
}

impl Availability {
    /// Why the node does not serve data; `None` if it does.
    pub(crate) const fn reason(self) -> Option<&'static str> {
        match self {
            Self::Serving => None,
            Self::CutOff => Some(
                "this node has no leader and reaches no majority: use another node, start the others, or restore \
                 from a backup (see 'kvstore status')",
            ),
            Self::Removed => Some("this node was removed from the cluster: use another node"),
        }
    }
}

/// Holds the current [`Availability`], which every command reads without a lock.
#[derive(Debug, Default)]
pub(crate) struct AvailabilityMonitor {
    current: AtomicU8,
    leaderless_since: watch::Sender<Option<Instant>>,
}

impl AvailabilityMonitor {
    pub(crate) fn get(&self) -> Availability {
        match self.current.load(Relaxed) {
            0 => Availability::Serving,
            1 => Availability::CutOff,
            _ => Availability::Removed,
        }
    }

    /// For how long no group has had a leader.
    pub(crate) fn leaderless_for(&self) -> Duration {
        self.leaderless_since.borrow().map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.get() == Availability::Serving
    }

    /// Keeps the availability up to date, and calls `on_lost` with the reason when the node stops serving.
    /// With a zero `timeout` the node never counts as cut off.
    ///
    /// The test is "no leader" and not "no majority alive": a leader steps down without a majority, and a
    /// node that reaches a majority but no leader cannot serve either. One group with a leader is enough, so
    /// that the loss of a single group does not make every node reject the keys of the others.
    pub(crate) async fn run(
        &self,
        replicas: &Replicas,
        view: &View,
        timeout: Duration,
        on_lost: impl Fn(&str),
    ) {
        let mut changes = view.subscribe();

        while replicas.groups() > 0 {
            let has_leader = replicas.local().iter().any(|replica| replica.leader().is_some());
            let leaderless_since =
                (!has_leader).then(|| self.leaderless_since.borrow().unwrap_or_else(Instant::now));
            self.leaderless_since.send_replace(leaderless_since);
            let deadline =
                leaderless_since.filter(|_| !timeout.is_zero()).and_then(|since| since.checked_add(timeout));
            let pending_deadline = deadline.filter(|deadline| Instant::now() < *deadline);
            let availability = if (0..replicas.groups()).all(|group| view.is_removed(group)) {
                Availability::Removed
            } else if deadline.is_some() && pending_deadline.is_none() {
                Availability::CutOff
            } else {
                Availability::Serving
            };
            if self.current.swap(availability as u8, Relaxed) != availability as u8 {
                view.notify();
                if let Some(reason) = availability.reason() {
                    on_lost(reason);
                } else {
                    tracing::info!("serving clients again");
                }
            }
            // `view` owns the sender, so `changed` cannot fail.
            match pending_deadline {
                Some(deadline) => _ = timeout_at(deadline, changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    }
}
