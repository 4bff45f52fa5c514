//! How commands become entries: whatever waits when its turn comes shares one, within the bounds of the window.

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

/// Commands that other nodes have forwarded; this node's own wait in its [requests](crate::core::requests).
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Intake {
    /// Which command of each other node comes next, behind all that is in the log or waits here; `None` until everything
    /// inherited is known.
    origins: Option<Origins>,
    forwarded: VecDeque<Command>,
    forwarded_bytes: usize,
    /// Whether own commands or forwarded ones go first in the next batch: takes turns.
    own_first: bool,
}

impl Intake {
    pub(super) fn is_empty(&self) -> bool {
        self.forwarded.is_empty()
    }
}

impl Leader {
    /// Turns everything that waits into entries, as far as the window allows.
    pub(crate) fn propose_waiting(&mut self, base: &mut Base) {
        if self.handover.commands_wait() || !self.has_adopted() {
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

    /// The commands of the next entry: forwarded ones and own ones take turns to go first.
    fn next_batch(&mut self, base: &mut Base) -> Vec<Command> {
        let (max_commands, mut room) = (base.config.max_batch_commands, base.config.max_batch_bytes);
        let mut batch = Vec::new();
        let intake = &mut self.intake;
        intake.own_first = !intake.own_first;
        for own in [intake.own_first, !intake.own_first] {
            loop {
                // The first command always fits.
                let fits = |bytes| batch.is_empty() || (batch.len() < max_commands && bytes <= room);
                let next = if own {
                    base.requests.proposals.next_to_propose(base.identity.node, base.incarnation, fits)
                } else {
                    let next = intake.forwarded.pop_front_if(|command| fits(command.payload.len()));
                    next.inspect(|command| intake.forwarded_bytes -= command.payload.len())
                };
                let Some(command) = next else { break };
                room = room.saturating_sub(command.payload.len());
                batch.push(command);
            }
        }
        batch
    }

    /// A follower forwards commands of its users, numbered from `first` on.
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
