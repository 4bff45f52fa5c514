//! Registers implementations of the plug-in traits by name, for the programs that choose among them at run time:
//! `paxos_server::Server` and its test cluster, `kvstore`, and the benchmarks.
//!
//! ```
//! use std::path::Path;
//!
//! use paxos::plugins::{Plugins, StoragePlugin};
//! use paxos::{Storage, StorageError, storage::Owner};
//!
//! fn open(directory: &Path, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
//!     // ...
//! #   unimplemented!()
//! }
//!
//! static MY_LOG: StoragePlugin = StoragePlugin::new("my-log", open).with_max_open_files(1);
//! static PLUGINS: Plugins = Plugins::new(&[&MY_LOG]);
//! ```
//!
//! A [`Node`](crate::Node) needs none of this, because it takes the implementations themselves. The manual's guide
//! begins at `paxos/book/plugins/overview.md`.

use alloc::{boxed::Box, string::String};
use core::{
    any::Any,
    fmt,
    hash::{Hash, Hasher},
    panic::RefUnwindSafe,
    pin::Pin,
    time::Duration,
};
use std::{io, path::Path};

use crate::{
    snapshot::{SnapshotError, SnapshotStore},
    storage::{Owner, Storage, StorageError},
    transport::{Transport, TransportError},
};

/// A kind of plug-in. Besides those of this module, a program may define its own, as `kvstore` does for its
/// value stores.
pub trait Plugin: Any + fmt::Debug + Sync + RefUnwindSafe {}

/// The plug-ins that a program has in addition to the built-in ones. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plugins(&'static [&'static dyn Plugin]);

impl Plugins {
    /// Registers plug-ins of any kinds.
    pub const fn new(plugins: &'static [&'static dyn Plugin]) -> Self {
        Self(plugins)
    }

    /// The plug-ins of the kind `P`, in the order of registration.
    pub fn of<P: Plugin>(self) -> impl Iterator<Item = &'static P> + Clone {
        self.0.iter().filter_map(|plugin| (*plugin as &dyn Any).downcast_ref())
    }
}

/// Returns `name`, which becomes part of flags and file names.
///
/// # Panics
///
/// Unless it consists of lowercase ASCII letters, digits and `-`. In a `static`, that is a compile error.
pub const fn checked_name(name: &'static str) -> &'static str {
    const RULE: &str = "a plug-in's name must consist of lowercase ASCII letters, digits and '-'";
    assert!(!name.is_empty(), "{}", RULE);
    let mut rest = name.as_bytes();
    while let [first, others @ ..] = rest {
        assert!(matches!(*first, b'a'..=b'z' | b'0'..=b'9' | b'-'), "{}", RULE);
        rest = others;
    }
    name
}

/// Opens or creates the store of a node in a directory. May block.
pub type OpenStorage = fn(&Path, Owner) -> Result<Box<dyn Storage>, StorageError>;

/// A [`Storage`] backend and its properties. `--storage` selects it, and two with the same name are equal.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct StoragePlugin {
    /// Its [name](checked_name), which the data directory records.
    pub name: &'static str,
    /// Receives a directory that exists, is locked against other processes, and holds nothing but the store.
    pub open: OpenStorage,
    /// Whether the store outlives its process. If not, a node keeps nothing on disk.
    pub is_durable: bool,
    /// The most files that a store keeps open. A server does not give these descriptors to clients.
    pub max_open_files: u64,
    /// The free disk space that the store in a directory needs in order to write and to trim. `kvstore` rejects
    /// commands that add data before less is left. Called about once per second, and must be fast.
    pub working_bytes: fn(&Path) -> u64,
}

impl StoragePlugin {
    /// A durable backend that needs 64 open files and 64 MiB of working space.
    pub const fn new(name: &'static str, open: OpenStorage) -> Self {
        let name = checked_name(name);
        Self { name, open, is_durable: true, max_open_files: 64, working_bytes: |_| 64 << 20 }
    }

    /// Declares that the store is lost when its process exits. It gets no directory.
    #[must_use]
    pub const fn volatile(self) -> Self {
        Self { is_durable: false, max_open_files: 0, working_bytes: |_| 0, ..self }
    }

    /// Sets [`max_open_files`](Self::max_open_files).
    #[must_use]
    pub const fn with_max_open_files(self, max_open_files: u64) -> Self {
        Self { max_open_files, ..self }
    }

    /// Sets [`working_bytes`](Self::working_bytes).
    #[must_use]
    pub const fn with_working_bytes(self, working_bytes: fn(&Path) -> u64) -> Self {
        Self { working_bytes, ..self }
    }
}

impl Plugin for StoragePlugin {}

impl PartialEq for StoragePlugin {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for StoragePlugin {}

impl Hash for StoragePlugin {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// Opens or creates a store in a directory, which keeps this many snapshots per group. May block.
pub type OpenSnapshots = fn(&Path, usize) -> Result<Box<dyn SnapshotStore>, SnapshotError>;

/// A [`SnapshotStore`] that a server uses instead of [`FileSnapshots`](crate::FileSnapshots). It must provide
/// [`metadata`](SnapshotStore::metadata) and [`checkpoints`](SnapshotStore::checkpoints).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct SnapshotPlugin {
    /// Its [name](checked_name), which the data directory records.
    pub name: &'static str,
    /// Receives a directory like [`StoragePlugin::open`]. An offline backup opens a copy of it, so the store must
    /// keep everything there.
    pub open: OpenSnapshots,
}

impl SnapshotPlugin {
    /// A snapshot store.
    pub const fn new(name: &'static str, open: OpenSnapshots) -> Self {
        Self { name: checked_name(name), open }
    }
}

impl Plugin for SnapshotPlugin {}

/// Binds an address, with the node's introduction; see [`TransportPlugin::bind`].
pub type Bind = fn(&str, String) -> Result<Box<dyn Transport>, TransportError>;

/// Asks an address for its introduction, with a timeout; see [`TransportPlugin::who_is_at`].
pub type WhoIsAt = fn(String, Duration) -> Pin<Box<dyn Future<Output = io::Result<Option<String>>> + Send>>;

/// A [`Transport`] that a server uses instead of TCP, and the means by which a new node finds its cluster.
///
/// Addresses have the form `host:port`. A transport with other kinds of endpoints maps them to those.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct TransportPlugin {
    /// Its [name](checked_name), for messages and benchmarks.
    pub name: &'static str,
    /// Binds an address, or fails if it is in use. From [`Transport::start`] on, and no sooner, the transport
    /// returns the *introduction*, an opaque text of a few kilobytes, to anyone who asks, even from another
    /// cluster. It also delivers the frames of nodes of its cluster that are not among its peers. Called inside a
    /// tokio runtime. Closing or dropping the transport releases the address. Port 0 is for a process that only
    /// sends, and is never in use.
    pub bind: Bind,
    /// Returns the introduction of the transport at an address, `None` if the address is bound but there is no
    /// answer within the timeout, or an error if it is unbound or unreachable. A node with an empty disk waits
    /// after `None`, because the other may be loading the cluster's data.
    pub who_is_at: WhoIsAt,
    /// Whether it keeps other machines out by itself; see [`with_own_security`](Self::with_own_security).
    pub has_own_security: bool,
}

impl TransportPlugin {
    /// A transport.
    pub const fn new(name: &'static str, bind: Bind, who_is_at: WhoIsAt) -> Self {
        Self { name: checked_name(name), bind, who_is_at, has_own_security: false }
    }

    /// Declares that the transport authenticates its peers, or that no other machine can reach it. The node's password does not
    /// protect a plug-in, so a server otherwise starts only on a loopback address, or with `--allow-unauthenticated-access`.
    #[must_use]
    pub const fn with_own_security(self) -> Self {
        Self { has_own_security: true, ..self }
    }
}

impl Plugin for TransportPlugin {}

#[cfg(test)]
mod tests {
    use std::{panic::catch_unwind, vec::Vec};

    use super::*;

    static FIRST: StoragePlugin = StoragePlugin::new("first", |_, _| unreachable!());
    static SECOND: StoragePlugin = StoragePlugin::new("second-2", |_, _| unreachable!());
    static SNAPSHOTS: SnapshotPlugin = SnapshotPlugin::new("first", |_, _| unreachable!());

    #[test]
    fn plugins_are_listed_by_kind_in_the_order_of_registration() {
        static PLUGINS: Plugins = Plugins::new(&[&SECOND, &SNAPSHOTS, &FIRST]);
        assert_eq!(PLUGINS.of::<StoragePlugin>().collect::<Vec<_>>(), [&SECOND, &FIRST]);
        assert_eq!(PLUGINS.of::<SnapshotPlugin>().count(), 1);
        assert_eq!(PLUGINS.of::<TransportPlugin>().count(), 0);
    }

    #[test]
    fn a_name_that_is_unsafe_in_a_path_or_a_flag_is_rejected() {
        for name in ["", "../log", "My", "a b", "a,b"] {
            assert!(catch_unwind(|| checked_name(name)).is_err(), "{name}");
        }
    }
}
