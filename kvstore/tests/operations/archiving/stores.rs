//! Buckets with policies, lifecycle rules and rate limits.

use std::fs;

use kvstore_testkit::{Cluster, eventually};

use super::{
    FAST, archived, endpoint, kvstore, listed,
    s3::{S3, URL},
    wait_for_alarm, write,
};

/// Archives 20 keys, in several segments.
fn fill(s3: &S3) -> Cluster {
    let cluster = Cluster::start(1, &s3.with(&["--archive", URL, FAST]));
    for numbers in [0..0, 0..10, 10..20] {
        write(&cluster, 1, numbers);
        archived(&cluster, 1);
    }
    cluster
}

fn keys(cluster: &Cluster) -> u32 {
    eventually("the keys", || redis::cmd("DBSIZE").query(&mut cluster.connect(1)))
}

#[test]
fn a_restore_needs_only_the_archives_prefix_and_rides_out_throttling_and_broken_downloads() {
    let s3 = S3::start();
    drop(fill(&s3));
    let mut requests = 0;
    s3.bucket().cuts_after = Some(40);
    s3.bucket().refusal = Some(Box::new(move |_, key| {
        requests += 1;
        match requests % 40 {
            _ if !key.starts_with("prefix/") => Some((403, "AccessDenied")),
            ..=6 if requests < 90 => Some((503, "SlowDown")),
            _ => None,
        }
    }));
    let restored = Cluster::start(1, &s3.with(&["--restore", URL]));
    assert_eq!(keys(&restored), 20);
    assert!(restored.log(1).contains("retrying for another"), "{}", restored.log(1));
}

#[test]
fn a_backup_with_the_name_of_an_archive_is_not_taken_for_it() {
    let s3 = S3::start();
    let mut cluster = Cluster::start(1, &[]);
    kvstore(&s3.with(&["backup", "save", URL, &endpoint(&cluster)])).unwrap();
    cluster.restart_with(1, &s3.with(&["--archive", URL, FAST]));
    write(&cluster, 1, 0..3);
    archived(&cluster, 1);
    let refused = Cluster::start_without_waiting(1, &s3.with(&["--restore", URL]));
    eventually("a refusal", || {
        Some(refused.log(1)).filter(|log| !log.contains("both an archive and a backup")).map_or(Ok(()), Err)
    });
    assert_eq!(keys(&Cluster::start(1, &s3.with(&["--restore", &format!("{URL}/")]))), 3);
}

#[test]
fn objects_in_cold_storage_are_replaced_by_a_new_base() {
    let s3 = S3::start();
    let mut cluster = fill(&s3);
    assert!(cluster.terminate(1).success());
    let mut cold: Vec<_> =
        s3.bucket().objects.keys().filter(|name| !name.contains("/log/")).cloned().collect();
    s3.bucket().refusal = Some(Box::new(move |method, key| {
        cold.retain(|name| method != "PUT" || name != key);
        (method == "GET" && cold.iter().any(|name| name == key)).then_some((403, "InvalidObjectState"))
    }));
    cluster.start_node(1);
    write(&cluster, 1, 20..21);
    archived(&cluster, 1);
    assert_eq!(keys(&Cluster::start(1, &s3.with(&["--restore", URL]))), 21);
}

#[test]
fn a_bucket_with_object_lock_raises_an_alarm_that_names_the_setting() {
    let s3 = S3::start();
    s3.bucket().refusal =
        Some(Box::new(|method, _| (method == "PUT").then_some((400, "Content-MD5 is required"))));
    wait_for_alarm(&Cluster::start(1, &s3.with(&["--archive", URL])), 1, "AWS_CHECKSUM_ALGORITHM");
}

#[test]
fn credentials_are_rotated_without_a_restart() {
    let s3 = S3::start();
    let cluster = fill(&s3);
    s3.bucket().key_id = Some("next-id");
    write(&cluster, 1, 20..21);
    wait_for_alarm(&cluster, 1, "403");
    fs::write(&s3.secret, "[default]\naws_access_key_id = next-id\naws_secret_access_key = next\n").unwrap();
    archived(&cluster, 1);
}

#[test]
fn retention_works_without_bulk_deletion_and_ignores_a_likely_typo() {
    let s3 = S3::start();
    let flags = |retention| s3.with(&["--archive", URL, FAST, "--archive-base-interval=50ms", retention]);
    let mut cluster = Cluster::start(1, &flags("--archive-retention=0.001"));
    eventually("four bases", || {
        write(&cluster, 1, 0..1);
        (cluster.log(1).matches("archived a base").count() >= 4).then_some(()).ok_or(())
    });
    let log = cluster.log(1);
    let first = listed(&s3)["bases"][0].as_u64();
    assert!(log.contains("is ambiguous, so nothing is deleted") && !log.contains("deleted expired"), "{log}");
    cluster.restart_with(1, &flags("--archive-retention=1ms"));
    eventually("the deletion", || cluster.log(1).contains("deleted expired").then_some(()).ok_or(()));
    assert!(listed(&s3)["bases"][0].as_u64() > first);
}
