//! Copies of the database: snapshots for peers, and backups.
//!
//! A snapshot is `MAGIC`, the length of the file as a big-endian `u64`, and the file. Copying pages preserves
//! rowids and the physical order of rows. It also preserves damage, so every copy is verified.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
};

use futures_executor::block_on;
use paxos::{Slot, SnapshotSource};
use sqlx::{
    AssertSqlSafe, Connection, SqliteConnection,
    sqlite::{SqliteConnectOptions, SqliteSynchronous},
};

use super::{
    digest,
    fault::{self, Cause},
    ffi::{self, Interrupter},
    files::{self, Temporary},
    integrity::{self, Depth},
    readers::{Readers, View},
    watch,
};

const MAGIC: &[u8; 8] = b"PXSQL001";

pub(super) struct Snapshot {
    pub(super) view: View,
}

impl SnapshotSource for Snapshot {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        // SQLite exports pages only into another database.
        let copy = Temporary::next_to(&self.view.readers().path)?;
        // A write fails once the node is stopping.
        let target = copy_to(self.view, &copy, || to.write(&[]).map(drop));
        target.and_then(|target| block_on(target.close())).map_err(io::Error::other)?;
        let file = paxos::internal::directory::with_descriptors(|| File::open(copy.path()))?;
        to.write_all(MAGIC)?;
        to.write_all(&file.metadata()?.len().to_be_bytes())?;
        io::copy(&mut io::BufReader::with_capacity(1 << 20, file), to).map(drop)
    }
}

/// Writes a snapshot to a temporary file. Reads no byte beyond the snapshot.
pub(super) fn receive(from: &mut dyn Read, readers: &Readers) -> sqlx::Result<Temporary> {
    let mut magic = [0; 8];
    let mut length = [0; 8];
    from.read_exact(&mut magic)?;
    from.read_exact(&mut length)?;
    if magic != *MAGIC {
        return Err(io::Error::other("the snapshot is not that of a SQLite service of this release").into());
    }
    let copy = Temporary::next_to(&readers.path)?;
    let length = u64::from_be_bytes(length);
    let mut file =
        paxos::internal::directory::with_descriptors(|| File::options().write(true).open(copy.path()))?;
    let copied = io::copy(&mut io::BufReader::with_capacity(1 << 20, from.take(length)), &mut file)?;
    if copied < length {
        return Err(io::Error::other(format!("the snapshot ends after {copied} of {length} bytes")).into());
    }
    drop(file);
    // Release 0.2.1 sends its pages unverified.
    let mut received = connect(&copy, readers)?;
    let verified = block_on(integrity::verify(&mut received, Depth::Pages));
    block_on(received.close())?;
    verified.map_err(|error| match fault::cause(&error) {
        Cause::Environment => error,
        _ => io::Error::other(format!("the peer's snapshot is unusable: {error}")).into(),
    })?;
    Ok(copy)
}

/// Writes `view` to `path` as an ordinary database, without the triggers and the state that tie it to a
/// group.
pub(super) fn back_up(view: View, path: &Path) -> sqlx::Result<Slot> {
    if path.try_exists()? {
        let why = format!("{} exists; choose another name for the backup", path.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why).into());
    }
    let copy = Temporary::at(files::with_suffix(path, files::PARTIAL))?;
    let mut target = copy_to(view, &copy, || Ok(()))?;
    let applied = block_on(async {
        let applied: i64 =
            sqlx::query_scalar("SELECT applied FROM paxos_state").fetch_one(&mut target).await?;
        let detach = digest::drop_triggers(&mut target).await?
            + "DROP TABLE paxos_state; DROP TABLE IF EXISTS paxos_replies; PRAGMA journal_mode = DELETE";
        sqlx::raw_sql(AssertSqlSafe(detach)).execute(&mut target).await?;
        target.close().await.map(|()| applied)
    })?;
    copy.replace(path)?;
    Ok(Slot(applied.cast_unsigned()))
}

/// Copies and verifies the pages. An error from `proceed` cancels the verification.
fn copy_to(
    mut view: View,
    copy: &Temporary,
    proceed: impl FnMut() -> io::Result<()>,
) -> sqlx::Result<SqliteConnection> {
    let readers = Arc::clone(view.readers());
    let mut target = connect(copy, &readers)?;
    if let Err(error) = block_on(ffi::copy_pages(view.connection(), &mut target)) {
        let _ = block_on(target.close());
        return Err(error);
    }
    // Ends the read transaction, so that the WAL can be reset.
    drop(view);
    let interrupter = block_on(Interrupter::new(&mut target))?;
    let verified = watch::block_on_checked(integrity::verify(&mut target, Depth::Indexes), proceed);
    if let Err(error) = verified.unwrap_or_else(|cancelled| Err(cancelled.into())) {
        readers.note_damage(&error);
        interrupter.interrupt();
        let _ = block_on(target.close());
        return Err(error);
    }
    Ok(target)
}

fn connect(copy: &Temporary, readers: &Readers) -> sqlx::Result<SqliteConnection> {
    let options = SqliteConnectOptions::new().filename(copy.path()).synchronous(SqliteSynchronous::Off);
    block_on(readers.extensions.connect(options, &readers.path))
}

/// Copies the database at `source`, with the commits in its WAL, to a temporary file next to `database`.
pub(super) fn copy_file(source: &Path, database: &Path) -> sqlx::Result<Temporary> {
    let copy = Temporary::next_to(database)?;
    let open = |path, read_only| SqliteConnectOptions::new().filename(path).read_only(read_only);
    block_on(async {
        let mut from = ffi::connect(open(source, true), database).await?;
        let mut to = ffi::connect(open(copy.path(), false), database).await?;
        let copied = ffi::copy_pages(&mut from, &mut to).await;
        from.close().await.and(to.close().await).and(copied)
    })?;
    // `close` does not report a failed checkpoint, but leaves the WAL behind then.
    if files::with_suffix(copy.path(), "-wal").try_exists()? {
        return Err(io::Error::other("cannot checkpoint the copy").into());
    }
    Ok(copy)
}
