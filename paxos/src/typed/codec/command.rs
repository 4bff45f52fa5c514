//! Commands. They have exactly the bytes that ciborium writes, and the value that it reads, because all releases must agree on both.

use std::{io, mem::discriminant, string::ToString};

use bytes::Bytes;
use ciborium_ll::Header;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    SHALLOW,
    buffer::Buffer,
    fault::Fault,
    item::{NULL, Output, Sink, UNDEFINED, write_header},
    slice::{self, Dialect},
    writer::Writer,
};
use crate::support::small_bytes::SmallBytes;

/// Encodes a command, and checks that it decodes to the same value. Also returns that value.
pub(in crate::typed) fn write_command<C: Serialize + DeserializeOwned>(
    command: &C,
) -> Result<(SmallBytes, C), Fault> {
    let written = <Encoding>::of(command, 0)?;
    let read_back = read_command(&written.output.0)?;
    // The order of a hashed collection changes.
    let is_same = discriminant(command) == discriminant(&read_back)
        && (<Encoding>::of(&read_back, written.output.0.len())?.proves_equality(&written)
            || super::digest(command, SHALLOW)? == super::digest(&read_back, SHALLOW)?);
    if !is_same {
        return Err(Fault::new(
            "it changes in a round trip; check for untagged enums, `Some(None)`, and skipped fields without \
             a matching `default`",
        ));
    }
    Ok((written.output.0.into_bytes(), read_back))
}

/// The bytes of [`write_command`], with the elements of each hash set sorted.
pub(in crate::typed) fn write_canonical_command(command: &impl Serialize) -> Result<Bytes, Fault> {
    Ok(Encoding::<true>::of(command, 0)?.output.0.into_bytes().into())
}

pub(in crate::typed) fn read_command<C: DeserializeOwned>(bytes: &[u8]) -> Result<C, Fault> {
    slice::decode(bytes, Dialect::Ciborium).map_or_else(|| read_with_ciborium(bytes), Ok)
}

#[cold]
pub(super) fn read_with_ciborium<C: DeserializeOwned>(mut bytes: &[u8]) -> Result<C, Fault> {
    let command = ciborium::from_reader(&mut bytes).map_err(|error| Fault::new(error.to_string()))?;
    if bytes.is_empty() { Ok(command) } else { Err(Fault::new("bytes follow the command")) }
}

struct Encoding<const SORTS_SETS: bool = false> {
    output: Output<Buffer>,
    /// A `Some(None)` was written like `None`.
    is_ambiguous: bool,
}

impl<const SORTS_SETS: bool> Encoding<SORTS_SETS> {
    #[inline]
    fn of(command: &impl Serialize, capacity: usize) -> Result<Self, Fault> {
        let mut this = Self { output: Output(Buffer::with_capacity(capacity)), is_ambiguous: false };
        command.serialize(&mut Writer::new(&mut this, SHALLOW))?;
        Ok(this)
    }

    #[inline]
    fn proves_equality(&self, other: &Self) -> bool {
        !self.is_ambiguous && !other.is_ambiguous && *self.output.0 == *other.output.0
    }
}

impl<const SORTS_SETS: bool> Sink for Encoding<SORTS_SETS> {
    const SORTS_SETS: bool = SORTS_SETS;

    #[inline(always)]
    fn item(&mut self, mut item: Header) -> io::Result<()> {
        if item == UNDEFINED {
            self.is_ambiguous = true;
            item = NULL;
        }
        write_header(&mut self.output.0, item)
    }

    #[inline]
    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.output.content(bytes)
    }

    fn numbers(&mut self, numbers: &[u8]) -> io::Result<()> {
        self.output.numbers(numbers)
    }
}
