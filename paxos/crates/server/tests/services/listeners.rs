//! What a listener sees of its node's start and shutdown.

use std::{path::Path, time::Duration};

use futures_util::future::try_join_all;
use paxos::service::Replica;
use paxos_server::{Config, Node, Server, net::Connection};
use paxos_testkit::{HOST, free_ports};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::oneshot,
};

use crate::journal::{Journal, LOCAL};

/// Node 1 of a cluster with these peer ports.
fn config(directory: &Path, peers: &[u16]) -> Config {
    let mut config = Config::new(1, directory);
    config.node.cluster = Some((1..).zip(peers.iter().map(|port| format!("{HOST}:{port}"))).collect());
    config.http = Some(format!("{HOST}:0"));
    config.listen = None;
    config
}

/// Also returns the number of lines that a listener reads once the node has `loaded`.
async fn load(config: Config) -> (Node<Replica<Journal>>, usize) {
    let (sender, lines) = oneshot::channel();
    let server = Server::in_memory("journal", Journal::default()).listen(|ports| {
        ports.serve("clients", Duration::ZERO, async |clients| {
            let journal = clients.loaded().await.unwrap().handle();
            sender.send(journal.query_with(LOCAL, &()).await.unwrap().len()).unwrap();
            clients.draining().await;
        });
        Ok(())
    });
    (server.start(config).await.unwrap(), lines.await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_has_loaded_has_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), &free_ports(1));
    let (node, _) = load(config.clone()).await;
    node.ready().await.unwrap();
    for _ in 0..20 {
        try_join_all((0..500).map(|_| node.replica().handle().call(&"a".into()))).await.unwrap();
    }
    node.shutdown().await;
    assert_eq!(load(config).await.1, 10_000);
}

/// Greets each client, and makes a call for it during the shutdown.
async fn greet(config: Config, port: u16) -> Node<Replica<Journal>> {
    let server = Server::in_memory("journal", Journal::default()).listen(move |ports| {
        let port = ports.bind("--clients", &format!("{HOST}:{port}"))?;
        ports.accept("clients", port, async |replica: Replica<Journal>, mut connection: Connection| {
            connection.write_all(b"hello").await?;
            connection.draining().await;
            let lines = replica.handle().call(&"a".into()).await?;
            Ok(connection.write_all(format!("bye {lines}").as_bytes()).await?)
        });
        Ok(())
    });
    server.start(config).await.unwrap()
}

async fn connect(port: u16) -> TcpStream {
    TcpStream::connect(format!("{HOST}:{port}")).await.unwrap()
}

async fn rest_of(mut client: TcpStream) -> String {
    let mut text = String::new();
    client.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_connection_is_answered_during_the_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    let ports = free_ports(2);
    let node = greet(config(directory.path(), &ports[..1]), ports[1]).await;
    let mut client = loop {
        let mut client = connect(ports[1]).await;
        if client.read_exact(&mut [0; 5]).await.is_ok() {
            break client;
        }
    };
    // Input that the node never reads must not reset the connection.
    client.write_all(b"unread").await.unwrap();
    node.shutdown().await;
    assert_eq!(rest_of(client).await, "bye 1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_is_alone_starts_and_turns_its_clients_away() {
    let directory = tempfile::tempdir().unwrap();
    let ports = free_ports(4);
    let config = config(directory.path(), &ports[..3]);
    tokio::select! {
        biased;
        () = async { greet(config, ports[3]).await.failed().await; } => panic!("the node has failed"),
        text = async {
            while TcpStream::connect(format!("{HOST}:{}", ports[3])).await.is_err() {}
            rest_of(connect(ports[3]).await).await
        } => assert_eq!(text, ""),
    }
}
