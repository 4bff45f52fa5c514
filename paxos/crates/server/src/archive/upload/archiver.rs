//! Starts, observes and stops the archiving of a node's groups.

use std::{
    fmt,
    path::Path,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use futures_util::FutureExt as _;
use paxos::{
    Ballot, ClusterId, Group, GroupId, Node, Slot,
    internal::SmallMap,
    metrics::{Exposition, Kind},
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    audit, bases, disputes, log,
    progress::Progress,
    report::{ArchiveReport, GroupArchiveReport},
    source::{Counters, RemoteProgress, Shared, Source, TimeOf},
};
use crate::{
    archive::{ArchiveConfig, History, Manifest, Store, runtime::RUNTIME},
    platform::Platform,
    tasks::Tasks,
};

/// How long a gap remains an alarm.
const GAP_SHOWN: Duration = Duration::from_hours(1);
/// How long a node that stops, or no longer leads, may take to upload what it has applied.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_THREADS: usize = 64;
const MAX_BASES: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How soon a replica that has moved to this node is noticed.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Archiver {
    shared: Arc<Shared>,
    first: Option<Group>,
    sources: Mutex<SmallMap<GroupId, Arc<Source>>>,
    store: Store,
    cluster: ClusterId,
    manifest: Manifest,
    /// Whether the cluster may still turn out to be one node that has repeated an old restore. Its history would
    /// hold old data, and be listed as the newest.
    is_provisional: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Archiver {
    /// Archives those of the manifest's groups that `node` leads.
    pub(crate) fn new(
        store: Store,
        (config, data_dir): (&ArchiveConfig, &Path),
        manifest: Manifest,
        node: &Arc<Node>,
        platform: Arc<dyn Platform>,
        is_provisional: Box<dyn Fn() -> bool + Send + Sync>,
        time_of: TimeOf,
    ) -> Arc<Self> {
        let store = store.on(Arc::clone(&platform));
        let shared = Arc::new(Shared {
            config: ArchiveConfig { retention: plausible_retention(config), ..config.clone() },
            data_dir: data_dir.into(),
            platform,
            node: Arc::downgrade(node),
            clock: node.clock(),
            groups: manifest.groups.len(),
            remote: OnceLock::new(),
            time_of,
            threads: Arc::new(Semaphore::new(MAX_THREADS)),
            bases: Arc::new(Semaphore::new(MAX_BASES)),
            counters: Counters::default(),
            last_gap: watch::Sender::default(),
        });
        let first = node.groups().into_iter().min_by_key(Group::id);
        let cluster = node.identity().cluster;
        Arc::new(Self { shared, first, sources: Mutex::default(), store, cluster, manifest, is_provisional })
    }

    /// Needed if this node may lack some groups.
    pub(crate) fn set_remote_progress(&self, ask: RemoteProgress) {
        let _ = self.shared.remote.set(ask);
    }

    /// Archives until the tasks are dropped, or passed to [`stop`](Self::stop).
    pub(crate) fn start(self: &Arc<Self>) -> Tasks {
        let tasks = Tasks::default();
        let _runtime = self.shared.platform.allows_threads().then(|| RUNTIME.enter());
        let this = Arc::clone(self);
        let stop = tasks.drain_token();
        let mut running = JoinSet::new();
        this.add_new_groups(&mut running, &stop);
        tasks.spawn(async move {
            while stop.run_until_cancelled(sleep(SCAN_INTERVAL)).await.is_some() {
                while running.try_join_next().is_some() {}
                this.add_new_groups(&mut running, &stop);
            }
            while running.join_next().await.is_some() {}
        });
        tasks
    }

    fn add_new_groups(self: &Arc<Self>, running: &mut JoinSet<()>, stop: &CancellationToken) {
        let groups = self.shared.node.upgrade().map_or_default(|node| node.groups());
        let mut sources = self.sources();
        for group in groups.into_iter().filter(|group| self.manifest.groups.contains(&group.id())) {
            if sources.contains_key(&group.id()) {
                continue;
            }
            let source = Arc::new(Source::new(Arc::clone(&self.shared), group));
            if source.has_ended() {
                continue;
            }
            sources.insert(source.group.id(), Arc::clone(&source));
            let this = Arc::clone(self);
            let stop = stop.clone();
            running.spawn(
                async move {
                    while this.shared.clock.now_ms().is_none() {
                        if stop.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_none() {
                            return;
                        }
                    }
                    let ended = async {
                        source.group.wait_halted().await;
                        while !source.has_ended() {
                            sleep(SCAN_INTERVAL).await;
                        }
                    };
                    tokio::select! {
                        biased;
                        () = ended => {}
                        never = source.observe() => match never {},
                        () = Box::pin(this.run(&source, &stop)) => {}
                    }
                    this.sources().remove(&source.group.id());
                }
                .boxed(),
            );
        }
    }

    fn sources(&self) -> MutexGuard<'_, SmallMap<GroupId, Arc<Source>>> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn group_reports(&self) -> Vec<GroupArchiveReport> {
        self.sources().values().filter_map(|source| group_report(source)).collect()
    }

    /// Uploads the last entries. Call it once clients can no longer write.
    pub(crate) async fn stop(tasks: &Tasks) {
        tasks.stop(FLUSH_TIMEOUT).await;
    }

    /// Every bootstrap has a new identity, even under the same name, so it never writes into an older history.
    fn history(&self) -> Option<History> {
        if (self.is_provisional)() {
            return None;
        }
        let id = format!("{}-{}", self.cluster, self.first.as_ref()?.identity()?);
        Some(History { store: self.store.clone(), id, manifest: self.manifest.clone() })
    }

    async fn run(&self, source: &Source, stop: &CancellationToken) {
        let history = loop {
            match self.history() {
                Some(history) => break history,
                None if stop.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_none() => return,
                None => {}
            }
        };
        tokio::select! {
            biased;
            never = Box::pin(disputes::run(source, &history)) => match never {},
            () = Self::lead_or_follow(source, &history, stop) => {}
        }
    }

    async fn lead_or_follow(source: &Source, history: &History, stop: &CancellationToken) {
        let mut leader = source.group.leader();
        let is_own =
            |leader: &Option<Ballot>| leader.is_some_and(|ballot| ballot.node == source.group.node());
        // Without a successor, as after the loss of a majority, this node keeps uploading what it has.
        let is_other = |leader: &Option<Ballot>| leader.is_some() && !is_own(leader);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                _ = leader.wait_for(is_own) => {}
                never = Box::pin(audit::run(source, history)) => match never {},
            }
            source.progress.send_modify(|progress| progress.lead(Instant::now()));
            let deposed = stop.child_token();
            let mut log = pin!(log::run(source, history, &deposed));
            tokio::select! {
                biased;
                () = &mut log => return,
                never = bases::run(source, history) => match never {},
                _ = leader.wait_for(is_other) => deposed.cancel(),
            }
            // The successor may be stopping too.
            let _ = timeout(FLUSH_TIMEOUT, log).await;
            source.progress.send_modify(Progress::follow);
        }
    }

    pub(crate) fn report(&self) -> ArchiveReport {
        let groups = self.group_reports();
        let covers = self
            .manifest
            .groups
            .first()
            .zip(self.manifest.groups.last())
            .map(|(first, last)| [first.0, last.0]);
        ArchiveReport {
            url: self.store.url(""),
            history: self.history().map(|history| history.id),
            covers,
            groups,
        }
    }

    /// One alarm for all groups, since they usually fail together.
    pub(crate) fn failure(&self) -> Option<String> {
        let reports = self.group_reports().into_iter();
        let mut alarms = reports.filter_map(|it| Some(format!("group {} {}", it.group, it.alarm?)));
        Some(match (alarms.next()?, alarms.count()) {
            (only, 0) => only,
            (first, more) => format!("{first} ({} groups have an archive alarm)", more + 1),
        })
    }

    pub(crate) fn recent_gap(&self) -> Option<String> {
        let (_, group, first, last) =
            (*self.shared.last_gap.borrow()).filter(|(at, ..)| at.elapsed() < GAP_SHOWN)?;
        Some(format!(
            "the archive has a gap from slot {first} to {last} of group {group}, because this node lacked entries that \
             were not uploaded; it continues from a new base snapshot. Any node that still has them fills it. A higher \
             --archive-log-bytes bridges longer outages"
        ))
    }

    pub(crate) fn expose(&self, to: &mut Exposition) {
        let Counters { bytes, segments, bases, gaps, failures } = &self.shared.counters;
        for (name, help, counter) in [
            ("paxos_archive_uploaded_bytes_total", "Bytes uploaded to the archive", bytes),
            ("paxos_archive_segments_total", "Log segments uploaded", segments),
            ("paxos_archive_bases_total", "Base snapshots uploaded", bases),
            ("paxos_archive_gaps_total", "Gaps recorded because the log was trimmed before its upload", gaps),
            ("paxos_archive_failures_total", "Failed attempts to update the archive", failures),
        ] {
            to.family(name, Kind::Counter, help);
            to.value(&[], counter.get());
        }
        let groups = self.report().groups;
        let mut gauge = |name, help, value: fn(&GroupArchiveReport) -> Option<u64>| {
            to.family(name, Kind::Gauge, help);
            for (group, value) in groups.iter().filter_map(|it| Some((it.group, value(it)?))) {
                to.value(&[("group", &group)], value);
            }
        };
        gauge("paxos_archive_restorable_index", "The newest restorable slot", |it| {
            (it.slot > 0 || it.alarm.is_some()).then_some(it.slot)
        });
        gauge(
            "paxos_archive_restorable_timestamp_seconds",
            "The Unix time of the newest restorable slot",
            |it| (it.slot > 0 || it.alarm.is_some()).then_some(it.time / 1_000),
        );
        gauge("paxos_archive_lag_seconds", "The age of the oldest write that cannot be restored yet", |it| {
            Some(it.lag_ms.div_ceil(1_000))
        });
        gauge("paxos_archive_alarm", "1 while archiving fails or lags", |it| Some(it.alarm.is_some().into()));
    }
}

/// Seconds of retention make no sense with daily bases, but `7s` is one key away from `7d`.
fn plausible_retention(ArchiveConfig { retention, base_interval, .. }: &ArchiveConfig) -> Duration {
    if retention.is_zero()
        || *retention >= Duration::from_mins(5)
        || *base_interval < Duration::from_hours(24)
    {
        return *retention;
    }
    tracing::warn!(
        "--archive-retention is only {retention:?}, so nothing is deleted; raise it, or lower --archive-base-interval"
    );
    Duration::ZERO
}

fn group_report(source: &Source) -> Option<GroupArchiveReport> {
    let progress = source.progress.borrow().clone();
    let group = source.group.id().0;
    if let Some((since, why)) = source.doubt() {
        let applied = Slot(source.group.metrics().applied_index.get());
        let lag_ms = (source.age(since.min(applied)).as_millis() as u64).max(1);
        let error = progress.log_error.or(progress.base_error).or(progress.dispute_error);
        let error = error.map_or_default(|error| format!(" ({error})"));
        let alarm =
            Some(format!("may not be restored from the archive to the state that it serves: {why}{error}"));
        return Some(GroupArchiveReport { group, slot: 0, time: 0, lag_ms, alarm });
    }
    if let Some(error) = progress.audit_error {
        let slot = progress.audited.unwrap_or_default();
        let lag_ms = source.age(slot.next()).as_millis() as u64;
        let alarm = Some(format!("may not be archived: {error}"));
        return Some(GroupArchiveReport { group, slot: 0, time: 0, lag_ms, alarm });
    }
    let Some(led) = progress.leads_since.map(|since| since.elapsed()) else {
        let alarm = Some(format!("may not be archived: {}", progress.dispute_error?));
        return Some(GroupArchiveReport { group, slot: 0, time: 0, lag_ms: 0, alarm });
    };
    let end = progress.restorable.unwrap_or_default();
    let lag_ms = match progress.restorable {
        None => (led.as_millis() as u64).max(1),
        Some(_) if source.group.metrics().applied_index.get() <= end.slot.0 => 0,
        Some(_) => (source.age(end.slot.next()).as_millis() as u64).max(1),
    };
    let errors = [&progress.log_error, &progress.base_error, &progress.dispute_error];
    let alarm = if let Some(error) = errors.into_iter().flatten().next() {
        Some(format!("cannot be archived: {error}"))
    } else if Duration::from_millis(lag_ms) > source.shared.max_lag() {
        let awaits_base = progress.uploaded.is_some() && !progress.has_base();
        let why = if awaits_base { "a base snapshot is being uploaded" } else { "the store is slow" };
        Some(format!(
            "has {} s of writes that cannot be restored from the archive yet: {why}",
            lag_ms / 1_000
        ))
    } else {
        progress.retention_error.map(|error| format!("keeps its expired archive objects: {error}"))
    };
    Some(GroupArchiveReport { group, slot: end.slot.0, time: end.time, lag_ms, alarm })
}

impl fmt::Debug for Archiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archiver").field("store", &self.store).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_of_retention_count_only_with_frequent_bases() {
        for (retention, base_interval, kept) in [(7, 86_400, 0), (7, 60, 7), (3_600, 86_400, 3_600)] {
            let [retention, base_interval] = [retention, base_interval].map(Duration::from_secs);
            let config = ArchiveConfig { base_interval, retention, ..ArchiveConfig::default() };
            assert_eq!(plausible_retention(&config).as_secs(), kept);
        }
    }
}
