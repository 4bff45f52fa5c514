//! Proposes what a node needs in the log before it serves: its version of SQLite, and its migrations.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use paxos::{
    Group, ProposeError, Slot,
    alarm::AlarmKind,
    internal::GroupExt as _,
    node::Condition,
    sessions::{Answer, Command},
};
use tokio::time::sleep;

use super::{
    MigrationError, SqlService, ffi::lock, findings::Obstacle, migration::Migration, readers::Readers,
    version::Version,
};

const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn run<S: SqlService>(
    readers: &Arc<Readers>,
    group: &Group,
    unix_ms: Option<i64>,
) -> Result<(), MigrationError> {
    loop {
        let result = attempt::<S>(readers, group, unix_ms).await;
        // A node that catches up can find that the group has another SQLite.
        let is_interrupted =
            matches!(result, Ok(false) | Err(MigrationError::Propose(ProposeError::Stopped(_))));
        if !is_interrupted || (result.is_err() && !is_on_standby(group)) {
            return result.map(drop);
        }
        if let Some(why) = group.halted() {
            return Err(ProposeError::Stopped(why.into()).into());
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns whether it has finished.
async fn attempt<S: SqlService>(
    readers: &Arc<Readers>,
    group: &Group,
    unix_ms: Option<i64>,
) -> Result<bool, MigrationError> {
    let stored = readers.read(async |connection| {
        let scripts = sqlx::query_scalar::<_, String>("SELECT script FROM paxos_migrations ORDER BY version");
        Ok((
            scripts.fetch_all(&mut *connection).await?,
            Version::load(connection, Slot::ZERO).await?.declarations(),
        ))
    });
    // Errors are ignored, since proposing a migration again is harmless.
    let (done, declarations) = stored.await.unwrap_or_default();
    let current = S::MIGRATIONS.iter().zip(&done).take_while(|(script, done)| *script == done).count();
    let is_current = current == S::MIGRATIONS.len();
    if is_on_standby(group) {
        return Ok(is_current && group.condition() == Condition::Standby { awaits_upgrade: true });
    }
    let declared = declare(group.clone(), declarations);
    if is_current {
        // Such a node does not wait for a leader.
        tokio::spawn(declared);
        return Ok(true);
    }
    declared.await?;
    // The peers that are up report their versions meanwhile.
    while group.read_barrier().await.is_err()
        && group.leader().borrow().is_none()
        && group.halted().is_none()
        && !is_on_standby(group)
    {
        sleep(RETRY_DELAY).await;
    }
    if group.do_interpreters_differ() {
        return Ok(false);
    }
    for (version, script) in (1..).zip(S::MIGRATIONS).skip(current) {
        migrate(readers, group, Migration { version, script: (*script).to_owned(), unix_ms, seed: None })
            .await?;
    }
    Ok(true)
}

/// Unlike the group's condition, the alarm also shows a standby that a more severe condition hides.
fn is_on_standby(group: &Group) -> bool {
    group.alarms().text(AlarmKind::Standby).is_some()
}

async fn declare(group: Group, declarations: Vec<Bytes>) -> Result<(), ProposeError> {
    for declaration in declarations {
        propose_idempotent(&group, declaration).await?;
    }
    Ok(())
}

/// Returns once this node has applied the migration. It uses the rules of earlier releases, unless they refuse the script.
async fn migrate(
    readers: &Arc<Readers>,
    group: &Group,
    mut migration: Migration,
) -> Result<(), MigrationError> {
    let failed = |reason| MigrationError::Failed { version: migration.version, reason };
    let obstacle = || lock(&readers.findings.obstacles).get(&group.node()).copied();
    let mut reason = propose(group, &migration).await?;
    // If `readers` are not those of the group's machine, the obstacle is unknown. Another attempt is harmless.
    if !reason.is_empty() && matches!(obstacle(), Some(Obstacle::Rule) | None) {
        let seed = readers
            .read(async |connection| sqlx::query_scalar("SELECT randomblob(32)").fetch_one(connection).await);
        migration.seed = Some(seed.await.map_err(|error| failed(error.to_string()))?);
        reason = propose(group, &migration).await?;
    }
    let hint = match (migration.unix_ms, obstacle()) {
        _ if reason.is_empty() => return Ok(()),
        (None, Some(Obstacle::NoTime)) => " For a migration, call `Database::migrate_at`.",
        (None, Some(Obstacle::Orphans)) => {
            " If release 0.2.1 imported these orphans, call `Database::migrate_at`."
        }
        _ => "",
    };
    Err(failed(reason + hint))
}

/// Returns the error text, which is empty on success.
async fn propose(group: &Group, migration: &Migration) -> Result<String, ProposeError> {
    Ok(match Answer::decode(&propose_idempotent(group, migration.encode()).await?) {
        Some(Answer::Reply(reason)) => String::from_utf8_lossy(&reason).into_owned(),
        _ => "the group does not run this database".into(),
    })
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
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
