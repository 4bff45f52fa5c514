//! The encoding of log entries and queries.
//!
//! | Format | Bytes | Notes |
//! |---|---|---|
//! | 1 | `1 opcode (length operand)*` | the opcode is one byte |
//! | 2 | `2 flags time? database? client? subscribers? opcode (length operand)*` | unknown to the first release |
//!
//! Lengths, and the opcode in format 2, are LEB128 varints. `time` and `client` are 64-bit little-endian.
//! `subscribers` (cluster version 9) is a length and [`Subscribers`](super::subscribers::Subscribers).
//! Command names and RESP framing never enter the log.

use std::cell::RefCell;

use bytes::{BufMut, BytesMut};

use paxos::internal::varint::{put as put_varint, take as take_varint};

/// Identifies an operation. The opcodes of the first release fit in one byte; all later ones are larger.
pub type Opcode = u32;

/// The first byte of a command with a one-byte opcode and an empty [`Header`].
pub const FORMAT: u8 = 1;

/// The first byte of any other command.
pub const FORMAT_WITH_HEADER: u8 = 2;

/// The highest format number that will ever be assigned. A first byte of 0 or above this is malformed.
pub const LAST_FORMAT: u8 = 15;

const HAS_TIME: u8 = 1;

const HAS_DATABASE: u8 = 1 << 1;

const HAS_CLIENT: u8 = 1 << 2;

const HAS_SUBSCRIBERS: u8 = 1 << 3;

/// The context in which a command runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The current time in Unix milliseconds, for operations that need it.
    pub time: Option<u64>,
    /// The selected database.
    pub database: u8,
    /// Identifies a client that does not want invalidation messages for its own writes (`NOLOOP`). A query
    /// can have [`NO_TOUCH`] instead.
    pub client: Option<u64>,
}

/// As the [client](Header::client) of a query: it does not count as an access to its keys
/// (`CLIENT NO-TOUCH`).
pub const NO_TOUCH: u64 = 0;

/// Whether the bytes use a format that only a newer release knows.
pub fn is_newer(bytes: &[u8]) -> bool {
    match bytes {
        [FORMAT_WITH_HEADER, header, ..] => {
            header & !(HAS_TIME | HAS_DATABASE | HAS_CLIENT | HAS_SUBSCRIBERS) != 0
        }
        [format, ..] => (FORMAT_WITH_HEADER + 1..=LAST_FORMAT).contains(format),
        [] => false,
    }
}

/// Small commands share allocations of this size.
const CHUNK_BYTES: usize = 32 << 10;

/// A command larger than this gets its own allocation.
const MAX_SHARED_COMMAND_BYTES: usize = CHUNK_BYTES / 8;

thread_local! {
    /// The buffer for the next commands. All connections of a thread share it, so it stays in the CPU cache.
    static BUFFER: RefCell<BytesMut> = RefCell::default();
}

/// Encodes a command after `front_bytes` zeros, which the caller can fill in.
pub fn encoded<'a>(
    front_bytes: usize,
    code: impl Into<Opcode>,
    args: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
) -> BytesMut {
    encoded_with(Header::default(), front_bytes, code, args)
}

/// Like [`encoded`], with a header.
pub fn encoded_with<'a>(
    header: Header,
    front_bytes: usize,
    code: impl Into<Opcode>,
    args: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
) -> BytesMut {
    let args = args.into_iter();
    let args_bytes: usize = args.clone().map(|arg| arg.len() + MAX_LENGTH_BYTES).sum();
    let max_bytes = front_bytes + MAX_HEADER_BYTES + args_bytes;
    let write = |buffer: &mut BytesMut| {
        buffer.put_bytes(0, front_bytes);
        encode_with(header, buffer, code, args);
        buffer.split()
    };
    if max_bytes > MAX_SHARED_COMMAND_BYTES {
        return write(&mut BytesMut::with_capacity(max_bytes));
    }
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.capacity() < max_bytes {
            buffer.reserve(CHUNK_BYTES);
        }
        write(buffer)
    })
}

/// The maximum size of an encoded length.
const MAX_LENGTH_BYTES: usize = 10;

/// The maximum size of the format byte, the header and the opcode.
const MAX_HEADER_BYTES: usize = 2 + 8 + 1 + 8 + 5;

/// Appends an encoded command to `out`.
pub fn encode<'a>(out: &mut BytesMut, code: impl Into<Opcode>, args: impl IntoIterator<Item = &'a [u8]>) {
    encode_with(Header::default(), out, code, args);
}

/// Like [`encode`], with a header.
pub fn encode_with<'a>(
    header: Header,
    out: &mut BytesMut,
    code: impl Into<Opcode>,
    args: impl IntoIterator<Item = &'a [u8]>,
) {
    let code = code.into();
    match u8::try_from(code) {
        Ok(code) if header == Header::default() => out.put_slice(&[FORMAT, code]),
        _ => put_header(out, header, &[], code),
    }
    for arg in args {
        out.reserve(arg.len() + MAX_LENGTH_BYTES);
        put_varint(out, arg.len() as u64);
        out.put_slice(arg);
    }
}

/// Appends all that precedes the operands in format 2.
#[inline]
fn put_header(out: &mut BytesMut, header: Header, subscribers: &[u8], code: Opcode) {
    let has_time = if header.time.is_some() { HAS_TIME } else { 0 };
    let has_database = if header.database > 0 { HAS_DATABASE } else { 0 };
    let has_client = if header.client.is_some() { HAS_CLIENT } else { 0 };
    let has_subscribers = if subscribers.is_empty() { 0 } else { HAS_SUBSCRIBERS };
    out.put_slice(&[FORMAT_WITH_HEADER, has_time | has_database | has_client | has_subscribers]);
    if let Some(time) = header.time {
        out.put_u64_le(time);
    }
    if header.database > 0 {
        out.put_u8(header.database);
    }
    if let Some(client) = header.client {
        out.put_u64_le(client);
    }
    if !subscribers.is_empty() {
        put_operand(out, subscribers);
    }
    put_varint(out, code.into());
}

pub(super) fn put_operand(out: &mut impl BufMut, operand: &[u8]) {
    put_varint(out, operand.len() as u64);
    out.put_slice(operand);
}

/// The bytes are not a command that this release knows: they are corrupt, or a newer release wrote them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed command")]
pub struct Malformed;

/// Splits a command into its header, its opcode and its encoded operands.
fn parts(bytes: &[u8]) -> Option<(Header, Opcode, &[u8])> {
    match bytes {
        [FORMAT, code, rest @ ..] => Some((Header::default(), Opcode::from(*code), rest)),
        [FORMAT_WITH_HEADER, flags, rest @ ..] if !is_newer(bytes) => {
            let mut rest = rest;
            let mut header = Header::default();
            let number = |rest: &mut &[u8]| {
                let (number, after) = rest.split_first_chunk()?;
                *rest = after;
                Some(u64::from_le_bytes(*number))
            };
            if flags & HAS_TIME != 0 {
                header.time = Some(number(&mut rest)?);
            }
            if flags & HAS_DATABASE != 0 {
                (header.database, rest) = rest.split_first().map(|(database, after)| (*database, after))?;
            }
            if flags & HAS_CLIENT != 0 {
                header.client = Some(number(&mut rest)?);
            }
            if flags & HAS_SUBSCRIBERS != 0 {
                rest = skip_operand(rest)?;
            }
            let code = Opcode::try_from(take_varint(&mut rest)?).ok()?;
            Some((header, code, rest))
        }
        _ => None,
    }
}

#[cold]
fn skip_operand(bytes: &[u8]) -> Option<&[u8]> {
    let mut operands = Operands::of(bytes);
    operands.next().map(|_| operands.rest)
}

/// The encoded subscriber counts of a command. Empty if it has none.
pub(crate) fn subscribers(command: &[u8]) -> &[u8] {
    match command {
        [FORMAT_WITH_HEADER, flags, rest @ ..] if flags & HAS_SUBSCRIBERS != 0 => {
            let fields = [(HAS_TIME, 8), (HAS_DATABASE, 1), (HAS_CLIENT, 8)];
            let start = fields.iter().filter(|(flag, _)| flags & flag != 0).map(|(_, bytes)| bytes).sum();
            rest.get(start..).and_then(|rest| Operands::of(rest).next()).unwrap_or_default()
        }
        _ => &[],
    }
}

/// The header of a command, or an empty one if the command is malformed.
pub fn header(bytes: &[u8]) -> Header {
    parts(bytes).map_or_default(|(header, ..)| header)
}

/// Overwrites the timestamp of a command. Returns false if it has none.
pub fn replace_time(command: &mut [u8], time: u64) -> bool {
    match command {
        [FORMAT_WITH_HEADER, flags, rest @ ..] if *flags & HAS_TIME != 0 => {
            rest.first_chunk_mut().map(|old| *old = time.to_le_bytes()).is_some()
        }
        _ => false,
    }
}

/// A copy of a command with this timestamp, after `front_bytes` zeros. `None` if it is malformed.
pub fn with_time(command: &[u8], front_bytes: usize, time: u64) -> Option<BytesMut> {
    with_header(command, front_bytes, Header { time: Some(time), ..header(command) })
}

/// Like [`with_time`], for the whole header.
pub fn with_header(command: &[u8], front_bytes: usize, header: Header) -> Option<BytesMut> {
    rewritten(command, front_bytes, header, subscribers(command))
}

/// Like [`with_time`], for the subscriber counts that `PUBLISH` reports to the command's scripts. A node without
/// cluster version 9 halts at the result.
pub fn with_subscribers(command: &[u8], front_bytes: usize, subscribers: &[u8]) -> Option<BytesMut> {
    rewritten(command, front_bytes, header(command), subscribers)
}

fn rewritten(command: &[u8], front_bytes: usize, header: Header, subscribers: &[u8]) -> Option<BytesMut> {
    let (_, code, operands) = decode_with_header(command).ok()?;
    if subscribers.is_empty() {
        return Some(encoded_with(header, front_bytes, code, operands));
    }
    let header_bytes = MAX_HEADER_BYTES + MAX_LENGTH_BYTES + subscribers.len();
    let mut out = BytesMut::with_capacity(front_bytes + header_bytes + operands.rest.len());
    out.put_bytes(0, front_bytes);
    put_header(&mut out, header, subscribers, code);
    out.put_slice(operands.rest);
    Some(out)
}

/// The opcode and the operands of a command. Fails if an operand is truncated.
pub fn decode(bytes: &[u8]) -> Result<(Opcode, Operands<'_>), Malformed> {
    decode_with_header(bytes).map(|(_, code, operands)| (code, operands))
}

/// Like [`decode`], but also returns the header.
#[inline]
pub(crate) fn decode_with_header(bytes: &[u8]) -> Result<(Header, Opcode, Operands<'_>), Malformed> {
    let (header, code, rest) = parts(bytes).ok_or(Malformed)?;
    let operands = Operands { rest };
    let mut check = operands.clone();
    while !check.rest.is_empty() {
        check.next().ok_or(Malformed)?;
    }
    Ok((header, code, operands))
}

/// An iterator over the operands of a command: its arguments without its name.
#[derive(Clone, Debug)]
pub struct Operands<'a> {
    rest: &'a [u8],
}

impl<'a> Operands<'a> {
    pub(super) const fn of(encoded: &'a [u8]) -> Self {
        Self { rest: encoded }
    }

    /// The next operand. Fails if there is none.
    pub fn required(&mut self) -> Result<&'a [u8], Malformed> {
        self.next().ok_or(Malformed)
    }
}

impl<'a> Iterator for Operands<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut rest = self.rest;
        let length = usize::try_from(take_varint(&mut rest)?).ok()?;
        let (arg, rest) = rest.split_at_checked(length)?;
        self.rest = rest;
        Some(arg)
    }
}

/// Passes `args` to `run` as operands, for a command that does not come from the log.
pub(crate) fn with_operands<'a, T>(
    args: impl IntoIterator<Item = &'a [u8]>,
    run: impl FnOnce(Operands<'_>) -> T,
) -> T {
    let mut bytes = Vec::new();
    for arg in args {
        put_varint(&mut bytes, arg.len() as u64);
        bytes.extend_from_slice(arg);
    }
    run(Operands { rest: &bytes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn decoding_inverts_encoding(
            code in prop_oneof![0..600_u32, any::<u32>()],
            time in prop::option::of(any::<u64>()),
            database in 0..3_u8,
            client in prop::option::of(any::<u64>()),
            args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..5),
        ) {
            let fields = Header { time, database, client };
            let bytes = encoded_with(fields, 0, code, args.iter().map(Vec::as_slice));
            prop_assert_eq!(header(&bytes), fields);
            prop_assert!(!is_newer(&bytes));
            let (found, operands) = decode(&bytes).unwrap();
            prop_assert_eq!(found, code);
            prop_assert_eq!(operands.map(<[u8]>::to_vec).collect::<Vec<_>>(), args);
        }

        #[test]
        fn arbitrary_bytes_never_panic_and_truncated_commands_are_malformed(bytes: Vec<u8>) {
            let _ = decode(&bytes);
            let mut whole = BytesMut::new();
            encode(&mut whole, 7_u8, [&bytes[..], b"x"]);
            prop_assert!(decode(&whole[..whole.len() - 1]).is_err());
        }
    }

    #[test]
    fn commands_that_share_an_allocation_do_not_overlap() {
        let values: Vec<Vec<u8>> = (0..200).map(|index| vec![index as u8; index * 37]).collect();
        let mut all: Vec<_> = values.iter().map(|value| encoded(7, 9_u8, [&value[..], b"x"])).collect();
        for command in &mut all {
            command[..7].fill(0xff);
        }
        for (value, command) in values.iter().zip(all) {
            let (code, mut operands) = decode(&command[7..]).unwrap();
            assert_eq!((code, operands.next()), (9, Some(&value[..])));
            assert_eq!((operands.next(), operands.next()), (Some(&b"x"[..]), None));
        }
    }

    /// The logs of released versions contain these bytes.
    #[test]
    fn both_formats_are_pinned() {
        let encoded =
            |header: Header, code: Opcode| encoded_with(header, 0, code, [&b"key"[..], b""]).freeze();
        let none = Header::default();
        assert_eq!(encoded(none, 0xff)[..], *b"\x01\xff\x03key\x00");
        assert_eq!(encoded(none, 0x100)[..], *b"\x02\x00\x80\x02\x03key\x00");
        let fields = Header { time: Some(0x0102), database: 7, client: None };
        assert_eq!(encoded(fields, 1)[..], *b"\x02\x03\x02\x01\0\0\0\0\0\0\x07\x01\x03key\x00");
        let fields = Header { client: Some(0x0304), ..none };
        assert_eq!(encoded(fields, 1)[..], *b"\x02\x04\x04\x03\0\0\0\0\0\0\x01\x03key\x00");
    }

    #[test]
    fn subscribers_are_pinned_and_survive_a_new_header() {
        let counted = with_subscribers(&encoded(0, 1_u8, [&b"key"[..]]), 0, b"counts").unwrap();
        assert_eq!(counted[..], *b"\x02\x08\x06counts\x01\x03key");
        let fields = Header { time: Some(1), database: 2, client: Some(3) };
        let changed = with_time(&with_header(&counted, 0, fields).unwrap(), 0, 4).unwrap();
        let (found, code, mut operands) = decode_with_header(&changed).unwrap();
        assert_eq!((found, code), (Header { time: Some(4), ..fields }, 1));
        assert_eq!((subscribers(&changed), operands.next()), (&b"counts"[..], Some(&b"key"[..])));
    }

    #[test]
    fn another_format_is_malformed() {
        for newer in [&[3, 1][..], &[LAST_FORMAT], &[FORMAT_WITH_HEADER, 16, 1]] {
            assert!(is_newer(newer));
            assert_eq!(decode(newer).unwrap_err(), Malformed);
        }
        for corrupt in
            [&[][..], &[0], &[LAST_FORMAT + 1], &[FORMAT], &[FORMAT_WITH_HEADER], &[FORMAT_WITH_HEADER, 3, 0]]
        {
            assert!(!is_newer(corrupt));
            assert_eq!(decode(corrupt).unwrap_err(), Malformed);
        }
    }
}
