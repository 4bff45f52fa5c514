//! fjall as the engine of a key-value service.

use std::{fs, io, path::Path};

use fjall::{Database, Keyspace, KeyspaceCreateOptions, Readable as _, Snapshot};
use paxos_server::kv::{Engine, EngineView, Scan, Visit};

struct Fjall {
    state: Keyspace,
    database: Database,
}

struct View(Snapshot, Keyspace);

pub(crate) fn open(directory: &Path) -> io::Result<Box<dyn Engine>> {
    for keyspace in directory.join("keyspaces").read_dir().into_iter().flatten() {
        verify_version(&keyspace?.path())?;
    }
    let database =
        Database::builder(directory).max_cached_files(Some(64)).worker_threads(2).open().map_err(to_io)?;
    let state = database.keyspace("state", KeyspaceCreateOptions::default).map_err(to_io)?;
    sync_directories(directory)?;
    Ok(Box::new(Fjall { state, database }))
}

/// fjall does not verify the file that lists a keyspace's tables, although `current` has its number and its checksum.
fn verify_version(keyspace: &Path) -> io::Result<()> {
    let current = fs::read(keyspace.join("current")).unwrap_or_default();
    let Some((number, rest)) = current.split_first_chunk() else { return Ok(()) };
    let version = fs::read(keyspace.join(format!("v{}", u64::from_le_bytes(*number))))?;
    if !rest.starts_with(&xxhash_rust::xxh3::xxh3_128(&version).to_le_bytes()) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a list of tables does not match its checksum",
        ));
    }
    Ok(())
}

/// fjall does not sync every directory that it creates.
fn sync_directories(directory: &Path) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let path = entry?.path();
        if path.is_dir() {
            sync_directories(&path)?;
        }
    }
    paxos::directory::sync(directory)
}

impl Engine for Fjall {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        Ok(Box::new(View(self.database.snapshot(), self.state.clone())))
    }

    /// The batch is sorted, so it can become a table at once. That avoids the journal, which fjall may refuse after a power failure.
    fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let mut table = self.state.start_ingestion().map_err(to_io)?;
        for &(key, value) in batch {
            match value {
                Some(value) => table.write(key, value).map_err(to_io)?,
                None => table.write_tombstone(key).map_err(to_io)?,
            }
        }
        table.finish().map_err(to_io)
    }
}

impl EngineView for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(&self.1, key).map_err(to_io)?.map(|value| value.to_vec()))
    }

    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        for entry in scan.order(self.0.range(&self.1, scan.start..scan.end)) {
            let (key, value) = entry.into_inner().map_err(to_io)?;
            if !visit(&key, &value) {
                break;
            }
        }
        Ok(())
    }
}

fn to_io(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => error,
        fjall::Error::Locked | fjall::Error::Poisoned | fjall::Error::InvalidVersion(_) => {
            io::Error::other(error)
        }
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}
