//! A distributed key-value store on LevelDB, over HTTP. With the feature `redb` in place of `leveldb`, it runs on that.
//!
//! ```sh
//! cargo run -p paxos-server --features kv,leveldb --example store -- demo
//! curl -X PUT 127.0.0.1:7001/keys/color -d blue -H 'Idempotency-Key: 7f3a'
//! curl 127.0.0.1:7002/keys/color
//! curl '127.0.0.1:7003/keys?from=a&limit=10'
//! ```

use axum::extract::{Path, Query, State};
use axum::{Json, Router, http::StatusCode, routing::get};
use paxos_server::kv::{Fault, Handle, KvService, Outcome, Table, Transaction, View};
use paxos_server::{HttpError, Idempotency, Server};
use serde::{Deserialize, Serialize};

const VALUES: Table<String, String> = Table::new("values");
const MAX_PAGE: usize = 100;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Page {
    from: String,
    limit: Option<usize>,
}

struct Store;

impl KvService for Store {
    /// `None` deletes the key.
    type Command = (String, Option<String>);
    /// The previous value.
    type Reply = Option<String>;
    type Rejection = String;
    type Query = Page;
    type Answer = Vec<(String, String)>;

    fn apply(tx: &mut Transaction, (key, value): Self::Command) -> Outcome<Self> {
        let previous = tx.get(VALUES, &key)?;
        match value {
            Some(value) => tx.put(VALUES, &key, &value)?,
            None => _ = tx.delete(VALUES, &key)?,
        }
        Ok(previous)
    }

    fn query(view: &View, Page { from, limit }: Page) -> Result<Self::Answer, Fault> {
        view.range(VALUES, from..).take(limit.unwrap_or(MAX_PAGE).min(MAX_PAGE)).collect()
    }
}

type App = State<Handle<Store>>;
type Reply<T> = Result<Json<T>, HttpError>;

async fn read(store: App, Path(key): Path<String>) -> Reply<String> {
    let next = store.query(&Page { from: key.clone(), limit: Some(1) }).await?.pop();
    Ok(Json(next.filter(|(found, _)| *found == key).ok_or(StatusCode::NOT_FOUND)?.1))
}

async fn write(
    store: App,
    Path(key): Path<String>,
    once: Idempotency,
    value: String,
) -> Reply<Option<String>> {
    Ok(Json(store.call_with_key(once.0, &(key, Some(value))).await??))
}

async fn delete(store: App, Path(key): Path<String>, once: Idempotency) -> Reply<Option<String>> {
    Ok(Json(store.call_with_key(once.0, &(key, None)).await??))
}

async fn list(store: App, Query(page): Query<Page>) -> Reply<Vec<(String, String)>> {
    Ok(Json(store.query(&page).await?))
}

fn main() -> std::process::ExitCode {
    let routes =
        Router::new().route("/keys", get(list)).route("/keys/{*key}", get(read).put(write).delete(delete));
    Server::key_value("store", Store).routes(|replica| routes.with_state(replica.handle())).main()
}
