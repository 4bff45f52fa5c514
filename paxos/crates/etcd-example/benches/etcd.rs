//! Three nodes of the example against three of etcd, which must be on the `PATH`: puts of 1 KiB, and linearizable gets.
//!
//! Each round starts every kind once. The result is the median of the rounds, and of their ratios to etcd.

use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use etcd_example::pb::{
    Empty, PutRequest, RangeRequest, kv_client::KvClient, maintenance_client::MaintenanceClient,
};
use futures_util::future::join_all;
use paxos_testkit::{Host, Processes, free_ports};
use tonic::transport::Channel;

const KINDS: [&str; 3] = ["etcd", "redb", "leveldb"];
/// Whether it puts, and the number of clients, each of which waits for its reply.
const LOADS: [(bool, usize); 6] = [(true, 1), (true, 64), (true, 256), (false, 1), (false, 64), (false, 256)];
const ROUNDS: usize = 3;
const DURATION: Duration = Duration::from_secs(3);
const KEYS: usize = 10_000;
const CONNECTIONS: usize = 24;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // `cargo test --benches` passes no such flag.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let version = Command::new("etcd").arg("--version").output().expect("etcd is on the PATH").stdout;
    println!("{}", String::from_utf8_lossy(&version).lines().next().unwrap_or_default());
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut round = Vec::new();
        for kind in KINDS {
            round.push(measure(kind).await);
        }
        rounds.push(round);
    }
    let names = LOADS
        .map(|(is_put, clients)| format!("{}s/s, {clients} clients", if is_put { "put" } else { "get" }));
    println!("{:20}{}", "", KINDS.map(|kind| format!("{kind:>18}")).concat());
    for (row, name) in names.iter().map(String::as_str).chain(["MiB per node"]).enumerate() {
        let cell = |kind: usize| {
            let value = median(rounds.iter().map(|round| round[kind][row]));
            let ratio = median(rounds.iter().map(|round| round[kind][row] / round[0][row]));
            format!("{value:11.0} ({ratio:.2})")
        };
        println!("{name:20}{}", (0..KINDS.len()).map(cell).collect::<String>());
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The rate of each load, and the most memory that a node has afterwards.
async fn measure(kind: &str) -> Vec<f64> {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let addresses: Vec<_> = free_ports(9).iter().map(|port| format!("{Host}:{port}")).collect();
    let mut nodes = Processes::new(directory.path());
    for node in 1..=3 {
        nodes.start(node, &mut command(kind, node, directory.path(), &addresses));
    }
    let endpoints = leader_first(&addresses[..3]).await;
    let pool: Vec<_> =
        endpoints.iter().cycle().take(CONNECTIONS).map(|it| KvClient::new(connect(it))).collect();
    let fill = async |(first, mut client): (usize, KvClient<Channel>)| {
        for key in (first..KEYS).step_by(CONNECTIONS) {
            request(&mut client, true, key).await;
        }
    };
    join_all(pool.iter().cloned().enumerate().map(fill)).await;
    let mut results = Vec::new();
    for (is_put, clients) in LOADS {
        let began = Instant::now();
        let repeat = |mut client| async move {
            let mut count = 0;
            while began.elapsed() < DURATION {
                request(&mut client, is_put, fastrand::usize(..KEYS)).await;
                count += 1;
            }
            f64::from(count)
        };
        let counts =
            join_all(pool.iter().cycle().take(clients).map(|it| tokio::spawn(repeat(it.clone())))).await;
        results.push(counts.into_iter().map(Result::unwrap).sum::<f64>() / began.elapsed().as_secs_f64());
    }
    results.push((1..=3).map(|node| resident_mib(nodes.pid(node))).fold(0.0, f64::max));
    results
}

/// `addresses` has three for clients, three for peers and three for operators.
fn command(kind: &str, node: usize, directory: &Path, addresses: &[String]) -> Command {
    let [client, peer, http] = [0, 3, 6].map(|first| &addresses[first + node - 1]);
    let members = |scheme| [1, 2, 3].map(|node| format!("{node}={scheme}{}", addresses[2 + node])).join(",");
    let flags = match kind {
        "etcd" => format!(
            "--name {node} --initial-cluster {} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} --logger zap --log-level warn",
            members("http://")
        ),
        engine => format!(
            "serve --id {node} --cluster {} --listen {client} --http {http} --state-engine {engine}",
            members("")
        ),
    };
    let mut command = Command::new(if kind == "etcd" { kind } else { env!("CARGO_BIN_EXE_etcd-example") });
    command.args(flags.split(' ')).arg("--data-dir").arg(directory.join(node.to_string()));
    command
}

fn connect(address: &str) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect_lazy()
}

async fn leader_first(addresses: &[String]) -> Vec<String> {
    let mut addresses = addresses.to_vec();
    for _ in 0..600 {
        let status = MaintenanceClient::new(connect(&addresses[0])).status(Empty {}).await;
        if status.is_ok_and(|it| it.get_ref().header.is_some_and(|own| own.member_id == it.get_ref().leader))
        {
            return addresses;
        }
        addresses.rotate_left(1);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("no node leads");
}

async fn request(client: &mut KvClient<Channel>, is_put: bool, key: usize) {
    let key = format!("/load/{key:08}").into();
    if is_put {
        let mut value = vec![0; 1 << 10];
        fastrand::fill(&mut value);
        client.put(PutRequest { key, value: value.into(), ..PutRequest::default() }).await.unwrap();
    } else {
        let found = client.range(RangeRequest { key, ..RangeRequest::default() }).await.unwrap();
        assert_eq!(found.get_ref().kvs[0].value.len(), 1 << 10);
    }
}

fn resident_mib(pid: u32) -> f64 {
    let kib = Command::new("ps").args(["-o", "rss=", "-p", &pid.to_string()]).output().unwrap().stdout;
    String::from_utf8_lossy(&kib).trim().parse::<f64>().unwrap() / 1024.0
}
