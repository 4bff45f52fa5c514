//! Scripted scenarios on the protocol core. They cover bugs found in other systems and questions that readers
//! of the protocol will ask. Each test name states a property, and its body has the few steps that
//! demonstrate it.
//!
//! | module | covers |
//! |---|---|
//! | [`durability`] | nothing is acknowledged before it is durable |
//! | [`choosing`] | ballots, votes, holes, and the entries that a new leader adopts |
//! | [`liveness`] | elections under partial network and state machine failures |
//! | [`clients`], [`reads`], [`quick_reads`] | the outcomes of commands and reads |
//! | [`copies`] | which peers get an entry immediately, and which later |
//! | [`leadership`] | transfers, leases and leader preference |
//! | [`membership`], [`drain`] | nodes that join, leave, move or lose their disks |
//! | [`quiescence`] | quiescence of idle groups |
//! | [`snapshots`] | taking snapshots, trimming the log, and catching up |
//! | [`witnesses`] | voters without state |
//! | [`slow_links`] | the time and the bytes that transfers take at limited bandwidth |
//! | [`damage`] | unreadable records and snapshots |
//! | [`divergence`] | disks that were altered or rolled back |
//! | [`regressions`] | bugs of other systems, and the tests that guard against them |
//!
//! The [`Rig`] has replicas 1 to n, and a network and a clock that the scenario controls. It checks the
//! safety invariants on every write and message. A violation fails the test and prints the transcript.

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
mod quiescence;
mod reads;
mod regressions;
mod slow_links;
mod snapshots;
mod witnesses;

use paxos::{
    Ballot, Change, NodeId, Slot,
    core::{Config, Input, Message, Phase, Rejection, Token},
    testing::sim::{Ending, Packet, Rig},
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

fn is_prepare(packet: &Packet) -> bool {
    matches!(packet.message, Message::Prepare { .. })
}

fn is_promise(packet: &Packet) -> bool {
    matches!(packet.message, Message::Promise { .. })
}

fn is_accept(packet: &Packet) -> bool {
    matches!(packet.message, Message::Accept { .. })
}

fn is_accepted(packet: &Packet) -> bool {
    matches!(packet.message, Message::Accepted { .. })
}

fn is_evidence(packet: &Packet) -> bool {
    packet.message.name() == "evidence"
}

/// Delivering such a packet would let its receiver notice its own election timeout first.
fn precedes_pre_vote(packet: &Packet) -> bool {
    is_evidence(packet) || matches!(packet.message, Message::Members { .. })
}

fn is_drain(packet: &Packet) -> bool {
    matches!(packet.message, Message::Drain { .. })
}

fn is_take_over(packet: &Packet) -> bool {
    matches!(packet.message, Message::TakeOver { .. })
}
