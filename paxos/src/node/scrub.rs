//! The scrub, which slowly and repeatedly reads what a restart would need. It finds damage while the running node or
//! its peers can still repair it.

use std::{
    boxed::Box,
    format,
    io::{self, Read as _},
    string::{String, ToString},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{sleep, sleep_until, timeout},
};

use super::{
    environment::Environment, event::Event, group::Group, load::Range, shared::Shared, storage::Job,
};
use crate::{
    alarm::AlarmKind,
    host::{
        self,
        scrub::{self, Scan},
        store,
    },
    metrics::NodeMetrics,
    snapshot::{SnapshotError, SnapshotStore},
    support::unwind::lock,
    types::{GroupId, Slot},
};

/// The longest interval between checks of the files of the log and the states, and between attempts to replace a snapshot.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Reads all logs, snapshots and states once per [`scrub_interval`](super::Config::scrub_interval), until aborted. The first
/// pass waits a full interval, since recovery has just verified everything.
pub(super) async fn run(environment: Arc<Environment>, metrics: Arc<NodeMetrics>) {
    let interval = environment.config.scrub_interval;
    let mut due = environment.clock.after(interval);
    loop {
        sleep_until(due).await;
        due = environment.clock.after(interval);
        // It would take lost files for damaged ones, and write others in their place.
        for group in environment.routes.all().into_iter().take_while(|_| !environment.files.is_displaced()) {
            read_log(&environment, &metrics, &group).await;
            check_snapshot(&environment, &Group::without_driver(group.clone())).await;
            read_state(&environment, &metrics, &group).await;
        }
        metrics.scrubs.increment();
    }
}

/// Does what must not wait for a pass, which may take hours. Runs until aborted.
pub(super) async fn watch_files(environment: Arc<Environment>) {
    loop {
        sleep(CHECK_INTERVAL.min(environment.config.scrub_interval)).await;
        let (reply, checked) = oneshot::channel();
        environment.storage.send(Job::CheckFiles(reply));
        let Ok(found) = checked.await else { return };
        if environment.files.is_displaced() {
            continue;
        }
        *lock(&environment.findings.log) = found;
        let found = check_states(&environment).await;
        *lock(&environment.findings.state) = found;
        let lost = lock(&environment.findings.snapshots).clone();
        for (id, (upto, _)) in lost {
            match environment.routes.get(id) {
                Some(group) => replace_snapshot(&environment, &Group::without_driver(group), upto).await,
                None => drop(lock(&environment.findings.snapshots).remove(&id)),
            }
        }
        report(&environment);
    }
}

/// Finds the first group whose state machine has lost a file.
async fn check_states(environment: &Environment) -> Option<(GroupId, String)> {
    let mut groups = environment.routes.all();
    groups.retain(|group| group.file_check.is_some() && group.halted().is_none());
    if groups.is_empty() {
        return None;
    }
    let check =
        |group: &Arc<Shared>| Some((group.id, (*group.file_check).as_ref()?.check().err()?.to_string()));
    environment.blocking(move || groups.iter().find_map(check)).await?
}

/// Reads the database of a group's state machine, if that offers a scrub.
async fn read_state(environment: &Environment, metrics: &NodeMetrics, group: &Arc<Shared>) {
    let Some(mut pass) = (*group.file_check).as_ref().map(|files| files.scrub()) else { return };
    while let Some(Some((bytes, rest))) = environment.blocking(move || Some((pass.next()?, pass))).await {
        pass = rest;
        metrics.scrubbed_bytes.add(bytes);
        sleep(scrub::pause_for(bytes as usize, environment.config.scrub_bytes_per_second)).await;
    }
    // An idle group would not look at the machine's health.
    group.notify(Event::Wake);
}

async fn check_snapshot(environment: &Environment, group: &Group) {
    let id = group.id();
    let guard = group.0.guard.clone();
    let failure = environment.blocking(move || guard.scrub()).await.and_then(Result::err);
    let text = failure.map(|error| format!("cannot write its list of skipped commands again: {error}"));
    group.alarms().set(AlarmKind::FilesUnreadable, text);
    let upto = newest_snapshot(group).await;
    if upto > Slot::ZERO
        && let Some(Err(error)) = read_snapshot(environment, id, upto).await
        && newest_snapshot(group).await == upto
    {
        tracing::warn!(group = %id, node = %group.node(), %upto, %error, "the newest snapshot is lost; saving another");
        lock(&environment.findings.snapshots).insert(id, (upto, error.to_string()));
        report(environment);
        replace_snapshot(environment, group, upto).await;
        report(environment);
    }
}

fn report(environment: &Environment) {
    let text = environment.findings.describe().first().map(|why| {
        format!(
            "it could not restart from its files: {why}. If this lasts, save a backup, then rebuild the node"
        )
    });
    environment.alarms.set(AlarmKind::FilesUnreadable, text);
}

/// Zero if the group has none, or could not replace it anyway.
async fn newest_snapshot(group: &Group) -> Slot {
    let status = group.status_without_digest().await;
    if group.halted().is_some() { Slot::ZERO } else { status.replica.snapshot }
}

async fn replace_snapshot(environment: &Environment, group: &Group, lost: Slot) {
    group.0.notify(Event::Host(host::Event::SnapshotLost(lost)));
    if newest_snapshot(group).await != lost
        || matches!(timeout(CHECK_INTERVAL, group.save_snapshot()).await, Ok(Ok(_)))
        || matches!(read_snapshot(environment, group.id(), lost).await, Some(Ok(())))
    {
        lock(&environment.findings.snapshots).remove(&group.id());
    }
}

/// `None` if there is no store, or the node is stopping.
async fn read_snapshot(
    environment: &Environment,
    group: GroupId,
    upto: Slot,
) -> Option<Result<(), SnapshotError>> {
    let snapshots = environment.snapshots.clone()?;
    let mut state = match environment.blocking(move || store::call(|| open(&*snapshots, group, upto))).await?
    {
        Ok(state) => state,
        Err(error) => return Some(Err(error)),
    };
    loop {
        let read = move || {
            io::copy(&mut state.by_ref().take(scrub::CHUNK_BYTES as u64), &mut io::sink())
                .map(|bytes| (state, bytes))
        };
        match environment.blocking(read).await? {
            Ok((_, 0)) => return Some(Ok(())),
            Ok((rest, bytes)) => {
                state = rest;
                sleep(scrub::pause_for(bytes as usize, environment.config.scrub_bytes_per_second)).await;
            }
            Err(error) => {
                return Some(Err(SnapshotError::Damaged { group, upto, detail: error.to_string() }));
            }
        }
    }
}

/// Opens the checkpoint or the snapshot from which the group would start.
fn open(
    store: &dyn SnapshotStore,
    group: GroupId,
    upto: Slot,
) -> Result<Box<dyn io::Read + Send>, SnapshotError> {
    match store.checkpoints().map_or(Ok(None), |checkpoints| checkpoints.open_checkpoint(group)) {
        Ok(Some((header, state))) if header.upto >= upto => Ok(state),
        Ok(_) => store.open(group, upto),
        Err(error) => store.open(group, upto).or(Err(error)),
    }
}

/// Reads a group's log up to its current end, and reports damage to the group.
async fn read_log(environment: &Environment, metrics: &NodeMetrics, group: &Arc<Shared>) {
    let first = || Slot(group.metrics.log_first_index.get());
    let mut scan = Scan::new(first(), Slot(group.metrics.log_last_index.get()));
    while let Some((next, last)) = scan.range() {
        let range = Range { group: group.id, first: next, last, max_bytes: scrub::CHUNK_BYTES };
        let Some(loaded) = environment.storage.read(Job::Scrub, range).await else { return };
        scan.advance(&loaded, first());
        let pause = scrub::pause_for(loaded.bytes(), environment.config.scrub_bytes_per_second);
        metrics.scrubbed_bytes.add(loaded.bytes() as u64);
        if !loaded.damaged.is_empty() {
            metrics.scrub_damaged_slots.add(loaded.damaged.len() as u64);
            group.notify(Event::Host(host::Event::Damaged(loaded)));
        }
        sleep(pause).await;
    }
}
