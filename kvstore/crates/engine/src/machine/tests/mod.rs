//! Tests of the whole state machine.

mod bounded;
mod budgets;
mod changes;
mod databases;
mod dates;
mod events;
mod eviction;
mod functions;
mod golden;
mod kinds;
mod log;
mod long_commands;
mod memory;
mod peak_memory;
mod receivers;
mod redis_8;
mod scans;
mod scripts;
mod scrub;
mod strings;
mod tiered;
mod typed;
mod watch;
mod workload;
