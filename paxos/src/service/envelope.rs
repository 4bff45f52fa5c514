//! The log commands of a [`Machine`](super::Machine).
//!
//! ```text
//! command = 4 time u64, seed u64, session command       little-endian; only from version 1 on
//!         | 3 0x83 0xF1 0x1A version u32 0x1B time u64   big-endian; raises the version
//!         | session command
//! ```
//!
//! Times are milliseconds since the Unix epoch. To a node that runs only [`Sessions`](crate::sessions), the second
//! form is a command without a session, whose payload is a CBOR array that no typed service can decode. Such a
//! node therefore halts there, before it could ignore a command of the first form.

use bytes::Bytes;

const STAMPED: u8 = 4;
const RAISE: &[u8] = b"\x03\x83\xf1\x1a";
const RAISE_TIME: u8 = 0x1b;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Envelope<'a> {
    Stamped { time_ms: u64, seed: u64, command: &'a [u8] },
    Raise { version: u32, time_ms: u64 },
    Plain(&'a [u8]),
}

impl<'a> Envelope<'a> {
    pub(super) fn encode(self) -> Bytes {
        match self {
            Self::Stamped { time_ms, seed, command } => {
                [&[STAMPED][..], &time_ms.to_le_bytes(), &seed.to_le_bytes(), command].concat().into()
            }
            Self::Raise { version, time_ms } => {
                [RAISE, &version.to_be_bytes(), &[RAISE_TIME], &time_ms.to_be_bytes()].concat().into()
            }
            Self::Plain(command) => Bytes::copy_from_slice(command),
        }
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Self {
        let stamped = || {
            let (time, rest) = bytes.strip_prefix(&[STAMPED])?.split_first_chunk()?;
            let (seed, command) = rest.split_first_chunk()?;
            Some(Self::Stamped {
                time_ms: u64::from_le_bytes(*time),
                seed: u64::from_le_bytes(*seed),
                command,
            })
        };
        let raise = || {
            let (version, rest) = bytes.strip_prefix(RAISE)?.split_first_chunk()?;
            let time = rest.strip_prefix(&[RAISE_TIME])?.try_into().ok()?;
            Some(Self::Raise { version: u32::from_be_bytes(*version), time_ms: u64::from_be_bytes(time) })
        };
        stamped().or_else(raise).unwrap_or(Self::Plain(bytes))
    }

    /// What the sessions are given. It is empty for a raise, which they answer as malformed.
    pub(super) const fn session_command(self) -> &'a [u8] {
        match self {
            Self::Stamped { command, .. } | Self::Plain(command) => command,
            Self::Raise { .. } => &[],
        }
    }
}
