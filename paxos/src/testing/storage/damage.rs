//! A corrupt record is reported, is never returned by a read, and is forgotten once overwritten or trimmed.

use std::{fs, io, path::Path, vec, vec::Vec};

use bytes::Bytes;

use super::{Fixture, Model, Opened, Outcome, support::*};
use crate::{
    storage::{Finding, StorageError},
    types::{Slot, WriteOp},
};

/// Large enough that a block-based store keeps few records per block.
const PAYLOAD_BYTES: usize = 9_000;

/// The slot whose record is corrupted.
const DAMAGED_SLOT: Slot = Slot(5);

/// Flips one bit in every occurrence of `wanted` in the files below `directory`. Returns whether there was
/// any.
///
/// # Errors
///
/// If a file cannot be read or written.
pub fn flip_in_files(directory: &Path, wanted: &[u8]) -> io::Result<bool> {
    let mut found = false;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found |= flip_in_files(&path, wanted)?;
            continue;
        }
        let mut contents = fs::read(&path)?;
        let windows = contents.windows(wanted.len().max(1)).enumerate();
        let hits: Vec<usize> =
            windows.filter(|(_, window)| *window == wanted).map(|(at, _)| at + wanted.len() / 2).collect();
        for at in &hits {
            if let Some(byte) = contents.get_mut(*at) {
                *byte ^= 4;
            }
        }
        if !hits.is_empty() {
            fs::write(&path, contents)?;
            found = true;
        }
    }
    Ok(found)
}

fn payload(slot: u64, round: u64) -> Bytes {
    let mut payload = std::format!("slot {slot}, round {round}; ").into_bytes();
    let mut byte = slot as u8;
    payload.resize_with(PAYLOAD_BYTES, || {
        byte = byte.wrapping_mul(31).wrapping_add(7);
        byte
    });
    payload.into()
}

fn large(slot: u64, round: u64) -> WriteOp {
    accept_entry(A, slot, round, commands(payload(slot, round)))
}

/// Reopens a store after corrupting one record, and returns it with its intended contents. `None` if the
/// location does not support corruption.
async fn damaged(fixture: &mut Fixture<'_>) -> Outcome<Option<(Opened, Model)>> {
    let mut model = Model::default();
    // A store may keep records written before a restart in different files from those written after it.
    for slots in [1..=10, 11..=14] {
        let mut opened = fixture.open().await?;
        for slot in slots {
            let ops = vec![large(slot, 1), hard_state(A, slot, slot), accept(B, slot, slot)];
            model.apply(&ops);
            opened.write(ops).await?;
        }
        opened.storage.close().await?;
    }
    if !fixture.place.damage(A, DAMAGED_SLOT, &payload(DAMAGED_SLOT.0, 1)) {
        return Ok(None);
    }
    Ok(Some((fixture.open().await?, model)))
}

/// The slots of group `A` that are reported as damaged.
fn lost(opened: &Opened) -> Outcome<Vec<Slot>> {
    Ok(opened.group(A)?.damaged.clone())
}

pub(super) async fn a_damaged_slot_is_reported_and_never_read(fixture: &mut Fixture<'_>) -> Outcome {
    let Some((mut opened, model)) = damaged(fixture).await? else {
        return Ok(());
    };
    // The damage must still be reported after another restart.
    for _ in 0..2 {
        let group = opened.group(A)?.clone();
        let slots = lost(&opened)?;
        ensure!(
            slots.contains(&DAMAGED_SLOT),
            "slot {DAMAGED_SLOT} is not among the damaged slots {slots:?}"
        );
        let reported = |finding: &Finding| matches!(finding, Finding::Damaged { group, .. } if *group == A);
        let findings = &opened.recovered.findings;
        ensure!(findings.iter().any(reported), "no damage among the findings: {findings:?}");
        let all = opened.storage.read(A, Slot(1)..Slot::MAX, usize::MAX).await.map(|entries| entries.len());
        ensure!(matches!(all, Err(StorageError::Corrupt(_))), "a read across a damaged slot returns {all:?}");
        for (slot, accepted) in &model.groups[&A].slots {
            let read = opened.storage.read(A, *slot..slot.next(), usize::MAX).await;
            if slots.contains(slot) {
                ensure!(
                    matches!(read, Err(StorageError::Corrupt(_))),
                    "the damaged slot {slot} reads {read:?}"
                );
                ensure!(!group.index.contains_key(slot), "the damaged slot {slot} is in the index");
            } else {
                let expected = vec![(*slot, accepted.clone())];
                ensure!(read? == expected, "slot {slot} is intact, but a read returns a different entry");
            }
        }
        drop(opened);
        opened = fixture.open().await?;
    }
    Ok(())
}

pub(super) async fn a_damaged_slot_that_is_written_again_is_whole(fixture: &mut Fixture<'_>) -> Outcome {
    let Some((mut opened, mut model)) = damaged(fixture).await? else {
        return Ok(());
    };
    let ops: Vec<WriteOp> = lost(&opened)?.iter().map(|slot| large(slot.0, 2)).collect();
    ensure!(!ops.is_empty(), "nothing is reported as damaged");
    model.apply(&ops);
    opened.write(ops).await?;
    opened.reads_like(&model).await?;
    is_repaired(fixture, opened, &model).await
}

pub(super) async fn a_damaged_slot_that_is_trimmed_is_forgotten(fixture: &mut Fixture<'_>) -> Outcome {
    let Some((mut opened, mut model)) = damaged(fixture).await? else {
        return Ok(());
    };
    let last = lost(&opened)?.last().copied().unwrap_or_default();
    ensure!(last >= DAMAGED_SLOT, "slot {DAMAGED_SLOT} is not reported as damaged");
    let ops = vec![trim(A, last.0)];
    model.apply(&ops);
    opened.write(ops).await?;
    opened.reads_like(&model).await?;
    is_repaired(fixture, opened, &model).await
}

/// Checks the store after a crash and after a close.
async fn is_repaired(fixture: &mut Fixture<'_>, opened: Opened, model: &Model) -> Outcome {
    drop(opened);
    let mut opened = fixture.open().await?;
    opened.is_like(model).await.map_err(|failure| failure.when("after a crash"))?;
    opened.storage.close().await?;
    drop(opened);
    let mut opened = fixture.open().await?;
    opened.is_like(model).await.map_err(|failure| failure.when("after a close"))
}
