//! A key, and its place in front of a command.
//!
//! ```text
//! keyed = 0x85 0xEF, 0x1B digest of the command u64, 0x1A retention in seconds u32, 0x58 length u8 key, command
//! ```
//!
//! No service can decode this CBOR array, so releases up to 0.2.4 halt at it.

use std::{format, time::Duration, vec, vec::Vec};

use bytes::Bytes;

use crate::{
    cause::{Code, Reason, UnavailableCause},
    service::error::Error,
};

const PREFIX: &[u8] = b"\x85\xef\x1b";
const DEFAULT_RETENTION_SECONDS: u32 = 3_600;

/// Names one command for [`Handle::call_with_key`](crate::service::Handle::call_with_key). All clients of a service share
/// the keys, so use a UUID, or include the client's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    bytes: Bytes,
    retention_seconds: u32,
}

impl IdempotencyKey {
    /// A key that the service retains for an hour after its first use.
    ///
    /// # Errors
    ///
    /// Unless it has 1 to 255 bytes.
    pub fn new(key: impl AsRef<[u8]>) -> Result<Self, Error> {
        match key.as_ref().len() {
            1..=255 => Ok(Self {
                bytes: Bytes::copy_from_slice(key.as_ref()),
                retention_seconds: DEFAULT_RETENTION_SECONDS,
            }),
            length => {
                Err(Error::rejected(format!("an idempotency key must have 1 to 255 bytes, not {length}")))
            }
        }
    }

    /// Retains it for another time, rounded up to seconds.
    #[must_use]
    pub fn retained_for(self, retention: Duration) -> Self {
        Self {
            retention_seconds: retention.as_nanos().div_ceil(1_000_000_000).try_into().unwrap_or(u32::MAX),
            ..self
        }
    }

    pub(crate) fn prepend_to(&self, command: &[u8], digest: u64) -> Bytes {
        let retention = self.retention_seconds.to_be_bytes();
        [
            PREFIX,
            &digest.to_be_bytes(),
            &[0x1a],
            &retention,
            &[0x58, self.bytes.len() as u8],
            &self.bytes,
            command,
        ]
        .concat()
        .into()
    }
}

impl AsRef<[u8]> for IdempotencyKey {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) struct Keyed<'a> {
    pub(super) key: &'a [u8],
    pub(super) digest: u64,
    pub(super) retention_ms: u64,
    pub(crate) command: &'a [u8],
}

impl<'a> Keyed<'a> {
    #[inline]
    pub(crate) fn parse(payload: &'a [u8]) -> Option<Self> {
        let (digest, rest) = payload.strip_prefix(PREFIX)?.split_first_chunk()?;
        let (seconds, rest) = rest.strip_prefix(&[0x1a])?.split_first_chunk()?;
        let (length, rest) = rest.strip_prefix(&[0x58])?.split_first()?;
        let (key, command) = rest.split_at_checked((*length).into())?;
        let retention_ms = u64::from(u32::from_be_bytes(*seconds)) * 1_000;
        Some(Self { key, digest: u64::from_be_bytes(*digest), retention_ms, command })
    }

    /// The command without its key, if it has one.
    #[inline]
    pub(crate) fn strip(payload: &'a [u8]) -> &'a [u8] {
        Self::parse(payload).map_or(payload, |keyed| keyed.command)
    }
}

/// Takes the place of a reply. No CBOR value begins with 0xFF.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    OtherCommand,
    Full,
    ReplyLost,
}

impl Refusal {
    pub(super) fn encode(self) -> Vec<u8> {
        vec![0xff, self as u8]
    }

    pub(crate) fn check(reply: &[u8]) -> Result<(), Error> {
        match reply {
            [0xff, 0] => Err(Error::Rejected(Reason::new(
                Some(Code::KeyReused),
                "its idempotency key has been used for another command",
            ))),
            [0xff, 1] => Err(Error::unavailable(
                UnavailableCause::TooManyKeys,
                "it retains too many idempotency keys; wait until some expire",
            )),
            [0xff, _] => Err(Error::ReplyLost),
            _ => Ok(()),
        }
    }
}
