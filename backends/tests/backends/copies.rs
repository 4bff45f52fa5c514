//! A copy of a store that was being written to gives back its intact entries, whatever the order of its files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use paxos::{GroupId, Slot, Storage};
use paxos_backends::{
    Backend,
    internal::{WalOptions, open_remains, open_wal},
};
use paxos_testkit::search;

use crate::support::{DURABLE, OWNER, accept, block_on, hard_state, open, recover, write};

const GROUPS: u32 = 2;

fn payload(slot: u64, bytes: usize) -> Bytes {
    slot.to_le_bytes().repeat(bytes / 8).into()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| !["inodes", "reserve", "headroom"].iter().any(|it| path.ends_with(it)));
    let mut found: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// Writes `before` slots in each group, and `between` more after each file that it copies. Returns the last slot
/// up to which the copy has every entry of every group, and whether it was incomplete.
async fn copy_and_read(backend: Backend, seed: u64, bytes: usize, before: u64, between: u64) -> (u64, bool) {
    let [live, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut storage, _) = recover(backend, live.path()).await.unwrap();
    let mut last = 0;
    let mut append = async |count| {
        for slot in last + 1..=last + count {
            let mut ops = vec![hard_state(slot as u32 % GROUPS, 2, slot)];
            // A new leader has overwritten each entry.
            for group in 0..GROUPS {
                ops.extend([
                    accept(group, slot, 1, Bytes::new()),
                    accept(group, slot, 2, payload(slot, bytes)),
                ]);
            }
            write(&mut *storage, ops).await.unwrap();
        }
        last += count;
    };
    append(before).await;
    let mut listed = files(live.path());
    fastrand::Rng::with_seed(seed).shuffle(&mut listed);
    for file in listed {
        let target = copy.path().join(file.strip_prefix(live.path()).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        // Like `tar`, this continues if a file has vanished.
        let _ = fs::copy(file, target);
        append(between).await;
    }

    let remains = open_remains(backend, copy.path(), OWNER).await.unwrap();
    let is_incomplete = remains.is_some();
    let mut storage = remains.unwrap_or_else(|| open(backend, copy.path()).unwrap());
    storage.recover().await.unwrap();
    let mut intact = u64::MAX;
    for group in (0..GROUPS).map(GroupId) {
        let entries = storage.read(group, Slot(1)..Slot(last + 1), usize::MAX).await.unwrap();
        for (slot, accepted) in &entries {
            assert!(accepted.entry.payload == payload(slot.0, bytes), "{backend}, seed {seed}, slot {slot}");
        }
        intact = intact
            .min(entries.iter().zip(1..).take_while(|((slot, _), next)| slot.0 == *next).count() as u64);
    }
    (intact, is_incomplete)
}

#[test]
fn a_copy_during_writes_has_every_earlier_entry() {
    for backend in DURABLE {
        let copies: Vec<_> =
            search::seeds(0..8).map(|seed| block_on(copy_and_read(backend, seed, 64, 5, 1))).collect();
        assert!(copies.iter().all(|(intact, _)| *intact >= 5), "{backend}: {copies:?}");
        assert!(copies.iter().any(|(_, is_incomplete)| *is_incomplete), "{backend}: {copies:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_during_which_the_engine_replaces_its_files_has_the_entries_that_were_in_finished_ones() {
    // LevelDB writes a table after 32 slots of this size, and SQLite a checkpoint after 16.
    for backend in [Backend::LevelDb, Backend::Sqlite] {
        for seed in search::seeds(0..6) {
            let (intact, _) = block_on(copy_and_read(backend, seed, 128 << 10, 40, 20));
            assert!(intact >= 30, "{backend}, seed {seed}: {intact}");
        }
    }
}

#[test]
fn a_copy_of_a_wal_that_lacks_a_segment_has_the_entries_on_both_sides() {
    let directory = tempfile::tempdir().unwrap();
    block_on(async {
        let options = WalOptions::default().segment_bytes(64 << 10);
        let mut storage = open_wal(directory.path(), OWNER, options).unwrap();
        storage.recover().await.unwrap();
        for slot in 1..=9 {
            write(&mut storage, vec![accept(0, slot, 1, payload(slot, 16 << 10))]).await.unwrap();
        }
        drop(storage);
        fs::remove_file(directory.path().join("wal/segment-0000000000000002")).unwrap();
        let mut remains = open_remains(Backend::Wal, directory.path(), OWNER).await.unwrap().unwrap();
        let index = remains.recover().await.unwrap().groups.remove(&GroupId(0)).unwrap().index;
        assert!(index.len() < 9 && index.contains_key(&Slot(1)) && index.contains_key(&Slot(9)), "{index:?}");
    });
}

#[test]
fn a_copy_of_an_idle_store_is_complete() {
    for backend in DURABLE {
        assert_eq!(block_on(copy_and_read(backend, 0, 64, 5, 0)), (5, false), "{backend}");
    }
}
