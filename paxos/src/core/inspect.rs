//! What a replica is at a moment, for its driver, for people and for tests.

use alloc::collections::BTreeMap;

use super::{Replica, leader::Leader, status::Status};
use crate::types::{Ballot, Time};

impl Replica {
    /// The ballot at which this node leads under a lease, and until when, on the clock that it is stepped with. `None`:
    /// it has no lease.
    ///
    /// A read that ended [`Output::ReadReady`](super::Output::ReadReady) with a lease may be answered if, *after* the query has run, this still
    /// names the same ballot and a time that the clock has not reached: then no other node has led before that moment.
    /// To be called from the thread that steps the replica.
    pub fn lease(&self) -> Option<(Ballot, Time)> {
        self.role.leader()?.lease(&self.base)
    }

    /// What the replica is now.
    pub fn status(&self, now: Time) -> Status {
        let base = &self.base;
        let leader = self.role.leader();
        Status {
            group: base.log.group(),
            phase: self.role.phase(),
            resting: self.is_resting(),
            leader: base.leader(),
            promised: base.log.promised(),
            chosen: base.log.chosen(),
            known: base.log.known(),
            applied: base.applying.applied(),
            checkpoint: base.applying.history.latest(),
            quarantine: base.log.quarantine(),
            snapshot: base.snapshots.newest(),
            fetch: base.fetch_status(),
            stranded: base.stranded(),
            trimmed: base.log.trimmed(),
            lacks_snapshot: base.lacks_snapshot(),
            damaged: base.log.damage.count(),
            undecided: leader.and_then(Leader::undecided),
            repaired: base.log.damage.repaired(),
            last: base.log.last().max(base.log.chosen()),
            membership: base.log.members().clone(),
            standing: base.standing(),
            draining: base.requests.is_draining(),
            peers: leader.map_or_else(BTreeMap::new, |leader| leader.peers_status(base, now)),
            pending_commands: base.requests.proposals.count(),
            pending_bytes: base.requests.proposals.bytes(),
            window_entries: leader.map_or(0, |leader| leader.window_entries(base)),
        }
    }
}
