//! A node's report with its alarms and conditions as types, whatever its release.

use std::{collections::BTreeMap, ops::Deref};

use paxos::{
    alarm::{AlarmKind, Severity},
    node::Condition,
};
use serde::Deserialize as _;

use super::{
    report::{AlarmReport, GroupReport, Report},
    sentences,
};
use crate::program::Program;

pub(crate) struct Diagnosis<'a> {
    report: &'a Report,
    typed_alarms: Vec<AlarmReport>,
    /// Those that the node has reported, and that this release knows.
    conditions: BTreeMap<u32, Condition>,
}

impl<'a> Diagnosis<'a> {
    pub(crate) fn of(program: Program, full: &'a Report) -> Self {
        let Some(typed_alarms) = full.alarm_details.clone() else {
            return Self::of_sentences(program, full);
        };
        let known = |(group, condition): (&String, _)| {
            Some((group.parse().ok()?, Condition::deserialize(condition).ok()?))
        };
        Self { report: full, typed_alarms, conditions: full.conditions.iter().filter_map(known).collect() }
    }

    pub(crate) fn of_sentences(program: Program, report: &'a Report) -> Self {
        let typed_alarms = report.alarms.iter().map(|sentence| sentences::read(program, sentence)).collect();
        Self { report, typed_alarms, conditions: BTreeMap::new() }
    }

    pub(crate) fn alarms_of(&self, kind: AlarmKind) -> impl Iterator<Item = &AlarmReport> {
        self.typed_alarms.iter().filter(move |alarm| alarm.kind == kind.name())
    }

    pub(crate) fn first_of(&self, severity: Severity) -> Option<&AlarmReport> {
        self.typed_alarms.iter().find(|alarm| alarm.kind().is_some_and(|kind| kind.severity() == severity))
    }

    pub(crate) fn condition(&self, group: &GroupReport) -> Condition {
        let has = |kind| self.alarms_of(kind).any(|alarm| alarm.group == Some(group.group));
        match self.conditions.get(&group.group) {
            Some(condition) => *condition,
            None if has(AlarmKind::Quarantined) => Condition::Quarantined,
            None if has(AlarmKind::Paused) => Condition::Paused,
            None if group.halted => Condition::Halted { awaits_operator: false },
            None if has(AlarmKind::Withheld) => Condition::Withheld,
            None if has(AlarmKind::Standby) => Condition::Standby { awaits_upgrade: group.in_sync },
            None if has(AlarmKind::Waiting) => Condition::Waiting,
            None => Condition::Serving,
        }
    }
}

impl Deref for Diagnosis<'_> {
    type Target = Report;

    fn deref(&self) -> &Report {
        self.report
    }
}
