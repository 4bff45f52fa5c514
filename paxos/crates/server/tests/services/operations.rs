//! The procedures of `paxos/book/operations/`, on real processes.

use std::{fs, path::Path, process::Command};

use paxos_server::sql::sqlx::{self, ConnectOptions as _, Connection as _, sqlite::SqliteConnectOptions};
use paxos_testkit::has_tool;
use serde_json::Value;

use crate::processes::{Cluster, eventually};

const SHOP: &str =
    "CREATE TABLE stock (item TEXT PRIMARY KEY, count INTEGER); INSERT INTO stock VALUES ('nails', 9)";
const JSON: &str = "Content-Type: application/json";

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn sqlite(file: &Path, script: &'static str) -> Vec<i64> {
    let mut db = SqliteConnectOptions::new().filename(file).create_if_missing(true).connect().await.unwrap();
    let rows = sqlx::query_scalar(script).fetch_all(&mut db).await.unwrap();
    db.close().await.unwrap();
    rows
}

fn order(cluster: &Cluster, node: usize, count: u32) -> String {
    cluster.curl(
        &cluster.listen(node),
        "/stock",
        &["-H", JSON, "-d", &format!(r#"{{"Order":["nails",{count}]}}"#)],
    )
}

#[test]
#[ignore = "slow"]
fn a_sqlite_file_becomes_three_tls_nodes_and_survives_the_loss_of_one_two_and_all() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    cluster.expect("sql check shop.db", 0, "can be imported");
    cluster.bootstrap("--import shop.db");
    assert_eq!([order(&cluster, 2, 1), order(&cluster, 3, 9)], ["8 200", "not enough nails in stock\n 409"]);
    cluster.admin("backup save running.backup");
    if cfg!(target_os = "linux") {
        cluster.expect(&cluster.remote("backup save /dev/full"), 1, "cannot write the backup: No space left");
    }

    cluster.destroy(1);
    cluster.start(4, &format!("--join {} --peer {}", cluster.peer(2), cluster.peer(4)));
    cluster.admin(&format!("member replace 1 4={}", cluster.peer(4)));
    cluster.wait_until_healthy();
    assert_eq!(order(&cluster, 4, 1), "7 200");
    assert!(cluster.admin("sql compare").ends_with("all 3 replicas are equal"));
    assert_eq!(cluster.admin("sql verify").matches("intact").count(), 3);
    assert_eq!(cluster.admin("sql vacuum").matches("compacted").count(), 3);

    (2..=3).for_each(|node| cluster.destroy(node));
    eventually("orders backup save", || cluster.run(&cluster.remote("status")).1.replace('\n', " "));
    cluster.expect("backup save survivor.backup --data-dir 4", 1, "a node is running on it");
    cluster.kill(4);
    cluster.expect("backup save survivor.backup --data-dir 4", 0, "rescued from the files of node 4");
    cluster.bootstrap("--restore survivor.backup");
    assert_eq!(order(&cluster, 3, 1), "6 200");

    cluster.bootstrap("--restore running.backup");
    assert_eq!(cluster.get(2, "/stock/nails"), "8 200");
    cluster.ok("sql extract survivor.backup plain.db");
    assert_eq!(sqlite(&cluster.path("plain.db"), "UPDATE stock SET count = count + 1 RETURNING count"), [8]);
    assert_eq!(sqlite(&cluster.path("shop.db"), "SELECT count FROM stock"), [9]);
}

/// Stops a node, and overwrites an item's name in its file.
fn rename_in_file(cluster: &mut Cluster, node: usize, old: &str, new: &str) {
    cluster.stop(node);
    let file = cluster.path(&format!("{node}/orders.db"));
    let mut bytes = fs::read(&file).unwrap();
    while let Some(at) = bytes.windows(old.len()).position(|window| window == old.as_bytes()) {
        bytes[at..at + new.len()].copy_from_slice(new.as_bytes());
    }
    fs::write(file, bytes).unwrap();
}

#[test]
#[ignore = "slow"]
fn damage_is_repaired_and_an_operator_chooses_among_three_different_databases() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    cluster.bootstrap("--import shop.db");
    rename_in_file(&mut cluster, 3, "nails", "nailz");
    cluster.start(3, "");
    eventually("9 200", || cluster.get(3, "/stock/nails"));
    assert!(cluster.path("3/orders.db-damaged").exists());
    rename_in_file(&mut cluster, 3, "SQLite format", "SQLitf format");
    cluster.start(3, "");
    eventually("9 200", || cluster.get(3, "/stock/nails"));
    assert!(fs::read(cluster.path("3/orders.db-damaged")).unwrap().starts_with(b"SQLitf"));
    eventually("had a damaged state at this node's start", || cluster.run(&cluster.remote("status")).1);

    for (node, name) in [(2, "naila"), (3, "nailb")] {
        rename_in_file(&mut cluster, node, "nails", name);
        fs::remove_file(cluster.path(&format!("{node}/orders.db-tmp/checksums"))).unwrap();
    }
    (2..=3).for_each(|node| cluster.start(node, ""));
    let status = || cluster.run(&cluster.remote("status"));
    eventually("the replicas differ", || status().1.replace('\n', " "));
    assert_ne!(status().0, 0);
    (1..=3).for_each(|node| _ = eventually("member adopt", || cluster.get(node, "/stock/nails")));
    cluster.expect(&cluster.rescue("disputed.backup", 2), 0, "rescued from node 2");
    eventually("node 3: 'nailb', 9", || cluster.run(&cluster.remote("member diff")).1);
    for command in ["member diff", "member adopt 3"] {
        cluster.expect(&cluster.remote(command).replace("--password-file password", ""), 1, "password");
    }
    cluster.admin("member adopt 2");
    (1..=3).for_each(|node| _ = eventually("9 200", || cluster.get(node, "/stock/naila")));
    eventually("exit 0", || format!("exit {}", status().0));

    cluster.stop(1);
    cluster.expect("backup save old.backup --data-dir 1 --replaced", 0, "a repair has replaced");
    cluster.ok("sql extract old.backup old.db");
    assert_eq!(sqlite(&cluster.path("old.db"), "SELECT count FROM stock WHERE item = 'nails'"), [9]);
    cluster.stop(2);
    cluster.expect("backup save none.backup --data-dir 2 --replaced", 1, "no state has been set aside");
}

#[test]
#[ignore = "slow"]
fn an_operator_chooses_an_outvoted_database_and_dismisses_one_that_a_vote_has_replaced() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    cluster.bootstrap("--import shop.db");
    let alter = |cluster: &mut Cluster, node, old, new| {
        rename_in_file(cluster, node, old, new);
        fs::remove_file(cluster.path(&format!("{node}/orders.db-tmp/checksums"))).unwrap();
    };
    let status = |cluster: &Cluster| cluster.run(&cluster.remote("status")).1.replace('\n', " ");
    alter(&mut cluster, 3, "nails", "naila");
    (1..=2).for_each(|node| cluster.stop(node));
    (1..=3).for_each(|node| cluster.start(node, ""));
    eventually("proves nothing", || status(&cluster));
    eventually("exit 4", || format!("exit {}", cluster.run(&cluster.remote("status")).0));
    cluster.expect(&cluster.remote("member adopt 3"), 1, "--force");
    cluster.admin("member adopt 3 --force");
    (1..=3).for_each(|node| _ = eventually("9 200", || cluster.get(node, "/stock/naila")));

    let mut replaced = Vec::new();
    for (name, report) in [("nailb", "a peer's because"), ("nailc", "a peer's 2 times")] {
        // The comparison is an agreement.
        eventually("has 1 state", || cluster.run(&cluster.remote("member diff")).1);
        alter(&mut cluster, 2, "naila", name);
        cluster.start(2, "");
        eventually(report, || status(&cluster));
        eventually("9 200", || cluster.get(2, "/stock/naila"));
        replaced.push(fs::read(cluster.path("2/snapshots/group-1/replaced")).unwrap());
    }
    assert!(replaced[0] == replaced[1] && cluster.path("2/snapshots/group-1/replaced-again").exists());
    assert!(cluster.admin("member dismiss 2").contains("is dismissed"));
    assert!(!status(&cluster).contains("member dismiss"));
}

#[test]
#[ignore = "slow"]
fn a_database_without_its_checksums_serves_only_after_a_comparison_or_an_adoption() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    cluster.bootstrap("--import shop.db");
    let lose_checksums = |cluster: &Cluster, node| {
        fs::remove_file(cluster.path(&format!("{node}/orders.db-tmp/checksums"))).unwrap();
    };
    // On every node at once.
    (1..=3).for_each(|node| cluster.stop(node));
    (1..=3).for_each(|node| lose_checksums(&cluster, node));
    (1..=3).for_each(|node| cluster.start(node, ""));
    (1..=3).for_each(|node| _ = eventually("9 200", || cluster.get(node, "/stock/nails")));

    // Without a peer, and through a restart that finds valid checksums.
    rename_in_file(&mut cluster, 3, "nails", "naila");
    (1..=2).for_each(|node| cluster.stop(node));
    lose_checksums(&cluster, 3);
    for _ in 0..2 {
        cluster.start(3, "");
        eventually("member adopt", || cluster.get(3, "/stock/naila"));
        cluster.stop(3);
    }
    (1..=3).for_each(|node| cluster.start(node, ""));
    eventually("proves nothing", || {
        assert!(!cluster.get(3, "/stock/naila").ends_with("200"));
        cluster.run(&cluster.remote("status")).1.replace('\n', " ")
    });
    cluster.admin("member adopt 1");
    (1..=3).for_each(|node| _ = eventually("9 200", || cluster.get(node, "/stock/nails")));
}

#[test]
#[ignore = "slow"]
fn equal_changes_do_not_confirm_a_database_that_an_adoption_has_rejected() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    cluster.bootstrap("--import shop.db");
    rename_in_file(&mut cluster, 3, "nails", "naila");
    fs::remove_file(cluster.path("3/orders.db-tmp/checksums")).unwrap();
    let archive = cluster.path("archive");
    let url = format!("file://{}", archive.display());
    let bases = || {
        let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
        let mut bases: Vec<_> = entries(&archive).flat_map(|it| entries(&it.join("1/base"))).collect();
        bases.retain(|base| !base.to_string_lossy().contains('#'));
        bases.sort();
        bases
    };
    (1..=2).for_each(|node| cluster.stop(node));
    (1..=2).for_each(|node| cluster.start(node, &format!("--archive {url}")));
    eventually("true", || (!bases().is_empty()).to_string());
    cluster.start(3, &format!("--archive {url}"));
    eventually("proves nothing", || cluster.run(&cluster.remote("status")).1.replace('\n', " "));
    cluster.admin("member adopt 3 --force");
    eventually("true", || (bases().len() > 1).to_string());
    eventually("exit 0", || format!("exit {}", cluster.run(&cluster.remote("status")).0));
    (1..=3).for_each(|node| cluster.stop(node));

    let verify = format!("archive verify {url} --to latest");
    cluster.ok(&verify);
    bases().iter().skip(1).for_each(|base| fs::remove_file(base).unwrap());
    cluster.expect(&verify, 1, "may have differed");
}

#[test]
#[ignore = "slow"]
fn a_service_in_memory_is_restarted_backed_up_and_restored() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("locks");
    let send = |cluster: &Cluster, method, path| cluster.curl(&cluster.listen(2), path, &["-X", method]);
    cluster.bootstrap("");
    assert_eq!(send(&cluster, "PUT", "/printer/a"), "1 200");
    cluster.admin("snapshot save");
    assert_eq!(send(&cluster, "PUT", "/scanner/a"), "2 200");
    (1..=3).for_each(|node| cluster.start(node, ""));
    cluster.wait_until_healthy();
    cluster.admin("backup save running");
    cluster.stop(2);
    cluster.ok("backup save stopped --data-dir 2");
    for (backup, verdict) in [("running", "is valid"), ("stopped", "was rescued")] {
        cluster.expect(&format!("backup verify {backup}"), 0, verdict);
        cluster.bootstrap(&format!("--restore {backup}"));
        assert!(cluster.get(3, "/printer").contains(r#""owner":"a""#));
        assert_eq!(send(&cluster, "PUT", "/scanner/b"), "Conflict\n 409");
        assert_eq!(
            [send(&cluster, "DELETE", "/scanner/a"), send(&cluster, "PUT", "/scanner/b")],
            [" 200", "4 200"]
        );
    }
    cluster.kill(1);
    cluster.expect(&cluster.serve(1, "--restore running"), 1, "restored from another backup");

    let file = fs::read(cluster.path("running")).unwrap();
    fs::write(cluster.path("short"), &file[..file.len() - 1]).unwrap();
    cluster.expect("backup verify short", 1, "truncated");
    cluster.expect(
        &cluster.serve(4, &format!("--cluster 4={} --restore short", cluster.peer(4))),
        1,
        "truncated",
    );
    Cluster::new("orders").expect(
        &format!("backup verify {}", cluster.path("running").display()),
        1,
        "\"locks\"",
    );
}

#[test]
#[ignore = "slow"]
fn a_first_member_that_has_lost_its_disk_never_serves_the_imported_file_again() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    cluster.bootstrap("--import shop.db");
    assert_eq!(order(&cluster, 1, 1), "8 200");
    let flags = format!("{} --import shop.db", cluster.members());
    cluster.destroy(1);
    cluster.expect(&cluster.serve(1, &flags), 2, "--join");

    (2..=3).for_each(|node| cluster.kill(node));
    cluster.start(1, &flags);
    eventually("waiting for a majority", || cluster.get(1, "/stock/nails"));
    (2..=3).for_each(|node| cluster.start(node, &flags));
    eventually("8 200", || cluster.get(2, "/stock/nails"));
    assert!(cluster.get(1, "/stock/nails").ends_with("503"));

    cluster.destroy(1);
    fs::write(cluster.path("usual.toml"), cluster.members().replace("--cluster ", "cluster = '") + "'")
        .unwrap();
    for flags in [format!("--join {} --peer {}", cluster.peer(2), cluster.peer(1)), String::new()] {
        cluster.start(1, &format!("--config usual.toml {flags}"));
        cluster.wait_until_healthy();
        assert_eq!(cluster.get(1, "/stock/nails"), "8 200");
    }
}

#[test]
#[ignore = "slow"]
fn an_imported_database_is_not_served_while_its_first_node_is_the_only_voter() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("orders");
    sqlite(&cluster.path("shop.db"), SHOP);
    let flags = format!("{} --import shop.db", cluster.members());
    cluster.start(1, &flags);
    eventually("too few nodes", || cluster.curl(&cluster.http(1), "/readyz?verbose", &[]));
    cluster.admin(&format!("member add 2={}", cluster.peer(2)));
    assert!(order(&cluster, 1, 1).ends_with("503"));
    cluster.start(2, &flags);
    eventually("9 200", || cluster.get(1, "/stock/nails"));
    cluster.admin("member demote 2");
    cluster.start(1, "");
    eventually("9 200", || cluster.get(1, "/stock/nails"));
}

#[test]
#[ignore = "slow"]
fn a_failed_or_interrupted_import_is_repeated_and_existing_files_are_kept() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("orders");
    let import = |cluster: &Cluster, file| format!("--cluster 1={} --import {file}", cluster.peer(1));
    fs::write(cluster.path("notes.txt"), "not a database, but long enough for a header").unwrap();
    for file in ["missing.db", "notes.txt"] {
        cluster.expect(&cluster.serve(1, &import(&cluster, file)), 1, &format!("cannot load {file}"));
    }
    sqlite(&cluster.path("1/orders.db"), SHOP);
    cluster.expect(&cluster.serve(1, &import(&cluster, "1/orders.db")), 2, "move 1/orders.db away");
    fs::rename(cluster.path("1/orders.db"), cluster.path("shop.db")).unwrap();
    cluster.start(1, &import(&cluster, "shop.db"));
    eventually("9 200", || cluster.get(1, "/stock/nails"));

    cluster.kill(1);
    let manifest = cluster.path("1/orders.json");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().trim_end().replace("true", "false")).unwrap();
    cluster.expect(&cluster.serve(1, &import(&cluster, "shop.db")), 1, "from before the end of the restore");
    fs::write(cluster.path("1/first-start"), "").unwrap();
    cluster.expect(&cluster.serve(1, ""), 2, "was interrupted");
    cluster.start(1, &import(&cluster, "shop.db"));
    eventually("9 200", || cluster.get(1, "/stock/nails"));
}

#[test]
#[ignore = "slow"]
fn the_directory_of_the_example_in_release_0_2_1_is_taken_over() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("orders");
    let archive =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../../backends/tests/fixtures/8fe12f38-orders.tar.xz");
    assert!(
        Command::new("tar").args(["-xJf", archive, "-C"]).arg(cluster.path("")).status().unwrap().success()
    );
    fs::rename(cluster.path("shop"), cluster.path("1")).unwrap();
    let peer = format!("--peer {}", cluster.peer(1));
    cluster.expect(&cluster.serve(1, &cluster.members()), 2, "to take over that node");
    cluster.expect(&cluster.serve(1, &format!("{peer} --cluster-id other")), 1, "cluster");
    cluster.start(1, &peer);
    eventually("3 200", || cluster.get(1, "/stock/nails"));
    assert_eq!(order(&cluster, 1, 1), "2 200");
    cluster.start(1, "");
    eventually("2 200", || cluster.get(1, "/stock/nails"));
    assert_eq!([cluster.get(1, "/stock/glue"), cluster.get(1, "/stock/screws")], ["1 200", "6 200"]);
}

#[test]
#[ignore = "slow"]
fn a_rolling_upgrade_enables_a_command_and_a_failing_migration_stops_only_its_node() {
    let mut cluster = Cluster::secure("ledger");
    cluster.bootstrap("");
    cluster.release = "2";
    for node in 1..=3 {
        cluster.expect(&cluster.remote("clear"), 1, "needs version 2");
        cluster.stop(node);
        assert_eq!(cluster.admin("add 1"), node.to_string());
        cluster.start(node, "");
        cluster.wait_until_healthy();
    }
    assert_eq!(cluster.admin("clear"), "0");

    cluster.stop(1);
    cluster.release = "3";
    cluster.expect(&cluster.serve(1, ""), 1, "migration 3 failed");
    cluster.release = "2";
    cluster.start(1, "");
    cluster.wait_until_healthy();
    assert_eq!(cluster.admin("add 5"), "5");
}

#[test]
#[ignore = "slow"]
fn a_poison_command_is_listed_and_skipped() {
    let mut cluster = Cluster::new("ledger");
    cluster.bootstrap("");
    assert_eq!(cluster.admin("add 5"), "5");
    cluster.expect(&cluster.remote("panic"), 1, "unknown");
    cluster.expect(&cluster.remote("skip 1"), 3, "no node that answered is stuck at slot 1");
    // The client's retries may have been chosen too, but are skipped with the original.
    let listed: Value = serde_json::from_str(&eventually("Panic", || cluster.admin("skip -o json"))).unwrap();
    let slot = listed.as_array().unwrap().iter().find_map(|node| node["groups"][0]["slot"].as_u64()).unwrap();
    assert!(cluster.admin(&format!("skip {slot}")).starts_with("Skipped the command"));
    (1..=3).for_each(|node| cluster.start(node, ""));
    cluster.wait_until_healthy();
    assert_eq!(cluster.admin("add 1"), "6");
}
