//! What all parts of a run share: time, randomness, the plan and the records.

use std::{
    collections::{BTreeSet, VecDeque},
    format,
    string::String,
};

use bytes::Bytes;

use crate::{
    core::{Token, TransferRejection},
    testing::sim::{
        Random,
        coverage::Coverage,
        erased::AnyWorkload,
        faults::{Fault, SECOND},
        oracle::Check,
        plan::{Mode, Plan},
    },
    types::{ChangeRejection, ClusterId, Membership, NodeId},
};

pub(crate) const CLUSTER: ClusterId = ClusterId(0x7e57);

/// Nodes are numbered from 0, and their ids from 1.
pub(crate) const fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// Something that happened in the cluster. The clients, the operator and the nemesis react to it before the
/// next event.
#[derive(Debug)]
pub(crate) enum Notice {
    /// A read or a write has ended. Only an applied write has a `reply`, and only a rejection a `leader`.
    Ended {
        token: Token,
        reply: Option<Bytes>,
        leader: Option<NodeId>,
    },
    Transferred {
        node: usize,
        group: usize,
        token: Token,
        result: Result<NodeId, TransferRejection>,
    },
    /// A membership change has ended, with an unknown outcome if `result` is `None`.
    ChangeEnded {
        node: usize,
        group: usize,
        result: Option<Result<Membership, ChangeRejection>>,
    },
    MembershipChosen {
        group: usize,
        before: Membership,
        after: Membership,
    },
    /// A new leader has not settled its inherited slots yet.
    Inherited {
        node: usize,
        group: usize,
    },
    /// The node must be stopped, because the state of its disk is unknown.
    SyncFailed {
        node: usize,
    },
    Exposed(Exposure),
}

/// A short period in which a fault is more likely to reveal a bug. Durations are means, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Exposure {
    /// Clients have sent many commands at once.
    Burst {
        group: usize,
    },
    LeadershipTransfer {
        group: usize,
    },
    SnapshotTransfer {
        group: usize,
        sender: usize,
        receiver: usize,
    },
    /// A slow query runs under a lease.
    LeaseRead {
        node: usize,
    },
    Checkpoint {
        node: usize,
        duration: u64,
    },
    Restore {
        node: usize,
        duration: u64,
    },
}

pub(crate) struct World<'w> {
    pub(crate) workload: &'w dyn AnyWorkload,
    pub(crate) plan: Plan,
    pub(crate) random: Random,
    /// Virtual time, in microseconds.
    pub(crate) now: u64,
    /// The number of events so far, which also identifies the current one.
    pub(crate) events: u64,
    /// In a calm period no fault is injected, and every message is delivered once, promptly and in order.
    pub(crate) is_calm: bool,
    /// The nodes whose disks were altered or rolled back. The oracles ignore them.
    pub(crate) altered: BTreeSet<NodeId>,
    /// Acknowledged writes were lost with an excuse, so there is no single history any more.
    pub(crate) is_forked: bool,
    pub(crate) notices: VecDeque<Notice>,
    pub(crate) coverage: Coverage,
    fingerprint: u64,
    trace: Option<fn(&str)>,
}

impl<'w> World<'w> {
    pub(crate) fn new(
        workload: &'w dyn AnyWorkload,
        plan: Plan,
        random: Random,
        trace: Option<fn(&str)>,
    ) -> Self {
        Self {
            workload,
            plan,
            random,
            now: 0,
            events: 0,
            is_calm: false,
            altered: BTreeSet::new(),
            is_forked: false,
            notices: VecDeque::new(),
            coverage: Coverage::default(),
            fingerprint: 0,
            trace,
        }
    }

    pub(crate) const fn has(&self, fault: Fault) -> bool {
        self.plan.faults.has(fault)
    }

    pub(crate) fn exceeds_tolerance(&self) -> bool {
        self.plan.mode == Mode::SafetyOnly
    }

    /// True with this probability, except in a calm period.
    pub(crate) const fn goes_wrong(&mut self, permille: u64) -> bool {
        !self.is_calm && self.random.chance(permille)
    }

    /// A time after a random delay with this mean.
    pub(crate) const fn after_about(&mut self, mean: u64) -> u64 {
        self.now + self.random.exponential(mean)
    }

    /// A time after a random delay below `bound`.
    pub(crate) const fn within(&mut self, bound: u64) -> u64 {
        self.now + self.random.below(bound)
    }

    pub(crate) fn notify(&mut self, notice: Notice) {
        self.notices.push_back(notice);
    }

    pub(crate) fn expose(&mut self, exposure: Exposure) {
        self.notify(Notice::Exposed(exposure));
    }

    pub(crate) fn is_altered(&self, node: NodeId) -> bool {
        self.altered.contains(&node)
    }

    pub(crate) fn require_unless_altered(&self, node: NodeId, check: Check) -> Check {
        check.or_else(|violation| if self.is_altered(node) { Ok(()) } else { Err(violation) })
    }

    /// Mixes a value into the fingerprint of the run.
    pub(crate) const fn note(&mut self, what: u64) {
        self.fingerprint = (self.fingerprint.rotate_left(23) ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    pub(crate) const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn trace(&self, line: impl FnOnce() -> String) {
        if let Some(print) = self.trace {
            print(&format!("{:>4}.{:06} {}", self.now / SECOND, self.now % SECOND, line()));
        }
    }

    /// A group's label in the trace; empty if there is only one group.
    pub(crate) fn tag(&self, group: usize) -> String {
        if self.plan.groups > 1 { format!(" g{}", group + 1) } else { String::new() }
    }
}
