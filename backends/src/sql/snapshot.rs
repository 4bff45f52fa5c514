//! Copies of the database: snapshots for peers, and backups.
//!
//! A snapshot is `MAGIC`, the length of the file as a big-endian `u64`, and the file. Copying pages preserves
//! rowids and the physical order of rows.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use futures_executor::block_on;
use paxos::{Slot, SnapshotSource};
use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, SqliteConnection,
    sqlite::{SqliteConnectOptions, SqliteSynchronous},
};

use super::{
    digest, ffi,
    files::{self, Temporary},
    readers::View,
};

const MAGIC: &[u8; 8] = b"PXSQL001";

pub(super) struct Snapshot {
    pub(super) view: View,
}

impl SnapshotSource for Snapshot {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        // SQLite exports pages only into another database.
        let copy = Temporary::next_to(self.view.path())?;
        copy_to(self.view, &copy).and_then(|target| block_on(target.close())).map_err(io::Error::other)?;
        let file = File::open(copy.path())?;
        to.write_all(MAGIC)?;
        to.write_all(&file.metadata()?.len().to_be_bytes())?;
        io::copy(&mut io::BufReader::with_capacity(1 << 20, file), to).map(drop)
    }
}

/// Writes a snapshot to a temporary file. Reads no byte beyond the snapshot.
pub(super) fn receive(from: &mut dyn Read, database: &Path) -> io::Result<Temporary> {
    let (mut magic, mut length) = ([0; 8], [0; 8]);
    from.read_exact(&mut magic)?;
    from.read_exact(&mut length)?;
    if magic != *MAGIC {
        return Err(io::Error::other("the snapshot is not that of a SQLite service of this release"));
    }
    let (copy, length) = (Temporary::next_to(database)?, u64::from_be_bytes(length));
    let mut file = File::options().write(true).open(copy.path())?;
    let copied = io::copy(&mut io::BufReader::with_capacity(1 << 20, from.take(length)), &mut file)?;
    if copied < length {
        return Err(io::Error::other(format!("the snapshot ends after {copied} of {length} bytes")));
    }
    Ok(copy)
}

/// Writes `view` to `path` as an ordinary database, without the triggers and the state that tie it to a
/// group.
pub(super) fn back_up(view: View, path: &Path) -> sqlx::Result<Slot> {
    if path.try_exists()? {
        let why = format!("{} exists; choose another name for the backup", path.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why).into());
    }
    let copy = Temporary::at(files::with_suffix(path, "-partial"))?;
    let mut target = copy_to(view, &copy)?;
    let applied = block_on(async {
        let applied: i64 =
            sqlx::query_scalar("SELECT applied FROM paxos_state").fetch_one(&mut target).await?;
        let detach = digest::drop_triggers(&mut target).await?
            + "DROP TABLE paxos_state; PRAGMA journal_mode = DELETE";
        sqlx::raw_sql(AssertSqlSafe(detach)).execute(&mut target).await?;
        target.close().await.map(|()| applied)
    })?;
    copy.replace(path)?;
    Ok(Slot(applied.cast_unsigned()))
}

/// Ends the read transaction as soon as the pages are copied, so that the WAL can be reset.
fn copy_to(mut view: View, copy: &Temporary) -> sqlx::Result<SqliteConnection> {
    let options = SqliteConnectOptions::new().filename(copy.path()).synchronous(SqliteSynchronous::Off);
    let mut target = block_on(options.disable_statement_logging().connect())?;
    block_on(ffi::copy_pages(view.connection(), &mut target))?;
    Ok(target)
}
