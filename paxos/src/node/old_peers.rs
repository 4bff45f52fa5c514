//! Refuses the peers that run a release before 0.3.0.
//!
//! Those send the same handshake, but attach their announcement only to the beats for a node whose own beats have 1 in
//! the place of the [statement](crate::cluster::version::Statement). Later releases attach one to every regular beat.
//! From a peer's first regular beat without one, all its frames are dropped, which to the groups is a broken link.

use std::{
    format,
    string::String,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use crate::{
    peers::Beat,
    support::{SmallMap, unwind::lock},
    types::{NodeId, StorageId, Time},
};

/// A refusal ends this long after the last heartbeat. The peer may return upgraded, and reach this node only by a relay.
const MAX_SILENCE: Duration = Duration::from_secs(5);

/// With the disk, so that a stranger with a member's id does not get that member refused.
type Sender = (NodeId, StorageId);

#[derive(Default)]
pub(super) struct OldPeers {
    /// When each refused peer has last shown its age.
    refused: Mutex<SmallMap<Sender, Time>>,
    /// Spares each frame the lock.
    has_any: AtomicBool,
}

impl OldPeers {
    pub(super) fn contains(&self, sender: Sender) -> bool {
        self.has_any.load(Relaxed) && lock(&self.refused).contains_key(&sender)
    }

    /// Handles a beat, and returns whether its sender is refused.
    pub(super) fn heard(&self, sender: Sender, beat: Beat, has_announcement: bool, now: Time) -> bool {
        // In every release, the immediate reply to a beat lacks the announcement.
        let is_reply = beat.echo.is_some_and(|echo| echo.held_micros == 0);
        let mut refused = lock(&self.refused);
        if has_announcement {
            refused.remove(&sender);
        } else if !is_reply {
            refused.insert(sender, now);
            self.has_any.store(true, Relaxed);
        }
        refused.contains_key(&sender)
    }

    /// Forgets the peers that have fallen silent, and returns an alarm's text for each of the others.
    pub(super) fn tick(&self, now: Time) -> Vec<(NodeId, String)> {
        let mut refused = lock(&self.refused);
        refused.retain(|_, heard| now.since(*heard) < MAX_SILENCE);
        self.has_any.store(!refused.is_empty(), Relaxed);
        let advice = "upgrade all nodes to 0.3.0 first, or stop them all and start them with this release";
        let alarm = |(node, _): &Sender| {
            (
                *node,
                format!("it refuses node {node}, which runs a release of the library before 0.3.0: {advice}"),
            )
        };
        refused.keys().map(alarm).collect()
    }
}
