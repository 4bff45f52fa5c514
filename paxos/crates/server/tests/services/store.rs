//! The example `store`, on real processes.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::{Arc, Mutex, Weak},
    thread,
    time::{Duration, Instant},
};

use paxos::testing::linearizability::{Model, Operation, Verdict, check};
use paxos_testkit::{Host, eventually, free_ports, signal};
use tokio::{net::TcpListener, runtime::Runtime, sync::watch};

use crate::{coordination::proxy, processes::Cluster};

/// An input of `None` reads it, and any other returns the previous value.
#[derive(Debug)]
struct Register;

impl Model for Register {
    type State = Option<u64>;
    type Input = Option<u64>;
    type Output = Option<u64>;

    fn initial(&self) -> Option<u64> {
        None
    }

    fn apply(&self, state: &Option<u64>, input: &Option<u64>) -> (Option<u64>, Option<u64>) {
        (input.or(*state), *state)
    }
}

type History = Mutex<Vec<Operation<Option<u64>, Option<u64>>>>;

fn send(address: &str, input: Option<u64>) -> Result<Option<u64>, Box<dyn std::error::Error>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let (method, value) = input.map_or(("GET", 0), |value| ("PUT", value));
    stream.write_all(
        format!(
            "{method} /keys/a HTTP/1.0\r\nIdempotency-Key: {value}\r\nContent-Length: 20\r\n\r\n{value:020}"
        )
        .as_bytes(),
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split(' ').nth(1).zip(response.split_once("\r\n\r\n")) {
        Some(("404", _) | ("200", (_, "null"))) => Ok(None),
        Some(("200", (_, body))) => Ok(Some(body.trim_matches('"').parse()?)),
        _ => Err(response.into()),
    }
}

/// Retries each request on any node until it has a reply, so one that is executed twice breaks the history.
fn client(addresses: &[String], history: &History, began: Instant, running: &Weak<()>) {
    let now = || began.elapsed().as_micros() as u64;
    while running.strong_count() > 0 {
        let input = fastrand::bool().then(|| fastrand::u64(..));
        let invoked = now();
        let output = eventually("a node answers", || send(fastrand::choice(addresses).unwrap(), input));
        history.lock().unwrap().push(Operation::answered(input, invoked, now(), output));
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "slow"]
fn the_store_is_linearizable_through_kills_of_all_nodes_partitions_pauses_and_an_empty_disk() {
    for engine in ["--state-engine leveldb", "--state-engine redb"] {
        let mut cluster = Cluster::new("store");
        let runtime = Runtime::new().unwrap();
        let deaf = watch::Sender::new(0);
        let members = [1, 2, 3].map(|node| {
            let address = format!("{Host}:{}", free_ports(1)[0]);
            let listener = runtime.block_on(TcpListener::bind(&address)).unwrap();
            runtime.spawn(proxy(listener, (node, cluster.peer(node)), deaf.subscribe()));
            format!("{node}={address}")
        });
        let start = |cluster: &mut Cluster, node| {
            cluster.start(
                node,
                &format!("--cluster {} --peer {} {engine}", members.join(","), cluster.peer(node)),
            );
        };
        (1..=3).for_each(|node| start(&mut cluster, node));
        cluster.wait_until_healthy();
        let addresses = [1, 2, 3].map(|node| cluster.listen(node));
        let history = History::default();
        let began = Instant::now();
        let advance = || {
            let wanted = history.lock().unwrap().len() + 30;
            eventually("requests succeed", || {
                (history.lock().unwrap().len() > wanted).then_some(()).ok_or(())
            });
        };
        thread::scope(|scope| {
            let running = Arc::new(());
            for running in [(); 4].map(|()| Arc::downgrade(&running)) {
                scope.spawn(|| client(&addresses, &history, began, &{ running }));
            }
            for node in 1..=3 {
                cluster.run(&cluster.remote(&format!("leader transfer {node}")));
                deaf.send_replace(node);
                advance();
                deaf.send_replace(0);
                signal(cluster.pid(node), "-STOP");
                advance();
                signal(cluster.pid(node), "-CONT");
                cluster.stop(node);
                start(&mut cluster, node);
                advance();
                (1..=3).for_each(|node| cluster.kill(node));
                (1..=3).for_each(|node| start(&mut cluster, node));
                cluster.wait_until_healthy();
            }
            cluster.destroy(2);
            start(&mut cluster, 2);
            cluster.wait_until_healthy();
            advance();
        });
        let verdict = check(&Register, &history.into_inner().unwrap(), 1_000_000);
        assert!(matches!(verdict, Verdict::Linearizable { .. }), "{engine}: {verdict:?}");
    }
}
