//! Archives in a real directory: the one from which a run is restored, and the one that it writes.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use paxos::GroupId;
use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::time::{Instant, sleep_until};

use super::{
    cluster::{Cluster, Urls},
    divergence,
    feature::Feature,
    ledger::Ledger,
    operator::eventually,
    plan::Plan,
    supervisor::Stop,
    world::{World, pause},
};
use crate::node::RestorePoint;

/// How many of the points that were reported as restorable a run restores.
const SAMPLES: usize = 4;

pub(super) struct Archive {
    directory: TempDir,
    /// The slots that a node has reported as restorable.
    reported: RefCell<BTreeMap<GroupId, Vec<u64>>>,
    trusted_from: Cell<Instant>,
}

/// A restore of `kvstore` compares the rest of its state itself, because its digests are stable.
#[derive(Debug, PartialEq, Eq)]
struct State {
    counters: Vec<i64>,
    flaws: Option<u32>,
}

impl State {
    async fn of(cluster: &Cluster, ledger: &Ledger) -> Result<Self, String> {
        // A sharded node may lack a group.
        let node = || cluster.any_member();
        let mut state = Self { counters: Vec::new(), flaws: None };
        for counter in &ledger.0 {
            state.counters.push(eventually("a counter", async || counter.get(cluster, node()).await).await?);
        }
        if cluster.world.plan.has(Feature::Service) {
            state.flaws =
                Some(eventually("the flaws", async || divergence::flaws(cluster, node(), 0).await).await?);
        }
        Ok(state)
    }
}

impl Archive {
    pub(super) fn new() -> Self {
        Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            reported: RefCell::default(),
            trusted_from: Instant::now().into(),
        }
    }

    /// The archive of a cluster that has incremented each counter once.
    pub(super) async fn of_earlier_cluster(plan: &Plan) -> Result<Self, String> {
        let archive = Self::new();
        let urls = Urls { archive: Some(archive.url()), restore: None };
        let write = async |cluster: &Cluster| {
            Ledger::new(plan, 0).advance(cluster).await?;
            archive.wait_until_current(cluster).await
        };
        on_single_node(plan, urls, write).await.map(|()| archive)
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("store")
    }

    pub(super) fn url(&self) -> String {
        format!("file://{}", self.root().display())
    }

    pub(super) async fn cause_fault(&self, cluster: &Cluster) {
        match cluster.world.plan.seed % 4 {
            0 => self.cause_outage(&cluster.world).await,
            1 => reject_requests(cluster, &cluster.members(), fastrand::u64(10..90)).await,
            2 => reject_requests(cluster, &cluster.shuffled_members()[fastrand::usize(..3)..], 100).await,
            _ => self.lose_objects(&cluster.world),
        }
    }

    /// Earlier points may be gone, and a leader has a minute to notice.
    fn lose_objects(&self, world: &World) {
        let percent = [5, 30, 100][fastrand::usize(..3)];
        world.event(format_args!("the object store loses {percent}% of its objects"));
        for file in files(&self.root()).into_iter().filter(|_| fastrand::u8(..100) < percent) {
            fs::remove_file(file).expect("a writable directory");
            world.reach("the object store loses an object");
        }
        self.reported.take();
        self.trusted_from.set(Instant::now() + Duration::from_mins(1));
    }

    /// A file takes the place of the directory for a while, so every request fails.
    async fn cause_outage(&self, world: &World) {
        let root = self.root();
        let away = self.directory.path().join("away");
        world.event(format_args!("the object store is down"));
        let moved = fs::create_dir_all(&root).and_then(|()| fs::rename(&root, &away));
        moved.and_then(|()| fs::write(&root, "")).expect("a writable directory");
        pause(0..6_000).await;
        world.event(format_args!("the object store is up"));
        fs::remove_file(&root).and_then(|()| fs::rename(&away, &root)).expect("a writable directory");
    }

    /// Notes what a node's status calls restorable.
    pub(super) fn note(&self, status: &Json) {
        if Instant::now() < self.trusted_from.get() {
            return;
        }
        for group in status["archive"]["groups"].as_array().into_iter().flatten() {
            if let (Some(id), Some(slot @ 1..)) = (group["group"].as_u64(), group["slot"].as_u64()) {
                let reported = &mut *self.reported.borrow_mut();
                let slots = reported.entry(GroupId(id as u32)).or_default();
                if !slots.contains(&slot) {
                    slots.push(slot);
                }
            }
        }
    }

    /// Waits until all that has been applied so far is reported as restorable.
    async fn wait_until_current(&self, cluster: &Cluster) -> Result<(), String> {
        sleep_until(self.trusted_from.get()).await;
        for group in cluster.world.plan.group_ids() {
            let applied = cluster.processes.applied(group);
            let attempt = async || {
                let status = cluster.status(cluster.any_member()).await?;
                self.note(&status);
                match self.reported.borrow().get(&group) {
                    Some(slots) if slots.iter().any(|slot| *slot >= applied) => Ok(()),
                    slots => Err(format!(
                        "group {group} is at slot {applied}, but has {slots:?}: {}",
                        status["archive"]
                    )),
                }
            };
            eventually("a current archive", attempt).await?;
        }
        Ok(())
    }

    /// Restores the latest point and some of the reported ones, each as a new cluster.
    pub(super) async fn check(&self, cluster: &Cluster, ledger: &Ledger) -> Result<(), String> {
        self.wait_until_current(cluster).await?;
        let world = &cluster.world;
        let reported = self.reported.take();
        let latest = self.restore(world, ledger, "latest").await?;
        for (counter, value) in ledger.0.iter().zip(&latest.counters) {
            counter
                .check(*value, counter.acknowledged())
                .map_err(|why| format!("in the latest point, {why}"))?;
        }
        let served = State::of(cluster, ledger).await?;
        if latest != served {
            return Err(format!("the archive gives {latest:?}, but the cluster serves {served:?}"));
        }
        for _ in 0..SAMPLES {
            let any = |slots: &Vec<u64>| slots[fastrand::usize(..slots.len())];
            let slots: BTreeMap<_, _> = reported.iter().map(|(group, slots)| (*group, any(slots))).collect();
            let point: Vec<_> = slots.iter().map(|(group, slot)| format!("{group}:{slot}")).collect();
            let restored = self.restore(world, ledger, &point.join(",")).await?;
            for (counter, value) in ledger.0.iter().zip(restored.counters) {
                counter.check_at(slots[&counter.group], value)?;
            }
        }
        world.reach("a point of the archive is restored");
        Ok(())
    }

    async fn restore(&self, world: &World, ledger: &Ledger, point: &str) -> Result<State, String> {
        world.event(format_args!("the archive is restored to {point}"));
        let point: RestorePoint = point.parse().expect("a valid point");
        let read = async |cluster: &Cluster| State::of(cluster, ledger).await;
        on_single_node(&world.plan, Urls { archive: None, restore: Some((self.url(), point)) }, read).await
    }
}

/// The object store rejects this share of the requests of `nodes` for a while.
async fn reject_requests(cluster: &Cluster, nodes: &[u64], percent: u64) {
    cluster
        .world
        .event(format_args!("the object store rejects {percent}% of the requests of nodes {nodes:?}"));
    let machines: Vec<_> = nodes.iter().map(|node| cluster.machine(*node)).collect();
    machines.iter().for_each(|machine| machine.rejected_percent.store(percent, Relaxed));
    pause(0..15_000).await;
    machines.iter().for_each(|machine| machine.rejected_percent.store(0, Relaxed));
    cluster.world.event(format_args!("the object store accepts all requests"));
}

/// All files below `path`, in order.
fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return Vec::from_iter(path.is_file().then(|| path.into())) };
    let entries: BTreeSet<_> = entries.flatten().map(|entry| entry.path()).collect();
    entries.iter().flat_map(|entry| files(entry)).collect()
}

/// Runs `task` against another cluster of the same program, which has one node and no faults.
async fn on_single_node<T>(
    plan: &Plan,
    urls: Urls,
    task: impl AsyncFnOnce(&Cluster) -> Result<T, String>,
) -> Result<T, String> {
    let cluster = Cluster::new(Arc::new(World::new(plan.single_node())), urls);
    cluster.start_members();
    let result = Box::pin(task(&cluster)).await;
    cluster.stop_node(1, Stop::Kill).await;
    cluster
        .world
        .record()
        .violations
        .into_iter()
        .next()
        .map_or(result, |it| Err(format!("in another cluster, {it}")))
}
