//! A follower's vote for its own read. See `paxos/book/internals/protocol.md#reads`.

use alloc::{vec, vec::Vec};

use bytes::{Buf, Bytes};

use crate::core::{extension::Extension, message::Message};
use crate::types::{Ballot, NodeId};

/// States that the sender had promised no ballot above `ballot` after the reads of `request` began. That is
/// what a heartbeat reply would state, so the leader counts it as one.
///
/// It precedes the `ReadIndex` instead of replacing it, because releases before 0.2.2 ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Endorsement {
    pub(crate) ballot: Ballot,
    /// The id of the `ReadIndex` that follows.
    pub(crate) request: u64,
}

impl Endorsement {
    pub(crate) fn message(self) -> Message {
        let fields = [self.ballot.round, self.ballot.node.0, self.request].map(u64::to_le_bytes);
        Extension::Endorsement.message(vec![Vec::from(fields.as_flattened()).into()])
    }

    pub(crate) fn decode(payload: &[Bytes]) -> Option<Self> {
        let mut bytes = &payload.first()?[..];
        let mut field = || bytes.try_get_u64_le().ok();
        Some(Self { ballot: Ballot { round: field()?, node: NodeId(field()?) }, request: field()? })
    }
}
