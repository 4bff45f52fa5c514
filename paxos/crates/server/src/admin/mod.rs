//! Administration from Rust: [`Admin`], and the reports that it returns.

mod client;
mod http;

pub use self::client::Admin;
pub(crate) use self::http::Http;
#[doc(inline)]
pub use crate::{
    backup::BackupHeader,
    common::admin::{
        BallotReport, FetchReport, GroupReport, HashReport, LeaderChange, MemberReport, PoisonReport, Report,
        Second, SuspectReport,
    },
};
