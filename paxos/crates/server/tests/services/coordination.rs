//! The example `coordinator`, in the simulator and as processes.

use std::{
    collections::BTreeMap,
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use paxos::{
    ClusterId,
    service::{self, Error, Handle},
    testing::sim::{self, OfTyped, Random, TypedAuditor, TypedScript, TypedWorkload},
    typed::TypedStateMachine,
};
use paxos_server::GROUP;
use paxos_testkit::{clock, has_tool, search, signal};
use paxos_transports::client::{self, ClientConfig};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    coordinator::{Command, Coordinator, Entry, Refusal},
    embedding::address,
    processes::{Cluster, eventually},
    watches::{MINUTE, put},
};

const LOCK: &str = "locks/printer";

fn acquire(lease: u64) -> Command {
    Command::Put { key: LOCK.into(), value: String::new(), lease: Some(lease) }
}

/// The coordinator, with a bug unless `BUG` is 0.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Simulated<const BUG: u8>(Coordinator);

const WRONG_TOPIC: u8 = 1;
const EARLY_TIMER: u8 = 2;
static TAKEOVERS: AtomicU64 = AtomicU64::new(0);

impl<const BUG: u8> TypedStateMachine for Simulated<BUG> {
    type Command = Command;
    type Reply = Result<u64, Refusal>;
    type Query = String;
    type Answer = BTreeMap<String, Entry>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Grant(ttl) if BUG == EARLY_TIMER => self.0.apply(Command::Grant(ttl / 4)),
            command => self.0.apply(command),
        }
    }

    fn query(&self, path: String) -> Self::Answer {
        self.0.query(path)
    }

    fn topic(path: &String) -> Option<String> {
        if BUG == WRONG_TOPIC { Some(path.trim_end_matches('/').into()) } else { Coordinator::topic(path) }
    }

    fn timer(&self) -> Option<(SystemTime, Command)> {
        self.0.timer()
    }
}

impl<const BUG: u8> TypedWorkload for Simulated<BUG> {
    type Service = Self;

    fn service(&self) -> Self {
        Self::default()
    }

    fn command(&self, random: &mut Random, unique: u64) -> Command {
        Command::Put { key: format!("config/{}", random.below(3)), value: unique.to_string(), lease: None }
    }

    fn query(&self, random: &mut Random) -> String {
        random.pick(&[LOCK, "locks/", "config/", "config/1"]).into()
    }

    fn script(&self) -> Option<TypedScript<Self>> {
        let mut held = None;
        let mut has_asked = false;
        Some(Box::new(move |random, _, reply| {
            if has_asked || reply == Some(Err(Refusal::NoSuchLease)) {
                held = reply.and_then(Result::ok);
            }
            let command = match (held, random.below(10)) {
                (None, _) | (_, 0 | 1) => Command::Grant(Duration::from_secs(random.between(5, 30))),
                (Some(lease), 2) => Command::Revoke(lease),
                (Some(lease), 3) => Command::Renew(lease),
                (Some(lease), _) => acquire(lease),
            };
            has_asked = matches!(command, Command::Grant(_));
            command
        }))
    }

    /// Knows only what the clients were promised.
    fn auditor(&self) -> Option<TypedAuditor<Self>> {
        let mut leases = BTreeMap::new();
        let mut holder = None;
        let mut last = 0;
        Some(Box::new(move |command, reply| {
            let Ok(token) = reply else { return Ok(()) };
            if token <= std::mem::replace(&mut last, token) {
                return Err("the token has not risen".into());
            }
            match command {
                Command::Grant(ttl) => _ = leases.insert(token, (service::now(), ttl)),
                Command::Renew(lease) => {
                    _ = leases.entry(lease).and_modify(|(start, _)| *start = service::now());
                }
                Command::Revoke(lease) => _ = leases.remove(&lease),
                Command::Put { lease: Some(lease), .. } if holder != Some(lease) => {
                    match holder.replace(lease).and_then(|former| leases.get(&former)) {
                        Some((start, ttl)) if service::now() < *start + *ttl => {
                            return Err("the lock has two holders".into());
                        }
                        expired => _ = TAKEOVERS.fetch_add((expired.is_some() && BUG == 0).into(), Relaxed),
                    }
                }
                _ => {}
            }
            Ok(())
        }))
    }
}

fn first_failure<const BUG: u8>(options: &sim::Options) -> Option<String> {
    let run = |seed| sim::run(seed, options, &OfTyped(Simulated::<BUG>::default())).failure;
    search::seeds(0..30).find_map(run).map(|failure| failure.to_string())
}

#[test]
#[ignore = "slow"]
fn in_the_simulator_a_lock_has_one_holder_and_tokens_rise() {
    assert_eq!(first_failure::<0>(&sim::Options::default()), None);
    assert!(TAKEOVERS.load(Relaxed) > 0, "no lease has expired");
}

#[test]
fn the_simulator_finds_a_missing_topic_and_an_early_timer() {
    // Neither bug needs a large cluster or a long run.
    let small = sim::Options { nodes: Some(3), groups: Some(1), storms: Some(1), ..sim::Options::default() };
    assert!(first_failure::<WRONG_TOPIC>(&small).unwrap().contains("a watch would miss this change"));
    assert!(first_failure::<EARLY_TIMER>(&small).unwrap().contains("the lock has two holders"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiters_on_all_nodes_get_the_lock_in_their_order_with_few_commands() {
    const WAITERS: u64 = 60;
    let (cluster, _) = crate::watches::start().await;
    let client = cluster.handle();
    let holder = client.call(&Command::Grant(MINUTE)).await.unwrap().unwrap();
    client.call(&acquire(holder)).await.unwrap().unwrap();
    let group = cluster.replica(1).group().clone();
    let before = group.read_barrier().await.unwrap();
    let mut waiters = Vec::new();
    for waiter in 0..WAITERS {
        let service = cluster.replica(waiter % 3 + 1).handle();
        waiters.push(tokio::spawn(async move {
            let ttl = if waiter == 7 { MINUTE / 2 } else { 10 * MINUTE };
            let lease = service.call(&Command::Grant(ttl)).await.unwrap()?;
            let token = crate::lock::acquire(&service, LOCK.into(), String::new(), lease).await.unwrap()?;
            service.call(&Command::Revoke(lease)).await.unwrap().map(|_| token)
        }));
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(waiters.remove(7).await.unwrap(), Err(Refusal::NoSuchLease));
    waiters.remove(3).abort();
    let tokens = timeout(MINUTE, futures_util::future::join_all(waiters)).await.unwrap();
    assert!(tokens.into_iter().map(|token| token.unwrap().unwrap()).is_sorted());
    assert!(group.read_barrier().await.unwrap().since(before) <= 6 * WAITERS);
}

/// Forwards the connections to a node, except while `deaf` names it.
pub(crate) async fn proxy(
    listener: TcpListener,
    (node, target): (usize, String),
    deaf: watch::Receiver<usize>,
) {
    while let Ok((mut from, _)) = listener.accept().await {
        let target = target.clone();
        let mut deaf = deaf.clone();
        tokio::spawn(async move {
            let mut to = TcpStream::connect(target).await?;
            from.set_nodelay(true).and(to.set_nodelay(true))?;
            tokio::select! {
                biased;
                _ = deaf.wait_for(|deaf| *deaf == node) => Ok(()),
                copied = copy_bidirectional(&mut from, &mut to) => copied.map(drop),
            }
        });
    }
}

/// Takes the lock once, and returns its token and the time for which it could rely on it.
async fn hold(service: &Handle<Coordinator>) -> Option<(u64, Instant, Instant)> {
    let asked = Instant::now();
    let ttl = Duration::from_millis(600);
    let lease = service.call(&Command::Grant(ttl)).await.ok()?.ok()?;
    service.wait_for(&LOCK.into(), BTreeMap::is_empty).await.ok()?;
    let token = service.call(&acquire(lease)).await.ok()?.ok()?;
    // The service counts whole milliseconds.
    let from = Instant::now();
    let mut until = asked + ttl - Duration::from_millis(2);
    let _ = service.call(&Command::Put { key: "output".into(), value: "0".into(), lease: None }).await;
    if fastrand::u8(..8) > 0 {
        until = until.min(Instant::now());
        let _ = service.call(&Command::Revoke(lease)).await;
    }
    (from < until).then_some((token, from, until))
}

/// Checks that a watch does not go backward, and returns whether it has reached the final value.
fn is_final(found: &BTreeMap<String, Entry>, last: &mut u64) -> bool {
    assert!(std::mem::replace(last, found["output"].token) <= found["output"].token);
    found["output"].value == "1"
}

async fn watch_remotely(service: Handle<Coordinator>) {
    let mut watch = service.watch(&"output".into());
    let mut last = 0;
    loop {
        match watch.next().await {
            Err(Error::Unavailable(_)) => {}
            found if is_final(found.as_ref().unwrap(), &mut last) => return,
            _ => {}
        }
    }
}

async fn watch_at_node(address: String) {
    async fn follow(address: &str, last: &mut u64) -> io::Result<()> {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"GET /watch/output HTTP/1.0\r\n\r\n").await?;
        let mut lines = BufReader::new(stream).lines();
        loop {
            let line = lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            if serde_json::from_str(line.trim_start_matches("data:"))
                .is_ok_and(|found| is_final(&found, last))
            {
                return Ok(());
            }
        }
    }

    let mut last = 0;
    while follow(&address, &mut last).await.is_err() {
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools"]
async fn under_kills_pauses_and_partitions_a_lock_has_one_holder_and_watches_reach_the_final_state() {
    let mut cluster = Cluster::new("coordinator");
    let proxies = [(); 3].map(|()| address());
    let deaf = watch::Sender::new(0);
    let start = |cluster: &mut Cluster, node| {
        let [first, second, third] = &proxies;
        cluster.start(
            node,
            &format!(
                "--cluster 1={first},2={second},3={third} --peer {} --snapshot-entries 50 --snapshot-tail 1",
                cluster.peer(node)
            ),
        );
    };
    for (node, address) in (1..).zip(&proxies) {
        tokio::spawn(proxy(
            TcpListener::bind(address).await.unwrap(),
            (node, cluster.peer(node)),
            deaf.subscribe(),
        ));
        start(&mut cluster, node);
    }
    cluster.wait_until_healthy();
    let service = client::connect(ClientConfig::new(ClusterId::from_name("coordinator"), GROUP, &proxies))
        .await
        .unwrap();
    put(&service, "output", 0).await;
    let mut watchers: JoinSet<()> = (1..=3).map(|node| watch_at_node(cluster.listen(node))).collect();
    watchers.spawn(watch_remotely(service.clone()));
    let (held, mut progress) = watch::channel(Vec::new());
    let work = |(service, held): (Handle<_>, watch::Sender<Vec<_>>)| async move {
        while !held.is_closed() {
            hold(&service).await.inspect(|turn| held.send_modify(|all| all.push(*turn)));
        }
    };
    let workers: JoinSet<()> = std::iter::repeat_n((service.clone(), held.clone()), 3).map(work).collect();

    for round in 0..search::length(6) as usize {
        // Five of six rounds have the leader as their victim, unless the last fault delays the transfer.
        let node = fastrand::usize(1..=3);
        cluster.run(
            &cluster.remote(&format!("leader transfer {}", if round % 6 == 5 { node % 3 + 1 } else { node })),
        );
        match round % 3 {
            0 => cluster.kill(node),
            1 => signal(cluster.pid(node), "-STOP"),
            _ => _ = deaf.send_replace(node),
        }
        let goal = progress.borrow().len() + 10;
        timeout(MINUTE, progress.wait_for(|all| all.len() >= goal)).await.unwrap().map(drop).unwrap();
        match round % 3 {
            0 => start(&mut cluster, node),
            1 => signal(cluster.pid(node), "-CONT"),
            _ => _ = deaf.send_replace(0),
        }
        cluster.wait_until_healthy();
    }
    drop(progress);
    workers.join_all().await;
    put(&service, "output", 1).await;
    timeout(MINUTE, watchers.join_all()).await.expect("every watch reaches the final state");
    let mut turns = held.borrow().clone();
    turns.sort();
    assert!(turns.is_sorted_by(|earlier, later| earlier.0 < later.0 && earlier.2 <= later.1), "{turns:?}");
}

#[test]
#[ignore = "needs tools"]
fn a_time_that_is_a_day_ahead_raises_an_alarm_until_a_restore_sets_it_back() {
    if !clock::can_be_set() || !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("coordinator");
    // Returns a fencing token.
    let let_a_lease_end = |cluster: &Cluster| {
        let send = |method, path: &str| cluster.curl(&cluster.listen(1), path, &["-X", method]);
        let lease: u64 =
            eventually(" 200", || send("POST", "/grant/1")).trim_end_matches(" 200").parse().unwrap();
        send("PUT", &format!("/leases/{lease}/keys/lock"));
        eventually("{}", || cluster.get(1, "/keys/lock"));
        lease
    };
    clock::set(&cluster.path("clock"), 86_400);
    cluster.bootstrap("");
    let_a_lease_end(&cluster);
    clock::set(&cluster.path("clock"), 0);
    eventually("--restore-reset-time", || cluster.run(&cluster.remote("status")).1);
    let token = let_a_lease_end(&cluster);
    cluster.admin("backup save ahead");
    cluster.bootstrap("--restore ahead --restore-reset-time");
    assert!(let_a_lease_end(&cluster) > token);
    assert!(!cluster.admin("status").contains("cluster time"));
}
