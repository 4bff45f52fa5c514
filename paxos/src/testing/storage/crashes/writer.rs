//! The writer process, and the check of the store that it leaves behind.

use std::{
    env, format,
    path::Path,
    process::{Command, Stdio},
    string::ToString,
    vec::Vec,
};

use bytes::Bytes;

use super::{
    super::{
        Failure, OWNER, Outcome,
        support::{ballot, hard_state},
    },
    batches::Batches,
    power::act_as_traced,
    process::{block_on, exit, print_line},
};
use crate::{
    storage::{Finding, Owner, Storage, StorageError, WriteBatch},
    types::{Accepted, Entry, EntryKind, GroupId, Slot, WriteOp},
};

const GROUPS: u32 = 4;
const DIRECTORY: &str = "PAXOS_CRASH_DIRECTORY";
const BATCHES: &str = "PAXOS_CRASH_BATCHES";

/// Configures `command`, which must start this program again, to write the store in `directory`. The writer
/// stops after `batches` batches, or runs until killed if that is `None`. `arguments` must lead the program
/// to [`act_as_writer`].
pub fn writer(mut command: Command, arguments: &[&str], directory: &Path, batches: Option<u64>) -> Command {
    command
        .args(arguments)
        .env(DIRECTORY, directory)
        .env(BATCHES, batches.unwrap_or(u64::MAX).to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    command
}

/// Returns immediately unless this process was started by [`writer`]. Otherwise continues writing the store
/// where the previous writer stopped, then exits. Prints `batch N` to standard output when batch N is
/// acknowledged, and `error` with the reason if the store fails.
pub fn act_as_writer<S: Storage>(open: impl Fn(&Path, Owner) -> Result<S, StorageError>) {
    act_as_traced(|| Batches::new(&open));
    let (Some(directory), Ok(batches)) = (env::var_os(DIRECTORY), env::var(BATCHES)) else {
        return;
    };
    exit(block_on(write(directory.as_ref(), batches.parse().unwrap_or(u64::MAX), open)));
}

async fn write<S: Storage>(
    directory: &Path,
    batches: u64,
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) -> Outcome {
    let mut storage = open(directory, OWNER)?;
    let recovered = storage.recover().await?;
    let held = recovered.groups.get(&GroupId(0)).and_then(|group| group.index.last_key_value());
    let first = held.map_or(0, |(slot, _)| slot.0) + 1;
    for number in first..first.saturating_add(batches) {
        let written = storage.write(WriteBatch { sync: true, ops: batch(number) }).await;
        if let Err(error) = written {
            print_line(&format!("error {error}"));
            let again = storage.write(WriteBatch { sync: true, ops: batch(number + 1) }).await;
            let is_refused = matches!(again, Err(StorageError::Poisoned(_)));
            ensure!(is_refused, "a write after an error ({error}) returned {again:?}, not `Poisoned`");
            return Ok(());
        }
        print_line(&format!("batch {number}"));
    }
    storage.close().await?;
    Ok(())
}

fn payload(group: u32, number: u64) -> Bytes {
    let length = (number * 37 + u64::from(group)) % 700;
    Bytes::from(format!("{group}/{number}/").repeat(1 + length as usize / 8))
}

/// Every batch touches every group, so that a partial batch is detectable.
fn batch(number: u64) -> Vec<WriteOp> {
    let accept = |group| WriteOp::Accept {
        group: GroupId(group),
        slot: Slot(number),
        ballot: ballot(number),
        entry: Entry { kind: EntryKind::Commands, payload: payload(group, number) },
    };
    let mut ops: Vec<WriteOp> = (0..GROUPS).map(accept).collect();
    ops.push(hard_state(GroupId((number % u64::from(GROUPS)) as u32), number, number));
    ops
}

/// Counts the batches of the [`writer`] in a store. Fails if any batch is partial or altered.
pub fn whole_batches<S: Storage>(
    directory: &Path,
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) -> Result<u64, Failure> {
    block_on(count(directory, open))
}

async fn count<S: Storage>(
    directory: &Path,
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) -> Outcome<u64> {
    let refused = |error| Failure(format!("the store cannot be opened again: {error}"));
    let mut storage = open(directory, OWNER).map_err(refused)?;
    let recovered = storage.recover().await.map_err(refused)?;
    let is_torn = |finding: &Finding| matches!(finding, Finding::TornTail { .. });
    ensure!(
        recovered.findings.iter().all(is_torn),
        "a crash must not damage anything, but the store reports {:?}",
        recovered.findings
    );
    let last = |group| {
        let held = recovered.groups.get(&GroupId(group));
        held.and_then(|held| held.index.last_key_value()).map_or(0, |(slot, _)| slot.0)
    };
    let count = last(0);
    for group in 0..GROUPS {
        ensure!(
            last(group) == count,
            "partial batch: group 0 has {count} entries, group {group} has {}",
            last(group)
        );
        let id = GroupId(group);
        let entries = storage.read(id, Slot(1)..Slot::MAX, usize::MAX).await?;
        ensure!(entries.len() as u64 == count, "group {group} has {} of {count} entries", entries.len());
        for (slot, Accepted { ballot: found, entry }) in entries {
            let same = found == ballot(slot.0) && entry.payload == payload(group, slot.0);
            ensure!(same, "group {group}, slot {slot} is not what was written");
        }
        let newest = (1..=count).rev().find(|number| number % u64::from(GROUPS) == u64::from(group));
        let promised = recovered.groups.get(&id).map_or(0, |held| held.hard_state.promised.round);
        ensure!(
            promised == newest.unwrap_or(0),
            "group {group} promised ballot {} but recovered {promised}",
            newest.unwrap_or(0)
        );
    }
    storage.close().await?;
    Ok(count)
}
