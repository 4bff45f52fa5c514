//! CBOR data items (RFC 8949), one [`Header`] at a time.

use std::{
    io::{self, Read, Write},
    vec::Vec,
};

use ciborium_ll::{Decoder, Encoder, Header, simple};

use super::order::Order;

pub(super) const FALSE: Header = Header::Simple(simple::FALSE);
pub(super) const TRUE: Header = Header::Simple(simple::TRUE);
pub(super) const NULL: Header = Header::Simple(simple::NULL);
pub(super) const UNDEFINED: Header = Header::Simple(simple::UNDEFINED);

fn malformed(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

pub(super) fn read_header(from: impl Read) -> io::Result<Header> {
    Decoder::from(from).pull().map_err(|error| match error {
        ciborium_ll::Error::Io(error) => error,
        ciborium_ll::Error::Syntax(_) => malformed("invalid CBOR header"),
    })
}

/// Receives the items of a serialized value.
pub(super) trait Sink {
    const NEEDS_ORDER: bool = false;

    /// With `NEEDS_ORDER`, this precedes the header of each array and map.
    fn order(&mut self, _: Order) {}
    fn item(&mut self, item: Header) -> io::Result<()>;
    /// The content that follows the header of a text or byte string.
    fn content(&mut self, bytes: &[u8]) -> io::Result<()>;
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
}

/// A [`Sink`] that encodes the items.
pub(super) struct Output<W>(pub(super) W);

impl<W: Write> Sink for Output<W> {
    fn item(&mut self, item: Header) -> io::Result<()> {
        match item {
            // ciborium would use 16 bits where possible. Sessions store replies, so their size must not
            // differ between releases.
            Header::Float(value) if f64::from(value as f32).to_bits() == value.to_bits() => {
                self.0.write_all(&[0xfa])?;
                self.0.write_all(&(value as f32).to_be_bytes())
            }
            _ => Encoder::from(&mut self.0).push(item),
        }
    }

    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }
}

/// Copies one value of any type and depth, and reads nothing beyond it.
pub(in crate::typed) fn copy(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<()> {
    // The number of remaining items at each nesting level, or `None` if a break ends it.
    let mut open = Vec::from([Some(1)]);
    while let Some(left) = open.last_mut() {
        match left {
            Some(0) => {
                open.pop();
                continue;
            }
            Some(left) => *left -= 1,
            None => {}
        }
        let is_indefinite = left.is_none();
        let item = read_header(&mut *from)?;
        Output(&mut *to).item(item)?;
        match item {
            Header::Bytes(Some(length)) | Header::Text(Some(length)) => {
                if io::copy(&mut (&mut *from).take(length as u64), to)? < length as u64 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Header::Bytes(None) | Header::Text(None) | Header::Array(None) | Header::Map(None) => {
                open.push(None);
            }
            Header::Array(Some(length)) => open.push(Some(length)),
            Header::Map(Some(length)) => {
                open.push(Some(length.checked_mul(2).ok_or_else(|| malformed("invalid map length"))?));
            }
            Header::Tag(_) => open.push(Some(1)),
            Header::Break if is_indefinite => _ = open.pop(),
            Header::Break => return Err(malformed("unexpected CBOR break")),
            Header::Positive(_) | Header::Negative(_) | Header::Simple(_) | Header::Float(_) => {}
        }
    }
    Ok(())
}
