//! A batch for `KV.IMPORT APPLY`.

use anyhow::{Context, Result};
use bytes::BytesMut;

use super::event::Applied;
use crate::resp::{Limits, Parser, number, write};

/// An upper bound on the framing of one argument.
const FRAME_BYTES: usize = 16;
/// What a command typically adds to `used_memory` besides its arguments: the overhead of a key with a TTL.
const OVERHEAD_BYTES: u64 = 128;

#[derive(Debug, Default)]
pub(super) struct Commands {
    /// `database count name arg...` for each command, as RESP bulk strings.
    pub(super) args: BytesMut,
    arg_count: usize,
    pub(super) count: u64,
    pub(super) progress: Applied,
}

impl Commands {
    /// An upper bound on what [`push`](Self::push) adds to `args`.
    pub(super) fn max_bytes(command: &[&[u8]]) -> usize {
        let framed = |word: &&[u8]| word.len() + 6 + word.len().checked_ilog10().unwrap_or(0) as usize;
        2 * FRAME_BYTES + command.iter().map(framed).sum::<usize>()
    }

    pub(super) fn push(&mut self, database: u64, command: &[&[u8]]) {
        for number in [database as i64, command.len() as i64] {
            number::digits(number, |digits| write::bulk(&mut self.args, digits));
        }
        command.iter().for_each(|word| write::bulk(&mut self.args, word));
        self.arg_count += 2 + command.len();
        self.count += 1;
    }

    /// One command that consists of `head` and the batch.
    pub(super) fn encode(&self, head: &[&str]) -> BytesMut {
        let mut request = BytesMut::new();
        write::array(&mut request, head.len() + self.arg_count);
        head.iter().for_each(|word| write::bulk(&mut request, word.as_bytes()));
        request.extend_from_slice(&self.args);
        request
    }

    /// Passes the database and the words of each command to `visit`.
    pub(super) fn for_each(&self, mut visit: impl FnMut(u64, &[&[u8]]) -> Result<()>) -> Result<()> {
        let mut bytes = self.encode(&[]);
        let mut parser = Parser::new(Limits::NONE);
        parser.parse(&mut bytes)?;
        let mut words = (0..parser.len()).flat_map(|index| parser.command(index, &bytes).from(0));
        let unsigned = |word: &[u8]| number::integer(word).context("malformed batch").map(i64::unsigned_abs);
        while let (Some(database), Some(count)) = (words.next(), words.next()) {
            visit(unsigned(database)?, &words.by_ref().take(unsigned(count)? as usize).collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Roughly how many bytes the batch adds to `used_memory`.
    pub(super) fn memory_estimate(&self) -> u64 {
        self.args.len() as u64 * 2 + self.count * OVERHEAD_BYTES
    }

    /// Divides the commands into batches that end once their estimate has reached `bytes`.
    pub(super) fn split(&self, bytes: u64) -> Result<Vec<Self>> {
        let mut portions: Vec<Self> = Vec::new();
        self.for_each(|database, command| {
            let mut last = portions.pop_if(|last| last.memory_estimate() < bytes).unwrap_or_default();
            last.push(database, command);
            portions.push(last);
            Ok(())
        })?;
        Ok(portions)
    }
}
