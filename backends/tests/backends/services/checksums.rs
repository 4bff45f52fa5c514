//! Damage to a SQLite replica's files never changes an answer, and nothing else is taken for damage.

use std::{fs, io, os::unix::fs::FileExt, path::Path};

use paxos::{Slot, StateMachine, internal::service::MachineExt as _};
use paxos_backends::sql::{
    self, Options,
    sqlx::{Connection, SqliteConnection},
};
use paxos_testkit::search;
use tempfile::TempDir;

use super::sql::{Replica, Step, TABLE, command, insert, rows, run, sqlite};
use crate::{small_disk::SmallDisk, support::block_on};

const CHECKSUMS: &str = "db-tmp/checksums";
const PENDING: &str = "db-tmp/pending";
const FILL: &str = "INSERT INTO t VALUES (0, printf('%20000s', 'needle'))";
const NEEDLE: &str = "SELECT substr(v, -6) FROM t WHERE k = 0";

/// The needle is at the end of a chain of overflow pages.
fn filled() -> Replica {
    let mut replica = Replica::new(TABLE);
    replica.call([run(FILL)]).unwrap();
    replica
}

/// What a killed process leaves behind.
fn copy_files(replica: &Replica) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("db-tmp")).unwrap();
    for name in [CHECKSUMS, PENDING, "db", "db-wal"] {
        fs::copy(replica.path(name), copy.path().join(name)).unwrap();
    }
    copy
}

fn after_kill(replica: &Replica, change: impl FnOnce(&Path)) -> io::Result<Replica> {
    let directory = copy_files(replica);
    change(directory.path());
    open(directory)
}

fn open(directory: TempDir) -> io::Result<Replica> {
    let (machine, database) = sql::open(directory.path().join("db"), Options::default())?;
    Ok(Replica { machine, database, directory })
}

fn flip(path: &Path, bit: usize) {
    let byte = fs::read(path).unwrap()[bit / 8] ^ 1 << (bit % 8);
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[byte], bit as u64 / 8).unwrap();
}

fn flip_needle(path: &Path) {
    flip(path, 8 * fs::read(path).unwrap().windows(6).position(|it| it == b"needle").unwrap());
}

#[track_caller]
fn assert_damaged(replica: &mut Replica) {
    replica.try_ask(NEEDLE).unwrap_err();
    assert!(replica.database.damage().unwrap().contains("does not match its checksum"));
    let halt = replica.try_apply(&[command([Step::Try(NEEDLE.into())])]).unwrap_err().text().to_owned();
    assert!(halt.contains("/db: ") && halt.contains("does not match its checksum"), "{halt}");
    let backup = block_on(replica.database.backup(replica.path("backup")));
    assert_eq!(backup.unwrap_err().kind(), io::ErrorKind::InvalidData);
    block_on(replica.database.vacuum()).unwrap_err();
    block_on(replica.database.verify()).unwrap_err();
}

#[track_caller]
fn assert_intact(replica: &Replica) {
    block_on(replica.database.verify()).unwrap();
    assert_eq!((replica.ask(NEEDLE).as_str(), replica.database.damage()), ("needle", None));
}

#[test]
fn a_changed_value_is_found_however_the_database_came_to_be() {
    let mut restored = Replica::new(TABLE);
    restored.machine.restore(Slot(2), &mut &*filled().snapshot()).unwrap();
    let imported =
        Replica::import(&format!("PRAGMA page_size = 512; {TABLE}; INSERT INTO t VALUES (0, 'needle')"));
    let upgraded = filled().reopen(|path| fs::remove_dir_all(path.with_file_name("db-tmp")).unwrap());
    let vacuumed = filled();
    block_on(vacuumed.database.vacuum()).unwrap();
    for replica in [filled().reopen(|_| {}), restored, imported.reopen(|_| {}), upgraded, vacuumed] {
        assert_damaged(&mut after_kill(&replica, |it| flip_needle(&it.join("db"))).unwrap());
        let mut replica = replica.reopen(flip_needle);
        assert_damaged(&mut replica);
    }
}

#[test]
fn no_flipped_bit_changes_the_state_or_an_answer() {
    let mut replica = Replica::new(TABLE);
    replica.call([insert(1), insert(2)]).unwrap();
    let replica = replica.reopen(|_| {});
    let all = "SELECT k || v FROM t; SELECT v FROM t WHERE k = 2";
    let bytes = fs::read(replica.path("db")).unwrap();
    let mut bits: Vec<_> = (0..8 * bytes.len()).filter(|bit| bytes[bit / 8] != 0).collect();
    fastrand::Rng::with_seed(search::seed(0)).shuffle(&mut bits);
    bits.truncate(search::length(100) as usize);
    // The row of `paxos_state` ends the second page.
    for bit in bits.into_iter().chain((8 * (8192 - 20)..8 * 8192).step_by(3)) {
        let Ok(damaged) = after_kill(&replica, |it| flip(&it.join("db"), bit)) else { continue };
        let state = (damaged.machine.machine().applied(), damaged.digest());
        assert_eq!(state, (Slot(2), replica.digest()), "bit {bit}");
        assert!(damaged.try_ask(all).is_err(), "bit {bit}");
    }
}

#[test]
fn a_column_type_that_is_not_utf8_is_refused() {
    let replica = filled().reopen(|_| {});
    let at = fs::read(replica.path("db")).unwrap().windows(8).position(|it| it == b"format I").unwrap() + 7;
    let error = after_kill(&replica, |it| flip(&it.join("db"), 8 * at + 7)).err().unwrap();
    assert!(error.to_string().contains("its schema is damaged"), "{error}");
}

#[test]
fn damage_under_a_running_replica_is_found_in_both_files() {
    for (replica, file) in [(filled(), "db-wal"), (filled().reopen(|_| {}), "db")] {
        flip_needle(&replica.path(file));
        replica.try_ask(NEEDLE).unwrap_err();
        assert!(replica.database.damage().is_some());
    }
}

#[test]
fn a_database_that_is_put_back_works_with_the_commits_made_meanwhile() {
    let replica = filled().reopen(|_| {});
    let intact = fs::read(replica.path("db")).unwrap();
    let mut replica = replica.reopen(flip_needle);
    replica.call([insert(1)]).unwrap();
    assert_damaged(&mut replica);
    let replica = replica.reopen(|path| fs::write(path, intact).unwrap());
    assert_intact(&replica);
    assert_eq!(replica.ask("SELECT k FROM t"), "0 1");
}

#[test]
fn inspecting_a_damaged_database_does_not_make_it_pass() {
    let mut replica = filled().reopen(flip_needle);
    replica.call([insert(1)]).unwrap();
    assert_damaged(&mut replica);
    assert_damaged(&mut replica.reopen(|path| assert_eq!(sqlite(path, "PRAGMA integrity_check"), "ok")));
}

#[test]
fn every_rejected_page_stays_rejected_until_the_operator_deletes_the_checksums() {
    let mut replica = filled();
    replica.call([run(&FILL.replace("(0,", "(1,"))]).unwrap();
    let mut replica = replica.reopen(|path| (0..2).for_each(|_| flip_needle(path)));
    replica.call([insert(2)]).unwrap();
    let needles = |replica: &Replica| ["0", "1"].map(|key| replica.try_ask(&NEEDLE.replace('0', key)).ok());
    assert_eq!(needles(&replica), [None, None]);
    let replica = replica.reopen(|path| assert_eq!(sqlite(path, "PRAGMA integrity_check"), "ok"));
    assert_eq!(needles(&replica), [None, None]);
    assert_eq!(needles(&replica.reopen_unnoticed(|_| {})).map(Option::unwrap), ["oeedle"; 2]);
}

#[test]
fn verification_finds_damage_in_a_free_page() {
    let mut replica = filled();
    replica.call([run("DELETE FROM t")]).unwrap();
    block_on(replica.database.verify()).unwrap();
    let replica = replica.reopen(flip_needle);
    assert_eq!((replica.ask("PRAGMA integrity_check").as_str(), replica.database.damage()), ("ok", None));
    assert_eq!(block_on(replica.database.verify()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert!(replica.database.damage().unwrap().contains("does not match its checksum"));
}

#[test]
fn a_database_whose_schema_seems_empty_is_refused_unchanged() {
    let replica = filled();
    let path = replica.path("db");
    drop(replica.machine);
    let mut bytes = fs::read(&path).unwrap();
    // The number of cells in the first page.
    bytes[104] = 0;
    fs::write(&path, &bytes).unwrap();
    let error = sql::open::<super::sql::Shell>(&path, Options::default()).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    assert!(fs::read(&path).unwrap() == bytes);
}

/// The files after a kill in the checkpoint of `sql`, when that has written the first `pages` of the database.
/// `meanwhile` was committed during the checkpoint.
fn killed_in_checkpoint(sql: &str, pages: usize, meanwhile: Option<&str>) -> TempDir {
    let mut replica = filled().reopen(|_| {});
    replica.call([run(sql)]).unwrap();
    let twin = after_kill(&replica, |_| {}).unwrap().reopen(|_| {});
    meanwhile.inspect(|sql| _ = replica.call([run(sql)]).unwrap());
    let killed = copy_files(&replica);
    let overwrite = |name, bytes: &[u8]| {
        let file = fs::File::options().write(true).open(killed.path().join(name)).unwrap();
        file.write_all_at(bytes, 0).unwrap();
    };
    let mut copied = fs::read(twin.path("db")).unwrap();
    copied.truncate(4096 * pages);
    overwrite("db", &copied);
    fs::copy(twin.path(PENDING), killed.path().join(PENDING)).unwrap();
    let mut header = fs::read(replica.path(CHECKSUMS)).unwrap()[..48].to_vec();
    // `Checkpoint::Writing`
    header[24] = 2;
    header.extend(xxhash_rust::xxh64::xxh64(&header, 1).to_le_bytes());
    overwrite(CHECKSUMS, &header);
    killed
}

const RENAME: &str = "UPDATE t SET v = replace(v, 'needle', 'thread')";
const GROW: &str = "INSERT INTO t VALUES (1, zeroblob(20000))";

#[test]
fn a_checkpoint_that_another_program_has_completed_is_accepted() {
    let revert = "UPDATE t SET v = replace(v, 'thread', 'needle')";
    for (meanwhile, expected) in [(None, "thread"), (Some(revert), "needle"), (Some(GROW), "thread")] {
        let killed = killed_in_checkpoint(RENAME, 2, meanwhile);
        assert_eq!(sqlite(&killed.path().join("db"), "PRAGMA integrity_check"), "ok");
        assert!(!killed.path().join("db-wal").exists());
        let replica = open(killed).unwrap();
        block_on(replica.database.verify()).unwrap();
        assert_eq!(replica.ask(NEEDLE), expected);
    }
}

#[test]
fn without_its_wal_a_checkpoint_is_accepted_only_if_it_has_written_all_pages() {
    let without = |lost: &[&str], sql, pages| {
        let killed = killed_in_checkpoint(sql, pages, None);
        lost.iter().for_each(|name| fs::remove_file(killed.path().join(name)).unwrap());
        open(killed).map(|replica| replica.ask(NEEDLE)).map_err(|error| error.to_string())
    };
    assert_eq!(without(&["db-wal"], RENAME, 99).unwrap(), "thread");
    assert!(without(&["db-wal"], RENAME, 2).unwrap_err().contains("its -wal file is missing"));
    assert!(without(&["db-wal"], GROW, 12).unwrap_err().contains("malformed"));
    assert_eq!(without(&["db-wal", PENDING], RENAME, 99).unwrap(), "thread");
    assert!(without(&["db-wal", PENDING], "DELETE FROM t", 2).unwrap_err().contains("is damaged"));
}

#[test]
#[ignore = "needs tools"]
fn a_full_disk_leaves_the_checksums_right_whichever_file_cannot_grow() {
    // With pages of 512 bytes, the index of the WAL must grow after 2 MB.
    for (bytes, failure) in [(1_500_000, "disk is full"), (2_500_000, "4874")] {
        let Some(disk) = SmallDisk::mount(16) else { return };
        let path = disk.path().join("db");
        sqlite(&path, &format!("PRAGMA page_size = 512; {TABLE}; {FILL}; {GROW}; DELETE FROM t WHERE k = 1"));
        let mut options = Options::default();
        options.max_wal_bytes = 1 << 20;
        let mut replica = Replica::new(TABLE);
        (replica.machine, replica.database) = sql::import(&path, options).unwrap();
        let wal = fs::File::options().write(true).open(disk.path().join("db-wal")).unwrap();
        wal.write_all_at(&vec![0; 3 << 20], wal.metadata().unwrap().len()).unwrap();
        disk.fill();
        let write = |key| command([run(&format!("REPLACE INTO t VALUES ({key}, zeroblob({bytes}))"))]);
        let error = replica.try_apply(&[write(1)]).unwrap_err().text().to_owned();
        assert!(error.contains(failure), "{error}");
        disk.free();
        // Because there are free pages, this makes the checksums follow the WAL.
        assert_intact(&replica);
        replica.try_apply(&[write(2)]).unwrap();
        disk.fill();
        // The reset of the WAL must store the checksums first.
        replica.try_apply(&[command([insert(3)])]).unwrap_err();
        disk.free();
        replica.call([insert(3)]).unwrap();
        assert_intact(&replica);
        drop(replica.machine);
        (replica.machine, replica.database) = sql::open(&path, Options::default()).unwrap();
        assert_intact(&replica);
        assert_eq!(replica.ask("SELECT k FROM t WHERE k > 1"), "2 3");
    }
}

#[test]
fn an_older_copy_of_the_database_is_not_damage() {
    let mut replica = filled().reopen(|_| {});
    let older = fs::read(replica.path("db")).unwrap();
    replica.call([insert(1)]).unwrap();
    assert_intact(&replica.reopen(|path| fs::write(path, older).unwrap()));
}

#[test]
fn a_lost_write_of_the_state_is_not_taken_for_an_older_copy() {
    let mut replica = filled().reopen(|_| {});
    let older = fs::read(replica.path("db")).unwrap();
    replica.call([insert(1)]).unwrap();
    let opened = after_kill(&replica.reopen(|_| {}), |it| {
        let file = fs::File::options().write(true).open(it.join("db")).unwrap();
        file.write_all_at(&older[4096..8192], 4096).unwrap();
    });
    assert!(opened.err().unwrap().to_string().contains("page 2 in the database does not match"));
}

#[test]
fn damaged_checksums_are_not_blamed_on_the_database() {
    let replica = filled().reopen(|_| {});
    let bytes = fs::read(replica.path(CHECKSUMS)).unwrap();
    for at in (0..bytes.len()).step_by(5) {
        assert_intact(&after_kill(&replica, |it| flip(&it.join(CHECKSUMS), 8 * at)).unwrap());
        assert_intact(
            &after_kill(&replica, |it| fs::write(it.join(CHECKSUMS), &bytes[..at]).unwrap()).unwrap(),
        );
    }
}

#[test]
fn a_wal_that_lacks_commits_that_a_checkpoint_has_begun_to_copy_is_refused() {
    let mut replica = filled().reopen(|_| {});
    replica.call([insert(1)]).unwrap();
    let mut reader = block_on(SqliteConnection::connect(replica.path("db").to_str().unwrap())).unwrap();
    block_on(rows(&mut reader, "BEGIN; SELECT count(*) FROM t".into())).unwrap();
    replica.call([run("INSERT INTO t VALUES (2, zeroblob(3000000))")]).unwrap();
    // Waits for the checkpoint, which the reader keeps from finishing.
    let replica = replica.reopen(|_| {});
    assert_intact(&after_kill(&replica, |_| {}).unwrap());
    let accidents: [fn(&Path); 3] =
        [|it| fs::remove_file(it).unwrap(), |it| flip(it, 100), |it| flip(it, 1 << 20)];
    for accident in accidents {
        let error = after_kill(&replica, |it| accident(&it.join("db-wal"))).err().unwrap();
        assert!(error.to_string().contains("its -wal file is missing, damaged or outdated"), "{error}");
    }
}

#[test]
fn a_commit_that_sqlite_ignores_after_a_crash_is_ignored() {
    let mut replica = filled();
    let mut reader = block_on(SqliteConnection::connect(replica.path("db").to_str().unwrap())).unwrap();
    block_on(rows(&mut reader, NEEDLE.into())).unwrap();
    let index = replica.path("db-shm");
    let before = fs::read(replica.path("db-shm")).unwrap();
    replica.call([insert(1)]).unwrap();
    let index = fs::File::options().write(true).open(index).unwrap();
    let mut replica = replica.reopen(|_| index.write_all_at(&before, 0).unwrap());
    replica.call([insert(2)]).unwrap();
    block_on(reader.close()).unwrap();
    let replica = replica.reopen(|_| {});
    assert_intact(&replica);
    assert_eq!(replica.ask("SELECT k FROM t"), "0 2");
}

#[test]
fn rewriting_a_torn_frame_does_not_revive_the_commits_after_it() {
    let mut replica = filled();
    replica.call([insert(1)]).unwrap();
    let mut replica = after_kill(&replica, |it| flip_needle(&it.join("db-wal"))).unwrap();
    replica.call([run(FILL)]).unwrap();
    replica.call([insert(2)]).unwrap();
    assert_intact(&replica);
}

#[test]
fn another_program_may_write_to_an_empty_wal_and_empty_it_again() {
    let replica = filled().reopen(|_| {});
    let modified = || replica.path("db-wal").metadata().unwrap().modified().unwrap();
    let before = modified();
    // File times advance in ticks.
    while modified() == before {
        sqlite(&replica.path("db"), "ANALYZE; PRAGMA wal_checkpoint(TRUNCATE)");
    }
    assert_intact(&replica);
}

#[test]
#[ignore = "slow"]
fn no_sequence_of_writes_restarts_and_other_programs_is_taken_for_damage() {
    for seed in search::seeds(0..4) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut replica = filled();
        for _ in 0..60 {
            let key = random.u8(1..9);
            let bytes = random.u32(..30_000);
            let write = run(&format!("REPLACE INTO t VALUES ({key}, printf('%{bytes}s', {bytes}))"));
            let mode = random.choice(["PASSIVE", "RESTART", "TRUNCATE"]).unwrap();
            match random.u8(..12) {
                0 => block_on(replica.database.vacuum()).unwrap(),
                1 => {
                    // Uncommitted pages spill into the WAL.
                    let mut options = Options::default();
                    options.cache_bytes = 8 << 10;
                    replica = replica.reopen_with(options, |_| {});
                }
                2 => replica = after_kill(&replica, |_| {}).unwrap(),
                3 => replica = after_kill(&replica, |it| drop(sqlite(&it.join("db"), NEEDLE))).unwrap(),
                4 | 5 => drop(sqlite(&replica.path("db"), &format!("PRAGMA wal_checkpoint({mode})"))),
                6 => drop(sqlite(&replica.path("db"), &format!("PRAGMA user_version = {bytes}"))),
                7 => drop(replica.call([write, Step::Reject]).unwrap_err()),
                _ => drop(replica.call([write]).unwrap()),
            }
            assert_intact(&replica);
        }
        replica.snapshot();
    }
}
