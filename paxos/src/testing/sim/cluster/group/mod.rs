//! The simulator's global view of one group: the oracles to which all of its replicas report.

pub(super) mod observer;
mod promotions;
mod results;

use std::{format, vec::Vec};

pub(super) use self::results::Subject;
use self::{observer::Observer, promotions::Promotions, results::Results};
use super::world::{Notice, World};
use crate::{
    core::{Rejection, Token},
    host::Run,
    support::SmallMap,
    testing::sim::{
        coverage::Event,
        disk::{DiskState, Write},
        history::History,
        oracle::{Acceptor, Check, Oracle, ensure},
    },
    types::{EntryKind, GroupId, Membership, NodeId, Slot, WriteOp},
};

/// Groups are numbered from 0, and their ids from 1.
pub(crate) const fn group_id(index: usize) -> GroupId {
    GroupId(index as u32 + 1)
}

pub(crate) struct Group {
    pub(crate) index: usize,
    /// The initial membership.
    pub(crate) first: Membership,
    pub(crate) oracle: Oracle,
    pub(crate) history: History,
    pub(crate) results: Results,
    pub(crate) promotions: Promotions,
    /// The highest commit index that was ever durable on a node with data.
    pub(super) stored: Slot,
    /// The slot of the latest membership that each node has ever stored as chosen.
    pub(crate) stored_memberships: SmallMap<NodeId, Slot>,
    /// The slot of the last snapshot that each node has installed from a peer, also before a restart.
    pub(crate) installed: SmallMap<NodeId, Slot>,

    pub(super) observer: Observer,
    /// Digests may differ, now and in reports that are still around.
    pub(crate) has_had_altered_replica: bool,
    /// The number of chosen membership changes that have been checked and announced.
    changes_seen: usize,
}

impl Group {
    pub(super) fn new(index: usize, first: Membership, world: &World<'_>) -> Self {
        let mut oracle = Oracle::new(first.clone());
        if let Some(lease) = world.plan.config.lease {
            oracle.conformance.enable_leases(lease, core::time::Duration::from_micros(1));
        }
        Self {
            index,
            oracle,
            first,
            history: History::default(),
            results: Results::new(world.workload),
            promotions: Promotions::default(),
            stored: Slot::ZERO,
            stored_memberships: SmallMap::new(),
            installed: SmallMap::new(),

            observer: Observer::default(),
            has_had_altered_replica: false,
            changes_seen: 0,
        }
    }

    pub(crate) const fn id(&self) -> GroupId {
        group_id(self.index)
    }

    /// The node's replica has stopped, so the outcome of its pending requests is unknown.
    pub(super) fn stopped(&mut self, node: NodeId) {
        self.history.crashed(node);
        self.oracle.conformance.stopped(node);
    }

    /// Checks a write as a replica submits it. `view` is the disk before the write, and `covered` the last
    /// slot whose state the node can recover without its log.
    pub(super) fn submitted(
        &mut self,
        world: &mut World<'_>,
        node: NodeId,
        view: &DiskState,
        covered: Slot,
        ops: &[WriteOp],
    ) -> Check {
        for op in ops {
            match op {
                WriteOp::Accept { slot, entry, .. } => {
                    let overwrites = view.entries.get(slot).is_some_and(|held| held.entry != *entry);
                    world.coverage.record_if(overwrites, Event::AcceptedOverwritten);
                }
                WriteOp::Trim { upto, .. } => {
                    let repairs = view.damaged.first().is_some_and(|first| first <= upto);
                    world.coverage.record_if(repairs, Event::RepairedBySnapshot);
                }
                WriteOp::HardState { .. } | WriteOp::RemoveGroup { .. } => {}
            }
        }
        world.require_unless_altered(node, self.oracle.submitted(node, view, covered, ops))
    }

    /// Checks writes that have become durable. `disk` includes them.
    pub(super) fn durable(
        &mut self,
        world: &mut World<'_>,
        acceptor: Acceptor,
        disk: &DiskState,
        writes: &[Write],
    ) -> Check {
        if !acceptor.1.is_witness() {
            self.stored = self.stored.max(disk.hard.chosen);
        }
        let stored = self.stored_memberships.entry(acceptor.0).or_default();
        *stored = disk.hard.membership.max(*stored);
        self.oracle.conformance.advance(world.now);
        for write in writes {
            let ops: Vec<_> = write.ops.iter().filter(|op| op.group() == self.id()).collect();
            world.require_unless_altered(acceptor.0, self.oracle.durable(acceptor, &ops))?;
            for op in ops {
                world.coverage.paths.record(op);
                if let WriteOp::Accept { slot, .. } = op {
                    let (ballots, values) = self.oracle.contention(*slot);
                    world.coverage.record_if(ballots > 1, Event::TwoBallots);
                    world.coverage.record_if(values > 1, Event::TwoValues);
                }
            }
        }
        self.follow_log(world)?;
        self.follow_memberships(world)
    }

    fn follow_log(&mut self, world: &mut World<'_>) -> Check {
        while let Some(entry) = self.oracle.decided(self.history.upto().next()).filter(|_| !world.is_forked) {
            let duplicates = self.history.duplicates();
            self.history.decided(entry)?;
            let slot = self.history.upto();
            let commands = self.history.commands(slot).len();
            world.coverage.record_if(self.history.duplicates() > duplicates, Event::CopySkipped);
            world.coverage.record_if(entry.kind == EntryKind::Noop, Event::NoopFilled);
            world.coverage.record_if(commands > 1, Event::BatchOfMany);
            world.trace(|| {
                format!("--{} slot {slot} is chosen ({commands} new commands)", world.tag(self.index))
            });
        }
        Ok(())
    }

    fn follow_memberships(&mut self, world: &mut World<'_>) -> Check {
        let later = self.oracle.memberships().skip(self.changes_seen + 1);
        let changes: Vec<_> = later.zip(self.oracle.memberships().skip(self.changes_seen)).collect();
        for ((at, after), (_, before)) in changes {
            self.changes_seen += 1;
            self.promotions.check(before, at, after)?;
            let group = self.index;
            let before = before.clone();
            let after = after.clone();
            world.notify(Notice::MembershipChosen { group, before, after });
        }
        Ok(())
    }

    /// Checks a run that a machine has just applied, starting after slot `before`.
    pub(super) fn applied(
        &mut self,
        world: &mut World<'_>,
        subject: Subject<'_>,
        before: Slot,
        run: &Run,
    ) -> Check {
        let node = subject.node;
        let upto = run.upto;
        let expected = (before.0 + 1..=upto.0).flat_map(|slot| self.history.to_apply(Slot(slot)));
        ensure!(
            expected.eq(run.commands.iter().cloned()) && before < upto,
            "I4",
            "the machine of {node} is at slot {before}, and is not given exactly the commands up to slot {upto}"
        );
        let mut done = 0;
        for commands in run.commands.chunk_by(|one, other| one.slot == other.slot) {
            let slot = (commands[0].slot, commands, &run.replies[done..done + commands.len()]);
            done += commands.len();
            self.results.compare_replies(world.workload, &mut self.history, subject, slot)?;
        }
        world
            .coverage
            .record_if(run.commands.iter().any(|command| command.payload.is_empty()), Event::EmptyCommand);
        self.results.compare_digests(&mut self.history, subject, upto)
    }

    /// A read or a write was not executed. `reason` is the replica's, if it was asked.
    pub(super) fn rejected(
        &mut self,
        world: &mut World<'_>,
        node: NodeId,
        token: Token,
        reason: Option<Rejection>,
    ) -> Check {
        if let Some(reason) = reason {
            world.coverage.record(observer::rejection(reason));
        }
        let leader = if let Some(Rejection::NotLeader { leader }) = reason { leader } else { None };
        world.notify(Notice::Ended { token, reply: None, leader });
        self.history.rejected(node, token)
    }

    pub(super) fn unknown(&mut self, world: &mut World<'_>, node: NodeId, token: Token) -> Check {
        world.coverage.record(Event::ProposalUnknown);
        world.notify(Notice::Ended { token, reply: None, leader: None });
        self.history.unknown(node, token)
    }
}
