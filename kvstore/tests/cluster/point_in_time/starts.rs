//! Restores that fail, are interrupted or are repeated.

use std::fs;

use kvstore_testkit::{Cluster, HOST, eventually, http, run};

use super::archive::{Archive, ask, outcome, point, states};

fn restart(cluster: &mut Cluster, flags: &[&str]) -> Result<(), String> {
    cluster.kill(1);
    cluster.flags = flags.iter().map(ToString::to_string).collect();
    cluster.start_node(1);
    outcome(cluster)
}

#[test]
fn a_failed_restore_can_be_repeated_and_a_finished_one_is_never_overwritten() {
    let archive = Archive::new();
    let mut old = archive.cluster(1, &[]);
    let [first, second] = [(); 2].map(|()| {
        ask::<()>(&old, "INCR a");
        archive.catch_up(&old)
    });
    let to = |point| ["--restore", &archive.url, "--restore-to", point];
    assert!(restart(&mut old, &to(&first)).unwrap_err().contains("already holds a node"));
    let segment = archive.objects("0/log").pop().unwrap();
    fs::write(&segment, "").unwrap();

    let mut new = Cluster::start_without_waiting(1, &to("latest"));
    assert!(outcome(&new).unwrap_err().contains(&format!("{} is damaged", segment.display())));
    assert!(restart(&mut new, &[]).unwrap_err().contains("was interrupted"));
    restart(&mut new, &to(&first)).unwrap();
    assert_eq!(ask::<u8>(&new, "INCRBY a 10"), 11);

    assert!(restart(&mut new, &to(&second)).unwrap_err().contains("already holds a node"));
    fs::remove_dir_all(archive.path("archive")).unwrap();
    restart(&mut new, &to(&first)).unwrap();
    assert_eq!(ask::<u8>(&new, "GET a"), 11);
}

#[test]
fn a_restore_that_is_killed_during_the_replay_starts_over() {
    let archive = Archive::new();
    let old = archive.cluster(1, &[]);
    for _ in 0..4 {
        ask::<()>(&old, r#"EVAL 'for i = 1, 5000 do redis.call("APPEND", KEYS[1], "x") end' 1 a"#);
    }
    archive.catch_up(&old);
    let flags = ["--restore", &archive.url, "--value-cache", "1"];
    let mut new = eventually("the node is killed in time", || {
        let mut new = Cluster::start_without_waiting(1, &flags);
        let body = eventually("the replay begins", || {
            let probe = http::get(new.http[0], "/readyz?verbose").ok();
            probe
                .filter(|it| it.status == 200 || it.body.contains("replaying the archive"))
                .map(|it| it.body)
                .ok_or(())
        });
        new.kill(1);
        if new.log(1).contains("replayed the archive") { Err(body) } else { Ok(new) }
    });
    restart(&mut new, &flags).unwrap();
    assert_eq!(ask::<u32>(&new, "STRLEN a"), 20_000);
}

#[test]
fn an_older_base_stands_in_for_a_damaged_one() {
    let archive = Archive::new();
    let old = archive.cluster(1, &["--archive-base-interval", "1s"]);
    let count: u32 = eventually("a second base", || {
        let count = ask(&old, "INCR a");
        (archive.objects("0/base").len() > 1).then_some(count).ok_or(())
    });
    archive.catch_up(&old);
    drop(old);
    let base = archive.objects("0/base").pop().unwrap();
    fs::write(&base, fs::read(&base).unwrap().split_last().unwrap().1).unwrap();
    let new = archive.restore("latest", &["--value-cache", "1"]).unwrap();
    assert_eq!(ask::<u32>(&new, "GET a"), count);
    for report in [new.log(1), archive.run(&["verify"]).unwrap_err()] {
        assert!(report.contains(&format!("{} is damaged", base.display())), "{report}");
    }
}

#[test]
fn a_point_in_a_recorded_gap_is_refused_and_those_around_it_are_restored() {
    let archive = Archive::new();
    let mut old = archive.cluster(1, &[]);
    ask::<()>(&old, "INCR a");
    let before = archive.catch_up(&old);
    old.restart_with(1, &["--snapshot-entries=10", "--snapshot-tail=0", "--snapshot-keep=1"]);
    ask::<()>(&old, "INCR a");
    let lost = point(&states(&old, 1).unwrap());
    (0..98).for_each(|_| ask::<()>(&old, "INCR a"));
    old.restart_with(1, &archive.flags());
    let after = archive.catch_up(&old);
    assert!(archive.restore(&lost, &[]).err().unwrap().contains("has a gap"));
    assert_eq!(
        [before, after].map(|point| ask::<u8>(&archive.restore(&point, &[]).unwrap(), "GET a")),
        [1, 100]
    );
    let report = archive.run(&["verify", "--value-cache", "1"]).unwrap();
    assert!(
        report.contains("were never archived") && report.contains("matches all recorded digests"),
        "{report}"
    );
}

#[test]
fn a_restored_cluster_starts_its_own_history_at_the_same_url() {
    let archive = Archive::new();
    let old = archive.cluster(1, &[]);
    ask::<()>(&old, "SET a 1");
    archive.catch_up(&old);
    let history = fs::read_dir(archive.path("archive")).unwrap().next().unwrap().unwrap().file_name();
    let history = history.to_str().unwrap();
    let new = archive.restore("latest", &archive.flags()).unwrap();
    ask::<()>(&new, "SET a 2");
    eventually("a second history", || (archive.objects("0/base").len() == 2).then_some(()).ok_or(()));
    let error = archive.restore("latest", &[]).err().unwrap();
    assert!(error.contains(history) && error.contains("--restore-history"), "{error}");
    let log = archive.run(&["log", "--history", history]).unwrap();
    assert!(log.contains(&format!("--restore-history {history} --restore-to ")), "{log}");
    assert_eq!(ask::<u8>(&archive.restore("latest", &["--restore-history", history]).unwrap(), "GET a"), 1);
}

#[test]
fn a_restored_cluster_starts_no_history_before_a_majority_has_the_data() {
    let old = Archive::new();
    let archive = Archive::new();
    drop(old.cluster(1, &[]));
    let mut new = Cluster::new(3, &[&archive.flags()[..], &["--restore", &old.url]].concat());
    new.start_node(1);
    let status = eventually("node 1 leads alone", || {
        new.status(1).ok().filter(|it| it["groups"][0]["is_leader"] == true).ok_or(())
    });
    assert!(status["archive"]["url"].is_string() && status["archive"]["history"].is_null(), "{status}");
    assert!(new.terminate(1).success());
    assert_eq!(fs::read_dir(archive.path("archive")).into_iter().flatten().count(), 0);

    (1..=2).for_each(|node| new.start_node(node));
    new.wait_until_it_reads(1);
    ask::<()>(&new, "SET a 1");
    archive.catch_up(&new);
    assert_eq!(ask::<u8>(&archive.restore("latest", &[]).unwrap(), "GET a"), 1);
}

#[test]
fn an_encrypted_backup_is_restored_from_its_url() {
    let archive = Archive::new();
    let old = Cluster::start(1, &["--groups", "2"]);
    let key = archive.path("key");
    let endpoint = format!("{HOST}:{}", old.resp[0]);
    fs::write(&key, "5a".repeat(32)).unwrap();
    let key = ["--archive-key-file", key.to_str().unwrap()];
    ask::<()>(&old, "SET a 1");
    assert!(
        run(&[&["backup", "save", &archive.url, "--endpoints", &endpoint][..], &key].concat())
            .status
            .success()
    );
    assert!(archive.restore("latest", &[]).err().unwrap().contains("--archive-key-file"));
    assert!(archive.restore("7", &key).err().unwrap().contains("omit --restore-to"));
    let new = archive.restore("latest", &key).unwrap();
    assert_eq!((ask(&new, "GET a"), new.status(1).unwrap()["groups"].as_array().unwrap().len()), (1, 2));
}
