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

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

mod commands;
#[cfg(feature = "compat")]
#[doc(hidden)]
pub mod compat;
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
        slots::{HASH_SLOTS, Shards, hash_slot, tagged_slot},
        version::ClusterVersion,
    },
    store::{
        cursor::Cursor,
        functions::Functions,
        keyspace::Keyspace,
        kind::Kind,
        record::Record,
        settings::Settings,
        state::{NodeAddresses, Store, Totals},
        tier::{
            cache::{CacheStats, ValueCache},
            interrupt::catch_disk_errors,
        },
        users::Users,
    },
    types::parts::parts,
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
#[doc(hidden)]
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
    };
}
