//! Batches queued commands into entries, within the limits of the in-flight window.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::Bytes;

use super::Leader;
use crate::core::{
    Base,
    batch::{self, Command},
    message::Message,
};
use crate::snapshot::Origins;
use crate::types::ProposalId;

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
}

impl Intake {
    pub(super) fn is_empty(&self) -> bool {
        self.forwarded.is_empty()
    }
}

impl Leader {
    /// Proposes queued commands until the window is full.
    pub(crate) fn propose_waiting(&mut self, base: &mut Base) {
        if self.transfer.commands_wait() || !self.has_adopted() {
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
        let before = self.next;
        while (!self.intake.is_empty() || base.requests.proposals.has_unproposed())
            && self.next.since(base.log.chosen()) <= base.config.max_window_entries as u64
            && self.in_flight_bytes < base.config.max_window_bytes
            && !base.disk_lags()
        {
            let commands = self.next_batch(base);
            if commands.is_empty() {
                break;
            }
            self.assign(base, batch::encode(self.ballot, &commands));
        }
        if self.next > before {
            base.acknowledge();
        }
    }

    /// Takes the commands for the next entry.
    fn next_batch(&mut self, base: &mut Base) -> Vec<Command> {
        let (max_commands, mut remaining) = (base.config.max_batch_commands, base.config.max_batch_bytes);
        let mut batch = Vec::new();
        let intake = &mut self.intake;
        intake.own_first = !intake.own_first;
        for own in [intake.own_first, !intake.own_first] {
            loop {
                // The first command always fits.
                let fits = |bytes| batch.is_empty() || (batch.len() < max_commands && bytes <= remaining);
                let next = if own {
                    base.requests.proposals.next_to_propose(base.identity.node, base.incarnation, fits)
                } else {
                    let next = intake.forwarded.pop_front_if(|command| fits(command.payload.len()));
                    next.inspect(|command| intake.forwarded_bytes -= command.payload.len())
                };
                let Some(command) = next else { break };
                remaining = remaining.saturating_sub(command.payload.len());
                batch.push(command);
            }
        }
        batch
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
