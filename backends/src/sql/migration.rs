//! Schema migrations.
//!
//! A migration is a command that carries its script, so all replicas run it at the same slot, including those
//! whose program predates it.

use std::time::Duration;

use bytes::Bytes;
use paxos::{
    Group, ProposeError,
    sessions::{Answer, Command},
};
use sqlx::AssertSqlSafe;
use xxhash_rust::xxh64::xxh64;

use super::{
    Error, SqlService, Transaction,
    behavior::Behavior,
    digest::{self, Table},
    orphans::Orphans,
    policy::Caller,
};

/// Marks a command as a migration. Typed commands cannot collide with it: no CBOR value starts with 0xFF.
const PREFIX: &[u8] = b"\xffmigrate";
/// Marks a migration with a time. It starts a CBOR array of the unassigned simple value 16 and a byte string
/// with a 64-bit length. No typed command has that form, so release 0.2.1 halts at it instead of diverging.
const TIMED_PREFIX: &[u8] = b"\x82\xf0\x5b";
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why [`Database::migrate`](super::Database::migrate) did not reach the latest schema. Earlier migrations
/// remain applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// The migration was rolled back on every replica.
    #[error("migration {version} failed: {reason}")]
    Failed {
        /// The migration's position in [`SqlService::MIGRATIONS`], counted from 1.
        version: u32,
        /// The error text.
        reason: String,
    },
    /// This program's SQLite computes other results than that of the group; see [`SqlService::UNAFFECTED_BY`].
    #[error("{0}")]
    OtherSqlite(String),
    /// This node cannot propose the migration.
    #[error("cannot propose a migration: {0}")]
    Propose(#[from] ProposeError),
}

pub(super) struct Migration {
    pub(super) version: u32,
    pub(super) script: String,
    /// What `'now'` evaluates to, in milliseconds since the Unix epoch.
    pub(super) unix_ms: Option<i64>,
}

impl Migration {
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        let (unix_ms, rest) = if let Some(timed) = payload.strip_prefix(TIMED_PREFIX) {
            let (length, body) = timed.split_first_chunk()?;
            let (time, rest) =
                body.split_first_chunk().filter(|_| u64::from_be_bytes(*length) == body.len() as u64)?;
            (Some(i64::from_be_bytes(*time)), rest)
        } else {
            (None, payload.strip_prefix(PREFIX)?)
        };
        let (version, script) = rest.split_first_chunk()?;
        Some(Self {
            version: u32::from_be_bytes(*version),
            script: str::from_utf8(script).ok()?.to_owned(),
            unix_ms,
        })
    }

    fn encode(&self) -> Bytes {
        let rest = [&self.version.to_be_bytes(), self.script.as_bytes()].concat();
        let Some(time) = self.unix_ms.map(i64::to_be_bytes) else { return [PREFIX, &rest].concat().into() };
        [TIMED_PREFIX, &((time.len() + rest.len()) as u64).to_be_bytes(), &time, &rest].concat().into()
    }

    /// Returns once this node has applied the migration. The state machine replies with the error text, which
    /// is empty on success.
    pub(super) async fn propose(&self, group: &Group) -> Result<(), MigrationError> {
        let reply = propose_idempotent(group, self.encode()).await?;
        let reason = match Answer::decode(&reply) {
            Some(Answer::Reply(reason)) if reason.is_empty() => return Ok(()),
            Some(Answer::Reply(reason)) => String::from_utf8_lossy(&reason).into_owned(),
            _ => "the group does not run this database".into(),
        };
        let hint = match self.unix_ms {
            None if reason.contains("set_time") => " For a migration, call `Database::migrate_at`.",
            None if reason.starts_with("FOREIGN KEY") => {
                " If release 0.2.1 imported these orphans, call `Database::migrate_at`."
            }
            _ => "",
        };
        Err(MigrationError::Failed { version: self.version, reason: reason + hint })
    }

    /// Runs the script unless it has run already. The outer error may be a fault of this replica.
    pub(super) async fn run<S: SqlService>(
        &self,
        transaction: &mut Transaction,
        has_imported_orphans: bool,
    ) -> sqlx::Result<Result<(), Error<String>>> {
        let Self { version, script, unix_ms } = self;
        let connection = transaction.connection.sqlx();
        let known = sqlx::query_as(
            "SELECT coalesce(max(version), 0), (SELECT script FROM paxos_migrations WHERE version = ?) FROM paxos_migrations",
        );
        let (current, earlier): (i64, Option<String>) =
            known.bind(version).persistent(false).fetch_one(&mut *connection).await?;
        match earlier {
            Some(earlier) if earlier == *script => return Ok(Ok(())),
            Some(_) => {
                let why = "it differs from the script that has run under this number; restore it and append a new one";
                return Err(sqlx::Error::InvalidArgument(why.into()));
            }
            None if i64::from(*version) != current + 1 => {
                return Err(sqlx::Error::InvalidArgument(format!(
                    "the next migration is number {}",
                    current + 1
                )));
            }
            None => {}
        }
        // Where release 0.2.1 may run the same migration, every orphan must fail it, as it does there.
        let keeps_orphans = S::FOREIGN_KEYS && (has_imported_orphans || unix_ms.is_some());
        let orphans = if keeps_orphans { Some(Orphans::find(connection).await?) } else { None };
        // The triggers name every column, which would make `DROP COLUMN` fail.
        sqlx::raw_sql(AssertSqlSafe(digest::drop_triggers(connection).await?)).execute(connection).await?;

        transaction.enter(Caller::Migration)?;
        transaction.connection.hooks().now_ms = *unix_ms;
        let result = sqlx::raw_sql(AssertSqlSafe(script.as_str())).execute(&mut *transaction).await;
        if let Some(error) = transaction.leave().await? {
            return Ok(Err(error));
        }
        result?;

        let connection = transaction.connection.sqlx();
        let violated = match orphans {
            Some(orphans) => orphans.added(connection).await?,
            None if S::FOREIGN_KEYS => {
                let first =
                    sqlx::query_scalar("SELECT min(\"table\") FROM pragma_foreign_key_check HAVING count(*)");
                first.persistent(false).fetch_optional(&mut *connection).await?
            }
            None => None,
        };
        if let Some(table) = violated {
            return Err(sqlx::Error::InvalidArgument(format!(
                "FOREIGN KEY constraint failed in table {table}"
            )));
        }
        let triggers: String = digest::tables(connection).await?.iter().map(Table::create_triggers).collect();
        sqlx::raw_sql(AssertSqlSafe(triggers)).execute(&mut *connection).await?;
        let record = sqlx::query("INSERT INTO paxos_migrations VALUES (?, ?)").bind(version).bind(script);
        record.persistent(false).execute(connection).await?;
        // The stored digest covers only the script. A full comparison follows each migration, and covers the rows.
        let mut hooks = transaction.connection.hooks();
        hooks.digest = hooks.digest.wrapping_add(xxh64(script.as_bytes(), (*version).into()));
        Ok(Ok(()))
    }
}

/// The session commands that run all migrations of `S` at the time `unix_ms`.
pub fn migration_commands<S: SqlService>(unix_ms: i64) -> Vec<Bytes> {
    let migration = |(version, script): (u32, &&str)| Migration {
        version,
        script: (*script).to_owned(),
        unix_ms: Some(unix_ms),
    };
    let declaration =
        futures_executor::block_on(Behavior::own()).ok().filter(|own| *own != Behavior::legacy());
    let migrations = (1..).zip(S::MIGRATIONS).map(|it| migration(it).encode());
    declaration
        .map(Behavior::encode)
        .into_iter()
        .chain(migrations)
        .map(|it| Command::Bare(it).encode())
        .collect()
}

/// One line for a payload that is a migration, or a request for fingerprints.
pub fn describe_builtin(payload: &[u8]) -> Option<String> {
    if payload == super::fingerprint::COMMAND {
        return Some("a comparison of the replicas".into());
    }
    if Behavior::decode(payload).is_some() {
        return Some("the behavior of SQLite".into());
    }
    let Migration { version, script, .. } = Migration::decode(payload)?;
    let words: Vec<_> =
        script.split(|it: char| it.is_whitespace() || it.is_control()).filter(|it| !it.is_empty()).collect();
    Some(format!("migration {version}: {}", words.join(" ")))
}

/// Proposes a command until this node has applied it. It may be applied several times, so it needs no session.
pub(super) async fn propose_idempotent(group: &Group, payload: Bytes) -> Result<Bytes, ProposeError> {
    let command = Command::Bare(payload).encode();
    loop {
        match group.propose(command.clone()).await {
            result @ (Ok(_)
            | Err(
                ProposeError::Stopped(_)
                | ProposeError::Leaving
                | ProposeError::Skipped
                | ProposeError::TooLarge { .. },
            )) => {
                return result;
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}
