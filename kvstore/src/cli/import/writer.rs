//! Turns the keys of a source into batches of commands for the target.

use std::mem;

use anyhow::Result;
use bytes::BytesMut;
use kvstore_engine::hash_slot;

use super::{
    report::Report,
    sink::Consumer,
    target::{Batch, KeyCommands},
};
use crate::{
    backup::export::{self, Contents, Entry},
    rdb::{
        Key, Value,
        extras::Extras,
        part::{self, Part},
    },
    resp::{Limits, Parser},
};

const MAX_BATCH_KEYS: usize = 1_000;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Passes each full batch to `output`.
pub(super) struct Writer<F> {
    output: F,
    batch: Batch,
    batch_bytes: usize,
}

impl<F: FnMut(Batch) -> Result<()> + Send> Writer<F> {
    pub(super) fn new(output: F) -> Self {
        Self { output, batch: Batch::default(), batch_bytes: 0 }
    }

    fn push(&mut self, database: u64, commands: KeyCommands) -> Result<()> {
        let is_full = self.batch.keys.len() >= MAX_BATCH_KEYS || self.batch_bytes >= MAX_BATCH_BYTES;
        if is_full || self.batch.database != database {
            self.flush()?;
        }
        self.batch_bytes += commands.bytes.len();
        self.batch.database = database;
        self.batch.keys.push(commands);
        Ok(())
    }
}

impl<F: FnMut(Batch) -> Result<()> + Send> Consumer for Writer<F> {
    fn key(
        &mut self,
        Key { database, name, deadline, value }: Key,
        extras: &Extras,
        report: &mut Report,
    ) -> Result<()> {
        let value = match value {
            Value::String(value) => Contents::String(value),
            Value::Parts(parts) => {
                let mut commands = BytesMut::new();
                let parts = parts.into_iter().flat_map(Part::split);
                let count = part::encode_commands(extras.commands(&name, parts).flatten(), &mut commands);
                Contents::Made { commands, count, is_more: false }
            }
            // The sink has reported it.
            Value::Other(_) => return Ok(()),
        };
        self.entry(&Entry { database, key: name, value, deadline }, report)
    }

    fn entry(&mut self, Entry { database, key, value, deadline }: &Entry, report: &mut Report) -> Result<()> {
        let mut bytes = BytesMut::new();
        let (count, what) = match value {
            Contents::String(value) => (export::write_any_string(&mut bytes, key, value, *deadline), "key"),
            Contents::Made { commands, count, is_more } => (
                count + export::write_collection(&mut bytes, key, commands, *deadline, *is_more),
                "collection with a part",
            ),
        };
        let limit = Limits::default().max_command_bytes;
        if bytes.len() > limit && Parser::default().parse(&mut bytes).is_err() {
            report.skip(format!("{what} longer than {limit} bytes"), key);
            return Ok(());
        }
        self.push(
            *database,
            KeyCommands {
                bytes,
                count,
                has_ttl: deadline.is_some(),
                slot: hash_slot(key),
                is_conditional: false,
            },
        )?;
        report.imported += 1;
        Ok(())
    }

    fn library(&mut self, source: &[u8]) -> Result<()> {
        let commands = KeyCommands {
            bytes: export::load_library(source),
            count: 1,
            has_ttl: false,
            slot: 0,
            is_conditional: false,
        };
        self.push(self.batch.database, commands)
    }

    fn flush(&mut self) -> Result<()> {
        if self.batch.keys.is_empty() {
            return Ok(());
        }
        self.batch_bytes = 0;
        // Each change of group in a pipeline costs a commit. The sort is stable, for the parts of one key.
        self.batch.keys.sort_by_key(|key| key.slot);
        (self.output)(mem::take(&mut self.batch))
    }
}
