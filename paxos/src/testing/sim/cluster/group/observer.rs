//! Recognizes coverage events in a group's messages, inputs and status changes.

use std::collections::BTreeMap;

use crate::{
    core::{Config, Input, Message, Phase, Rejection, Standing, Status},
    support::SmallSet,
    testing::sim::{
        coverage::{Coverage, Event},
        oracle::Oracle,
    },
    types::{Ballot, EntryKind, Incarnation, NodeId, Slot},
};

#[derive(Default)]
pub(crate) struct Observer {
    /// The latest candidate's ballot, and for each slot the first ballot reported in a promise to it.
    reported: (Ballot, BTreeMap<Slot, Ballot>),
    /// The forwarded commands, by node, incarnation and sequence number.
    forwarded: SmallSet<(NodeId, Incarnation, u64)>,
    /// The node last seen holding a lease, and when.
    lease: Option<(NodeId, u64)>,
}

impl Observer {
    pub(crate) fn input(&mut self, coverage: &mut Coverage, status: &Status, input: &Input) {
        match input {
            Input::Message { message, .. } => self.received(coverage, status, message),
            Input::Read { .. } if status.phase == Phase::Leader => {
                let inherited = status.chosen < status.last && status.window_entries > 0;
                coverage.record_if(inherited, Event::ReadAtNewLeader);
            }
            Input::Disconnected(_) => coverage.record(Event::Disconnected),
            Input::SnapshotTaken { .. } => coverage.record(Event::SnapshotTaken),
            Input::ChunkLoaded { total: 0, .. } => coverage.record(Event::SnapshotGone),
            Input::Damaged { .. } => coverage.record(Event::DamageAtRead),
            _ => {}
        }
    }

    pub(crate) fn lease_held(&mut self, coverage: &mut Coverage, config: &Config, node: NodeId, now: u64) {
        let duration = config.lease.map_or(0, |lease| lease.duration.as_micros() as u64);
        let is_soon =
            self.lease.replace((node, now)).is_some_and(|(last, at)| last != node && now < at + duration);
        coverage.record_if(is_soon, Event::LeaseSucceeded);
    }

    fn received(&mut self, coverage: &mut Coverage, status: &Status, message: &Message) {
        let leads = status.phase == Phase::Leader;
        match message {
            Message::Refuse { .. } => coverage.record_if(leads, Event::RefusedLeader),
            Message::Promise { chosen, ballot, reported } => {
                if self.reported.0 != *ballot {
                    self.reported = (*ballot, BTreeMap::new());
                }
                let mut open = reported.entries.iter().filter(|(slot, _)| *slot > status.chosen);
                let differ = open.any(|(slot, accepted)| {
                    *self.reported.1.entry(*slot).or_insert(accepted.ballot) != accepted.ballot
                });
                let candidate = matches!(status.phase, Phase::Canvassing | Phase::Candidate);
                coverage.record_if(leads && !reported.entries.is_empty(), Event::NewVoterReported);
                coverage.record_if(candidate && differ, Event::PromisesDiffer);
                coverage.record_if(candidate && *chosen > status.chosen, Event::LeaderBehind);
            }
            Message::TakeOver { ballot, .. } => {
                coverage.record(Event::ToldToTakeOver);
                coverage.record_if(status.leader != Some(*ballot), Event::LateTakeOver);
            }
            Message::Learned { entries, .. } => coverage.record_if(!entries.is_empty(), Event::Learned),
            Message::Trimmed { .. } => coverage.record(Event::Trimmed),
            _ => {}
        }
    }

    pub(crate) fn sent(
        &mut self,
        coverage: &mut Coverage,
        oracle: &Oracle,
        node: NodeId,
        status: &Status,
        message: &Message,
    ) {
        match message {
            Message::Prepare { .. } => coverage.record_if(status.phase == Phase::Leader, Event::BarrierAsked),
            Message::Accept { ballot, first, entries, chosen, .. } => {
                coverage.record_if(chosen > first, Event::CopiesSent);
                let adopted = (first.0..).map(Slot).zip(entries).any(|(slot, entry)| {
                    entry.kind == EntryKind::Membership && oracle.proposed_before(slot, *ballot, entry)
                });
                coverage.record_if(adopted, Event::MembershipAdopted);
            }
            Message::CanvassReply { granted: false, .. } => coverage.record(Event::CanvassDenied),
            Message::Promise { reported, .. } => {
                coverage.record_if(!reported.damaged.is_empty(), Event::DamagePromised);
                coverage.record_if(reported.last != Slot::MAX, Event::PromiseInChunks);
            }
            Message::Forward { incarnation, first, commands, .. }
                if message.as_extension().is_none() && !commands.is_empty() =>
            {
                let is_new = self.forwarded.insert((node, *incarnation, *first));
                coverage.record(if is_new { Event::Forwarded } else { Event::ForwardedAgain });
            }
            _ => {}
        }
    }
}

pub(crate) fn status_changed(coverage: &mut Coverage, config: &Config, before: &Status, now: &Status) {
    let led = before.phase == Phase::Leader;
    let leads = now.phase == Phase::Leader;
    coverage.record_if(led && !leads, Event::LeaderSteppedDown);
    coverage.record_if(led && !leads && now.standing != Standing::Voter, Event::LeaderRemovedItself);
    let newly_removed = now.standing == Standing::Removed && before.standing != Standing::Removed;
    coverage.record_if(newly_removed, Event::RemovedTold);
    let drained = before.draining && before.pending_commands == 0;
    coverage.record_if(newly_removed && drained, Event::DrainedBeforeRemoval);
    let stays = now.standing != Standing::Removed && !now.draining;
    coverage.record_if(before.draining && stays, Event::DrainGivenUp);
    coverage.record_if(now.trimmed > before.trimmed, Event::LogTrimmed);
    if !leads {
        return;
    }
    if now.resting && !before.resting {
        coverage.record(Event::GroupRested);
        coverage.record_if(now.peers.values().any(|peer| !peer.alive), Event::RestedWithoutPeer);
    }
    coverage.record_if(now.window_entries > 1, Event::WindowOfMany);
    coverage.record_if(now.window_entries == config.max_window_entries, Event::WindowFull);
    let kept = now.snapshot.0.saturating_sub(config.keep_entries);
    coverage.record_if(now.snapshot > before.snapshot && now.trimmed.0 < kept, Event::TrimWaited);
}

pub(super) const fn rejection(reason: Rejection) -> Event {
    match reason {
        Rejection::NotLeader { .. } => Event::NotLeader,
        Rejection::Overloaded => Event::Overloaded,
        Rejection::TooLarge => Event::TooLarge,
        Rejection::Expired => Event::ProposalExpired,
        Rejection::Leaving => Event::ProposalAtLeaving,
    }
}

/// The coverage event to record if this input wakes a quiesced replica.
pub(crate) const fn waker(input: &Input) -> Option<Event> {
    match input {
        Input::Propose { .. } | Input::Read { .. } => Some(Event::WokenByRequest),
        Input::Message { message: Message::Canvass { .. }, .. } => Some(Event::WokenByCanvass),
        Input::Message {
            message: Message::Forward { .. } | Message::ReadIndex { .. } | Message::Learn { .. },
            ..
        } => Some(Event::WokenByMessage),
        Input::PeerSilent(_) => Some(Event::WokenBySilence),
        Input::PeerAlive(_) => Some(Event::WokenByReturn),
        _ => None,
    }
}
