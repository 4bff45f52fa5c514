//! Every row of the manual's table of changes, on each kind of state, with writes and retries during a rollout and a rollback.

use std::{
    collections::{HashSet, VecDeque},
    io,
    marker::PhantomData,
    path::Path,
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use paxos::{
    Group,
    service::{self, Error, IdempotencyKey, Machine, Replica},
    typed::{Service, TypedStateMachine},
};
use paxos_server::{
    kv::{self, Fault, KvService, Table, View},
    sql::{self, SqlMachine, SqlService, sqlx},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

mod old {
    use super::*;

    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct List {
        pub(super) items: Vec<u64>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) enum Command {
        Push { item: u64 },
        Extend(List, HashSet<u64>),
        Scale,
        Reverse,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) struct Receipt {
        total: u64,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct State {
        list: List,
    }

    impl TypedStateMachine for State {
        type Command = Command;
        type Reply = Result<Receipt, String>;
        type Query = ();
        type Answer = u64;

        fn apply(&mut self, command: Command) -> Self::Reply {
            let items = &mut self.list.items;
            match command {
                Command::Push { item } => items.push(item),
                Command::Extend(list, skipped) => {
                    items.extend(list.items.iter().filter(|it| !skipped.contains(it)));
                }
                Command::Scale => items.iter_mut().for_each(|item| *item *= 2),
                Command::Reverse => items.reverse(),
            }
            Ok(Receipt { total: self.query(()) })
        }

        fn query(&self, (): ()) -> u64 {
            self.list.items.iter().sum()
        }
    }
}

mod new {
    use super::*;

    /// Change the representation of the state, and of a command.
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(from = "old::List", into = "old::List")]
    pub(super) struct List(VecDeque<u64>);

    impl From<old::List> for List {
        fn from(list: old::List) -> Self {
            Self(list.items.into())
        }
    }

    impl From<List> for old::List {
        fn from(list: List) -> Self {
            Self { items: list.0.into() }
        }
    }

    /// Remove a command: `Reverse`.
    #[derive(Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) enum Command {
        /// Add a field to a command.
        Push {
            item: u64,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            ttl_ms: Option<u64>,
        },
        Extend(List, HashSet<u64>),
        Scale,
        /// Add a command.
        Clear,
    }

    /// Change a reply.
    #[derive(Serialize, Deserialize)]
    pub(super) struct Receipt {
        total: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        count: Option<usize>,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    pub(super) struct State {
        list: List,
        /// Add a field to the state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        due: Option<SystemTime>,
    }

    impl TypedStateMachine for State {
        type Command = Command;
        type Reply = Result<Receipt, String>;
        type Query = ();
        type Answer = u64;

        const VERSION: u32 = 2;

        fn version_of(command: &Command) -> u32 {
            if matches!(command, Command::Clear | Command::Push { ttl_ms: Some(_), .. }) { 2 } else { 1 }
        }

        fn apply(&mut self, command: Command) -> Self::Reply {
            let is_active = service::version() >= 2;
            let items = &mut self.list.0;
            match command {
                Command::Push { item, ttl_ms } => {
                    items.push_back(item);
                    self.due = ttl_ms.map(|ms| service::now() + Duration::from_millis(ms)).or(self.due);
                }
                Command::Extend(list, skipped) => {
                    items.extend(list.0.iter().filter(|it| !skipped.contains(it)));
                }
                // Change what a command does.
                Command::Scale => items.iter_mut().for_each(|item| *item *= if is_active { 3 } else { 2 }),
                Command::Clear => *self = Self::default(),
            }
            Ok(Receipt { total: self.query(()), count: is_active.then_some(self.list.0.len()) })
        }

        fn query(&self, (): ()) -> u64 {
            self.list.0.iter().sum()
        }

        /// Add a timer.
        fn timer(&self) -> Option<(SystemTime, Command)> {
            self.due.filter(|_| service::version() >= 2).map(|due| (due, Command::Clear))
        }
    }
}

/// Keeps the state `M` in a database.
struct Stored<M>(PhantomData<M>);

macro_rules! stored {
    ($release:ident) => {
        impl KvService for Stored<$release::State> {
            type Command = $release::Command;
            type Reply = $release::Receipt;
            type Rejection = String;
            type Query = ();
            type Answer = u64;

            const VERSION: u32 = <$release::State as Service>::VERSION;

            fn version_of(command: &Self::Command) -> u32 {
                <$release::State as Service>::version_of(command)
            }

            /// Each command writes a new row, so that no later one hides how a release has hashed it.
            fn apply(tx: &mut kv::Transaction, command: Self::Command) -> kv::Outcome<Self> {
                let (number, mut state) = newest::<$release::State>(tx)?;
                let reply = state.apply(command).map_err(kv::Error::Rejected);
                tx.put(Table::new("states"), &(number + 1), &state)?;
                reply
            }

            fn query(view: &View, (): ()) -> Result<u64, Fault> {
                Ok(newest::<$release::State>(view)?.1.query(()))
            }

            fn timer(view: &View) -> Result<Option<(SystemTime, Self::Command)>, Fault> {
                Ok(newest::<$release::State>(view)?.1.timer())
            }
        }

        impl SqlService for Stored<$release::State> {
            type Command = $release::Command;
            type Reply = $release::Receipt;
            type Rejection = String;
            type Query = ();
            type Answer = u64;

            const VERSION: u32 = <$release::State as Service>::VERSION;
            const MIGRATIONS: &[&str] = &["CREATE TABLE states (json)"];

            fn version_of(command: &Self::Command) -> u32 {
                <$release::State as Service>::version_of(command)
            }

            async fn apply(tx: &mut sql::Transaction, command: Self::Command) -> sql::Outcome<Self> {
                let mut state: $release::State = read(&mut *tx).await?;
                let reply = state.apply(command).map_err(sql::Error::Rejected);
                sqlx::query("INSERT INTO states VALUES (?)")
                    .bind(json!(state).to_string())
                    .execute(tx)
                    .await?;
                reply
            }

            async fn query(database: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<u64> {
                Ok(read::<$release::State>(database).await?.query(()))
            }

            async fn timer<'c>(
                database: impl sqlx::SqliteExecutor<'c>,
            ) -> sqlx::Result<Option<(SystemTime, Self::Command)>> {
                Ok(read::<$release::State>(database).await?.timer())
            }
        }
    };
}

stored!(old);
stored!(new);

fn newest<M: TypedStateMachine + Default>(view: &View) -> Result<(u64, M), Fault> {
    Ok(view.range(Table::new("states"), ..).next_back().transpose()?.unwrap_or_default())
}

async fn read<M: TypedStateMachine + Default>(database: impl sqlx::SqliteExecutor<'_>) -> sqlx::Result<M> {
    let newest =
        sqlx::query_scalar("SELECT json FROM states ORDER BY rowid DESC LIMIT 1").fetch_optional(database);
    Ok(newest.await?.map_or_else(M::default, |json: String| serde_json::from_str(&json).unwrap()))
}

/// A node of either release, which takes JSON as a route does.
trait Node {
    fn group(&self) -> &Group;
    fn call(&self, key: usize, command: &Value) -> LocalBoxFuture<'_, Result<Value, Error>>;
}

impl<S: Service> Node for Replica<S> {
    fn group(&self) -> &Group {
        self.group()
    }

    fn call(&self, key: usize, command: &Value) -> LocalBoxFuture<'_, Result<Value, Error>> {
        let key = IdempotencyKey::new(key.to_string()).unwrap();
        let reply = self.handle().call_with_key(key, &serde_json::from_value(command.clone()).unwrap());
        async { Ok(json!(reply.await?)["Ok"].take()) }.boxed_local()
    }
}

/// Each command with its reply, by key.
#[derive(Default)]
struct Client(Vec<(Value, Value)>);

impl Client {
    async fn send(&mut self, node: &dyn Node, command: Value) -> Value {
        let reply = node.call(self.0.len(), &command).await.unwrap();
        self.0.push((command, reply.clone()));
        reply
    }

    async fn retry_all(&self, node: &dyn Node) {
        for (key, (command, reply)) in self.0.iter().enumerate() {
            assert_eq!(node.call(key, command).await.as_ref(), Ok(reply), "{command}");
        }
    }
}

async fn roll_out<Old, New>(
    mut cluster: Cluster<Old>,
    old: impl Fn(&Path) -> io::Result<Machine<Old>>,
    new: impl Fn(&Path) -> io::Result<Machine<New>>,
) where
    Old: Service<Command = old::Command>,
    New: Service<Query = (), Answer = u64>,
{
    let mut nodes = [1, 2, 3].map(|node| Box::new(cluster.replica(node)) as Box<dyn Node>);
    cluster.handle().call(&old::Command::Reverse).await.unwrap();
    for node in &nodes {
        node.group().read_barrier().await.unwrap();
        node.group().save_snapshot().await.unwrap();
    }
    let mut client = Client::default();
    let mut total = 0;
    let skipped: Vec<_> = (3..40).collect();
    for (id, is_new) in [(1, true), (2, true), (2, false), (1, false), (1, true), (2, true)] {
        let index = id as usize - 1;
        nodes[index] = if is_new {
            Box::new(cluster.restart_with(id, &new).await)
        } else {
            Box::new(cluster.restart_with(id, &old).await)
        };
        for (node, command) in nodes.iter().zip([json!({"Push": {"item": 4}}), json!("Scale")]) {
            client.send(&**node, command).await;
        }
        total = (total + 4) * 2;
        for node in &nodes {
            total += 3;
            let reply = client.send(&**node, json!({"Extend": [{"items": [1, 2, 3]}, skipped]})).await;
            assert_eq!(reply, json!({"total": total}));
        }
        client.retry_all(&*nodes[index]).await;
        let reordered = json!({"Extend": [{"items": [2, 1, 3]}, skipped]});
        assert!(nodes[index].call(client.0.len() - 1, &reordered).await.unwrap_err().is_key_reused());
        for command in [json!("Clear"), json!({"Push": {"item": 1, "ttl_ms": 1}})].iter().filter(|_| is_new) {
            assert!(matches!(nodes[index].call(usize::MAX, command).await, Err(Error::Rejected(_))));
        }
        assert_equal(&*nodes[2]).await;
    }

    let last = cluster.restart_with(3, &new).await;
    last.version().wait_for(|version| *version == 2).await.unwrap();
    assert_eq!(client.send(&last, json!("Scale")).await, json!({"total": total * 3, "count": 42}));
    client.send(&last, json!({"Push": {"item": 1, "ttl_ms": 50}})).await;
    last.handle().wait_for(&(), |total| *total == 0).await.unwrap();
    client.retry_all(&last).await;
    assert_equal(&last).await;
}

async fn assert_equal(node: &dyn Node) {
    let differences = node.group().differences().await.unwrap();
    assert!(differences.sets.len() == 1 && differences.missing.is_empty(), "{differences:?}");
    assert_eq!(node.group().metrics().digest_mismatches.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn in_memory() {
    let old = |_: &Path| Ok(Machine::new(old::State::default()));
    roll_out(Cluster::start_with(old).await, old, |_| Ok(Machine::new(new::State::default()))).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn on_each_key_value_engine() {
    for engine in [&kv::MEMORY, &kv::REDB, &kv::LEVELDB] {
        let old = move |directory: &Path| kv::open::<Stored<old::State>>(directory, engine);
        roll_out(Cluster::start_with(old).await, old, |it| kv::open::<Stored<new::State>>(it, engine)).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn in_sqlite() {
    fn open<S: SqlService>(directory: &Path) -> io::Result<Machine<SqlMachine<S>>> {
        Ok(paxos_backends::sql::open::<S>(directory.join("service.db"), sql::Options::default())?.0)
    }
    roll_out(Cluster::start_sql().await, open::<Stored<old::State>>, open::<Stored<new::State>>).await;
}
