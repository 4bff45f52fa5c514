//! Results as RESP3 bytes, the form in which they are stored in sessions and returned to the proposer.

use bytes::BytesMut;
use kvstore_resp::{number, write};

use super::error::CommandError;

/// The result of a handler or of one of its steps. The reply itself is written to a buffer.
pub(crate) type Outcome<T = ()> = Result<T, CommandError>;

/// If the command failed, replaces whatever it wrote with the error. `reply` holds one command's reply only.
#[inline]
pub(crate) fn finish_reply(outcome: Outcome, reply: &mut BytesMut) {
    if let Err(error) = outcome {
        reply.clear();
        write::error(reply, &error.to_string());
    }
}

/// Turns null arrays within an array into plain nulls. The first release with cluster version 2 did not
/// distinguish them, and the replies inside transactions and scripts are replicated behavior.
pub(crate) fn normalize_nulls(reply: &mut BytesMut) {
    if reply.first() == Some(&write::GAPS) {
        let gaps = reply.split();
        write::version_3(reply, &gaps);
    }
}

/// What a server needs to know about the result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// A blocking command found nothing, or a transaction was aborted because a watched key had changed.
    Null,
    /// An integer.
    Integer(i64),
    /// An error. Those that a server acts on have their own variant; the rest are
    /// [`Verbatim`](CommandError::Verbatim).
    Error(CommandError),
    /// An array, such as the replies to the commands of a transaction.
    Array(Elements<'a>),
    /// Anything else.
    Other,
}

impl<'a> Reply<'a> {
    /// Decodes the first line of a reply that the state machine wrote.
    pub fn of(bytes: &'a [u8]) -> Self {
        let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else { return Self::Other };
        match &bytes[..end] {
            b"_" | b"*-1" => Self::Null,
            [b':', digits @ ..] => number::integer(digits).map_or(Self::Other, Self::Integer),
            [b'*', ..] => Self::Array(Elements(&bytes[end + 2..])),
            [b'-', text @ ..] => {
                let text = String::from_utf8_lossy(text);
                let known = [
                    CommandError::ClockNotSet,
                    CommandError::NoScript,
                    CommandError::OutOfMemory,
                    CommandError::WrongType,
                ];
                let known = known.into_iter().find(|error| error.to_string() == text);
                Self::Error(known.unwrap_or_else(|| CommandError::Verbatim(text.into_owned())))
            }
            _ => Self::Other,
        }
    }
}

/// An iterator over the encoded elements of an array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Elements<'a>(&'a [u8]);

impl<'a> Iterator for Elements<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off(..kvstore_resp::value::first_bytes(self.0)?)
    }
}
