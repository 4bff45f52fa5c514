//! Opening a database, and the handle through which the application migrates, reads and backs it up.

use std::{fmt, io, marker::PhantomData, path::Path, sync::Arc};

use paxos::{Group, Slot, sessions::Sessions};
use sqlx::SqliteConnection;

use super::{
    MigrationError, Options, SqlMachine, SqlService,
    migration::Migration,
    readers::{Readers, View},
    snapshot,
    writer::Unreplicated,
};

/// Opens this node's copy of the database, or creates an empty one. Returns the machine for
/// [`add_group`](paxos::Node::add_group) or [`join_group`](paxos::Node::join_group), and a handle.
///
/// # Errors
///
/// The file is in use by another replica, is damaged, or holds data that was not written through a group (use
/// [`import`] for such a file).
pub fn open<S: SqlService>(
    path: impl AsRef<Path>,
    options: Options,
) -> io::Result<(Sessions<SqlMachine<S>>, Database<S>)> {
    open_with(path.as_ref(), options, Unreplicated::Reject)
}

/// Opens an existing file or a backup, for [`bootstrap_group`](paxos::Node::bootstrap_group) on one node.
///
/// This reads every row once and switches the file to WAL mode. It adds two tables of its own, and three
/// triggers to each existing table, all named `paxos_*`. From then on, other programs cannot change the rows.
///
/// # Errors
///
/// The file does not exist, is in use, or is damaged.
pub fn import<S: SqlService>(
    path: impl AsRef<Path>,
    options: Options,
) -> io::Result<(Sessions<SqlMachine<S>>, Database<S>)> {
    let path = path.as_ref();
    path.metadata().map_err(|error| with_path(path, error.into()))?;
    open_with(path, options, Unreplicated::Import)
}

fn open_with<S: SqlService>(
    path: &Path,
    options: Options,
    unreplicated: Unreplicated,
) -> io::Result<(Sessions<SqlMachine<S>>, Database<S>)> {
    // Resolve symbolic links: a restore renames a file over this path, and must replace the database rather
    // than a link to it.
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let limits = options.sessions;
    let readers = Arc::new(Readers::new(&path, options));
    let machine =
        SqlMachine::open(Arc::clone(&readers), unreplicated).map_err(|error| with_path(&path, error))?;
    Ok((Sessions::with_limits(machine, limits), Database { readers, service: PhantomData }))
}

pub(super) fn with_path(path: &Path, error: sqlx::Error) -> io::Error {
    let (kind, why) = match error {
        sqlx::Error::Io(error) => (error.kind(), error.to_string()),
        error => (io::ErrorKind::Other, error.to_string()),
    };
    io::Error::new(kind, format!("{}: {why}", path.display()))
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
    /// node yet, the call waits until the node has caught up with a leader.
    ///
    /// # Errors
    ///
    /// A script failed or was edited after it had run, or the group has stopped.
    pub async fn migrate(&self, group: &Group) -> Result<(), MigrationError> {
        let done = self.read(async |connection| {
            sqlx::query_scalar("SELECT script FROM paxos_migrations ORDER BY version")
                .fetch_all(connection)
                .await
        });
        // Errors are ignored: this read only saves work, since proposing a migration again is harmless.
        let done: Vec<String> = done.await.unwrap_or_default();
        let current = S::MIGRATIONS.iter().zip(&done).take_while(|(script, done)| *script == done).count();
        for (version, script) in (1..).zip(S::MIGRATIONS).skip(current) {
            Migration { version, script: (*script).to_owned() }.propose(group).await?;
        }
        Ok(())
    }

    /// Runs `read` in a read transaction, on a blocking thread. It sees what this node has applied; call
    /// [`Group::read_barrier`] first to make it linearizable.
    ///
    /// Prefer this to connections of your own: those keep reading the old file after a snapshot has replaced
    /// it.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl AsyncFnOnce(&mut SqliteConnection) -> sqlx::Result<T> + Send + 'static,
    ) -> sqlx::Result<T> {
        self.with_view(|mut view| view.run(read)).await
    }

    /// Copies the state that this node has applied to a new file at `path`, and returns the last applied slot
    /// in the copy.
    ///
    /// Commands continue meanwhile. The backup is an ordinary, writable SQLite database, and appears at
    /// `path` only once it is complete and durable.
    pub async fn backup(&self, path: impl AsRef<Path>) -> io::Result<Slot> {
        let target = path.as_ref().to_owned();
        let backup = self.with_view(move |view| snapshot::back_up(view.for_copy(), &target));
        backup.await.map_err(|error| with_path(path.as_ref(), error))
    }

    async fn with_view<T: Send + 'static>(
        &self,
        action: impl FnOnce(View) -> sqlx::Result<T> + Send + 'static,
    ) -> sqlx::Result<T> {
        let readers = Arc::clone(&self.readers);
        tokio::task::spawn_blocking(move || action(readers.view()?)).await.map_err(io::Error::from)?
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
