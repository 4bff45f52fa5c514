//! The alarms that follow from a replica's status, and those of the protocol. The others are raised where their cause is.

use std::{format, string::String, time::Duration};

use super::{
    context::{Context, GroupView},
    end::End,
    health::Cause,
    io::Io,
    status::GroupStatus,
};
use crate::{
    alarm::AlarmKind,
    core::{Alarm, Replica, Status},
    support::SmallMap,
    types::{Member, NodeId, StorageId, Time},
};

/// How long an event remains an alarm, if nothing shows earlier that its cause has ended.
pub(super) const SHOWN: Duration = Duration::from_hours(1);

/// The last inconsistency with each peer. It ends when that peer's disk leaves the group.
#[derive(Default)]
pub(super) struct Incidents(SmallMap<Option<NodeId>, Incident>);

struct Incident {
    at: Time,
    /// `None` if the peer was no member, or had no recorded disk.
    disk: Option<StorageId>,
    text: String,
}

impl Incidents {
    /// Reports an alarm of the protocol, and halts the group if it cannot continue.
    #[cold]
    pub(super) fn raise<I: Io>(&mut self, cx: &Context<'_, I>, alarm: Alarm) -> Result<(), End> {
        log!(error, cx, ?alarm, "the protocol has detected a fault");
        let (peer, text) = match alarm {
            Alarm::Missing { slot } => {
                return Err(End::Halted(format!("the store did not return the chosen entry at slot {slot}")));
            }
            Alarm::LifeReused { slot } => {
                return Err(End::Halted(format!(
                    "slot {slot} holds a command from a later start of this node: its store is new or was rolled back, \
                     and its clock is behind that start. Correct the clock and restart the node, or replace it with \
                     a node that has a new id"
                )));
            }
            Alarm::FoundedTwice { peer } => {
                return Err(End::Stuck(format!(
                    "node {peer} belongs to a group that was bootstrapped again after most voters lost their disks. \
                     This node's data predates that and is left unchanged. To keep it, stop the other nodes; to \
                     join them instead, move this node's data directory away and start it again"
                )));
            }
            Alarm::Quarantined(why) => return Err(End::Quarantined(cx.replica.explain(why))),
            // The status has these for as long as they last.
            Alarm::Undecidable { .. } | Alarm::Stranded { .. } => return Ok(()),
            Alarm::HashesDiffer { slot, peer } => {
                (Some(peer), format!("has applied other entries up to slot {slot} than node {peer}"))
            }
            Alarm::RolledBack { peer, slot } => (
                Some(peer),
                format!("has found that the disk of node {peer} was rolled back, and has lost slot {slot}"),
            ),
            Alarm::HeldFromBefore { peer } => (
                Some(peer),
                format!("was bootstrapped again, and node {peer} may hold the only copy of its earlier data"),
            ),
            Alarm::Implausible { from, slot } => {
                (Some(from), format!("has ignored a promise of node {from} with the implausible slot {slot}"))
            }
            Alarm::TwoValues { slot, ballot } => {
                (Some(ballot.node), format!("has received two values for slot {slot} at ballot {ballot}"))
            }
            Alarm::NoBallotLeft => (None, "has no higher ballot left, so this node can never lead".into()),
            Alarm::Malformed { slot, detail } => {
                (None, format!("has ignored the malformed entry in slot {slot}: {detail}"))
            }
        };
        // Anyone can claim an id, so all that are not members share one entry.
        let peer = peer.filter(|peer| cx.group.membership.member(*peer).is_some());
        self.0.insert(peer, Incident { at: cx.now, disk: disk_of(cx.group, peer), text });
        self.update(cx.now, cx.group);
        Ok(())
    }

    pub(super) fn update(&mut self, now: Time, group: &GroupView) {
        self.0.retain(|peer, incident| {
            now.since(incident.at) < SHOWN && incident.disk == disk_of(group, *peer)
        });
        let texts = self.0.iter().map(|(peer, incident)| (*peer, incident.text.clone()));
        group.health.alarms.replace(AlarmKind::Inconsistent, texts);
    }
}

fn disk_of(group: &GroupView, peer: Option<NodeId>) -> Option<StorageId> {
    group.membership.member(peer?)?.storage
}

/// Raises and ends the alarms whose causes are part of the status.
pub(super) fn follow_status(group: &GroupView, replica: &Replica, status: &GroupStatus) {
    let Status { lacks_snapshot, damaged, undecided, stranded, ref membership, .. } = status.replica;
    let set = |kind, text| group.health.alarms.set(kind, text);
    let set_if = |holds: bool, kind, text: &str| set(kind, holds.then(|| text.into()));
    // A state that no client sees has its own alarm.
    let is_visible = group.is_visible();
    let differs = is_visible && group.metrics.digest_mismatches.get() > 0;
    let difference = "has different data here than on another node";
    set_if(
        replica.is_disk_stalled(),
        AlarmKind::DiskStalled,
        "cannot write its log, because the disk hangs or is full",
    );
    set(
        AlarmKind::SnapshotsFail,
        status.snapshots_off.as_ref().map(|why| format!("cannot take snapshots, so its log grows: {why}")),
    );
    if !group.health.has(Cause::Disputed) {
        set(
            AlarmKind::StateDisputed,
            (differs && group.is_disputed).then(|| format!("{difference}, and no majority confirms it")),
        );
    }
    let rollout =
        if group.do_releases_differ { " that runs another executable, so stop the rollout" } else { "" };
    set(AlarmKind::StateDiffers, (differs && !group.is_disputed).then(|| format!("{difference}{rollout}")));
    set_if(
        replica.uncovered_voters() > 0,
        AlarmKind::UncoveredVoter,
        "may no longer have all entries that a node with data has missed; do not stop another node until it has caught up",
    );
    set_if(
        membership.is_quorum(Member::is_witness),
        AlarmKind::WitnessMajority,
        "has a majority of witnesses, so one lost disk can lose writes; add nodes with data",
    );
    set_if(
        lacks_snapshot && is_visible,
        AlarmKind::StateLost,
        "has lost its snapshots, and is fetching one from another node",
    );
    set(
        AlarmKind::LogDamaged,
        (damaged > 0).then(|| {
            format!(
                "has {damaged} damaged entries in its log; they are being repaired if another node has a copy, and \
                 otherwise need a backup"
            )
        }),
    );
    set(
        AlarmKind::SlotUndecidable,
        undecided.map(|slot| {
            format!(
                "is stuck: too few voters have an intact record of slot {slot}; bring the other voters back with their \
                 disks"
            )
        }),
    );
    set(
        AlarmKind::Stranded,
        stranded.map(|slot| format!("needs a peer's snapshot at slot {slot}, but has no snapshot store")),
    );
}
