//! One chaos run: a cluster, its workloads, and the final checks.

use std::{
    fmt::Write as _,
    time::{Duration, Instant},
};

use paxos::testing::linearizability::{Operation, Verdict, check};
use tokio::time::sleep;

use crate::{
    accounts::Users,
    clients::{Clients, History, Record},
    full_disk::SmallDisk,
    jobs::Jobs,
    list_append::ListAppend,
    nemesis::{Fault, Nemesis, ensure_none_exited},
    nodes::Nodes,
    register::{Input, Output, Register},
};

pub(crate) const NODES: usize = 3;
const CLIENTS: usize = 8;
/// A generous timeout for the healed cluster to answer a read or to converge.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How long clients keep running after the last fault.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Bounds the linearizability search for one key. A normal run needs a small fraction of this.
const MAX_VISITED: usize = 20_000_000;
/// How many operations before a violation are shown.
const SHOWN_OPERATIONS: usize = 40;

/// Fields are dropped in declaration order, so nothing is removed while it is in use.
pub(crate) struct Run {
    seed: u64,
    pub(crate) storage: String,
    pub(crate) nodes: Nodes,
    clients: Clients,
    users: Users,
    jobs: Jobs,
    lists: ListAppend,
    /// The file systems mounted on the data directories, if any.
    pub(crate) disks: Vec<SmallDisk>,
    /// Kept if the run fails.
    directory: tempfile::TempDir,
    pub(crate) nemesis: Nemesis,
    started: Instant,
}

impl Run {
    /// Starts a cluster in `directory`, and the workloads.
    pub(crate) async fn start(storage: &str, seed: u64, directory: tempfile::TempDir) -> Self {
        Self::start_with_spares(storage, seed, directory, 0).await
    }

    /// Like [`start`](Self::start), with `spares` nodes that may join later. Clients try their addresses from
    /// the beginning.
    pub(crate) async fn start_with_spares(
        storage: &str,
        seed: u64,
        directory: tempfile::TempDir,
        spares: usize,
    ) -> Self {
        let nodes = Nodes::start(NODES, spares, directory.path(), storage).await;
        let clients = Clients::start(CLIENTS, nodes.resp(), seed);
        let users = Users::start(nodes.resp(), seed);
        let jobs = Jobs::start(nodes.resp(), seed);
        let lists = ListAppend::start(nodes.resp(), seed);
        Self {
            seed,
            storage: storage.to_owned(),
            nodes,
            clients,
            users,
            jobs,
            lists,
            disks: Vec::new(),
            directory,
            nemesis: Nemesis::new(seed),
            started: Instant::now(),
        }
    }

    pub(crate) async fn inject_faults(&mut self, length: Duration) -> Result<(), String> {
        self.nemesis.inject_faults(&mut self.nodes, length).await
    }

    /// Waits until every member has answered a read.
    pub(crate) async fn wait_until_serving(&self) -> Result<(), String> {
        for node in self.nodes.members() {
            self.read_at(node).await?;
        }
        Ok(())
    }

    pub(crate) async fn read_at(&self, node: usize) -> Result<(), String> {
        let read = self.clients.common.read("probe", node, TIMEOUT);
        read.await.map(drop)
    }

    /// Ends the run and checks the histories. If a check fails or `outcome` is an error, panics with the
    /// details needed to reproduce the failure.
    pub(crate) async fn finish(self, outcome: Result<(), String>) {
        let Self {
            seed,
            storage,
            mut nodes,
            clients,
            users,
            jobs,
            lists,
            disks,
            directory,
            nemesis,
            started,
        } = self;
        nodes.heal();
        let clocks_were_correct = !nemesis.counts.contains_key(&Fault::Clock);
        let users =
            [users.check(clocks_were_correct).await, jobs.check().await, Box::pin(lists.check()).await];
        let (history, settled) = settle(&mut nodes, clients).await;
        drop((nodes, disks));
        let elapsed = started.elapsed();
        let mut log = faults_and_history(&nemesis, &history);
        let mut failures: Vec<String> = [outcome, settled].into_iter().filter_map(Result::err).collect();
        failures.extend(users.iter().filter_map(|result| result.as_ref().err().cloned()));
        match check_registers(&history) {
            Ok(visited) if failures.is_empty() => {
                let users = users.map(Result::unwrap_or_default).join(", ");
                println!("{}; {users}", summary(&storage, seed, &nemesis, &history, elapsed, visited));
                return;
            }
            Ok(_) => failures.push("The register history is linearizable.".to_owned()),
            Err(text) => failures.push(text),
        }
        let text = failures.join("\n");
        let directory = directory.keep();
        let file = directory.join("history.txt");
        write!(log, "\n{text}\n").expect("text can be appended");
        let written = std::fs::write(&file, log);
        panic!(
            "{storage}, seed {seed}: {text}\nkept: {} ({written:?})\nreproduce: KVSTORE_CHAOS_SEED={seed} \
             KVSTORE_CHAOS_SECONDS={} cargo test -p kvstore --all-features --test chaos {storage}",
            file.display(),
            elapsed.as_secs(),
        );
    }
}

/// Heals all faults, stops the clients, reads every key on every node, and waits until the nodes agree.
async fn settle(nodes: &mut Nodes, clients: Clients) -> (History, Result<(), String>) {
    nodes.heal();
    sleep(QUIET_PERIOD).await;
    let common = std::sync::Arc::clone(&clients.common);
    let mut history = clients.stop().await;
    let keys: Vec<String> = history.by_key().into_keys().map(str::to_owned).collect();
    for key in keys {
        for node in nodes.members() {
            match common.read(&key, node, TIMEOUT).await {
                Ok(record) => history.records.push(record),
                Err(text) => return (history, ensure_none_exited(nodes).and(Err(text))),
            }
        }
    }
    let settled = match agree(nodes).await {
        Ok(()) => ensure_none_exited(nodes),
        Err(text) => Err(text),
    };
    (history, settled)
}

/// Waits until all members report the same applied slot and digest.
pub(crate) async fn agree(nodes: &Nodes) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut states = Vec::new();
        for node in nodes.members() {
            let report = nodes.status(node).await;
            states.push(report.and_then(|report| {
                let group = report.groups.first()?;
                Some((group.applied, group.digest.clone()?))
            }));
        }
        if states.iter().all(|state| state.is_some() && *state == states[0]) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("the nodes do not agree at the end (applied, digest): {states:?}"));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Checks every key for linearizability. Returns the number of configurations visited.
fn check_registers(history: &History) -> Result<usize, String> {
    if let Some(reply) = history.invalid_replies.first() {
        return Err(format!("a client received an invalid reply: {reply}"));
    }
    let mut all = 0;
    for (key, records) in history.by_key() {
        let operations: Vec<Operation<Input, Output>> =
            records.iter().map(|record| record.operation.clone()).collect();
        match check(&Register, &operations, MAX_VISITED) {
            Verdict::Linearizable { visited } => all += visited,
            Verdict::Violation { operation, possible } => {
                let mut text = format!(
                    "key {key} is not linearizable: no order explains\n  {}\nThe key may then have been any of \
                     {possible:?}. Before it:\n",
                    records[operation]
                );
                let end = operations[operation].answer.map_or(0, |(at, _)| at);
                let mut before: Vec<&&Record> =
                    records.iter().filter(|record| record.operation.invoked <= end).collect();
                before.sort_by_key(|record| record.operation.invoked);
                for record in before.iter().rev().take(SHOWN_OPERATIONS).rev() {
                    let _ = writeln!(text, "  {record}");
                }
                return Err(text);
            }
            Verdict::Undecided { operation } => {
                return Err(format!(
                    "key {key}: undecided after {MAX_VISITED} configurations at\n  {}",
                    records[operation]
                ));
            }
        }
    }
    if all == 0 {
        return Err("no operation completed".to_owned());
    }
    Ok(all)
}

fn faults_and_history(nemesis: &Nemesis, history: &History) -> String {
    let mut text = String::new();
    let _ = writeln!(text, "{}", nemesis.fault_log.join("\n"));
    for (key, mut records) in history.by_key() {
        records.sort_by_key(|record| record.operation.invoked);
        let _ = writeln!(text, "\n{key}");
        for record in records {
            let _ = writeln!(text, "  {record}");
        }
    }
    text
}

fn summary(
    storage: &str,
    seed: u64,
    nemesis: &Nemesis,
    history: &History,
    elapsed: Duration,
    visited: usize,
) -> String {
    let answered = history.records.iter().filter(|record| record.operation.answer.is_some());
    let answered = answered.count();
    let keys = history.by_key();
    format!(
        "{storage}, seed {seed}: linearizable. {:.0} s, {answered} operations answered, {} of unknown outcome, {} \
         refused, {} keys (longest history {}), {visited} configurations visited, {} faults: {:?}",
        elapsed.as_secs_f64(),
        history.records.len() - answered,
        history.refused,
        keys.len(),
        keys.values().map(Vec::len).max().unwrap_or(0),
        nemesis.counts.values().sum::<usize>(),
        nemesis.counts,
    )
}

pub(crate) fn directory() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("kvstore-chaos-").tempdir().expect("a temporary directory")
}

#[test]
fn a_violation_report_names_the_key_and_the_operation() {
    use crate::register::Value;
    let record = |key: &str, operation| Record { key: key.to_owned(), client: 1, node: 1, operation };
    let set = |value, at| Operation::answered(Input::Set(Value::Number(value)), at, at + 5, Output::Done);
    let get = |value, at| {
        let output = Output::Value(Some(Value::Number(value)));
        Operation::answered(Input::Get, at, at + 5, output)
    };
    let mut history = History {
        records: vec![
            record("a", set(1, 0)),
            record("b", set(2, 10)),
            record("a", get(1, 20)),
            record("b", Operation::unknown(Input::Incr, 30)),
            record("b", get(3, 40)),
        ],
        ..History::default()
    };
    assert_eq!(check_registers(&history).map(|visited| visited > 0), Ok(true));
    history.records.push(record("b", get(2, 50)));
    let text = check_registers(&history).expect_err("the increment was lost");
    assert!(text.contains("key b is not linearizable"), "{text}");
    assert!(text.contains("GET b -> Value(Some(Number(2)))"), "{text}");
    history.records.clear();
    assert!(check_registers(&history).is_err(), "nothing was tested");
    history.invalid_replies.push("what?".to_owned());
    assert!(check_registers(&history).is_err_and(|text| text.contains("what?")));
}
