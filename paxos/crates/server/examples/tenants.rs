//! Notes in SQLite, sharded by tenant: each of 24 databases is on three of any number of nodes.
//! `paxos/book/library/placement.md` shows how to run it.

use axum::extract::{Path, State};
use axum::{Json, Router, routing::get};
use paxos_server::sql::{Outcome, SqlMachine, SqlService, Transaction, sqlx};
use paxos_server::{HttpError, Server, Shards};

struct Notes;

impl SqlService for Notes {
    type Command = (String, String); // a tenant and a text
    type Reply = i64; // the tenant's number of notes
    type Rejection = String;
    type Query = String; // a tenant
    type Answer = Vec<String>; // its notes

    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE notes (tenant TEXT NOT NULL, text TEXT NOT NULL); CREATE INDEX by_tenant ON notes (tenant)",
    ];

    async fn apply(tx: &mut Transaction, (tenant, text): (String, String)) -> Outcome<Self> {
        sqlx::query("INSERT INTO notes VALUES (?, ?)").bind(&tenant).bind(text).execute(&mut *tx).await?;
        let count = sqlx::query_scalar("SELECT count(*) FROM notes WHERE tenant = ?");
        Ok(count.bind(tenant).fetch_one(tx).await?)
    }

    async fn query(db: &mut sqlx::SqliteConnection, tenant: String) -> sqlx::Result<Vec<String>> {
        let notes = sqlx::query_scalar("SELECT text FROM notes WHERE tenant = ? ORDER BY rowid");
        notes.bind(tenant).fetch_all(db).await
    }
}

type Databases = State<Shards<SqlMachine<Notes>>>;

async fn write(shards: Databases, Path(tenant): Path<String>, text: String) -> Result<Json<i64>, HttpError> {
    Ok(Json(shards.get(&tenant).call(&(tenant.clone(), text)).await??))
}

async fn read(shards: Databases, Path(tenant): Path<String>) -> Result<Json<Vec<String>>, HttpError> {
    Ok(Json(shards.get(&tenant).query(&tenant).await?))
}

fn main() -> std::process::ExitCode {
    Server::sqlite("tenants")
        .sharded(24)
        .routes(|shards| Router::new().route("/{tenant}", get(read).post(write)).with_state(shards))
        .main()
}
