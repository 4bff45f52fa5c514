//! The service, and the node process that runs it.

use std::{io, path::Path, time::Duration};

use paxos::{
    Change, ClusterId, FileSnapshots, GroupId, Node, NodeId, Read, internal::TypedGroup, storage::Owner,
};
use paxos_backends::{
    Wal,
    sql::{
        self, Options, Outcome, SqlMachine, SqlService, Transaction,
        sqlx::{self, SqliteConnection},
    },
};
use paxos_transports::{Tcp, TcpConfig, client::ServerConfig};
use serde::{Deserialize, Serialize};

pub(crate) const CLUSTER: &str = "accounts";
pub(crate) const GROUP: GroupId = GroupId(1);

pub(crate) struct Accounts;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Interface {
    Sqlx,
    Rusqlite,
}

/// The small transaction, whose parameter is an account: updates it and appends one row.
pub(crate) const DEPOSIT: [&str; 2] =
    ["UPDATE accounts SET balance = balance + 1 WHERE id = ?", "INSERT INTO deposits (account) VALUES (?)"];

impl SqlService for Accounts {
    type Command = (Interface, i64);
    type Reply = ();
    type Rejection = String;
    /// The first and the last account.
    type Query = (i64, i64);
    /// Their total balance.
    type Answer = i64;

    async fn apply(transaction: &mut Transaction, (interface, account): Self::Command) -> Outcome<Self> {
        for statement in DEPOSIT {
            match interface {
                Interface::Sqlx => {
                    _ = sqlx::query(statement).bind(account).execute(&mut *transaction).await?;
                }
                Interface::Rusqlite => _ = transaction.rusqlite().execute(statement, [account])?,
            }
        }
        Ok(())
    }

    async fn query(db: &mut SqliteConnection, (first, last): (i64, i64)) -> sqlx::Result<i64> {
        // `instr` makes a scan of 300 MB take longer than 2 s.
        let sum =
            "SELECT sum(balance + instr(hex(hex(hex(notes))), 'x')) FROM accounts WHERE id BETWEEN ? AND ?";
        sqlx::query_scalar(sum).bind(first).bind(last).fetch_one(db).await
    }
}

/// Runs a node until its standard input ends. Each input line is either a node to add (`ID ADDRESS`) or
/// empty. Prints the leader's ballot after the first linearizable read, and again after each input line.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(bootstrap: bool, id: NodeId, address: &str, directory: &Path) {
    let open = if bootstrap { sql::import::<Accounts> } else { sql::open::<Accounts> };
    let (machine, _) = open(directory.join("db"), Options::default()).unwrap();
    let log =
        Wal::open(directory.join("log"), Owner { cluster: ClusterId::from_name(CLUSTER), node: id }).unwrap();
    let tcp = Tcp::bind(TcpConfig::new(address)).unwrap();
    let server = tcp.accept_clients(ServerConfig::default()).unwrap();
    let snapshots = FileSnapshots::open(directory.join("snapshots")).unwrap();
    let node = Node::builder(log, tcp).snapshots(snapshots).spawn().await.unwrap();
    let group = if bootstrap {
        node.bootstrap_group(GROUP, address, machine).await
    } else {
        node.join_group(GROUP, machine).await
    };
    let group = group.unwrap();
    server.serve::<(Interface, i64)>(group.clone());

    let accounts = TypedGroup::<SqlMachine<Accounts>>::new(group.clone());
    while accounts.query(Read::Linearizable, &(1, 1)).await.is_err() {
        assert_eq!(group.halted(), None);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    loop {
        println!("{:?}", *group.leader().borrow());
        let Some(Ok(line)) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await.unwrap() else {
            return;
        };
        if let Some((id, address)) = line.split_once(' ') {
            let node = NodeId(id.parse().unwrap());
            // The previous change may still be in progress.
            while group.membership().borrow().member(node).is_none() {
                assert_eq!(group.halted(), None);
                let version = group.membership().borrow().version;
                let add = Change::AddLearner { node, address: address.into() };
                let _ = group.change_membership(version, vec![add], false).await;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            group.promote(node, Duration::from_hours(1)).await.unwrap();
        }
    }
}
