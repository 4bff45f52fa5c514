//! The open requests of one host. Each must get exactly one answer, of its own kind.

use core::cell::Cell;
use std::format;

use super::{
    event_loop::Context,
    monitor::Monitor,
    probe::{Probed, slot_of},
};
use crate::{
    core::{Phase, Rejection, Token},
    host::{self, Answer, Failure, Inspection, Query, Read, Request},
    support::SmallMap,
    testing::sim::{
        cluster::world::{Notice, World},
        coverage::Event,
        oracle::{Check, Violation, ensure},
    },
    types::{Slot, Time},
};

pub(crate) struct Caller {
    pub(super) token: Token,
    /// How often the host can ask before the caller has gone. `None` if it waits for its answer.
    leaves_after: Option<Cell<u64>>,
}

impl Caller {
    pub(crate) fn new(token: Token, leaves_after: Option<u64>) -> Self {
        Self { token, leaves_after: leaves_after.map(Cell::new) }
    }
}

impl host::Caller for Caller {
    fn is_abandoned(&self) -> bool {
        self.leaves_after.as_ref().is_some_and(|left| left.replace(left.get().saturating_sub(1)) == 0)
    }
}

/// The workload's queries in any of the forms that a read can take.
pub(crate) fn draw_query(world: &mut World<'_>) -> Query {
    let World { workload, random, .. } = world;
    match random.below(10) {
        0 => Query::Barrier,
        1 => Query::Inspect(Inspection::new(|_: &Probed| ())),
        2 | 3 => Query::Many {
            queries: (0..random.between(1, 4)).map(|_| workload.query(random)).collect(),
            max_answer_bytes: random.pick(&[1, usize::MAX]),
        },
        _ => Query::One(workload.query(random)),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Write,
    Read(Read),
    Change,
    Transfer,
    /// The snapshot must include this slot.
    Snapshot(Slot),
    Sync,
}

#[derive(Default)]
pub(super) struct Requests {
    open: SmallMap<Token, Kind>,
    /// The host is ending, so the outcome of any request may be unknown.
    pub(super) is_stopping: bool,
    /// When a read was last answered under a lease, until that has been checked.
    pub(super) used_lease_at: Option<Time>,
}

impl Requests {
    pub(super) fn first_open(&self) -> Option<(Token, Kind)> {
        self.open.first_key_value().map(|(token, kind)| (*token, *kind))
    }

    pub(super) fn begin(
        &mut self,
        cx: &mut Context<'_, '_>,
        monitor: &Monitor,
        token: Token,
        request: &Request,
    ) {
        let paths = &mut cx.world.coverage.paths;
        paths.record(request);
        let kind = match request {
            Request::Propose { .. } => Kind::Write,
            Request::Read { read, query, .. } => {
                paths.record(read);
                paths.record(query);
                Kind::Read(*read)
            }
            Request::ChangeMembership { .. } => Kind::Change,
            Request::Transfer { .. } => Kind::Transfer,
            Request::SaveSnapshot => Kind::Snapshot(monitor.machine.applied),
            Request::SyncCommitIndex => Kind::Sync,
        };
        cx.trace(|| format!("request #{}: {kind:?}", token.0));
        self.open.insert(token, kind);
    }

    pub(super) fn end(
        &mut self,
        cx: &mut Context<'_, '_>,
        monitor: &Monitor,
        caller: &Caller,
        answer: Answer<'_>,
    ) -> Check {
        let id = cx.hardware.id;
        let node = cx.hardware.index();
        let token = caller.token;
        cx.world.coverage.paths.record(&answer);
        cx.trace(|| format!("  answer #{}", token.0));
        let Some(kind) = self.open.remove(&token) else {
            return Err(Violation::new("exactly once", format!("{id} answers {token:?}, which is not open")));
        };
        let world = &mut *cx.world;
        let group = &mut *cx.group;
        match (kind, answer) {
            (Kind::Write, Answer::Applied { command, reply, .. }) => {
                world.notify(Notice::Ended { token, reply: Some(reply), leader: None });
                group.history.write_answered(id, monitor.incarnation, token, command)
            }
            (Kind::Write, Answer::Skipped) => group.history.skipped(id, token),
            (Kind::Write, Answer::Unknown) => {
                group.unknown(world, id, token)?;
                if self.is_stopping { Ok(()) } else { monitor.unknown(cx) }
            }
            (Kind::Write | Kind::Read(_), Answer::Rejected(reason)) => {
                group.rejected(world, id, token, Some(reason))
            }
            (Kind::Read(_), Answer::ReadersBusy) => {
                group.rejected(world, id, token, Some(Rejection::Expired))
            }
            (Kind::Write | Kind::Read(_), Answer::Stopped(_) | Answer::Refused(..))
            | (Kind::Read(_), Answer::Left | Answer::Read { result: Err(Failure::Error(_)), .. }) => {
                group.rejected(world, id, token, None)
            }
            (Kind::Read(_), Answer::Abandoned | Answer::Read { .. }) if caller.leaves_after.is_some() => {
                group.rejected(world, id, token, None)
            }
            (Kind::Read(_), Answer::Unknown) if self.is_stopping => group.rejected(world, id, token, None),
            (Kind::Read(_), Answer::Read { result: Err(Failure::Panic(why)), .. }) => {
                Err(Violation::new("panic", why))
            }
            (Kind::Read(read), Answer::Read { result: Ok(answers), applied, by_lease, now, .. }) => {
                let seen = answers.first().map_or(applied, slot_of);
                ensure!(
                    answers.is_empty() || !monitor.machine.is_distrusted,
                    "host",
                    "{id} answers {token:?} from a database that was written from another log"
                );
                ensure!(
                    answers.iter().all(|answer| slot_of(answer) == seen),
                    "I10",
                    "{id} answers the queries of {token:?} from different states"
                );
                self.used_lease_at = by_lease.then_some(now).or(self.used_lease_at);
                world.coverage.record_if(by_lease, Event::ReadByLease);
                world.notify(Notice::Ended { token, reply: None, leader: None });
                if let Read::Stale { at_least } = read {
                    ensure!(
                        seen >= at_least,
                        "I10",
                        "{id} answers {token:?} at slot {seen}, not {at_least} or later"
                    );
                    return group.history.stale_read_answered(id, token);
                }
                world.coverage.record_if(monitor.status.phase != Phase::Leader, Event::ReadOnFollower);
                group.history.read_answered(id, token, seen)
            }
            (
                Kind::Change,
                answer @ (Answer::Changed(_) | Answer::Unknown | Answer::Rejected(_) | Answer::Stopped(_)),
            ) => {
                let result = if let Answer::Changed(result) = answer { Some(result) } else { None };
                world.notify(Notice::ChangeEnded { node, group: group.index, result });
                Ok(())
            }
            (Kind::Transfer, Answer::Transferred(result)) => {
                world.notify(Notice::Transferred { node, group: group.index, token, result });
                Ok(())
            }
            (Kind::Snapshot(at_least), Answer::Saved(Ok(saved))) => {
                let covered = cx.hardware.files[group.index].covered();
                ensure!(
                    (at_least..=covered).contains(&saved),
                    "I7",
                    "{id} reports a snapshot of {saved}; it had applied {at_least}, and its files cover {covered}"
                );
                Ok(())
            }
            (Kind::Snapshot(_), Answer::Saved(Err(_))) | (Kind::Sync, Answer::Synced) => Ok(()),
            (Kind::Transfer | Kind::Snapshot(_) | Kind::Sync, Answer::Unknown) if self.is_stopping => Ok(()),
            _ => Err(Violation::new(
                "host",
                format!("{id} gives {token:?} an answer that does not fit {kind:?}"),
            )),
        }
    }
}
