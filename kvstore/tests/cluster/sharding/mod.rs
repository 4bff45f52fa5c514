//! Clusters in which each node has only some of the groups.

mod backups;
mod commands;
mod growth;
mod memory;
mod operations;
mod outages;
mod sharded;
