//! An archive in a temporary directory, and nodes that are restored from it.

use std::{fs, path::PathBuf};

use kvstore_testkit::{Cluster, eventually, is_alive, run};
use serde_json::Value;
use tempfile::TempDir;

pub(super) struct Archive {
    pub(super) url: String,
    directory: TempDir,
}

impl Archive {
    pub(super) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self { url: format!("file://{}/archive", directory.path().display()), directory }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn flags(&self) -> [&str; 4] {
        ["--archive", &self.url, "--archive-interval", "100ms"]
    }

    /// Starts a cluster that writes this archive.
    pub(super) fn cluster(&self, size: usize, flags: &[&str]) -> Cluster {
        let cluster = Cluster::start(size, &[&self.flags(), flags].concat());
        self.catch_up(&cluster);
        cluster
    }

    /// Waits until everything that node 1 has applied can be restored, and returns that point.
    pub(super) fn catch_up(&self, cluster: &Cluster) -> String {
        eventually("the archive catches up", || {
            let point = point(&states(cluster, 1).ok_or("no status")?);
            self.run(&["verify", "--to", &point]).map(|_| point)
        })
    }

    /// The output of a subcommand of `archive`.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let output = run(&[&["archive"], arguments, &[&self.url]].concat());
        let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// The point that `archive log` suggests.
    pub(super) fn before(&self, filter: &[&str]) -> String {
        self.run(&[&["log"], filter].concat()).unwrap().split_whitespace().last().unwrap().into()
    }

    /// A cluster of one node, or the error with which that node has exited.
    pub(super) fn restore(&self, point: &str, flags: &[&str]) -> Result<Cluster, String> {
        let cluster = Cluster::start_without_waiting(
            1,
            &[&["--restore", &self.url, "--restore-to", point], flags].concat(),
        );
        outcome(&cluster).map(|()| cluster)
    }

    /// The files in a directory such as `0/log`, oldest first.
    pub(super) fn objects(&self, directory: &str) -> Vec<PathBuf> {
        let list = |path| fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        let files = list(self.path("archive")).flat_map(|history| list(history.join(directory)));
        // The others are unfinished.
        let mut files: Vec<_> = files
            .filter(|file| {
                file.file_name().unwrap().to_str().unwrap().split('-').all(|it| it.parse::<u64>().is_ok())
            })
            .collect();
        files.sort();
        files
    }
}

/// Waits until node 1 serves, or returns its last words.
pub(super) fn outcome(cluster: &Cluster) -> Result<(), String> {
    eventually("the node serves or exits", || {
        if !is_alive(cluster.pid(1)) {
            return Ok(Err(cluster.log(1).lines().last().unwrap().into()));
        }
        cluster.client(1).and_then(|mut client| redis::cmd("DBSIZE").exec(&mut client)).map(Ok)
    })
}

/// The applied slot and the digest of each group.
pub(super) type States = Vec<(u64, String)>;

pub(super) fn states(cluster: &Cluster, node: usize) -> Option<States> {
    let state = |group: &Value| Some((group["applied"].as_u64()?, group["digest"].as_str()?.into()));
    cluster.status(node).ok()?["groups"].as_array()?.iter().map(state).collect()
}

pub(super) fn point(states: &States) -> String {
    states
        .iter()
        .enumerate()
        .map(|(group, (slot, _))| format!("{group}:{slot}"))
        .collect::<Vec<_>>()
        .join(",")
}

pub(super) fn ask<T: redis::FromRedisValue>(cluster: &Cluster, line: &str) -> T {
    redis::Cmd::new().arg(crate::everything::words(line)).query(&mut cluster.connect(1)).unwrap()
}
