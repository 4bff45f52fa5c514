//! `KV.CONSISTENCY`: the consistency level of a connection's reads, and the order of its pipelines.

use std::time::Duration;

use kvstore_engine::Flags;

use crate::{
    coordinator::{RequestError, invalid},
    resp::{excerpt, is, number, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, Run},
    services::catalog::Subcommand,
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "kv.consistency",
    -2,
    ALWAYS.and(Flags::FAST).and(Flags::NOSCRIPT).and(Flags::NO_MULTI),
    Run::Sync(consistency),
    "Sets how stale the reads of this connection may be, and how its pipelines are ordered",
)
.group("connection")
.subcommands(&[
    Subcommand::new("bounded", 3, "<milliseconds>", "Answer reads locally, from state at most this old"),
    Subcommand::new("get", 2, "", "Return the bound in milliseconds, or 0 for linearizable reads"),
    // If this fails, the reads that follow must not be stale.
    Subcommand::new("linearizable", 2, "", "Confirm every read with a majority (the default)").sets_context(),
    Subcommand::new(
        "order",
        3,
        "(ALL|KEY)",
        "Order all commands (the default), or only those on the same key",
    )
    .sets_context(),
])];

fn consistency(cx: &mut Context<'_>) -> HandlerResult {
    if cx.subcommand == "order" {
        cx.session.orders_per_key = match cx.args.get(2) {
            order if is(order, "KEY") => true,
            order if is(order, "ALL") => false,
            order => return Err(invalid!("invalid order '{}': expected ALL or KEY", excerpt(order))),
        };
        return cx.ok();
    }
    cx.session.max_staleness = match cx.subcommand {
        "bounded" => Some(bound(cx.args.get(2))?),
        "linearizable" => None,
        _ => {
            write::count(cx.reply, cx.session.max_staleness.unwrap_or_default().as_millis() as u64);
            return Ok(());
        }
    };
    cx.session_changed()
}

fn bound(text: &[u8]) -> Result<Duration, RequestError> {
    match number::integer(text) {
        Some(millis @ 1..) => Ok(Duration::from_millis(millis.unsigned_abs())),
        _ => Err(invalid!(
            "invalid staleness bound '{}': expected a positive number of milliseconds",
            excerpt(text)
        )),
    }
}
