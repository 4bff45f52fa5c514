//! Batches queued commands into entries, within the limits of the in-flight window.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::Bytes;

use super::Leader;
use crate::core::{
    Base,
    batch::{self, Command, Encoder},
    message::Message,
};
use crate::snapshot::Origins;
use crate::types::{Entry, Membership, ProposalId, Slot, Time};

/// The queue of forwarded commands. Local commands are queued in [`requests`](crate::core::requests).
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Intake {
    /// The next expected sequence number of each peer, counting the commands in the log and in this queue.
    /// `None` until all inherited entries are known.
    origins: Option<Origins>,
    forwarded: VecDeque<Command>,
    forwarded_bytes: usize,
    /// Whether local commands go before forwarded ones in a batch. Alternates, so that neither kind starves.
    own_first: bool,
    /// Commands stay queued until then; see `core::appending`.
    held_until: Option<Time>,
}

impl Intake {
    pub(super) fn is_empty(&self) -> bool {
        self.forwarded.is_empty()
    }

    /// Takes commands for as long as `fits` accepts their lengths.
    fn take(&mut self, mut fits: impl FnMut(usize) -> bool) -> Vec<Command> {
        let mut commands = Vec::new();
        while let Some(command) = self.forwarded.pop_front_if(|command| fits(command.payload.len())) {
            self.forwarded_bytes -= command.payload.len();
            commands.push(command);
        }
        commands
    }
}

impl Leader {
    /// Proposes queued commands until the window is full.
    pub(crate) fn propose_waiting(&mut self, base: &mut Base) {
        if self.transfer.commands_wait() || !self.has_adopted() || !base.is_accepting {
            return;
        }
        if self.intake.origins.is_none() {
            self.intake.origins = base.origins_upto(self.next.previous());
            let Some(origins) = &self.intake.origins else {
                return;
            };
            let next = origins.next(base.identity.node, base.incarnation);
            base.requests.proposals.propose_from(next);
        }
        if self.intake.held_until.is_some_and(|until| base.now < until) {
            return;
        }
        let before = self.next;
        while (!self.intake.is_empty() || base.requests.proposals.has_unproposed())
            && self.next.since(base.log.chosen()) <= base.config.max_window_entries as u64
            && self.in_flight_bytes < base.config.max_window_bytes
            && !base.disk_lags()
        {
            let Some(entry) = self.next_batch(base) else { break };
            self.assign(base, entry);
        }
        if self.next > before {
            base.acknowledge();
        }
    }

    /// Returns the last slot that is assigned.
    #[cfg(feature = "runtime")]
    pub(crate) const fn hold_commands(&mut self, until: Time) -> Slot {
        self.intake.held_until = Some(until);
        self.next.previous()
    }

    /// Proposes `command` for the slot after `after`, if that is the next one and all earlier ones are chosen.
    #[cfg(feature = "runtime")]
    pub(crate) fn append(&mut self, base: &mut Base, after: Slot, command: Bytes, substitute: Bytes) -> bool {
        let may_propose =
            !self.transfer.commands_wait() && self.has_adopted() && self.intake.origins.is_some();
        let is_next = self.next == after.next() && base.log.chosen() == after;
        if !may_propose || !is_next || base.requests.is_draining() || !base.is_accepting {
            return false;
        }
        let Some(sequence) = base.requests.proposals.number_substitute(substitute) else { return false };
        let id = ProposalId { node: base.identity.node, incarnation: base.incarnation, sequence };
        self.assign(base, batch::encode(self.ballot, &[Command { id, payload: command }]));
        base.acknowledge();
        true
    }

    /// Overwrites the entries that voters hold from earlier leaders, if no commands do. A voter whose record of such
    /// a slot is damaged does not count there in phase 1, so the group would tolerate one failure fewer.
    pub(super) fn overwrite_stale_tails(&mut self, base: &mut Base) {
        if self.can_fill(base) {
            self.propose_no_ops(base, self.last_stored(base, base.log.members()));
        }
    }

    /// Whether nothing is in flight, so that no-ops may be proposed.
    pub(crate) fn can_fill(&self, base: &Base) -> bool {
        self.next == base.log.chosen().next() && self.is_established(base) && !self.is_in_transition()
    }

    /// The last slot for which a voter of `members` may have a record from an earlier leader, ignoring voters with a
    /// higher commit index. No acceptor took such an entry beyond `max_ahead` of the slots that this leader has
    /// inherited, which bounds the no-ops of a whole leadership.
    pub(super) fn last_stored(&self, base: &Base, members: &Membership) -> Slot {
        let peers = members.voters().filter_map(|voter| self.peers.get(voter));
        let behind = peers.filter(|peer| peer.known_chosen <= base.log.chosen());
        let plausible =
            behind.map(|peer| peer.last_stored).filter(|slot| slot.since(self.inherited) <= base.max_ahead());
        plausible.max().unwrap_or_default()
    }

    /// Fills the free slots up to `last` with no-ops. Returns false if the window is too small for all of them.
    pub(crate) fn propose_no_ops(&mut self, base: &mut Base, last: Slot) -> bool {
        let before = self.next;
        while self.next <= last.min(base.log.chosen().plus(base.config.max_window_entries as u64)) {
            self.assign(base, Entry::NOOP);
        }
        if self.next > before {
            base.acknowledge();
        }
        self.next > last
    }

    /// Takes the commands for the next entry and encodes them. `None` if there are none.
    fn next_batch(&mut self, base: &mut Base) -> Option<Entry> {
        let max_commands = base.config.max_batch_commands;
        let max_bytes = base.config.max_batch_bytes;
        let mut count = 0;
        let mut remaining = max_bytes;
        let mut fits = |bytes| {
            // The first command always fits.
            let fits = count == 0 || (count < max_commands && bytes <= remaining);
            if fits {
                count += 1;
                remaining = remaining.saturating_sub(bytes);
            }
            fits
        };
        let intake = &mut self.intake;
        let proposals = &mut base.requests.proposals;
        intake.own_first = !intake.own_first;
        let (before, (sequence, own), after) = if intake.own_first {
            (Vec::new(), proposals.take_to_propose(&mut fits), intake.take(&mut fits))
        } else {
            (intake.take(&mut fits), proposals.take_to_propose(&mut fits), Vec::new())
        };
        let size = batch::encoded_size(&before) + batch::run_size(own.clone()) + batch::encoded_size(&after);
        if size == 0 {
            return None;
        }
        let first_own = ProposalId { node: base.identity.node, incarnation: base.incarnation, sequence };
        let mut encoder = Encoder::new(self.ballot, size);
        encoder.put_commands(&before);
        encoder.put_run(first_own, own);
        encoder.put_commands(&after);
        Some(encoder.finish())
    }

    /// Queues forwarded commands, numbered from `first` on. Duplicates and commands after a gap are dropped.
    pub(crate) fn on_forward(&mut self, base: &mut Base, first: ProposalId, commands: Vec<Bytes>) {
        let ProposalId { node: from, incarnation, .. } = first;
        let Intake { origins: Some(origins), forwarded, forwarded_bytes, .. } = &mut self.intake else {
            return;
        };
        for (payload, sequence) in commands.into_iter().zip(first.sequence..=u64::MAX) {
            if forwarded.len() >= base.config.max_pending_commands
                || *forwarded_bytes >= base.config.max_pending_bytes
            {
                break;
            }
            let id = ProposalId { sequence, ..first };
            if origins.admit(id) {
                *forwarded_bytes += payload.len();
                forwarded.push_back(Command { id, payload });
            }
        }
        let expected = origins.next(from, incarnation);
        if let Some(peer) = self.peers.get_mut(from) {
            peer.sending.awaits = true;
        }
        base.send(from, Message::Forwarded { ballot: self.ballot, incarnation, expected });
    }
}
