//! Observes inputs and status changes, for the coverage counters and the trace.

use std::{collections::BTreeMap, format};

use super::Cluster;
use crate::core::{Input, Message, Phase, Standing, Status};
use crate::testing::sim::{coverage::Event as Sometimes, event::Event, faults::MS, machine::Workload, trace};

impl<W: Workload> Cluster<'_, W> {
    pub(super) fn observe_input(&mut self, node: usize, group: usize, input: &Input) {
        self.note(self.now << 5 | (group << 3 | node) as u64);
        if let Input::Message { from, message, .. } = input {
            self.observe_snapshot(node, group, *from, message);
        }
        let Some(instance) = self.nodes[node].instance(group) else {
            return;
        };
        let phase = instance.status.phase;
        match input {
            Input::Message { message, .. } => {
                let candidate = matches!(phase, Phase::Canvassing | Phase::Candidate);
                match message {
                    Message::Refuse { .. } => {
                        self.coverage.record_if(phase == Phase::Leader, Sometimes::RefusedLeader);
                    }
                    Message::Promise { chosen, ballot, reported } => {
                        let entries = &reported.entries;
                        let (chosen_here, reports) =
                            (instance.status.chosen, &mut self.groups[group].reported);
                        if reports.0 != *ballot {
                            *reports = (*ballot, BTreeMap::new());
                        }
                        let differ =
                            entries.iter().filter(|(slot, _)| *slot > chosen_here).any(|(slot, accepted)| {
                                let first = reports.1.entry(*slot).or_insert(accepted.ballot);
                                *first != accepted.ballot
                            });
                        let late = phase == Phase::Leader && !entries.is_empty();
                        self.coverage.record_if(late, Sometimes::NewVoterReported);
                        self.coverage.record_if(candidate && differ, Sometimes::PromisesDiffer);
                        let behind = candidate && *chosen > instance.status.chosen;
                        self.coverage.record_if(behind, Sometimes::LeaderBehind);
                    }
                    Message::TakeOver { ballot, .. } => {
                        let stale = instance.status.leader != Some(*ballot);
                        self.coverage.record(Sometimes::ToldToTakeOver);
                        self.coverage.record_if(stale, Sometimes::LateTakeOver);
                    }
                    Message::Learned { entries, .. } => {
                        self.coverage.record_if(!entries.is_empty(), Sometimes::Learned);
                    }
                    _ => {}
                }
            }
            Input::Read { .. } if phase == Phase::Leader => {
                let inherited =
                    instance.status.chosen < instance.status.last && instance.status.window_entries > 0;
                self.coverage.record_if(inherited, Sometimes::ReadAtNewLeader);
            }
            Input::Disconnected(_) => self.coverage.record(Sometimes::Disconnected),
            _ => {}
        }
        if self.is_traced() {
            self.trace(|| format!("n{}{} {}", node + 1, self.tag(group), trace::input(input)));
        }
    }

    pub(super) fn observe_status(&mut self, node: usize, group: usize, before: &Status) {
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return;
        };
        let now = instance.status.clone();
        let has_left = now.standing == Standing::Removed && now.leader.is_none();
        instance.is_drained &= now.draining || has_left;
        self.observe_standing(before, &now);
        self.groups[group].promotions.note_commit_index(self.nodes[node].id, now.chosen);
        let fingerprint = now.chosen.0 << 32 ^ now.promised.round << 8 ^ now.phase as u64;
        let leads = now.phase == Phase::Leader;
        let led = before.phase == Phase::Leader;
        let inherits = leads && !led && now.last > now.chosen;
        if inherits && self.storm.reconfigures && self.random.chance(200) {
            // Request a membership change before the new leader has settled its inherited slots.
            let delay = self.random.below(2 * MS);
            self.after(delay, Event::Reconfigure { node, group });
        }
        let coverage = &mut self.coverage;
        coverage.record_if(inherits, Sometimes::LeaderWithPendingSlots);
        coverage.record_if(led && !leads, Sometimes::LeaderSteppedDown);
        let quiesces = leads && now.resting && !before.resting;
        coverage.record_if(quiesces, Sometimes::GroupRested);
        let alone = now.peers.values().any(|peer| !peer.alive);
        coverage.record_if(quiesces && alone, Sometimes::RestedWithoutPeer);
        coverage.record_if(leads && now.window_entries > 1, Sometimes::WindowOfMany);
        let kept = now.snapshot.0.saturating_sub(self.plan.config.keep_entries);
        let waits = leads && now.snapshot > before.snapshot && now.trimmed.0 < kept;
        coverage.record_if(waits, Sometimes::TrimWaited);
        coverage.record_if(now.trimmed > before.trimmed, Sometimes::LogTrimmed);
        let full = now.window_entries == self.plan.config.max_window_entries;
        coverage.record_if(leads && full, Sometimes::WindowFull);
        self.note(fingerprint);
    }
}

/// The coverage event to record if this input wakes a quiesced replica.
pub(super) const fn waker(input: &Input) -> Option<Sometimes> {
    match input {
        Input::Propose { .. } | Input::Read { .. } => Some(Sometimes::WokenByRequest),
        Input::Message { message: Message::Canvass { .. }, .. } => Some(Sometimes::WokenByCanvass),
        Input::Message {
            message: Message::Forward { .. } | Message::ReadIndex { .. } | Message::Learn { .. },
            ..
        } => Some(Sometimes::WokenByMessage),
        Input::PeerSilent(_) => Some(Sometimes::WokenBySilence),
        Input::PeerAlive(_) => Some(Sometimes::WokenByReturn),
        _ => None,
    }
}
