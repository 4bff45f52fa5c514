//! Three `kvstore` processes and Redis clients to load them. Each server is another instance of the current
//! executable; see [`serve_if_asked`].

use std::{
    cell::Cell,
    env, fmt, io,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    process::{Child, Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

use paxos::plugins::Plugins;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::{Builder, Runtime},
    task::JoinSet,
};

use crate::directories::Directories;

/// The environment variable that makes the executable run as a server.
const AS_SERVER: &str = "PAXOS_BENCH_SERVER";
const NODES: usize = 3;
/// The startup timeout, far longer than startup normally takes.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of distinct keys that clients use.
const KEYS: u64 = 100_000;
/// The size of a value, in bytes.
pub const VALUE_BYTES: usize = 256;

/// Runs the server if [`Servers`] started this process. Call it first in `main`, and exit with the code that
/// it returns, if any.
pub fn serve_if_asked() -> Option<ExitCode> {
    serve_if_asked_with(Plugins::default())
}

/// Like [`serve_if_asked`], with plug-ins. [`Servers::start`] then accepts the names of their backends.
pub fn serve_if_asked_with(plugins: Plugins) -> Option<ExitCode> {
    env::var_os(AS_SERVER).is_some().then(|| kvstore::cli::main_with(plugins))
}

/// The command that clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// `SET` with a value of [`VALUE_BYTES`].
    Set,
    /// Linearizable `GET` of such a value.
    Get,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Set => "SET",
            Self::Get => "GET",
        })
    }
}

impl Load {
    fn request(self, key: u64, into: &mut Vec<u8>) {
        let key = format!("key:{key:06}");
        match self {
            Self::Set => {
                into.extend_from_slice(format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n", key.len()).as_bytes());
                append_value(into);
            }
            Self::Get => {
                into.extend_from_slice(format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).as_bytes());
            }
        }
    }

    /// The expected reply to every request.
    fn reply(self) -> Vec<u8> {
        match self {
            Self::Set => b"+OK\r\n".to_vec(),
            Self::Get => {
                let mut reply = Vec::new();
                append_value(&mut reply);
                reply
            }
        }
    }
}

fn append_value(into: &mut Vec<u8>) {
    into.extend_from_slice(format!("${VALUE_BYTES}\r\n").as_bytes());
    into.extend(std::iter::repeat_n(b'v', VALUE_BYTES));
    into.extend_from_slice(b"\r\n");
}

/// A cluster of server processes with default settings, and the runtime for its clients.
#[derive(Debug)]
pub struct Servers {
    processes: Vec<Child>,
    /// The leader's client address.
    leader: SocketAddr,
    /// Each load starts at the key where the previous one stopped.
    next_key: Cell<u64>,
    runtime: Runtime,
    _directories: Directories,
}

impl Servers {
    /// Starts the cluster with the given storage backend, waits for a leader, and writes every key once.
    ///
    /// # Panics
    ///
    /// If the cluster does not start serving.
    pub fn start(storage: &str) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime can be built");
        let mut directories = Directories::default();
        let ports = free_addresses(3 * NODES);
        let (peers, ports) = ports.split_at(NODES);
        let (clients, http) = ports.split_at(NODES);
        let members: Vec<String> = peers.iter().zip(1..).map(|(peer, id)| format!("{id}={peer}")).collect();
        let start = |node: usize| {
            let data: PathBuf = directories.create().join("data");
            Command::new(env::current_exe()?)
                .env(AS_SERVER, "1")
                .args(["serve", "--id", &(node + 1).to_string(), "--cluster", &members.join(",")])
                .args(["--resp", &clients[node].to_string(), "--http", &http[node].to_string()])
                .args(["--storage", storage, "--log", "error", "--data-dir"])
                .arg(data)
                .stdin(Stdio::null())
                .spawn()
        };
        let processes: io::Result<Vec<Child>> = (0..NODES).map(start).collect();
        let mut servers = Self {
            processes: processes.expect("this program can be started again"),
            leader: clients[0],
            next_key: Cell::new(0),
            runtime,
            _directories: directories,
        };
        servers.leader = servers.runtime.block_on(find_leader(clients));
        servers.load(Load::Set, 1, 100, KEYS.div_ceil(100));
        servers
    }

    /// Runs `clients` clients against the leader and returns the elapsed time. Each sends `batches` batches
    /// of `pipeline` commands, and waits for all replies to one batch before sending the next.
    ///
    /// # Panics
    ///
    /// If a reply is not the expected one.
    pub fn load(&self, load: Load, clients: u64, pipeline: u64, batches: u64) -> Duration {
        let first_key = self.next_key.get();
        self.next_key.set((first_key + pipeline * batches) % KEYS);
        self.runtime.block_on(async {
            let mut streams = Vec::new();
            for _ in 0..clients {
                let stream = TcpStream::connect(self.leader).await.expect("the leader accepts connections");
                stream.set_nodelay(true).expect("a socket has options");
                streams.push(stream);
            }
            let mut running = JoinSet::new();
            let start = Instant::now();
            for (client, stream) in streams.into_iter().enumerate() {
                running.spawn(run_client(
                    stream,
                    load,
                    first_key + client as u64 * (KEYS / clients),
                    pipeline,
                    batches,
                ));
            }
            while let Some(ended) = running.join_next().await {
                ended.expect("the client finishes").expect("the leader answers");
            }
            start.elapsed()
        })
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let listen = |_| TcpListener::bind("127.0.0.1:0").expect("a free port");
    let listeners: Vec<TcpListener> = (0..count).map(listen).collect();
    let address = |listener: &TcpListener| listener.local_addr().expect("a local address");
    listeners.iter().map(address).collect()
}

/// Polls the nodes until one reports that it is the leader.
async fn find_leader(clients: &[SocketAddr]) -> SocketAddr {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        for address in clients {
            if leads(*address).await.unwrap_or(false) {
                return *address;
            }
        }
        assert!(Instant::now() < deadline, "no leader was elected within {TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// As in Redis, the reply to `ROLE` starts with the role.
async fn leads(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"*1\r\n$4\r\nROLE\r\n").await?;
    let mut reply = [0; 256];
    let read = stream.read(&mut reply).await?;
    Ok(String::from_utf8_lossy(&reply[..read]).contains("master"))
}

async fn run_client(
    mut stream: TcpStream,
    load: Load,
    first_key: u64,
    pipeline: u64,
    batches: u64,
) -> io::Result<()> {
    let expected = load.reply().repeat(pipeline as usize);
    let mut replies = vec![0; expected.len()];
    let mut request = Vec::new();
    for batch in 0..batches {
        request.clear();
        for command in 0..pipeline {
            load.request((first_key + batch * pipeline + command) % KEYS, &mut request);
        }
        stream.write_all(&request).await?;
        stream.read_exact(&mut replies).await?;
        if replies != expected {
            let text = String::from_utf8_lossy(&replies[..replies.len().min(100)]).into_owned();
            return Err(io::Error::other(format!("unexpected replies: {text}")));
        }
    }
    Ok(())
}
