//! The table of [kept replies](paxos::service::KeptReplies). The first command with an idempotency key creates it. Its rows differ
//! between replicas.

use paxos::{ApplyCommand, Slot};
use sqlx::SqliteConnection;

pub(super) async fn keep(
    connection: &mut SqliteConnection,
    command: &ApplyCommand,
    reply: &[u8],
    obsolete_before: Slot,
) -> sqlx::Result<()> {
    let keep = sqlx::query(
        "CREATE TABLE IF NOT EXISTS paxos_replies (slot, id, reply, PRIMARY KEY (slot, id)) WITHOUT ROWID;
         DELETE FROM paxos_replies WHERE slot < $4;
         REPLACE INTO paxos_replies VALUES ($1, $2, $3)",
    );
    let keep = keep.bind(command.slot.0.cast_signed()).bind(command.id.to_string()).bind(reply);
    keep.bind(obsolete_before.0.cast_signed()).execute(connection).await.map(drop)
}

pub(super) async fn find(connection: &mut SqliteConnection, command: &ApplyCommand) -> sqlx::Result<Vec<u8>> {
    let find = sqlx::query_scalar("SELECT reply FROM paxos_replies WHERE slot = ? AND id = ?");
    find.bind(command.slot.0.cast_signed()).bind(command.id.to_string()).fetch_one(connection).await
}
