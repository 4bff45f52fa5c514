//! A replicated key-value store in one file. It is assembled from the three traits of `paxos`:
//!
//! - `StateMachine` is what gets replicated: here a [`Map`].
//! - `Storage` keeps the log: `memory`, `wal`, `leveldb` or `sqlite`, picked by the feature of that name.
//! - `Transport` connects the nodes: within one process, or over TCP.
//!
//! ```sh
//! cargo run -p kvstore-minimal                       # three nodes in this process; type `put a 1`
//! cargo run -p kvstore-minimal --features leveldb    # the same, and a restart keeps the data
//! # One process per node: also run this with --id 2 and --id 3. Once all have run, `kill -9` any of them.
//! cargo run -p kvstore-minimal --features wal -- --id 1 --peers 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103
//! ```
//! The data is in `minimal-data/`, where a durable log reserves up to 120 MB per node. Delete that directory to
//! start again, and before you change `--peers`. A node may lose its data, but must never get an older copy.
//!
//! It omits:
//! - typed commands, exactly-once retries, remote clients (`paxos/book/library/service.md`)
//! - logging, metrics, backups, membership changes (`paxos/book/library/server.md`)
//! - TLS, so anyone who can reach a node's port can act as a peer (`paxos/book/operations/tls.md`)
//! - state that does not fit in memory (`paxos/book/library/key-value.md`)
//! - the Redis protocol and data types (`paxos/book/kvstore/deploying.md`)

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io::{self, BufRead, Read as _, Write},
    net::SocketAddr,
    path::PathBuf,
    process::{ExitCode, exit},
    time::Duration,
};

use bytes::Bytes;
use nix::sys::signal::{SigSet, Signal};
use paxos::{
    Chosen, ClusterId, FileSnapshots, Group, GroupId, MachineError, Member, Membership, MemorySnapshots,
    Node, NodeId, Read, Slot, SnapshotSource, SnapshotStore, StateMachine, Storage, Transport, node::Config,
    storage::Owner,
};
use paxos_backends::Backend;
use paxos_transports::{Network, Tcp, TcpConfig};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

const USAGE: &str = "usage: kvstore-minimal [--storage NAME] [--data-dir DIR] [--id N --peers IP:PORT,...]";
const COMMANDS: &str = "put KEY VALUE, get KEY, delete KEY, leader or quit; keys and values are single words";
const HINT: &str = "is a majority of the nodes running (all at the first start), with the same --peers?";
const NOT_FOUND: &str = "(not found)";
const MAX_LINE_BYTES: usize = 64 * 1024;
/// How long a request waits for a majority.
const TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_BACKEND: Backend = cfg_select! {
    feature = "sqlite" => Backend::Sqlite,
    feature = "leveldb" => Backend::LevelDb,
    feature = "wal" => Backend::Wal,
    _ => Backend::Memory,
};

/// The replicated state. Every node applies the same commands in the same order, so all maps are equal.
#[derive(Clone, Default)]
struct Map {
    applied: Slot,
    entries: BTreeMap<String, String>,
}

impl StateMachine for Map {
    fn applied(&self) -> Slot {
        self.applied
    }

    /// Executes commands that a majority has stored. It must be deterministic.
    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for command in chosen.commands {
            let reply = match words(&String::from_utf8_lossy(&command.payload))[..] {
                ["put", key, value] => {
                    self.entries.insert(key.into(), value.into());
                    "OK"
                }
                ["delete", key] => self.entries.remove(key).map_or(NOT_FOUND, |_| "OK"),
                // A reply, because an error would halt every replica.
                _ => "(invalid command)",
            };
            replies.push(reply.into());
        }
        self.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, key: Bytes) -> Bytes {
        let value = self.entries.get(&*String::from_utf8_lossy(&key));
        value.map_or(NOT_FOUND.into(), |value| value.clone().into())
    }

    /// Freezes the state, so that the log can be trimmed. A large map would be copy-on-write.
    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(self.clone()))
    }

    /// Loads a snapshot: this node's after a restart, or a peer's if this node has fallen far behind.
    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.entries = ciborium::from_reader(from).map_err(|error| MachineError::new(error.to_string()))?;
        self.applied = upto;
        eprintln!("restored a snapshot of {} keys", self.entries.len());
        Ok(())
    }
}

impl SnapshotSource for Map {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        ciborium::into_writer(&self.entries, to).map_err(io::Error::other)
    }
}

/// Assembles a node from the three traits. Its `Group` is the handle to the replicated `machine`.
async fn assemble(
    machine: impl StateMachine,
    storage: impl Storage,
    transport: impl Transport,
    snapshots: impl SnapshotStore,
    members: Membership,
) -> Result<(Node, Group)> {
    let mut config = Config { read_timeout: TIMEOUT, ..Config::default() };
    // Far below the defaults, so that you can watch nodes restart and catch up from snapshots.
    config.replica.snapshot_entries = 100;
    config.replica.keep_entries = 10;
    config.replica.max_cache_bytes = 1024;
    let node = Node::builder(storage, transport).config(config).snapshots(snapshots).spawn().await?;
    let group = node.add_group(GroupId(1), members, machine).await?;
    tokio::spawn(exit_if_halted(group.clone()));
    Ok((node, group))
}

/// A replica halts if its disk fails, or if its log contradicts the others'.
async fn exit_if_halted(group: Group) {
    let why = group.wait_halted().await;
    // A shutdown ends the wait too.
    if group.metrics().halted.get() > 0 {
        eprintln!("error: node {} has halted: {why}", group.node());
        exit(1);
    }
}

/// Opens the stores of node `id`, and starts it.
async fn start(options: &Options, id: NodeId, transport: impl Transport) -> Result<(Node, Group)> {
    let directory = options.data_dir.join(format!("node-{id}"));
    // Nodes with different lists of peers belong to different clusters, and refuse each other.
    let owner = Owner { cluster: ClusterId::from_name(&options.peers.join(",")), node: id };
    let storage = paxos_backends::open(options.backend, &directory.join("log"), owner)?;
    let snapshots: Box<dyn SnapshotStore> = if options.backend.is_durable() {
        eprintln!("node {id}: {} in {}", options.backend, directory.display());
        Box::new(FileSnapshots::open(directory.join("snapshots"))?)
    } else {
        eprintln!("node {id}: {}, so its data ends with the process", options.backend);
        Box::new(MemorySnapshots::new())
    };
    let members = (1..).zip(&options.peers).map(|(id, address)| Member::voter(NodeId(id), address));
    assemble(Map::default(), storage, transport, snapshots, Membership::new(members)).await
}

/// Runs three nodes until the input ends. Fails if any line did.
async fn run_in_process(options: &Options) -> Result<()> {
    let network = Network::new();
    let mut replicas = Vec::new();
    for id in [1, 2, 3].map(NodeId) {
        replicas.push(start(options, id, network.transport(id)).await?);
    }
    let (nodes, groups): (Vec<_>, Vec<_>) = replicas.into_iter().unzip();
    let failures = console(&groups).await?;
    for node in nodes {
        node.shutdown().await?;
    }
    if failures > 0 { Err(format!("{failures} of the lines failed").into()) } else { Ok(()) }
}

/// Runs one node until it is killed, which is safe at any moment.
async fn run_on_tcp(options: &Options, id: NodeId, address: &str) -> Result<()> {
    let transport = Tcp::bind(TcpConfig::new(address))?;
    // Dropping the node would stop it.
    let (_node, group) = start(options, id, transport).await?;
    // In the background, reading the terminal now ends the console instead of suspending the process.
    SigSet::from(Signal::SIGTTIN).thread_block()?;
    let _ = console(&[group]).await;
    eprintln!("no more input; node {id} keeps serving its peers");
    std::future::pending().await
}

/// Answers each line of the input with one line, and counts the failures. Any node can serve any request,
/// so the `groups` take turns. Reading blocks only the main thread, on which no node runs.
async fn console(groups: &[Group]) -> io::Result<usize> {
    eprintln!("Type {COMMANDS}.");
    let mut failures = 0;
    for group in groups.iter().cycle() {
        let Some(line) = read_line(&mut io::stdin().lock())? else { break };
        match line.trim_ascii() {
            b"" => continue,
            b"quit" => exit((failures > 0).into()),
            _ => {}
        }
        let answer = execute(group, &line).await.unwrap_or_else(|error| {
            failures += 1;
            format!("error: {error}")
        });
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(failures)
}

async fn execute(group: &Group, line: &[u8]) -> Result<String> {
    if line.len() > MAX_LINE_BYTES {
        return Err(format!("the line is longer than {MAX_LINE_BYTES} bytes").into());
    }
    let line = str::from_utf8(line).map_err(|_| "the line is not valid UTF-8")?;
    let unanswered = |error| format!("{error}; {HINT}");
    let reply = match words(line)[..] {
        ["put", _, _] | ["delete", _] => match group.propose_within(line.to_owned().into(), TIMEOUT).await {
            Ok(reply) => reply,
            Err(error) if error.is_definite() => Err(format!("the write did not happen: {error}; {HINT}"))?,
            // The command may be in some node's log, where a later leader can still choose it.
            Err(error) => Err(format!("the write may have happened: {error}; {HINT}"))?,
        },
        // Sees every write that any node has acknowledged.
        ["get", key] => group.query(Read::Linearizable, key.to_owned().into()).await.map_err(unanswered)?,
        ["leader"] => {
            group.read_barrier().await.map_err(unanswered)?;
            format!("node {}", group.leader().borrow().ok_or("no leader is known")?.node).into()
        }
        _ => Err(format!("expected {COMMANDS}"))?,
    };
    Ok(String::from_utf8(reply.into())?)
}

fn words(line: &str) -> Vec<&str> {
    line.split_ascii_whitespace().collect()
}

/// `None` at the end of the input. Keeps only enough of an overlong line to show that it is too long.
fn read_line(input: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let length = input.take(MAX_LINE_BYTES as u64 + 1).read_until(b'\n', &mut line)?;
    if line.pop_if(|byte| *byte == b'\n').is_none() && length > MAX_LINE_BYTES {
        input.skip_until(b'\n')?;
    }
    Ok((length > 0).then_some(line))
}

struct Options {
    backend: Backend,
    data_dir: PathBuf,
    /// The addresses of the nodes 1, 2 and so on.
    peers: Vec<String>,
    /// With TCP, the node that this process runs, and its address.
    own: Option<(NodeId, String)>,
}

fn parse_options() -> Result<Options> {
    let mut backend = DEFAULT_BACKEND;
    let mut data_dir = None;
    let mut id = None;
    let mut peers = Vec::new();
    let mut arguments = std::env::args_os().skip(1);
    while let Some(flag) = arguments.next() {
        let value = arguments.next().unwrap_or_default();
        match (flag.to_str(), value.to_str().filter(|value| !value.is_empty())) {
            (Some("--storage"), Some(name)) => backend = name.parse()?,
            (Some("--data-dir"), Some(path)) => data_dir = Some(path.into()),
            (Some("--id"), Some(number)) => id = Some(number.parse().map_err(|_| "--id must be a number")?),
            (Some("--peers"), Some(list)) => peers = list.split(',').map(String::from).collect(),
            _ => Err(format!("{}: unknown flag, or invalid value", flag.display()))?,
        }
    }
    let addresses: BTreeSet<SocketAddr> = peers.iter().filter_map(|peer| peer.parse().ok()).collect();
    if addresses.len() < peers.len() {
        return Err("--peers needs a different IP:PORT for each node".into());
    }
    let own = (1..).map(NodeId).zip(peers.clone()).find(|(node, _)| Some(node.0) == id);
    if id.is_none() && peers.is_empty() {
        peers = vec!["in-process".into(); 3];
    } else if own.is_none() {
        return Err("--id must be the position of this node's address in --peers, from 1".into());
    }
    let transport = if own.is_some() { "tcp" } else { "in-process" };
    let data_dir = data_dir.unwrap_or_else(|| format!("minimal-data/{backend}-{transport}").into());
    Ok(Options { backend, data_dir, peers, own })
}

#[tokio::main]
async fn main() -> ExitCode {
    if std::env::args_os().any(|argument| argument == "--help" || argument == "-h") {
        println!("{USAGE}\nThen type {COMMANDS}.");
        return ExitCode::SUCCESS;
    }
    let Ok(options) = parse_options().inspect_err(|error| eprintln!("error: {error}\n{USAGE}")) else {
        return ExitCode::from(2);
    };
    let outcome = match &options.own {
        Some((id, address)) => run_on_tcp(&options, *id, address).await,
        None => run_in_process(&options).await,
    };
    outcome.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
