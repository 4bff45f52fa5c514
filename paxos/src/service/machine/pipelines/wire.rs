//! A pipeline's commands and queries, and their results.
//!
//! ```text
//! command = 0x86 0xED, 0x1B pipeline u64, 0x1B name u64, 0x1B number u64, kind u8, the service's command or null
//! reply   = 0xFF, verdict u8, position, the service's reply if it was executed
//! queries = 0xFF 'Q', (length varint, query)...
//! answers = 0xFF 'Q' mark, (length varint, answer)...                         to at least the first query
//! ```
//!
//! No service can decode the command's CBOR array, so release 0.2.6 halts at it.

use std::{iter, vec::Vec};

use bytes::{BufMut, Bytes};

use crate::{
    service::machine::position::{Mark, Position},
    state_machine::QueryError,
    varint,
};

const PREFIX: &[u8] = b"\x86\xed\x1b";
/// Precedes a `u64` in CBOR.
const WORD: u8 = 0x1b;
const HEADER_BYTES: usize = 30;
const NULL: &[u8] = b"\xf6";
pub(crate) const QUERIES: &[u8] = b"\xffQ";
/// Only the first answer of a batch may exceed this.
const MAX_ANSWER_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A call whose predecessor is known to have been executed.
    First,
    /// A call that is executed only after the one with the previous number.
    Next,
    /// Takes the name from any other pipeline.
    Open,
    /// Releases the name.
    Close,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) pipeline: u64,
    /// The hash of its name, or 0.
    pub(crate) name: u64,
    /// No two attempts of a pipeline have the same.
    pub(crate) number: u64,
    pub(crate) kind: Kind,
}

impl Header {
    /// `command` is empty unless this is a call.
    pub(crate) fn encode(self, command: &[u8]) -> Bytes {
        let command = if command.is_empty() { NULL } else { command };
        let mut bytes = Vec::with_capacity(HEADER_BYTES + command.len());
        bytes.put_slice(PREFIX);
        bytes.put_u64(self.pipeline);
        for word in [self.name, self.number] {
            bytes.put_u8(WORD);
            bytes.put_u64(word);
        }
        bytes.put_u8(self.kind as u8);
        bytes.put_slice(command);
        bytes.into()
    }

    /// Also returns the service's command, which is empty unless this is a call.
    #[inline]
    pub(crate) fn split(payload: &[u8]) -> Option<(Self, &[u8])> {
        let (pipeline, rest) = payload.strip_prefix(PREFIX)?.split_first_chunk()?;
        let (name, rest) = rest.strip_prefix(&[WORD])?.split_first_chunk()?;
        let (number, rest) = rest.strip_prefix(&[WORD])?.split_first_chunk()?;
        let (kind, command) = match rest.split_first()? {
            (0, command) => (Kind::First, command),
            (1, command) => (Kind::Next, command),
            (2, NULL) => (Kind::Open, &[][..]),
            (3, NULL) => (Kind::Close, &[][..]),
            _ => return None,
        };
        let [pipeline, name, number] = [*pipeline, *name, *number].map(u64::from_be_bytes);
        Some((Self { pipeline, name, number, kind }, command))
    }

    pub(crate) const fn is_call(self) -> bool {
        matches!(self.kind, Kind::First | Kind::Next)
    }
}

/// What the replicas have done with a pipeline's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Verdict {
    Executed = b'P',
    /// Its predecessor has not been executed, or the table has forgotten that.
    OutOfOrder = b'O',
    /// The pipeline no longer has its name.
    Fenced = b'X',
}

impl Verdict {
    /// What precedes the service's reply.
    pub(crate) fn encode(self, position: Position) -> [u8; 2 + Position::BYTES] {
        let mut bytes = [0xff; _];
        let mut free = &mut bytes[1..];
        free.put_u8(self as u8);
        position.put(&mut free);
        bytes
    }

    /// Also returns the service's reply.
    pub(crate) fn split(reply: &Bytes) -> Option<(Self, Position, Bytes)> {
        let (tag, mut rest) = reply.strip_prefix(&[0xff])?.split_first()?;
        let verdict =
            [Self::Executed, Self::OutOfOrder, Self::Fenced].into_iter().find(|it| *it as u8 == *tag)?;
        Some((verdict, Position::take(&mut rest)?, reply.slice(2 + Position::BYTES..)))
    }
}

fn put_part(to: &mut Vec<u8>, part: &[u8]) {
    varint::put(to, part.len() as u64);
    to.put_slice(part);
}

/// The queries or the answers of a batch, up to the first that is malformed.
#[inline]
pub(crate) fn parts(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let length = varint::take(&mut bytes)?.try_into().ok()?;
        bytes.split_off(..length)
    })
}

pub(crate) fn encode_queries<'a>(queries: impl Iterator<Item = &'a [u8]>) -> Bytes {
    let mut bytes = Vec::from(QUERIES);
    queries.for_each(|query| put_part(&mut bytes, query));
    bytes.into()
}

/// Answers the first queries from the state at `mark`. One that fails is reported once it is the first.
pub(crate) fn answer_queries(
    queries: &[u8],
    mark: Mark,
    ask: impl Fn(&[u8]) -> Result<Bytes, QueryError>,
) -> Result<Bytes, QueryError> {
    let mut bytes = Vec::from(QUERIES);
    mark.put(&mut bytes);
    for (index, query) in parts(queries).enumerate() {
        match ask(query) {
            Ok(answer) if index == 0 || bytes.len() + answer.len() <= MAX_ANSWER_BYTES => {
                put_part(&mut bytes, &answer);
            }
            Err(error) if index == 0 => return Err(error),
            _ => break,
        }
    }
    Ok(bytes.into())
}

pub(crate) fn split_answers(answers: &Bytes) -> Option<(Position, impl Iterator<Item = Bytes>)> {
    let mut rest = answers.strip_prefix(QUERIES)?;
    let position = Position::new(Mark::take(&mut rest)?, 0);
    Some((position, parts(rest).map(|answer| answers.slice_ref(answer))))
}
