//! Executes the replica's outputs.

use std::{boxed::Box, format, string::ToString};

use super::{Driver, End, Iteration};
use crate::{
    core::{Alarm, Message, Output},
    error::{ChangeError, TransferError},
    node::{
        event::Event,
        load::{Load, Range},
        machine::Step,
        snapshots::ChunkRequest,
        storage::{Done, Job, Write},
        waiting::Waiter,
    },
    snapshot::Chunk,
    types::Identity,
    wire::{Envelope, Outgoing},
};

impl Driver {
    pub(super) fn execute(&mut self, iteration: &mut Iteration, output: Output) -> Result<(), End> {
        match output {
            Output::Send { to, message } => {
                let is_heartbeat = matches!(
                    message,
                    Message::Heartbeat { .. } | Message::Rest { .. } | Message::HeartbeatReply { .. }
                );
                if let Some(frame) = self.encode(message) {
                    if is_heartbeat {
                        iteration.activity.record_heartbeat(self.shared.id, &to, &frame);
                    }
                    let informed = to.iter().filter(|peer| self.shared.gate.may_send(**peer));
                    iteration.outbox.frames.extend(informed.map(|peer| (*peer, frame.clone())));
                }
            }
            Output::Persist { id, ops, sync } => {
                let mut write = Write::new(self.shared.id, ops, sync, Done::Group(self.shared.clone(), id));
                while let Some((to, message)) = self.replica.message_after(id) {
                    let is_acknowledgement = matches!(message, Message::Accepted { .. });
                    let Some(frame) = self.encode(message) else { continue };
                    if is_acknowledgement {
                        write.acknowledgement = Some((to, frame));
                    } else {
                        write.messages.push((to, frame));
                    }
                }
                iteration.writes.push(write);
            }
            Output::Apply(entry) => {
                if !entry.commands.is_empty() {
                    self.shared.metrics.batch_entries.record_value(entry.commands.len() as u64);
                }
                let round = self.audit.on_entry(entry.slot);
                self.machine.push(entry);
                if let Some(round) = round {
                    self.machine.push_step(Step::Digest(round));
                }
            }
            Output::Load { from, upto, max_bytes } => {
                let group = self.shared.clone();
                let range = Range { group: group.id, first: from, last: upto, max_bytes };
                let done = Box::new(move |loaded| group.notify(Event::Loaded { from, loaded }));
                self.environment.storage.send(Job::Load(Load { range, done }));
            }
            Output::TakeSnapshot(header) => self.machine.push_step(Step::Freeze(header)),
            Output::InstallSnapshot { upto } => self.machine.push_step(Step::Restore(upto)),
            Output::LoadChunk { to, upto, offset, max_bytes } => {
                self.load_chunk(ChunkRequest { to, upto, offset, max_bytes });
            }
            Output::StoreChunk { upto, total, offset, data } => {
                self.store_chunk(upto, offset, Chunk { total, data });
            }
            Output::ReadReady { token, slot, lease } => self.waiting.note_read_slot(token, slot, lease),
            Output::Rejected { token, reason } => self.reject(token, reason),
            Output::Unknown { token } => self.fail(token),
            Output::Leader(leader) => {
                iteration.activity.forget_heartbeats(self.shared.id);
                self.note_leader(leader);
            }
            Output::Transferred { token, result } => {
                if let Some(Waiter::Transfer(reply)) = self.waiting.remove(token, &self.shared.admissions) {
                    reply.answer(result.map_err(TransferError::Rejected));
                }
            }
            Output::Membership { membership, .. } => self.note_membership(iteration.now, membership),
            Output::Departed { node, address } => {
                self.environment.update_peers(|book| book.note_departed(node, address));
            }
            Output::Peers(peers) => self.environment.update_peers(|book| book.hear_of(self.shared.id, peers)),
            Output::MembershipChanged { token, result } => {
                if let Some(Waiter::Change(reply)) = self.waiting.remove(token, &self.shared.admissions) {
                    reply.answer(result.map_err(ChangeError::Refused));
                }
            }
            Output::Alarm(alarm) => {
                self.shared.metrics.alarms.increment();
                log!(error, self, ?alarm, "alarm");
                let why = match alarm {
                    Alarm::Missing { slot } => {
                        format!("the store did not return the chosen entry at slot {slot}")
                    }
                    Alarm::LifeReused { slot } => format!(
                        "slot {slot} holds a command with this node's current incarnation that it never \
                         proposed: the store has lost its record of earlier incarnations"
                    ),
                    Alarm::FoundedTwice { peer } => format!(
                        "node {peer} belongs to a group that was bootstrapped again after most voters lost \
                         their disks. This node's data predates that and is left unchanged. To keep it, \
                         stop the other nodes; to discard it, move this node's data directory away and \
                         start it again"
                    ),
                    Alarm::Quarantined(why) => {
                        self.shared.metrics.quarantined.set(1);
                        why.to_string()
                    }
                    _ => return Ok(()),
                };
                return Err(End::Halted(why));
            }
        }
        Ok(())
    }

    fn encode(&self, message: Message) -> Option<Outgoing> {
        let (Identity { cluster, node, storage }, group) = (self.environment.identity, self.shared.id);
        let envelope = Envelope { cluster, from: node, storage, group, message };
        let message = envelope.message.name();
        Outgoing::encode(&envelope)
            .inspect_err(|error| log!(error, self, %error, message, "cannot encode a message"))
            .ok()
    }
}
