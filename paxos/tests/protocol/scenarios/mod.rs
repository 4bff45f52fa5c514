//! Scenarios, played by hand on the protocol core: what has gone wrong in other systems, and what readers of the protocol
//! will ask. Each is a sentence with the few steps that prove it.
//!
//! | module | about |
//! |---|---|
//! | [`durability`] | nothing is said before it is on the disk |
//! | [`choosing`] | ballots, votes, holes, and what a new leader adopts |
//! | [`liveness`] | who leads when links or machines fail |
//! | [`clients`], [`reads`], [`quick_reads`] | how each command and read ends |
//! | [`copies`] | who is sent an entry at once, and who later |
//! | [`leadership`] | handing it over, leases, who should lead |
//! | [`membership`], [`drain`] | nodes that come, go, move or lose their disks |
//! | [`rest`] | groups that have nothing to do |
//! | [`snapshots`] | taking them, trimming behind them, catching up by them |
//! | [`damage`] | records and snapshots that cannot be read any more |
//! | [`divergence`] | disks that were altered or set back |
//! | [`regressions`] | the holes of other systems, each with the test that keeps it closed here |
//!
//! The [`Rig`] has replicas 1 to n, a network that delivers when it is told to, and a clock that stands still unless it is
//! moved. It checks the safety invariants on every write and every message; a violation fails the test with the transcript.

mod choosing;
mod clients;
mod copies;
mod damage;
mod divergence;
mod drain;
mod durability;
mod leadership;
mod liveness;
mod membership;
mod quick_reads;
mod reads;
mod regressions;
mod rest;
mod snapshots;

use paxos::{
    Ballot, Change, NodeId, Slot,
    core::{Config, Input, Message, Phase, Rejection, Token},
    testing::sim::{Ending, Letter, Rig},
};

fn rig(nodes: u64) -> Rig {
    Rig::new(nodes)
}

fn led_by(leader: u64, nodes: u64) -> Rig {
    let mut rig = Rig::new(nodes);
    rig.elect(leader);
    rig
}

fn happened(rig: &Rig, token: Token) -> bool {
    matches!(rig.ending(token), Some(Ending::Applied(_)))
}

fn changed(rig: &Rig, token: Token) -> bool {
    matches!(rig.ending(token), Some(Ending::Changed(_)))
}

fn remove(node: u64) -> Change {
    Change::Remove { node: NodeId(node) }
}

fn is_prepare(letter: &Letter) -> bool {
    matches!(letter.message, Message::Prepare { .. })
}

fn is_promise(letter: &Letter) -> bool {
    matches!(letter.message, Message::Promise { .. })
}

fn is_accept(letter: &Letter) -> bool {
    matches!(letter.message, Message::Accept { .. })
}

fn is_accepted(letter: &Letter) -> bool {
    matches!(letter.message, Message::Accepted { .. })
}

fn is_drain(letter: &Letter) -> bool {
    matches!(letter.message, Message::Drain { .. })
}

fn is_take_over(letter: &Letter) -> bool {
    matches!(letter.message, Message::TakeOver { .. })
}
