//! A store's directory: its owner, its lock and its last durable commit.
//!
//! ```text
//! lock         locked by the process that has the store open
//! identity     format, backend, cluster, node and storage id: text, written once
//! last-commit  the number of the last commit that was acknowledged as durable: commit u64, crc32c u32
//! reserve      preallocated space for opening the store on a full disk
//! headroom     preallocated space for the first commits on a full disk
//! origin       written by the node, as is `copied`: see `Storage::paths`
//! inodes/      empty files, for opening the store on a disk without free inodes
//! ```
//!
//! An engine cannot detect that it has lost its latest commits, because a damaged log simply ends earlier.
//! `last-commit` exposes such a loss. It is written after every durable commit but rarely synced, so it costs
//! almost nothing. After a power failure it may lag slightly, which is harmless.

use std::{
    fmt,
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use paxos::{
    ClusterId, Identity, NodeId, StorageId,
    internal::directory,
    record,
    storage::{Owner, StorageError},
};

use super::space::{HEADROOM, INODES, RESERVE};
use crate::log::{
    files::write_all_at,
    names::{is_data, wrong_backend},
};

const LOCK: &str = "lock";
const IDENTITY: &str = "identity";
const LAST_COMMIT: &str = "last-commit";
const TITLE: &str = "paxos storage";
const MAX_IDENTITY_BYTES: u64 = 4_096;
const LAST_COMMIT_BYTES: usize = 8 + 4;

#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    backend: &'static str,
    identity: Identity,
    /// `None` once the store is closed.
    lock: Option<directory::Lock>,
    last_commit: File,
    last_synced: u64,
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.path.display(), f)
    }
}

impl Directory {
    /// Creates the directory if necessary, locks it and checks its owner.
    pub(super) fn open(path: &Path, backend: &'static str, owner: Owner) -> Result<Self, StorageError> {
        directory::create(path).map_err(|error| failed("creating the data directory", path, error))?;
        let lock = lock(path)?;
        restrict_permissions(path).map_err(|error| failed("restricting the permissions of", path, error))?;
        let identity = match read_identity(path, backend)? {
            Some(identity) => identity,
            None => create(path, backend, owner)?,
        };
        check_owner(path, identity, owner)?;
        let (last_commit, last_synced) = open_last_commit(path, identity)?;
        Ok(Self { path: path.to_owned(), backend, identity, lock: Some(lock), last_commit, last_synced })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory, and the engine's folder or database in it.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let engine =
            [self.backend.to_owned(), format!("{}.db", self.backend)].map(|name| self.path.join(name));
        [self.path.clone()].into_iter().chain(engine.into_iter().filter(|path| path.exists())).collect()
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    /// The number of the last commit that is known to be durable.
    pub(super) fn last_synced(&self) -> u64 {
        self.last_synced
    }

    /// Records in `last-commit` that `commit` is durable, without syncing the file.
    pub(super) fn synced(&mut self, commit: u64) -> Result<(), StorageError> {
        self.last_synced = commit;
        let bytes = encode_last_commit(self.identity, commit);
        write_all_at(&self.last_commit, &bytes, 0)
            .map_err(|error| failed("writing", &self.path.join(LAST_COMMIT), error))
    }

    /// Syncs `last-commit`.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        self.last_commit.sync_data().map_err(|error| failed("syncing", &self.path.join(LAST_COMMIT), error))
    }

    /// Writes `identity` and `last-commit` again if they are lost or damaged.
    pub(super) fn repair(&mut self) -> Result<(), StorageError> {
        if !read_identity(&self.path, self.backend).is_ok_and(|found| found == Some(self.identity)) {
            replace(&self.path, IDENTITY, encode_identity(self.backend, self.identity).as_bytes())?;
            tracing::warn!(directory = %self, "rewrote the file {IDENTITY}, which was lost or damaged");
        }
        if !open_last_commit(&self.path, self.identity).is_ok_and(|(_, commit)| commit == self.last_synced) {
            replace(&self.path, LAST_COMMIT, &encode_last_commit(self.identity, self.last_synced))?;
            self.last_commit = open_last_commit(&self.path, self.identity)?.0;
            tracing::warn!(directory = %self, "rewrote the file {LAST_COMMIT}, which was lost or damaged");
        }
        Ok(())
    }

    pub(super) fn unlock(&mut self) {
        self.lock = None;
    }

    pub(super) fn wrong_version(&self, found: u8) -> StorageError {
        wrong_format(&self.path, format!("{found} in a record"))
    }
}

fn failed(doing: &str, path: &Path, error: io::Error) -> StorageError {
    StorageError::io(format!("{doing} {}", path.display()), error)
}

fn wrong_format(path: &Path, found: String) -> StorageError {
    StorageError::WrongFormat {
        directory: path.display().to_string(),
        found,
        expected: record::VERSION.to_string(),
    }
}

fn lock(path: &Path) -> Result<directory::Lock, StorageError> {
    directory::lock(path).map_err(|error| match error {
        TryLockError::WouldBlock => StorageError::Locked { directory: path.display().to_string() },
        TryLockError::Error(error) => failed("locking", &path.join(LOCK), error),
    })
}

/// Creates a store. The identity file is written last, because the store does not exist without it.
fn create(path: &Path, backend: &'static str, owner: Owner) -> Result<Identity, StorageError> {
    refuse_orphans(path)?;
    let identity =
        Identity { cluster: owner.cluster, node: owner.node, storage: StorageId(fastrand::u64(1..)) };
    let last_commit = path.join(LAST_COMMIT);
    write_synced(&last_commit, &encode_last_commit(identity, 0))
        .map_err(|error| failed("writing", &last_commit, error))?;
    replace(path, IDENTITY, encode_identity(backend, identity).as_bytes())?;
    Ok(identity)
}

fn replace(path: &Path, name: &str, contents: &[u8]) -> Result<(), StorageError> {
    let file = path.join(name);
    directory::replace_file(&file, contents).map_err(|error| failed("writing", &file, error))
}

/// Fails if the directory has data but no identity file, so that the data is not overwritten.
fn refuse_orphans(path: &Path) -> Result<(), StorageError> {
    let entries = fs::read_dir(path).map_err(|error| failed("listing", path, error))?;
    for entry in entries {
        let name = entry.map_err(|error| failed("listing", path, error))?.file_name();
        let name = name.to_string_lossy();
        if is_data(&name) && directory::has_data(&path.join(&*name)) {
            return Err(StorageError::Corrupt(format!(
                "{} has {name} but no file \"{IDENTITY}\": its owner cannot be determined",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Restricts access to the current user; earlier versions left permissions to the umask. Unrelated files are
/// not touched, because the store may share its directory.
fn restrict_permissions(path: &Path) -> io::Result<()> {
    directory::make_existing_directory_private(path)?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if is_data(&name) || [LOCK, IDENTITY, LAST_COMMIT, RESERVE, HEADROOM, INODES].contains(&&*name) {
            directory::make_existing_private(&entry.path())?;
        }
    }
    Ok(())
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = directory::private().write(true).create(true).truncate(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn encode_identity(backend: &str, identity: Identity) -> String {
    let fields = format!(
        "{TITLE}\nformat {}\nbackend {backend}\ncluster {:016x}\nnode {}\nstorage {:016x}\n",
        record::VERSION,
        identity.cluster.0,
        identity.node,
        identity.storage.0,
    );
    let checksum = crc32c::crc32c(fields.as_bytes());
    format!("{fields}checksum {checksum:08x}\n")
}

pub(super) fn read_identity(path: &Path, backend: &'static str) -> Result<Option<Identity>, StorageError> {
    let file = path.join(IDENTITY);
    let mut bytes = Vec::new();
    let read = directory::with_descriptors(|| File::open(&file))
        .and_then(|open| open.take(MAX_IDENTITY_BYTES).read_to_end(&mut bytes));
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("reading", &file, error)),
        Ok(_) => {}
    }
    let damaged = || StorageError::Corrupt(format!("{} is damaged", file.display()));
    let text = String::from_utf8(bytes).map_err(|_| damaged())?;
    if !text.starts_with(TITLE) {
        return Err(damaged());
    }
    let (fields, checksum) = text.rsplit_once("checksum ").ok_or_else(damaged)?;
    if u32::from_str_radix(checksum.trim_end(), 16) != Ok(crc32c::crc32c(fields.as_bytes())) {
        return Err(damaged());
    }
    let field = |name: &str| {
        let mut lines = fields.lines().filter_map(|line| line.split_once(' '));
        lines.find(|(key, _)| *key == name).map(|(_, value)| value).ok_or_else(damaged)
    };
    let number = |name, radix| u64::from_str_radix(field(name)?, radix).map_err(|_| damaged());
    if number("format", 10)? != u64::from(record::VERSION) {
        return Err(wrong_format(path, field("format")?.to_owned()));
    }
    if field("backend")? != backend {
        return Err(wrong_backend(path, field("backend")?, backend));
    }
    Ok(Some(Identity {
        cluster: ClusterId(number("cluster", 16)?),
        node: NodeId(number("node", 10)?),
        storage: StorageId(number("storage", 16)?),
    }))
}

fn check_owner(path: &Path, found: Identity, owner: Owner) -> Result<(), StorageError> {
    let wrong = |what, found: String, expected: String| StorageError::WrongIdentity {
        directory: path.display().to_string(),
        what,
        found,
        expected,
    };
    if found.cluster != owner.cluster {
        return Err(wrong("cluster", found.cluster.to_string(), owner.cluster.to_string()));
    }
    if found.node != owner.node {
        return Err(wrong("node", found.node.to_string(), owner.node.to_string()));
    }
    Ok(())
}

fn encode_last_commit(identity: Identity, commit: u64) -> [u8; LAST_COMMIT_BYTES] {
    let number = commit.to_le_bytes();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&identity.storage.0.to_le_bytes()), &number);
    let mut bytes = [0; LAST_COMMIT_BYTES];
    bytes[..8].copy_from_slice(&number);
    bytes[8..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn open_last_commit(path: &Path, identity: Identity) -> Result<(File, u64), StorageError> {
    let file = path.join(LAST_COMMIT);
    let mut bytes = Vec::new();
    let open = directory::with_descriptors(|| OpenOptions::new().read(true).write(true).open(&file))
        .map_err(|error| failed("opening", &file, error))?;
    (&open)
        .take(LAST_COMMIT_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| failed("reading", &file, error))?;
    let number = bytes.first_chunk::<8>().map(|number| u64::from_le_bytes(*number));
    match number {
        Some(commit) if bytes == encode_last_commit(identity, commit) => Ok((open, commit)),
        _ => Err(StorageError::Corrupt(format!(
            "{} is damaged: cannot verify that the store is complete",
            file.display()
        ))),
    }
}
