//! A coordination service with keys, leases, locks, fencing tokens and watches, over HTTP.
//!
//! Run `cargo run -p paxos-server --example coordinator -- demo`. `paxos/book/library/coordination.md` shows its use.

mod lock;
mod state;

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Sse, sse::Event},
    routing::{get, post, put},
};
use futures_util::stream;
use paxos::service::Handle;
use paxos_server::{HttpError, Server};

use self::state::{Command, Coordinator, Entry, LeaseId, Refusal};

type Service = State<Handle<Coordinator>>;
type Reply<T = u64> = Result<Json<T>, HttpError>;

#[derive(serde::Deserialize)]
struct Target {
    key: String,
    lease: Option<LeaseId>,
}

fn respond(reply: Result<u64, Refusal>) -> Reply {
    reply.map(Json).map_err(|refusal| match refusal {
        Refusal::Locked => HttpError::new(StatusCode::CONFLICT, "another lease holds this key"),
        Refusal::NoSuchLease => HttpError::new(StatusCode::GONE, "the lease has ended; request a new one"),
        Refusal::TtlTooLong => HttpError::new(StatusCode::BAD_REQUEST, "a lease lasts at most 86400 seconds"),
    })
}

async fn grant(service: Service, Path(seconds): Path<u64>) -> Reply {
    respond(service.call(&Command::Grant(Duration::from_secs(seconds))).await?)
}

async fn renew(service: Service, Path(lease): Path<LeaseId>) -> Reply {
    respond(service.call(&Command::Renew(lease)).await?)
}

async fn revoke(service: Service, Path(lease): Path<LeaseId>) -> Reply {
    respond(service.call(&Command::Revoke(lease)).await?)
}

async fn read(service: Service, Path(path): Path<String>) -> Reply<BTreeMap<String, Entry>> {
    Ok(Json(service.query(&path).await?))
}

/// With a lease, this waits for the lock.
async fn write(service: Service, Path(Target { key, lease }): Path<Target>, value: String) -> Reply {
    respond(match lease {
        Some(lease) => lock::acquire(&service, key, value, lease).await?,
        None => service.call(&Command::Put { key, value, lease }).await?,
    })
}

async fn delete(service: Service, Path(Target { key, lease }): Path<Target>) -> Reply {
    respond(service.call(&Command::Delete { key, lease }).await?)
}

/// Sends each answer as an event. An error is the last one, so that the client tries another node.
async fn watch(service: Service, Path(path): Path<String>) -> impl IntoResponse {
    Sse::new(stream::unfold(Some(service.watch(&path)), |watch| async {
        let mut watch = watch?;
        Some(match watch.next().await {
            Ok(found) => (Event::default().json_data(found), Some(watch)),
            Err(error) => (Ok(Event::default().event("error").data(error.to_string())), None),
        })
    }))
}

fn main() -> ExitCode {
    let routes = Router::new()
        .route("/keys/{*key}", get(read).put(write).delete(delete))
        .route("/watch/{*key}", get(watch))
        .route("/grant/{seconds}", post(grant))
        .route("/leases/{lease}", put(renew).delete(revoke))
        .route("/leases/{lease}/keys/{*key}", put(write).delete(delete));
    Server::in_memory("coordinator", Coordinator::default())
        .routes(|replica| routes.with_state(replica.handle()))
        .main()
}
