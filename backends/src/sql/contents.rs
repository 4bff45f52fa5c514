//! Lists the rows as text, to show where replicas differ.

use std::{
    fmt::Write as _,
    io,
    sync::{Arc, atomic::AtomicBool},
};

use paxos::{
    MachineError,
    comparison::{Contents, Visit},
};
use sqlx::SqliteConnection;

use super::{
    digest::{self, Value},
    readers::{Readers, View},
    rows::sources,
};

/// A longer text or blob is shown as its start and its hash.
const SHOWN_BYTES: usize = 48;

/// A view that could not be opened fails the comparison, instead of passing for an empty database.
pub(super) struct Rows {
    view: sqlx::Result<View>,
    readers: Arc<Readers>,
}

impl Rows {
    pub(super) fn of(readers: &Arc<Readers>) -> Self {
        Self { view: readers.view(), readers: Arc::clone(readers) }
    }
}

impl Contents for Rows {
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError> {
        let scan = async |connection: &mut SqliteConnection| {
            for source in sources(connection).await? {
                let table = &source.table;
                let show = |row: &[Value<'_>]| {
                    match row.split_at_checked(1).filter(|_| source.has_key) {
                        Some((rowid, columns)) => visit(&format!("{table}[{}]", text(rowid)), &text(columns)),
                        None => visit(&format!("{table}{{{}}}", text(row)), "present"),
                    }
                    .map_err(io::Error::other)
                };
                source.read(connection, show).await?;
            }
            Ok(())
        };
        self.view
            .and_then(|view| view.scan(&AtomicBool::new(false), scan))
            .inspect_err(|error| self.readers.note_damage(error))
            .map_err(|error| MachineError::new(error.to_string()))
    }
}

fn text(values: &[Value<'_>]) -> String {
    let mut text = String::new();
    for value in values {
        text += if text.is_empty() { "" } else { ", " };
        let kind = if matches!(value, Value::Blob(_)) { "b" } else { "" };
        let _ = match *value {
            Value::Null => write!(text, "NULL"),
            Value::Integer(integer) => write!(text, "{integer}"),
            Value::Real(real) => write!(text, "{real}"),
            Value::Text(bytes) | Value::Blob(bytes) => match bytes.get(..SHOWN_BYTES) {
                Some(start) => {
                    write!(text, "{kind}'{}...' (hash {:016x})", start.escape_ascii(), digest::hash(0, value))
                }
                None => write!(text, "{kind}'{}'", bytes.escape_ascii()),
            },
        };
    }
    text
}
