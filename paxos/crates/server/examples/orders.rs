//! Stock and orders in SQLite, replicated. `paxos/book/library/sqlite.md` shows how to run it.

use axum::extract::{Path, State};
use axum::{Json, Router, routing::get, routing::post};
use paxos_server::sql::{Error, Handle, Outcome, SqlReplica, SqlService, Transaction, sqlx};
use paxos_server::{HttpError, Server};

#[derive(serde::Serialize, serde::Deserialize)]
enum Command {
    Restock(String, u32),
    Order(String, u32),
}

struct Orders;

impl SqlService for Orders {
    type Command = Command;
    type Reply = i64; // the new stock
    type Rejection = String;
    type Query = String; // an item
    type Answer = i64; // its stock

    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, count INTEGER NOT NULL)",
        "CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, item TEXT NOT NULL, count INTEGER NOT NULL)",
    ];

    fn version_of(_: &Command) -> u32 {
        0 // both commands predate service versions; a new service omits this function
    }

    async fn apply(tx: &mut Transaction, command: Command) -> Outcome<Self> {
        let (item, change) = match command {
            Command::Restock(item, count) => (item, i64::from(count)),
            Command::Order(item, count) => {
                let insert = sqlx::query("INSERT INTO orders (item, count) VALUES (?, ?)");
                insert.bind(&item).bind(count).execute(&mut *tx).await?;
                (item, -i64::from(count))
            }
        };
        let update =
            "INSERT INTO stock VALUES (?1, ?2) ON CONFLICT DO UPDATE SET count = count + ?2 RETURNING count";
        let stock = sqlx::query_scalar(update).bind(&item).bind(change).fetch_one(tx).await?;
        // An error rolls the whole command back, including the new order.
        if stock < 0 { Err(Error::Rejected(format!("not enough {item} in stock"))) } else { Ok(stock) }
    }

    async fn query(db: &mut sqlx::SqliteConnection, item: String) -> sqlx::Result<i64> {
        let stock = sqlx::query_scalar("SELECT count FROM stock WHERE item = ?").bind(item);
        Ok(stock.fetch_optional(db).await?.unwrap_or(0))
    }
}

type Stock = Result<Json<i64>, HttpError>;

async fn change(State(orders): State<Handle<Orders>>, Json(command): Json<Command>) -> Stock {
    Ok(Json(orders.call(&command).await??))
}

async fn stock(State(orders): State<Handle<Orders>>, Path(item): Path<String>) -> Stock {
    Ok(Json(orders.query(&item).await?))
}

fn routes(orders: SqlReplica<Orders>) -> Router {
    Router::new().route("/stock", post(change)).route("/stock/{item}", get(stock)).with_state(orders.handle())
}

fn main() -> std::process::ExitCode {
    Server::sqlite("orders").version(env!("CARGO_PKG_VERSION")).routes(routes).main()
}
