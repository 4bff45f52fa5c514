//! What operators see and do: status reports, health, metrics, and changes of leaders and members.

mod health;
mod local;
pub(crate) mod poison;
mod prometheus;
pub(crate) mod protocol;
pub(crate) mod status;

pub use paxos_server::common::admin::{
    BallotReport, FetchReport, GroupReport, HashReport, Health, LeaderChange, MemberReport, Outcome, Reason,
    Report, Second,
};

pub use self::health::Verdict;
pub(crate) use self::{
    local::{local_node, log_identity_warnings, sharding},
    prometheus::prometheus,
};
