//! The one limit on a leader's waits.
//!
//! A leader's heartbeats prevent elections, so a leader that waits forever blocks its group. It may wait for entries
//! that only a dead voter knows to be chosen, for a damaged entry that its peers hold only as accepted, or for voters
//! that must first catch up from its hung disk. A new phase 1 ends all of these waits, so the leader does not diagnose
//! them: it yields once nothing has advanced for four election timeouts, or for two seconds if that is longer.

use super::Leader;
use crate::{
    core::Base,
    planted::{self, Bug},
    types::{Slot, Time},
};

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Wait {
    slot: Slot,
    /// The highest [`Leader::transferred`] so far. A transfer that keeps starting over is no progress.
    transferred: u64,
    since: Time,
}

impl Leader {
    /// Whether the limit is exceeded. Called before each periodic heartbeat.
    pub(super) fn has_waited_too_long(&mut self, base: &Base) -> bool {
        let Some(slot) = self.awaited_slot(base) else {
            self.restart_wait();
            return false;
        };
        let transferred = self.transferred(base, slot);
        self.wait.take_if(|wait| wait.slot != slot || wait.transferred < transferred);
        let wait = self.wait.get_or_insert(Wait { slot, transferred, since: base.now });
        base.now.since(wait.since) >= base.stall_timeout() * 2
            && !(planted::is(Bug::LeaderWaitsForever)
                || planted::is(Bug::RestartedVoterIsIgnored)
                || planted::is(Bug::PrepareWaitsForOwnDisk)
                || planted::is(Bug::StalledLeaderStays))
    }

    pub(crate) const fn restart_wait(&mut self) {
        self.wait = None;
    }

    /// The first slot that this leader waits for, if another ballot might not have to.
    fn awaited_slot(&self, base: &Base) -> Option<Slot> {
        let next = base.log.chosen().next();
        let damaged = base
            .log
            .damage
            .lost_from(Slot::ZERO)
            .next()
            .filter(|slot| *slot < next && !base.is_about_to_cover(*slot));
        if damaged.is_some() && base.other_members().next().is_some() {
            return damaged;
        }
        let waits = next < self.next || self.reconfiguration.bars_proposals();
        // Any leader would wait for an undecided slot, a slow link, or the disks of its quorum.
        let others_could_proceed =
            || self.undecided().is_none() && self.others_are_quorum(base, |peer| !peer.is_busy(base));
        // Its own proposal ends the lag too, and a new ballot would only start that transfer again.
        let is_in_transit = || {
            next < self.next
                && base
                    .log
                    .members()
                    .voting()
                    .filter_map(|voter| self.counting_voter(voter))
                    .any(|peer| peer.contact.is_alive(base) && peer.is_busy(base))
        };
        (waits && ((base.log.lags() && !is_in_transit()) || others_could_proceed())).then_some(next)
    }

    /// A number that grows while this node or a peer catches up with `slot`.
    fn transferred(&self, base: &Base, slot: Slot) -> u64 {
        let learned = self.peers.iter().map(|peer| peer.known_chosen.min(slot).0);
        let fetched = base.fetch_status().map(|fetch| fetch.done_bytes);
        learned.chain(fetched).chain(base.serving.positions()).fold(0, u64::saturating_add)
    }
}
