//! The background work on a running node's value store.

use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use crate::{
    cluster::{Cluster, Replica},
    planted::{self, Bug},
    values::{ValueDirectory, ValueStore},
};

const INTERVAL: Duration = Duration::from_secs(1);
const DAMAGE_INTERVAL: Duration = Duration::from_millis(100);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3);
/// Fewer deleted bytes than this are not worth an extra checkpoint.
const MIN_RECLAIMABLE_BYTES: u64 = 8 << 20;
/// After a failed write, the node waits for this much free space, or a 20th of a small disk.
const FULL_DISK_BYTES: u64 = 256 << 20;
/// Limits the rate of restarts if writes keep failing although the disk has free space.
const MIN_UPTIME: Duration = Duration::from_mins(1);

/// Why the node must restart.
#[derive(Clone, Debug)]
pub(in crate::node) enum Restart {
    Damaged(String),
    /// The engines accept no writes after a failed one until they are reopened.
    WriteFailed,
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(why) => write!(f, "to repair its value store from other nodes: {why}"),
            Self::WriteFailed => f.write_str("to reopen its value store after a failed write"),
        }
    }
}

pub(in crate::node) struct Maintenance {
    pub(in crate::node) cluster: Arc<Cluster>,
    pub(in crate::node) data_dir: PathBuf,
    pub(in crate::node) store: Arc<ValueStore>,
}

impl Maintenance {
    /// Returns when the node must restart.
    pub(in crate::node) async fn run(self) -> Restart {
        let routine = async { tokio::join!(self.sample(), self.checkpoint(), self.finish_repair()) };
        tokio::select! {
            biased;
            restart = self.repair() => restart,
            restart = self.reclaim() => restart,
            _ = routine => unreachable!("sampling never ends"),
        }
    }

    /// Runs `work` on a thread that may block. `None` if it panicked.
    async fn blocking<T: Send + 'static>(&self, work: fn(&ValueStore) -> T) -> Option<T> {
        let store = Arc::clone(&self.store);
        self.cluster.platform.blocking(move || work(&store)).await.ok()
    }

    async fn sample(&self) {
        loop {
            self.blocking(ValueStore::sample).await;
            sleep(INTERVAL).await;
        }
    }

    /// A deleted value stays on disk while the last checkpoint refers to it. A command such as `FLUSHALL`
    /// adds too little to the log to cause the next checkpoint.
    async fn checkpoint(&self) {
        let checkpointed = |group: &Arc<Replica>| group.metrics().snapshot_index.get();
        loop {
            let groups = self.cluster.replicas.local();
            let before: Vec<_> = groups.iter().map(checkpointed).collect();
            sleep(CHECKPOINT_INTERVAL).await;
            // The files include the index of all keys, which a checkpoint has to write again.
            let worthwhile = (self.store.report().file_bytes / 4).max(MIN_RECLAIMABLE_BYTES);
            if self.store.cache.stats().reclaimable_bytes < worthwhile {
                continue;
            }
            // A busy group takes enough checkpoints by itself.
            for (group, before) in groups.iter().zip(before) {
                if checkpointed(group) == before
                    && let Err(error) = group.save_snapshot().await
                {
                    tracing::debug!(group = %group.id(), %error, "cannot take a checkpoint to free deleted values");
                }
            }
        }
    }

    /// Reclaims space until the engine fails.
    async fn reclaim(&self) -> Restart {
        let started = Instant::now();
        let mut write_errors = 0;
        let error = loop {
            sleep(INTERVAL).await;
            let mut result = self.blocking(|store| store.blobs.reclaim()).await;
            let earlier_errors = std::mem::replace(&mut write_errors, self.store.cache.stats().write_errors);
            if write_errors > earlier_errors && matches!(result, Some(Ok(()))) {
                result = self.blocking(|store| store.blobs.sync()).await;
            }
            match result {
                Some(Ok(())) => {}
                Some(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    return self.request_repair(error.to_string()).await;
                }
                // Not evidence of damage: all nodes can run out of space together, and must keep their
                // stores.
                Some(Err(error)) => break error,
                None => return self.request_repair("the storage engine panicked".to_owned()).await,
            }
        };
        let mut was_full = self.is_disk_full();
        if was_full {
            tracing::error!(%error, "cannot write values to disk; the node restarts as soon as the disk has free space");
        } else {
            tracing::error!(
                %error,
                "cannot write values, although the disk has free space; check the disk and its quota. The node \
                 restarts within a minute"
            );
        }
        while !may_restart(self.is_disk_full(), &mut was_full, started.elapsed()) {
            sleep(INTERVAL).await;
        }
        Restart::WriteFailed
    }

    fn is_disk_full(&self) -> bool {
        let disk = self.cluster.platform.disk_space(&self.data_dir);
        disk.is_some_and(|disk| disk.free < FULL_DISK_BYTES.min(disk.total / 20))
    }

    /// Waits until a group fails to read a value.
    async fn repair(&self) -> Restart {
        loop {
            if let Some(why) =
                self.cluster.replicas.local().iter().find_map(|group| self.store.cache.damage(group.id().0))
            {
                return self.request_repair(why).await;
            }
            sleep(DAMAGE_INTERVAL).await;
        }
    }

    /// Makes the next start repair the store. Waits as long as this node may have the only copy of any group,
    /// because a repair could not fetch that group.
    async fn request_repair(&self, why: String) -> Restart {
        let mut is_logged = false;
        let Cluster { copies, calls, peers, .. } = &*self.cluster;
        while !copies.withdraw(&self.cluster.residents(), calls).await {
            if planted::is(Bug::LivePeerHasCopy) && peers.announcing(|_| true).len() > 1 {
                break;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::error!(
                    why,
                    "the value store is damaged, and no reachable node has a copy; start the other nodes, or \
                     restore a backup"
                );
            }
            sleep(INTERVAL).await;
        }
        let directory = ValueDirectory::new(&self.data_dir);
        loop {
            let directory = directory.clone();
            match self
                .cluster
                .platform
                .blocking(move || directory.request_repair())
                .await
                .unwrap_or_else(|error| Err(error.into()))
            {
                Ok(()) => return Restart::Damaged(why),
                Err(error) => tracing::error!(why, %error, "cannot start the repair of the value store"),
            }
            sleep(10 * INTERVAL).await;
        }
    }

    async fn has_caught_up(&self, group: usize) -> bool {
        let Some(replica) = self.cluster.replicas.get(group) else { return false };
        replica.read_barrier().await.is_ok()
    }

    /// Deletes the damaged store once every group has caught up.
    async fn finish_repair(&self) {
        let directory = ValueDirectory::new(&self.data_dir);
        if directory.damaged().is_none() {
            return;
        }
        // The first group comes first, because it says which others this node must have.
        for group in 0..self.cluster.replicas.groups() {
            while self.cluster.is_resident(group) && !self.has_caught_up(group).await {
                sleep(INTERVAL).await;
            }
        }
        match self
            .cluster
            .platform
            .blocking(move || directory.finish_repair())
            .await
            .unwrap_or_else(|error| Err(error.into()))
        {
            Ok(()) => tracing::info!("the value store is repaired"),
            Err(error) => {
                tracing::warn!(%error, "the value store is repaired, but the old one cannot be deleted");
            }
        }
    }
}

/// Whether to restart now after a failed write. Once space is freed, the next write should succeed.
fn may_restart(is_full: bool, was_full: &mut bool, uptime: Duration) -> bool {
    *was_full |= is_full;
    !is_full && (*was_full || uptime >= MIN_UPTIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_causes_a_restart_when_space_is_freed_and_otherwise_once_per_minute() {
        let restarts_at = |full: std::ops::Range<u64>| {
            let mut was_full = false;
            (2..1_000).find(|second| {
                may_restart(full.contains(second), &mut was_full, Duration::from_secs(*second))
            })
        };
        assert_eq!([0..0, 0..5, 10..20, 0..100].map(restarts_at), [60, 5, 20, 100].map(Some));
    }
}
