//! Leadership: transfers, leases and leader preference.
//!
//! The [`Rig`] checks the safety invariants on every write and message. A violation fails the test and prints
//! the transcript. The clock advances only when a scenario advances it and delivery is instant, so whatever
//! happens in [`Rig::settle`] needs no timer.

mod leases;
mod preference;
mod stalled_disks;
mod transfer;

use core::time::Duration;

use paxos::{
    NodeId,
    core::{Config, Input, Lease, Message, Phase, Token, TransferRejection},
    testing::sim::{Ending, Packet, Rig},
};

use crate::scenarios::{happened, is_accept, is_take_over};

/// A group led by n1, which has heard from every peer.
fn led_by_1(nodes: u64) -> Rig {
    led_by_1_with(nodes, Config::default())
}

fn led_by_1_with(nodes: u64, config: Config) -> Rig {
    let mut rig = Rig::with(nodes, config);
    rig.elect(1);
    rig.pass(200);
    rig
}

fn transferred(rig: &Rig, token: Token) -> Option<Result<u64, TransferRejection>> {
    match rig.ending(token)? {
        Ending::Transferred(result) => Some(result.map(|NodeId(node)| node)),
        other => panic!("{token:?} is not a transfer: {other:?}"),
    }
}
