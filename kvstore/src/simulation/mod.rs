//! Runs whole nodes on one thread and on virtual time, so that a seed determines everything that happens. See
//! `paxos/book/internals/kvstore.md#simulation`.
//!
//! | Module | Job |
//! |---|---|
//! | `plan` | what a seed chooses: the cluster's settings, the workloads and the kinds of faults |
//! | `world` | what all machines share: the network, the trace and the violations |
//! | `machine` | a node's clock, disk and sockets, behind [`Platform`](crate::platform::Platform) |
//! | `supervisor` | runs the processes of a node, and checks how they end |
//! | `cluster` | starts, stops and asks nodes, as an operator does |
//! | `disturbances`, `incidents` | the faults: those that pass by themselves, and those that an operator ends |
//! | `run` | one run, and its final checks |
//! | `sharding` | a run in which a sharded cluster grows, loses a machine and shrinks |
//! | `pipelines` | counts the round trips of long pipelines between distant nodes |

mod cluster;
mod disturbances;
mod incidents;
mod lock;
mod machine;
mod network;
mod pipe;
mod pipelines;
mod plan;
mod run;
mod sharding;
mod supervisor;
mod tests;
mod trace;
mod world;
