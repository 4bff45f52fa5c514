//! Named locks that expire, with fencing tokens, over HTTP.
//!
//! Run `cargo run -p paxos-server --example locks -- demo`, then `curl -X PUT 127.0.0.1:7001/printer/worker-1`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use axum::extract::{Path, State};
use axum::{Json, Router, http::StatusCode, routing::get, routing::put};
use paxos::service::{self, Handle};
use paxos_server::{HttpError, Server};

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Lock {
    owner: String,
    token: u64,
    until: SystemTime,
}

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Locks {
    held: BTreeMap<String, Lock>,
    last_token: u64,
}

impl paxos::typed::TypedStateMachine for Locks {
    type Command = (String, String, Duration); // hold a lock for an owner this long; zero releases it
    type Reply = Option<u64>; // the fencing token, unless another owner holds the lock
    type Query = String;
    type Answer = Option<Lock>;

    fn apply(&mut self, (name, owner, lease): Self::Command) -> Option<u64> {
        let now = service::now() - service::downtime(); // stands still during an outage or a step of the time
        self.held.retain(|_, lock| lock.until > now);
        if self.held.get(&name).is_some_and(|lock| lock.owner != owner) {
            return None;
        }
        self.last_token += 1;
        self.held.insert(name, Lock { owner, token: self.last_token, until: now + lease.min(MAX_LEASE) });
        Some(self.last_token)
    }

    fn query(&self, name: String) -> Option<Lock> {
        let lock = self.held.get(&name)?.clone();
        Some(Lock { until: lock.until + service::downtime(), ..lock })
            .filter(|lock| lock.until > service::now())
    }
}

const MAX_LEASE: Duration = Duration::from_mins(10);

type Service = State<Handle<Locks>>;
type Reply<T> = Result<Json<T>, HttpError>;

async fn acquire(locks: Service, Path((name, owner)): Path<(String, String)>) -> Reply<u64> {
    Ok(Json(locks.call(&(name, owner, MAX_LEASE)).await?.ok_or(StatusCode::CONFLICT)?))
}

async fn release(locks: Service, Path((name, owner)): Path<(String, String)>) -> Result<(), HttpError> {
    locks.call(&(name, owner, Duration::ZERO)).await?.ok_or(StatusCode::CONFLICT)?;
    Ok(())
}

async fn holder(locks: Service, Path(name): Path<String>) -> Reply<Lock> {
    Ok(Json(locks.query(&name).await?.ok_or(StatusCode::NOT_FOUND)?))
}

fn main() -> std::process::ExitCode {
    let routes =
        Router::new().route("/{name}", get(holder)).route("/{name}/{owner}", put(acquire).delete(release));
    Server::in_memory("locks", Locks::default()).routes(|locks| routes.with_state(locks.handle())).main()
}
