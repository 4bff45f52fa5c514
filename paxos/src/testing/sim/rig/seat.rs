//! One node of a [`Rig`](super::Rig): its disks, its replica and what that has done.

use std::{collections::VecDeque, string::String, vec::Vec};

use bytes::Bytes;

use super::super::{
    disk::{Disk, DiskState},
    files::Files,
};
use crate::{
    core::{Input, Replica, Token, address_book::AddressBook},
    snapshot::SnapshotHeader,
    types::{GroupId, Slot},
};

pub(super) const GROUP: GroupId = GroupId(1);

#[derive(Debug, Default)]
pub(super) struct Seat {
    pub(super) disk: Disk,
    /// How many disks it had before.
    pub(super) disks_lost: u64,
    /// Whether it begins without knowing any member.
    pub(super) joins: bool,
    pub(super) disk_held: bool,
    pub(super) writes: u64,
    pub(super) replica: Option<Replica>,
    /// Where it can be reached, if that matters.
    pub(super) address: Option<String>,
    /// Whom it can reach.
    pub(super) book: AddressBook,
    pub(super) applied_upto: Slot,
    pub(super) applied: Vec<Bytes>,
    pub(super) reads: Vec<(Slot, Token)>,
    pub(super) snapshots: Kept,
    /// What the disk has to say when the outputs of this round are carried out.
    pub(super) answers: VecDeque<Input>,
    /// Its disk was altered behind its back: the oracles do not look at it.
    pub(super) altered: bool,
}

/// A node's place for snapshots.
#[derive(Debug, Default)]
pub(super) struct Kept {
    pub(super) files: Files,
    /// The frozen state that is not written yet, while snapshots are held.
    pub(super) saving: Option<(SnapshotHeader, Vec<u8>)>,
    pub(super) are_held: bool,
    /// A peer's snapshot that is whole, but not verified yet, while snapshots are held.
    pub(super) received: Option<SnapshotHeader>,
    pub(super) are_unreadable: bool,
}

impl Seat {
    pub(super) fn durable(&self) -> &DiskState {
        self.disk.durable.group(GROUP)
    }
}
