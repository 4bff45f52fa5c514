//! Services that run in a `Replica`, as their authors would test them.

mod accidents;
mod application;
mod archive_disputes;
mod automatic;
mod causes;
mod changes;
mod command_line;
mod coordination;
#[path = "../../examples/coordinator/state.rs"]
mod coordinator;
mod corrections;
mod embedding;
mod engine_faults;
mod failover;
mod failures;
mod feeds;
mod front_pages;
mod journal;
mod key_table;
mod kinds;
mod large_results;
mod last_release;
mod leader_tasks;
mod listeners;
#[path = "../../examples/coordinator/lock.rs"]
mod lock;
mod lost_state;
mod manual;
mod mistakes;
mod new_release;
mod operations;
mod other_protocols;
mod own_files;
mod own_main;
mod passwords;
mod pipelines;
mod point_in_time;
mod processes;
mod queries;
mod recipes;
mod remote;
mod repairs;
mod shard_failures;
mod sharding;
mod simulation;
mod sqlite;
mod store;
mod stuck_timers;
mod tally;
mod test_cluster;
mod timers;
#[path = "../programs/totals.rs"]
mod totals;
mod upgrades;
mod watches;
mod witness;

// Its name in the example.
use self::coordinator as state;
