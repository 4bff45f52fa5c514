//! A SQLite service that is assembled from the library's parts and operated through standard input, which the
//! tests run as a cluster of processes. Its commands and its data directory are those of release 0.2.1's example.

use std::{io, path::Path, time::Duration};

use paxos::service::{Origin, Replica};
use paxos::{Change, ClusterId, FileSnapshots, Group, GroupId, Node, NodeId, storage::Owner};
use paxos_backends::Wal;
use paxos_backends::sql::{self, Database, Error, Options, Outcome, SqlService, Transaction, sqlx};
use paxos_transports::client::{self, ClientConfig, ServerConfig};
use paxos_transports::{Tcp, TcpConfig};

const CLUSTER: &str = "orders";
const GROUP: GroupId = GroupId(1);
const USAGE: &str = "orders bootstrap|serve ID ADDRESS DIRECTORY [FILE] | restock|order ADDRESSES ITEM COUNT | stock ADDRESSES ITEM";
const CONSOLE: &str = "add ID ADDRESS, promote ID, remove ID, backup PATH, checkpoint, verify, vacuum, compare, fingerprint, poison, skip SLOT, status";
type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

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
        0 // the first release of this program, which ran without a `Replica`, had both commands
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

/// Runs a node until it halts. Set `bootstrap` only on the first start of the first node.
async fn serve(bootstrap: bool, id: NodeId, address: &str, data: &Path, file: &[&str]) -> Fallible<String> {
    let (machine, database) = match (bootstrap, file) {
        (true, [file]) => sql::import_from::<Orders>(file, data.join("orders.db"), Options::default())?,
        (true, []) => sql::import(data.join("orders.db"), Options::default())?,
        (false, []) => sql::open(data.join("orders.db"), Options::default())?,
        _ => Err(format!("usage: {USAGE}"))?,
    };
    let log = Wal::open(data.join("log"), Owner { cluster: ClusterId::from_name(CLUSTER), node: id })?;
    let tcp = Tcp::bind(TcpConfig::new(address))?;
    let server = tcp.accept_clients(ServerConfig::default())?;
    let snapshots = FileSnapshots::open(data.join("snapshots"))?;
    let node = Node::builder(log, tcp).snapshots(snapshots).spawn().await?;
    let origin = if bootstrap { Origin::Import { address: address.into() } } else { Origin::Join };
    let replica = Replica::start(&node, GROUP, origin, machine).await?;
    database.migrate(replica.group()).await?;
    server.serve_replica(&replica);

    let halted = replica.group().wait_halted();
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            let result = runtime.block_on(operate(replica.group(), &database, &line));
            println!("{}", result.unwrap_or_else(|error| format!("error: {error}")));
        }
    });
    Err(halted.await.into())
}

/// Executes a line that the operator typed on the node's standard input.
async fn operate(group: &Group, database: &Database<Orders>, line: &str) -> Fallible<String> {
    let poison = group.poison().borrow().clone();
    if line != "status" && poison.is_none() {
        // Waits for a leader, and for this node to have the latest membership and data.
        group.read_barrier().await?;
    }
    let now = group.status().await;
    let members = group.membership().borrow().clone();
    let change = |change| group.change_membership(members.version, vec![change], false);
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["add", id, at] => {
            _ = change(Change::AddLearner { node: NodeId(id.parse()?), address: at.into() }).await?;
        }
        ["promote", id] if members.member(NodeId(id.parse()?)).is_none() => Err("add the node first")?,
        ["promote", id] => _ = group.promote(NodeId(id.parse()?), Duration::from_mins(10)).await?,
        ["remove", id] => _ = change(Change::Remove { node: NodeId(id.parse()?) }).await?,
        ["checkpoint"] => _ = group.save_snapshot().await?,
        ["backup", path] => _ = database.backup(path).await?,
        ["verify"] => database.verify().await?,
        ["vacuum"] => database.vacuum().await?,
        ["compare"] => return Ok(database.fingerprint_replicas(group).await?.to_string()),
        ["fingerprint"] => return Ok(database.fingerprint().await?.to_string()),
        ["poison"] => return Ok(poison.map_or("none".into(), |poison| poison.description)),
        ["skip", slot] => match &poison.map_or_default(|poison| poison.suspects)[..] {
            [command] if command.slot.0 == slot.parse::<u64>()? => group.skip(command, false).await?,
            _ => Err("this node is not stuck at a single command in that slot")?,
        },
        ["status"] => return Ok(format!("{:?} {} {:x?}", now.replica.standing, now.applied, now.digest)),
        _ => Err(format!("expected {CONSOLE}"))?,
    }
    Ok("ok".into())
}

async fn connect(addresses: &str) -> Fallible<sql::Handle<Orders>> {
    Ok(client::connect(ClientConfig::new(ClusterId::from_name(CLUSTER), GROUP, addresses.split(','))).await?)
}

async fn run(args: &[&str]) -> Fallible<String> {
    Ok(match *args {
        [mode @ ("bootstrap" | "serve"), id, address, directory, ref file @ ..] => {
            serve(mode == "bootstrap", NodeId(id.parse()?), address, directory.as_ref(), file).await?
        }
        [mode @ ("restock" | "order"), nodes, item, count] => {
            let command = if mode == "order" { Command::Order } else { Command::Restock };
            connect(nodes).await?.call(&command(item.into(), count.parse()?)).await??.to_string()
        }
        ["stock", at, item] => connect(at).await?.query(&item.into()).await?.to_string(),
        _ => Err(format!("usage: {USAGE}"))?,
    })
}

#[tokio::main]
async fn main() -> Result<(), String> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let args: Vec<_> = std::env::args().skip(1).collect();
    let output = run(&args.iter().map(String::as_str).collect::<Vec<_>>()).await;
    output.map(|output| println!("{output}")).map_err(|error| error.to_string())
}
