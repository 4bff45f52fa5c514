//! Stores free what they have trimmed, including what earlier releases left behind.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use paxos::{
    GroupId, Node, Slot, WriteOp,
    node::Config,
    testing::storage::{Endurance, Model, directory_bytes},
};
use paxos_backends::{
    Backend,
    internal::{WalOptions, open_wal},
};
use paxos_testkit::search;
use paxos_transports::Network;
use rusty_leveldb::{DB, LdbIterator, Options};
use sqlx::{Connection, SqliteConnection};

use crate::{
    small_disk::SmallDisk,
    support::{DURABLE, OWNER, accept, block_on, hard_state, open, recover, write},
};

#[test]
#[ignore = "slow"]
fn no_backend_keeps_growing() {
    for backend in DURABLE {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let open = |owner| -> Result<Box<dyn paxos::Storage>, _> {
            match backend {
                Backend::Wal => {
                    Ok(Box::new(open_wal(path, owner, WalOptions::default().segment_bytes(4 << 20))?))
                }
                _ => paxos_backends::open(backend, path, owner),
            }
        };
        let peak = block_on(Endurance::default().run(open, || directory_bytes(path)));
        assert!(peak.as_ref().is_ok_and(|peak| *peak < 128 << 20), "{backend}: {peak:?}");
    }
}

#[test]
#[ignore = "slow"]
fn the_endurance_check_fails_if_consumption_follows_the_writes() {
    let disk = paxos_backends::MemoryDisk::default();
    let mut leaked = (0..).step_by(64 << 10);
    let open = |owner| paxos_backends::Memory::open(&disk, owner);
    let failure = block_on(Endurance::default().run(open, || leaked.next().unwrap())).unwrap_err();
    assert!(failure.to_string().contains("keeps growing"), "{failure}");
}

#[tokio::test]
#[ignore = "needs tools"]
async fn small_commits_do_not_grow_the_wal_of_sqlite() {
    let Some(disk) = SmallDisk::mount(256) else { return };
    let (mut storage, _) = recover(Backend::Sqlite, &disk.store()).await.unwrap();
    for slot in 1..=3_000 {
        write(&mut *storage, vec![accept(0, slot, 1, "x".into())]).await.unwrap();
        assert!(disk.store().join("sqlite.db-wal").metadata().unwrap().len() < 5 << 20);
    }
}

#[tokio::test]
#[ignore = "needs tools"]
async fn scarce_space_is_reclaimed_in_steps_without_further_writes() {
    for backend in [Backend::LevelDb, Backend::Sqlite] {
        let Some(disk) = SmallDisk::mount(64) else { return };
        std::fs::write(disk.path().join("other"), vec![1; 28 << 20]).unwrap();
        let (mut storage, _) = recover(backend, &disk.store()).await.unwrap();
        for slot in 1..=4_000 {
            write(&mut *storage, vec![accept(0, slot, 1, vec![1; 4_000].into())]).await.unwrap();
        }
        let before = directory_bytes(&disk.store());
        write(&mut *storage, vec![WriteOp::Trim { group: GroupId(0), upto: Slot(3_990) }]).await.unwrap();
        assert!(storage.reclaim().await.unwrap(), "{backend}: one write has done all the work");
        while storage.reclaim().await.unwrap() {}
        assert!(directory_bytes(&disk.store()) < before - (14 << 20), "{backend}");
    }
}

/// Leaves a WAL with 40 MiB of trimmed entries, behind one entry of an idle group.
async fn pin_trimmed_segments(store: &Path) -> Model {
    let (mut storage, _) = recover(Backend::Wal, store).await.unwrap();
    let mut model = Model::default();
    let entries = (1..=160).map(|slot| accept(0, slot, 1, vec![1; 256 << 10].into()));
    let trim = WriteOp::Trim { group: GroupId(0), upto: Slot(160) };
    for op in [accept(1, 1, 1, "idle".into())].into_iter().chain(entries).chain([trim]) {
        model.apply(std::slice::from_ref(&op));
        write(&mut *storage, vec![op]).await.unwrap();
    }
    assert!(directory_bytes(store) > 40 << 20);
    model
}

#[tokio::test]
#[ignore = "needs tools"]
async fn an_idle_wal_shrinks_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount(80) else { return };
    let model = pin_trimmed_segments(&disk.store()).await;
    let (mut storage, _) = recover(Backend::Wal, &disk.store()).await.unwrap();
    disk.fill();
    while storage.reclaim().await.unwrap() {
        disk.fill();
    }
    assert!(directory_bytes(&disk.store()) < 16 << 20);
    drop(storage);
    let (mut storage, recovered) = recover(Backend::Wal, &disk.store()).await.unwrap();
    assert_eq!((model.difference(&recovered), recovered.findings), (None, Vec::new()));
    write(&mut *storage, vec![accept(1, 2, 1, "more".into())]).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_shrinks_its_wal_without_any_write() {
    let directory = tempfile::tempdir().unwrap();
    pin_trimmed_segments(directory.path()).await;
    let storage = open(Backend::Wal, directory.path()).unwrap();
    let node = Node::spawn(Config::default(), storage, Network::new().transport(OWNER.node)).await.unwrap();
    let mut attempts = 0..3_000;
    while directory_bytes(directory.path()) > 16 << 20 {
        assert!(attempts.next().is_some(), "the log never shrinks");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    node.shutdown().await.unwrap();
}

/// Random appends, overwrites, trims and removals, after checking that the store holds `model`.
async fn churn(backend: Backend, directory: &Path, model: &mut Model, seed: u64) {
    let (mut storage, recovered) = recover(backend, directory).await.unwrap();
    assert_eq!((model.difference(&recovered), recovered.findings), (None, Vec::new()), "seed {seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..600 {
        // The higher groups are nearly idle.
        let group = GroupId(random.u32(..).leading_zeros());
        let known = model.recovered().remove(&group).unwrap_or_default();
        let last = known.index.keys().next_back().unwrap_or(&known.trimmed).0;
        let payload = Bytes::from(vec![random.u8(..); random.usize(..20_000)]);
        let ops = match random.u8(..100) {
            0 => vec![WriteOp::RemoveGroup { group }],
            1..5 => vec![WriteOp::Trim { group, upto: Slot(last.saturating_sub(5)) }],
            5..15 => vec![accept(group.0, random.u64(1..=last + 1), 2, payload)],
            _ => vec![accept(group.0, last + 1, 1, payload), hard_state(group.0, 2, last)],
        };
        model.apply(&ops);
        write(&mut *storage, ops).await.unwrap();
    }
    for group in model.recovered().into_keys() {
        let read = storage.read(group, Slot(1)..Slot::MAX, usize::MAX).await.unwrap();
        assert!(read == model.read(group, Slot(1)..Slot::MAX, usize::MAX), "seed {seed}, group {group}");
    }
    storage.close().await.unwrap();
}

/// Opens the database as releases up to 0.2.2 did, and returns it with its number of slots.
fn plain_leveldb(store: &Path) -> (DB, usize) {
    let options = Options {
        reuse_logs: false,
        reuse_manifest: false,
        write_buffer_size: 256 << 10,
        max_file_size: 256 << 10,
        ..Options::default()
    };
    let mut db = DB::open(store.join("leveldb"), options).unwrap();
    let mut records = db.new_iter().unwrap();
    let slots = std::iter::from_fn(|| records.next()).filter(|(key, _)| key[4] == b'a').count();
    (db, slots)
}

#[tokio::test]
#[ignore = "needs tools"]
async fn leveldb_can_read_and_compact_the_store_between_any_two_starts() {
    // A small disk gets small tables.
    let Some(disk) = SmallDisk::mount(24) else { return };
    let mut model = Model::default();
    for seed in search::seeds(0..30) {
        churn(Backend::LevelDb, &disk.store(), &mut model, seed).await;
        if seed % 3 == 0 {
            let slots: usize = model.recovered().values().map(|group| group.index.len()).sum();
            assert_eq!(plain_leveldb(&disk.store()).1, slots);
        }
    }
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_bloated_leveldb_shrinks_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount(96) else { return };
    let mut model = Model::default();
    churn(Backend::LevelDb, &disk.store(), &mut model, 1).await;
    std::fs::remove_file(disk.store().join("headroom")).unwrap();
    let (mut db, _) = plain_leveldb(&disk.store());
    for slot in 1..=2_500_u64 {
        let key = [&b"\0\0\0\x63a"[..], &slot.to_be_bytes()].concat();
        db.put(&key, &[1; 16_000]).and_then(|()| db.delete(&key)).unwrap();
    }
    drop(db);
    let size = || directory_bytes(&disk.store().join("leveldb"));
    assert!(size() > 38 << 20);
    disk.fill();
    drop(recover(Backend::LevelDb, &disk.store()).await.unwrap());
    assert!(size() < 16 << 20, "{}", size());
    churn(Backend::LevelDb, &disk.store(), &mut model, 2).await;
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_sqlite_table_without_row_ids_works_and_is_converted_when_there_is_space() {
    let Some(disk) = SmallDisk::mount(64) else { return };
    let mut model = Model::default();
    let file = disk.store().join("sqlite.db");
    let lacks_row_ids_after = async |statements: &'static str| {
        let mut connection = SqliteConnection::connect(file.to_str().unwrap()).await.unwrap();
        sqlx::raw_sql(statements).execute(&mut connection).await.unwrap();
        let query = sqlx::query_scalar::<_, bool>("SELECT wr FROM pragma_table_list('records')");
        (query.fetch_one(&mut connection).await.unwrap(), connection.close().await.unwrap()).0
    };
    churn(Backend::Sqlite, &disk.store(), &mut model, 1).await;
    let downgrade = "CREATE TABLE old (grp INTEGER NOT NULL, slot INTEGER NOT NULL, record BLOB NOT NULL, \
                     PRIMARY KEY (grp, slot)) WITHOUT ROWID; INSERT INTO old SELECT * FROM records; \
                     DROP TABLE records; ALTER TABLE old RENAME TO records";
    assert!(lacks_row_ids_after(downgrade).await);
    disk.fill();
    churn(Backend::Sqlite, &disk.store(), &mut model, 2).await;
    disk.free();
    assert!(lacks_row_ids_after("").await);
    churn(Backend::Sqlite, &disk.store(), &mut model, 3).await;
    assert!(!lacks_row_ids_after("").await);
}
