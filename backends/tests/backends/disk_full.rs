//! A full disk loses no data and is not fatal, and writes resume once space is freed. Also tests file
//! permissions.

use std::{fs, io, path::Path};

use bytes::Bytes;
use paxos::{
    FileSnapshots, GroupId, Slot, SnapshotSource, Storage, WriteOp,
    snapshot::{SnapshotError, SnapshotHeader, SnapshotStore as _},
    storage::{StorageError, WriteBatch},
    testing::storage::Model,
};
use paxos_backends::Backend;

use crate::{
    small_disk::SmallDisk,
    support::{DURABLE, accept, block_on, hard_state, recover, write},
};

fn ops(number: u64) -> Vec<WriteOp> {
    let payload = Bytes::from(vec![number as u8; 20_000]);
    vec![accept(0, number, 1, payload), hard_state(0, 1, number)]
}

fn trim(upto: u64) -> Vec<WriteOp> {
    vec![WriteOp::Trim { group: GroupId(0), upto: Slot(upto) }]
}

async fn holds(storage: &mut dyn Storage, model: &Model) {
    let all = Slot(1)..Slot::MAX;
    let read = storage.read(GroupId(0), all.clone(), usize::MAX).await.expect("reads still work");
    assert!(read == model.read(GroupId(0), all, usize::MAX), "the entries differ from the model");
}

/// Writes until the disk is full. Returns the rejected batch and its number.
async fn write_until_full(storage: &mut dyn Storage, model: &mut Model, from: u64) -> (u64, WriteBatch) {
    for number in from..from + 5_000 {
        let ops = ops(number);
        match write(storage, ops.clone()).await {
            Ok(()) => model.apply(&ops),
            Err(StorageError::NoRoom { batch, .. }) => {
                assert_eq!(batch, WriteBatch { sync: true, ops }, "the error returns the rejected batch");
                return (number, batch);
            }
            Err(error) => panic!("batch {number}: {error:?}"),
        }
    }
    panic!("the disk never fills up");
}

#[test]
#[ignore = "needs tools"]
fn a_full_disk_is_not_fatal_and_loses_nothing() {
    for backend in DURABLE {
        let Some(disk) = SmallDisk::mount(24) else { return };
        block_on(async {
            let mut model = Model::default();
            let (mut storage, _) = recover(backend, &disk.store()).await.expect("the store opens");
            for number in 1..=10 {
                write(&mut *storage, ops(number)).await.expect("there is free space");
                model.apply(&ops(number));
            }
            let mut next = 11;
            for _ in 0..3 {
                disk.fill();
                let (number, batch) = write_until_full(&mut *storage, &mut model, next).await;
                holds(&mut *storage, &model).await;
                let again = storage.write(batch).await.expect_err("the disk is still full");
                let StorageError::NoRoom { batch, .. } = again else { panic!("{backend}: {again:?}") };
                disk.free();
                model.apply(&batch.ops);
                storage.write(batch).await.expect("space has been freed");
                write(&mut *storage, trim(number - 5)).await.expect("there is free space");
                model.apply(&trim(number - 5));
                holds(&mut *storage, &model).await;
                next = number + 1;
            }
            drop(storage);
            let (mut storage, recovered) = recover(backend, &disk.store()).await.expect("the store opens");
            assert_eq!(model.difference(&recovered), None, "{backend}");
            holds(&mut *storage, &model).await;
        });
    }
}

#[tokio::test]
#[ignore = "needs tools"]
async fn small_commits_continue_when_another_program_fills_the_disk() {
    for backend in DURABLE {
        let Some(disk) = SmallDisk::mount(120) else { return };
        let (mut storage, _) = recover(backend, &disk.store()).await.expect("the store opens");
        for slot in 1..=2_200 {
            if slot == 2_000 {
                disk.fill();
                write(&mut *storage, trim(1_900)).await.unwrap_or_else(|error| panic!("{backend}: {error}"));
            }
            let written = write(&mut *storage, vec![accept(0, slot, 1, vec![1; 1_000].into())]).await;
            written.unwrap_or_else(|error| panic!("{backend}, slot {slot}: {error}"));
        }
    }
}

#[test]
#[ignore = "needs tools"]
fn a_store_can_fill_the_disk_and_still_reopen() {
    for backend in DURABLE {
        let Some(disk) = SmallDisk::mount(24) else { return };
        block_on(async {
            let mut model = Model::default();
            let (mut storage, _) = recover(backend, &disk.store()).await.expect("the store opens");
            // Nothing is trimmed.
            let mut written = 0;
            loop {
                let ops = vec![accept(0, written / 20_000 + 1, 1, Bytes::from(vec![7; 20_000]))];
                match write(&mut *storage, ops.clone()).await {
                    Ok(()) => model.apply(&ops),
                    Err(StorageError::NoRoom { .. }) => break,
                    Err(error) => panic!("{backend}: {error:?}"),
                }
                written += 20_000;
            }
            assert!(written > 16 << 20, "{backend}: full with {written} bytes on 24 MiB");
            disk.fill();
            for incarnation in 0..3 {
                drop(storage);
                let opened = recover(backend, &disk.store()).await;
                let (opened, recovered) =
                    opened.unwrap_or_else(|error| panic!("{backend}, {incarnation}: {error}"));
                assert_eq!(model.difference(&recovered), None, "{backend}");
                storage = opened;
                holds(&mut *storage, &model).await;
            }
        });
    }
}

/// A snapshot source with the given size in MiB.
struct State(usize);

impl SnapshotSource for State {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        (0..self.0).try_for_each(|_| to.write_all(&vec![3; 1 << 20]))
    }
}

fn save(snapshots: &FileSnapshots, upto: u64, mebibytes: usize) -> Result<(), SnapshotError> {
    let header = SnapshotHeader { group: GroupId(1), upto: Slot(upto), ..SnapshotHeader::default() };
    snapshots.save(&header, Box::new(State(mebibytes)))
}

#[test]
#[ignore = "needs tools"]
fn snapshots_leave_space_for_the_log_and_the_oldest_is_deleted_first() {
    let Some(disk) = SmallDisk::mount(32) else { return };
    let directory = disk.path().join("snapshots");
    let snapshots = FileSnapshots::open(&directory).expect("a directory").keep(3);
    let held = || {
        let files = fs::read_dir(directory.join("group-1")).expect("the group's directory");
        let names = files.map(|file| file.expect("a file").file_name().into_string().expect("a name"));
        let mut names: Vec<u64> =
            names.filter_map(|name| name.strip_suffix(".snapshot")?.parse().ok()).collect();
        names.sort_unstable();
        names
    };
    let newest = || snapshots.newest(GroupId(1)).expect("intact files").newest.map(|header| header.upto.0);
    save(&snapshots, 1, 8).expect("there is free space");
    save(&snapshots, 2, 8).expect("there is free space");
    assert_eq!(held(), [1, 2]);
    // The disk fits only two snapshots, so saving the third and the fourth must delete older ones.
    save(&snapshots, 3, 8).expect("an older snapshot is deleted");
    assert_eq!(held().last(), Some(&3));
    save(&snapshots, 4, 8).expect("an older snapshot is deleted");
    assert_eq!(newest(), Some(4));
    let refused = save(&snapshots, 5, 28).expect_err("the snapshot is larger than the disk allows");
    assert!(matches!(refused, SnapshotError::Full { .. }), "{refused:?}");
    assert_eq!((held(), newest()), (vec![4], Some(4)), "the newest snapshot is kept");
    disk.fill();
    let refused = save(&snapshots, 6, 1).expect_err("another file has filled the disk");
    assert!(matches!(refused, SnapshotError::Full { .. }), "{refused:?}");
    disk.free();
    save(&snapshots, 7, 20).expect("space has been freed");
    let left = paxos::internal::directory::disk_space(&directory).expect("a disk").free;
    assert!(left >= 2 << 20, "only {left} bytes are left for the log");
    assert_eq!(newest(), Some(7));
    assert_private(&directory, Backend::Wal);
}

#[cfg(unix)]
fn assert_private(path: &Path, backend: Backend) {
    use std::os::unix::fs::PermissionsExt as _;
    let found = fs::metadata(path).expect("a file or directory");
    let expected = if found.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(found.permissions().mode() & 0o777, expected, "{backend}: {}", path.display());
    if found.is_dir() {
        for entry in fs::read_dir(path).expect("a directory") {
            assert_private(&entry.expect("an entry").path(), backend);
        }
    }
}

#[cfg(unix)]
#[test]
fn other_users_cannot_read_the_stored_files() {
    use std::os::unix::fs::PermissionsExt as _;

    fn open_to_all(path: &Path) {
        let is_directory = path.is_dir();
        let mode = if is_directory { 0o755 } else { 0o644 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("this user owns the files");
        if is_directory {
            for entry in fs::read_dir(path).expect("a directory") {
                open_to_all(&entry.expect("an entry").path());
            }
        }
    }

    for backend in DURABLE {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let store = directory.path().join("store");
        block_on(async {
            for _ in 0..2 {
                let (mut storage, _) = recover(backend, &store).await.expect("the store opens");
                for number in 1..=100 {
                    write(&mut *storage, ops(number)).await.expect("there is free space");
                }
                assert_private(&store, backend);
                drop(storage);
                // Restore the permissions that earlier versions used.
                open_to_all(&store);
            }
            let (_storage, _) = recover(backend, &store).await.expect("the store opens");
            assert_private(&store, backend);
        });
    }
}
