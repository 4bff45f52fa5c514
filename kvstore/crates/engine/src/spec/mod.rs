//! The vocabulary of the other layers: command metadata, the log codec, cluster versions, hash slots and
//! errors.

mod behavior;
pub(crate) mod changes;
pub mod codec;
pub(crate) mod command;
pub(crate) mod error;
pub(crate) mod eviction;
pub(crate) mod flags;
pub mod glob;
pub(crate) mod key_specs;
pub(crate) mod keys;
pub(crate) mod limits;
pub(crate) mod patterns;
pub(crate) mod reply;
pub(crate) mod slots;
pub(crate) mod subscribers;

pub(crate) use paxos::internal::varint::{put as put_varint, take as take_varint};
pub(crate) mod version;
pub(crate) mod watch;

pub(crate) use self::{
    behavior::Behavior,
    codec::{Header, Malformed, Opcode, Operands},
    command::{Command, Names},
    error::{CommandError, Overrun, invalid},
    eviction::{EvictionPolicy, EvictionSettings},
    flags::Flags,
    key_specs::{Call, KeyFlags, KeySpecs, Permission},
    keys::Keys,
    limits::{DATABASES, Limits, MAX_EXPIRED_PER_TICK, MAX_VALUE_BYTES},
    patterns::{Denied, Patterns},
    reply::{Outcome, Reply, finish_reply, normalize_nulls},
    slots::{HASH_SLOTS, Shards, hash_slot, tagged_slot},
    version::ClusterVersion,
    watch::Watch,
};
