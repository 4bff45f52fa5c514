//! What operators see and do: status reports, health, metrics, and changes of leaders and members.

pub(crate) mod backup;
pub(crate) mod poison;
mod prometheus;
pub(crate) mod protocol;
pub(crate) mod status;
mod view;

pub use paxos_server::admin::{
    BallotReport, FetchReport, GroupReport, HashReport, Health, LeaderChange, MemberReport, Outcome, Reason,
    Report, Second,
};

pub(crate) use self::{prometheus::expose, view::ClientView};
