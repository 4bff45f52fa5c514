//! Finds the end of a value without decoding it.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    vec::Vec,
};

use ciborium_ll::Header;

use super::item::{malformed, read_header};

/// Copies one value of any type and depth, and reads nothing beyond it.
pub(in crate::typed) fn copy(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<()> {
    let mut input = BufReader::new(Tee { from, to, pending: 1 });
    // The number of remaining items at each nesting level, or `None` if a break ends it.
    let mut open = Vec::from([Some(1)]);
    while let Some(left) = open.last_mut() {
        match left {
            Some(0) => {
                open.pop();
                continue;
            }
            Some(left) => {
                *left -= 1;
                input.get_mut().pending -= 1;
            }
            None => {}
        }
        let is_indefinite = left.is_none();
        let items = match read_header(&mut input)? {
            Header::Bytes(Some(length)) | Header::Text(Some(length)) => {
                skip(&mut input, length)?;
                continue;
            }
            Header::Bytes(None) | Header::Text(None) | Header::Map(None) => None,
            Header::Array(length) => length,
            Header::Map(Some(length)) => {
                Some(length.checked_mul(2).ok_or_else(|| malformed("invalid map length"))?)
            }
            Header::Tag(_) => Some(1),
            Header::Break if is_indefinite => {
                open.pop();
                continue;
            }
            Header::Break => return Err(malformed("unexpected CBOR break")),
            Header::Positive(_) | Header::Negative(_) | Header::Simple(_) | Header::Float(_) => continue,
        };
        input.get_mut().pending += items.unwrap_or(0) as u128;
        open.push(items);
    }
    Ok(())
}

fn skip(input: &mut BufReader<Tee<'_>>, mut length: usize) -> io::Result<()> {
    let pending = input.get_ref().pending;
    while length > 0 {
        input.get_mut().pending = pending + length as u128 - 1;
        let available = input.fill_buf()?.len().min(length);
        if available == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        input.consume(available);
        length -= available;
    }
    input.get_mut().pending = pending;
    Ok(())
}

struct Tee<'a> {
    from: &'a mut dyn Read,
    to: &'a mut dyn Write,
    /// At least this many bytes follow the next one that is needed, because each announced item has one.
    pending: u128,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.pending + 1).min(buffer.len() as u128) as usize;
        self.from.read_exact(&mut buffer[..length])?;
        self.to.write_all(&buffer[..length]).map(|()| length)
    }
}
