//! The method, the table and the chart that the storage and cluster comparisons share.

mod chart;
mod disk;
mod figures;
mod inspection;
mod plan;
mod process;
mod report;
mod rounds;
mod subject;

#[cfg(test)]
pub(crate) use self::rounds::measured_columns;
pub(crate) use self::{
    inspection::{Inspection, inspect, runtime},
    plan::Plan,
    process::wait_until_idle,
    rounds::{Candidate, run},
    subject::{FILLER_BYTES, FILLER_ENTRIES, Subject, Until, Workload, payload},
};
