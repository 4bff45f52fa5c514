//! The replicated state machine of `kvstore`: Redis' commands and data types, without sockets or a clock.
//!
//! A [`Machine`] applies [encoded](codec) [operations](op) and replies in RESP3. The result of a command
//! depends only on its bytes and on the [`Store`], so all replicas of a group agree.
//!
//! ```
//! use kvstore_engine::{Machine, codec, op};
//! use paxos::{ApplyCommand, Ballot, Chosen, ProposalId, Slot, StateMachine};
//!
//! let mut machine = Machine::default();
//! let payload = codec::encoded(0, op::SET.code, [&b"greeting"[..], b"hello"]).freeze();
//! let set = ApplyCommand { slot: Slot(1), ballot: Ballot::ZERO, id: ProposalId::default(), payload };
//! machine.apply(Chosen { upto: Slot(1), commands: &[set] }, &mut Vec::new())?;
//!
//! let reply = machine.database(0, None).query(&op::GET, [&b"greeting"[..]])?;
//! assert_eq!(reply, "$5\r\nhello\r\n");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This crate is a part of `kvstore`, and exports what that needs. Only the items in this page's example, and the types
//! that `kvstore`'s own API uses, are stable. Any release may change the others.
//!
//! The source has seven layers. Each imports only those above it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `spec` | command metadata, the log codec, cluster versions, hash slots, errors |
//! | `store` | the replicated data: records, tables, the expiry index, the undo log, values on disk |
//! | `types` | lists, hashes, sets, sorted sets, streams and others, as typed APIs |
//! | `exec` | the context of one command: database, time, PRNG, cost meter, events |
//! | `commands` | one module per command family |
//! | `dispatch` | the registry and the dispatcher; transactions, scripts, the blocking probe |
//! | `machine` | the state machine, snapshots, typed reads |
//!
//! # Design
//!
//! **Where state lives.** A `Store` holds a group's replicated state, including its clock and revision. It is
//! copy-on-write, so a snapshot or a backup starts with a clone that takes microseconds. A `Context` borrows the
//! store for one command and holds the rest: the selected database, the timestamp, the PRNG, the cost meter and the
//! event buffer. Handlers that only read receive `&Context`. Log entries, queries, the commands of a transaction
//! and `redis.call` all go through the same dispatcher.
//!
//! **Strings.** A string of up to 16 KiB shares one allocation with its key. From cluster version 4 on, a longer
//! one is a radix tree of 4 KiB chunks, in which chunks that were never written take no memory. The string's
//! digest, which replicas compare to detect divergence, is a sum over 64-byte blocks, so a write hashes only what
//! it changes. Commands read either form through `StringRef`.
//!
//! **Script memory.** The Lua collector marks and sweeps objects, and compacts strings. It runs between
//! instructions and before large allocations, and costs no steps. Its schedule depends only on the bytes charged to
//! the run, so every replica reaches the limit on live data at the same step; changing the schedule needs a new
//! cluster version. Tests also collect at every opportunity, and require the same replies and costs.
//!
//! **Functions.** A library's top-level code runs once, in a Lua heap of its own. After each call, the heap is
//! reset to its state at the end of that code, so a snapshot needs only the sources. The first group executes
//! `FUNCTION`. The node then copies all libraries to the other groups with a revision number, and a group accepts
//! only a newer copy. Leaders check every second for a copy that their group has missed.
//!
//! **Memory and eviction.** A record's memory usage is computed from the lengths of its parts, so it is equal on
//! all replicas. The state machines of a node add their totals to one `UsageTracker`, which also holds the access
//! history: a set-associative table keyed by key hash. The history is not replicated and must never affect the
//! result of a log entry. The coordinator's evictor samples keys, ranks them by this history, and proposes `EVICT`
//! for the coldest. The proposal carries the revision at the time of sampling, so keys that were written since are
//! kept.
//!
//! The limit covers all groups, but a log entry may depend only on its own. Before a node proposes writes, it
//! therefore updates their group's part with `LIMIT_MEMORY`, if that is outdated: a *ceiling*, which is the limit
//! minus the other groups' memory, and a *credit*, which is the group's share of the free memory.
//! `machine/memory.rs` computes them, and `dispatch/memory.rs` enforces them for each entry.
//!
//! **The change stream.** It is a stream record in the `Store`, outside the databases. `Context::notify` stages
//! each selected keyspace event, a rollback truncates the staged changes, and the end of the log entry appends
//! them. Recording costs no units, so it never makes a command exceed its budget. The settings are stored in the
//! first group, and copied into every group's log with their revision, like functions.
//!
//! **Replicated behavior.** Opcodes, replies (including error texts, which scripts can see), costs, keyspace
//! events, digests and snapshots must be identical on all replicas, so a change to any of them needs a new cluster
//! version. A golden test runs a fixed random workload at each version and compares hashes of these outputs with
//! recorded values. Every command has a budget of cost units. Prices are in `exec/cost.rs`. Limits, and everything
//! else that differs between versions, are in the table in `spec/behavior.rs`: add a field there instead of
//! comparing versions.
//!
//! **Adding a command.** Add a row to the `operations!` table of its family and write the handler in the same file:
//!
//! ```text
//! /// Prepends elements to a list and returns its length.
//! LPUSH = writes(427, lpush).named("lpush", -3, Keys::ONE).deny_oom().fast().access(key::INSERT)
//!     .loads(Loads::FIRST);
//! ```
//!
//! The row gives the opcode, arity, key positions, flags, ACL key specification and the values that it loads from
//! disk. Its comment is the summary in `COMMAND DOCS`. Routing, transactions, scripts, the memory limit and the
//! cluster version check are all driven by the row. Mark a write as `light` if its reply is short and it changes
//! little, so that thousands of them may share a commit. Its opcode must require the next,
//! unreleased cluster version. A duplicate opcode is a compile error.

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

mod commands;
mod dispatch;
mod exec;
mod machine;

mod spec;
mod store;
#[cfg(test)]
mod testing;
mod types;

pub use self::{
    commands::common::args::database_index,
    dispatch::probe::{Awaited, Ready, Wait},
    exec::{lookups::LookupCounters, operation::Operation},
    machine::{
        database::{Database, Page},
        interleaved::{InterleavedReads, ReadBatch},
        light::is_light_write,
        replay::Replay,
        reply_budget::ReplyBudget,
        residency::{Prefetch, may_read_values},
        restore::{BackupRecord, restore_record, try_restore_record},
        scrub::{ScrubPosition, ScrubStep},
        state_machine::{Machine, session_limits},
    },
    spec::{
        codec,
        command::{Command, Names},
        error::{CommandError, Overrun},
        flags::Flags,
        glob,
        keys::Keys,
        limits::{DATABASES, MAX_EXPIRED_PER_TICK, MAX_REPLY_BYTES},
        reply::{Elements, Reply},
        slots::{HASH_SLOTS, Shards, hash_slot},
        version::ClusterVersion,
        watch::Watch,
    },
    store::{
        cursor::Cursor,
        functions::Functions,
        keyspace::Keyspace,
        kind::Kind,
        lag::CLOCK_TOLERANCE_MS,
        record::Record,
        settings::Settings,
        state::{MAX_OVERDUE_MS, NodeAddresses, Store, Totals},
        tier::{
            cache::{CacheStats, ValueCache},
            interrupt::catch_disk_errors,
        },
        users::Users,
    },
    types::parts::{extras, parts},
};

/// All operations: a constant for each, and lookup by name or opcode.
pub mod op {
    pub use crate::dispatch::registry::{all, by_opcode, constants::*, named};
}

/// Key and channel permissions. A server checks its clients with the same code that checks scripts.
pub mod acl {
    pub use crate::{
        dispatch::acl::{call, is_callable_from_scripts, key_specs},
        spec::{
            key_specs::{Call, KeyFlags, KeySpecs, Permission},
            patterns::{Denied, Patterns},
        },
    };
}

/// The change stream. The first group stores its settings, and a server copies them to every group with
/// [`op::CONFIGURE_CHANGES`].
pub mod changes {
    pub use crate::{
        spec::changes::{is_stream_name, stream_name},
        store::changes::ChangeSettings,
        types::changes::{ConsumerLag, consumer_lags, is_outdated, position, restart, start},
    };
}

/// Memory accounting and eviction. One node [samples](Store::sample) keys and proposes [`op::EVICT`] for the
/// coldest, so all replicas remove the same keys at the same log position.
pub mod eviction {
    pub use crate::{
        machine::memory::GroupMemory,
        spec::eviction::{EvictionPolicy, EvictionSettings},
        store::{
            candidate::{Candidate, Victim},
            sample::Sweep,
            tracker::UsageTracker,
        },
    };
}

/// Keyspace events, and the messages that scripts publish.
pub mod events {
    pub use crate::{
        exec::events::{Classes, Event},
        machine::feed::{Feed, Notification},
        spec::subscribers::{MAX_PATTERN_STEPS, Subscribers, Subscription},
    };
}
