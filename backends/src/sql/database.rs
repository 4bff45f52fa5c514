//! Opening a database, and the handle through which the application migrates, reads and backs it up.

use std::{
    fmt, io,
    marker::PhantomData,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures_executor::block_on;
use paxos::{
    Group, Slot,
    internal::{directory::Lock, service::MachineExt as _},
    service::Machine,
};
use sqlx::{SqliteConnection, sqlite::SqliteConnectOptions};

use super::{
    Fingerprint, MigrationError, Options, SqlMachine, SqlService,
    error::{result_code, with_path},
    ffi::lock,
    files,
    findings::Progress,
    fingerprint, integrity, migrator, preflight,
    readers::Readers,
    scans, service, snapshot, vacuum,
    writer::Unreplicated,
};

/// How often a caller looks for the result of a fingerprint.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Opens this node's copy of the database, or creates an empty one. Returns the machine for
/// [`Replica::start`](paxos::service::Replica::start), and a handle.
///
/// # Errors
///
/// The file is in use by another replica, is damaged, or holds data that was not written through a group (use
/// [`import`] for such a file).
pub fn open<S: SqlService>(
    path: impl AsRef<Path>,
    options: Options,
) -> io::Result<(Machine<SqlMachine<S>>, Database<S>)> {
    let (path, lock) = claim(path.as_ref())?;
    open_with(&path, lock, options, Unreplicated::Reject).map_err(|error| with_path(&path, error))
}

/// Like [`open`], for a node whose peers can replace a file that is too damaged to be opened. That file is kept.
pub fn open_replaceable<S: SqlService>(
    path: &Path,
    options: Options,
) -> io::Result<(Machine<SqlMachine<S>>, Database<S>)> {
    let (path, lock) = claim(path)?;
    match open_with(&path, lock, options.clone(), Unreplicated::Reject) {
        Err(error) if is_unreadable(&error) => {
            let why = with_path(&path, error);
            tracing::error!(%why, "the SQLite file is damaged; keeping it with the suffix -damaged, and taking a peer's");
            let (path, lock) = claim(&path)?;
            files::keep_earlier_damaged(&path)?;
            files::keep_damaged(&path)?;
            files::remove(&path)?;
            open_with(&path, lock, options, Unreplicated::Reject)
        }
        opened => opened,
    }
    .map_err(|error| with_path(&path, error))
}

fn is_unreadable(error: &sqlx::Error) -> bool {
    // SQLite has no code of its own for a wrong schema format in the header, of which there has been no new one since 2006.
    error.as_database_error().is_some_and(|it| it.message() == "unsupported file format")
        || (result_code(error).is_some() && integrity::is_damage(error))
}

/// Opens an existing file or a backup, for [`bootstrap_group`](paxos::Node::bootstrap_group) on one node.
///
/// This [`check`]s the file and logs the warnings, reads every row, and switches the file to WAL mode. It adds
/// two tables of its own, and three triggers to each existing table, all named `paxos_*`. From then on, other
/// programs cannot change the rows. To keep the original file, use [`import_from`].
///
/// # Errors
///
/// The file does not exist, is in use, is damaged, or has `'localtime'` in its schema.
pub fn import<S: SqlService>(
    path: impl AsRef<Path>,
    options: Options,
) -> io::Result<(Machine<SqlMachine<S>>, Database<S>)> {
    let path = path.as_ref();
    path.metadata().map_err(|error| with_path(path, sqlx::Error::Io(error)))?;
    let (path, lock) = claim(path)?;
    admit::<S>(&path).map_err(|error| with_path(&path, error))?;
    open_with(&path, lock, options, Unreplicated::Import).map_err(|error| with_path(&path, error))
}

/// Copies the database at `source` to the new file `path`, and [imports](import) the copy.
///
/// The copy includes the commits in `source`'s `-wal` file, which `cp` would drop. `source` is not changed.
///
/// # Errors
///
/// `path` exists, or `source` cannot be read, is damaged, or has `'localtime'` in its schema.
pub fn import_from<S: SqlService>(
    source: impl AsRef<Path>,
    path: impl AsRef<Path>,
    options: Options,
) -> io::Result<(Machine<SqlMachine<S>>, Database<S>)> {
    let source = source.as_ref();
    let (path, lock) = claim(path.as_ref())?;
    if path.try_exists()? {
        let why = format!("{} exists; import into an empty directory", path.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }
    source.metadata().map_err(|error| with_path(source, sqlx::Error::Io(error)))?;
    let copy = snapshot::copy_file(source, &path).map_err(|error| with_path(source, error))?;
    admit::<S>(copy.path()).map_err(|error| with_path(source, error))?;
    copy.replace(&path)?;
    open_with(&path, lock, options, Unreplicated::Import).map_err(|error| with_path(&path, error))
}

/// Examines a file that is not replicated yet, without changing it. Returns one line for each thing that will
/// not work after an [`import`], such as a default of `random()` or a missing collation.
///
/// # Errors
///
/// The file cannot be read or is damaged.
pub fn check<S: SqlService>(path: impl AsRef<Path>) -> io::Result<Vec<String>> {
    let file = SqliteConnectOptions::new().filename(&path).read_only(true);
    block_on(preflight::examine::<S>(file)).map_err(|error| with_path(path.as_ref(), error))
}

/// Logs the warnings about a file, and fails if its schema would make the replicas differ.
fn admit<S: SqlService>(path: &Path) -> sqlx::Result<()> {
    // Not read-only: SQLite may have to roll back a journal.
    let mut found = block_on(preflight::examine::<S>(SqliteConnectOptions::new().filename(path)))?;
    let obstacles: Vec<_> = found.extract_if(.., |it| it.ends_with(preflight::LOCAL_TIME)).collect();
    found.iter().for_each(|warning| tracing::warn!("in the imported database, {warning}"));
    if obstacles.is_empty() { Ok(()) } else { Err(sqlx::Error::InvalidArgument(obstacles.join(". "))) }
}

/// Locks the database, and returns its real path. A restore renames a file over that path, and must replace
/// the database rather than a symbolic link to it.
fn claim(path: &Path) -> io::Result<(PathBuf, Lock)> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let lock = files::lock(&path).map_err(|error| with_path(&path, sqlx::Error::Io(error)))?;
    Ok((path, lock))
}

fn open_with<S: SqlService>(
    path: &Path,
    lock: Lock,
    options: Options,
    unreplicated: Unreplicated,
) -> sqlx::Result<(Machine<SqlMachine<S>>, Database<S>)> {
    let limits = options.sessions;
    let readers = Arc::new(Readers::new(path, options, service::extensions::<S>()));
    let machine = SqlMachine::open(Arc::clone(&readers), unreplicated, lock)?;
    Ok((Machine::with_executor(machine, limits), Database { readers, service: PhantomData }))
}

/// A handle to this node's copy of the database. Its methods need a tokio runtime.
pub struct Database<S> {
    readers: Arc<Readers>,
    service: PhantomData<fn() -> S>,
}

impl<S: SqlService> Database<S> {
    /// Runs the scripts in [`SqlService::MIGRATIONS`] that have not run yet, each at the same slot on all
    /// replicas.
    ///
    /// Call this on every node at every start, before serving. If a migration has not been applied on this
    /// node yet, the call waits until the node has caught up with a leader, and all running nodes have the
    /// same SQLite.
    ///
    /// # Errors
    ///
    /// A script failed or was edited after it had run, or the group has stopped.
    pub async fn migrate(&self, group: &Group) -> Result<(), MigrationError> {
        migrator::run::<S>(&self.readers, group, None).await
    }

    /// Like [`migrate`](Self::migrate), for scripts that read the clock: `'now'` evaluates to `unix_ms`, in
    /// milliseconds since the Unix epoch. It also keeps the orphan rows of a file that release 0.2.1 imported.
    ///
    /// A replica that runs release 0.2.1 halts at such a migration until it is upgraded, so upgrade all
    /// replicas first.
    pub async fn migrate_at(&self, group: &Group, unix_ms: i64) -> Result<(), MigrationError> {
        migrator::run::<S>(&self.readers, group, Some(unix_ms)).await
    }

    /// Runs `read` in a read transaction, on a blocking thread. It sees what this node has applied; call
    /// [`Group::read_barrier`] first to make it linearizable.
    ///
    /// Prefer this to connections of your own: those keep reading the old file after a snapshot has replaced
    /// it.
    ///
    /// # Errors
    ///
    /// [`PoolTimedOut`](sqlx::Error::PoolTimedOut) if this node is overloaded. 32 calls run at once, or
    /// [`Options::readers`] if that is more. Up to 4,096 others wait, each for at most [`Options::query_timeout`].
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl AsyncFnOnce(&mut SqliteConnection) -> sqlx::Result<T> + Send + 'static,
    ) -> sqlx::Result<T> {
        self.readers.read(read).await
    }

    /// Copies the state that this node has applied to a new file at `path`, and returns the last applied slot
    /// in the copy.
    ///
    /// Commands continue meanwhile. The backup is an ordinary, writable SQLite database, and appears at
    /// `path` only once it is complete, verified and durable.
    pub async fn backup(&self, path: impl AsRef<Path>) -> io::Result<Slot> {
        let target = path.as_ref().to_owned();
        let backup =
            self.readers.run_job(move |readers| snapshot::back_up(readers.view()?.for_copy(), &target));
        backup.await.map_err(|error| with_path(path.as_ref(), error))
    }

    /// Checks every page and index of this node's file, as the [scrub](Options::scrub_interval) does.
    ///
    /// # Errors
    ///
    /// [`InvalidData`](io::ErrorKind::InvalidData) if the file is damaged.
    pub async fn verify(&self) -> io::Result<()> {
        let verified = self.readers.run_job(|readers| scans::verify(readers, &AtomicBool::new(false))).await;
        verified.map_err(|error| with_path(&self.readers.path, error))
    }

    /// The damage that a read, a scrub, [`verify`](Self::verify), a snapshot or a backup has found in this node's
    /// file. The replica then takes a healthy peer's database, if there is one.
    pub fn damage(&self) -> Option<String> {
        self.readers.damage()
    }

    /// Makes every replica compute its [`Fingerprint`] at the same slot, and returns this node's. The others
    /// log theirs, and return it from [`fingerprint`](Self::fingerprint). Commands continue meanwhile.
    ///
    /// # Errors
    ///
    /// The group has stopped, the file cannot be read, or a later request cancelled this one.
    pub async fn fingerprint_replicas(&self, group: &Group) -> io::Result<Fingerprint> {
        migrator::propose_idempotent(group, fingerprint::COMMAND.into()).await.map_err(io::Error::other)?;
        self.fingerprint().await
    }

    /// Waits for this node's result of the latest [`fingerprint_replicas`](Self::fingerprint_replicas) that it
    /// has applied. Call [`Group::read_barrier`] first to include one that has returned on another node.
    ///
    /// # Errors
    ///
    /// There was none since this node started, or it failed.
    pub async fn fingerprint(&self) -> io::Result<Fingerprint> {
        loop {
            let progress = lock(&self.readers.findings.fingerprint).clone();
            match progress {
                Progress::NotRequested => {
                    return Err(io::Error::other(
                        "there is no fingerprint; call `fingerprint_replicas` first",
                    ));
                }
                Progress::Running => tokio::time::sleep(POLL_INTERVAL).await,
                Progress::Done(result) => return result.map_err(io::Error::other),
            }
        }
    }

    /// Compacts this node's file, and returns its free pages to the file system. Rowids do not change.
    ///
    /// This node applies no commands meanwhile, so vacuum one node at a time, preferably while it is not the
    /// leader. It needs space for two more copies of the database.
    pub async fn vacuum(&self) -> io::Result<()> {
        let vacuumed = self.readers.run_job(|readers| vacuum::vacuum(readers)).await;
        vacuumed.map_err(|error| with_path(&self.readers.path, error))
    }
}

impl<S> Clone for Database<S> {
    fn clone(&self) -> Self {
        Self { readers: Arc::clone(&self.readers), service: PhantomData }
    }
}

impl<S> fmt::Debug for Database<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("path", &self.readers.path).finish_non_exhaustive()
    }
}
