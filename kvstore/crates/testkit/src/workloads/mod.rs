//! Clients that record what they see, and the checks of their histories. The chaos tests run them against real
//! processes, and the simulation against nodes on virtual time.
//!
//! They take time from tokio and randomness from a seed. Keys that one command uses together share a hash tag,
//! so a cluster may have any number of groups.

mod accounts;
mod cache;
mod client;
mod jobs;
mod list_append;
mod registers;

pub use self::{
    accounts::Users,
    cache::Cache,
    client::{Client, Stream, Target},
    jobs::Jobs,
    list_append::ListAppend,
    registers::Registers,
};
