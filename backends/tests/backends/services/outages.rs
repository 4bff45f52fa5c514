//! Commands that fail on every replica at once, in a cluster of three processes that run [`Shell`].

use std::{
    io::{self, BufRead},
    path::Path,
    process::{self, Command},
    time::Duration,
};

use paxos::{
    Change, ClusterId, FileSnapshots, Group, GroupId, Node, NodeId,
    storage::Owner,
    typed::{decode_reply, encode_command},
};
use paxos_backends::{
    Wal,
    sql::{self, Options, Outcome},
};
use paxos_testkit::TIMEOUT;
use paxos_transports::{
    Tcp, TcpConfig,
    client::{Client, ClientConfig, ServerConfig},
};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    faults::{AWKWARD_DATA, CHILD_FIRST, TOUCH_ROOT, TREE},
    processes::{Cluster, eventually},
    sql::{ENDLESS, Shell, Step, TABLE, run, sqlite},
};
use crate::support::block_on;

const ARGUMENTS: &str = "PAXOS_TEST_NODE";
const COMMAND_TIMEOUT_MS: &str = "PAXOS_TEST_COMMAND_TIMEOUT_MS";
const GROUP: GroupId = GroupId(1);
const CLUSTER: &str = "shell";

fn program(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["services::outages::node_process", "--exact", "--nocapture", "--quiet"]);
    command.env(ARGUMENTS, args.join("\n"));
    command
}

/// Not a test: the entry point of a node. It stays up after a halt, and shuts down on `SIGTERM`.
#[test]
fn node_process() {
    let Ok(args) = std::env::var(ARGUMENTS) else { return };
    let [mode, id, address, directory] = args.lines().collect::<Vec<_>>()[..] else { panic!("{args}") };
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    // Dropping the runtime waits for its blocking threads, as the end of `#[tokio::main]` does.
    block_on(serve(mode == "bootstrap", NodeId(id.parse().unwrap()), address, directory.as_ref()));
    process::exit(0);
}

async fn serve(bootstrap: bool, id: NodeId, address: &str, directory: &Path) {
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let mut options = Options::default();
    let timeout_ms = std::env::var(COMMAND_TIMEOUT_MS).map_or(3_600_000, |text| text.parse().unwrap());
    options.command_timeout = Duration::from_millis(timeout_ms);
    let open = if bootstrap { sql::import::<Shell> } else { sql::open::<Shell> };
    let (machine, _) = open(directory.join("orders.db"), options).unwrap();
    let log = Wal::open(directory.join("log"), Owner { cluster: ClusterId::from_name(CLUSTER), node: id });
    let tcp = Tcp::bind(TcpConfig::new(address)).unwrap();
    let server = tcp.accept_clients(ServerConfig::default()).unwrap();
    let snapshots = FileSnapshots::open(directory.join("snapshots")).unwrap();
    let node = Node::builder(log.unwrap(), tcp).snapshots(snapshots).spawn().await.unwrap();
    let group = if bootstrap {
        node.bootstrap_group(GROUP, address, machine).await.unwrap()
    } else {
        node.join_group(GROUP, machine).await.unwrap()
    };
    server.serve::<Vec<Step>>(group.clone());
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            let answer = runtime.block_on(operate(&group, &line));
            println!("{}", answer.unwrap_or_else(|error| format!("error: {error}")).replace('\n', " "));
        }
        // The test has ended.
        process::exit(1);
    });
    terminate.recv().await;
    node.shutdown().await.unwrap();
}

async fn operate(group: &Group, line: &str) -> Result<String, Box<dyn std::error::Error>> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["add", id, address] => {
            group.read_barrier().await?;
            let version = group.membership().borrow().version;
            let add = Change::AddLearner { node: NodeId(id.parse()?), address: address.into() };
            group.change_membership(version, vec![add], false).await?;
        }
        ["promote", id] => _ = group.promote(NodeId(id.parse()?), TIMEOUT).await?,
        ["status"] => {
            let status = group.status().await;
            return Ok(format!("{:?} {} {:x?}", status.replica.standing, status.applied, status.digest));
        }
        ["halted"] => return Ok(group.halted().ok_or("running")?),
        ["paused"] => return Ok(group.status().await.paused.ok_or("running")?),
        ["skip"] => {
            let poison = group.poison().borrow().clone().ok_or("no poison")?;
            group.skip(&poison.suspects[0], false).await?;
        }
        _ => panic!("unknown request: {line}"),
    }
    Ok("ok".into())
}

fn start(program: fn(&[&str]) -> Command, sql: &str) -> Cluster {
    Cluster::bootstrap(program, |path| _ = sqlite(&path, &format!("PRAGMA foreign_keys = OFF; {sql}")))
}

async fn send(nodes: String, steps: Vec<Step>) -> Result<String, String> {
    let mut config = ClientConfig::new(ClusterId::from_name(CLUSTER), GROUP, nodes.split(','));
    config.options.deadline = TIMEOUT;
    let client = Client::connect(config).await.unwrap();
    let reply = client.call(encode_command(&steps).unwrap()).await.map_err(|error| error.to_string())?;
    let outcome: Outcome<Shell> = decode_reply(&reply).map_err(|error| error.to_string())?;
    outcome.map_err(|error| error.to_string())
}

fn call(cluster: &Cluster, sql: &str) -> Result<String, String> {
    block_on(send(cluster.address_list(), vec![run(sql)]))
}

/// Checks that each statement fails with its error, and that all replicas continue and agree.
fn fails_alone(schema: &str, failures: &[(&str, &str)]) {
    let mut cluster = start(program, schema);
    for (key, (sql, error)) in failures.iter().enumerate() {
        let outcome = call(&cluster, &format!("INSERT INTO t VALUES ({key}, 'rolled back'); {sql}"));
        assert!(outcome.as_ref().is_err_and(|why| why.contains(error)), "{sql}: {outcome:?}");
        call(&cluster, &format!("INSERT INTO t VALUES ({key}, 'kept')")).unwrap();
    }
    cluster.wait_for_equal_digests();
    for id in 1..=3 {
        let values = sqlite(&cluster.path(id).join("orders.db"), "SELECT v FROM t");
        assert_eq!(values, vec!["kept"; failures.len()].join(" "), "node {id}");
    }
}

#[test]
#[ignore = "needs tools"]
fn three_replicas_continue_after_errors_that_follow_from_the_data() {
    let failures = [
        ("DELETE FROM notes", "full-text index"),
        ("INSERT INTO tickets DEFAULT VALUES", "AUTOINCREMENT"),
        ("SELECT 1\0", "NUL"),
    ];
    fails_alone(AWKWARD_DATA, &failures);
}

#[test]
#[ignore = "needs tools"]
fn three_replicas_continue_after_a_negative_count_of_deferred_violations() {
    fails_alone(&format!("{TABLE}; {TREE}"), &[(TOUCH_ROOT, "FOREIGN KEY"), (CHILD_FIRST, "FOREIGN KEY")]);
}

fn terminate_all(cluster: &mut Cluster) {
    let ids: Vec<_> = cluster.processes.ids().collect();
    ids.iter().for_each(|id| paxos_testkit::signal(cluster.processes.pid(*id), "-TERM"));
    for id in ids {
        let status = cluster.processes.wait(id);
        assert!(status.success(), "node {id}: {status}");
    }
}

#[test]
#[ignore = "needs tools"]
fn three_replicas_in_an_endless_command_obey_sigterm_halt_at_their_timeout_and_skip_it() {
    let mut cluster = start(program, TABLE);
    call(&cluster, "INSERT INTO t VALUES (1, 'acknowledged')").unwrap();
    cluster.wait_for_equal_digests();
    let client = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    // The large row spills to the WAL, which shows that a node has started the command.
    let endless = vec![run("INSERT INTO t VALUES (2, zeroblob(18000000))"), run(ENDLESS)];
    client.spawn(send(cluster.address_list(), endless));
    for id in 1..=3 {
        let wal = cluster.path(id).join("orders.db-wal");
        eventually(|| (wal.metadata().unwrap().len() > 1 << 20).then_some(()).ok_or("not started".into()));
    }
    drop(client);
    terminate_all(&mut cluster);

    cluster.program = |args| {
        let mut command = program(args);
        command.env(COMMAND_TIMEOUT_MS, "1000");
        command
    };
    (1..=3).for_each(|id| cluster.start("serve", id));
    for id in 1..=3 {
        eventually(|| {
            let why = cluster.console(id, "halted");
            if why.contains("did not end within 1s") { Ok(()) } else { Err(why) }
        });
        assert!(cluster.log(id).contains("command_timeout"));
        assert_eq!(sqlite(&cluster.path(id).join("orders.db"), "SELECT v FROM t"), "acknowledged");
    }
    terminate_all(&mut cluster);

    (1..=3).for_each(|id| cluster.start("serve", id));
    for id in cluster.processes.ids() {
        eventually(|| {
            let why = cluster.console(id, "paused");
            if why.starts_with("paused before command") { Ok(()) } else { Err(why) }
        });
    }
    cluster.operate("skip", "no poison");
    call(&cluster, "INSERT INTO t VALUES (3, 'later')").unwrap();
    cluster.wait_for_equal_digests();
    for id in 1..=3 {
        assert_eq!(sqlite(&cluster.path(id).join("orders.db"), "SELECT v FROM t"), "acknowledged later");
    }
}
