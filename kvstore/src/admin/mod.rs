//! The JSON replies of the `KV.*` commands: a [`Report`] for `KV.STATUS`, and an [`Outcome`] per group for a change.

pub(crate) mod backup;
pub(crate) mod poison;
mod prometheus;
pub(crate) mod protocol;
pub(crate) mod status;
mod view;

pub use paxos_server::admin::{
    BallotReport, FetchReport, GroupReport, HashReport, LeaderChange, MemberReport, Outcome, PlacementReport,
    Reason, Report, Second,
};

pub(crate) use self::{prometheus::expose, view::ClientView};
