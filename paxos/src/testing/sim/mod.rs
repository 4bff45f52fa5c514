//! A deterministic cluster simulator.
//!
//! It runs the same code as a node on a network that drops,
//! duplicates, delays and reorders frames, with disks that lose unsynced writes, clocks that drift, jobs that
//! finish late or never, and nodes that crash or pause. It checks the protocol's invariants after every
//! write, message and applied run. A seed always gives the same run. Time is virtual, so one CPU second
//! simulates minutes.
//!
//! ```
//! use paxos::testing::sim::{Checking, Options, run};
//!
//! let report = run(7, &Options::default(), &Checking);
//! assert!(report.failure.is_none(), "{}", report.failure.unwrap());
//! ```
//!
//! | production code in a run | replaced by the simulator |
//! |---|---|
//! | the protocol core, the failure detector, the relays and the address book | the tokio event loop, admission control and routing |
//! | the host: applying, reads, snapshots, checkpoints, digest comparison, the agreement to skip a poison command | the snapshot store |
//! | the recovery of a state machine at startup | the log store, unless you supply one (see below), and loading the log at startup |
//! | the wire codec | the transport and discovery |
//!
//! # Testing your state machine
//!
//! Implement [`Workload`], or [`TypedWorkload`] for a typed service, to create your machine and generate its
//! clients' requests. Call [`run`] for many seeds, or build a program with [`command_line`], which runs seeds
//! on all cores, traces a run and shrinks it. The simulator checks that all replicas give the same replies
//! and have the same [digest](crate::StateMachine::digest), including replicas restored from a snapshot. The
//! example `simulate_your_machine` does this for a small bank.
//!
//! Your machine is called as a node calls it: with runs that end at different slots on each replica, and
//! through its [reader](crate::StateMachine::reader) if it has one. It must accept empty commands, which
//! [`Fault::Oddities`] proposes. It may fail or panic on an entry that [`Fault::Alteration`] has corrupted: the
//! group then halts on that node, and the run continues.
//!
//! # Testing a state machine on disk
//!
//! For a [`Persistent`](crate::Persistent) machine, also implement [`Workload::database`]. Replicas then keep
//! their files across restarts, and start through the same recovery code as a real node. The simulator adds:
//!
//! | fault | with the class |
//! |---|---|
//! | a crash loses unsynced commits, or interrupts a checkpoint or a restore | any that crashes a node |
//! | an older copy of the database is put back | [`Fault::Damage`] |
//! | the database is lost but not the log, or the log but not the database | [`Fault::LostDisk`] |
//!
//! [`OnDisk`] runs the built-in workloads this way. For your own database, return a
//! `testing::database::InDirectory`. A simulated crash does not discard unsynced writes to real files, so a missing
//! sync is detected only if you implement `Database::lose_unsynced`.
//!
//! # Testing your storage
//!
//! To run your [`Storage`](crate::Storage) underneath the simulated disks, give [`OnStorage`] the same
//! [`Place`](crate::testing::storage::Place) as for the conformance suite:
//!
//! ```no_run
//! # use paxos::{storage::{Owner, StorageError}, testing::sim::{OnStorage, Options, run}};
//! # fn open(_: &std::path::Path, _: Owner) -> Result<Box<dyn paxos::Storage>, StorageError> { todo!() }
//! let place = || {
//!     let directory = tempfile::tempdir().unwrap();
//!     move |owner| open(directory.path(), owner)
//! };
//! let report = run(7, &Options::default(), &OnStorage(place));
//! ```
//!
//! Each sync of a simulated disk becomes one batch, which may combine several writes and groups. When a node
//! crashes, its storage receives some of the pending writes without a sync, is dropped without
//! [`close`](crate::Storage::close), and is reopened. It must recover all synced writes and a prefix of the
//! others. Reads are checked too. Killed processes, power failures and corruption are covered by the
//! [conformance suite](crate::testing::storage) instead. The run has its own tokio runtime, so do not call
//! [`run`] from inside another one.
//!
//! # Failures
//!
//! A [`Failure`] names the seed and the violated oracle. If replicas disagree, it shows the command, both
//! replies, and the shortest command sequence found that makes two standalone machines differ, formatted by
//! [`Workload::show`]. The same seed and [`Options`] fail again, and [`Options::trace`] then receives every
//! event. [`shrink`] searches for a run that fails in the same way with fewer faults, nodes, groups and
//! clients.
//!
//! # Oracles
//!
//! | name | invariant |
//! |---|---|
//! | specification | Every durable write, promise, acknowledgment, commit index, read and lease is a step that `paxos/spec/protocol.spec` allows. A failure names the action and its condition. |
//! | I1 | At most one value is ever chosen per slot, also where a run exceeds the specification's assumptions. |
//! | I3 | A chosen value is a client's proposal, a membership or a no-op. |
//! | I4 | A replica applies, or sends as chosen, only the chosen entries. Slots are applied in order. |
//! | I5 | A storage under test returns everything that it has synced, also after a restart. |
//! | I6 | Promises never decrease. A ballot belongs to one incarnation. |
//! | I7 | Trimmed <= durable snapshot <= applied <= chosen, and none of them decreases. |
//! | I8 | States and replies are equal at equal slots, also after a restore or a restart. |
//! | I9 | Each command of a session has one effect and one answer (workload [`Retrying`]). |
//! | I10 | Reads and writes are linearizable, judged by log position. |
//! | I12 | A lease still holds when the query that relies on it has run. |
//! | I13 | Queues respect their limits. |
//! | I14 | Log hashes are equal at equal slots. |
//! | exactly once | A proposal completes exactly once, and takes effect at most once and never after a rejection. |
//! | order | The proposals of one node take effect in order. |
//! | quarantine | A replica with an altered log or state or a rolled-back disk, and no other, is quarantined or halts. The group continues. |
//! | host | A snapshot holds the state at its slot. A restore waits for all readers. A database from another log is never read. |
//! | poison | Replicas pause before a command that keeps failing, and all skip it and keep the decision. One that has applied it is quarantined. |
//! | removal | A removed replica answers its open requests and leaves no data. |
//! | wire | Every frame that a node encodes passes its peer's checks and is decoded. |
//! | workload | Some command succeeds: see [`Workload::is_failure`]. |
//! | L1 | After a period without faults, every node answers writes and reads. |
//! | L2 | At the end, all replicas have applied the same log. |
//! | L3 | A leader with a hung disk, a slow link or too little CPU time is replaced in bounded time. Noise, load and a flapping link do not rotate leaders. |
//!
//! # The sweep
//!
//! `--sweep all` replaces chance by enumeration. For each of 27 operations, such as a membership change or a repair,
//! it tries every partition and restart at every message, twice in a row, and then the permanent death of each node.
//! Messages between which no replica's state changes count as one. All oracles apply, and a healthy majority must
//! serve. A failure names its `--schedule`.
//!
//! # Coverage of the project's own runs
//!
//! Passing seeds mean little if they reach nothing, so three flags also fail a search. `--coverage` requires each of
//! about 120 rare situations ten times. `--paths` requires every variant of the replica's and the host's inputs,
//! outputs, messages and jobs; a new variant does not compile until it is counted. `--actions` requires every action
//! of the specification.
//!
//! Many runs also check liveness: a majority stays healthy and must serve, while the other nodes stay crashed,
//! paused or cut off, or their disks hang. Random runs leave out these situations, many of which
//! the sweep covers:
//!
//! | left out | reason |
//! |---|---|
//! | losing a disk, a state or a record without which no quorum has the data; lost disks and membership changes in one storm | The group may stop then. `--safety-only` injects these, and checks that it does not fork. |
//! | losing a disk before a quorum has recorded its id | The new disk cannot be distinguished from the old one. |
//! | a forced membership change together with damage or a witness | Force skips the checks that keep a quorum with data. |
//! | with witnesses: permanent faults, skips, removed groups and restored images | A majority that includes a witness need not have the data. These runs fail the nodes with data in turn instead. |
//! | a moved node, with several groups or fewer than three voters | Groups must agree on an address, and two voters learn each other's from a third. |
//! | other faults during the agreement to skip, apart from a node that hears nothing | The operator would only repeat it. A storm follows the decision. |
//! | a power failure that loses the unsynced progress or evidence | The simulated snapshot store keeps both. |

mod clients;
mod cluster;
mod command_line;
mod coverage;
mod disk;
mod erased;
mod explain;
mod faults;
mod files;
mod history;
mod machine;
mod nemesis;
mod on_disk;
mod operator;
mod oracle;
mod paths;
mod phases;
mod plan;
mod report;
mod rig;
mod service;
mod sessions;
mod shrink;
mod simulation;
mod spec;
mod store;
mod sweep;
mod timers;
pub mod trace;
mod typed;

pub use self::{
    command_line::{HELP, command_line, command_line_with},
    coverage::{Coverage, Event, MachineEvent},
    disk::DiskState,
    faults::{Fault, FaultSet},
    machine::{Auditor, Checking, Ledger, OnStorage, PayloadKind, Script, Workload},
    on_disk::{DiskLedger, OnDisk},
    oracle::{Oracle, Violation},
    phases::run,
    plan::Options,
    report::{Failure, Report},
    rig::{DiskCopy, Ending, NodeCopy, Packet, Rig},
    sessions::Retrying,
    shrink::{Shrunk, shrink},
    typed::{OfTyped, TypedAuditor, TypedScript, TypedWorkload},
};
pub use super::random::Random;
