//! A SQLite service with flags, subcommands and bugs, for the tests. `RELEASE` selects one of its releases.

use std::process::ExitCode;

use axum::{Router, extract::Path, routing::get};
use paxos::metrics::Kind;
use paxos_server::{
    HttpError, Server, Shards,
    sql::{Outcome, SqlMachine, SqlReplica, SqlService, Transaction, sqlx},
};

#[derive(clap::Subcommand, serde::Serialize, serde::Deserialize)]
enum Command {
    Add {
        amount: i64,
    },
    /// New in release 2
    Clear,
    Panic,
    /// Never ends
    Spin,
}

#[derive(clap::Args)]
struct Flags {
    /// Precedes the total
    #[arg(long, default_value = "EUR")]
    currency: String,
}

const MIGRATIONS: &[&str] = &[
    "CREATE TABLE entries (amount INTEGER); CREATE TABLE opened AS SELECT unixepoch() AS at",
    "ALTER TABLE entries ADD COLUMN note TEXT",
    "ALTER TABLE missing ADD COLUMN note TEXT",
];
const TOTAL: &str = "SELECT coalesce(sum(amount), 0) FROM entries";

struct Ledger<const RELEASE: u32>;

impl<const RELEASE: u32> SqlService for Ledger<RELEASE> {
    type Command = Command;
    type Reply = i64;
    type Rejection = String;
    type Query = ();
    type Answer = ();

    const MIGRATIONS: &[&str] = MIGRATIONS.split_at(RELEASE as usize).0;
    const VERSION: u32 = RELEASE;
    const UNAFFECTED_BY: &[&str] = if RELEASE == 2 { &["float-to-text"] } else { &[] };

    fn version_of(command: &Command) -> u32 {
        if matches!(command, Command::Clear) { 2 } else { 1 }
    }

    async fn apply(tx: &mut Transaction, command: Command) -> Outcome<Self> {
        let statement = match command {
            Command::Add { amount } => sqlx::query("INSERT INTO entries (amount) VALUES (?)").bind(amount),
            Command::Clear => sqlx::query("DELETE FROM entries WHERE note IS NULL"),
            Command::Panic => panic!("a bug"),
            Command::Spin => sqlx::query(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n",
            ),
        };
        statement.execute(&mut *tx).await?;
        Ok(sqlx::query_scalar(TOTAL).fetch_one(tx).await?)
    }

    async fn query(_: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<()> {
        Ok(())
    }
}

fn routes<const RELEASE: u32>(ledger: SqlReplica<Ledger<RELEASE>>, currency: String) -> Router {
    let handle = ledger.handle();
    let add = async move || Ok::<_, HttpError>(handle.call(&Command::Add { amount: 1 }).await??.to_string());
    let total = async move || {
        let total = ledger.read(async |db| sqlx::query_scalar(TOTAL).fetch_one(db).await).await;
        total.map(|total: i64| format!("{currency} {total}"))
    };
    Router::new().route("/", get(total)).route("/0/add", get(add))
}

fn run<const RELEASE: u32>() -> ExitCode {
    Server::sqlite("ledger")
        .flags(|server, Flags { currency }| server.routes(|ledger| routes::<RELEASE>(ledger, currency)))
        .metrics(|_, to| {
            to.family("ledger_release", Kind::Gauge, "The release");
            to.value(&[], RELEASE);
        })
        .subcommands(async |command: Command, admin| {
            println!("{}", admin.connect::<SqlMachine<Ledger<RELEASE>>>().await?.call(&command).await??);
            Ok(())
        })
        .main()
}

/// `/SHARD/add`, `/SHARD/clear` and `/SHARD/panic` execute a command.
fn run_sharded<const RELEASE: u32>() -> ExitCode {
    let routes = |shards: Shards<SqlMachine<Ledger<RELEASE>>>| {
        let execute = async move |Path((shard, name)): Path<(usize, String)>| {
            let command = match name.as_str() {
                "add" => Command::Add { amount: 1 },
                "clear" => Command::Clear,
                _ => Command::Panic,
            };
            Ok::<_, HttpError>(shards.all()[shard].call(&command).await??.to_string())
        };
        Router::new().route("/{shard}/{name}", get(execute))
    };
    Server::sqlite("ledger").sharded(6).routes(routes).main()
}

pub(crate) fn main() -> ExitCode {
    match std::env::var("RELEASE").as_deref() {
        Ok("sharded 1") => run_sharded::<1>(),
        Ok("sharded 2") => run_sharded::<2>(),
        Ok("2") => run::<2>(),
        Ok("3") => run::<3>(),
        _ => run::<1>(),
    }
}
