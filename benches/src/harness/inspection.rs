//! Measures a store after its load has ended: recovery, catch-up reads, and the space that a trim frees.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use paxos::{
    HardState, Slot, Storage, StorageError, WriteBatch, WriteOp,
    core::Config,
    storage::{Recovered, RecoveredGroup},
};
use tokio::runtime::{Builder, Runtime};

use super::process::wait_until_idle;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Inspection {
    /// The time to open and recover the store.
    pub(super) recovery: Option<Duration>,
    pub(super) read_bytes_per_second: Option<f64>,
    /// The disk space in use after every entry has been trimmed.
    pub(super) trimmed_bytes: Option<u64>,
}

/// A runtime like that of a node's storage thread.
pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime can be built")
}

/// Reopens the store in `directory`, reads all of it, and trims all of it. Returns `None` if the store has
/// come back empty, because it is not durable.
pub(crate) fn inspect(directory: &Path, open: impl FnOnce() -> Box<dyn Storage>) -> Option<Inspection> {
    let runtime = runtime();
    wait_until_idle();
    let began = Instant::now();
    let mut storage = open();
    let recovered = runtime.block_on(storage.recover()).expect("the store recovers");
    let recovery = began.elapsed();
    if recovered.groups.is_empty() {
        return None;
    }

    let began = Instant::now();
    let bytes = runtime.block_on(read_all(&mut *storage, &recovered)).expect("the store is read");
    let read_bytes_per_second = (bytes > 0).then(|| bytes as f64 / began.elapsed().as_secs_f64());

    runtime.block_on(trim_all(&mut *storage, &recovered)).expect("the store is trimmed");
    wait_until_idle();
    let trimmed_bytes = Some(allocated_bytes(directory));
    runtime.block_on(storage.close()).expect("the store closes");
    Some(Inspection { recovery: Some(recovery), read_bytes_per_second, trimmed_bytes })
}

/// Reads every log from its start, one peer message at a time. Returns the total size of the payloads.
async fn read_all(storage: &mut dyn Storage, recovered: &Recovered) -> Result<usize, StorageError> {
    let max_bytes = Config::default().max_message_bytes;
    let mut bytes = 0;
    for (id, group) in &recovered.groups {
        let mut read = group.trimmed;
        while read < last_slot(group) {
            let entries = storage.read(*id, read.next()..last_slot(group).next(), max_bytes).await?;
            bytes += entries.iter().map(|(_, accepted)| accepted.entry.payload.len()).sum::<usize>();
            read = entries.last().expect("a recovered entry can be read").0;
        }
    }
    Ok(bytes)
}

async fn trim_all(storage: &mut dyn Storage, recovered: &Recovered) -> Result<(), StorageError> {
    let mut ops = Vec::new();
    for (&group, contents) in &recovered.groups {
        let upto = last_slot(contents);
        ops.push(WriteOp::HardState { group, state: HardState { chosen: upto, ..contents.hard_state } });
        ops.push(WriteOp::Trim { group, upto });
    }
    storage.write(WriteBatch { sync: true, ops }).await?;
    while storage.reclaim().await? {}
    Ok(())
}

fn last_slot(group: &RecoveredGroup) -> Slot {
    group.index.last_key_value().map_or(group.trimmed, |(slot, _)| *slot)
}

fn allocated_bytes(path: &Path) -> u64 {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum();
    }
    // A background thread may have deleted the file.
    let Ok(file) = fs::metadata(path) else { return 0 };
    cfg_select! {
        unix => std::os::unix::fs::MetadataExt::blocks(&file) * 512,
        _ => file.len(),
    }
}
