//! The program of [`totals`](crate::totals), for the tests. `RELEASE` selects the kind of state.

use std::process::ExitCode;

use axum::{Json, Router, extract::Path, routing::get};
use paxos::{service::Handle, typed::Service};
use paxos_server::{HttpError, Idempotency, Server};

use crate::totals::{Command, InEngine, InSqlite, Total};

fn routes<S: Service<Command = Command, Query = (), Answer = i64>>(handle: Handle<S>) -> Router {
    let writer = handle.clone();
    let add = async move |Path(amount), Idempotency(key)| {
        Ok::<_, HttpError>(Json(writer.call_with_key(key, &Command::Add(amount)).await?))
    };
    Router::new()
        .route("/add/{amount}", get(add))
        .route("/", get(async move || Ok::<_, HttpError>(Json(handle.query(&()).await?))))
}

macro_rules! run {
    ($server:expr, $is_sharded:expr) => {
        if $is_sharded {
            $server.sharded(2).routes(|it| routes(it.all()[1].clone())).main()
        } else {
            $server.routes(|it| routes(it.handle())).main()
        }
    };
}

pub(crate) fn main() -> ExitCode {
    let kind = std::env::var("RELEASE").unwrap_or_default();
    let is_sharded = kind.ends_with("shards");
    match kind.split(' ').next() {
        Some("memory") => run!(Server::in_memory("kinds", Total::default()), is_sharded),
        Some("sqlite") => {
            run!(Server::<paxos_server::sql::SqlReplica<InSqlite>>::sqlite("kinds"), is_sharded)
        }
        _ => run!(Server::key_value("kinds", InEngine), is_sharded),
    }
}
