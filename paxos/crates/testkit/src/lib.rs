//! Test support for every crate of the workspace: processes, addresses, waits, and the length and seed of searches.
//!
//! It does not depend on `paxos`, so a change to the library does not rebuild it.

#![allow(missing_docs, reason = "not published; items are documented where the name does not suffice")]

pub mod accidents;
mod addresses;
pub mod clock;
mod examples;
pub mod help;
pub mod http;
mod machine_clocks;
pub mod manual;
mod process;
mod processes;
pub mod search;
mod tools;
mod wait;

pub use addresses::{HOST, Host, free_port_block, free_ports, reserve_recorded_ports};
pub use examples::example;
pub use machine_clocks::MachineClocks;
pub use process::{is_alive, signal, wait_for_end, with_timeout};
pub use processes::Processes;
pub use tools::{has_tool, missing, skip};
pub use wait::{TIMEOUT, eventually, throughout};
