//! The passwords that a node or a client accepts.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use paxos::NodeId;
use pbkdf2::{pbkdf2_hmac_array, sha2::Sha256};
use tokio::sync::watch;

use crate::lock::locked;

/// Bounds a proof, and the guesses that one connection can try.
pub(super) const MAX_KEYS: usize = 4;
/// A client or a joining node does not know the cluster's id yet, so all clusters share the salt.
const SALT: &[u8] = b"paxos peer port";
/// SCRAM's minimum. Every process pays for it at its start, also in a build without optimizations.
const ROUNDS: u32 = 4096;

/// What a password proves on the peer port. Its `Debug` output is redacted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Key(pub [u8; 32]);

impl Key {
    /// The lack of a password. Everybody has this key, including a caller that gives no proof.
    pub const NONE: Self = Self([0; 32]);

    /// Derives the key with PBKDF2.
    pub fn from_password(password: &str) -> Self {
        Self(pbkdf2_hmac_array::<Sha256, 32>(password.as_bytes(), SALT, ROUNDS))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::NONE { "none" } else { "(a secret)" })
    }
}

/// How a peer's password compares with this node's current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerPassword {
    /// The peer has the same current password.
    Same,
    /// The connection rests on a key that one side has replaced.
    Earlier,
    /// There is no key that both accept, and so no connection.
    Unknown,
}

/// The current key, and the earlier ones that are accepted until every node has it. Clones share their state.
#[derive(Clone, Debug)]
pub struct Keyring(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    current: Key,
    /// The newest first. Never contains `current`.
    earlier: watch::Sender<Vec<Key>>,
    peers: Mutex<BTreeMap<NodeId, PeerPassword>>,
    refused_caller: Mutex<Option<NodeId>>,
}

impl Default for Keyring {
    fn default() -> Self {
        Self::new(Key::NONE, [])
    }
}

/// Settings that hold the passwords of a connection.
pub trait Keyed {
    /// Like `with_password`, while the password changes.
    #[must_use]
    fn with_keyring(self, keyring: Keyring) -> Self;

    /// The passwords that are accepted.
    fn keyring(&self) -> &Keyring;
}

impl Keyring {
    /// Keeps the first three distinct keys of `earlier`.
    pub fn new(current: Key, earlier: impl IntoIterator<Item = Key>) -> Self {
        let mut kept = Vec::new();
        for key in earlier {
            if key != current && !kept.contains(&key) && kept.len() < MAX_KEYS - 1 {
                kept.push(key);
            }
        }
        Self(Arc::new(Inner {
            current,
            earlier: watch::Sender::new(kept),
            peers: Mutex::default(),
            refused_caller: Mutex::default(),
        }))
    }

    /// Accepts only this password.
    pub fn of(password: &str) -> Self {
        Self::new(Key::from_password(password), [])
    }

    /// All accepted keys, the current one first.
    pub fn keys(&self) -> Vec<Key> {
        [self.0.current].into_iter().chain(self.earlier()).collect()
    }

    /// The accepted keys other than the current one.
    pub fn earlier(&self) -> Vec<Key> {
        self.0.earlier.borrow().clone()
    }

    /// Whether a peer is connected that has another current password than this node.
    pub fn has_differing_peer(&self) -> bool {
        locked(&self.0.peers).values().any(|password| *password == PeerPassword::Earlier)
    }

    /// Stops accepting an earlier key, and closes the connections that rest on it.
    pub fn retire(&self, key: Key) {
        self.0.earlier.send_modify(|earlier| earlier.retain(|it| *it != key));
    }

    /// What the present connection to `node` shows, or the last attempt to open one. `None` if it is unreachable.
    pub fn peer(&self, node: NodeId) -> Option<PeerPassword> {
        locked(&self.0.peers).get(&node).copied()
    }

    /// The last caller since the previous call that has dialed this node as its peer, but has proven no key, or
    /// belongs to a cluster with another id.
    pub fn take_refused_caller(&self) -> Option<NodeId> {
        locked(&self.0.refused_caller).take()
    }

    pub(crate) fn set_refused_caller(&self, node: NodeId) {
        *locked(&self.0.refused_caller) = Some(node);
    }

    pub(crate) fn set_peer(&self, node: NodeId, password: Option<PeerPassword>) {
        let mut peers = locked(&self.0.peers);
        match password {
            Some(password) => peers.insert(node, password),
            None => peers.remove(&node),
        };
    }

    pub(crate) fn is_current(&self, key: Key) -> bool {
        key == self.0.current
    }

    pub(crate) fn accepts(&self, key: Key) -> bool {
        self.is_current(key) || self.0.earlier.borrow().contains(&key)
    }

    pub(crate) fn has_password(&self) -> bool {
        self.keys() != [Key::NONE]
    }

    /// Returns once `key` is no longer accepted. Cancel safe.
    pub(crate) async fn retired(&self, key: Key) {
        // This keeps the sender alive, so the wait cannot fail.
        let _ = self
            .0
            .earlier
            .subscribe()
            .wait_for(|earlier| !self.is_current(key) && !earlier.contains(&key))
            .await;
    }
}
