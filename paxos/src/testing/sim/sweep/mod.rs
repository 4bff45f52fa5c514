//! A systematic search for bugs that need a fault after one particular message, which random runs rarely reach.
//!
//! A *schedule* runs one [operation](operations) on an otherwise fault-free cluster:
//!
//! 1. Just before some message arrives, the network is partitioned again, or the sender or the receiver restarts and
//!    loses its unsynced writes. Or the message is [held back](held).
//! 2. The same happens before a later message.
//! 3. One node dies permanently: after its next message has arrived, or else when the network heals.
//! 4. If the others are a majority with the data, they must serve. Otherwise the node returns, and the group must serve.
//!
//! All safety oracles apply throughout. The search tries every schedule with at most two faults, with three reductions:
//!
//! - A partition begins only at a message whose fate it changes. Beginning earlier would lose the same messages.
//! - A fault is tried once per *situation*: the partition, and the status and the stored log of each replica. Timers
//!   and the messages in flight are not part of it. They follow from the seed, so another seed tries other orders.
//!   A hold is tried for each link and kind of message, and the end of a partition for each link with a `prepare`.
//! - The seed selects a sample of the second faults with five or more nodes, with a held message, and where the witness is
//!   node 2 instead of the last voter.

mod case;
mod held;
mod operations;
mod run;
mod schedule;
mod search;
mod skipping;

pub(super) use self::{case::Case, schedule::Schedule, search::Search};
