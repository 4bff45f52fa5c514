//! Every kind of batch that the contract allows, as a script for power failures.

use core::sync::atomic::Ordering::Relaxed;
use std::{
    boxed::Box,
    format,
    path::Path,
    string::{String, ToString as _},
    vec,
    vec::Vec,
};

use super::{
    super::{Model, OWNER, Opened, Outcome, support::*},
    power::Script,
    process::block_on,
};
use crate::{
    storage::{CLOCK_ERROR_MS, Finding, Owner, Storage, StorageError, WriteBatch},
    types::{GroupId, WriteOp},
};

const MANY_GROUPS: &str = "a batch for 64 groups";

enum Step {
    Recover,
    Synced(Vec<WriteOp>),
    Unsynced(Vec<WriteOp>),
    Reclaim,
    Close,
}

fn steps() -> Vec<(&'static str, Step)> {
    use Step::{Close, Reclaim, Recover, Synced, Unsynced};

    let mut random = fastrand::Rng::with_seed(0);
    let mut sized = |group, slot, bytes| {
        accept_entry(group, slot, 2, commands((0..bytes).map(|_| random.u8(b'a'..=b'z')).collect::<Vec<_>>()))
    };
    // The large ones come last, because each later check has to copy them.
    vec![
        ("the first `recover`", Recover),
        ("a batch with one entry", Synced(vec![accept(A, 1, 1)])),
        ("a batch with only a promise", Synced(vec![hard_state(A, 2, 0)])),
        ("a batch with only a commit index", Synced(vec![hard_state(A, 2, 1)])),
        ("the first promise of a group", Synced(vec![hard_state(B, 2, 0)])),
        ("an unsynced batch", Unsynced(accept_run(A, 2..=9))),
        ("a second unsynced batch", Unsynced(vec![accept(B, 1, 2), hard_state(A, 2, 5)])),
        ("an empty synced batch", Synced(vec![])),
        ("an unsynced batch", Unsynced(vec![accept(B, 2, 2)])),
        ("a synced batch for another group", Synced(vec![accept(C, 7, 1)])),
        ("a batch that overwrites", Synced(vec![accept(A, 8, 2), accept(A, 6, 2)])),
        ("a batch with only a trim", Synced(vec![trim(A, 4)])),
        ("a batch with only a removal", Synced(vec![remove(C)])),
        (
            "a batch that replaces a group",
            Synced(vec![remove(B), hard_state(B, 1, 0), trim(A, 5), accept(B, 3, 1)]),
        ),
        (MANY_GROUPS, Synced((10..74).map(|group| accept(GroupId(group), 1, 1)).collect())),
        ("an unsynced batch", Unsynced(vec![hard_state(A, 3, 9)])),
        ("`close`", Close),
        ("a later `recover`", Recover),
        (
            "a batch with a large entry",
            Synced(vec![accept(A, 10, 3), sized(B, 4, 1_100_000), hard_state(A, 4, 9)]),
        ),
        ("an unsynced trim", Unsynced(vec![trim(B, 4)])),
        ("`reclaim`", Reclaim),
        (
            "a large batch of 1,200 entries",
            Synced((0..1_200).map(|at| sized([A, B][at % 2], 11 + at as u64 / 2, 1_800)).collect()),
        ),
    ]
}

pub(super) struct Batches<F> {
    open: F,
    steps: Vec<(&'static str, Step)>,
}

impl<S: Storage, F: Fn(&Path, Owner) -> Result<S, StorageError>> Batches<F> {
    pub(super) fn new(open: F) -> Self {
        Self { open, steps: steps() }
    }

    async fn recover(&self, directory: &Path) -> Outcome<Opened> {
        Opened::recover(Box::new((self.open)(directory, OWNER)?)).await
    }

    async fn run(&self, directory: &Path, done: &mut dyn FnMut(&str)) -> Outcome {
        let mut opened = self.recover(directory).await?;
        for (index, (_, step)) in self.steps.iter().enumerate() {
            match step {
                Step::Recover if index == 0 => {}
                Step::Recover => {
                    drop(opened);
                    CLOCK_ERROR_MS.store(1 << 32, Relaxed);
                    opened = self.recover(directory).await?;
                }
                Step::Synced(ops) | Step::Unsynced(ops) => {
                    opened
                        .storage
                        .write(WriteBatch { sync: matches!(step, Step::Synced(_)), ops: ops.clone() })
                        .await?;
                }
                Step::Reclaim => opened.reclaim().await?,
                Step::Close => opened.storage.close().await?,
            }
            done(&format!("{} {}", opened.recovered.identity.storage, opened.recovered.incarnation.0));
        }
        Ok(())
    }

    /// The states that may be left when `done` steps have returned, oldest first.
    fn allowed(&self, done: usize) -> Vec<Model> {
        let mut model = Model::default();
        let mut allowed = Vec::new();
        for (index, (_, step)) in self.steps.iter().enumerate().take(done + 1) {
            if let Step::Synced(ops) | Step::Unsynced(ops) = step {
                model.apply(ops);
            }
            if index < done && matches!(step, Step::Synced(_) | Step::Close) {
                allowed.clear();
            }
            allowed.push(model.clone());
        }
        allowed
    }

    async fn check(&self, directory: &Path, notes: &[&str]) -> Outcome {
        let mut opened = self
            .recover(directory)
            .await
            .map_err(|failure| failure.when("the store cannot be opened again"))?;
        if let Some((storage, incarnation)) = notes.last().and_then(|note| note.split_once(' ')) {
            ensure!(
                opened.recovered.identity.storage.to_string() == storage,
                "the storage id was not durable"
            );
            ensure!(
                Some(opened.recovered.incarnation.0) > incarnation.parse().ok(),
                "the new incarnation was not durable"
            );
        }
        let allowed = self.allowed(notes.len());
        let held = allowed.iter().find(|model| model.difference(&opened.recovered).is_none());
        opened.recovered.findings.retain(|finding| !matches!(finding, Finding::TornTail { .. }));
        // The first step is always among them.
        let checked = opened.is_like(held.unwrap_or(&allowed[0])).await;
        checked.map_err(|failure| {
            failure.when("a synced batch is lost, or a batch is incomplete or out of order")
        })?;
        Ok(opened.storage.close().await?)
    }
}

impl<S: Storage, F: Fn(&Path, Owner) -> Result<S, StorageError>> Script for Batches<F> {
    fn steps(&self) -> Vec<&'static str> {
        self.steps.iter().map(|(name, _)| *name).collect()
    }

    fn write(&self, directory: &Path, done: &mut dyn FnMut(&str)) -> Result<(), String> {
        block_on(self.run(directory, done)).map_err(|failure| failure.0)
    }

    fn verify(&self, directory: &Path, notes: &[&str]) -> Result<(), String> {
        block_on(self.check(directory, notes)).map_err(|failure| failure.0)
    }

    /// Leaves space for maintenance.
    fn max_syncs(&self, step: usize) -> usize {
        if self.steps[step].0 == MANY_GROUPS { 32 } else { usize::MAX }
    }
}
