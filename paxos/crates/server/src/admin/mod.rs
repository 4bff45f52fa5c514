//! What operators see and do: status reports, health, and changes of leaders, members and placement.
//!
//! [`Admin`] administers a service from Rust. An application that is administered over its own protocol implements
//! [`Protocol`] for the client, and passes each [`Request`] that it receives to [`LocalNode`].

mod activity;
mod address_check;
pub(crate) mod client;
pub(crate) mod commands;
mod context;
mod drain;
mod execution;
mod failover;
mod health;
mod http;
mod leadership;
mod local;
pub(crate) mod maintenance;
mod membership;
mod observations;
mod outcome;
mod placement;
mod placement_report;
mod poison;
mod protocol;

mod remote;
mod report;
mod request;
mod sharding;
pub(crate) mod skipping;
mod status;
mod warnings;
pub(crate) mod witnesses;

pub(crate) use self::{
    activity::Line, http::Http, local::Shared, outcome::Listing, protocol::from_json, sharding::Sharding,
};
pub use self::{
    context::View,
    local::{LocalNode, Stop},
    membership::Goal,
    outcome::{Outcome, Reason},
    placement_report::{GroupPlacement, NodePlacement, PlacementReport},
    poison::{PoisonReport, SuspectReport},
    protocol::{CallFailure, FailureKind, Protocol},
    remote::Admin,
    report::{
        BallotReport, FetchReport, FullReport, GroupReport, HashReport, LeaderChange, MemberReport, Report,
        Second,
    },
    request::{Action, PlacementChange, Request, RequestError},
};
#[doc(hidden)]
pub use self::{
    failover::{CONNECT_TIMEOUT, Effect, with_failover},
    health::{Health, Verdict},
};
pub use crate::backup::file::BackupHeader;
