//! Schema migrations.
//!
//! A migration is a command that carries its script, so all replicas run it at the same slot, including those
//! whose program predates it.

use bytes::Bytes;
use paxos::{ProposeError, sessions::Command};
use sqlx::{AssertSqlSafe, SqliteConnection};
use xxhash_rust::xxh64::xxh64;

use super::{
    Error, SqlService, Transaction,
    behavior::Behavior,
    digest::{self, Table},
    findings::Obstacle,
    orphans::Orphans,
    policy::Caller,
    random::Random,
    script,
    version::Version,
};

/// Marks a command as a migration. Typed commands cannot collide with it: no CBOR value starts with 0xFF.
const PREFIX: &[u8] = b"\xffmigrate";
/// Marks a migration with a time. It starts a CBOR array of the unassigned simple value 16 and a byte string
/// with a 64-bit length. No typed command has that form, so release 0.2.1 halts at it instead of diverging.
const TIMED_PREFIX: &[u8] = b"\x82\xf0\x5b";
/// Likewise for a seed that one of the other forms follows. Releases up to 0.2.4 halt at it.
const SEEDED_PREFIX: &[u8] = b"\x82\xf1\x5b";
const SEED_BYTES: usize = 32;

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
    /// No longer returned: a node with another SQLite waits instead.
    #[error("{0}")]
    OtherSqlite(String),
    /// This node cannot propose the migration.
    #[error("cannot propose a migration: {0}")]
    Propose(#[from] ProposeError),
}

/// Why a migration was rolled back.
pub(super) struct Rollback {
    pub(super) obstacle: Obstacle,
    pub(super) error: Error<String>,
}

impl From<sqlx::Error> for Rollback {
    fn from(error: sqlx::Error) -> Self {
        Self { obstacle: Obstacle::Other, error: error.into() }
    }
}

pub(super) struct Migration {
    pub(super) version: u32,
    pub(super) script: String,
    /// What `'now'` evaluates to, in milliseconds since the Unix epoch.
    pub(super) unix_ms: Option<i64>,
    /// For `random()`. Without it, the rules of release 0.2.4 apply, so that a script that has failed there fails in a replay.
    pub(super) seed: Option<Vec<u8>>,
}

impl Migration {
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        if let Some(body) = framed(payload, SEEDED_PREFIX) {
            let (seed, inner) = body.split_at_checked(SEED_BYTES)?;
            return Some(Self { seed: Some(seed.to_vec()), ..Self::decode_unseeded(inner)? });
        }
        Self::decode_unseeded(payload)
    }

    fn decode_unseeded(payload: &[u8]) -> Option<Self> {
        let (unix_ms, rest) = match framed(payload, TIMED_PREFIX).and_then(<[u8]>::split_first_chunk) {
            Some((time, rest)) => (Some(i64::from_be_bytes(*time)), rest),
            None => (None, payload.strip_prefix(PREFIX)?),
        };
        let (version, script) = rest.split_first_chunk()?;
        Some(Self {
            version: u32::from_be_bytes(*version),
            script: str::from_utf8(script).ok()?.to_owned(),
            unix_ms,
            seed: None,
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let rest = [&self.version.to_be_bytes(), self.script.as_bytes()].concat();
        let unseeded = self
            .unix_ms
            .map_or_else(|| [PREFIX, &rest].concat(), |time| frame(TIMED_PREFIX, &time.to_be_bytes(), &rest));
        self.seed.as_ref().map(|seed| frame(SEEDED_PREFIX, seed, &unseeded)).unwrap_or(unseeded).into()
    }

    /// Runs the script unless it has run already. The outer error may be a fault of this replica.
    pub(super) async fn run<S: SqlService>(
        &self,
        transaction: &mut Transaction,
        has_imported_orphans: bool,
    ) -> sqlx::Result<Result<(), Rollback>> {
        let Self { version, script, unix_ms, .. } = self;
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

        if let Err(error) = self.run_script(transaction).await? {
            return Ok(Err(error));
        }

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
            let error =
                Error::Sql { code: None, message: format!("FOREIGN KEY constraint failed in table {table}") };
            return Ok(Err(Rollback { obstacle: Obstacle::Orphans, error }));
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

    async fn run_script(&self, transaction: &mut Transaction) -> sqlx::Result<Result<(), Rollback>> {
        let is_lenient = self.seed.is_some();
        transaction.enter(if is_lenient { Caller::Migration } else { Caller::StrictMigration })?;
        transaction.connection.hooks().now_ms = self.unix_ms;
        transaction.connection.hooks().random = self.seed.clone().map(Random::new);
        transaction.connection.hooks().has_lacked_time = false;
        let mut failure = None;
        for statement in script::statements(&self.script).filter(|it| !is_lenient || !it.is_redundant()) {
            if let Err(error) = sqlx::raw_sql(AssertSqlSafe(statement.sql)).execute(&mut *transaction).await {
                failure = Some((statement, error));
                break;
            }
        }
        let verdict = transaction.leave().await?;
        if is_lenient {
            clean_up(transaction.connection.sqlx()).await?;
        }
        let Some((statement, error)) = failure else {
            return Ok(verdict.map_or(Ok(()), |error| Err(Rollback { obstacle: Obstacle::Other, error })));
        };
        let is_refused = matches!(verdict, Some(Error::Sql { code: None, .. })) || statement.is_redundant();
        let error = verdict.unwrap_or_else(|| error.into());
        let message = format!(
            "the statement in {}{}{error}",
            statement.describe(),
            if is_refused { " is refused: " } else { " fails: " }
        );
        let obstacle = if transaction.connection.hooks().has_lacked_time {
            Obstacle::NoTime
        } else if is_refused {
            Obstacle::Rule
        } else {
            Obstacle::Other
        };
        Ok(Err(Rollback { obstacle, error: Error::Sql { code: None, message } }))
    }
}

/// Removes what a script has left in the connection, which a replica that restarts would not have.
async fn clean_up(connection: &mut SqliteConnection) -> sqlx::Result<()> {
    let temporaries = sqlx::query_scalar::<_, String>(
        r#"SELECT format('DROP %s IF EXISTS temp."%w";', type, name) FROM temp.sqlite_schema
           WHERE name NOT GLOB 'paxos_*' AND name NOT GLOB 'sqlite_*' ORDER BY rowid"#,
    );
    let drops = temporaries.persistent(false).fetch_all(&mut *connection).await?.concat();
    sqlx::raw_sql(AssertSqlSafe(drops)).execute(connection).await.map(drop)
}

fn frame(prefix: &[u8], head: &[u8], rest: &[u8]) -> Vec<u8> {
    [prefix, &((head.len() + rest.len()) as u64).to_be_bytes(), head, rest].concat()
}

fn framed<'a>(payload: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let (length, body) = payload.strip_prefix(prefix)?.split_first_chunk()?;
    (u64::from_be_bytes(*length) == body.len() as u64).then_some(body)
}

/// The session commands that run all migrations of `S` at the time `unix_ms`.
pub fn migration_commands<S: SqlService>(unix_ms: i64) -> Vec<Bytes> {
    let migration = |(version, script): (u32, &&str)| Migration {
        version,
        script: (*script).to_owned(),
        unix_ms: Some(unix_ms),
        seed: Some(vec![version as u8; SEED_BYTES]),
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
    if Version::is_command(payload) {
        return Some("the version of SQLite".into());
    }
    let Migration { version, script, .. } = Migration::decode(payload)?;
    Some(format!("migration {version}: {}", script::one_line(&script)))
}
