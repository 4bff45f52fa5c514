//! What operators see and do: status reports, health, metrics, and changes of leaders and members.

mod address_check;
mod health;
pub(crate) mod leadership;
pub(crate) mod membership;
mod outcome;
pub(crate) mod poison;
mod prometheus;
mod report;
pub(crate) mod status;
mod warnings;

pub use self::{
    health::{Health, Verdict},
    outcome::{Outcome, Reason},
    report::{BallotReport, FetchReport, GroupReport, HashReport, MemberReport, Report},
};
pub(crate) use self::{
    outcome::Listing, prometheus::prometheus, report::FullReport, warnings::log_identity_warnings,
};
pub use crate::{cluster::LeaderChange, services::metrics::Second};
