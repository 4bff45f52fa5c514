//! The messages between a client and a node.
//!
//! ```text
//! client: MAGIC, version u8, uses TLS u8
//! node:   "PxOk", or a refusal as in the peer handshake
//!         (TLS handshake, if requested)
//! client: Hello
//! node:   Result<Welcome, String>
//! client: Request...
//! node:   Response...
//! ```
//!
//! The plaintext preamble lets the node choose the clients' CAs before the TLS handshake. Everything from
//! `Hello` on is [framed](super::framing) CBOR. Responses may arrive in any order. Receivers ignore unknown
//! fields; a new variant needs a new [`VERSION`].

use std::time::Duration;

use paxos::{ClusterId, GroupId, NodeId, ProposeError, Read, ReadError, Slot};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Opens a client connection. A peer handshake and a TLS handshake each start with a different byte, so
/// peeking at one byte identifies a client.
pub(super) const MAGIC: [u8; 4] = *b"\xC1PxC";
pub(super) const VERSION: u8 = 1;

/// Each side sends a message at least this often, so that silence means failure.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Upper bound on a message without its payload. The largest is a [`View`] of a full membership.
pub(super) const MAX_OVERHEAD_BYTES: usize = 1024 + paxos::MAX_MEMBERS * (paxos::MAX_ADDRESS_BYTES + 16);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) cluster: ClusterId,
    pub(super) group: GroupId,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) max_request_bytes: usize,
    pub(super) max_response_bytes: usize,
    pub(super) max_requests_in_flight: usize,
    pub(super) view: View,
    /// The real id, which differs from that in [`Hello`] if the client used an alias. Release 0.2.1 omits it.
    #[serde(default)]
    pub(super) cluster: Option<ClusterId>,
}

/// What `node` knows about the group. Sent whenever it changes, and as the node's heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct View {
    pub(super) node: NodeId,
    pub(super) leader: Option<NodeId>,
    /// The version of the membership.
    pub(super) version: u64,
    pub(super) members: Vec<(NodeId, String)>,
}

impl View {
    pub(super) fn address_of(&self, node: NodeId) -> Option<&str> {
        self.members.iter().find(|(member, _)| *member == node).map(|(_, address)| address.as_str())
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Heartbeat,
    Execute { id: u64, operation: Operation, payload: ByteBuf },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    Propose { timeout: Duration },
    LinearizableRead,
    LeaseRead,
    StaleRead { at_least: Slot },
}

impl From<Read> for Operation {
    fn from(read: Read) -> Self {
        match read {
            Read::Lease => Self::LeaseRead,
            Read::Stale { at_least } => Self::StaleRead { at_least },
            // A linearizable read is the strongest, so it satisfies any consistency level that is added
            // later.
            _ => Self::LinearizableRead,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    View(View),
    Done { id: u64, result: Result<ByteBuf, Failure> },
}

/// The wire form of [`ProposeError`] and [`ReadError`], which may gain variants that a client does not know.
///
/// Every variant except `Unknown` guarantees that a command was not executed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Failure {
    NotLeader {
        leader: Option<NodeId>,
    },
    Overloaded {
        retry_after: Duration,
    },
    TooLarge {
        bytes: usize,
        max: usize,
    },
    Expired,
    Leaving,
    Stopped(String),
    /// The command is invalid, or the query failed.
    Rejected(String),
    /// The request was never sent. Only the client produces this.
    Unreachable(String),
    Unknown,
}

impl Failure {
    /// Whether the same request may succeed on another node.
    pub(super) const fn calls_for_failover(&self) -> bool {
        !matches!(self, Self::Overloaded { .. } | Self::TooLarge { .. } | Self::Rejected(_))
    }
}

/// Implements `From<$from> for $to`: the variants that all three error types share, then the given arms.
macro_rules! convert {
    ($from:ident => $to:ident { $($arms:tt)* }) => {
        impl From<$from> for $to {
            fn from(error: $from) -> Self {
                match error {
                    $from::NotLeader { leader } => Self::NotLeader { leader },
                    $from::Overloaded { retry_after } => Self::Overloaded { retry_after },
                    $from::Expired => Self::Expired,
                    $from::Stopped(why) => Self::Stopped(why),
                    $($arms)*
                }
            }
        }
    };
}

convert!(ProposeError => Failure {
    ProposeError::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
    ProposeError::Leaving => Self::Leaving,
    ProposeError::Invalid(why) => Self::Rejected(why),
    other if other.is_definite() => Self::Stopped(other.to_string()),
    _ => Self::Unknown,
});

convert!(Failure => ProposeError {
    Failure::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
    Failure::Leaving => Self::Leaving,
    Failure::Rejected(why) => Self::Invalid(why),
    Failure::Unreachable(why) => Self::Unreachable(why),
    Failure::Unknown => Self::Unknown,
});

convert!(ReadError => Failure {
    ReadError::Left => Self::Leaving,
    ReadError::Failed(why) => Self::Rejected(why),
    other => Self::Stopped(other.to_string()),
});

convert!(Failure => ReadError {
    Failure::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
    Failure::Leaving => Self::Left,
    Failure::Rejected(why) => Self::Failed(why),
    Failure::Unreachable(why) => Self::Unreachable(why),
    Failure::Unknown => Self::Unreachable("the connection broke before the answer arrived".into()),
});

/// Decodes `bytes` as each kind of message, and panics unless whatever decodes round-trips.
#[cfg(fuzzing)]
pub fn fuzz(bytes: &[u8]) {
    fn round_trip<T: Serialize + serde::de::DeserializeOwned + std::fmt::Debug>(bytes: &[u8]) {
        let Ok(message) = ciborium::from_reader::<T, _>(bytes) else { return };
        let mut encoded = Vec::new();
        ciborium::into_writer(&message, &mut encoded).expect("a vector accepts any write");
        let again: T = ciborium::from_reader(&encoded[..]).expect("a message can be read back");
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
    }
    round_trip::<Hello>(bytes);
    round_trip::<Result<Welcome, String>>(bytes);
    round_trip::<Request>(bytes);
    round_trip::<Response>(bytes);
}
