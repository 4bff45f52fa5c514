//! The replicated data, and the only layer that knows where and how a record is stored.
//!
//! A `Store` has a `Keyspace` for each database. A keyspace maps keys to `Record`s, each of which holds a
//! string or the `Tables` of a collection. All of it is copy-on-write, so a snapshot is a cheap clone.

mod access;
pub(crate) mod candidate;
pub(crate) mod changes;
mod chunks;
pub(crate) mod contents;
pub(crate) mod cursor;
mod damage;
pub(crate) mod digest;
mod expiry;
mod footprint;
pub(crate) mod functions;
mod import;
pub(crate) mod keyspace;
pub(crate) mod kind;
pub(crate) mod lag;
mod memory;
mod prefetch;
pub(crate) mod record;
mod record_tree;
mod removals;
pub(crate) mod sample;
mod scripts;
pub(crate) mod settings;
mod size_class;
mod slot;
pub(crate) mod state;
mod string;
mod table;
pub(crate) mod tables;
pub(crate) mod tier;
pub(crate) mod tracker;
pub(crate) mod users;

pub(crate) use self::{
    access::Usage,
    candidate::Victim,
    changes::{ChangeSettings, ChangeStream, Changes, Staged},
    chunks::{CHUNK_BYTES, is_zero},
    cursor::Cursor,
    damage::Damage,
    digest::{key_hash, mix},
    functions::{Functions, MAX_LIBRARY_SOURCE_BYTES},
    import::Import,
    keyspace::{Keyspace, Loader, Previous},
    kind::Kind,
    lag::Lag,
    memory::{Evictable, MemoryLimit},
    prefetch::PREFETCH_BATCH,
    record::{FIELD_EXPIRY_TABLE, MESSAGE_EXPIRY_PREFIX, MESSAGE_EXPIRY_TABLE, POSITION_BITS, Part, Record},
    removals::{Removal, Removals},
    settings::Settings,
    state::{NodeAddresses, Store, Totals},
    string::{StringBuf, StringRef},
    table::{Choice, Edge, Layout, Row, Rows, Table},
    tables::{Tables, TablesRef},
    tier::Pins,
    tracker::{Share, UsageTracker},
    users::Users,
};
