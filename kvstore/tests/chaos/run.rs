//! One chaos run: a cluster, its workloads, and the final checks.

use std::time::{Duration, Instant};

use kvstore_testkit::workloads::{Jobs, ListAppend, Registers, Target, Users};
use tokio::time::sleep;

use crate::{
    full_disk::SmallDisk,
    nemesis::{Fault, Nemesis, ensure_none_exited},
    nodes::Nodes,
};

pub(crate) const NODES: usize = 3;
/// A generous timeout for the healed cluster to answer a read or to converge.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How long clients keep running after the last fault.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// Fields are dropped in declaration order, so nothing is removed while it is in use.
pub(crate) struct Run {
    seed: u64,
    pub(crate) storage: String,
    pub(crate) nodes: Nodes,
    registers: Registers,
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
        let target = Target::tcp(nodes.resp());
        let registers = Registers::start(&target, seed);
        let users = Users::start(&target, seed, true);
        let jobs = Jobs::start(&target, seed);
        let lists = ListAppend::start(&target, seed);
        Self {
            seed,
            storage: storage.to_owned(),
            nodes,
            registers,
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
        self.registers.probe(node).await
    }

    /// Ends the run and checks the histories. If a check fails or `outcome` is an error, panics with the
    /// details needed to reproduce the failure.
    pub(crate) async fn finish(self, outcome: Result<(), String>) {
        let Self {
            seed,
            storage,
            mut nodes,
            registers,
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
        let [users, jobs, lists] =
            [users.check(clocks_were_correct).await, jobs.check().await, Box::pin(lists.check()).await];
        sleep(QUIET_PERIOD).await;
        let checks = [registers.check(&nodes.members()).await, users, jobs, lists];
        let outcomes = [outcome, agree(&nodes).await, ensure_none_exited(&mut nodes)];
        drop((nodes, disks));
        let elapsed = started.elapsed();
        let mut failures: Vec<String> = outcomes.into_iter().filter_map(Result::err).collect();
        failures.extend(checks.iter().filter_map(|result| result.as_ref().err().cloned()));
        if failures.is_empty() {
            let summaries = checks.map(Result::unwrap_or_default).join(", ");
            println!("{storage}, seed {seed}: {elapsed:.0?}, faults {:?}; {summaries}", nemesis.counts);
            return;
        }
        let text = failures.join("\n");
        let file = directory.keep().join("faults.txt");
        let written = std::fs::write(&file, format!("{}\n\n{text}\n", nemesis.fault_log.join("\n")));
        panic!(
            "{storage}, seed {seed}: {text}\nkept: {} ({written:?})\nreproduce: PAXOS_SEED={seed} \
             PAXOS_SEARCH={} .ci/test {}",
            file.display(),
            kvstore_testkit::search::factor(),
            std::thread::current().name().unwrap_or_default(),
        );
    }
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

pub(crate) fn directory() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("kvstore-chaos-").tempdir().expect("a temporary directory")
}
