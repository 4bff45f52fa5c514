//! Sends clients away from a node that cannot serve them.
//!
//! Client libraries look for another node when they lose a connection; most of them pass an error reply to
//! the application and stay. So a node that is cut off or removed closes its connections and names no master.
//! It still accepts connections, for operators and liveness probes.

use std::{
    future::pending,
    sync::atomic::{AtomicU8, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, timeout_at};

use super::{Route, Session, Shared, commands::Row};
use crate::commands::Flags;

/// Libraries whose cluster clients reload the slot map only when they fail to connect to a node.
const NEED_FAILED_CONNECT: [&str; 2] = ["jedis", "node-redis"];

/// Whether a node can serve data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    /// Also during an election: commands wait for the new leader.
    Serving,
    /// No group has had a leader for the quorum loss timeout.
    CutOff,
    /// The node has been removed from all groups.
    Removed,
}

/// An [`Availability`] that every command can read without a lock. Only [`watch`] writes it.
#[derive(Debug, Default)]
pub(super) struct AtomicAvailability(AtomicU8);

impl AtomicAvailability {
    pub(super) fn get(&self) -> Availability {
        match self.0.load(Relaxed) {
            0 => Availability::Serving,
            1 => Availability::CutOff,
            _ => Availability::Removed,
        }
    }

    fn set(&self, availability: Availability) {
        self.0.store(availability as u8, Relaxed);
    }

    pub(super) fn is_serving(&self) -> bool {
        self.get() == Availability::Serving
    }
}

/// Keeps the node's availability up to date. With a zero `timeout` the node never counts as cut off.
///
/// The test is "no leader" and not "no majority heard": a leader steps down without a majority, and a node
/// that hears a majority but no leader cannot serve either. One group with a leader is enough, so that the
/// loss of a single group does not make every node refuse the keys of the others.
pub(super) async fn watch(shared: &Shared, timeout: Duration) {
    let groups = 0..shared.groups.len();
    if groups.is_empty() {
        return pending().await;
    }
    let mut changes = shared.view.subscribe();
    let mut leaderless_since = None;
    loop {
        let has_leader = groups.clone().any(|group| shared.leader(group).is_some());
        leaderless_since = if has_leader { None } else { leaderless_since.or(Some(Instant::now())) };
        let deadline =
            leaderless_since.filter(|_| !timeout.is_zero()).and_then(|since| since.checked_add(timeout));
        let pending_deadline = deadline.filter(|deadline| Instant::now() < *deadline);
        let availability = if groups.clone().all(|group| shared.view.is_left(group)) {
            Availability::Removed
        } else if deadline.is_some() && pending_deadline.is_none() {
            Availability::CutOff
        } else {
            Availability::Serving
        };
        if availability != shared.availability.get() {
            enter(shared, availability);
        }
        // `shared` owns the sender, so `changed` cannot fail.
        match pending_deadline {
            Some(deadline) => _ = timeout_at(deadline, changes.changed()).await,
            None => _ = changes.changed().await,
        }
    }
}

fn enter(shared: &Shared, availability: Availability) {
    shared.availability.set(availability);
    shared.view.notify();
    let Some(reason) = reason(availability) else {
        return tracing::info!("serving clients again");
    };
    tracing::warn!(clients = shared.clients.len(), "disconnecting clients: {reason}");
    shared.clients.for_each(|session| {
        // A backup that has begun needs no other node, and may be the last one of a lost cluster.
        let reads_backup = session.backup.try_lock().map_or(true, |backup| backup.is_some());
        if !reads_backup {
            session.line.drain();
        }
    });
}

/// Why a node does not serve data; `None` if it does.
pub(super) const fn reason(availability: Availability) -> Option<&'static str> {
    match availability {
        Availability::Serving => None,
        Availability::CutOff => Some(
            "this node has no leader and reaches no majority: use another node, start the others, or restore \
             from a backup (see 'kvstore status')",
        ),
        Availability::Removed => Some("this node was removed from the cluster: use another node"),
    }
}

/// The error for a command that an unavailable node does not execute. Has the connection closed after its
/// replies if the command shows that the client is an application.
pub(super) fn refusal(shared: &Shared, session: &Session, row: &Row) -> Option<String> {
    let availability = shared.availability.get();
    let reason = reason(availability)?;
    if row.flags.has(Flags::PUBSUB) && row.name.ends_with("subscribe") {
        // No error: libraries subscribe again on their own after a reconnect, and have nowhere to report one.
        session.line.drain();
        return None;
    }
    let publishes = row.flags.has(Flags::PUBSUB) && row.name.ends_with("publish");
    let is_for_operators = row.flags.has(Flags::STALE | Flags::ADMIN) && !publishes;
    let is_redirected =
        availability == Availability::Removed && shared.settings.route == Route::Redirect && !publishes;
    if is_for_operators || is_redirected {
        return None;
    }
    session.line.drain();
    Some(format!("{} {reason}; the command did not happen", shared.unavailable()))
}

/// Whether to break off the handshake of a client that has just named its library.
pub(super) fn fails_handshake(shared: &Shared, session: &Session) -> bool {
    !shared.availability.is_serving() && session.uses_library(&NEED_FAILED_CONNECT)
}
