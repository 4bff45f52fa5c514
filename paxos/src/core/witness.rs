//! A witness: an ordinary acceptor that has no state machine, and never leads.
//!
//! Its snapshots are headers without state, so it can help a *data voter* only with entries. It therefore saves
//! a header, and with that trims its log, only as far as the data voters have confirmed that their own commit
//! index is durable:
//!
//! - up to what **all** of them have confirmed, so that each can catch up from the witness alone;
//! - beyond [`RETAINED_INTERVALS`], up to what **one** has confirmed, so that the log stays bounded while a data
//!   voter is down.
//!
//! A confirmation is itself a header. A witness that needs trimmed entries *skips ahead* to one instead of
//! fetching a snapshot.
//!
//! At the end of each snapshot interval, it keeps the header in memory and sends `AskStored`. Each data voter syncs
//! its commit index, and answers `Stored`. Accepted entries would not be enough, because after a restart only a
//! peer could tell it that they are chosen. A witness that skips ahead continues from the lowest header that is
//! ahead of it.

use alloc::{collections::VecDeque, vec, vec::Vec};

use super::{Base, extension::Extension, io::Output, status::Standing};
use crate::{
    planted::{self, Bug},
    snapshot::SnapshotHeader,
    support::{SmallMap, SmallSet},
    types::{Member, NodeId, Role, Slot, Time},
};

/// How many snapshot intervals of the log are retained for a data voter that has not confirmed them.
const RETAINED_INTERVALS: usize = 4;

/// Further intervals are merged into the last one.
const MAX_INTERVALS: usize = 4 * RETAINED_INTERVALS;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Witness {
    /// The unsaved headers at the ends of snapshot intervals, oldest first. Replay recreates them after a restart.
    intervals: VecDeque<SnapshotHeader>,
    /// The slot that each member has confirmed in this incarnation.
    confirmed: SmallMap<NodeId, Slot>,
    ask_at: Time,
    skip: Option<Skip>,
    /// The slot of the header that the driver is saving.
    saving: Option<Slot>,
    saved: Slot,
    /// Nothing is saved before this time, because a save has failed.
    retry_at: Time,
}

/// The progress of skipping ahead.
#[derive(Clone, Debug, Hash)]
enum Skip {
    /// Waits for the headers of these peers. The lowest one leaves the witness with the entries that the slowest
    /// of them lacks.
    Asking {
        peers: SmallSet<NodeId>,
        until: Time,
        lowest: Option<SnapshotHeader>,
    },
    Saving(SnapshotHeader),
}

impl Witness {
    pub(super) fn end_interval(&mut self, header: SnapshotHeader) {
        if header.upto > self.saved {
            self.intervals.truncate(MAX_INTERVALS - 1);
            self.intervals.push_back(header);
            self.ask_at = Time::default();
        }
    }

    /// Ends an interval early, unless that could push a retained one out.
    pub(super) fn want_trim(&mut self, header: SnapshotHeader) {
        if self.intervals.is_empty() {
            self.end_interval(header);
        }
    }

    /// The header to save next, given what each member with data has confirmed. Entries are retained for learners
    /// too, because they may be about to vote.
    fn next_to_save<'a>(
        &self,
        confirmed: impl Iterator<Item = (&'a Member, Slot)> + Clone,
    ) -> Option<&SnapshotHeader> {
        if let Some(Skip::Saving(header)) = &self.skip {
            return Some(header);
        }
        let by_all = confirmed.clone().map(|(_, slot)| slot).min()?;
        let by_one =
            confirmed.filter(|(member, _)| member.role == Role::Voter).map(|(_, slot)| slot).max()?;
        let retained = if planted::is(Bug::WitnessRetainsNothing) { 0 } else { RETAINED_INTERVALS };
        let mut newest_first = self.intervals.iter().rev().enumerate();
        let found =
            newest_first.find(|(newer, it)| it.upto <= if *newer < retained { by_all } else { by_one });
        found.map(|(_, header)| header)
    }
}

/// Confirmations.
impl Base {
    pub(super) const fn is_witness(&self) -> bool {
        self.witness.is_some()
    }

    /// Confirms the applied log to a witness, if this replica has the state.
    pub(super) fn report_stored(&mut self, to: NodeId) {
        let has_state = !self.is_witness() && !self.lacks_snapshot();
        let Some(header) = self.applied_header().filter(|_| has_state) else { return };
        // The commit index is otherwise written lazily.
        self.log.write_hard_state();
        self.send_when_durable(to, Extension::Stored.message(vec![header.encode().into()]));
    }

    pub(super) fn on_stored(&mut self, from: NodeId, encoded: &[u8]) {
        let Some(header) = SnapshotHeader::decode(encoded).ok().filter(|it| it.group == self.log.group())
        else {
            return;
        };
        let is_needed = self.needs_snapshot_at(header.upto);
        let Some(Witness { confirmed, skip, .. }) = self.witness.as_deref_mut() else { return };
        confirmed.insert(from, header.upto);
        self.snapshots.advance_reader(from, header.upto);
        confirmed.retain(|node, _| self.log.members().member(*node).is_some());
        if let Some(Skip::Asking { peers, lowest, .. }) = skip {
            peers.remove(&from);
            if is_needed && lowest.as_ref().is_none_or(|lowest| header.upto < lowest.upto) {
                *lowest = Some(header);
            }
        }
    }

    /// The members with data, each with the slot that it has confirmed.
    fn confirmations<'a>(
        &'a self,
        witness: &'a Witness,
    ) -> impl Iterator<Item = (&'a Member, Slot)> + Clone + 'a {
        let members =
            self.log.members().members.iter().filter(|it| !it.is_witness() && it.node != self.identity.node);
        members.map(|member| (member, witness.confirmed.get(&member.node).copied().unwrap_or_default()))
    }

    /// The number of data voters that may need entries that this witness has trimmed.
    #[cfg(feature = "runtime")]
    pub(super) fn uncovered_voters(&self) -> usize {
        let confirmations = self.witness.iter().flat_map(|witness| self.confirmations(witness));
        confirmations
            .filter(|(member, slot)| member.role == Role::Voter && *slot < self.log.trimmed())
            .count()
    }

    fn members_to_ask<'a>(&'a self, witness: &'a Witness) -> impl Iterator<Item = NodeId> + 'a {
        let wanted = witness.intervals.back().map_or(self.log.trimmed(), |header| header.upto);
        let behind = self.confirmations(witness).filter(move |(_, slot)| *slot < wanted);
        behind
            .map(|(member, _)| member.node)
            .filter(|node| !self.nodes.is_down(*node) && self.standing() != Standing::Removed)
    }

    /// Asks for the confirmations that are due, and saves the next header.
    pub(super) fn poll_witness(&mut self) {
        let Some(mut witness) = self.witness.take() else { return };
        if let Some(Skip::Asking { peers, until, lowest }) = &mut witness.skip
            && (self.now >= *until
                || (lowest.is_some() && peers.iter().all(|peer| self.nodes.is_down(*peer))))
        {
            witness.skip = lowest.take().filter(|it| self.needs_snapshot_at(it.upto)).map(Skip::Saving);
            self.needs_flush = true;
        }
        if self.now >= witness.ask_at && self.members_to_ask(&witness).next().is_some() {
            witness.ask_at = self.now.plus(self.config.election_timeout);
            self.send_all(self.members_to_ask(&witness).collect(), Extension::AskStored.message(Vec::new()));
        }
        if self.config.snapshots
            && witness.saving.is_none()
            && self.now >= witness.retry_at
            && let Some(header) = witness.next_to_save(self.confirmations(&witness)).cloned()
        {
            witness.saving = Some(header.upto);
            self.outputs.push_back(Output::TakeSnapshot(header));
        }
        self.witness = Some(witness);
    }

    pub(super) fn witness_deadline(&self) -> Option<Time> {
        let witness = self.witness.as_deref()?;
        let times = [
            self.members_to_ask(witness).next().map(|_| witness.ask_at),
            Some(witness.retry_at).filter(|at| *at > self.now),
            if let Some(Skip::Asking { until, .. }) = witness.skip { Some(until) } else { None },
        ];
        times.into_iter().flatten().min()
    }
}

/// Skipping ahead, and saving headers.
impl Base {
    pub(super) fn is_skipping_ahead(&self) -> bool {
        self.witness.as_ref().is_some_and(|witness| witness.skip.is_some())
    }

    /// Asks `source` and the other members with data for their headers.
    pub(super) fn skip_ahead(&mut self, source: NodeId) {
        let has_data = |peer: &NodeId| self.log.members().member(*peer).is_none_or(|it| !it.is_witness());
        let peers: SmallSet<_> =
            self.catch_up_sources().into_iter().filter(has_data).chain([source]).collect();
        self.send_all(peers.iter().copied().collect(), Extension::AskStored.message(Vec::new()));
        if let Some(witness) = &mut self.witness {
            witness.skip = Some(Skip::Asking {
                peers,
                until: self.now.plus(self.config.election_timeout),
                lowest: None,
            });
        }
    }

    /// Records that a witness has saved the header at `upto`. Returns it if the witness is skipping ahead to it.
    pub(super) fn end_header_save(&mut self, upto: Slot) -> Option<SnapshotHeader> {
        let witness = self.witness.as_deref_mut()?;
        witness.saved = witness.saved.max(witness.saving.take_if(|saving| *saving == upto)?);
        witness.intervals.retain(|header| header.upto > upto);
        match witness.skip.take_if(|skip| matches!(skip, Skip::Saving(header) if header.upto == upto))? {
            Skip::Saving(header) => Some(header),
            Skip::Asking { .. } => None,
        }
    }

    pub(super) fn on_header_save_failed(&mut self, upto: Slot) {
        if let Some(witness) = self.witness.as_deref_mut().filter(|it| it.saving == Some(upto)) {
            witness.saving = None;
            witness.skip = None;
            witness.retry_at = self.now.plus(self.config.election_timeout * 4);
        }
    }
}
