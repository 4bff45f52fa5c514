//! Read-only views of a replica for drivers, operators and tests.

use alloc::collections::BTreeMap;

use super::{Replica, catch_up::Restraint, leader::Leader, placement::Handover, status::Status};
use crate::types::{Ballot, Time};

impl Replica {
    /// The ballot and expiry time of this node's leader lease, on the clock passed to `step`. Returns `None`
    /// if it holds no lease.
    ///
    /// When [`Output::ReadReady`](super::Output::ReadReady) names a lease, the driver must call this *after*
    /// running the query, on the thread that steps the replica. The result of the query is valid only if the
    /// ballot is the same and the lease has not expired, which proves that no other node has led in the
    /// meantime.
    pub fn lease(&self) -> Option<(Ballot, Time)> {
        self.role.leader()?.lease(&self.base)
    }

    /// Whether, at the last step, pending writes or a read of the log had made no progress for two election timeouts,
    /// or for one second if that is longer. Such a replica does not start elections. If it leads, it transfers
    /// leadership, provided that the other voters form a quorum without it.
    pub fn is_disk_stalled(&self) -> bool {
        self.base.is_disk_stalled()
    }

    /// The last leadership transfer that this replica has learned of. Elections do not count.
    pub fn last_handover(&self) -> Option<&Handover> {
        self.base.placement.last_handover().map(|(handover, _)| handover)
    }

    /// Whether [`Input::HoldApply`](super::Input::HoldApply) with this value would have an effect.
    #[cfg(feature = "runtime")]
    pub(crate) fn would_change_hold(&self, is_held: bool) -> bool {
        self.base.applying.is_held() != is_held && self.base.log.quarantine().is_none()
    }

    /// On a witness, the number of data voters that may be unable to catch up from its log.
    #[cfg(feature = "runtime")]
    pub(crate) fn uncovered_voters(&self) -> usize {
        self.base.uncovered_voters()
    }

    /// The replica's current status.
    pub fn status(&self, now: Time) -> Status {
        let base = &self.base;
        let leader = self.role.leader();
        Status {
            group: base.log.group(),
            phase: self.role.phase(),
            resting: self.is_quiesced(),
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
            lacks_snapshot: base.has_lost_state(),
            withholds_state: base.catch_up.restraint == Restraint::Withheld,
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
