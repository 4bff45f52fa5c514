//! Services that run in a `Replica`, as their authors would test them.

mod accidents;
mod automatic;
mod command_line;
mod embedding;
mod failures;
mod feeds;
mod leader_tasks;
mod manual;
mod operations;
mod other_protocols;
mod point_in_time;
mod processes;
mod remote;
mod shard_failures;
mod sharding;
mod simulation;
mod sqlite;
mod tally;
mod upgrades;
mod witness;
