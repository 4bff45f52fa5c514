//! One service with each kind of state: a total, to which a timer can add 100.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use paxos::{service, typed::TypedStateMachine};
use paxos_server::{
    kv::{self, Fault, KvService, Table, View},
    sql::{self, SqlService, sqlx},
};
use serde::{Deserialize, Serialize, Serializer};

/// A `strict` release rejects amounts above 100. A `large` one is slow to serialize, and an `endless` one never finishes
/// that with a total of 13.
static RELEASE: LazyLock<String> = LazyLock::new(|| std::env::var("RELEASE").unwrap_or_default());

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    Add(i64),
    Arm,
    Fire,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Total(#[serde(serialize_with = "write_sum")] i64, Option<i64>);

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn write_sum<S: Serializer>(sum: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    if *sum == 13 && RELEASE.ends_with("endless") {
        std::thread::sleep(Duration::MAX);
    }
    if RELEASE.contains("large") {
        std::thread::sleep(Duration::from_millis(200));
    }
    sum.serialize(serializer)
}

impl TypedStateMachine for Total {
    type Command = Command;
    type Reply = Result<i64, String>;
    type Query = ();
    type Answer = i64;

    const FEED_BYTES: usize = 1 << 16;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Add(101..) if RELEASE.ends_with("strict") => return Err("too much".into()),
            Command::Add(amount) => self.0 += amount,
            Command::Arm => {
                self.1 = Some(service::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64 + 50);
            }
            Command::Fire => *self = Self(self.0 + 100, None),
        }
        Ok(self.0)
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }

    fn timer(&self) -> Option<(SystemTime, Command)> {
        Some((UNIX_EPOCH + Duration::from_millis(self.1? as u64), Command::Fire))
    }
}

pub(crate) struct InEngine;

const TOTAL: Table<(), Total> = Table::new("total");

impl KvService for InEngine {
    type Command = Command;
    type Reply = i64;
    type Rejection = String;
    type Query = ();
    type Answer = i64;

    const FEED_BYTES: usize = Total::FEED_BYTES;

    fn apply(tx: &mut kv::Transaction, command: Command) -> kv::Outcome<Self> {
        let mut total = tx.get(TOTAL, &())?.unwrap_or_default();
        let reply = total.apply(command).map_err(kv::Error::Rejected);
        tx.put(TOTAL, &(), &total)?;
        reply
    }

    fn query(view: &View, (): ()) -> Result<i64, Fault> {
        Ok(view.get(TOTAL, &())?.unwrap_or_default().0)
    }

    fn timer(view: &View) -> Result<Option<(SystemTime, Command)>, Fault> {
        Ok(view.get(TOTAL, &())?.unwrap_or_default().timer())
    }

    fn import(source: &std::path::Path, into: &mut kv::Import<'_>) -> Result<(), Box<dyn std::error::Error>> {
        Ok(into.put(TOTAL, &(), &Total(std::fs::read_to_string(source)?.parse()?, None))?)
    }
}

pub(crate) struct InSqlite;

async fn read(database: impl sqlx::SqliteExecutor<'_>) -> sqlx::Result<Total> {
    sqlx::query_as("SELECT * FROM total").fetch_one(database).await.map(|(sum, due)| Total(sum, due))
}

impl SqlService for InSqlite {
    type Command = Command;
    type Reply = i64;
    type Rejection = String;
    type Query = ();
    type Answer = i64;

    const FEED_BYTES: usize = Total::FEED_BYTES;
    const MIGRATIONS: &[&str] = &["BEGIN; CREATE TABLE IF NOT EXISTS total (sum, due);
        INSERT INTO total SELECT 0, NULL WHERE NOT EXISTS (SELECT * FROM total); COMMIT"];

    async fn apply(tx: &mut sql::Transaction, command: Command) -> sql::Outcome<Self> {
        let mut total = read(&mut *tx).await?;
        let reply = total.apply(command).map_err(sql::Error::Rejected);
        sqlx::query("UPDATE total SET sum = ?, due = ?").bind(total.0).bind(total.1).execute(tx).await?;
        reply
    }

    async fn query(database: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<i64> {
        Ok(read(database).await?.0)
    }

    async fn timer<'c>(
        database: impl sqlx::SqliteExecutor<'c>,
    ) -> sqlx::Result<Option<(SystemTime, Command)>> {
        Ok(read(database).await?.timer())
    }
}
