//! Reads the commands of an append-only file or a replication stream.

use std::{
    io::{BufRead, Read},
    iter,
};

use anyhow::{Context, Result, ensure};

use super::report::printable;
use crate::resp::number;

const MAX_LINE_BYTES: u64 = 1 << 10;

/// A command and its position in the input.
pub(super) struct Command {
    pub(super) offset: u64,
    pub(super) name: Vec<u8>,
    args: Vec<Vec<u8>>,
}

impl Command {
    /// The name, followed by the arguments.
    pub(super) fn words(&self) -> Vec<&[u8]> {
        iter::once(&self.name).chain(&self.args).map(Vec::as_slice).collect()
    }
}

/// Unlike the parser for clients, it accepts annotations and rejects inline commands, so that corruption is
/// not mistaken for a command.
pub(super) struct CommandReader<R> {
    from: R,
    offset: u64,
    truncated_at: Option<u64>,
}

impl<R: BufRead> CommandReader<R> {
    /// `offset` is the position of the first byte of `from`.
    pub(super) const fn new(from: R, offset: u64) -> Self {
        Self { from, offset, truncated_at: None }
    }

    pub(super) const fn get_ref(&self) -> &R {
        &self.from
    }

    /// The position after the last command.
    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// The position of the incomplete command at the end of the input, if there is one.
    pub(super) const fn truncated_at(&self) -> Option<u64> {
        self.truncated_at
    }

    /// The next complete command.
    pub(super) fn next(&mut self) -> Result<Option<Command>> {
        // Annotations such as `#TS:1700000000`, and blank lines.
        while let [b'#' | b'\r' | b'\n', ..] = self.from.fill_buf()? {
            self.offset += self.from.skip_until(b'\n')? as u64;
        }
        if self.from.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let offset = self.offset;
        let command = self.command().with_context(|| format!("the command at byte {offset} is corrupt"))?;
        if command.is_none() {
            self.truncated_at = Some(offset);
        }
        Ok(command)
    }

    /// Like the methods below, returns `None` if the input ends before the item is complete.
    fn command(&mut self) -> Result<Option<Command>> {
        let offset = self.offset;
        let Some(count) = self.length(b'*')? else { return Ok(None) };
        ensure!(count > 0, "it has no name");
        let Some(name) = self.bulk()? else { return Ok(None) };
        let args: Option<Vec<_>> = (1..count).map(|_| self.bulk()).collect::<Result<_>>()?;
        Ok(args.map(|args| Command { offset, name, args }))
    }

    fn bulk(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(length) = self.length(b'$')? else { return Ok(None) };
        // Grows with the data, so that a corrupt length cannot force a large allocation.
        let mut bytes = Vec::with_capacity(length.min(MAX_LINE_BYTES) as usize + 2);
        self.offset += self.from.by_ref().take(length + 2).read_to_end(&mut bytes)? as u64;
        if (bytes.len() as u64) < length + 2 {
            return Ok(None);
        }
        ensure!(bytes.ends_with(b"\r\n"), "expected CRLF after an argument of {length} bytes");
        bytes.truncate(length as usize);
        Ok(Some(bytes))
    }

    fn length(&mut self, prefix: u8) -> Result<Option<u64>> {
        let mut line = Vec::new();
        self.offset += self.from.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? as u64;
        if !line.ends_with(b"\n") && self.from.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let digits = line.strip_prefix(&[prefix]).and_then(|rest| rest.strip_suffix(b"\r\n"));
        let length = digits.and_then(number::integer).and_then(|length| u64::try_from(length).ok());
        let expected = char::from(prefix);
        length.map(Some).with_context(|| {
            format!("expected '{expected}', a length and CRLF, found '{}'", printable(&line))
        })
    }
}
