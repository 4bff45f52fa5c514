//! Directed scenarios of snapshots: taking them, trimming behind them, and catching up by them.
//!
//! The [`Rig`] checks the safety invariants on every write and every message, and that what is trimmed is in a durable
//! snapshot; a violation fails the test with the transcript.

mod catching_up;
mod elections;
mod on_demand;
mod taking;

use bytes::Bytes;
use paxos::{
    Slot,
    core::{Config, Input, Message, Phase, Token},
    testing::sim::{Ending, Letter, Rig},
};

/// Snapshots when they are asked for, in small pieces, with nothing of the log kept behind them, nor in memory.
fn by_hand() -> Config {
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

/// `count` more commands, each an entry.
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

/// n3 is away while n1 and n2 write, and trim it all.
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

fn in_step(rig: &Rig, node: u64, other: u64) -> bool {
    rig.applied(node) == rig.applied(other)
}

fn is_chunk(letter: &Letter) -> bool {
    matches!(letter.message, Message::SnapshotChunk { .. })
}

fn is_fetch_from_the_start(letter: &Letter) -> bool {
    matches!(letter.message, Message::FetchSnapshot { offset: 0, .. })
}
