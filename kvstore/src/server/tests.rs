//! A server without groups, driven through real connections.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use kvstore_engine::NodeAddresses;
use paxos::{ClusterId, NodeId, node::Read};
use paxos_server::internal::{Listeners, listener_set};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use super::{
    instance::Server,
    listener::{Ports, serve},
};
use crate::{
    net::ListenerSet,
    resp::Limits,
    settings::{BufferLimits, Options, Route, Settings, Shutdown},
};

/// A pipeline of this many `ECHO` commands exceeds the kernel's socket buffers.
const LONG: usize = 20_000;

pub(crate) fn settings() -> Settings {
    Settings {
        node: NodeId(1),
        cluster: "test".into(),
        cluster_id: ClusterId(1),
        storage: "memory".into(),
        addresses: NodeAddresses::default(),
        route: Route::Forward,
        max_clients: 10,
        shutdown: Shutdown::No,
        request_timeout: Duration::from_secs(1),
        read: Read::Linearizable,
        limits: Limits::default(),
    }
}

/// The server stops when its `shutdown` token is cancelled.
async fn start(waiting: BufferLimits) -> (Arc<Server>, SocketAddr, JoinHandle<()>) {
    let server = Arc::new(Server::new(settings(), Options { waiting, ..Options::default() }, Vec::new()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let ports = Ports {
        is_sentinel_public: false,
        data: listener_set(Listeners::from(listener)),
        sentinel: ListenerSet::default(),
    };
    let stop = server.services.shutdown.clone().cancelled_owned();
    (server.clone(), address, tokio::spawn(serve(server, ports, None, stop)))
}

async fn connect(address: SocketAddr) -> TcpStream {
    let mut client = TcpStream::connect(address).await.unwrap();
    ping(&mut client).await;
    client
}

async fn ping(client: &mut TcpStream) {
    client.write_all(b"PING\r\n").await.unwrap();
    let mut reply = [0; 7];
    client.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
}

fn echo() -> Vec<u8> {
    format!("*2\r\n$4\r\nECHO\r\n$1024\r\n{}\r\n", "x".repeat(1024)).into_bytes()
}

/// Sends `commands` and `QUIT`, and returns all replies except the one to `QUIT`.
async fn replies(address: SocketAddr, commands: &str) -> String {
    let mut client = connect(address).await;
    let mut replies = String::new();
    client.write_all(format!("{commands}\r\nQUIT\r\n").as_bytes()).await.unwrap();
    client.read_to_string(&mut replies).await.unwrap();
    replies.strip_suffix("+OK\r\n").unwrap().to_owned()
}

#[tokio::test]
async fn a_server_that_stops_answers_what_was_sent_and_closes_its_connections() {
    let (server, address, task) = start(BufferLimits::default()).await;
    let mut leaves = connect(address).await;
    let mut stays = connect(address).await;
    assert_eq!(server.services.clients.len(), 2);
    leaves.shutdown().await.unwrap();
    assert_eq!(leaves.read(&mut [0]).await.unwrap(), 0);
    stays.write_all(b"PING\r\nPING\r\n").await.unwrap();
    server.services.shutdown.cancel();
    let mut last = String::new();
    stays.read_to_string(&mut last).await.unwrap();
    assert_eq!(last, "+PONG\r\n+PONG\r\n");
    drop(stays);
    task.await.unwrap();
    assert_eq!(server.services.clients.len(), 0);
}

#[tokio::test]
async fn a_client_may_send_a_long_pipeline_before_it_reads() {
    let (_, address, _) = start(BufferLimits::default()).await;
    let pipeline = String::from_utf8(echo().repeat(LONG)).unwrap();
    assert_eq!(replies(address, pipeline.trim_end()).await.len(), LONG * 1033);
}

#[tokio::test]
async fn only_the_client_that_never_reads_is_disconnected() {
    let (server, address, _) = start(BufferLimits { all_clients: 1 << 20, ..BufferLimits::default() }).await;
    let mut other = connect(address).await;
    let mut client = connect(address).await;
    while client.write_all(&echo().repeat(100)).await.is_ok() {}
    ping(&mut other).await;
    let clients = &server.services.clients;
    assert_eq!((clients.len(), clients.buffer_limit_disconnects.get(), clients.buffered_bytes()), (1, 1, 0));
}

#[tokio::test]
async fn a_protocol_error_reaches_a_client_that_is_still_sending() {
    let (_, address, _) = start(BufferLimits::default()).await;
    let mut client = connect(address).await;
    let bytes = 20 << 20;
    let mut reply = String::new();
    let command = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n").into_bytes();
    client.write_all(&[command, vec![b'x'; bytes + 2]].concat()).await.unwrap();
    client.read_to_string(&mut reply).await.unwrap();
    assert!(reply.starts_with("-ERR Protocol error: invalid bulk length"), "{reply}");
}

#[tokio::test]
async fn subcommand_errors_point_to_help_which_lists_every_subcommand() {
    let (_, address, _) = start(BufferLimits::default()).await;
    assert_eq!(
        replies(address, "SLOWLOG LEN x\r\nSLOWLOG nope").await,
        "-ERR wrong number of arguments for 'slowlog|len' command\r\n-ERR unknown subcommand 'nope'. Try SLOWLOG HELP.\r\n"
    );
    let help = replies(address, "SLOWLOG help").await;
    assert!(help.starts_with("*9\r\n+SLOWLOG <subcommand>") && help.matches("\r\n+").count() == 9, "{help}");
    assert!(help.contains("+GET [<count>]\r\n+    Return the newest entries.\r\n+LEN\r\n"), "{help}");
}
