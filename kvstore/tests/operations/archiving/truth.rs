//! What `status` and `archive verify` say when the archive lacks something, and how it is repaired.

use std::{
    fs,
    thread::sleep,
    time::{Duration, SystemTime},
};

use kvstore_testkit::{Cluster, eventually, http, run, signal};
use serde_json::json;

use super::{
    FAST, TRIMMED, archived, endpoint, file_url, kvstore, listed, point,
    s3::{S3, URL},
    wait_for_alarm, write,
};

fn transfer(cluster: &Cluster, arguments: &[&str]) {
    eventually("a transfer", || kvstore(&[&["leader", "transfer", &endpoint(cluster)], arguments].concat()));
}

#[test]
fn a_group_whose_leader_does_not_archive_fails_status_and_verify() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(directory.path());
    let common = ["--groups=2", "--balance-leaders=false"];
    let mut cluster = Cluster::start(3, &[&common[..], &["--archive", &url, FAST]].concat());
    let verify = || run(&["archive", "verify", &url, "--to", "latest"]);
    eventually("both bases", || verify().status.success().then_some(()).ok_or(()));
    cluster.restart_with(3, &common);
    transfer(&cluster, &["1", "--group=0"]);
    transfer(&cluster, &["3", "--group=1"]);
    eventually("a follower's alarm", || {
        write(&cluster, 1, 0..10);
        http::metrics(cluster.http[0])
            .unwrap()
            .contains("paxos_archive_alarm{group=\"1\"} 1")
            .then_some(())
            .ok_or(())
    });
    wait_for_alarm(&cluster, 1, "check that its leader has the same --archive");
    assert_eq!(run(&["status", &endpoint(&cluster)]).status.code(), Some(1));
    drop(cluster);
    let output = verify();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && text.contains("error: group 1 has chosen slots"), "{text}");
    assert!(Cluster::start(1, &["--restore", &url]).log(1).contains("may lack acknowledged writes: group 1"));
}

#[test]
fn an_idle_leader_notices_that_the_store_was_emptied() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(&directory.path().join("archive"));
    let cluster = Cluster::start(1, &["--archive", &url, FAST]);
    write(&cluster, 1, 0..5);
    archived(&cluster, 1);
    fs::remove_dir_all(directory.path().join("archive")).unwrap();
    eventually("the next check", || {
        cluster.log(1).contains("objects that a restore needs are gone").then_some(()).ok_or(())
    });
    eventually("a new base", || kvstore(&["archive", "verify", &url]));
}

#[test]
fn a_follower_fills_the_gap_of_a_leader_that_has_caught_up_from_a_snapshot() {
    let s3 = S3::start();
    let mut cluster = Cluster::start(3, &s3.with(&["--archive", URL, FAST, TRIMMED[0], TRIMMED[1]]));
    transfer(&cluster, &["1"]);
    write(&cluster, 1, 0..5);
    archived(&cluster, 1);
    s3.bucket().fails = true;
    write(&cluster, 1, 5..40);
    // It trims at once, as if it had only just arrived.
    cluster.restart_with(
        3,
        &s3.with(&["--archive", URL, FAST, "--archive-log-bytes=1", TRIMMED[0], TRIMMED[1]]),
    );
    eventually("a trimmed log", || {
        write(&cluster, 1, 40..60);
        cluster
            .status(3)
            .ok()
            .and_then(|it| it["groups"][0]["first_slot"].as_u64())
            .filter(|first| *first > 40)
            .ok_or(())
    });
    transfer(&cluster, &["3"]);
    // The former leader tries to upload for a while.
    wait_for_alarm(&cluster, 1, "may not be archived");
    s3.bucket().fails = false;
    let slot = archived(&cluster, 3);
    eventually("one range", || {
        let group = listed(&s3);
        let is_whole = group["gaps"] == json!([]) && group["ranges"][0]["last"].as_u64() >= slot.as_u64();
        if is_whole { Ok(()) } else { Err(group) }
    });
    assert!(cluster.log(3).contains("the archive has a gap"));
    kvstore(&s3.with(&["archive", "verify", URL])).unwrap();
}

#[test]
fn a_time_includes_the_writes_that_were_chosen_while_the_uploader_was_paused() {
    let s3 = S3::start();
    let cluster = Cluster::start(3, &s3.with(&["--archive", URL, FAST]));
    transfer(&cluster, &["1"]);
    write(&cluster, 1, 0..1);
    archived(&cluster, 1);
    s3.bucket().fails = true;
    signal(cluster.pid(2), "-STOP");
    write(&cluster, 1, 1..10);
    sleep(Duration::from_secs(2));
    let time = point(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    signal(cluster.pid(2), "-CONT");
    transfer(&cluster, &["2"]);
    wait_for_alarm(&cluster, 1, "may not be archived");
    s3.bucket().fails = false;
    write(&cluster, 2, 10..11);
    archived(&cluster, 2);
    let verified = kvstore(&s3.with(&["archive", "verify", URL, "--to", &time])).unwrap();
    let commands = verified.lines().nth(1).and_then(|row| row.split_whitespace().nth(3)?.parse::<u64>().ok());
    assert!(commands >= Some(9) && !verified.contains("may be older"), "{verified}");
}
