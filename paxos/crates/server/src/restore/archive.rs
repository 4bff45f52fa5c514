//! Brings all groups of a history to one point.
//!
//! Groups have separate logs, so only a time applies to all of them. If a point has slots for some groups, the
//! others stop at the last time at which none of those had moved on.

use std::{collections::BTreeMap, io};

use anyhow::{Context as _, Result, bail, ensure};
use paxos::{GroupId, StateMachine};

use super::{
    point::{Point, Position, RestorePoint},
    replay::{Machines, OpenedBy, Replay, Replayed, Scrutiny},
    time::format_time,
};
use crate::{
    archive,
    archive::{Anachronism, Catalog, Entry, History, Plan, Shortfall, Target},
    failure::Failure,
    platform::{Progress, Startup},
};

/// An archive whose listing covers the point to restore.
#[derive(Debug)]
pub struct Archive {
    history: History,
    /// Those with a position come first.
    groups: Vec<(Catalog, Option<Position>)>,
    /// The time for the others, if the point is one.
    time: Option<u64>,
    /// What the latest point lacks, if it is that.
    pub(crate) shortfalls: Vec<Shortfall>,
    pub(crate) scrutiny: Scrutiny,
}

impl Archive {
    pub(crate) fn plan(history: History, point: &RestorePoint) -> Result<Self> {
        let positions = positions(&point.0, &history.manifest.groups)?;
        let time = if let Point::Time(time) = point.0 { Some(time) } else { None };
        let catalogs = history.catalogs()?;
        let mut groups = Vec::new();
        let shortfalls =
            if point.0 == Point::Latest { Shortfall::all(&history, &catalogs)? } else { Vec::new() };
        for catalog in catalogs {
            let position = positions.get(&catalog.group).copied();
            if position.is_some() || positions.is_empty() {
                catalog.plan(target(position, time))?;
            }
            groups.push((catalog, position));
        }
        groups.sort_by_key(|(_, position)| position.is_none());
        Ok(Self { history, groups, time, shortfalls, scrutiny: Scrutiny::Restore })
    }

    /// The number of groups that it has.
    pub const fn groups(&self) -> usize {
        self.groups.len()
    }

    /// Replays the selected groups, each on an empty machine from `open`, and returns them in order. `open` may be
    /// called again for a group, after its previous machine has been dropped. Blocks.
    pub fn replay<M: StateMachine>(
        &self,
        open: impl FnMut(GroupId) -> io::Result<M>,
        is_selected: impl Fn(GroupId) -> bool,
        startup: &Startup,
    ) -> Result<Vec<(GroupId, M)>, Failure> {
        let replayed = self.run(&mut OpenedBy(open), startup, is_selected)?;
        Ok(replayed.into_iter().map(|(machine, it)| (it.group, machine)).collect())
    }

    /// A group that is not selected is replayed only if its position determines the time.
    pub(crate) fn run<M: Machines>(
        &self,
        machines: &mut M,
        startup: &Startup,
        is_selected: impl Fn(GroupId) -> bool,
    ) -> Result<Vec<(M::Opened, Replayed)>> {
        let mut restored = Vec::new();
        let mut time = self.time;
        for (catalog, position) in &self.groups {
            let group = catalog.group;
            if position.is_none() && !is_selected(group) {
                continue;
            }
            let (opened, replayed, next_time) = self
                .run_group(catalog, *position, time, machines, startup)
                .with_context(|| format!("group {group}"))?;
            if position.is_some() {
                let until = next_time.map_or(replayed.time, |next| next.saturating_sub(1));
                time = Some(time.map_or(until, |time| time.min(until)));
            }
            tracing::info!(
                %group,
                slot = %replayed.slot,
                time = %format_time(replayed.time),
                commands = replayed.commands,
                digest = replayed.digest.map(|digest| format!("{digest:016x}")),
                "replayed the archive"
            );
            replayed.caveats().for_each(|caveat| tracing::warn!("{caveat}"));
            for shortfall in self.shortfalls.iter().filter(|it| it.group == group) {
                tracing::warn!("the restore may lack acknowledged writes: {shortfall}");
            }
            restored.extend(is_selected(group).then_some((opened, replayed)));
        }
        restored.sort_by_key(|(_, replayed)| replayed.group);
        Ok(restored)
    }

    /// Also returns the time of the first entry that was not applied in full, if it was read.
    fn run_group<M: Machines>(
        &self,
        catalog: &Catalog,
        position: Option<Position>,
        time: Option<u64>,
        machines: &mut M,
        startup: &Startup,
    ) -> Result<(M::Opened, Replayed, Option<u64>)> {
        let (mut replay, mut plan, mut progress) =
            self.load_base(catalog, target(position, time), machines, startup)?;
        if let Some(Position { slot, commands }) = position {
            let longer = catalog.plan_from(&plan.base, Target::Slot(slot.next()));
            let sets_time = self.groups.iter().any(|(_, position)| position.is_none());
            if commands > 0 || (sets_time && longer.is_ok()) {
                plan = longer?;
            }
        }
        archive::overrule_late_times(&self.history, &mut plan)?;
        let next = replay.follow(&self.history, &plan, position.map(|it| it.slot), &mut progress)?;
        drop(progress);
        let next_time = next.as_ref().map(|next| next.time);
        let excluded_by_time = next.as_ref().filter(|_| position.is_none());
        let is_next_late = excluded_by_time.is_some_and(|next| next.is_late);
        let anachronism = excluded_by_time
            .map_or(Ok(None), |next| Anachronism::from_slot(&self.history, catalog, next.slot))?;
        if let Some(Position { commands: count @ 1.., .. }) = position {
            replay.push(first_commands(next.context("the next slot is not in the archive")?, count)?)?;
        }
        let (opened, replayed) = replay.finish()?;
        replayed.ensure_matches()?;
        if target(position, time) == Target::Latest && !catalog.disputes.are_settled_by(&plan.base) {
            replayed.ensure_undisputed()?;
        }
        Ok((opened, Replayed { is_next_late, anachronism, ..replayed }, next_time))
    }

    /// Loads the newest intact base from which the log leads to `target`.
    fn load_base<M: Machines>(
        &self,
        catalog: &Catalog,
        target: Target,
        machines: &mut M,
        startup: &Startup,
    ) -> Result<(Replay<M>, Plan, Progress)> {
        let group = catalog.group;
        let mut plan = catalog.plan(target)?;
        let newest = plan.base;
        let older = catalog.bases.iter().rev().filter(|base| base.last <= newest.last && **base != newest);
        let mut fallbacks = older.filter_map(|base| catalog.plan_from(base, target).ok());
        loop {
            let mut progress =
                Progress::begin(startup, format!("replaying the archive of group {group}"), plan.bytes());
            let error = match Replay::start(&self.history, &plan, machines, self.scrutiny, &mut progress) {
                Ok(replay) => return Ok((replay, plan, progress)),
                Err(error) => error,
            };
            let is_lost = error.downcast_ref().is_some_and(archive::Error::is_loss);
            let Some(fallback) = fallbacks.next().filter(|_| is_lost) else { return Err(error) };
            tracing::warn!(%group, "{error}; starting from the base at slot {} instead", fallback.base.last);
            plan = fallback;
        }
    }
}

const fn target(position: Option<Position>, time: Option<u64>) -> Target {
    match (position, time) {
        (Some(position), _) => Target::Slot(position.slot),
        (None, Some(time)) => Target::Time(time),
        (None, None) => Target::Latest,
    }
}

fn positions(point: &Point, groups: &[GroupId]) -> Result<BTreeMap<GroupId, Position>> {
    match (point, groups) {
        (Point::Latest | Point::Time(_), _) => Ok(BTreeMap::new()),
        (Point::Position(position), [only]) => Ok([(*only, *position)].into()),
        (Point::Position(position), _) => {
            bail!("each of its {} groups has its own slots; write GROUP:{position}", groups.len())
        }
        (Point::Positions(positions), _) => match positions.keys().find(|group| !groups.contains(group)) {
            Some(group) => bail!("it has no group {group}; see 'archive list'"),
            None => Ok(positions.clone()),
        },
    }
}

fn first_commands(mut entry: Entry, count: usize) -> Result<Entry> {
    let slot = entry.slot;
    let held = entry.commands.len();
    ensure!(count <= held, "slot {slot} has only {held} commands, not {count}; see 'archive log'");
    entry.commands.truncate(count);
    entry.digest = None;
    Ok(entry)
}
