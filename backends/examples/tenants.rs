//! Notes in SQLite, sharded by tenant: each of 24 groups has one database, on three of any number of nodes.
//! `paxos/book/library/placement.md` shows how to run it.

use std::{fs, io, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use paxos::placement::{Config, Host, HostError, Placement};
use paxos::service::{Machine, Origin, Replica};
use paxos::{Change, ClusterId, FileSnapshots, GroupId, Member, Membership, Node, NodeId, storage::Owner};
use paxos_backends::Wal;
use paxos_backends::sql::{self, Options, Outcome, SqlService, Transaction, sqlx};
use paxos_transports::client::{self, ClientConfig, ServerConfig};
use paxos_transports::{Tcp, TcpConfig};

const CLUSTER: &str = "tenants";
const GROUPS: u32 = 24;
const USAGE: &str = "usage: tenants start|join ID ADDRESS DIRECTORY [ID=ADDRESS...] | write ADDRESSES TENANT TEXT | count ADDRESSES TENANT";
type Fallible<T> = Result<T, HostError>;

/// Must never change, because it decides where a tenant's rows are. Group 0 holds the placement map.
fn group_of(tenant: &str) -> GroupId {
    GroupId(
        1 + tenant.bytes().fold(0u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into())) % GROUPS,
    )
}

struct Notes;

impl SqlService for Notes {
    type Command = (String, String); // a tenant and a text
    type Reply = i64; // the tenant's number of notes
    type Rejection = String;
    type Query = String; // a tenant
    type Answer = i64;

    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE notes (tenant TEXT NOT NULL, text TEXT NOT NULL); CREATE INDEX by_tenant ON notes (tenant)",
    ];

    async fn apply(tx: &mut Transaction, (tenant, text): (String, String)) -> Outcome<Self> {
        sqlx::query("INSERT INTO notes VALUES (?, ?)").bind(&tenant).bind(text).execute(&mut *tx).await?;
        Ok(sqlx::query_scalar("SELECT count(*) FROM notes WHERE tenant = ?")
            .bind(tenant)
            .fetch_one(tx)
            .await?)
    }

    async fn query(db: &mut sqlx::SqliteConnection, tenant: String) -> sqlx::Result<i64> {
        sqlx::query_scalar("SELECT count(*) FROM notes WHERE tenant = ?").bind(tenant).fetch_one(db).await
    }
}

/// This node's databases, each in a directory of its own.
struct Databases {
    root: PathBuf,
    clients: client::Server,
}

#[async_trait]
impl Host for Databases {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Fallible<()> {
        let directory = self.root.join(group.to_string());
        let (machine, database) = tokio::task::spawn_blocking(move || {
            paxos::directory::create(&directory)?;
            sql::open::<Notes>(directory.join("notes.db"), Options::default())
        })
        .await??;
        let (replica, clients) =
            (Replica::start(node, group, origin, Machine::from(machine)).await?, self.clients.clone());
        tokio::spawn(async move {
            match database.migrate(replica.group()).await {
                Ok(()) => clients.serve_replica(&replica),
                Err(error) => tracing::warn!(%group, %error, "not serving"),
            }
        });
        Ok(())
    }

    async fn delete(&self, group: GroupId) -> Fallible<()> {
        let (root, directory) = (self.root.clone(), self.root.join(group.to_string()));
        let delete = move || match fs::remove_dir_all(directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => paxos::directory::sync(&root),
        };
        Ok(tokio::task::spawn_blocking(delete).await??)
    }

    async fn bytes(&self, group: GroupId) -> u64 {
        let files = fs::read_dir(self.root.join(group.to_string())).into_iter().flatten();
        files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    }

    async fn free_bytes(&self) -> u64 {
        // A replica arrives as a snapshot, which needs as much space again.
        paxos::directory::disk_space(&self.root).map_or(u64::MAX, |disk| disk.free / 2)
    }
}

/// Runs a node until it halts.
async fn serve(id: NodeId, address: &str, data: PathBuf, origin: Origin) -> Fallible<String> {
    let log = Wal::open(data.join("log"), Owner { cluster: ClusterId::from_name(CLUSTER), node: id })?;
    let tcp = Tcp::bind(TcpConfig::new(address))?;
    let (clients, root) = (tcp.accept_clients(ServerConfig::default())?, data.join("groups"));
    paxos::directory::create(&root)?;
    let node =
        Node::builder(log, tcp).snapshots(FileSnapshots::open(data.join("snapshots"))?).spawn().await?;
    let (node, host) = (Arc::new(node), Databases { root, clients: clients.clone() });
    let placement = Placement::start(&node, origin, Config::default(), host).await?;
    clients.redirect_with(&placement);
    placement.create_groups((1..=GROUPS).map(GroupId)).await?;

    let (console, runtime) = (placement.clone(), tokio::runtime::Handle::current());
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            let result = runtime.block_on(operate(&console, &line));
            println!("{}", result.unwrap_or_else(|error| format!("error: {error}")));
        }
    });
    Err(node.halted().await.into())
}

/// Executes a line that the operator typed on the node's standard input.
async fn operate(placement: &Placement, line: &str) -> Fallible<String> {
    let map = placement.map().await?;
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["show"] => return Ok(format!("{map}ok")),
        ["add", id, address] => {
            let version = placement.home().membership().borrow().version;
            let add = Change::AddLearner { node: NodeId(id.parse()?), address: address.into() };
            placement.home().change_membership(version, vec![add], false).await?;
        }
        ["drain", id] => placement.set_draining(NodeId(id.parse()?), true).await?,
        ["replace-after", seconds] => {
            let mut policy = map.policy;
            policy.replace_after = std::time::Duration::from_secs(seconds.parse()?);
            placement.set_policy(policy).await?;
        }
        _ => Err("expected show, add ID ADDRESS, drain ID or replace-after SECONDS")?,
    }
    Ok("ok".into())
}

/// Any node redirects the client to those that have the tenant's group.
async fn connect(addresses: &str, tenant: &str) -> Fallible<sql::Handle<Notes>> {
    Ok(client::connect(ClientConfig::new(
        ClusterId::from_name(CLUSTER),
        group_of(tenant),
        addresses.split(','),
    ))
    .await?)
}

fn member(text: &&str) -> Fallible<Member> {
    let (id, address) = text.split_once('=').ok_or(USAGE)?;
    Ok(Member::voter(NodeId(id.parse()?), address))
}

async fn run(args: &[&str]) -> Fallible<String> {
    Ok(match *args {
        ["start", id, address, data, ref members @ ..] => {
            let members = Membership::new(members.iter().map(member).collect::<Fallible<Vec<_>>>()?);
            serve(NodeId(id.parse()?), address, data.into(), Origin::Members(members)).await?
        }
        ["join", id, address, data] => serve(NodeId(id.parse()?), address, data.into(), Origin::Join).await?,
        ["write", nodes, tenant, text] => {
            connect(nodes, tenant).await?.call(&(tenant.into(), text.into())).await??.to_string()
        }
        ["count", nodes, tenant] => connect(nodes, tenant).await?.query(&tenant.into()).await?.to_string(),
        _ => Err(USAGE)?,
    })
}

#[tokio::main]
async fn main() -> Result<(), String> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let args: Vec<_> = std::env::args().skip(1).collect();
    let output = run(&args.iter().map(String::as_str).collect::<Vec<_>>()).await;
    output.map(|output| println!("{output}")).map_err(|error| error.to_string())
}
