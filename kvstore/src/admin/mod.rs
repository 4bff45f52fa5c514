//! What operators see and do: status reports, health, metrics, and changes of leaders and members.

pub(crate) mod backup;
pub(crate) mod poison;
mod prometheus;
pub(crate) mod protocol;
pub(crate) mod status;
mod view;

pub use paxos_server::{
    admin::{
        BallotReport, FetchReport, GroupReport, HashReport, LeaderChange, MemberReport, Outcome, Reason,
        Report, Second,
    },
    internal::Health,
};

pub(crate) use self::{prometheus::expose, view::ClientView};
