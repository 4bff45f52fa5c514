//! One plug-in of each kind, written with only the public API. `paxos/book/plugins/overview.md` is the guide.
//!
//! ```sh
//! cargo run -p plugin-example --bin custom-kvstore -- demo --storage redb-log
//! cargo bench -p plugin-example --bench compare_storage
//! ```

mod counter;
mod engine;
mod log;
mod sockets;
mod values;

use std::sync::Arc;

use kvstore_blobs::BlobPlugin;
use paxos::{
    FileSnapshots,
    plugins::{Plugins, SnapshotPlugin, StoragePlugin, TransportPlugin},
};
use paxos_server::kv::EnginePlugin;

pub use self::counter::Counter;

/// The log, in a redb database.
pub static LOG: StoragePlugin =
    StoragePlugin::new("redb-log", |directory, owner| Ok(Box::new(log::RedbLog::open(directory, owner)?)))
        .with_max_open_files(1);

/// Snapshot files, of which one more is kept than the operator asks for.
pub static SNAPSHOTS: SnapshotPlugin = SnapshotPlugin::new("one-spare", |directory, keep| {
    Ok(Box::new(FileSnapshots::open(directory)?.keep(keep + 1)))
});

/// Unix sockets, for nodes on one machine.
pub static SOCKETS: TransportPlugin = TransportPlugin::new(
    "unix",
    |address, introduction| Ok(Box::new(sockets::UnixSockets::bind(address, introduction)?)),
    |address, timeout| Box::pin(sockets::who_is_at(address, timeout)),
)
.with_own_security();

/// `kvstore`'s values on disk, in a redb database.
pub static VALUES: BlobPlugin =
    BlobPlugin::new("redb-values", |directory| Ok(Arc::new(values::RedbValues::open(directory)?)));

/// The state of a key-value service, in fjall.
pub static FJALL: EnginePlugin = EnginePlugin::new("fjall", engine::open);

/// All of them.
pub static PLUGINS: Plugins = Plugins::new(&[&LOG, &SNAPSHOTS, &SOCKETS, &VALUES, &FJALL]);

/// Runs the examples in the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../../paxos/book/plugins/overview.md")]
#[doc = include_str!("../../../../paxos/book/plugins/storage.md")]
pub struct Manual;
