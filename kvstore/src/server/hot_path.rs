//! Budgets for the command path: allocations per command, and peak memory for large replies.
//!
//! Allocations are counted from the client's socket through three nodes and back, all on one thread. A lone
//! command pays for every task that it wakes, while batched commands share that cost.
//!
//! A whole `Node` would use other threads, whose allocations are not counted.

use std::{net::SocketAddr, sync::Arc, thread, time::Duration};

use allocation_counter::measure;
use kvstore_engine::{Machine, session_limits};
use paxos::{
    ClusterId, GroupId, Member, Membership, Node, NodeId, node::Config, sessions::Sessions, storage::Owner,
};
use paxos_backends::Memory;
use paxos_server::internal::{Listeners, listener_set};
use paxos_transports::tcp::{Tcp, TcpConfig};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
    task::spawn_blocking,
};

use super::{Ports, Server, serve_clients, tests::settings};
use crate::{
    net::ListenerSet,
    settings::{Options, Settings},
};

const GROUP: GroupId = GroupId(0);

/// Three nodes on the current thread, and the leader's client address.
struct Cluster {
    runtime: Runtime,
    leader: SocketAddr,
    _nodes: Vec<Node>,
}

impl Cluster {
    fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let (leader, nodes) = runtime.block_on(started());
        Self { runtime, leader, _nodes: nodes }
    }

    /// Almost stops the clock, so that neither timers nor time slices affect a count. After a stall of the
    /// process, a request may need a timer, for example to renew a lease that the wall clock has ended.
    fn slow_clock(&self) {
        self.runtime.block_on(async { tokio::time::pause() });
        self.runtime.spawn(async {
            // A paused clock jumps to the next timer, unless a blocking task is running.
            while spawn_blocking(|| thread::sleep(Duration::from_secs(1))).await.is_ok() {
                tokio::time::advance(Duration::from_millis(50)).await;
            }
        });
    }

    /// Allocations per command when each of `clients` clients sends `pipeline` commands at a time.
    fn allocations(&self, clients: usize, pipeline: usize, command: &[u8], reply: &[u8]) -> f64 {
        const ROUNDS: usize = 30;
        let exchange = |rounds| {
            let request = command.repeat(pipeline);
            let reply = reply.repeat(pipeline);
            self.runtime.block_on(exchange(self.leader, clients, rounds, &request, &reply));
        };
        // Subtracting two runs cancels the cost of connecting.
        let few = measure(|| exchange(ROUNDS)).count_total;
        let many = measure(|| exchange(3 * ROUNDS)).count_total;
        many.saturating_sub(few) as f64 / (2 * ROUNDS * clients * pipeline) as f64
    }
}

async fn started() -> (SocketAddr, Vec<Node>) {
    let transports = [1, 2, 3].map(|id| (id, Tcp::bind(TcpConfig::new("127.0.0.1:0")).unwrap()));
    let voters = transports.iter().map(|(id, tcp)| Member::voter(NodeId(*id), tcp.local_addr().to_string()));
    let membership = Membership::new(voters);
    let mut nodes = Vec::new();
    let mut served = Vec::new();
    for (id, transport) in transports {
        let owner = Owner { cluster: ClusterId::from_name("hot path"), node: NodeId(id) };
        let config = Config { storage_thread: false, ..Config::default() };
        let node = Node::spawn(config, Memory::volatile(owner), transport).await.unwrap();
        let machine = Sessions::with_limits(Machine::default(), session_limits());
        let group = node.add_group(GROUP, membership.clone(), machine).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        served.push((listener.local_addr().unwrap(), group.clone()));
        let settings = Settings {
            node: NodeId(id),
            cluster_id: owner.cluster,
            max_clients: 1_000,
            request_timeout: Duration::from_secs(10),
            ..settings()
        };
        let server = Arc::new(Server::new(settings, Options::default(), vec![group]));
        let ports = Ports {
            data: listener_set(Listeners::from(listener)),
            sentinel: ListenerSet::default(),
            is_sentinel_public: false,
        };
        tokio::spawn(serve_clients(server, ports, None, std::future::pending::<()>()));
        nodes.push(node);
    }
    loop {
        if let Some((address, _)) = served.iter().find(|(_, group)| group.is_leader()) {
            return (*address, nodes);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn exchange(server: SocketAddr, clients: usize, rounds: usize, request: &[u8], reply: &[u8]) {
    let mut exchanges = Vec::new();
    for _ in 0..clients {
        let mut stream = TcpStream::connect(server).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let request = request.to_vec();
        let reply = reply.to_vec();
        exchanges.push(tokio::spawn(async move {
            let mut got = vec![0; reply.len()];
            for _ in 0..rounds {
                stream.write_all(&request).await.unwrap();
                stream.read_exact(&mut got).await.unwrap();
                assert_eq!(got, reply);
            }
        }));
    }
    for exchange in exchanges {
        exchange.await.unwrap();
    }
}

/// The bounds allow for variation in batching, but not for one more allocation per command.
#[test]
#[ignore = "slow"]
fn a_command_costs_few_allocations() {
    let cluster = Cluster::start();
    let value = "v".repeat(256);
    let set = format!("*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$256\r\n{value}\r\n");
    let get = "*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n";
    let found = format!("$256\r\n{value}\r\n");
    cluster.runtime.block_on(exchange(cluster.leader, 1, 100, set.as_bytes(), b"+OK\r\n"));
    cluster.slow_clock();
    for (clients, pipeline, most_sets, most_gets) in
        [(1, 1, 72.0, 36.0), (64, 1, 4.3, 3.8), (16, 16, 2.6, 1.2)]
    {
        let case = format!("{clients} clients x {pipeline}");
        // The values have equal lengths, so each node overwrites the previous value in place.
        let sets = cluster.allocations(clients, pipeline, set.as_bytes(), b"+OK\r\n");
        let gets = cluster.allocations(clients, pipeline, get.as_bytes(), found.as_bytes());
        println!("{case}: {sets:.2} allocations per SET, {gets:.2} per GET");
        assert!(sets <= most_sets, "{case}: {sets:.2} allocations per SET");
        assert!(gets <= most_gets, "{case}: {gets:.2} allocations per GET");
    }
}

/// The test first reads small values, to check that the server does not keep assuming that replies are small.
#[test]
#[ignore = "slow"]
fn many_large_replies_are_never_in_memory_at_once() {
    const VALUE_BYTES: usize = 4 << 20;
    const READS: usize = 128;
    let cluster = Cluster::start();
    let set = format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${VALUE_BYTES}\r\n");
    let set = [set.as_bytes(), &vec![b'v'; VALUE_BYTES], b"\r\n"].concat();
    let get = "*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n";
    let get_large = "*2\r\n$3\r\nGET\r\n$5\r\nlarge\r\n";
    let reply_bytes = format!("${VALUE_BYTES}\r\n\r\n").len() + VALUE_BYTES;
    let mut stream = cluster.runtime.block_on(async {
        let mut stream = TcpStream::connect(cluster.leader).await.unwrap();
        ask(&mut stream, &set, b"+OK\r\n".len()).await;
        for _ in 0..4 {
            ask(&mut stream, get.repeat(512).as_bytes(), 512 * b"$-1\r\n".len()).await;
        }
        stream
    });
    let asked = get_large.repeat(READS);
    let asking = || {
        cluster.runtime.block_on(ask(&mut stream, asked.as_bytes(), READS * reply_bytes));
    };
    let most = measure(asking).bytes_max;
    println!("{READS} replies of {VALUE_BYTES} bytes took {most} bytes");
    assert!(most < 8 * VALUE_BYTES as u64, "{READS} replies took {most} bytes");
}

/// Sends `commands`, then reads and discards `reply_bytes` bytes of replies.
async fn ask(stream: &mut TcpStream, commands: &[u8], reply_bytes: usize) {
    stream.write_all(commands).await.unwrap();
    let copied = tokio::io::copy(&mut stream.take(reply_bytes as u64), &mut tokio::io::sink()).await;
    assert_eq!(copied.unwrap(), reply_bytes as u64);
}
