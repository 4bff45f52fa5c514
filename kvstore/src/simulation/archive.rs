//! Archives in a real directory: the one from which a run is restored, and the one that it writes.

use std::{cell::RefCell, collections::BTreeMap, fs, path::PathBuf, sync::Arc};

use paxos::GroupId;
use serde_json::Value as Json;
use tempfile::TempDir;

use super::{
    cluster::{Cluster, Urls},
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
}

impl Archive {
    pub(super) fn new() -> Self {
        Self { directory: tempfile::tempdir().expect("a temporary directory"), reported: RefCell::default() }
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

    /// A file takes the place of the directory for a while, so every request fails.
    pub(super) async fn cause_outage(&self, world: &World) {
        let (root, away) = (self.root(), self.directory.path().join("away"));
        world.event(format_args!("the object store is down"));
        let moved = fs::create_dir_all(&root).and_then(|()| fs::rename(&root, &away));
        moved.and_then(|()| fs::write(&root, "")).expect("a writable directory");
        pause(0..6_000).await;
        world.event(format_args!("the object store is up"));
        fs::remove_file(&root).and_then(|()| fs::rename(&away, &root)).expect("a writable directory");
    }

    /// Notes what a node's status calls restorable.
    pub(super) fn note(&self, status: &Json) {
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
        let (world, reported) = (&cluster.world, self.reported.take());
        for (counter, value) in ledger.0.iter().zip(self.restore(world, ledger, "latest").await?) {
            counter
                .check(value, counter.acknowledged())
                .map_err(|why| format!("in the latest point, {why}"))?;
        }
        for _ in 0..SAMPLES {
            let any = |slots: &Vec<u64>| slots[fastrand::usize(..slots.len())];
            let slots: BTreeMap<_, _> = reported.iter().map(|(group, slots)| (*group, any(slots))).collect();
            let point: Vec<_> = slots.iter().map(|(group, slot)| format!("{group}:{slot}")).collect();
            for (counter, value) in ledger.0.iter().zip(self.restore(world, ledger, &point.join(",")).await?)
            {
                counter.check_at(slots[&counter.group], value)?;
            }
        }
        world.reach("a point of the archive is restored");
        Ok(())
    }

    /// Returns the counters' values.
    async fn restore(&self, world: &World, ledger: &Ledger, point: &str) -> Result<Vec<i64>, String> {
        world.event(format_args!("the archive is restored to {point}"));
        let point: RestorePoint = point.parse().expect("a valid point");
        let read = async |cluster: &Cluster| {
            let mut values = Vec::new();
            for counter in &ledger.0 {
                values.push(eventually("a restored counter", async || counter.get(cluster, 1).await).await?);
            }
            Ok(values)
        };
        on_single_node(&world.plan, Urls { archive: None, restore: Some((self.url(), point)) }, read).await
    }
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
