//! Expiry and restores after the clocks were wrong.

use std::{fs::File, time::UNIX_EPOCH};

use kvstore_testkit::{Cluster, HOST, clock, eventually};

use super::archive::{Archive, ask};

const DAY: i32 = 86_400;

fn wait_for_alarm(cluster: &Cluster, node: usize, text: &str) {
    eventually(text, || {
        let alarms = cluster.status(node).map_err(|error| error.to_string())?["alarms"].to_string();
        if alarms.contains(text) && cluster.log(node).contains(text) { Ok(()) } else { Err(alarms) }
    });
}

/// Returns a time after all writes so far, and archives a later one.
fn present(archive: &Archive, cluster: &Cluster) -> String {
    archive.catch_up(cluster);
    let point = format!("@{:.3}", UNIX_EPOCH.elapsed().unwrap().as_secs_f64());
    eventually("the archive has a later write", || {
        ask::<()>(cluster, "INCR later");
        archive.run(&["verify", "--to", &point])
    });
    point
}

fn start(archive: &Archive, size: usize) -> Cluster {
    let mut cluster = Cluster::new(size, &archive.flags());
    for node in 1..=size {
        clock::set(&cluster.clock(node), 0);
        cluster.start_node(node);
    }
    cluster.wait_until_it_reads(1);
    archive.catch_up(&cluster);
    cluster
}

fn restart_at(cluster: &mut Cluster, seconds: i32) {
    cluster.terminate(1);
    clock::set(&cluster.clock(1), seconds);
    cluster.start_node(1);
    cluster.wait_until_it_reads(1);
}

#[test]
fn one_of_two_clocks_is_named_and_does_not_cut_a_restore_short() {
    if !clock::can_be_set() {
        return;
    }
    let archive = Archive::new();
    let mut cluster = start(&archive, 3);
    cluster.terminate(3);
    clock::set(&cluster.clock(2), DAY);
    wait_for_alarm(&cluster, 2, "s ahead of the majority's");
    ask::<()>(&cluster, "SET order 1");
    let restored = archive.restore(&present(&archive, &cluster), &[]).unwrap();
    assert!(ask::<bool>(&restored, "EXISTS order"));
}

#[test]
fn a_time_that_was_stored_a_day_ahead_loses_no_key_and_can_be_set_back() {
    if !clock::can_be_set() {
        return;
    }
    let archive = Archive::new();
    let mut cluster = start(&archive, 1);
    restart_at(&mut cluster, DAY);
    for line in ["SET relative 1 EX 1800", "HSETEX hash EX 1800 FIELDS 1 field 1"] {
        ask::<()>(&cluster, line);
    }
    let while_ahead = present(&archive, &cluster);
    let verify = || archive.run(&["verify", "--to", &while_ahead]).unwrap();
    assert!(verify().contains("but was stored at"));

    restart_at(&mut cluster, 0);
    wait_for_alarm(&cluster, 1, "--restore-reset-time");
    ask::<()>(&cluster, &format!("SET absolute 1 EXAT {}", UNIX_EPOCH.elapsed().unwrap().as_secs() + 1_800));
    assert!(ask::<bool>(&archive.restore(&present(&archive, &cluster), &[]).unwrap(), "EXISTS absolute"));
    assert!(verify().contains("but slot"));
    assert!(archive.run(&["verify"]).unwrap().contains("a clock was wrong"));

    let restored = archive.restore("latest", &["--restore-reset-time"]).unwrap();
    for cluster in [&cluster, &restored] {
        let [field]: [i64; 1] = ask(cluster, "HTTL hash FIELDS 1 field");
        let ttls = [ask(cluster, "TTL relative"), ask(cluster, "TTL absolute"), field];
        assert!(ttls.iter().all(|ttl| (1..=1_801).contains(ttl)), "{ttls:?}");
    }
    assert_eq!(restored.status(1).unwrap()["alarms"].to_string(), "[]");
}

#[test]
fn the_first_absolute_ttls_after_a_correction_keep_their_keys() {
    if !clock::can_be_set() {
        return;
    }
    for restarts in [true, false] {
        let archive = Archive::new();
        let mut cluster = start(&archive, 1);
        restart_at(&mut cluster, DAY);
        ask::<()>(&cluster, "SET relative 1 EX 1800");
        if restarts {
            restart_at(&mut cluster, 0);
        } else {
            clock::set(&cluster.clock(1), 0);
        }
        let date = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1_800;
        // Without a pause, so that the write follows the correction before the next heartbeat.
        assert!((0..1_000_000).any(|_| ask::<[u64; 2]>(&cluster, "TIME")[0] < date));
        ask::<()>(&cluster, &format!("SET absolute 1 EXAT {date}"));
        assert!(ask::<bool>(&cluster, "EXISTS absolute"), "restarts: {restarts}");
    }
}

#[test]
fn the_clock_of_the_node_that_loads_a_restore_is_outvoted() {
    if !clock::can_be_set() {
        return;
    }
    let archive = Archive::new();
    let old = archive.cluster(1, &[]);
    ask::<()>(&old, "SET key 1 EX 3000");
    archive.catch_up(&old);
    let mut restored = Cluster::new(3, &["--restore", &archive.url]);
    clock::set(&restored.clock(1), DAY);
    (1..=3).for_each(|node| restored.start_node(node));
    restored.wait_until_it_reads(1);
    wait_for_alarm(&restored, 1, "s ahead of the majority's");
    assert!(ask::<i64>(&restored, "TTL key") > 0);
}

#[test]
fn a_clock_that_was_behind_brings_no_later_write_into_a_restore_even_if_the_store_shares_it() {
    if !clock::can_be_set() {
        return;
    }
    let archive = Archive::new();
    let mut cluster = start(&archive, 1);
    let point = present(&archive, &cluster);
    restart_at(&mut cluster, -DAY);
    ask::<()>(&cluster, "SET mistake 1");
    archive.catch_up(&cluster);
    File::open(archive.objects("0/log").last().unwrap()).unwrap().set_modified(UNIX_EPOCH).unwrap();
    assert!(!ask::<bool>(&archive.restore(&point, &[]).unwrap(), "EXISTS mistake"));
}

#[test]
fn a_ttl_and_a_job_from_after_a_jump_survive_a_restore_and_the_step_of_an_operator() {
    if !clock::can_be_set() {
        return;
    }
    let archive = Archive::new();
    let cluster = start(&archive, 1);
    let endpoint = format!("--endpoints={HOST}:{}", cluster.resp[0]);
    let run = |args: &[&str]| {
        let output = kvstore_testkit::run(&[args, &[&endpoint]].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    ask::<()>(&cluster, "SET old 1 EX 3600");
    assert!(run(&["member", "step-time"]).contains("nothing has changed"));
    clock::set(&cluster.clock(1), DAY);
    wait_for_alarm(&cluster, 1, "s behind the clocks");
    ask::<()>(&cluster, "SET new 1 EX 3600");
    for line in [
        "XGROUP CREATE jobs workers $ MKSTREAM",
        "XADD jobs * pay 100",
        "XREADGROUP GROUP workers first STREAMS jobs >",
    ] {
        ask::<redis::Value>(&cluster, line);
    }
    let backup = cluster.directory.path().join("pending").display().to_string();
    run(&["backup", "save", &backup]);
    archive.catch_up(&cluster);
    let restore = |source: &str| {
        let mut restored = Cluster::new(1, &["--restore", source]);
        clock::set(&restored.clock(1), DAY);
        restored.start_node(1);
        restored.wait_until_it_reads(1);
        restored
    };
    let restored = [restore(&backup), restore(&archive.url)];
    assert!(run(&["member", "step-time"]).contains("stepped by 1 d 0 h"));
    for cluster in restored.iter().chain([&cluster]) {
        eventually(
            "the old key expires",
            || if ask(cluster, "EXISTS old") { Err("it exists") } else { Ok(()) },
        );
        assert!((3_000..=3_601).contains(&ask::<i64>(cluster, "TTL new")));
        let idle_for_an_hour: Vec<redis::Value> = ask(cluster, "XPENDING jobs workers IDLE 3600000 - + 1");
        assert_eq!(idle_for_an_hour, []);
    }
}
