//! Carries out what the replica wants.

use std::{boxed::Box, format, string::ToString};

use super::{
    super::{
        event::Event,
        load::{Load, Range},
        storage::{Done, Job, Write},
        turn::Turn,
        waiting::Waiter,
    },
    Driver, End,
};
use crate::{
    core::{Alarm, Message, Output},
    error::TransferError,
    wire::{Envelope, Outgoing},
};

impl Driver {
    pub(super) fn carry_out(&mut self, turn: &mut Turn, output: Output) -> Result<(), End> {
        match output {
            Output::Send { to, message } => {
                if let Some(frame) = self.encode(message) {
                    turn.outbox.frames.extend(to.iter().map(|peer| (*peer, frame.clone())));
                }
            }
            Output::Persist { id, ops, sync } => {
                let mut write = Write::new(self.shared.id, ops, sync, Done::Group(self.shared.clone(), id));
                while let Some((to, message)) = self.replica.message_after(id) {
                    let is_acknowledgement = matches!(message, Message::Accepted { .. });
                    if let Some(frame) = self.encode(message) {
                        if is_acknowledgement {
                            write.acknowledgement = Some((to, frame));
                        } else {
                            write.messages.push((to, frame));
                        }
                    }
                }
                turn.writes.push(write);
            }
            Output::Apply(entry) => {
                if !entry.commands.is_empty() {
                    self.shared.metrics.batch_entries.record_value(entry.commands.len() as u64);
                }
                self.machine.push(entry);
            }
            Output::Load { from, upto, max_bytes } => {
                let group = self.shared.clone();
                let range = Range { group: group.id, first: from, last: upto, max_bytes };
                let done = Box::new(move |loaded| group.tell(Event::Loaded { from, loaded }));
                self.environment.storage.send(Job::Load(Load { range, done }));
            }
            Output::TakeSnapshot(header) => self.machine.freeze(header),
            Output::InstallSnapshot { upto } => self.machine.restore(upto),
            Output::LoadChunk { to, upto, offset, max_bytes } => self.load_chunk(to, upto, offset, max_bytes),
            Output::StoreChunk { upto, total, offset, data } => self.store_chunk(upto, total, offset, data),
            Output::ReadReady { token, slot, lease } => {
                self.waiting.note_read_slot(token, slot, lease);
            }
            Output::Rejected { token, reason } => self.reject(token, reason),
            Output::Unknown { token } => self.fail(token),
            Output::Leader(leader) => self.note_leader(leader),
            Output::Transferred { token, result } => {
                if let Some(Waiter::Transfer(reply)) = self.waiting.remove(token, &self.shared.admissions) {
                    reply.answer(result.map_err(TransferError::Rejected));
                }
            }
            Output::Membership { membership, .. } => self.note_membership(turn.now, membership),
            Output::Departed { node, address } => {
                self.environment.update_peers(|book| book.note_departed(node, address));
            }
            Output::Peers(peers) => self.environment.update_peers(|book| book.hear_of(self.shared.id, peers)),
            Output::MembershipChanged { token, result } => self.membership_changed(token, result),
            Output::Alarm(alarm) => {
                self.note_alarm(&alarm);
                let why = match alarm {
                    Alarm::Missing { slot } => {
                        format!("the store does not give back the chosen entry at slot {slot}")
                    }
                    Alarm::LifeReused { slot } => format!(
                        "slot {slot} holds a command of this very life that was never proposed in it: the store has \
                         forgotten its earlier lives"
                    ),
                    Alarm::FoundedTwice { peer } => format!(
                        "node {peer} speaks for a group that was founded anew, after most voters had lost their disks. What \
                         this node holds is from before, and stays as it is. To keep it, stop the other nodes; to give it up, \
                         move this node's data directory away and start it again"
                    ),
                    Alarm::Quarantined(why) => why.to_string(),
                    _ => return Ok(()),
                };
                return Err(End::Halted(why));
            }
        }
        Ok(())
    }

    pub(super) fn encode(&self, message: Message) -> Option<Outgoing> {
        let identity = self.environment.identity;
        let envelope = Envelope {
            cluster: identity.cluster,
            from: identity.node,
            storage: identity.storage,
            group: self.shared.id,
            message,
        };
        Outgoing::encode(&envelope)
            .inspect_err(|error| {
                tracing::error!(
                    group = %self.shared.id, node = %identity.node, %error,
                    message = envelope.message.name(), "cannot encode a message"
                );
            })
            .ok()
    }
}
