//! Decides which voter should lead. `paxos/book/internals/protocol.md#leader-placement` states the rules.
//!
//! An election yields an arbitrary leader. At each heartbeat, that leader asks its [`Policy`] whether another
//! voter should lead instead. It knows only its own links, so it sends the possible successors a
//! [`Signal::Survey`]. Each of them runs a [`Probe`](probe::Probe), which times a round trip to a quorum, and reports the
//! result. A leader that is fast, healthy and not outranked surveys nobody.
//!
//! | module | responsibility |
//! |---|---|
//! | [`policy`] | ranks health, requests, priorities, latency and balance |
//! | [`pace`] | the leader's own quorum latency |
//! | [`rival`] | accumulates one voter's reports into evidence |
//! | [`penalties`] | keeps leadership away from voters that have failed recently |
//! | [`handover`] | the last handover and its reason |
//! | [`probe`] | a follower's measurement |
//! | [`signal`] | the messages |
//! | [`state`] | what a replica keeps in every role |
//!
//! Only `probe` and `handover` use the replica's state. Nothing here affects safety: a handover is an election.

mod handover;
mod pace;
mod penalties;
mod policy;
mod probe;
mod rival;
mod signal;
mod state;

pub use self::handover::{Handover, HandoverReason};
pub(super) use self::{
    penalties::Offense,
    policy::{Disk, Policy, View, Voter},
    signal::{Signal, Trial},
    state::Placement,
};
