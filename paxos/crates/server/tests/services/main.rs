//! Services that run in a `Replica`, as their authors would test them.

mod failures;
mod leader_tasks;
mod remote;
mod sqlite;
mod tally;
mod upgrades;
