//! Snapshots in a [`Rig`]. The state of its machine is the list of applied commands.

use std::{format, vec::Vec};

use bytes::{Buf, Bytes};

use super::{super::files::Stored, Rig};
use crate::{
    core::{Input, Output},
    types::Slot,
};

const KEPT_SNAPSHOTS: usize = 2;

fn freeze(applied: &[Bytes]) -> Vec<u8> {
    let sized = |command: &Bytes| [&(command.len() as u32).to_le_bytes()[..], command].concat();
    applied.iter().flat_map(sized).collect()
}

pub(super) fn thaw(mut state: Bytes) -> Vec<Bytes> {
    let mut applied = Vec::new();
    while !state.is_empty() {
        let length = state.get_u32_le() as usize;
        applied.push(state.split_to(length));
    }
    applied
}

impl Rig {
    pub(super) fn execute_snapshot(&mut self, node: u64, output: Output) {
        let now = self.now;
        let host = self.host(node);
        match output {
            Output::TakeSnapshot(header) if host.is_witness => {
                host.snapshots.saving = Some((header, Vec::new()));
                self.save(node);
            }
            Output::TakeSnapshot(header) => {
                assert_eq!(header.upto, host.applied_upto, "a snapshot is taken at the applied slot");
                host.snapshots.saving = Some((header, freeze(&host.applied)));
                self.save(node);
            }
            Output::InstallSnapshot { upto } => {
                assert!(upto > host.applied_upto, "a snapshot never moves the machine backwards");
                let state = host
                    .snapshots
                    .files
                    .open(upto)
                    .expect("a snapshot is kept from its receipt until it is installed");
                host.applied = thaw(state);
                host.applied_upto = upto;
                self.answer_reads(node);
            }
            Output::LoadChunk { to, upto, offset, max_bytes } => {
                let (total, data) = if host.snapshots.are_unreadable {
                    (0, Bytes::new())
                } else {
                    host.snapshots.files.read(upto, offset, max_bytes)
                };
                host.answer_read(now, Input::ChunkLoaded { to, upto, total, offset, data });
            }
            Output::StoreChunk { upto, total, offset, data } => {
                let input = match host.snapshots.files.store(upto, total, offset, &data, KEPT_SNAPSHOTS) {
                    Stored::Whole(header) if host.snapshots.are_held => {
                        host.snapshots.received = Some(header);
                        return;
                    }
                    Stored::Upto(next_offset) => Input::ChunkStored { upto, next_offset },
                    Stored::Whole(header) => Input::SnapshotReceived(header),
                    Stored::Damaged => Input::SnapshotFailed { upto },
                };
                host.answers.push_back(input);
            }
            other => unreachable!("{other:?} is not a snapshot output"),
        }
    }

    /// Writes the pending snapshot, unless snapshots are held.
    fn save(&mut self, node: u64) {
        let host = self.host(node);
        if !host.snapshots.are_held
            && let Some((header, state)) = host.snapshots.saving.take()
        {
            host.snapshots.files.save(&header, &state, KEPT_SNAPSHOTS);
            let upto = header.upto;
            host.answers.push_back(Input::SnapshotTaken { upto });
        }
    }

    /// Until [`Self::release_snapshots`], no snapshot that this node takes becomes durable, and no snapshot
    /// that it receives is reported as complete.
    pub fn hold_snapshots(&mut self, node: u64) {
        self.host(node).snapshots.are_held = true;
    }

    /// Completes the held snapshots, and stops holding later ones.
    pub fn release_snapshots(&mut self, node: u64) {
        self.host(node).snapshots.are_held = false;
        self.save(node);
        let host = self.host(node);
        let received = host.snapshots.received.take().map(Input::SnapshotReceived);
        host.answers.extend(received);
        self.take_answers(node);
    }

    /// Makes the node fail to read its snapshots when a peer asks for them.
    pub fn make_snapshots_unreadable(&mut self, node: u64) {
        self.host(node).snapshots.are_unreadable = true;
    }

    /// Deletes a stopped node's snapshots above slot `kept`.
    pub fn lose_snapshots(&mut self, node: u64, kept: Slot) {
        self.trace(&format!("n{node} loses its snapshots above {kept}"));
        let acceptor = self.acceptor(node);
        let host = self.host(node);
        assert!(host.replica.is_none(), "the node must be stopped first");
        host.snapshots.files.lose_above(kept);
        let newest = host.snapshots.files.newest();
        self.oracle.lost_snapshots(acceptor, newest);
    }

    /// The slot of the newest snapshot on the node's disk.
    pub fn snapshot(&self, node: u64) -> Slot {
        self.hosts[&node].snapshots.files.newest()
    }
}
