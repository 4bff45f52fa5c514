//! Writing an archive: failovers, outages of the store, retention and encryption.

mod s3;
mod stores;
mod truth;

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, SystemTime},
};

use kvstore_testkit::{Cluster, HOST, eventually, http, run};
use paxos_server::internal::utc;
use serde_json::{Value, json};

use self::s3::{S3, SECRET, URL};

const FAST: &str = "--archive-interval=20ms";
/// The node's own snapshots would retain no log.
const TRIMMED: [&str; 2] = ["--snapshot-entries=10", "--snapshot-tail=0"];

/// Standard output, or standard error after a failure.
fn kvstore(words: &[&str]) -> Result<String, String> {
    let output = run(words);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn endpoint(cluster: &Cluster) -> String {
    format!("--endpoints={HOST}:{}", cluster.resp[0])
}

fn write(cluster: &Cluster, node: usize, numbers: Range<u32>) {
    let mut client = cluster.connect(node);
    for number in numbers {
        eventually("a write", || {
            redis::cmd("SET").arg(format!("key-{number}")).arg("plaintext").exec(&mut client)
        });
    }
}

/// Waits until all that `node` leads can be restored, and returns the slot of its first group.
fn archived(cluster: &Cluster, node: usize) -> Value {
    eventually("an up-to-date archive", || {
        let archive = cluster.status(node).unwrap_or_default()["archive"].take();
        let groups = archive["groups"].as_array().filter(|groups| !groups.is_empty());
        let is_done =
            groups.is_some_and(|all| all.iter().all(|it| it["lag_ms"] == 0 && it["alarm"].is_null()));
        if is_done { Ok(archive["groups"][0]["slot"].clone()) } else { Err(archive) }
    })
}

fn wait_for_alarm(cluster: &Cluster, node: usize, text: &str) {
    eventually(text, || {
        let alarms = cluster.status(node).unwrap_or_default()["alarms"].to_string();
        if alarms.contains(text) { Ok(()) } else { Err(alarms) }
    });
}

/// The first group of the first history.
fn listed(s3: &S3) -> Value {
    let list = kvstore(&s3.with(&["archive", "list", URL, "-o", "json"])).unwrap();
    serde_json::from_str::<Value>(&list).unwrap()[0]["groups"][0].take()
}

fn file_url(directory: &Path) -> String {
    format!("file://{}", directory.display())
}

/// A base or a segment, as its name describes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Object {
    last: u64,
    time: u64,
    file: PathBuf,
}

/// The objects in a group's directory `base` or `log` of the only history, oldest first.
fn objects(archive: &Path, group: usize, kind: &str) -> Vec<Object> {
    let history = fs::read_dir(archive).unwrap().next().unwrap().unwrap().path();
    let parse = |file: PathBuf| {
        let numbers: Vec<u64> =
            file.file_name()?.to_str()?.split('-').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        Some(Object { last: numbers[0], time: *numbers.iter().nth_back(1)?, file })
    };
    let files = fs::read_dir(history.join(group.to_string()).join(kind)).unwrap();
    let mut objects: Vec<_> = files.filter_map(|entry| parse(entry.unwrap().path())).collect();
    objects.sort();
    objects
}

/// A Unix time in milliseconds as a restore point.
fn point(time: u64) -> String {
    utc(time).replace(" UTC", &format!(".{:03} UTC", time % 1_000))
}

/// The slot to which the first group is restored.
fn restored_slot(url: &str, point: &str) -> Result<u64, String> {
    let verified = kvstore(&["archive", "verify", url, "--to", point, "-o", "json"])?;
    Ok(serde_json::from_str::<Value>(&verified).unwrap()["replayed"][0]["slot"].as_u64().unwrap())
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

/// Whether a restore to `point` includes the write of `number`.
fn replays(url: &str, point: &str, number: u32) -> bool {
    let found = kvstore(&["archive", "log", url, "--key", &format!("key-{number}"), "-o", "json"]).unwrap();
    serde_json::from_str::<Value>(&found).unwrap()["slot"].as_u64().unwrap()
        <= restored_slot(url, point).unwrap()
}

#[test]
fn a_new_leader_uploads_what_the_old_one_could_not_and_an_idle_cluster_does_not_poll_every_interval() {
    let s3 = S3::start();
    let mut cluster = Cluster::start(3, &s3.with(&["--archive", URL, FAST, TRIMMED[0], TRIMMED[1]]));
    let old = cluster.leader();
    archived(&cluster, old);
    s3.bucket().hangs = true;
    write(&cluster, old, 0..60);
    cluster.kill(old);
    let new = cluster.leader();
    write(&cluster, new, 60..70);
    redis::cmd("EXPIRE").arg("key-0").arg(3_600).exec(&mut cluster.connect(new)).unwrap();
    s3.bucket().hangs = false;
    let slot = archived(&cluster, new);
    let group = listed(&s3);
    assert!(slot.as_u64() > Some(70) && group["ranges"][0]["last"].as_u64() >= slot.as_u64(), "{group}");
    assert_eq!((&group["gaps"], s3.bucket().overwritten.len()), (&json!([]), 0));
    eventually("50 intervals without a request", || {
        s3.bucket().requests = 0;
        sleep(Duration::from_secs(1));
        Some(s3.bucket().requests).filter(|requests| *requests > 0).map_or(Ok(()), Err)
    });
}

#[test]
fn a_long_outage_raises_an_alarm_bounds_the_log_and_leaves_a_recorded_gap() {
    let s3 = S3::start();
    let cluster = Cluster::start(
        1,
        &s3.with(&["--archive", URL, FAST, "--archive-log-bytes=8192", TRIMMED[0], TRIMMED[1]]),
    );
    archived(&cluster, 1);
    s3.bucket().fails = true;
    write(&cluster, 1, 0..100);
    wait_for_alarm(&cluster, 1, "cannot be archived");
    assert!(http::metrics(cluster.http[0]).unwrap().contains("paxos_archive_alarm{group=\"0\"} 1"));
    assert_eq!(run(&["status", &endpoint(&cluster)]).status.code(), Some(1));
    let probe = http::get(cluster.http[0], "/readyz?verbose").unwrap().body;
    assert!(probe.contains("alarms: 1") && !probe.contains("bucket") && !probe.contains("403"), "{probe}");
    eventually("a trimmed log", || {
        let first = cluster.status(1).unwrap()["groups"][0]["first_slot"].as_u64();
        (first > Some(70)).then_some(()).ok_or(first)
    });
    s3.bucket().fails = false;
    let slot = archived(&cluster, 1);
    let group = listed(&s3);
    assert_eq!(
        (&group["gaps"][0]["is_recorded"], &group["ranges"][1]["last"]),
        (&json!(true), &slot),
        "{group}"
    );
    assert!(http::metrics(cluster.http[0]).unwrap().contains("paxos_archive_gaps_total 1"));
    assert!(kvstore(&["status", &endpoint(&cluster)]).unwrap().contains("archive: restorable to 2"));
    assert!(!cluster.log(1).contains(SECRET));
}

#[test]
fn a_restarted_node_continues_from_its_log_and_repairs_lost_objects() {
    let s3 = S3::start();
    let mut cluster = Cluster::start(1, &s3.with(&["--archive", URL, FAST, TRIMMED[0], TRIMMED[1]]));
    archived(&cluster, 1);
    s3.bucket().fails = true;
    write(&cluster, 1, 0..40);
    assert!(cluster.terminate(1).success());
    s3.bucket().fails = false;
    cluster.start_node(1);
    for number in 40..42 {
        write(&cluster, 1, number..number + 1);
        archived(&cluster, 1);
    }
    cluster.kill(1);
    assert_eq!((&listed(&s3)["gaps"], &listed(&s3)["bases"][1]), (&json!([]), &Value::Null));

    s3.bucket().objects.retain(|name, _| !name.ends_with("/manifest"));
    let last_but_one = s3.bucket().objects.keys().nth_back(1).unwrap().clone();
    s3.bucket().objects.remove(&last_but_one);
    assert_eq!(listed(&s3)["gaps"][0]["is_recorded"], false);
    cluster.start_node(1);
    assert!(archived(&cluster, 1).as_u64() <= listed(&s3)["ranges"][1]["last"].as_u64());
    assert!(s3.bucket().objects.keys().any(|name| name.ends_with("/manifest")));
}

#[test]
fn entries_keep_their_times_until_a_graceful_shutdown_uploads_them() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(directory.path());
    let mut cluster = Cluster::start(1, &["--archive", &url, "--archive-interval=1h"]);
    eventually("a base", || cluster.log(1).contains("archived a base").then_some(()).ok_or(()));
    write(&cluster, 1, 1..2);
    sleep(Duration::from_secs(1));
    let between = point(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    write(&cluster, 1, 2..3);
    assert!(cluster.terminate(1).success());
    assert!(replays(&url, &between, 1) && !replays(&url, &between, 2) && replays(&url, "latest", 2));
}

#[test]
fn an_idle_group_is_restorable_to_later_times_but_one_that_lacks_entries_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(directory.path());
    let mut cluster = Cluster::start(1, &["--archive", &url, FAST, "--groups=2"]);
    for numbers in [0..0, 0..20, 0..1, 0..1] {
        write(&cluster, 1, numbers);
        archived(&cluster, 1);
    }
    cluster.kill(1);
    let mut newest = [0, 1].map(|group| objects(directory.path(), group, "log").pop().unwrap());
    newest.sort_by_key(|segment| segment.time);
    let [idle, busy] = newest;
    restored_slot(&url, &point(busy.time)).unwrap();
    assert!(restored_slot(&url, &point(busy.time + 1)).unwrap_err().contains("cannot be restored"));
    fs::remove_file(idle.file).unwrap();
    assert!(restored_slot(&url, &point(busy.time)).unwrap_err().contains("cannot be restored"));
}

#[test]
fn retention_deletes_only_behind_an_intact_base() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(directory.path());
    let flags = |bases, retention| {
        ["--archive", &url, FAST, "--archive-base-interval", bases, "--archive-retention", retention]
    };
    let bases = || objects(directory.path(), 0, "base");
    let mut cluster = Cluster::start(1, &flags("50ms", "0"));
    archived(&cluster, 1);
    eventually("four bases", || {
        write(&cluster, 1, 0..1);
        (bases().len() >= 4).then_some(()).ok_or(())
    });
    assert!(cluster.terminate(1).success());
    let before = bases();
    let needed = before.iter().nth_back(1).unwrap();
    let file = needed.file.clone();
    let content = fs::read(&file).unwrap();
    let modified = fs::metadata(&file).unwrap().modified().unwrap();
    let replace = |content: &[u8]| {
        fs::write(&file, content).and_then(|()| fs::File::open(&file)?.set_modified(modified))
    };
    replace(&content[..content.len() - 1]).unwrap();
    cluster.restart_with(1, &flags("1h", "1ms"));
    wait_for_alarm(&cluster, 1, "keeps its expired archive objects");
    assert_eq!(bases()[0], before[0]);

    replace(&content).unwrap();
    cluster.restart_with(1, &flags("1h", "1ms"));
    eventually("the deletion", || cluster.log(1).contains("deleted expired").then_some(()).ok_or(()));
    write(&cluster, 1, 7..8);
    archived(&cluster, 1);
    let first = objects(directory.path(), 0, "log").remove(0);
    assert!(bases()[0] == *needed && first.last >= needed.last && replays(&url, "latest", 7));
}

#[test]
fn a_follower_records_its_adoption_and_the_leader_uploads_a_base_after_it() {
    let s3 = S3::start();
    let cluster = Cluster::start(3, &s3.with(&["--archive", URL, FAST]));
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    write(&cluster, leader, 0..5);
    let before = archived(&cluster, leader);
    eventually("an adoption", || {
        redis::cmd("KV.MEMBER").arg("ADOPT").arg(leader).exec(&mut cluster.connect(follower))
    });
    eventually("a base after the dispute", || {
        let group = listed(&s3);
        let end = group["disputes"][0]["last"].as_u64();
        let base = group["bases"].as_array().and_then(|bases| bases.last()?.as_u64());
        let is_settled = group["disputes"][0]["node"] == follower && end >= before.as_u64() && base >= end;
        if is_settled { Ok(()) } else { Err(group) }
    });
    archived(&cluster, cluster.leader());
    kvstore(&s3.with(&["archive", "verify", URL])).unwrap();
}

#[test]
fn a_node_with_a_wrong_key_uploads_nothing_and_keys_can_be_rotated() {
    let s3 = S3::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    let flags = s3.with(&["--archive", URL, FAST, "--archive-key-file", file.path().to_str().unwrap()]);
    let [old, new] = ["1", "2"].map(|digit| digit.repeat(64) + "\n");
    fs::write(&file, &old).unwrap();
    let mut cluster = Cluster::start(1, &flags);
    write(&cluster, 1, 0..5);
    archived(&cluster, 1);
    assert!(cluster.terminate(1).success());
    let before = s3.bucket().objects.clone();
    fs::write(&file, &new).unwrap();
    for (flags, alarm) in [(&flags, "another key"), (&s3.with(&["--archive", URL]), "is encrypted; pass")] {
        cluster.restart_with(1, flags);
        write(&cluster, 1, 5..10);
        wait_for_alarm(&cluster, 1, alarm);
    }
    assert!(s3.bucket().objects == before);
    fs::write(&file, new + &old).unwrap();
    cluster.restart_with(1, &flags);
    archived(&cluster, 1);
    assert_eq!(listed(&s3)["gaps"], json!([]));
    assert!(!s3.bucket().objects.values().any(|content| contains(content, "plaintext")));
}

#[test]
fn neither_a_rolled_back_disk_nor_a_second_bootstrap_writes_into_the_history() {
    let s3 = S3::start();
    let mut cluster = Cluster::start(1, &s3.with(&["--archive", URL, FAST]));
    archived(&cluster, 1);
    cluster.kill(1);
    let data = cluster.data_dir(1);
    let image = cluster.directory.path().join("image");
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
    cluster.start_node(1);
    write(&cluster, 1, 0..10);
    archived(&cluster, 1);
    assert!(cluster.terminate(1).success());
    let before = s3.bucket().objects.clone();
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&image, &data)).unwrap();
    // First behind the archive, then beyond it.
    for _ in 0..2 {
        cluster.start_node(1);
        wait_for_alarm(&cluster, 1, "rolled back");
        write(&cluster, 1, 100..120);
        cluster.kill(1);
    }
    assert!(s3.bucket().objects == before);
    fs::remove_dir_all(&data).unwrap();
    cluster.start_node(1);
    archived(&cluster, 1);
    assert_eq!(kvstore(&s3.with(&["archive", "list", URL])).unwrap().matches("history ").count(), 2);
}

#[test]
fn a_backup_is_saved_to_a_url_and_verified_there() {
    let s3 = S3::start();
    let cluster = Cluster::start(1, &[]);
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key, "1".repeat(64)).unwrap();
    let key = format!("--archive-key-file={}", key.path().display());
    let endpoint = endpoint(&cluster);
    write(&cluster, 1, 0..3);
    let saved = kvstore(&["backup", "save", &file_url(cluster.directory.path()), &endpoint, &key]).unwrap();
    let url = saved.strip_prefix("saved ").unwrap().split(": ").next().unwrap();
    assert!(kvstore(&["backup", "verify", url, &key]).unwrap().contains("3 keys"));
    assert!(kvstore(&["backup", "show", url]).unwrap_err().contains("is encrypted"));

    // More than one part of an upload.
    for number in 0..11 {
        redis::cmd("SET").arg(number).arg("x".repeat(1 << 20)).exec(&mut cluster.connect(1)).unwrap();
    }
    let save = s3.with(&["backup", "save", URL, &endpoint]);
    let verify = s3.with(&["backup", "verify", URL]);
    assert!(kvstore(&verify).unwrap_err().contains("no such object"));
    kvstore(&save).unwrap();
    assert!(
        kvstore(&verify).unwrap().contains("14 keys")
            && s3.bucket().objects["prefix"].starts_with(b"kvbackup")
    );
    s3.bucket().fails = true;
    assert!(kvstore(&save).unwrap_err().contains("403"));
}
