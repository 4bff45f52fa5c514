//! The write connection.

mod opening;

use std::{fs::File, io, sync::Arc, time::UNIX_EPOCH};

use futures_executor::block_on;
use paxos::{
    Provenance, Slot,
    internal::service::{Call, KeptReplies},
    service::Context,
};

use super::{
    Error, Outcome, SqlService, Transaction,
    checksums::Commit,
    fault::{self, Cause},
    ffi::HookedConnection,
    indexes,
    migration::{Migration, Rollback},
    policy::Caller,
    readers::Readers,
    replies,
    version::Version,
    wal::Wal,
    watch::Watch,
};

/// What to do with a database that has tables, but not the adapter's `paxos_state`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unreplicated {
    Reject,
    Import,
}

/// The committed contents of `paxos_state`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct State {
    pub(super) applied: Slot,
    pub(super) digest: u64,
    pub(super) provenance: Option<Provenance>,
    has_imported_orphans: bool,
}

impl State {
    const fn commit(self) -> Commit {
        Commit { applied: self.applied.0, digest: self.digest }
    }
}

/// All methods block. After an error, only [`roll_back`](Self::roll_back) and [`close`](Self::close) may be called.
#[derive(Debug)]
pub(super) struct Writer {
    transaction: Transaction,
    state: State,
    /// Whether the schema has, or once had, a deferred foreign key. Without one, the probe is unnecessary.
    may_defer: bool,
    /// `None` for a temporary copy.
    wal: Option<Wal>,
    /// Commits are not synced; syncing this file makes all of them durable.
    wal_file: Arc<File>,
}

impl Writer {
    pub(super) const fn state(&self) -> State {
        self.state
    }

    /// Stores `provenance`, and makes everything durable.
    pub(super) fn set_provenance(&mut self, provenance: Option<Provenance>) -> sqlx::Result<()> {
        let update = sqlx::query("UPDATE paxos_state SET provenance = ?")
            .bind(provenance.map(|provenance| provenance.to_bytes().to_vec()));
        block_on(update.persistent(false).execute(self.connection().sqlx()))?;
        self.state.provenance = provenance;
        Ok(self.wal_file.sync_data()?)
    }

    /// Moves all commits into the database file, unless a reader prevents that.
    pub(super) fn empty_wal(&mut self) -> sqlx::Result<()> {
        self.wal.as_mut().map_or(Ok(()), Wal::empty)?;
        Ok(self.wal_file.sync_data()?)
    }

    /// Starts the transaction of a batch.
    pub(super) fn begin(&mut self) -> sqlx::Result<()> {
        self.transaction.connection.hooks().digest = self.state.digest;
        Ok(self.connection().execute_prepared(c"BEGIN IMMEDIATE")?)
    }

    /// Whether the last command rolled back the whole batch, as `OR ROLLBACK` and `RAISE(ROLLBACK)` do.
    pub(super) fn is_batch_lost(&self) -> bool {
        !self.transaction.connection.in_transaction()
    }

    /// Clears the statement cache. Call it whenever the schema may have changed, because sqlx caches the
    /// columns of each statement.
    pub(super) fn forget_statements(&mut self) -> sqlx::Result<()> {
        block_on(sqlx::Connection::clear_cached_statements(self.connection().sqlx()))
    }

    /// Commits the batch atomically with the slot and the digest.
    pub(super) fn commit(&mut self, applied: Slot, version: &mut Version) -> sqlx::Result<()> {
        block_on(version.store(self.connection().sqlx()))?;
        let digest = self.connection().hooks().digest;
        let slot = applied.0.cast_signed();
        let signed = digest.cast_signed();
        self.connection().execute(&format!(
            "UPDATE paxos_state SET applied = {slot}, digest = {signed} WHERE applied >= 0; COMMIT"
        ))?;
        self.state = State { applied, digest, ..self.state };
        Ok(())
    }

    /// Undoes a batch that has failed, so that it can run again.
    pub(super) fn roll_back<S: SqlService>(&mut self) -> sqlx::Result<()> {
        block_on(self.connection().wait_for_worker())?;
        if !self.is_batch_lost() {
            self.connection().execute("ROLLBACK")?;
        }
        self.connection().hooks().has_write_failed = false;
        self.reset_connection::<S>()
    }

    /// Restores the settings that a migration may change.
    fn reset_connection<S: SqlService>(&mut self) -> sqlx::Result<()> {
        self.connection().enforce_foreign_keys(S::FOREIGN_KEYS)?;
        self.connection()
            .execute("PRAGMA legacy_alter_table = OFF; PRAGMA ignore_check_constraints = OFF")?;
        self.forget_statements()
    }

    /// Reads the record of the version, and rebuilds the indexes that another SQLite has computed.
    pub(super) fn load_version<S: SqlService>(&mut self, readers: &Arc<Readers>) -> sqlx::Result<Version> {
        let applied = self.state.applied;
        let mut version = block_on(Version::load(self.connection().sqlx(), applied))?;
        version.interpreter.awaits_migration = self.lacks_migration::<S>()?;
        let stale = if version.may_have_stale_indexes() {
            block_on(indexes::computed(self.connection().sqlx()))?
        } else {
            Vec::new()
        };
        if !stale.is_empty() {
            self.begin()?;
            for index in stale {
                block_on(indexes::rebuild(self.connection().sqlx(), &index))?;
            }
            self.commit(applied, &mut version)?;
            self.maintain_wal(readers)?;
        }
        Ok(version)
    }

    pub(super) fn lacks_migration<S: SqlService>(&mut self) -> sqlx::Result<bool> {
        let lacks =
            sqlx::query_scalar("SELECT count(*) < ? FROM paxos_migrations").bind(S::MIGRATIONS.len() as u32);
        block_on(lacks.persistent(false).fetch_one(self.connection().sqlx()))
    }

    pub(super) fn keep_reply(&mut self, call: &Call<'_>, reply: &[u8]) -> sqlx::Result<()> {
        block_on(replies::keep(self.connection().sqlx(), call, reply))
    }

    pub(super) fn forget_replies(&mut self, kept: &KeptReplies) -> sqlx::Result<()> {
        block_on(replies::forget(self.connection().sqlx(), kept))
    }

    /// Includes the batch so far.
    pub(super) fn digest(&self) -> u64 {
        self.transaction.connection.hooks().digest
    }

    /// Call it after each commit.
    pub(super) fn maintain_wal(&mut self, readers: &Arc<Readers>) -> sqlx::Result<()> {
        let Some(wal) = &mut self.wal else { return Ok(()) };
        wal.maintain(&mut self.transaction.connection, readers, self.state.commit())
    }

    /// Executes one command of the batch. The outer error is a fault of this replica.
    pub(super) fn apply<S: SqlService>(
        &mut self,
        command: S::Command,
        watch: &Watch<'_>,
    ) -> sqlx::Result<Outcome<S>> {
        self.run::<S, _>(watch, async |it| S::apply(it, command).await)
    }

    /// Reads the timer within the batch. One that fails on every replica is not due.
    pub(super) fn timer<S: SqlService>(
        &mut self,
        watch: &Watch<'_>,
    ) -> sqlx::Result<Option<(std::time::SystemTime, S::Command)>> {
        Ok(self.run::<S, _>(watch, async |it| Ok(S::timer(it).await?))?.unwrap_or_default())
    }

    /// Runs the service's code under the rules for a command.
    fn run<S: SqlService, T>(
        &mut self,
        watch: &Watch<'_>,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, Error<S::Rejection>>,
    ) -> sqlx::Result<Result<T, Error<S::Rejection>>> {
        self.in_savepoint(|this| {
            this.transaction.enter(Caller::Command)?;
            if let Some(since) = Context::current().and_then(|it| it.time.duration_since(UNIX_EPOCH).ok()) {
                this.transaction.set_time(since.as_millis().try_into().unwrap_or(i64::MAX));
            }
            let outcome = this.transaction.supervise(watch.command(), work)?;
            let outcome = block_on(this.transaction.leave())?.map_or(outcome, Err);
            if outcome.is_ok() && S::FOREIGN_KEYS && this.may_defer && this.is_violation_count_negative()? {
                return Ok(Err(Error::foreign_key()));
            }
            Ok(outcome)
        })
    }

    /// Whether SQLite's counter of deferred foreign key violations, which is not positive, is below zero.
    ///
    /// That happens when a command resolves a violation that was never counted, such as an imported orphan.
    /// `COMMIT` requires zero, and a later command of the batch could hide a violation of its own. SQLite
    /// reports only whether the counter is positive, so this adds one violation and asks again.
    fn is_violation_count_negative(&mut self) -> io::Result<bool> {
        let connection = self.connection();
        connection.execute_prepared(c"INSERT INTO temp.paxos_probe VALUES (1, 2)")?;
        let is_negative = !connection.has_deferred_violations()?;
        connection.execute_prepared(c"DELETE FROM temp.paxos_probe WHERE id = 1")?;
        Ok(is_negative)
    }

    /// Executes one migration of the batch. The outer error is a fault of this replica.
    pub(super) fn migrate<S: SqlService>(
        &mut self,
        migration: &Migration,
        watch: &Watch<'_>,
    ) -> sqlx::Result<Result<(), Rollback>> {
        self.may_defer |= migration.script.to_ascii_lowercase().contains("deferred");
        // Rebuilding a table drops the old table, which would trigger cascading deletes. Foreign keys are
        // checked after the script instead.
        self.connection().enforce_foreign_keys(false)?;
        let outcome = self.in_savepoint(|this| {
            let has_orphans = this.state.has_imported_orphans;
            let run = async |it: &mut Transaction| {
                let outcome = migration.run::<S>(it, has_orphans).await;
                it.connection.wait_for_worker().await.and(outcome)
            };
            match this.transaction.supervise(watch.migration(), run)? {
                Err(error) if fault::cause(&error) == Cause::Data => Ok(Err(error.into())),
                result => result,
            }
        })?;
        self.reset_connection::<S>()?;
        Ok(outcome)
    }

    /// Runs `action`, and undoes its changes if the inner result is an error.
    fn in_savepoint<T, E>(
        &mut self,
        action: impl FnOnce(&mut Self) -> sqlx::Result<Result<T, E>>,
    ) -> sqlx::Result<Result<T, E>> {
        let digest = self.connection().hooks().digest;
        self.connection().execute_prepared(c"SAVEPOINT paxos_command")?;
        let outcome = action(self)?;
        if self.is_batch_lost() {
            return Ok(outcome);
        }
        if outcome.is_err() {
            self.connection().execute_prepared(c"ROLLBACK TO paxos_command")?;
            self.connection().hooks().digest = digest;
        }
        self.connection().execute_prepared(c"RELEASE paxos_command")?;
        Ok(outcome)
    }

    const fn connection(&mut self) -> &mut HookedConnection {
        &mut self.transaction.connection
    }
}
