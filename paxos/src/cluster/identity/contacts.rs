//! Which disks are this node's peers, and which are strangers.

use alloc::vec::Vec;
use core::time::Duration;

use super::stranger::{Sighting, Stranger, insert_bounded};
use crate::{
    core::Config,
    peers::{Beat, Echo, micros},
    support::SmallMap,
    types::{GroupId, Incarnation, Membership, NodeId, StorageId, Time},
};

/// How long a stranger is remembered after its last message.
const REMEMBER_FOR: Duration = Duration::from_mins(1);
/// A real member's first messages may arrive before its echo, so an unreached node is reported only after this.
const REACH_WITHIN: Duration = Duration::from_secs(5);

/// A node's knowledge of the processes that send it frames.
///
/// Any process that lists this node's address can send to it. But beats go only to the addresses that this
/// node lists, so a process that echoes one is at such an address. That disk is *reached*.
#[derive(Clone, Debug)]
pub(crate) struct Contacts {
    /// Without storage ids in the memberships, every sender counts as a peer.
    is_on: bool,
    incarnation: Incarnation,
    reached: SmallMap<NodeId, StorageId>,
    strangers: SmallMap<NodeId, Seen>,
}

#[derive(Clone, Debug)]
struct Seen {
    group: GroupId,
    sighting: Sighting,
    first: Time,
    last: Time,
    is_reported: bool,
}

impl Seen {
    fn is_recent(&self, now: Time) -> bool {
        now.since(self.last) < REMEMBER_FOR
    }

    /// Whether the disk is the sender's, or another member's in the sender's group.
    fn is_foreign(&self, node: NodeId, storage: StorageId) -> bool {
        let is_sender = (node, storage) == (self.sighting.node, self.sighting.storage);
        self.sighting.foreign.as_ref().is_some_and(|theirs| is_sender || theirs.lists(node, storage))
    }

    fn stranger(&self) -> Stranger {
        let Sighting { node, foreign, .. } = &self.sighting;
        let identity = foreign.as_ref().and_then(Membership::identity);
        Stranger { node: *node, group: self.group, is_foreign: foreign.is_some(), identity }
    }
}

/// What to do about a beat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    /// Pass it to the failure detector.
    pub(crate) is_peer: bool,
    /// Notify the groups.
    pub(crate) is_newly_reached: bool,
    /// Send this back. Without it, two nodes that do not know each other's disks would never reach each other.
    pub(crate) echo: Option<Beat>,
}

impl Contacts {
    pub(crate) const fn new(config: &Config, incarnation: Incarnation) -> Self {
        Self { is_on: config.pin_storages, incarnation, reached: SmallMap::new(), strangers: SmallMap::new() }
    }

    /// Handles an incoming beat. For `is_listed`, see [`is_peer`](Self::is_peer).
    pub(crate) fn heard(
        &mut self,
        (node, storage): (NodeId, StorageId),
        beat: Beat,
        now: Time,
        is_listed: impl Fn() -> bool,
    ) -> Heard {
        let is_echo = beat.echo.is_some_and(|echo| echo.incarnation == self.incarnation);
        let is_newly_reached = self.is_on && is_echo && !self.is_reached(node, storage);
        if is_newly_reached {
            insert_bounded(&mut self.reached, node, storage);
            self.strangers.retain(|_, seen| seen.sighting != Sighting { node, storage, foreign: None });
        }
        let is_peer = self.is_peer((node, storage), now, &is_listed);
        // Only members get regular beats. Any other node needs a reply to reach this one, also after its restart.
        let awaits_echo = self.is_on && !is_echo && !is_listed();
        let is_reply_due = is_newly_reached || !is_peer || awaits_echo;
        let echo = (is_reply_due && !self.is_foreign(node, storage, now)).then(|| {
            let echo = Echo { incarnation: beat.incarnation, sent_micros: beat.sent_micros, held_micros: 0 };
            Beat { incarnation: self.incarnation, sent_micros: micros(now), echo: Some(echo) }
        });
        Heard { is_peer, is_newly_reached, echo }
    }

    fn is_reached(&self, node: NodeId, storage: StorageId) -> bool {
        self.reached.get(&node) == Some(&storage)
    }

    pub(crate) fn reached(&self) -> impl Iterator<Item = (NodeId, StorageId)> {
        self.reached.iter().map(|(node, storage)| (*node, *storage))
    }

    /// Whether the disk is reached and not known to belong to another bootstrap, or `is_listed` in the membership
    /// of one of this node's groups.
    pub(crate) fn is_peer(
        &self,
        (node, storage): (NodeId, StorageId),
        now: Time,
        is_listed: impl FnOnce() -> bool,
    ) -> bool {
        !self.is_on || (self.is_reached(node, storage) && !self.is_foreign(node, storage, now)) || is_listed()
    }

    fn is_foreign(&self, node: NodeId, storage: StorageId, now: Time) -> bool {
        self.strangers.values().any(|seen| seen.is_recent(now) && seen.is_foreign(node, storage))
    }

    /// Records a sighting. Returns the stranger once, when it becomes worth reporting.
    pub(crate) fn sighted(&mut self, group: GroupId, sighting: Sighting, now: Time) -> Option<Stranger> {
        let node = sighting.node;
        let is_foreign = sighting.foreign.is_some();
        if !is_foreign && self.is_reached(node, sighting.storage) {
            return None;
        }
        let is_same = |seen: &Seen| seen.is_recent(now) && seen.sighting.storage == sighting.storage;
        let mut seen = match self.strangers.remove(&node).filter(is_same) {
            // One group may know more than another.
            Some(seen) if seen.sighting.foreign.is_some() && !is_foreign => seen,
            Some(seen) if seen.sighting.foreign.is_some() == is_foreign => Seen { sighting, ..seen },
            _ => Seen { group, sighting, first: now, last: now, is_reported: false },
        };
        seen.last = now;
        let is_due = !seen.is_reported && (is_foreign || now.since(seen.first) >= REACH_WITHIN);
        seen.is_reported |= is_due;
        let report = is_due.then(|| seen.stranger());
        insert_bounded(&mut self.strangers, node, seen);
        report
    }

    pub(crate) fn strangers(&self, now: Time) -> Vec<Stranger> {
        let reported = self.strangers.values().filter(|seen| seen.is_reported && seen.is_recent(now));
        reported.map(Seen::stranger).collect()
    }
}
