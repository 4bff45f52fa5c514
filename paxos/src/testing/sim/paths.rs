//! Counts the variants of every enum that enters or leaves the replica or the host.
//!
//! The matches are exhaustive, so a new variant does not compile until it is listed here, and then fails
//! `--paths` until random runs reach it.

use std::{format, string::String, vec, vec::Vec};

use crate::{
    core::{Input, Message, Output},
    host::{Answer, Done, Event, JobKind, Notice, Query, Read, Request},
    types::WriteOp,
};

/// An enum whose variants are counted.
pub(super) trait Path {
    /// The position of this variant in [`NAMES`].
    fn position(&self) -> (usize, usize);
}

macro_rules! paths {
    ($($enum:ident $(<$lifetime:lifetime>)? { $($variant:ident)* })*) => {
        /// Each enum with its variants.
        const NAMES: &[(&str, &[&str])] = &[$((stringify!($enum), &[$(stringify!($variant)),*])),*];

        enum Enum { $($enum),* }

        $(impl Path for $enum $(<$lifetime>)? {
            fn position(&self) -> (usize, usize) {
                enum Variant { $($variant),* }
                let variant = match self { $(Self::$variant { .. } => Variant::$variant),* };
                (Enum::$enum as usize, variant as usize)
            }
        })*
    };
}

paths! {
    Input {
        Tick Message Persisted Propose Read ReadByLease TransferLeadership ChangeMembership Cancel Loaded
        TakeSnapshot SnapshotTaken SnapshotFailed SnapshotGap HoldApply SnapshotsOff PauseTrimming HurryTo
        ChunkLoaded ChunkStored SnapshotReceived Damaged Connected Disconnected SendRefused PeerAlive PeerSilent
    }
    Output {
        Send Persist Apply TakeSnapshot InstallSnapshot LoadChunk StoreChunk Load ReadReady Rejected Unknown
        Leader Membership Transferred MembershipChanged Peers Departed Alarm
    }
    Message {
        Canvass CanvassReply Prepare Promise Refuse Accept Accepted Heartbeat HeartbeatReply Rest Rests Chosen
        TakeOver Learn Learned Forward Forwarded Trimmed FetchSnapshot SnapshotChunk ReadIndex ReadIndexReply
        TransferLeadership TransferRefused LeadsOn Drain Drained ChangeMembership MembershipChanged NotAdmitted
        Members RolledBack Diverged
    }
    WriteOp { HardState Accept Trim RemoveGroup }
    Event {
        Tick Message Audit Persisted Loaded Damaged Done Connected Disconnected Reached Peer Refused PauseTrimming
        AvoidLeading NotifyPromptly CompareDigests Resume AppliedSkipped SnapshotLost StopApplying Inquire Adopt
        Keep Dismiss MachineWaits FilesLost TrustCopy RecordDigests StopAccepting
    }
    Request { Propose Read ChangeMembership Transfer SaveSnapshot SyncCommitIndex }
    Read { Linearizable Lease Bounded Stale }
    Query { One Many Barrier Inspect }
    JobKind {
        Apply SerialReads ParallelReads FreezeDigest ComputeDigest SaveSnapshot SaveCheckpoint Restore LoadChunk
        StoreChunk RemoveSnapshots SaveProgress SaveEvidence SaveRepair SaveDigest SetAside
    }
    Done {
        Applied SerialReads ParallelRead DigestFrozen Digested Saved Restored ChunkLoaded ChunkStored SetAside
        RestoreInterrupted
    }
    Answer<'_> {
        Applied Read Changed Transferred Saved Synced Rejected Skipped Left Abandoned Stopped Refused ReadersBusy
        Unknown
    }
    Notice { Leader Membership Stranger Peers Departed Compared Tombstone Listed Repair Standby CopyConfirmed }
}

/// Whether a search must reach this variant.
pub(super) fn is_required(path: &str, is_on_disk: bool) -> bool {
    match path {
        "JobKind::SaveCheckpoint" | "JobKind::RemoveSnapshots" => is_on_disk,
        // Only release 0.2.6 sends it.
        "Message::RolledBack" => false,
        // Simulated nodes scrub only their logs, never create a group again, and have no slow queries.
        path if ["Event::SnapshotLost", "Notice::Tombstone", "Answer::ReadersBusy"].contains(&path) => false,
        // Only a real database waits, and the simulation of services covers the standby.
        path if ["Event::MachineWaits", "Done::RestoreInterrupted", "Notice::Standby"].contains(&path) => {
            false
        }
        // The simulation of `kvstore` covers them.
        "Request::SyncCommitIndex" | "Answer::Synced" => false,
        // The simulation of services covers recorded digests, the graceful shutdown, and an operator's requests about the state.
        path => ![
            "Event::RecordDigests",
            "JobKind::SaveDigest",
            "Event::StopAccepting",
            "Event::StopApplying",
            "Event::Inquire",
            "Event::Adopt",
            "Event::Keep",
            "Event::Dismiss",
            "Notice::Listed",
        ]
        .contains(&path),
    }
}

/// How often each variant occurred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Paths(Vec<Vec<u64>>);

impl Default for Paths {
    fn default() -> Self {
        Self(NAMES.iter().map(|(_, variants)| vec![0; variants.len()]).collect())
    }
}

impl Paths {
    pub(super) fn record(&mut self, path: &impl Path) {
        let (of, variant) = path.position();
        self.0[of][variant] += 1;
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().flatten().zip(other.0.iter().flatten()) {
            *count += more;
        }
    }

    /// Each variant's name, with its count.
    pub(super) fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        let names =
            NAMES.iter().flat_map(|(of, variants)| variants.iter().map(move |name| format!("{of}::{name}")));
        names.zip(self.0.iter().flatten().copied())
    }
}
