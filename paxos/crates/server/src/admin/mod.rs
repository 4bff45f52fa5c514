//! What operators see and do: status reports, health, and changes of leaders, members and placement.
//!
//! [`Admin`] administers a service from Rust. An application that is administered over its own protocol implements
//! [`Protocol`] for the client, and passes each [`Request`] that it receives to [`LocalNode`].

mod address_check;
mod alarms;
pub(crate) mod client;
pub(crate) mod commands;
mod context;
mod diagnosis;
mod drain;
mod execution;
pub(crate) mod failover;
pub(crate) mod health;
mod http;
mod leadership;
mod local;
pub(crate) mod maintenance;
mod membership;
mod outcome;
mod placement;
mod placement_report;
mod poison;
mod protocol;
pub(crate) mod remote;
mod report;
mod request;
pub(crate) mod sentences;
pub(crate) mod skipping;
mod status;
pub(crate) mod witnesses;

pub use self::{
    context::View,
    local::LocalNode,
    membership::Goal,
    outcome::{Outcome, Reason},
    placement_report::{GroupPlacement, NodePlacement, PlacementReport},
    poison::{PoisonReport, SuspectReport},
    protocol::{CallFailure, FailureKind, Protocol},
    remote::Admin,
    report::{BallotReport, FetchReport, GroupReport, HashReport, MemberReport, Report},
    request::{Action, PlacementChange, Request, RequestError},
};
pub(crate) use self::{
    diagnosis::Diagnosis,
    health::{Health, Verdict, is_majority_lost},
    http::Http,
    protocol::from_json,
};
pub use crate::{
    backup::file::BackupHeader,
    node_context::{LeaderChange, Second, Stop},
};
