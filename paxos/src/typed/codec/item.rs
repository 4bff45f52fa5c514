//! CBOR data items (RFC 8949), one [`Header`] at a time.

use std::io::{self, BufRead, Read, Write};

use ciborium_ll::{Decoder, Encoder, Header, simple};

use super::order::Order;

pub(super) const FALSE: Header = Header::Simple(simple::FALSE);
pub(super) const TRUE: Header = Header::Simple(simple::TRUE);
pub(super) const NULL: Header = Header::Simple(simple::NULL);
pub(super) const UNDEFINED: Header = Header::Simple(simple::UNDEFINED);

// The major types.
pub(super) const POSITIVE: u8 = 0;
pub(super) const NEGATIVE: u8 = 1;
pub(super) const BYTES: u8 = 2;
pub(super) const TEXT: u8 = 3;
pub(super) const ARRAY: u8 = 4;
pub(super) const MAP: u8 = 5;
pub(super) const SIMPLE: u8 = 7;

/// The header of a positive number that is in the next byte. A smaller number is its own header.
pub(super) const ONE_BYTE: u8 = 24;

// The first bytes of floats.
const SINGLE: u8 = 0xfa;
pub(super) const DOUBLE: u8 = 0xfb;

/// The most that [`Sink::numbers`] gets at once.
pub(super) const MAX_NUMBERS: usize = 256;

pub(super) fn malformed(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The number or the definite length in a header of the `major` type, and the bytes after it.
#[inline(always)]
pub(super) fn split_header(bytes: &[u8], major: u8) -> Option<(u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    match first ^ major << 5 {
        small @ ..24 => Some((small.into(), rest)),
        24 => rest.split_first().map(|(byte, rest)| ((*byte).into(), rest)),
        wide @ 25..28 => {
            let (digits, rest) = rest.split_at_checked(1 << (wide - 24))?;
            Some((digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)), rest))
        }
        _ => None,
    }
}

#[inline]
pub(super) fn read_header(from: &mut impl BufRead) -> io::Result<Header> {
    let buffered = from.fill_buf()?;
    let major = buffered.first().map_or(SIMPLE, |first| first >> 5);
    let Some((argument, rest)) = split_header(buffered, major) else { return read_uncommon_header(from) };
    let header = match (major, usize::try_from(argument).ok()) {
        (POSITIVE, _) => Header::Positive(argument),
        (TEXT, length @ Some(_)) => Header::Text(length),
        (ARRAY, length @ Some(_)) => Header::Array(length),
        (MAP, length @ Some(_)) => Header::Map(length),
        _ => return read_uncommon_header(from),
    };
    let length = buffered.len() - rest.len();
    from.consume(length);
    Ok(header)
}

/// Writes the shortest form, as ciborium does.
#[inline(always)]
pub(super) fn write_header(to: &mut impl Write, item: Header) -> io::Result<()> {
    let (major, argument) = match item {
        Header::Positive(number) => (POSITIVE, number),
        Header::Negative(number) => (NEGATIVE, number),
        Header::Text(Some(length)) => (TEXT, length as u64),
        Header::Array(Some(length)) => (ARRAY, length as u64),
        Header::Map(Some(length)) => (MAP, length as u64),
        Header::Simple(value) => (SIMPLE, value.into()),
        Header::Float(value) if !value.is_nan() && !is_single(value) => {
            return write_wide(to, DOUBLE, value.to_be_bytes());
        }
        _ => return Encoder::from(to).push(item),
    };
    if argument < 24 {
        to.write_all(&[major << 5 | argument as u8])
    } else {
        write_argument(to, major << 5, argument)
    }
}

fn write_argument(to: &mut impl Write, first: u8, argument: u64) -> io::Result<()> {
    match argument {
        ..=0xff => to.write_all(&[first + 24, argument as u8]),
        0x100..=0xffff => write_wide(to, first + 25, (argument as u16).to_be_bytes()),
        0x1_0000..=0xffff_ffff => write_wide(to, first + 26, (argument as u32).to_be_bytes()),
        _ => write_wide(to, first + 27, argument.to_be_bytes()),
    }
}

fn write_wide<const N: usize>(to: &mut impl Write, first: u8, argument: [u8; N]) -> io::Result<()> {
    to.write_all(&[first]).and_then(|()| to.write_all(&argument))
}

#[inline]
fn is_single(value: f64) -> bool {
    f64::from(value as f32).to_bits() == value.to_bits()
}

/// Encodes `numbers` without a branch, and returns the length. `to` must have two bytes for each number, and
/// be filled with [`ONE_BYTE`], so that skipping a byte writes the header of a large number.
#[inline(always)]
fn encode_numbers(numbers: &[u8], to: &mut [u8]) -> usize {
    let mut headers = 0;
    for (index, &number) in numbers.iter().enumerate() {
        headers += usize::from(number >= ONE_BYTE);
        to[index + headers] = number;
    }
    numbers.len() + headers
}

#[inline(never)]
fn read_uncommon_header(from: impl Read) -> io::Result<Header> {
    Decoder::from(from).pull().map_err(|error| match error {
        ciborium_ll::Error::Io(error) => error,
        ciborium_ll::Error::Syntax(_) => malformed("invalid CBOR header"),
    })
}

/// Receives the items of a serialized value.
pub(super) trait Sink {
    const NEEDS_ORDER: bool = false;
    /// Whether the elements of a hash set arrive in the order of their encodings.
    const SORTS_SETS: bool = false;

    /// With `NEEDS_ORDER`, this precedes the header of each array and map.
    fn order(&mut self, _: Order) {}
    fn item(&mut self, item: Header) -> io::Result<()>;
    /// The content that follows the header of a text or byte string.
    fn content(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Elements of the open array, each of which is a number.
    fn numbers(&mut self, numbers: &[u8]) -> io::Result<()> {
        numbers.iter().try_for_each(|number| self.item(Header::Positive((*number).into())))
    }
}

impl<A: Sink, B: Sink> Sink for (A, B) {
    const NEEDS_ORDER: bool = A::NEEDS_ORDER || B::NEEDS_ORDER;

    fn order(&mut self, order: Order) {
        self.0.order(order);
        self.1.order(order);
    }

    fn item(&mut self, item: Header) -> io::Result<()> {
        self.0.item(item).and_then(|()| self.1.item(item))
    }

    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.content(bytes).and_then(|()| self.1.content(bytes))
    }

    fn numbers(&mut self, numbers: &[u8]) -> io::Result<()> {
        self.0.numbers(numbers).and_then(|()| self.1.numbers(numbers))
    }
}

/// A [`Sink`] that encodes the items.
pub(super) struct Output<W>(pub(super) W);

impl<W: Write> Sink for Output<W> {
    #[inline(always)]
    fn item(&mut self, item: Header) -> io::Result<()> {
        match item {
            // ciborium would use 16 bits where possible. Sessions store replies, so their size must not
            // differ between releases.
            Header::Float(value) if is_single(value) => {
                write_wide(&mut self.0, SINGLE, (value as f32).to_be_bytes())
            }
            _ => write_header(&mut self.0, item),
        }
    }

    #[inline]
    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    fn numbers(&mut self, numbers: &[u8]) -> io::Result<()> {
        let mut encoded = [ONE_BYTE; 2 * MAX_NUMBERS];
        let mut length = 0;
        // A group of a fixed size is unrolled, and needs only one bounds check.
        let (groups, rest) = numbers.as_chunks::<8>();
        for group in groups {
            length += encode_numbers(group, &mut encoded[length..length + 2 * group.len()]);
        }
        length += encode_numbers(rest, &mut encoded[length..]);
        self.0.write_all(&encoded[..length])
    }
}
