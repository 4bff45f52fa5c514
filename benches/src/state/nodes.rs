//! The service of the benchmark, and its processes. Any failure is a panic.

use std::{
    env, fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use paxos_server::{
    Admin,
    kv::{Fault, Handle, Import, KvService, Outcome, Table, Transaction, View},
};
use tempfile::TempDir;
use tokio::{runtime::Runtime, task::JoinSet};

pub(super) const NAME: &str = "records";
pub(super) const CALLERS: u64 = 64;
const RECORDS: Table<u64, String> = Table::new("records");
const RECORDS_PER_MB: u64 = 1_100;
/// The load during an operation is 1,000 writes per second.
const PAUSE: Duration = Duration::from_millis(CALLERS);

pub(super) struct Records;

impl KvService for Records {
    type Command = (u64, String);
    type Reply = ();
    type Rejection = String;
    type Query = ();
    type Answer = ();

    fn apply(transaction: &mut Transaction, (key, value): Self::Command) -> Outcome<Self> {
        Ok(transaction.put(RECORDS, &key, &value)?)
    }

    fn query(_: &View, (): ()) -> Result<(), Fault> {
        Ok(())
    }

    fn import(source: &Path, into: &mut Import<'_>) -> Result<(), Box<dyn std::error::Error>> {
        let value = value();
        Ok((0..fs::read_to_string(source)?.parse()?).try_for_each(|key| into.put(RECORDS, &key, &value))?)
    }
}

pub(super) fn value() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(900).collect()
}

pub(super) struct Nodes {
    processes: Vec<Child>,
    directory: TempDir,
    /// Those for peers, for operators and for clients.
    addresses: Vec<String>,
    engine: &'static str,
    records: u64,
    handle: Option<Handle<Records>>,
    runtime: Runtime,
}

impl Nodes {
    pub(super) fn start(engine: &'static str, megabytes: u64) -> Self {
        let listeners = [(); 9].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut this = Self {
            processes: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
            addresses: listeners.map(|it| it.local_addr().unwrap().to_string()).into(),
            engine,
            records: megabytes * RECORDS_PER_MB,
            handle: None,
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap(),
        };
        fs::write(this.directory.path().join("count"), this.records.to_string()).unwrap();
        this.processes = (0..3).map(|node| this.spawn(node)).collect();
        (0..3).for_each(|node| this.wait_for(node));
        this.handle = Some(this.runtime.block_on(Admin::new(NAME, &this.addresses[3..5]).connect()).unwrap());
        this
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(line.split(' ')).current_dir(self.directory.path()).stdin(Stdio::piped());
        command
    }

    fn spawn(&self, node: usize) -> Child {
        let members: Vec<_> =
            (1..=3).zip(&self.addresses).map(|(id, address)| format!("{id}={address}")).collect();
        let identity = format!(
            "--id {} --data-dir {node} --cluster {} --http {} --listen {}",
            node + 1,
            members.join(","),
            self.addresses[3 + node],
            self.addresses[6 + node]
        );
        self.command(&format!(
            "serve {identity} --import count --state-engine {} --exit-with-stdin --log error",
            self.engine
        ))
        .spawn()
        .unwrap()
    }

    fn wait_for(&mut self, node: usize) {
        let probe = || {
            let mut stream = std::net::TcpStream::connect(&self.addresses[3 + node])?;
            std::io::Write::write_all(&mut stream, b"GET /readyz HTTP/1.0\r\n\r\n")
                .and_then(|()| std::io::read_to_string(stream))
        };
        while !probe().is_ok_and(|response| response.contains(" 200 ")) {
            assert!(self.processes[node].try_wait().unwrap().is_none(), "a node has exited");
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Each caller returns its longest call.
    fn callers(&self, calls: u64, pause: Option<Duration>, running: &Arc<()>) -> JoinSet<Duration> {
        let caller = async |handle: Handle<Records>, records, calls, pause, running: Weak<()>| {
            let mut command = (0, value());
            let mut longest = Duration::ZERO;
            for _ in (0..calls).take_while(|_| running.strong_count() > 0) {
                command.0 = fastrand::u64(..records);
                let began = Instant::now();
                handle.call(&command).await.unwrap().unwrap();
                longest = longest.max(began.elapsed());
                if let Some(pause) = pause {
                    tokio::time::sleep(pause).await;
                }
            }
            longest
        };
        let _entered = self.runtime.enter();
        (0..CALLERS)
            .map(|_| {
                caller(self.handle.clone().unwrap(), self.records, calls, pause, Arc::downgrade(running))
            })
            .collect()
    }

    pub(super) fn write(&self, calls: u64) -> Duration {
        let began = Instant::now();
        self.runtime.block_on(self.callers(calls, None, &Arc::default()).join_all());
        began.elapsed()
    }

    /// The connections are spread over all nodes.
    pub(super) fn write_over_http(&self, calls: u64) -> Duration {
        crate::services::load(&self.runtime, CALLERS, || {
            let writing =
                super::http::write(self.addresses[fastrand::usize(6..9)].clone(), self.records, calls);
            async { writing.await.unwrap() }
        })
    }

    pub(super) fn state_megabytes(&self) -> u64 {
        let output =
            Command::new("du").arg("-sm").arg(self.directory.path().join("0/state")).output().unwrap();
        String::from_utf8_lossy(&output.stdout)
            .split('\t')
            .next()
            .and_then(|it| it.parse().ok())
            .unwrap_or_default()
    }

    fn under_load(&mut self, name: &str, operation: impl FnOnce(&mut Self)) -> String {
        let running = Arc::default();
        let callers = self.callers(u64::MAX, Some(PAUSE), &running);
        let began = Instant::now();
        operation(self);
        let took = began.elapsed();
        drop(running);
        format!(
            "{name}: {took:.1?}, longest call {:.0?}",
            self.runtime.block_on(callers.join_all()).into_iter().max().unwrap()
        )
    }

    fn kill_last(&mut self) {
        self.processes[2].kill().and_then(|()| self.processes[2].wait()).unwrap();
        // It may have been the leader.
        self.write(1);
    }

    pub(super) fn operate(mut self) -> Vec<String> {
        let start_last = |this: &mut Self| {
            this.processes[2] = this.spawn(2);
            this.wait_for(2);
        };
        self.kill_last();
        let restart = self.under_load("restart after kill -9", start_last);
        let steady = self.under_load("commits and checkpoints", |_| thread::sleep(Duration::from_secs(15)));
        let backup = self.under_load("backup", |this| {
            let mut save = this.command(&format!("backup save - --endpoints {}", this.addresses[3]));
            assert!(save.stdout(Stdio::null()).status().unwrap().success());
        });
        self.kill_last();
        fs::remove_dir_all(self.directory.path().join("2")).unwrap();
        let join = self.under_load("join", start_last);
        let peak = |process: &Child| {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
            Some(status.split("VmHWM:").nth(1)?.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
        };
        vec![
            restart,
            steady,
            backup,
            join,
            format!("peak memory in MiB: {:?}", self.processes.iter().filter_map(peak).collect::<Vec<_>>()),
        ]
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.processes.iter_mut().for_each(|process| _ = process.kill().and_then(|()| process.wait()));
    }
}
