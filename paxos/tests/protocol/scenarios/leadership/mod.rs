//! Directed scenarios of leadership: handing it over, leases, and who should lead.
//!
//! The [`Rig`] checks the safety invariants on every write and every message; a violation fails the test with the
//! transcript. Its clock stands still unless a scenario moves it, and everything is delivered at once: what happens in
//! [`Rig::settle`] needs no timer.

mod leases;
mod preference;
mod transfer;

use core::time::Duration;

use paxos::{
    NodeId,
    core::{Config, Input, Lease, Message, Phase, Token, TransferRejection},
    testing::sim::{Ending, Letter, Rig},
};

use crate::scenarios::{happened, is_accept, is_take_over};

/// Led by n1, who has heard from everybody.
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
        other => panic!("{token:?} is no transfer: {other:?}"),
    }
}
