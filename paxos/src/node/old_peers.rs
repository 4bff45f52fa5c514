//! Refuses the peers that run a release before 0.2.6.
//!
//! Releases 0.2.0 to 0.2.6 send the same handshake, so a peer is recognized by what only an older one sends: its
//! announcement, within two heartbeats, or else its first digest report. From then on, all frames of that process are
//! dropped, which to the groups is a broken link. Nothing is stored, and a refusal ends with the process.

use std::{
    format,
    string::String,
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use crate::{
    support::{SmallMap, unwind::lock},
    types::{Incarnation, NodeId, StorageId, Time},
};

/// A refusal ends this long after the last heartbeat. The peer may return upgraded, and reach this node only by a relay.
const MAX_SILENCE: Duration = Duration::from_secs(5);

/// With the disk, so that a stranger with a member's id does not get that member refused.
type Sender = (NodeId, StorageId);

#[derive(Default)]
pub(super) struct OldPeers {
    /// Only the application knows what its releases announce.
    pub(super) is_old_announcement: OnceLock<fn(&[u8]) -> bool>,
    /// The refused processes, and when each was last heard.
    refused: Mutex<SmallMap<Sender, (Incarnation, Time)>>,
    /// Spares each frame the lock.
    has_any: AtomicBool,
}

impl OldPeers {
    pub(super) fn contains(&self, sender: Sender) -> bool {
        self.has_any.load(Relaxed) && lock(&self.refused).contains_key(&sender)
    }

    pub(super) fn refuse(&self, sender: Sender, incarnation: Incarnation, now: Time) {
        let mut refused = lock(&self.refused);
        refused.insert(sender, (incarnation, now));
        self.has_any.store(true, Relaxed);
    }

    /// Handles a heartbeat, and returns whether its sender is refused.
    pub(super) fn heard(&self, sender: Sender, incarnation: Incarnation, metadata: &[u8], now: Time) -> bool {
        let is_old = self.is_old_announcement.get().is_some_and(|is_old| is_old(metadata))
            || lock(&self.refused).get(&sender).is_some_and(|(known, _)| *known == incarnation);
        if is_old {
            self.refuse(sender, incarnation, now);
        } else {
            lock(&self.refused).remove(&sender);
        }
        is_old
    }

    /// Forgets the peers that have fallen silent, and returns an alarm's text for each of the others.
    pub(super) fn tick(&self, now: Time) -> Vec<(NodeId, String)> {
        let mut refused = lock(&self.refused);
        refused.retain(|_, (_, heard)| now.since(*heard) < MAX_SILENCE);
        self.has_any.store(!refused.is_empty(), Relaxed);
        let advice = "upgrade all nodes to 0.2.6 first, or stop them all and start them with this release";
        let alarm = |(node, _): &Sender| {
            (
                *node,
                format!("it refuses node {node}, which runs a release of the library before 0.2.6: {advice}"),
            )
        };
        refused.keys().map(alarm).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Sender = (NodeId(2), StorageId(1));

    const fn at(seconds: u64) -> Time {
        Time::at(Duration::from_secs(seconds))
    }

    #[test]
    fn a_refusal_covers_one_process_for_as_long_as_it_is_heard() {
        let peers = OldPeers::default();
        peers.is_old_announcement.get_or_init(|| |metadata| metadata == b"old");
        for (second, incarnation, metadata, is_refused) in
            [(0, 1, "", false), (1, 1, "old", true), (4, 1, "", true), (8, 2, "", false), (9, 2, "old", true)]
        {
            assert_eq!(
                peers.heard(PEER, Incarnation(incarnation), metadata.as_bytes(), at(second)),
                is_refused
            );
            assert_eq!(peers.tick(at(second + 3)).len(), usize::from(is_refused));
            assert_eq!(peers.contains(PEER), is_refused);
            assert!(!peers.contains((NodeId(2), StorageId(2))));
        }
        assert!(peers.tick(at(14)).is_empty() && !peers.contains(PEER));
    }
}
