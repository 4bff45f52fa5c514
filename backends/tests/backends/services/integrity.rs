//! Damaged pages and altered rows in a SQLite replica.

use std::{fs, io, path::Path, time::Duration};

use bytes::Bytes;
use paxos::{Slot, StateMachine, internal::service::MachineExt as _};
use paxos_backends::sql::{self, Fingerprint, Options};

use super::{
    orders::{existing_file, orders, program},
    processes::{Cluster, eventually},
    sql::{Replica, Shell, TABLE, command, insert, run, sqlite},
};
use crate::support::block_on;

const PAGE_BYTES: usize = 4096;

/// The offset of the root page of `name`, in a database that nothing has open. Also checkpoints its WAL.
fn root_page(path: &Path, name: &str) -> usize {
    let page = sqlite(path, &format!("SELECT rootpage FROM sqlite_schema WHERE name = '{name}'"));
    (page.parse::<usize>().unwrap() - 1) * PAGE_BYTES
}

fn zero_page(path: &Path, name: &str) {
    let offset = root_page(path, name);
    let mut bytes = fs::read(path).unwrap();
    bytes[offset..][..PAGE_BYTES].fill(0);
    fs::write(path, bytes).unwrap();
}

/// Changes a key in the index but not in the table, as a lost write would.
fn garble_index(path: &Path) {
    let offset = root_page(path, "sqlite_autoindex_t_1");
    let mut bytes = fs::read(path).unwrap();
    let at = bytes[offset..].windows(6).position(|window| window == b"needle").unwrap();
    bytes[offset + at] = b'N';
    fs::write(path, bytes).unwrap();
}

fn with_one_row() -> Replica {
    let mut replica = Replica::new(TABLE);
    replica.call([run("INSERT INTO t VALUES ('needle', 1)")]).unwrap();
    replica
}

#[test]
fn a_damaged_file_yields_no_snapshot_and_no_backup() {
    for damage in [|path: &Path| zero_page(path, "t"), garble_index] {
        let replica = with_one_row();
        block_on(replica.database.verify()).unwrap();
        let replica = replica.reopen_unnoticed(damage);
        let mut sent = Vec::new();
        let error = replica.machine.machine().snapshot().unwrap().write_to(&mut sent).unwrap_err();
        assert!(error.to_string().contains("damaged") && sent.is_empty(), "{error}");
        assert!(replica.database.damage().is_some());
        let backup = replica.path("backup");
        assert_eq!(
            block_on(replica.database.backup(&backup)).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
        assert!(!backup.exists() && !replica.path("backup-partial").exists());
        assert_eq!(block_on(replica.database.verify()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn rows_that_violate_a_constraint_and_a_stale_full_text_index_are_not_damage() {
    let replica = Replica::import(&format!(
        "{}; CREATE VIRTUAL TABLE old USING fts4(body, content=notes);
         PRAGMA ignore_check_constraints = ON; CREATE TABLE checked (n CHECK (n > 0)); INSERT INTO checked VALUES (0)",
        super::faults::AWKWARD_DATA
    ));
    block_on(replica.database.verify()).unwrap();
    block_on(replica.database.backup(replica.path("backup"))).unwrap();
}

#[test]
fn many_rows_that_violate_a_constraint_do_not_hide_damage() {
    let replica = Replica::import(
        "PRAGMA ignore_check_constraints = ON; CREATE TABLE t (k PRIMARY KEY, v CHECK (v > 0));
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1500) INSERT INTO t SELECT i, 0 FROM n;
         INSERT INTO t VALUES ('needle', 1)",
    );
    block_on(replica.database.backup(replica.path("intact"))).unwrap();
    let replica = replica.reopen_unnoticed(|path| {
        sqlite(path, "PRAGMA wal_checkpoint(TRUNCATE)");
        let mut bytes = fs::read(path).unwrap();
        let at = bytes.windows(6).position(|window| window == b"needle").unwrap();
        bytes[at] = b'N';
        fs::write(path, bytes).unwrap();
    });
    // SQLite evaluates `CHECK` constraints only on a writable connection, such as that of the copy.
    let error = block_on(replica.database.backup(replica.path("damaged"))).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn a_damaged_file_is_not_imported() {
    let directory = tempfile::tempdir().unwrap();
    let [source, path] = ["source", "db"].map(|name| directory.path().join(name));
    sqlite(&source, &format!("{TABLE}; INSERT INTO t VALUES ('needle', 1)"));
    garble_index(&source);
    let error = sql::import_from::<Shell>(&source, &path, Options::default()).unwrap_err();
    assert!(error.to_string().contains("source: the database is damaged") && !path.exists(), "{error}");
    assert_eq!(
        sql::import::<Shell>(&source, Options::default()).unwrap_err().kind(),
        io::ErrorKind::InvalidData
    );
}

#[test]
fn a_damaged_snapshot_is_not_installed() {
    let source = with_one_row();
    let page: usize = source.ask("SELECT rootpage FROM sqlite_schema WHERE name = 't'").parse().unwrap();
    let mut snapshot = Vec::new();
    source.machine.machine().snapshot().unwrap().write_to(&mut snapshot).unwrap();
    snapshot[16 + (page - 1) * PAGE_BYTES..][..PAGE_BYTES].fill(0);
    let directory = tempfile::tempdir().unwrap();
    let mut target = super::sql::open(directory.path());
    let error = target.restore(Slot(2), &mut &*snapshot).unwrap_err();
    assert!(error.text().contains("the peer's snapshot is unusable"), "{error}");
    assert_eq!(target.applied(), Slot::ZERO);
}

#[test]
fn the_scrub_finds_damage_that_no_command_reads_and_a_snapshot_repairs_it() {
    let replica = with_one_row();
    let snapshot = replica.snapshot();
    let mut options = Options::default();
    options.scrub_interval = Some(Duration::from_millis(50));
    let mut replica = replica.reopen_with(options, |path| zero_page(path, "t"));
    eventually(|| replica.database.damage().ok_or("no damage was found".into()));
    assert!(replica.machine.health().is_err());
    replica.machine.restore(Slot(2), &mut &*snapshot).unwrap();
    assert_eq!(replica.machine.health(), Ok(()));
    assert_eq!(replica.database.damage(), None);
}

#[test]
fn fingerprints_ignore_batching_and_layout_and_name_the_table_that_differs() {
    let schema = "CREATE TABLE t (k PRIMARY KEY, v) WITHOUT ROWID; CREATE TABLE notes (body);
        CREATE VIRTUAL TABLE docs USING fts5(body); CREATE VIRTUAL TABLE bare USING fts5(body, content = '', columnsize = 0);
        CREATE VIRTUAL TABLE old USING fts4(body); CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)";
    let fill = |n| {
        command([insert(n), run(&format!(
            "INSERT INTO notes VALUES ({n}.5); INSERT INTO docs VALUES ('word{n}'); INSERT INTO old VALUES ('word{n}');
             INSERT INTO bare (rowid, body) VALUES ({n}, 'word'); INSERT INTO boxes VALUES ({n}, 0, {n})"
        ))])
    };
    let request = Bytes::from_static(b"\xfffingerprint");
    let result = |replica: &Replica| -> Fingerprint { block_on(replica.database.fingerprint()).unwrap() };
    let mut reference = Replica::new(schema);
    reference.try_apply(&[fill(1), fill(2), request.clone(), fill(3)]).unwrap();
    let expected = result(&reference);
    assert_eq!(expected.slot, Slot(4));

    for (change, differing) in [
        ("INSERT INTO docs (docs) VALUES ('optimize')", &[][..]),
        ("INSERT INTO docs VALUES ('foreign')", &["docs"]),
        ("INSERT INTO bare (rowid, body) VALUES (9, 'foreign')", &["bare"]),
        ("DELETE FROM old_segdir", &["old"]),
        ("UPDATE boxes SET high = 9", &["boxes"]),
        ("DROP TRIGGER paxos_update_notes; UPDATE notes SET rowid = rowid + 5", &["notes", "sqlite_schema"]),
    ] {
        let mut replica = Replica::new(schema);
        (1..=2).for_each(|n| _ = replica.batch(&[fill(n)]));
        let mut replica = replica.reopen_unnoticed(|path| _ = sqlite(path, change));
        block_on(replica.database.vacuum()).unwrap();
        replica.try_apply(std::slice::from_ref(&request)).unwrap();
        let found = result(&replica);
        let differs = |name: &&String| found.tables[*name] != expected.tables[*name];
        assert_eq!(found.tables.keys().filter(differs).collect::<Vec<_>>(), differing, "{change}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_is_rebuilt_from_the_intact_peer_and_the_replicas_can_be_compared() {
    let mut cluster = Cluster::bootstrap(program, existing_file);
    assert_eq!(orders(&["order", &cluster.address_list(), "nails", "2"]).as_deref(), Ok("3"));
    cluster.wait_for_equal_digests();
    let console = |cluster: &mut Cluster, id, line| cluster.console(id, line);
    cluster.processes.kill(2);
    zero_page(&cluster.path(2).join("orders.db"), "orders");
    cluster.start("serve", 2);
    cluster.wait_for_equal_digests();

    // Node 2 is the only peer that node 3 can reach at first.
    cluster.processes.kill(3);
    for file in ["orders.db", "orders.db-wal"] {
        fs::remove_file(cluster.path(3).join(file)).unwrap();
    }
    cluster.processes.kill(1);
    cluster.start("serve", 3);
    eventually(|| {
        cluster.log(2).contains("the SQLite file is damaged").then_some(()).ok_or("no alarm".into())
    });
    cluster.start("serve", 1);
    cluster.wait_for_equal_digests();
    cluster.operate("verify", "ok");
    assert_eq!(console(&mut cluster, 3, "verify"), "ok");
    eventually(|| cluster.log(2).contains("replaced by a peer's").then_some(()).ok_or("no repair".into()));
    assert_eq!(console(&mut cluster, 2, "verify"), "ok");
    assert_eq!(console(&mut cluster, 3, "vacuum"), "ok");
    let fingerprint = console(&mut cluster, 1, "compare");
    assert!(fingerprint.contains(" orders="), "{fingerprint}");
    assert_eq!([2, 3].map(|id| console(&mut cluster, id, "fingerprint")), [&*fingerprint; 2]);
}
