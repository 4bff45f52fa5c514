//! Checks that an implementation keeps the contract of [`BlobStore`]. Call one of these functions from a
//! test; it panics at the first violation.
//!
//! ```
//! kvstore_blobs::conformance::check(&kvstore_blobs::MemoryBlobs::new());
//! ```

use std::{fs, io, path::Path, sync::Arc, thread};

use crate::{BlobId, BlobStore, ids};

/// Checks an empty store: reads, deletes, listing, isolation of groups, and concurrent use.
pub fn check(store: &dyn BlobStore) {
    an_empty_store_has_nothing(store);
    blobs_of_any_size_are_read_back(store);
    a_delete_removes_only_its_blobs(store);
    ids_are_listed_in_order_and_by_group(store);
    threads_work_concurrently(store);
    a_large_batch_is_complete_for_every_thread(store);
}

/// Runs [`check`], and then checks that synced changes survive both a restart and a killed process.
///
/// `open` opens or creates a store in the directory that it is given, which is below `scratch`. A kill is
/// simulated by copying the files of an open store, so only `check_power_failures`, of the feature `testing`, notices a missing `fsync`.
///
/// Nothing checks the cost of `list`, what `reclaim` frees, or that a failed read is an error. A node verifies each blob itself.
pub fn check_durable(scratch: &Path, mut open: impl FnMut(&Path) -> io::Result<Arc<dyn BlobStore>>) {
    check(&*open(&scratch.join("basics")).expect("a new store opens"));

    let original = scratch.join("original");
    let killed = scratch.join("killed");
    let store = open(&original).expect("a new store opens");
    assert!(open(&original).is_err(), "a store that is open cannot be opened again");
    let [kept, deleted, unsynced] = [1, 2, 3].map(|number| BlobId::new(0, number));
    put(&*store, &[kept, deleted], 5000);
    store.sync().expect("sync succeeds");
    store.delete(&[deleted]).expect("delete succeeds");
    store.sync().expect("sync succeeds");
    put(&*store, &[unsynced], 50_000);
    copy(&original, &killed).expect("the store's files can be copied");
    drop(store);

    for directory in [original, killed] {
        let store = open(&directory).expect("an existing store opens");
        expect(&*store, kept, Some(5000));
        expect(&*store, deleted, None);
        let survived = list(&*store, 0) != [kept];
        expect(&*store, unsynced, survived.then_some(50_000));
    }
}

fn an_empty_store_has_nothing(store: &dyn BlobStore) {
    expect(store, BlobId::new(0, 0), None);
    assert_eq!(list(store, 0), [], "a new store lists no ids");
    store.put(&[]).expect("an empty put succeeds");
    store.delete(&[]).expect("an empty delete succeeds");
    store.sync().expect("an empty sync succeeds");
}

fn blobs_of_any_size_are_read_back(store: &dyn BlobStore) {
    let blobs = [0, 1, 127, 128, 4095, 4096, 4097, 1 << 20].map(|len| (BlobId::new(1, len as u64), len));
    for (id, len) in blobs {
        put(store, &[id], len);
        expect(store, id, Some(len));
    }
    store.sync().expect("sync succeeds");
    for (id, len) in blobs {
        expect(store, id, Some(len));
    }
    assert!(store.disk_usage().expect("disk_usage succeeds") >= 1 << 20, "disk_usage counts synced blobs");
}

fn a_delete_removes_only_its_blobs(store: &dyn BlobStore) {
    let [deleted, kept, other_group] = [BlobId::new(2, 1), BlobId::new(2, 2), BlobId::new(3, 1)];
    put(store, &[deleted, kept, other_group], 300);
    store.delete(&[deleted, deleted, BlobId::new(2, 9)]).expect("delete ignores unknown ids");
    store.reclaim().expect("reclaim succeeds");
    expect(store, deleted, None);
    expect(store, kept, Some(300));
    expect(store, other_group, Some(300));
    assert_eq!(list(store, 2), [kept], "deleted blobs are not listed");
}

fn ids_are_listed_in_order_and_by_group(store: &dyn BlobStore) {
    let numbers = [0, 1, 255, 256, 1 << 32, u64::MAX];
    let groups = [255, 256, u32::MAX].map(|group| numbers.map(|number| BlobId::new(group, number)));
    for mut group in groups {
        group.reverse();
        put(store, &group, 10);
    }
    for group in groups {
        assert_eq!(list(store, group[0].group), group, "a group lists its own ids in ascending order");
        let page =
            |number, limit| store.list(BlobId::new(group[0].group, number), limit).expect("list succeeds");
        assert_eq!(page(1, 2), group[1..3], "list starts at `from` and stops at `limit`");
        assert_eq!(page(2, 9), group[2..], "list starts at the next id if `from` is unknown");
    }
}

fn a_large_batch_is_complete_for_every_thread(store: &dyn BlobStore) {
    let all: Vec<_> = (0..1_200).map(|number| BlobId::new(4, number)).collect();
    thread::scope(|scope| _ = scope.spawn(|| put(store, &all, 2_000)));
    assert!(list(store, 4) == all, "a large put is complete, and other threads see it at once");
    put(store, &all[..1], 2_000);
    store.delete(&all[1..]).expect("delete succeeds");
    assert!(list(store, 4) == all[..1], "a large delete is complete");
}

fn threads_work_concurrently(store: &dyn BlobStore) {
    let work = |group| {
        let id = |number| BlobId::new(group, number);
        for number in (0..40).step_by(2) {
            put(store, &[id(number), id(number + 1)], 2000);
            store.delete(&[id(number + 1)]).expect("delete succeeds");
            if number % 16 == 0 {
                store.sync().expect("sync succeeds");
            }
            expect(store, id(number), Some(2000));
        }
        assert!(
            list(store, group).into_iter().eq((0..40).step_by(2).map(id)),
            "no concurrent change is lost"
        );
    };
    thread::scope(|scope| {
        for group in 10..14 {
            scope.spawn(move || work(group));
        }
    });
}

/// Incompressible bytes that depend on `id`.
pub(crate) fn contents(id: BlobId, len: usize) -> Vec<u8> {
    let mut state = id.number ^ u64::from(id.group).rotate_left(40);
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..len).map(next).collect()
}

fn put(store: &dyn BlobStore, ids: &[BlobId], len: usize) {
    let blobs: Vec<_> = ids.iter().map(|&id| (id, contents(id, len))).collect();
    let batch: Vec<_> = blobs.iter().map(|(id, blob)| (*id, &blob[..])).collect();
    store.put(&batch).expect("put succeeds");
}

/// Asserts that `id` holds the `len` bytes that [`put`] stored, or is absent.
fn expect(store: &dyn BlobStore, id: BlobId, len: Option<usize>) {
    let blob = store.get(id).expect("get succeeds");
    assert_eq!(blob.as_ref().map(bytes::Bytes::len), len, "the length of {id}");
    assert!(blob.is_none_or(|blob| blob == contents(id, blob.len())), "{id} holds the wrong bytes");
}

fn list(store: &dyn BlobStore, group: u32) -> Vec<BlobId> {
    ids(store, group).collect::<io::Result<_>>().expect("list succeeds")
}

pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}

/// Checks a store under power failures, like [a log](paxos::testing::storage::crashes). Call it at the start of a `#[test]`,
/// which it runs a second time. `test` is that test's path, as the test runner prints it.
#[cfg(any(test, feature = "testing"))]
pub fn check_power_failures(test: &str, open: impl Fn(&Path) -> io::Result<Arc<dyn BlobStore>>) {
    use std::{array, sync::LazyLock};

    use paxos::internal::testing::{Script, run_as_test, run_script};

    const BLOBS: usize = 4;
    /// More than an LSM tree is likely to keep in its memtable.
    const FLUSHED_BYTES: usize = 9 << 20;
    /// The lengths of the blobs after each step, which ends with `sync` and `reclaim`.
    const STEPS: [(&str, [Option<usize>; BLOBS]); 7] = [
        ("the store's creation", [None; BLOBS]),
        ("a synced put", [Some(100), None, None, None]),
        ("a second synced put", [Some(100), Some(50_000), None, None]),
        ("a synced delete", [None, Some(50_000), None, None]),
        ("a large synced put", [None, Some(50_000), Some(1_100_000), None]),
        ("a put that flushes a memtable", [None, Some(50_000), Some(1_100_000), Some(FLUSHED_BYTES)]),
        ("a delete whose space is reclaimed", [None, Some(50_000), Some(1_100_000), None]),
    ];

    /// The longest contents of each blob. They are compared after each simulated failure.
    static CONTENTS: LazyLock<[Vec<u8>; BLOBS]> = LazyLock::new(|| {
        array::from_fn(|number| {
            let len = STEPS.iter().filter_map(|(_, lengths)| lengths[number]).max();
            contents(BlobId::new(0, number as u64), len.unwrap_or_default())
        })
    });

    struct Changes<F>(F);

    impl<F: Fn(&Path) -> io::Result<Arc<dyn BlobStore>>> Script for Changes<F> {
        fn steps(&self) -> Vec<&'static str> {
            STEPS.map(|(name, _)| name).into()
        }

        fn write(&self, directory: &Path, done: &mut dyn FnMut(&str)) -> Result<(), String> {
            let store = self.0(directory).expect("a new store opens");
            let mut held = [None; BLOBS];
            for (_, wanted) in STEPS {
                for number in (0..BLOBS).filter(|number| held[*number] != wanted[*number]) {
                    let id = [BlobId::new(0, number as u64)];
                    match wanted[number] {
                        Some(len) => put(&*store, &id, len),
                        None => store.delete(&id).expect("delete succeeds"),
                    }
                }
                store.sync().expect("sync succeeds");
                store.reclaim().expect("reclaim succeeds");
                held = wanted;
                done("");
            }
            Ok(())
        }

        fn verify(&self, directory: &Path, notes: &[&str]) -> Result<(), String> {
            let store = match self.0(directory) {
                // A node replaces such a store, which has held nothing yet.
                Err(error) if notes.is_empty() && error.kind() == io::ErrorKind::InvalidData => return Ok(()),
                opened => opened.map_err(|error| format!("the store cannot be opened again: {error}"))?,
            };
            for number in 0..BLOBS {
                let id = BlobId::new(0, number as u64);
                let found = store.get(id).map_err(|error| error.to_string())?;
                let mut allowed = STEPS.iter().skip(notes.len().saturating_sub(1)).take(2);
                if !allowed.any(|(_, lengths)| {
                    found.as_deref() == lengths[number].map(|len| &CONTENTS[number][..len])
                }) {
                    return Err(format!("{id} is lost, incomplete or back again"));
                }
            }
            Ok(())
        }
    }

    run_as_test(test, |arguments| run_script(arguments, || Changes(&open)));
}

#[cfg(test)]
mod tests;
