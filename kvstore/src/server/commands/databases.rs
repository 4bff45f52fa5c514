//! Databases 0 to 15.

use super::{ALWAYS, Context, Flags, Row, Run, Told};
use crate::{
    machine::{
        DATABASES, Level,
        operations::{self as op, Operation},
    },
    resp::number,
    server::{groups::value, texts::ok},
};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "flushall",
        -1,
        Flags::WRITE,
        Run::Later(|cx| Box::pin(flushall(cx))),
        "Removes all keys of all databases",
    ),
    Row::new(
        "flushdb",
        -1,
        Flags::WRITE,
        Run::Later(|cx| Box::pin(flushdb(cx))),
        "Removes all keys of the selected database",
    ),
    Row::new(
        "select",
        2,
        ALWAYS.and(Flags::FAST),
        Run::Later(|cx| Box::pin(select(cx))),
        "Selects a database, 0 to 15",
    )
    .group("connection"),
    Row::new(
        "swapdb",
        3,
        Flags::WRITE.and(Flags::FAST),
        Run::Later(|cx| Box::pin(swapdb(cx))),
        "Swaps two databases",
    ),
];

async fn flushdb(cx: &mut Context<'_>) -> Told {
    everywhere(&op::FLUSHDB, cx).await
}

async fn flushall(cx: &mut Context<'_>) -> Told {
    // The first level has one database.
    let is_one = cx.shared.gate.level() == Level::FIRST;
    everywhere(if is_one { &op::FLUSHDB } else { &op::FLUSHALL }, cx).await
}

async fn swapdb(cx: &mut Context<'_>) -> Told {
    check("swapdb", cx).await?;
    everywhere(&op::SWAPDB, cx).await
}

/// Has all groups do it, each with the client's arguments.
async fn everywhere(operation: &Operation, cx: &mut Context<'_>) -> Told {
    let operands: Vec<&[u8]> = cx.args.from(1).collect();
    for reply in cx.shared.write_to_all(operation, cx.session.database, &operands).await? {
        value(&reply)?;
    }
    ok(cx.reply);
    Ok(())
}

/// Makes sure that there are several databases: all nodes must know them, and Redis Cluster has one.
async fn check(command: &str, cx: &Context<'_>) -> Told {
    if cx.shared.is_cluster() {
        return Err(format!("ERR {} is not allowed in cluster mode", command.to_uppercase()));
    }
    cx.shared.gate.wait_for(&op::SWAPDB, cx.shared.settings.request_timeout).await;
    cx.shared.gate.refusal(command, &op::SWAPDB).map_or(Ok(()), Err)
}

/// The database that a client names.
pub(super) fn database(arg: &[u8]) -> Result<u8, String> {
    let index = number::integer(arg).ok_or("ERR value is not an integer or out of range")?;
    if i32::try_from(index).is_err() {
        let range = "value must between -2147483648 and 2147483647";
        return Err(format!("ERR value is out of range, {range}"));
    }
    let database = u8::try_from(index).ok().filter(|database| *database < DATABASES);
    database.ok_or_else(|| "ERR DB index is out of range".to_owned())
}

async fn select(cx: &mut Context<'_>) -> Told {
    let database = database(cx.args.get(1))?;
    if database > 0 {
        // In cluster mode the error is permanent, and the same as in Redis.
        check("select", cx).await.inspect_err(|_| cx.session.is_aborted = !cx.shared.is_cluster())?;
    }
    cx.session.database = database;
    cx.shared.clients.update(cx.session);
    ok(cx.reply);
    Ok(())
}
