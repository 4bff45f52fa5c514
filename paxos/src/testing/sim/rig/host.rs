//! One node of a [`Rig`](super::Rig): its disk, its replica and its applied commands.

use std::{collections::VecDeque, string::String, time::Duration, vec::Vec};

use bytes::Bytes;

use super::super::{
    disk::{Disk, DiskState},
    files::Files,
};
use crate::{
    address_book::AddressBook,
    core::{Evidence, Input, Replica, Token, Tombstone},
    snapshot::SnapshotHeader,
    types::{GroupId, Slot, Time},
};

pub(super) const GROUP: GroupId = GroupId(1);

#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) disk: Disk,
    pub(super) disks_lost: u64,
    /// Whether the node starts without an initial membership.
    pub(super) joins: bool,
    pub(super) is_witness: bool,
    pub(super) disk_held: bool,
    pub(super) writes: u64,
    pub(super) replica: Option<Replica>,
    /// The node's address; `None` if any address reaches it.
    pub(super) address: Option<String>,
    pub(super) book: AddressBook,
    pub(super) applied_upto: Slot,
    pub(super) applied: Vec<Bytes>,
    pub(super) reads: Vec<(Slot, Token)>,
    pub(super) snapshots: SnapshotState,
    /// Disk completions, delivered after the current outputs have been executed.
    pub(super) answers: VecDeque<Input>,
    /// How long a read of the log or of a snapshot takes.
    pub(super) read_time: Duration,
    /// The results of reads that take time, each with its end.
    pub(super) slow_answers: VecDeque<(Time, Input)>,
    /// What the replica has saved next to its snapshots.
    pub(super) evidence: Option<Evidence>,
    pub(super) tombstone: Tombstone,
    /// The disk was altered or rolled back, so the oracles ignore this node.
    pub(super) altered: bool,
    pub(super) was_removed: bool,
}

/// A node's snapshot store.
#[derive(Debug, Default)]
pub(super) struct SnapshotState {
    pub(super) files: Files,
    /// A snapshot that is waiting to be written while snapshots are held.
    pub(super) saving: Option<(SnapshotHeader, Vec<u8>)>,
    pub(super) are_held: bool,
    /// A fully received snapshot that is waiting to be reported while snapshots are held.
    pub(super) received: Option<SnapshotHeader>,
    pub(super) are_unreadable: bool,
}

impl Host {
    pub(super) fn answer_read(&mut self, now: Time, answer: Input) {
        if self.read_time.is_zero() {
            self.answers.push_back(answer);
        } else {
            self.slow_answers.push_back((now.plus(self.read_time), answer));
        }
    }

    pub(super) fn durable(&self) -> &DiskState {
        self.disk.durable.group(GROUP)
    }
}
