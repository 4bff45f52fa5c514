//! What operators see and do: status reports, health, and changes of leaders, members and placement.

mod address_check;
pub(crate) mod client;
pub mod failover;
mod health;
mod leadership;
mod local;
mod membership;
mod outcome;
pub mod placement;
mod poison;
mod protocol;
mod report;
mod request;
pub(crate) mod skipping;
mod status;
mod warnings;
pub(crate) mod witnesses;

pub(crate) use self::protocol::from_json;
pub use self::{
    health::{Health, Verdict},
    local::LocalNode,
    membership::Goal,
    outcome::{Listing, Outcome, Reason},
    poison::{PoisonReport, SuspectReport},
    protocol::{CallFailure, FailureKind, Protocol},
    report::{
        BallotReport, FetchReport, FullReport, GroupReport, HandoverReport, HashReport, LeaderChange,
        MemberReport, Report, Second,
    },
    request::{Action, Reply, Request, RequestError},
    status::{groups_and_alarms, handover_report},
    warnings::log_identity_warnings,
};
