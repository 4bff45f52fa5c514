//! A bit that flips in a node's memory is found by `member diff`, the scrub or a snapshot, and the node is repaired.

use std::{fs, os::unix::fs::FileExt as _};

use kvstore_testkit::{Cluster, HOST, eventually, run};
use redis::cmd;

/// The scripts that store a value, with [`RIGHT`] in `v`.
const VALUES: [(&str, &str); 9] = [
    ("string", "redis.call('SET', KEYS[1], v)"),
    ("blob", "redis.call('SET', KEYS[1], string.rep('x', 3000) .. v)"),
    ("chunks", "redis.call('SETRANGE', KEYS[1], 50000, v)"),
    ("set", "redis.call('SADD', KEYS[1], v)"),
    ("hash", "redis.call('HSET', KEYS[1], 'field', v)"),
    ("zset", "redis.call('ZADD', KEYS[1], 1, v)"),
    ("stream", "redis.call('XADD', KEYS[1], '1-1', 'field', v)"),
    ("long-list", "for i = 1, 500 do redis.call('RPUSH', KEYS[1], i == 250 and v or i) end"),
    ("large-hash", "for i = 1, 500 do redis.call('HSET', KEYS[1], i, i == 250 and v or i) end"),
];

const RIGHT: &str = "balance=0500";

/// The value is assembled by a script, so that no log entry in memory contains it.
fn store(cluster: &Cluster, values: &[(&str, &str)]) {
    let mut client = cluster.connect(1);
    for (key, script) in values {
        let script = format!("local v = ARGV[2] .. ARGV[1] {script}");
        cmd("EVAL").arg(script).arg(1).arg(key).arg("0500").arg("balance=").exec(&mut client).unwrap();
    }
    cluster.wait_for_same_digests();
}

/// Flips the last bit of each copy of [`RIGHT`].
fn flip(cluster: &Cluster, node: usize) {
    let process = format!("/proc/{}", cluster.pid(node));
    let memory = fs::File::options().read(true).write(true).open(format!("{process}/mem")).unwrap();
    let maps = fs::read_to_string(format!("{process}/maps")).unwrap();
    let pages = fs::File::open(format!("{process}/pagemap")).unwrap();
    let page_bytes = rustix::param::page_size() as u64;
    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let mut bounds = line.split(['-', ' ']).map(|bound| u64::from_str_radix(bound, 16).unwrap());
        let range = bounds.next().unwrap()..bounds.next().unwrap();
        let mut entries = vec![0; ((range.end - range.start) / page_bytes * 8) as usize];
        pages.read_exact_at(&mut entries, range.start / page_bytes * 8).unwrap();
        let all = range.step_by(page_bytes as usize).zip(entries.as_chunks().0);
        // Most of the mapped pages are neither present nor swapped out.
        for (start, _) in all.filter(|(_, entry)| u64::from_ne_bytes(**entry) >> 62 != 0) {
            let mut page = vec![0; page_bytes as usize + RIGHT.len() - 1];
            let _ = memory.read_at(&mut page, start);
            for (at, _) in String::from_utf8_lossy(&ascii(page)).match_indices(RIGHT) {
                memory.write_all_at(b"1", start + (at + RIGHT.len() - 1) as u64).unwrap();
            }
        }
    }
}

/// Replaces the bytes that would take more than one in a string.
fn ascii(mut bytes: Vec<u8>) -> Vec<u8> {
    for byte in &mut bytes {
        *byte = (*byte).min(0x7f);
    }
    bytes
}

fn command(cluster: &Cluster, node: usize, words: &[&str]) -> (bool, String) {
    let output = run(&[words, &["--endpoints", &format!("{HOST}:{}", cluster.resp[node - 1])]].concat());
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn wait_until_it_reads(cluster: &Cluster, node: usize, expected: &str) {
    eventually("the node has the right value", || {
        let found = cluster.client(node).and_then(|mut it| cmd("GET").arg("string").query::<String>(&mut it));
        if found.as_deref().is_ok_and(|found| found == expected) { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

#[test]
fn member_diff_reads_values_of_all_types_and_the_node_is_repaired() {
    for flags in [&[][..], &["--value-cache", "16mb"]] {
        let cluster = Cluster::start(3, flags);
        store(&cluster, &VALUES);
        flip(&cluster, 3);
        let (is_equal, report) = command(&cluster, 1, &["member", "diff"]);
        assert!(
            !is_equal && VALUES.iter().all(|(key, _)| report.contains(&format!("\"{key}\""))),
            "{report}"
        );
        wait_until_it_reads(&cluster, 3, RIGHT);
        eventually("all are equal", || match command(&cluster, 1, &["member", "diff"]) {
            (true, _) => Ok(()),
            (false, report) => Err(report),
        });
    }
}

#[test]
fn the_scrub_repairs_an_idle_leader() {
    let cluster = Cluster::start(3, &["--scrub-interval", "200ms"]);
    store(&cluster, &VALUES[..1]);
    let leader = cluster.leader();
    flip(&cluster, leader);
    eventually("the damage is found", || {
        let log = cluster.log(leader);
        if log.contains("no longer matches its digest") { Ok(()) } else { Err(log) }
    });
    wait_until_it_reads(&cluster, leader, RIGHT);
}

#[test]
fn a_damaged_value_that_is_modified_is_repaired() {
    let cluster = Cluster::start(3, &[]);
    store(&cluster, &VALUES[..1]);
    flip(&cluster, 3);
    cmd("APPEND").arg("string").arg("!").exec(&mut cluster.connect(1)).unwrap();
    wait_until_it_reads(&cluster, 3, "balance=0500!");
}

#[test]
fn a_backup_fails_on_a_damaged_value_and_the_node_is_repaired() {
    let cluster = Cluster::start(3, &[]);
    store(&cluster, &VALUES[..1]);
    flip(&cluster, 3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let (is_saved, report) = command(&cluster, 3, &["backup", "save", file.to_str().unwrap()]);
    assert!(!is_saved && !file.exists(), "{report}");
    wait_until_it_reads(&cluster, 3, RIGHT);
}

#[test]
fn a_rescue_that_has_failed_on_a_damaged_value_is_repeated_on_another_node() {
    let cluster = Cluster::start(3, &[]);
    store(&cluster, &VALUES[..1]);
    flip(&cluster, 1);
    (1..=3).for_each(|node| eventually("the deletion", || fs::remove_dir_all(cluster.data_dir(node))));
    let wait_for = |node, text: &str| {
        eventually(text, || {
            let status = cluster.status(node).map_err(|error| error.to_string())?.to_string();
            if status.contains(text) { Ok(()) } else { Err(status) }
        });
    };
    (1..=3).for_each(|node| wait_for(node, "files_lost"));
    let file = cluster.directory.path().join("backup").display().to_string();
    let endpoint = |node: usize| format!("{HOST}:{}", cluster.resp[node - 1]);
    let (is_saved, report) = command(&cluster, 1, &["backup", "save", &file, "--rescue", &endpoint(1)]);
    assert!(!is_saved && report.contains("on node 1, the value"), "{report}");
    wait_for(1, "no longer matches its digest");
    let output = run(&["backup", "save", &file, "--rescue", &endpoint(2)]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_only_node_saves_no_damaged_value_and_a_restart_repairs_it() {
    for flags in [&[][..], &["--value-cache", "16mb"]] {
        let mut cluster = Cluster::start(1, &[&["--snapshot-tail", "0"], flags].concat());
        store(&cluster, &VALUES[..1]);
        flip(&cluster, 1);
        let (is_saved, report) = command(&cluster, 1, &["snapshot", "save"]);
        assert!(!is_saved && report.contains("\"string\" no longer matches its digest"), "{report}");
        cmd("SET").arg("other").arg("value").exec(&mut cluster.connect(1)).unwrap();
        cluster.terminate(1);
        cluster.start_node(1);
        wait_until_it_reads(&cluster, 1, RIGHT);
    }
}
