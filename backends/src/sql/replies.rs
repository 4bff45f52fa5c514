//! The table of [kept replies](KeptReplies). The first command with an idempotency key creates it. Its rows differ
//! between replicas.

use paxos::internal::service::{Call, KeptReplies};
use sqlx::SqliteConnection;

pub(super) async fn keep(
    connection: &mut SqliteConnection,
    call: &Call<'_>,
    reply: &[u8],
) -> sqlx::Result<()> {
    let keep = sqlx::query(
        "CREATE TABLE IF NOT EXISTS paxos_replies (slot, id, reply, PRIMARY KEY (slot, id)) WITHOUT ROWID;
         REPLACE INTO paxos_replies VALUES ($1, $2, $3)",
    );
    let keep = keep.bind(call.logged.slot.0.cast_signed()).bind(call.id.to_string()).bind(reply);
    keep.execute(connection).await.map(drop)
}

pub(super) async fn forget(connection: &mut SqliteConnection, kept: &KeptReplies) -> sqlx::Result<()> {
    let exists = sqlx::query("SELECT 1 FROM sqlite_schema WHERE name = 'paxos_replies'");
    if (kept.obsolete().is_none() && kept.released().is_empty())
        || exists.fetch_optional(&mut *connection).await?.is_none()
    {
        return Ok(());
    }
    if let Some(slots) = kept.obsolete() {
        let delete = sqlx::query("DELETE FROM paxos_replies WHERE slot < ?").bind(slots.end.0.cast_signed());
        delete.execute(&mut *connection).await?;
    }
    for (slot, id) in kept.released() {
        let delete = sqlx::query("DELETE FROM paxos_replies WHERE slot = ? AND id = ?");
        delete.bind(slot.0.cast_signed()).bind(id.to_string()).execute(&mut *connection).await?;
    }
    Ok(())
}

pub(super) async fn find(connection: &mut SqliteConnection, call: &Call<'_>) -> sqlx::Result<Vec<u8>> {
    let find = sqlx::query_scalar("SELECT reply FROM paxos_replies WHERE slot = ? AND id = ?");
    find.bind(call.logged.slot.0.cast_signed()).bind(call.id.to_string()).fetch_one(connection).await
}
