//! Exactly-once commands for any [`StateMachine`](crate::StateMachine). A client can retry a command on any
//! node after any failure, and it still takes effect only once, with the same reply.
//!
//! [`Sessions`] wraps another state machine. A client opens a session and numbers its commands. The wrapper
//! executes each number once, caches the reply while the client may still retry, and includes this state in
//! its snapshots. [`SessionClient`] is the matching client. It numbers commands, retries them on other nodes,
//! and returns either the reply or an error that says whether the command may have been executed. The design
//! follows section 6.3 of Ongaro's *Consensus: Bridging Theory and Practice*, with concurrent commands in
//! each session.
//!
//! # Deduplication
//!
//! A command is executed if its session is open, its sequence number is in the window
//! `acked .. acked + max_window`, and that number has not been executed before. Duplicates are answered from
//! the reply cache.
//!
//! Each command carries an acknowledgement number, and `acked` is the highest that the client has sent. The
//! client has received or abandoned all answers below it, and no command below it is executed any more.
//! Abandoning a command is therefore final: once a command with an `acked` above it has been answered, a
//! delayed copy cannot take effect.
//!
//! *Concurrent* commands execute in log order, which after a failure may differ from sequence order: command
//! 7 may overtake the retry of command 6. A gap in the sequence never delays or rejects a command. A client
//! that needs ordering either waits for each reply before sending the next command, or sends one batch with
//! [`SessionClient::call_all`], which is always retried in order.
//!
//! # Expiry
//!
//! Expiry depends only on the log, so all replicas agree on it. Each command carries a timestamp from its
//! client's wall clock. The group's clock advances by the time between a client's timestamps, following the
//! fastest client. A session expires once that clock has advanced by more than the session's TTL since its
//! last command.
//!
//! Absolute times do not matter, and a jump or idle period of more than a minute is ignored. A client clock
//! that is wrong by years, or is set to another year, therefore expires no session. A smaller jump expires
//! only sessions that were about to expire.
//!
//! If [`Limits::max_sessions`] sessions are open, opening another evicts the least recently used one. A
//! command for an unknown session is answered with [`Expired`](Answer::Expired). That attempt is never
//! executed, since session ids are not reused.
//!
//! When the reply cache is full, the oldest replies are evicted. Their commands are still never executed
//! twice: a retry is answered with [`ReplyDropped`](Answer::ReplyDropped).
//!
//! A retry of a command that the group has skipped (`paxos/book/library/service.md#poison-commands`) is not
//! executed either; see [`Answer::is_skipped`].
//!
//! # The inner machine
//!
//! It receives each command's payload with the original slot, ballot (the fencing token) and proposal id, and
//! commands are still passed to it in batches. Queries pass through unchanged. The limits must be the same on
//! all replicas, and a snapshot taken with different limits is rejected.
//!
//! A machine that keeps its state on disk must be [`Persistent`](crate::Persistent), or a crash would lose the sessions
//! but not the machine's state. `testing::state_machine::check_on_disk` detects that. The sessions of a persistent
//! machine are saved with each checkpoint. After a restart, the commands between the checkpoint and the
//! database's slot pass through the session table without being executed again. Their replies are lost, so
//! this replica answers a retry of one with [`ReplyDropped`](Answer::ReplyDropped).

#[cfg_attr(not(feature = "runtime"), allow(dead_code, unused_imports))]
pub(crate) mod answers;
#[cfg(feature = "runtime")]
pub(crate) mod batcher;
mod cache;
#[cfg(feature = "runtime")]
mod client;
pub(crate) mod ledger;
mod limits;
mod machine;
mod pages;
#[cfg(feature = "runtime")]
mod proposer;
mod snapshot;
mod table;
#[cfg(all(test, feature = "testing"))]
mod tests;
mod wire;

#[cfg(feature = "runtime")]
pub(crate) use self::batcher::{Batcher, Link, Outcomes, Submitted};

#[cfg(feature = "runtime")]
pub(crate) use self::wire::BARE;
#[cfg(feature = "runtime")]
pub use self::{
    batcher::{ClientOptions, SessionError},
    client::SessionClient,
    proposer::Proposer,
};
pub use self::{
    limits::Limits,
    machine::Sessions,
    wire::{Answer, Call, Command, SessionId},
};
