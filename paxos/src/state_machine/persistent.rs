//! The `Persistent` trait: state machines that keep their state in a database of their own.

use alloc::boxed::Box;
use std::io::{self, Read};

use super::{concurrent::SnapshotSource, error::MachineError, interpreter::Interpreter};
use crate::types::{ClusterId, GroupId, Identity, NodeId, Slot, StorageId};

/// A state machine whose state is in a database; see
/// [`StateMachine::persistent`](crate::StateMachine::persistent).
///
/// The log of such a machine is trimmed up to its *checkpoints*, which sync the database but do not copy it.
/// A full [snapshot](crate::StateMachine::snapshot) is taken only when a peer needs one, and is deleted
/// afterwards. A restart reopens the database in place.
///
/// # Contract
///
/// - The state and [`applied`](crate::StateMachine::applied) are committed atomically.
/// - Commits need not be synced: a crash may lose any suffix of those after the last checkpoint.
/// - [`restore`](crate::StateMachine::restore) may go to any slot, including an earlier one. A crash during
///   it leaves the old state, the new state or an empty database.
pub trait Persistent {
    /// The value last given to [`set_provenance`](Self::set_provenance); `None` for a new, empty database.
    /// A database with data that no group has written returns [`Provenance::IMPORTED`].
    fn provenance(&mut self) -> Option<Provenance>;

    /// Stores the provenance in the database. On return it is durable, and so is everything that was applied
    /// or restored before. Called at start and after each `restore`, on a thread that may block. It must not
    /// affect the [digest](crate::StateMachine::digest).
    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError>;

    /// Starts a checkpoint at [`applied`](crate::StateMachine::applied); must not block.
    ///
    /// The source runs on another thread while `apply` continues. It must make everything up to that slot
    /// durable, and write the part of the state that is not in the database, which is usually nothing.
    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError>;

    /// The number of bytes that every checkpoint writes to the database even if little has changed, such as
    /// an index that is rewritten each time. The node takes large checkpoints less often, as it does large
    /// snapshots. Called before each [`checkpoint`](Self::checkpoint); must not block.
    fn checkpoint_bytes(&mut self) -> u64 {
        0
    }

    /// Called at start, before any `apply`, with the bytes of the checkpoint taken at `upto`, if there is
    /// one.
    ///
    /// A database that is behind `upto` is not an error: the machine stays where it is, and the node brings
    /// it up to date from the log or from a peer.
    fn reopen(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let _ = (upto, from);
        Ok(())
    }

    /// A check that the database's files are still in place; must not block. Writes to a deleted file succeed, so
    /// without one the loss shows only at the next start, when the log has been trimmed.
    ///
    /// The node runs it about once per minute, and at the end of each checkpoint. An error raises an alarm, and fails
    /// the checkpoint. A wrapper that implements this trait should pass on the inner machine's.
    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        None
    }

    /// The library on whose version the results depend. Only the SQLite machine of `paxos-backends` has one, and a
    /// wrapper passes it on if it leaves commands unchanged. If there is one at the start, this is called after every
    /// run, and the node proposes commands of its own when the version changes.
    fn interpreter(&mut self) -> Option<Interpreter> {
        None
    }
}

/// The result of [`Persistent::file_check`]; a closure will do. It runs on a thread that may block, at the same time as any
/// method of the machine. It must follow a `restore` to the new files, and must not keep the database open.
pub trait FileCheck: Send + Sync {
    /// Whether the files are in place. The error names the file.
    fn check(&self) -> io::Result<()>;

    /// Begins a pass of the node's scrub over the database. The machine reports damage in its
    /// [`health`](crate::StateMachine::health).
    fn scrub(&self) -> Scrub {
        Box::new(core::iter::empty())
    }

    /// Whether the database has had to compute its checksums again since the last call, so that they may cover damage.
    /// The node then withholds the state until a peer has the same contents. Must be cheap, and must not block.
    ///
    /// The first call after a start also returns `true` if [`note_verified`](Self::note_verified) is still missing.
    fn take_lost_checksums(&self) -> bool {
        false
    }

    /// The contents are right, as far as the losses that have been taken are concerned.
    fn note_verified(&self) {}
}

/// Each step verifies a small part of a database, and returns the bytes that it has read. The node pauses accordingly.
pub type Scrub = Box<dyn Iterator<Item = u64> + Send>;

impl<F: Fn() -> io::Result<()> + Send + Sync> FileCheck for F {
    fn check(&self) -> io::Result<()> {
        self()
    }
}

/// Identifies the log from which a database was written: cluster, group, node and disk.
///
/// A slot number means nothing in another log, so a node relies only on a database that carries the
/// provenance of its own log. The machine stores it as [opaque bytes](Self::to_bytes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Provenance {
    pub(crate) identity: Identity,
    pub(crate) group: GroupId,
}

impl Provenance {
    /// Marks data from outside any group: the database of a service that was not replicated, or a backup.
    /// Only [`Node::bootstrap_group`](crate::Node::bootstrap_group) accepts it.
    pub const IMPORTED: Self = Self {
        identity: Identity { cluster: ClusterId(u64::MAX), node: NodeId(u64::MAX), storage: NO_LOG },
        group: GroupId(u32::MAX),
    };

    /// The length of [`to_bytes`](Self::to_bytes).
    pub const BYTES: usize = 32;

    /// The provenance of the log that the store `identity` holds for `group`.
    pub const fn new(identity: Identity, group: GroupId) -> Self {
        Self { identity, group }
    }

    /// The form in which a database stores it.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let Identity { cluster, node, storage } = self.identity;
        let mut bytes = [0; Self::BYTES];
        let words = [cluster.0, self.group.0.into(), node.0, storage.0];
        bytes.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        bytes
    }

    /// Reads what [`to_bytes`](Self::to_bytes) returned; `None` for anything else.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[cluster, group, node, storage], []) = bytes.as_chunks() else {
            return None;
        };
        let [cluster, group, node, storage] = [cluster, group, node, storage].map(u64::from_le_bytes);
        let identity =
            Identity { cluster: ClusterId(cluster), node: NodeId(node), storage: StorageId(storage) };
        Some(Self { identity, group: GroupId(group.try_into().ok()?) })
    }

    pub(crate) fn is_same_group(self, other: Self) -> bool {
        (self.identity.cluster, self.group) == (other.identity.cluster, other.group)
    }

    /// A provenance with the same cluster, group and node that matches none of the node's logs.
    pub(crate) const fn detached(mut self) -> Self {
        self.identity.storage = NO_LOG;
        self
    }

    /// The provenance of a state made of two databases: it is trusted no more than either of them.
    #[cfg(feature = "runtime")]
    pub(crate) fn combine(self, other: Self) -> Self {
        if self == other {
            self
        } else if self.is_same_group(other) {
            self.detached()
        } else {
            Self::IMPORTED
        }
    }
}

const NO_LOG: StorageId = StorageId(u64::MAX);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable_and_other_lengths_are_rejected() {
        let identity = Identity { cluster: ClusterId(1), node: NodeId(3), storage: StorageId(4) };
        let provenance = Provenance::new(identity, GroupId(2));
        let bytes = provenance.to_bytes();
        assert_eq!(bytes, [1_u64, 2, 3, 4].map(u64::to_le_bytes).as_flattened());
        assert_eq!(Provenance::from_bytes(&bytes), Some(provenance));
        assert_eq!(Provenance::from_bytes(&Provenance::IMPORTED.to_bytes()), Some(Provenance::IMPORTED));
        for length in [0, 24, 31, 33, 40] {
            assert_eq!(Provenance::from_bytes(&[0; 40][..length]), None);
        }
    }
}
