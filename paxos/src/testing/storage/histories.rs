//! Compares the store with the model over random histories.

use std::{vec, vec::Vec};

use fastrand::Rng;

use super::{Failure, Fixture, Model, Outcome, support::*};
use crate::storage::Finding;
use crate::testing::search;
use crate::types::{GroupId, Slot, WriteOp};

/// The default number of histories.
const HISTORIES: u64 = 12;
const BATCHES: usize = 40;

pub(super) async fn random_histories_match_the_model(fixture: &mut Fixture<'_>) -> Outcome {
    let first = search::first_seed();
    let histories = search::length(HISTORIES);
    for seed in first..first.saturating_add(histories) {
        fixture.place = (fixture.new_place)();
        history(fixture, seed)
            .await
            .map_err(|failure| failure.when(std::format_args!("PAXOS_SEED={seed}")))?;
    }
    Ok(())
}

/// Runs random batches, reads and restarts. A restart without a close may keep any prefix of the unsynced
/// batches; the model continues from the prefix that was kept.
async fn history(fixture: &mut Fixture<'_>, seed: u64) -> Outcome {
    let mut random = Rng::with_seed(seed);
    let mut opened = fixture.open().await?;
    // The states permitted after a crash. The last one is the current state.
    let mut allowed = vec![Model::default()];
    for batch in 0..BATCHES {
        let mut model = allowed.last().cloned().unwrap_or_default();
        let ops = random_ops(&mut random, &model);
        model.apply(&ops);
        if random.u8(..3) == 0 {
            opened.write_unsynced(ops).await?;
            allowed.push(model);
        } else {
            opened.write(ops).await?;
            allowed = vec![model];
        }
        random_read(&mut random, with_current_model(&mut opened, &allowed)).await?;
        if random.u8(..6) == 0 {
            if random.bool() {
                opened.storage.close().await?;
                allowed.drain(..allowed.len() - 1);
            }
            drop(opened);
            opened = fixture.open().await?;
            let held = allowed.iter().find(|model| model.difference(&opened.recovered).is_none());
            let Some(held) = held.cloned() else {
                let newest = allowed.last().and_then(|model| model.difference(&opened.recovered));
                let newest = newest.unwrap_or_default();
                return Err(Failure(newest).when(std::format_args!("reopened after batch {batch}")));
            };
            if allowed.len() > 1 {
                // The store may report the unsynced batches that it has discarded.
                opened.recovered.findings.retain(|finding| !matches!(finding, Finding::TornTail { .. }));
            }
            opened.is_like(&held).await?;
            allowed = vec![held];
        }
    }
    Ok(())
}

fn with_current_model<'a>(
    opened: &'a mut super::Opened,
    allowed: &'a [Model],
) -> (&'a mut super::Opened, &'a Model) {
    (opened, allowed.last().expect("`allowed` always ends with the current state"))
}

async fn random_read(random: &mut Rng, (opened, model): (&mut super::Opened, &Model)) -> Outcome {
    let group = GroupId(random.u32(..4));
    let range = Slot(random.u64(..40))..Slot(random.u64(..40));
    let max_bytes = random.usize(..2_000);
    let read = opened.storage.read(group, range.clone(), max_bytes).await?;
    let expected = model.read(group, range.clone(), max_bytes);
    ensure!(read == expected, "group {group}, slots {range:?} within {max_bytes} bytes: wrong result");
    Ok(())
}

fn random_ops(random: &mut Rng, model: &Model) -> Vec<WriteOp> {
    let mut model = model.clone();
    let count = random.usize(..8);
    let mut ops = Vec::with_capacity(count);
    for _ in 0..count {
        let group = GroupId(random.u32(..4));
        let op = match random.u8(..20) {
            0..=3 => hard_state(group, model.promised(group).round + random.u64(..3), random.u64(..40)),
            4..=5 => trim(group, random.u64(..40)),
            6 => remove(group),
            _ => {
                let payload = std::vec![random.u8(..); random.usize(..400)];
                accept_entry(group, random.u64(1..40), random.u64(1..100), commands(payload))
            }
        };
        // Update the model after every operation, so that no promise in the batch is lower than an earlier
        // one.
        model.apply(core::slice::from_ref(&op));
        ops.push(op);
    }
    ops
}
