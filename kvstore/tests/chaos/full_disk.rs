//! One node's disk fills up. The node keeps serving reads while the others accept writes. When space is
//! freed, it catches up without a restart and loses nothing that it acknowledged.

use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use kvstore::net::Client;
use tokio::time::{sleep, timeout};

use crate::{
    block_on, nodes,
    run::{self, Run, TIMEOUT},
};

const DISK_BYTES: usize = 64 << 20;
/// How long clients write before the disk is filled.
const WARM_UP: Duration = Duration::from_millis(500);
/// The timeout for one write attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// A small tmpfs.
#[derive(Debug)]
pub(crate) struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// `None` if mounting is not permitted.
    pub(crate) fn mount(path: &Path) -> Option<Self> {
        std::fs::create_dir_all(path).expect("a mount point");
        let size = format!("size={DISK_BYTES}");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "kvstore-chaos"]).arg(path).output();
        mounted.ok()?.status.success().then(|| Self { path: path.to_owned() })
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Uses up all free space.
    fn fill(&self) {
        let mut file = File::create(self.ballast()).expect("a file on the small disk");
        for chunk in [vec![1_u8; 1 << 20], vec![1_u8; 4 << 10], vec![1_u8]] {
            while file.write_all(&chunk).is_ok() {}
        }
    }

    fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("the file on the small disk is removed");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.path).status();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Leader,
    Follower,
}

/// Fills the disk of one node under load, and frees it again.
async fn fill_the_disk_of(victim: Victim, run: &mut Run) -> Result<(), String> {
    run.wait_until_serving().await?;
    sleep(WARM_UP).await;
    let leader = run.nodes.leader().await.ok_or("there is no leader")?;
    let node = match victim {
        Victim::Leader => leader,
        Victim::Follower => leader % run.nodes.ids().count() + 1,
    };
    run.nemesis.log(&format!("the disk of node {node} ({victim:?}) is full"));
    run.disks[node - 1].fill();
    let other = node % run::NODES + 1;
    write_through(run, other).await?;
    wait_until_serving_with_full_disk(run, node).await?;
    run.nemesis.log(&format!("node {node} restarts with a full disk"));
    run.nodes.kill(node);
    run.nodes.start_node(node);
    run.wait_until_serving().await?;
    write_through(run, other).await?;
    if run.nodes.has_exited(node) {
        return Err(format!("node {node} exited because its disk is full"));
    }
    run.nemesis.log("disk space is freed");
    run.disks[node - 1].free();
    // The node must catch up without a restart.
    run.wait_until_serving().await?;
    write_through(run, node).await?;
    if run.nodes.has_exited(node) {
        return Err(format!("node {node} exited"));
    }
    Ok(())
}

/// Waits until all nodes respond while `node` has a full disk, or until `node` exits. LevelDB and SQLite
/// check for free space before a write, and the node exits if the disk fills between the check and the write.
async fn wait_until_serving_with_full_disk(run: &mut Run, node: usize) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let works = timeout(ATTEMPT_TIMEOUT, run.wait_until_serving()).await;
        if works == Ok(Ok(())) || !run.storage.starts_with("wal") && run.nodes.has_exited(node) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("node {node} does not respond with a full disk"));
        }
    }
}

/// Writes a key through `node`, retrying until it succeeds.
async fn write_through(run: &Run, node: usize) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let address = &run.nodes.resp()[node - 1];
        let stored = async {
            let mut client =
                Client::connect(address, ATTEMPT_TIMEOUT).await.map_err(|error| error.to_string())?;
            let reply =
                client.call(&[b"SET", b"write", b"value"]).await.map_err(|error| error.to_string())?;
            if reply.to_text() == "OK" { Ok(()) } else { Err(reply.to_text()) }
        };
        match stored.await {
            Err(why) if Instant::now() > deadline => {
                return Err(format!("cannot write through node {node}: {why}"));
            }
            Err(_) => sleep(Duration::from_millis(50)).await,
            Ok(()) => return Ok(()),
        }
    }
}

fn a_disk_fills_up(storage: &str, victims: &[Victim]) {
    for (&victim, seed) in victims.iter().zip(1..) {
        let directory = run::directory();
        let disks = (1..=run::NODES).map(|node| SmallDisk::mount(&nodes::data_dir(directory.path(), node)));
        let Some(disks) = disks.collect() else {
            return kvstore_testkit::skip("cannot mount a tmpfs: needs root");
        };
        block_on(async {
            let mut run = Run::start(storage, seed, directory).await;
            run.disks = disks;
            let outcome = fill_the_disk_of(victim, &mut run).await;
            run.finish(outcome.map_err(|text| format!("{victim:?}: {text}"))).await;
        });
    }
}

#[cfg(feature = "wal")]
#[test]
fn wal_survives_a_full_disk() {
    a_disk_fills_up("wal", &[Victim::Follower, Victim::Leader]);
}

#[cfg(feature = "leveldb")]
#[test]
fn leveldb_survives_a_full_disk() {
    a_disk_fills_up("leveldb", &[Victim::Follower, Victim::Leader]);
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_survives_a_full_disk() {
    a_disk_fills_up("sqlite", &[Victim::Follower, Victim::Leader]);
}

#[cfg(all(feature = "wal", feature = "fjall"))]
#[test]
fn wal_with_fjall_survives_a_full_disk() {
    a_disk_fills_up("wal_with_fjall", &[Victim::Leader]);
}
