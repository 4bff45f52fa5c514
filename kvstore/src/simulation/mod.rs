//! Runs whole nodes on one thread and on virtual time, so that a seed determines everything that happens.
//!
//! | Module | Job |
//! |---|---|
//! | `feature`, `plan` | what a seed chooses: the features, the settings, the workloads and the kinds of faults |
//! | `world` | what all machines share: the network, the trace and the violations |
//! | `machine` | a node's clock, disk and sockets, behind [`Platform`](crate::platform::Platform) |
//! | `service` | the program that nodes run if they do not run `kvstore` |
//! | `supervisor`, `observed` | run the processes of a node, check how they end, and look into them |
//! | `cluster`, `operator` | start, stop and ask nodes |
//! | `disturbances`, `incidents`, `poison`, `divergence` | the faults: those that pass by themselves, and those that an operator ends |
//! | `ledger` | counters whose right values are known at every slot |
//! | `archive`, `changes`, `monitor` | check restores, the change stream and the status |
//! | `revocation` | checks that a deleted user's connections execute nothing |
//! | `run` | one run, and its final checks |
//! | `sharding` | a run in which a sharded cluster grows, loses a machine and shrinks |
//! | `pipelines` | counts the round trips of long pipelines between distant nodes |
//!
//! | Part | Contents |
//! |---|---|
//! | Features | sharding, a witness, automatic membership, lease reads, values on disk, the change stream, skips, an archive, a start from a restore, an upgrade from cluster version 1 |
//! | Clusters | 3 or 5 voters, 1 to 6 groups, with and without a memory limit |
//! | Workloads | counters, registers, `MULTI`, `WATCH`, scripts, functions, pipelines, a lock with a TTL, blocking pops, a cache; the chaos tests run most of them against real processes |
//! | Faults | partitions, lost and delayed messages, broken connections, slow disks, wrong clocks, crashes and power failures, wiped disks, full disks, damaged and lost values, poison commands, replicas of the service that diverge and are repaired or adopted, and an object store that is down, throttles, denies requests or loses objects. They overlap, but only one at a time destroys a copy. |
//! | Operations | graceful restarts, leader transfers, replacements, a repeated `--restore`; if sharded, growth, a repair and drains |
//! | Checks | linearizability and strict serializability; no node gives up the last copy, is ready before it may vote, or is promoted without the data; consumers get every change or a gap; `status` counts no stopped node toward the failures that it tolerates; no panic or exit |
//! | Final checks | every node accepts writes, has the same digest and raises no alarm; the archive's latest point restores to the state that the cluster serves, and four that `status` has called restorable to the right one |
//!
//! `.ci/test` builds with `--cfg tokio_unstable`, which lets the seed determine tokio's random choices too.
//!
//! ```sh
//! # Search 100 seeds. Each takes about 4 s.
//! PAXOS_SEED=1000 PAXOS_SEARCH=100 .ci/test random_runs
//! # Replay one with the nodes' logs. The level `trace` adds all traffic.
//! PAXOS_SEED=1042 KVSTORE_SIMULATION_LOG=info .ci/test random_runs --nocapture
//! ```
//!
//! Without these variables, the tests run a few seeds that together reach every kind of incident and use every
//! feature; `.ci/full repetitions` uses every supported pair. They also compare the traces of two runs of one seed, and
//! search for the bugs in `planted`, which exist only in unit tests.
//!
//! Code that a node runs must follow these rules, or seeds stop being reproducible:
//!
//! - Use `Platform` for the wall clock, blocking work, sockets, stores and resource limits, `tokio::time` for
//!   elapsed time, and `fastrand` for randomness.
//! - Never act in the order of a `HashMap`.
//!
//! The simulation replaces TCP, TLS, the log backends, the snapshot files, the blob engines and all threads. It
//! does not run the command line, backup files, S3, the archive's expiry, a sharded service, imports, Pub/Sub,
//! client tracking, ACL rules, Sentinel, the cgroup's limit or earlier releases. Tests with real processes cover those.

mod archive;
mod changes;
mod clocks;
mod cluster;
mod disturbances;
mod divergence;
mod expiry;
mod feature;
mod incidents;
mod ledger;
mod lock;
mod machine;
mod monitor;
mod network;
mod observed;
mod operator;
mod pipe;
mod pipelines;
mod plan;
mod poison;
mod revocation;
mod run;
mod service;
mod sharding;
mod supervisor;
mod tests;
mod trace;
mod world;
