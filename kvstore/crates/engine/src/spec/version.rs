//! The cluster version of a group: which operations its log may contain, and how they behave.
//!
//! Each release knows all versions up to its newest. A group stays at its version until every member knows
//! the next one, so that two releases can work together during a rolling upgrade. A log entry then raises the
//! version. A node of an older release halts at that entry, because it could not execute what follows.
//!
//! `Behavior` lists what each version changes.

use std::fmt;

use paxos::MachineError;

/// A cluster version. The version of a group never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    /// The version of the first release, at which every group starts.
    pub const FIRST: Self = Self(1);
    /// Adds expiry, transactions, scripts and collections.
    pub(crate) const V2: Self = Self(2);
    /// Commands also pay for the bytes of the members that they copy, hash or unpack.
    pub(crate) const V3: Self = Self(3);
    /// Follows Redis more closely: expiry times, ACL checks in scripts, strings of up to 512 MiB, and limits
    /// that admit whatever Redis finishes within a second.
    pub const V4: Self = Self(4);
    /// The memory limit is replicated. It applies to each command as it runs, and bounds the memory of scripts.
    /// Adds the change stream.
    pub const V5: Self = Self(5);
    /// Adds the commands and options of Redis 8.8 and Valkey 9.1, and scan cursors that fit 31 bits.
    pub const V6: Self = Self(6);
    /// Absolute expiry times are converted while the group's clock is ahead of the date. Streams keep the order of
    /// `XNACK`, are copied whole, and free expired idempotent IDs.
    pub const V7: Self = Self(7);
    /// While the group's clock is behind the date, absolute expiry times are converted, and a key that is written keeps its TTL
    /// through the step.
    pub const V8: Self = Self(8);
    /// `WATCH` sees a key that was created and removed again, scripts count their receivers, and a step of cluster time is a
    /// log entry.
    pub const V9: Self = Self(9);
    /// The newest version that this release knows.
    pub const NEWEST: Self = Self::V9;

    /// The error with which a node halts if its group reaches this version and the node does not know it.
    pub(crate) fn unsupported(self) -> MachineError {
        MachineError::outdated(format!(
            "the group is at cluster version {self}, but this node knows versions up to {}",
            Self::NEWEST
        ))
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
