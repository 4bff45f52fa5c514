//! The checks that need the store's files: power failures and damage.

use std::{
    boxed::Box,
    format,
    io::Read as _,
    path::Path,
    string::{String, ToString as _},
    vec::Vec,
};

use super::{
    failure::{Failure, Outcome},
    fixture::{A, B, State, gives, header, save, state, store_all, whole},
};
use crate::{
    snapshot::{MemorySnapshots, Metadata, SnapshotError, SnapshotStore},
    testing::storage::{
        crashes::{Script, run_as_test, run_script},
        flip_in_files,
    },
    types::Slot,
};

const BYTES: usize = 100_000;

/// The slots of group `A`'s newest snapshot, of its checkpoint and of its skips, and of `B`'s snapshot. 0 is none.
type Contents = [u64; 4];

/// Each step changes one of the [`Contents`].
const STEPS: [(&str, usize, u64); 10] = [
    ("a group's first `save`", 0, 1),
    ("a `save`", 0, 2),
    ("a `save` that deletes an older snapshot", 0, 3),
    ("a transfer with `store_chunk`", 0, RECEIVED),
    ("the first `save_checkpoint`", 1, 5),
    ("a second `save_checkpoint`", 1, 6),
    ("the first durable `write_metadata`", 2, 7),
    ("a second durable `write_metadata`", 2, 8),
    ("a `save` for another group", 3, 9),
    ("`remove_group`", 3, 0),
];
const RECEIVED: u64 = 4;

struct Saves<F>(F);

fn change(store: &dyn SnapshotStore, part: usize, upto: u64) -> Outcome {
    match (part, upto, store.checkpoints(), store.metadata()) {
        (0, RECEIVED, ..) => {
            let peer = MemorySnapshots::new();
            save(&peer, A, upto, BYTES)?;
            store_all(store, upto, &whole(&peer, A, upto)?, 40_000)?;
        }
        (0, ..) => save(store, A, upto, BYTES)?,
        (1, _, Some(store), _) => {
            store.save_checkpoint(&header(A, upto), Box::new(State(state(A, upto, BYTES))))?;
        }
        (2, _, _, Some(store)) => store.write_metadata(A, Metadata::Skips, &[upto as u8; 9_000])?,
        (3, 0, ..) => store.remove_group(B)?,
        (3, ..) => save(store, B, upto, BYTES)?,
        _ => {}
    }
    Ok(())
}

fn verify(store: &dyn SnapshotStore, done: usize) -> Outcome {
    let after = |steps| {
        let mut contents = Contents::default();
        STEPS.iter().take(steps).for_each(|(_, part, upto)| contents[*part] = *upto);
        contents
    };
    let mut found = after(done);
    for (part, group) in [(0, A), (3, B)] {
        found[part] = store.newest(group)?.newest.map_or(0, |header| header.upto.0);
        if found[part] > 0 {
            gives(store, group, found[part], BYTES)?;
        }
    }
    if let Some(store) = store.checkpoints() {
        found[1] = store.open_checkpoint(A)?.map_or(0, |(header, _)| header.upto.0);
    }
    if let Some(store) = store.metadata() {
        let record = store.read_metadata(A, Metadata::Skips)?;
        let upto = record.iter().flatten().next().copied().unwrap_or_default();
        ensure!(
            record.is_none_or(|record| record.starts_with(&[upto; 9_000])),
            "a durable record is incomplete"
        );
        found[2] = upto.into();
    }
    ensure!(
        found == after(done) || found == after(done + 1),
        "the snapshot, the checkpoint, the record and the other group's snapshot are at {found:?} instead of {:?}",
        after(done)
    );
    Ok(())
}

impl<S: SnapshotStore, F: Fn(&Path) -> Result<S, SnapshotError>> Script for Saves<F> {
    fn steps(&self) -> Vec<&'static str> {
        STEPS.map(|(name, ..)| name).into()
    }

    fn write(&self, directory: &Path, done: &mut dyn FnMut(&str)) -> Result<(), String> {
        let store = self.0(directory).map_err(|error| error.to_string())?;
        STEPS
            .iter()
            .try_for_each(|(_, part, upto)| change(&store, *part, *upto).map(|()| done("")))
            .map_err(|it| it.0)
    }

    fn verify(&self, directory: &Path, notes: &[&str]) -> Result<(), String> {
        verify(&self.0(directory).map_err(|error| error.to_string())?, notes.len())
            .map_err(|failure| failure.0)
    }
}

fn damage_is_reported<S: SnapshotStore>(open: impl Fn(&Path) -> Result<S, SnapshotError>) -> Outcome {
    let directory = tempfile::tempdir()?;
    let store = open(directory.path())?;
    // The states of adjacent slots have the same words in another order.
    for (part, upto) in [(0, 1), (0, 1 << 20), (1, 1 << 20)] {
        change(&store, part, upto)?;
    }
    drop(store);
    if !flip_in_files(directory.path(), &state(A, 1 << 20, BYTES)[90_000..90_016])? {
        std::println!("not checked: the store's files do not contain the state as it is");
        return Ok(());
    }
    // A store in one file may refuse all of it.
    let Ok(store) = open(directory.path()) else { return Ok(()) };
    let is_read =
        store.open(A, Slot(1 << 20)).is_ok_and(|mut reader| reader.read_to_end(&mut Vec::new()).is_ok());
    ensure!(!is_read, "the reader of a damaged snapshot reports no error");
    let found = store.newest(A)?;
    ensure!(
        found.newest == Some(header(A, 1)) && found.damaged.len() == 1,
        "after damage, `newest` returns {found:?}"
    );
    ensure!(store.newest(A)?.damaged.is_empty(), "a damaged snapshot is reported again");
    let is_refused = store
        .checkpoints()
        .is_none_or(|it| matches!(it.open_checkpoint(A), Err(SnapshotError::Damaged { .. })));
    ensure!(is_refused, "a damaged checkpoint is not reported as `Damaged`");
    Ok(())
}

/// Checks a store in a directory under power failures, like [those of a log](crate::testing::storage::crashes), and with
/// damaged files. Call it at the start of a `#[test]`, which it runs a second time. `test` is that test's path, as the test
/// runner prints it.
///
/// # Panics
///
/// If the check fails.
pub fn check_durable<S: SnapshotStore>(test: &str, open: impl Fn(&Path) -> Result<S, SnapshotError>) {
    run_as_test(test, |arguments| run_script(arguments, || Saves(&open)));
    damage_is_reported(open).unwrap_or_else(|failure| panic!("{failure}"));
}
