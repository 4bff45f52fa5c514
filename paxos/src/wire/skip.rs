//! The frames in which replicas agree to skip a command.
//!
//! ```text
//! skip = kind 254, group u32, length u32, a `SkipMessage` in CBOR, the group's identity u64
//! ```
//!
//! The prefix carries `NO_GROUP`. The identity is missing if the sender has none yet.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    peer_message::NO_GROUP,
    writer::FrameWriter,
};
use crate::{
    recovery::poison::Skip,
    types::{GroupId, GroupIdentity, Identity},
};

pub(super) const KIND: u8 = 254;

/// Asks a voter whether a command may be skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) skip: Skip,
    /// A voter that confirms also promises durably not to apply the command.
    pub(crate) is_binding: bool,
    /// A voter confirms even if an earlier incarnation applied the command.
    pub(crate) is_forced: bool,
}

/// A voter's answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Vote {
    Confirmed,
    /// The command is part of the voter's state.
    Applied,
    /// The voter applied the command before its last restart, but has not reached it since.
    AppliedEarlier,
    /// The voter is executing the command's run, which may still succeed.
    Applying,
    /// The voter cannot store the promise, for this reason.
    Unable(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SkipMessage {
    Request(Request),
    Vote(Request, Vote),
    /// All decisions that the sender has stored. Unless this is a reply, the receiver answers with its own.
    Decided {
        skips: BTreeSet<Skip>,
        is_reply: bool,
    },
}

/// The contents of a frame of this kind.
pub(crate) struct SkipFrame {
    pub(crate) group: GroupId,
    pub(crate) identity: Option<GroupIdentity>,
    pub(crate) message: SkipMessage,
}

impl Field for SkipFrame {
    fn size_hint(&self) -> usize {
        256
    }

    fn put(&self, to: &mut FrameWriter) {
        let mut message = Vec::new();
        ciborium::into_writer(&self.message, &mut message).expect("plain fields can be encoded into memory");
        message.extend(self.identity.iter().flat_map(|identity| identity.0.to_le_bytes()));
        ((KIND, self.group), Bytes::from(message)).put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        from.message = "Skip";
        let ((_kind, group), message) = <((u8, GroupId), Bytes)>::take(from)?;
        let mut rest = &message[..];
        let Ok(message) = ciborium::from_reader(&mut rest) else { return from.refuse("invalid CBOR") };
        let identity = rest.first_chunk().map(|bytes| GroupIdentity(u64::from_le_bytes(*bytes)));
        Some(Self { group, identity, message })
    }
}

impl Outgoing {
    pub(crate) fn encode_skip(sender: Identity, frame: SkipFrame) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        let prefix = Prefix { cluster, from, storage, group: NO_GROUP };
        Self::of(&(prefix, frame), Lane::Control)
    }
}
