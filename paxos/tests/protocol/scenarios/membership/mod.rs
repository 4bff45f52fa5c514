//! Membership changes, lost disks and joining nodes.
//!
//! The [`Rig`] checks the safety invariants on every write and message. A violation fails the test and prints
//! the transcript.

mod changing;
mod interrupted;
mod joining;
mod moving;
mod refusing;
mod safety;

use std::time::Duration;

use paxos::{
    Ballot, Change, ChangeRejection, NodeId,
    core::{Config, Lease, Message, Phase, Standing, Token},
    testing::sim::{Ending, Packet, Rig},
};

use crate::scenarios::{changed, happened, is_accept, is_accepted, led_by, remove};

/// A group whose leader records storage IDs and readmits new disks.
fn with_pinning(leader: u64, nodes: u64) -> Rig {
    let mut rig = Rig::with_storage_pinning(nodes, Config::default());
    rig.elect(leader);
    rig.pass(1_000);
    rig
}

fn add(node: u64) -> Change {
    Change::AddLearner { node: NodeId(node), address: format!("n{node}") }
}

fn add_at(node: u64, address: &str) -> Change {
    Change::AddLearner { node: NodeId(node), address: address.into() }
}

fn promote(node: u64) -> Change {
    Change::Promote { node: NodeId(node) }
}

fn refusal(rig: &Rig, token: Token) -> Option<ChangeRejection> {
    match rig.ending(token) {
        Some(Ending::Refused(why)) => Some(why),
        _ => None,
    }
}

fn voters(rig: &Rig) -> Vec<u64> {
    rig.membership().voters().map(|node| node.0).collect()
}

fn is_drain(packet: &Packet) -> bool {
    matches!(packet.message, Message::Drain { .. } | Message::Drained { .. })
}
