//! A node's report with its alarms and conditions as types.

use std::ops::Deref;

use paxos::{
    alarm::{AlarmKind, Severity},
    internal::SmallMap,
    node::Condition,
};
use serde::Deserialize as _;

use super::report::{AlarmReport, GroupReport, Report};

pub(crate) struct Diagnosis<'a> {
    report: &'a Report,
    /// Those that the node has reported, and that this release knows.
    conditions: SmallMap<u32, Condition>,
}

impl<'a> Diagnosis<'a> {
    pub(crate) fn of(report: &'a Report) -> Self {
        let known = |(group, condition): (&String, _)| {
            Some((group.parse().ok()?, Condition::deserialize(condition).ok()?))
        };
        Self { report, conditions: report.conditions.iter().filter_map(known).collect() }
    }

    pub(crate) fn alarms_of(&self, kind: AlarmKind) -> impl Iterator<Item = &AlarmReport> {
        self.alarm_details.iter().filter(move |alarm| alarm.kind == kind.name())
    }

    pub(crate) fn first_of(&self, severity: Severity) -> Option<&AlarmReport> {
        self.alarm_details.iter().find(|alarm| alarm.kind().is_some_and(|kind| kind.severity() == severity))
    }

    pub(crate) fn condition(&self, group: &GroupReport) -> Condition {
        match self.conditions.get(&group.group) {
            Some(condition) => *condition,
            None if group.halted => Condition::Halted { awaits_operator: false },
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
