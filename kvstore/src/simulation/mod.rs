//! Runs whole nodes on one thread and on virtual time, so that a seed determines everything that happens. See
//! `paxos/book/internals/kvstore.md#simulation`.
//!
//! | Module | Job |
//! |---|---|
//! | `feature`, `plan` | what a seed chooses: the features, the settings, the workloads and the kinds of faults |
//! | `world` | what all machines share: the network, the trace and the violations |
//! | `machine` | a node's clock, disk and sockets, behind [`Platform`](crate::platform::Platform) |
//! | `service` | the program that nodes run if they do not run `kvstore` |
//! | `supervisor`, `observed` | run the processes of a node, check how they end, and look into them |
//! | `cluster`, `operator` | start, stop and ask nodes |
//! | `disturbances`, `incidents`, `poison` | the faults: those that pass by themselves, and those that an operator ends |
//! | `ledger` | counters whose right values are known at every slot |
//! | `archive`, `changes`, `monitor` | check restores, the change stream and the status |
//! | `run` | one run, and its final checks |
//! | `sharding` | a run in which a sharded cluster grows, loses a machine and shrinks |
//! | `pipelines` | counts the round trips of long pipelines between distant nodes |

mod archive;
mod changes;
mod cluster;
mod disturbances;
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
mod run;
mod service;
mod sharding;
mod supervisor;
mod tests;
mod trace;
mod world;
