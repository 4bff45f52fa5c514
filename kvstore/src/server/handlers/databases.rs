//! Commands on whole databases, each of which spans all groups.

use kvstore_engine::{ClusterVersion, Flags, Operation, database_index, op};

use crate::{
    coordinator::invalid,
    server::context::{ALWAYS, Context, Env, HandlerResult, Row, run_async},
    services::catalog::Traits,
};

pub(super) const ROWS: &[Row] = &[
    Row::new("flushall", -1, Flags::WRITE, run_async!(flushall), "Removes all keys of all databases"),
    Row::new("flushdb", -1, Flags::WRITE, run_async!(flushdb), "Removes all keys of the selected database"),
    Row::new("select", 2, ALWAYS.and(Flags::FAST), run_async!(select), "Selects a database, 0 to 15")
        .group("connection")
        .traits(Traits::SETS_CONTEXT.and(Traits::SELECTS_DATABASE).and(Traits::INDEPENDENT)),
    Row::new("swapdb", 3, Flags::WRITE.and(Flags::FAST), run_async!(swapdb), "Swaps two databases"),
];

async fn flushdb(cx: &mut Context<'_>) -> HandlerResult {
    in_all_groups(cx, &op::FLUSHDB).await
}

async fn flushall(cx: &mut Context<'_>) -> HandlerResult {
    let has_one_database = cx.env.cluster.version.active() == ClusterVersion::FIRST;
    in_all_groups(cx, if has_one_database { &op::FLUSHDB } else { &op::FLUSHALL }).await
}

async fn swapdb(cx: &mut Context<'_>) -> HandlerResult {
    require_databases(cx.env, "swapdb").await?;
    // Clients would see half a swap, and two concurrent swaps could take effect in different orders.
    if cx.env.cluster.replicas.groups() > 1 {
        return Err(invalid!(
            "SWAPDB needs a cluster with one group, because it is not atomic across groups"
        ));
    }
    in_all_groups(cx, &op::SWAPDB).await
}

async fn in_all_groups(cx: &mut Context<'_>, operation: &Operation) -> HandlerResult {
    let operands: Vec<&[u8]> = cx.args.from(1).collect();
    cx.env.coordinator.write_to_all(operation, cx.session.database, &operands).await?;
    cx.ok()
}

/// Fails in cluster mode and at cluster version 1, which both have only a single database.
async fn require_databases(env: Env<'_>, command: &str) -> HandlerResult {
    if env.cluster.is_redis_cluster() {
        return Err(invalid!("{} is not allowed in cluster mode", command.to_uppercase()));
    }
    env.coordinator.require(command, &op::SWAPDB).await
}

async fn select(cx: &mut Context<'_>) -> HandlerResult {
    let database = database_index(cx.args.get(1))?;
    if database > 0 {
        // In cluster mode the error is permanent, and the same as in Redis.
        let is_transient = !cx.env.cluster.is_redis_cluster();
        require_databases(cx.env, "select").await.inspect_err(|_| cx.session.abort_if(is_transient))?;
    }
    cx.session.database = database;
    cx.session_changed()
}
