//! Workloads whose cost is counted instead of timed. Allocations and instructions per command are the same on
//! every machine, so a test can compare them with a baseline (`benches/costs.txt`).
//!
//! `cargo test -p paxos-benches --test costs` counts allocations. `.ci/helpers/costs` also counts instructions if
//! `valgrind` is installed, and `.ci/helpers/costs --update` rewrites the baseline.

use std::{cell::LazyCell, fmt, hint::black_box, time::Duration};

use bytes::Bytes;
use paxos::{
    Ballot, ClusterId, Entry, EntryKind, GroupId, Incarnation, NodeId, ProposalId, Read, Slot, StorageId,
    core::{
        Config, LogHash, Message,
        batch::{self, Command},
    },
    typed::{decode_command, encode_command},
    wire::{Envelope, Frames, Outgoing},
};
use tokio::runtime::Builder;

use crate::{
    lockstep::Lockstep,
    services::{Service, Sum, load},
    shapes::Shape,
    whole_nodes::WholeNodes,
};

/// A repeatable workload.
pub struct Work {
    /// The workload's name.
    pub name: &'static str,
    /// The number of commands, reads or log entries that one run processes.
    pub per_run: u64,
    run: Box<dyn FnMut()>,
}

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Work {
    /// Runs the workload `times` times.
    pub fn run(&mut self, times: u64) {
        for _ in 0..times {
            (self.run)();
        }
    }
}

/// All workloads, ready to run.
pub fn all() -> Vec<Work> {
    vec![
        commit("commit window 1", 1),
        commit("commit window 64", 64),
        commit("commit window 1000", 1_000),
        read("read quorum 1", Read::Linearizable, 1),
        read("read quorum 64", Read::Linearizable, 64),
        read("read lease 1", Read::Lease, 1),
        write("write groups 1", 1),
        write("write groups 64", 64),
        call("write handle 1", 1),
        call("write handle 64", 64),
        shape("shape text 1k", Shape::text(1 << 10)),
        shape("shape Vec<u8> 1k", Shape::numbers(1 << 10)),
        shape("shape text 64k", Shape::text(64 << 10)),
        shape("shape Vec<u8> 64k", Shape::numbers(64 << 10)),
        shape("shape order", Shape::order()),
        encode("encode accept 1", 1, accept(1)),
        encode("encode accept 64", 64, accept(64)),
        encode("encode accepted", 1, accepted()),
        encode("encode heartbeat", 1, heartbeat()),
        decode("decode accept 1", 1, accept(1)),
        decode("decode accept 64", 64, accept(64)),
        decode("decode accepted", 1, accepted()),
        decode("decode heartbeat", 1, heartbeat()),
        encode_batch("encode batch 1", 1),
        encode_batch("encode batch 64", 64),
        decode_batch("decode batch 1", 1),
        decode_batch("decode batch 64", 64),
    ]
}

/// Commits batches of `window` commands on three replicas.
fn commit(name: &'static str, window: usize) -> Work {
    let mut cluster = Lockstep::new(3, &Config::default());
    let leader = cluster.leader().unwrap_or(NodeId(1));
    let command = Bytes::from_static(b"sixteen byte cmd");
    Work {
        name,
        per_run: window as u64,
        run: Box::new(move || {
            cluster.propose(leader, window, &command);
            cluster.settle();
        }),
    }
}

/// Reads through three whole nodes, with `clients` reads at a time.
fn read(name: &'static str, read: Read, clients: u64) -> Work {
    let nodes = LazyCell::new(|| WholeNodes::start(1));
    Work { name, per_run: clients, run: Box::new(move || nodes.read(read, clients)) }
}

/// Writes through three whole nodes, with 64 commands at a time.
fn write(name: &'static str, groups: u32) -> Work {
    let nodes = LazyCell::new(move || WholeNodes::start(groups));
    Work { name, per_run: 64, run: Box::new(move || nodes.write(64)) }
}

/// Calls a typed service on three whole nodes, from `callers` tasks.
fn call(name: &'static str, callers: u64) -> Work {
    const CALLS: u64 = 8;
    let started = LazyCell::new(|| {
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
        (runtime.block_on(Service::<Sum>::start(None)), runtime)
    });
    let run = move || {
        load(&started.1, callers, || {
            let counter = started.0.leader.handle();
            async move {
                for _ in 0..CALLS {
                    counter.call(&1).await.expect("the call is answered");
                }
            }
        });
    };
    Work { name, per_run: callers * CALLS, run: Box::new(run) }
}

/// Encodes and checks a command, and decodes it on three replicas.
fn shape(name: &'static str, shape: Shape) -> Work {
    let run = move || {
        let bytes = encode_command(black_box(&shape)).expect("the command round-trips");
        (0..3).for_each(|_| drop(black_box(decode_command::<Shape>(&bytes))));
    };
    Work { name, per_run: 1, run: Box::new(run) }
}

fn encode(name: &'static str, per_run: u64, message: Message) -> Work {
    let envelope = envelope(message);
    Work { name, per_run, run: Box::new(move || drop(black_box(Outgoing::encode(black_box(&envelope))))) }
}

fn decode(name: &'static str, per_run: u64, message: Message) -> Work {
    let frame = Outgoing::encode(&envelope(message)).map(|frame| frame.to_bytes());
    let frame = frame.expect("the message is small");
    Work {
        name,
        per_run,
        run: Box::new(move || {
            let frames = Frames::verify(black_box(frame.clone())).expect("the frame is undamaged");
            frames.iter().for_each(|frame| drop(black_box((frame.prefix(), frame.message()))));
        }),
    }
}

fn encode_batch(name: &'static str, commands: u64) -> Work {
    let commands_of_one_node = batch(commands);
    Work {
        name,
        per_run: commands,
        run: Box::new(move || drop(black_box(batch::encode(BALLOT, black_box(&commands_of_one_node))))),
    }
}

fn decode_batch(name: &'static str, commands: u64) -> Work {
    let payload = batch::encode(BALLOT, &batch(commands)).payload;
    Work {
        name,
        per_run: commands,
        run: Box::new(move || drop(black_box(batch::decode(black_box(&payload))))),
    }
}

/// A batch of 16-byte commands, all proposed by one node.
fn batch(commands: u64) -> Vec<Command> {
    let command = |sequence| Command {
        id: ProposalId { node: NodeId(2), incarnation: Incarnation(7), sequence },
        payload: Bytes::from_static(b"sixteen byte cmd"),
    };
    (1..=commands).map(command).collect()
}

fn envelope(message: Message) -> Envelope {
    Envelope {
        cluster: ClusterId::from_name("bench"),
        from: NodeId(2),
        storage: StorageId(0xfedc_ba98_7654_3210),
        group: GroupId(1),
        message,
    }
}

const BALLOT: Ballot = Ballot { round: 12, node: NodeId(2) };

/// An `Accept` message with 256-byte entries.
fn accept(entries: usize) -> Message {
    let entry = Entry { kind: EntryKind::Commands, payload: Bytes::from(vec![b'v'; 256]) };
    Message::Accept {
        ballot: BALLOT,
        start: Slot(1_000_000),
        first: Slot(2_000_000),
        entries: vec![entry; entries],
        chosen: Slot(1_999_990),
    }
}

const fn accepted() -> Message {
    Message::Accepted { ballot: BALLOT, upto: Slot(2_000_000), chosen: Slot(1_999_990) }
}

fn heartbeat() -> Message {
    Message::Heartbeat {
        ballot: BALLOT,
        start: Slot(1_000_000),
        chosen: Slot(2_000_000),
        round: 100_000,
        lease: Duration::from_millis(400),
        checkpoint: LogHash { slot: Slot(2_000_000), hash: u64::MAX },
    }
}
