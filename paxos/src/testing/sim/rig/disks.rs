//! Disk faults and disk control for a [`Rig`].

use std::{format, vec::Vec};

use bytes::Bytes;

use super::{
    super::{
        disk::{Contents, DiskState},
        files::Files,
    },
    GROUP, Rig,
};
use crate::{
    core::{Evidence, Input, Replica, Tombstone},
    types::{NodeId, Slot, WriteOp},
};

/// A saved copy of a node's disk.
#[derive(Clone, Debug)]
pub struct DiskCopy {
    contents: Contents,
    files: Files,
    evidence: Option<Evidence>,
    incarnation: u64,
}

/// A saved copy of a running node's memory and disk.
#[derive(Clone, Debug)]
pub struct NodeCopy {
    disk: DiskCopy,
    replica: Replica,
    applied_upto: Slot,
    applied: Vec<Bytes>,
}

impl Rig {
    /// Kills a node and gives it an empty disk.
    pub fn lose_disk(&mut self, node: u64) {
        self.crash(node);
        let host = self.host(node);
        host.disks_lost += 1;
        host.tombstone = Tombstone::default();
        host.altered = false;
        host.disk.replace();
        host.snapshots.files = Files::default();
        host.evidence = None;
    }

    /// Changes the last byte of the entry in `slot` on a stopped node, without breaking its checksum. From
    /// then on the oracles ignore the node, and alarms are [recorded](Self::alarms) instead of causing a
    /// panic.
    pub fn alter(&mut self, node: u64, slot: Slot) {
        let host = self.host(node);
        assert!(host.replica.is_none(), "the node must be stopped first");
        host.altered = true;
        let altered = host.disk.alter(GROUP, slot);
        assert!(altered, "the slot must hold a non-empty entry");
    }

    /// Copies the durable contents of a node's disk.
    pub fn copy_disk(&mut self, node: u64) -> DiskCopy {
        let host = self.host(node);
        DiskCopy {
            contents: host.disk.durable.clone(),
            files: host.snapshots.files.clone(),
            evidence: host.evidence.clone(),
            incarnation: host.disk.incarnation,
        }
    }

    /// Copies a running node's memory and disk.
    pub fn copy_node(&mut self, node: u64) -> NodeCopy {
        let disk = self.copy_disk(node);
        let host = self.host(node);
        NodeCopy {
            disk,
            replica: host.replica.clone().expect("the node is running"),
            applied_upto: host.applied_upto,
            applied: host.applied.clone(),
        }
    }

    /// Rolls a stopped node's disk back to a copy. The incarnation is kept, since it is derived from the
    /// clock. The node then counts as [altered](Self::alter).
    pub fn roll_back_disk(&mut self, node: u64, to: &DiskCopy) {
        let host = self.host(node);
        assert!(host.replica.is_none(), "the node must be stopped first");
        host.altered = true;
        host.disk.roll_back(&to.contents);
        host.snapshots.files = to.files.clone();
        host.evidence.clone_from(&to.evidence);
    }

    /// Like [`Self::roll_back_disk`], but the clock is also behind, so that incarnation numbers are reused.
    pub fn roll_back_disk_and_clock(&mut self, node: u64, to: &DiskCopy) {
        self.roll_back_disk(node, to);
        self.host(node).disk.incarnation = to.incarnation;
    }

    /// Rolls back a node's memory and disk and lets it continue, as when a virtual machine is restored from a
    /// snapshot. The node then counts as [altered](Self::alter).
    pub fn roll_back_node(&mut self, node: u64, to: &NodeCopy) {
        self.crash(node);
        self.roll_back_disk_and_clock(node, &to.disk);
        let host = self.host(node);
        host.replica = Some(to.replica.clone());
        host.applied_upto = to.applied_upto;
        host.applied.clone_from(&to.applied);
    }

    /// Removes the group from a stopped node, which will restart as a joining node. Alarms are
    /// [recorded](Self::alarms) from then on, and the oracles still apply.
    pub fn remove_group(&mut self, node: u64) {
        let check = self.oracle.durable(self.acceptor(node), &[&WriteOp::RemoveGroup { group: GROUP }]);
        self.require(check);
        let host = self.host(node);
        assert!(host.replica.is_none(), "the node must be stopped first");
        host.was_removed = true;
        host.joins = true;
        host.tombstone.add(None, host.durable().extent());
        host.disk.replace();
        host.snapshots.files = Files::default();
        host.evidence = None;
    }

    /// Corrupts the record of a slot on a node's disk.
    pub fn damage(&mut self, node: u64, slot: u64) {
        self.trace(&format!("the disk of n{node} is damaged at slot {slot}"));
        let host = self.host(node);
        assert!(host.durable().entries.contains_key(&Slot(slot)), "the slot must hold an entry");
        host.disk.damage(GROUP, Slot(slot));
    }

    /// Makes a corrupted record readable again, with its contents in `from`.
    pub fn recover(&mut self, node: u64, slot: u64, from: &DiskCopy) {
        self.trace(&format!("the disk of n{node} gives slot {slot} back"));
        self.host(node).disk.recover(GROUP, Slot(slot), &from.contents);
        let check = self.oracle.conformance.reread(NodeId(node), self.hosts[&node].durable());
        self.require(check);
    }

    /// Prevents the node's writes from becoming durable until [`Self::release_disk`].
    pub fn hold_disk(&mut self, node: u64) {
        self.host(node).disk_held = true;
    }

    /// Makes each read of the node's log or snapshots take `time`, whatever its size.
    pub fn slow_down_reads(&mut self, node: u64, time: core::time::Duration) {
        self.host(node).read_time = time;
    }

    /// Syncs all of the node's writes, including those that did not request a sync.
    pub fn flush(&mut self, node: u64) {
        self.host(node).disk.want_sync();
        self.sync(node);
    }

    /// Completes the node's pending sync, and stops holding later ones.
    pub fn release_disk(&mut self, node: u64) {
        self.host(node).disk_held = false;
        self.sync(node);
    }

    /// The durable contents of a node's disk.
    pub fn disk(&mut self, node: u64) -> &DiskState {
        self.host(node).durable()
    }

    pub(super) fn sync(&mut self, node: u64) {
        if self.host(node).disk_held || !self.host(node).disk.begin_sync() {
            return;
        }
        let writes = self.host(node).disk.finish_sync();
        for write in &writes {
            let check = self.oracle.durable(self.acceptor(node), &write.ops.iter().collect::<Vec<_>>());
            self.require_unless_altered(node, check);
        }
        if let Some(last) = writes.last() {
            self.step(node, Input::Persisted(last.ids[0].1));
        }
    }
}
