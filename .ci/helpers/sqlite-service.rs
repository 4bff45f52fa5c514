//! The service of `sqlite-versions`, which compiles with the last release too. Versions of SQLite disagree on its rows,
//! and on the entries of its index.

use axum::{Json, Router, extract::Path, routing::get};
use paxos_server::{
    HttpError, Server,
    sql::{Outcome, SqlReplica, SqlService, Transaction, sqlx},
};

struct Readings;

impl SqlService for Readings {
    type Command = i64;
    type Reply = String;
    type Rejection = String;
    type Query = ();
    type Answer = Vec<(i64, String)>;

    const MIGRATIONS: &[&str] = &["CREATE TABLE readings (id INTEGER PRIMARY KEY, text TEXT);
                                   CREATE INDEX by_third ON readings (CAST(id / 3.0 AS TEXT))"];

    async fn apply(tx: &mut Transaction, id: i64) -> Outcome<Self> {
        let insert = "INSERT INTO readings VALUES (?1, (?1 / 7.0) || ' ' || round(?1 * 0.010825, 4)) RETURNING text";
        Ok(sqlx::query_scalar(insert).bind(id).fetch_one(tx).await?)
    }

    async fn query(db: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<Self::Answer> {
        sqlx::query_as("SELECT id, text FROM readings").fetch_all(db).await
    }
}

fn routes(replica: SqlReplica<Readings>) -> Router {
    let handle = replica.handle();
    let add = async move |Path(id): Path<i64>| Ok::<_, HttpError>(handle.call(&id).await??);
    let list = async move || Ok::<_, HttpError>(Json(replica.handle().query(&()).await?));
    Router::new().route("/add/{id}", get(add)).route("/list", get(list))
}

fn main() -> std::process::ExitCode {
    Server::sqlite("readings").routes(routes).main()
}
