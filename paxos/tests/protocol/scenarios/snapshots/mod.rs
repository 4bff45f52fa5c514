//! Snapshots: taking them, trimming the log, and catching up from them.
//!
//! The [`Rig`] checks the safety invariants on every write and message, and that trimmed entries are in a
//! durable snapshot. A violation fails the test and prints the transcript.

mod catching_up;
mod elections;
mod on_demand;
mod promotion;
mod taking;

use bytes::Bytes;
use paxos::{
    Slot,
    core::{Config, Input, Message, Phase, Token},
    testing::sim::{Ending, Packet, Rig},
};

/// Snapshots only on request and in small chunks, with no log tail retained on disk or in memory.
fn on_request() -> Config {
    Config {
        snapshots: true,
        snapshot_entries: 0,
        snapshot_bytes: 0,
        keep_entries: 0,
        keep_bytes: 0,
        max_cache_bytes: 0,
        max_laggard_entries: 0,
        snapshot_chunk_bytes: 64,
        ..Config::default()
    }
}

fn led_by(leader: u64, nodes: u64, config: Config) -> Rig {
    let mut rig = Rig::with(nodes, config);
    rig.elect(leader);
    rig
}

/// Proposes `count` commands, each in its own entry.
fn write(rig: &mut Rig, node: u64, count: usize) -> Vec<Token> {
    let write_one = |number| {
        let token = rig.propose(node, format!("command {number}").as_bytes());
        rig.settle();
        token
    };
    (0..count).map(write_one).collect()
}

fn take_snapshot(rig: &mut Rig, node: u64) -> Slot {
    rig.step(node, Input::TakeSnapshot);
    rig.settle();
    rig.snapshot(node)
}

/// n3 is isolated while n1 and n2 write entries and trim their whole logs.
fn behind_the_trim_point(config: Config) -> Rig {
    let mut rig = led_by(1, 3, config);
    write(&mut rig, 1, 2);
    rig.isolate(3);
    write(&mut rig, 1, 10);
    rig.pass(200);
    for node in [1, 2] {
        assert_eq!(take_snapshot(&mut rig, node), Slot(12));
        assert_eq!(rig.status(node).trimmed, Slot(12));
    }
    rig.take(|_| true);
    rig.heal();
    rig
}

fn in_sync(rig: &Rig, node: u64, other: u64) -> bool {
    rig.applied(node) == rig.applied(other)
}

fn is_chunk(packet: &Packet) -> bool {
    matches!(packet.message, Message::SnapshotChunk { .. })
}

fn is_fetch_from_the_start(packet: &Packet) -> bool {
    matches!(packet.message, Message::FetchSnapshot { offset: 0, .. })
}
