//! `KV.BACKUP`: all keys of the cluster, as a file that is read over a connection, piece by piece.

use std::sync::Arc;

use super::{Context, Flags, Row, Run, Told, admin::json};
use crate::{
    backup::running::{NotBegun, Running},
    resp::{is, write},
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "kv.backup",
    2,
    Flags::ADMIN.and(Flags::NO_MULTI).and(Flags::NOSCRIPT),
    Run::Later(|cx| Box::pin(backup(cx))),
    "Backs up all keys: BEGIN tells what there is, NEXT returns a piece of the file, an empty one at its end",
)];

async fn backup(cx: &mut Context<'_>) -> Told {
    let (shared, what) = (cx.shared, cx.args.get(1));
    let slot = Arc::clone(&cx.session.backup);
    let mut running = slot.lock().await;
    if is(what, "BEGIN") {
        // An earlier one ends here, and gives its memory back.
        *running = None;
        let backups = shared.backups.get().ok_or("ERR this node gives no backups")?;
        let settings = &shared.settings;
        let begun = Running::begin(backups, &shared.groups, &settings.cluster, settings.node.0).await;
        let begun = begun.map_err(|error| match error {
            NotBegun::Unread(error) => shared.read_error(&error),
            busy @ NotBegun::Busy => format!("BUSY {busy}"),
        })?;
        json(&begun.facts, cx)?;
        *running = Some(begun);
    } else if is(what, "NEXT") {
        let begun =
            running.as_mut().ok_or("ERR no backup has begun on this connection; send KV.BACKUP BEGIN")?;
        let piece = begun.next().await.map_err(|error| format!("ERR the backup failed: {error}"))?;
        write::bulk(cx.reply, &piece.unwrap_or_default());
    } else {
        return Err("ERR unknown subcommand. Try BEGIN or NEXT.".into());
    }
    Ok(())
}
