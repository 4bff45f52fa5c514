//! Building a store from a backup.

use std::io;

use bytes::BytesMut;
use kvstore_resp::Parser;

use crate::dispatch::Dispatcher;
use crate::exec::{Context, Dispatch};
use crate::spec::{CommandError, DATABASES, Header, Outcome};
use crate::store::{Kind, Store, tier::catch_disk_errors};

/// A key in a backup, or a continuation of a large value.
#[derive(Clone, Copy, Debug)]
pub struct BackupRecord<'a> {
    /// The type of the value.
    pub kind: Kind,
    /// Whether this record continues the value of the previous one.
    pub is_continuation: bool,
    /// The number of the database.
    pub database: u8,
    /// The revision of the last write to the key.
    pub revision: u64,
    /// The expiry time in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// For a stream: the time until which its deliveries count as past, if that is after the store's clock.
    pub stream_time: u64,
    /// The key.
    pub key: &'a [u8],
    /// The value of a string, or the RESP commands that build a collection or continue any value.
    pub value: &'a [u8],
}

/// Adds a record to a store from [`Store::for_restore`], keeping its revision and expiry time. The error is a
/// noun phrase that names what this release does not support.
pub fn restore_record(store: &mut Store, record: &BackupRecord<'_>) -> Result<(), String> {
    let BackupRecord { kind, is_continuation, database, revision, expires_at, stream_time, key, value } =
        *record;
    let clock = store.clock();
    let current_revision = store.revision();
    if database >= DATABASES {
        return Err(format!("a database {database}"));
    }
    // The clock of the record's original group may have been behind.
    if expires_at.is_some_and(|time| time <= clock) {
        return Ok(());
    }
    if kind == Kind::String && !is_continuation {
        store.database_mut(database).insert_with_expiry(key, value, revision, expires_at);
        return Ok(());
    }
    store.set_clock_and_revision(clock, revision);
    let time = if kind == Kind::Stream { stream_time } else { 0 };
    let mut ctx = Context::for_write(store, None, Header { time: Some(time), database, client: None });
    let outcome = execute_all(&mut ctx, value);
    if outcome.is_ok() && expires_at.is_some() {
        ctx.set_expiry(key, expires_at);
    }
    store.set_clock_and_revision(clock, current_revision);
    outcome.map_err(|error| format!("a {} that cannot be rebuilt: {error}", kind.name()))
}

/// Like [`restore_record`], for a store that [spills](Store::spill_to) its values. The outer error is that of
/// the disk, after which the store must not be used.
pub fn try_restore_record(store: &mut Store, record: &BackupRecord<'_>) -> io::Result<Result<(), String>> {
    catch_disk_errors(|| restore_record(store, record))
}

fn execute_all(ctx: &mut Context<'_>, commands: &[u8]) -> Outcome {
    let mut buffer = commands.to_vec();
    let mut parser = Parser::new(kvstore_resp::Limits::NONE);
    parser.parse(&mut buffer).map_err(|error| CommandError::Verbatim(error.to_string()))?;
    (0..parser.len()).try_for_each(|index| {
        Dispatcher.call(ctx, &mut parser.command(index, &buffer).from(0), &mut BytesMut::new())
    })
}
