//! What a restored cluster holds.

use std::path::Path;

use kvstore_testkit::{Cluster, HOST, eventually, has_tool, manual, program, run};
use serde_json::Value;

use super::archive::{Archive, ask};
use crate::everything;

#[test]
fn the_manual_undoes_a_flushall() {
    if ["redis-cli", "curl"].into_iter().all(has_tool) {
        let page = include_str!("../../../../paxos/book/operations/point-in-time.md");
        let output = manual::run_section(page, "Undo a `FLUSHALL`", Path::new(program()));
        assert!(output.ends_with("hello\n"), "{output}");
    }
}

#[test]
fn every_type_is_restored_to_disk_after_the_cluster_version_rose() {
    let archive = Archive::new();
    let on_disk = ["--value-cache", "1"];
    let mut old = archive.cluster(1, &["--hold-level"]);
    ask::<()>(&old, "SET early 1");
    assert_eq!(old.status(1).unwrap()["level"], 1);
    let early = archive.catch_up(&old);
    old.restart_with(1, &[&archive.flags()[..], &on_disk].concat());
    let mut client = old.connect(1);
    for command in [everything::before(), everything::after()].concat() {
        everything::ask(&mut client, &command);
    }
    let values = everything::values(&mut client);
    // A graceful shutdown uploads the last writes.
    assert!(old.terminate(1).success());
    assert_eq!(archive.objects("0/base").len(), 1, "the replay must cross the upgrade");
    assert_eq!(ask::<Vec<String>>(&archive.restore(&early, &[]).unwrap(), "KEYS *"), ["early"]);
    let new = archive.restore("latest", &on_disk).unwrap();
    ask::<()>(&new, "SCRIPT LOAD 'return 42'");
    assert_eq!(everything::values(&mut new.connect(1)), values);
}

#[test]
fn a_flushall_of_several_groups_is_undone_into_another_number_of_groups_and_nodes() {
    let archive = Archive::new();
    let old = archive.cluster(1, &["--groups", "3"]);
    for key in 0..30 {
        ask::<()>(&old, &format!("SET key{key} {key:05000} PXAT FAR"));
    }
    ask::<()>(&old, "FLUSHALL");
    ask::<()>(&old, "SET later 1");
    archive.catch_up(&old);

    let point = archive.before(&["--command", "FLUSHALL"]);
    let new = Cluster::start(
        3,
        &["--restore", &archive.url, "--restore-to", &point, "--groups=2", "--value-cache=1"],
    );
    new.wait_for_same_digests();
    assert_eq!(ask::<String>(&new, "GET key7"), format!("{:05000}", 7));
    assert_eq!([ask::<u64>(&new, "DBSIZE"), ask(&new, "PEXPIRETIME key7")], [30, 4_000_000_000_000]);
    assert_eq!(ask::<Vec<String>>(&archive.restore("latest", &[]).unwrap(), "KEYS *"), ["later"]);
    for (point, why) in [
        ("5", "write GROUP:5"),
        ("3:5", "no group 3"),
        ("0:9999", "ends with slot"),
        ("2001-01-01T00:00:00Z", "begins with slot"),
    ] {
        let error = archive.restore(point, &[]).err().unwrap();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn a_time_or_the_slot_of_one_group_applies_to_all_groups() {
    let archive = Archive::new();
    let old = archive.cluster(1, &["--groups", "3"]);
    // `a` and `b` are in different groups, and the third group is idle.
    for line in ["SET a 1", "SET b 1", "DEL a", "SET b 2"] {
        ask::<()>(&old, line);
        archive.catch_up(&old);
    }
    let values = |point: &str| {
        ask::<Vec<Option<u8>>>(&archive.restore(point, &["--groups", "1"]).unwrap(), "MGET a b")
    };
    assert_eq!(values(&archive.before(&["--command", "del"])), [Some(1), Some(1)]);
    let listed = archive.run(&["log", "--command", "del"]).unwrap();
    let time = listed.lines().nth(1).unwrap().split(' ').next().unwrap();
    assert_eq!(values(time), [None, Some(1)]);
    assert_eq!(archive.run(&["log", "--since", time, "--until", time]).unwrap(), listed);
}

#[test]
fn a_restore_stops_between_two_commands_of_one_slot() {
    let archive = Archive::new();
    let old = archive.cluster(1, &[]);
    let mut round = 0;
    let point = eventually("a pipeline shares a slot", || {
        round += 1;
        let marker = format!("marker{round}");
        redis::pipe().set("a", round).del(&["a", &marker]).set("a", 0).exec(&mut old.connect(1)).unwrap();
        archive.catch_up(&old);
        Some(archive.before(&["--key", &marker])).filter(|point| point.contains('+')).ok_or(())
    });
    assert_eq!(ask::<u32>(&archive.restore(&point, &[]).unwrap(), "GET a"), round);
    assert!(archive.restore(&format!("{point}00"), &[]).err().unwrap().contains("has only"));
}

#[test]
fn ttls_are_replayed_at_their_original_times_and_then_expire() {
    let archive = Archive::new();
    let old = archive.cluster(1, &[]);
    let mut client = old.connect(1);
    redis::pipe()
        .atomic()
        .pset_ex("kept", 1, 50)
        .pset_ex("gone", 1, 50)
        .persist("kept")
        .exec(&mut client)
        .unwrap();
    ask::<()>(&old, "DEL kept");
    eventually("the key expires", || if ask(&old, "EXISTS gone") { Err(()) } else { Ok(()) });
    archive.catch_up(&old);
    let new = archive.restore(&archive.before(&["--command", "del"]), &[]).unwrap();
    eventually("the key expires again", || if ask(&new, "EXISTS gone") { Err(()) } else { Ok(()) });
    assert_eq!(ask::<Option<u8>>(&new, "GET kept"), Some(1));
}

#[test]
fn the_log_finds_keys_in_transactions_and_scripts_and_hides_passwords() {
    let archive = Archive::new();
    let old = archive.cluster(1, &[]);
    let mut client = old.connect(1);
    let lines = "ACL SETUSER app on >secret ~user:* +@all; MSET other user:1; WATCH user:9; MULTI; GET user:2; \
        UNLINK other user:2; EXEC; SELECT 2; FLUSHDB; SELECT 0; AUTH app secret; EVAL 'return 1' 1 user:3";
    for line in lines.split(';') {
        everything::ask(&mut client, &everything::words(line));
    }
    archive.catch_up(&old);
    let commands = |filter: &[&str]| -> Vec<Value> {
        let listed = archive.run(&[&["log", "-o", "json"], filter].concat()).unwrap();
        listed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["command"].take()).collect()
    };
    let all = [
        r#"MSET "other" "user:1""#,
        r#"DEL "other" "user:2""#,
        "FLUSHDB (database 2)",
        r#"EVAL "return 1" "1" "user:3""#,
    ];
    assert_eq!(commands(&[]), all);
    assert_eq!(commands(&["--key", "user:*"]), all[1..]);
    assert_eq!(commands(&["--command", "unlink"]), all[1..2]);
    assert!(archive.run(&["log", "--command", "hset"]).unwrap_err().contains("no archived command matches"));
    assert!(
        archive.run(&["log", "--command", "get"]).unwrap_err().contains("not a command that changes data")
    );
}

#[test]
fn revisions_do_not_repeat_after_a_restore() {
    let archive = Archive::new();
    let write = |cluster: &Cluster| {
        ask::<()>(cluster, "SET key value");
        ask::<u64>(cluster, "KV.REV key")
    };
    let old = archive.cluster(1, &[]);
    let kept = write(&old);
    let point = archive.catch_up(&old);
    let mut last = write(&old);
    for _ in 0..2 {
        let new = archive.restore(&point, &[]).unwrap();
        assert_eq!(ask::<u64>(&new, "KV.REV key"), kept);
        assert!(write(&new) > last);
        last = write(&new);
    }
    assert!(last < 10_u64.pow(14), "Lua would round {last}");
}

#[test]
fn expired_keys_are_inspected_and_only_deleted_ones_are_brought_back() {
    let archive = Archive::new();
    let old = archive.cluster(1, &["--groups", "3"]);
    for line in [
        "SET string old",
        "SET changed old",
        "RPUSH list a b",
        "RPUSH }other a",
        "XADD stream 1-1 f v",
        "XGROUP CREATE stream group 0",
        "HSET hash brief 1 lasting 2",
        "EXPIRE list 3600",
    ] {
        ask::<()>(&old, line);
    }
    let expire = "redis.call('SET','{hash}','v','PX',1)redis.call('HPEXPIRE','hash',1,'FIELDS',1,'brief')";
    redis::cmd("EVAL").arg(expire).arg(1).arg("hash").exec(&mut old.connect(1)).unwrap();
    for line in ["DEL string", "DEL list", "DEL stream", "SET changed new", "RPUSH }other b"] {
        ask::<()>(&old, line);
    }
    archive.catch_up(&old);
    let script = archive.run(&["log", "--command", "eval", "--since", "1h", "-o", "json"]).unwrap();
    let script: Value = serde_json::from_str(&script).unwrap();
    let inspected = archive
        .restore(&format!("{}:{}", script["group"], script["slot"]), &["--restore-without-ttls"])
        .unwrap();
    assert_eq!([ask::<i64>(&inspected, "TTL {hash}"), ask(&inspected, "HLEN hash")], [-1, 2]);

    let (copy, file) =
        (archive.restore(&archive.before(&["--command", "del"]), &[]).unwrap(), archive.path("copy"));
    let kvstore = |words: &[&str], cluster: &Cluster| {
        let output =
            run(&[words, &[file.to_str().unwrap(), "--endpoints", &format!("{HOST}:{}", cluster.resp[0])]]
                .concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    kvstore(&["backup", "save"], &copy);
    let said = kvstore(&["import", "--keep-existing"], &old);
    assert!(said.contains("imported 3 keys") && said.contains("kept 3 keys"), "{said}");
    assert_eq!([ask::<String>(&old, "GET string"), ask(&old, "GET changed")], ["old", "new"]);
    assert_eq!([ask::<u32>(&old, "LLEN list"), ask(&old, "LLEN }other"), ask(&old, "DBSIZE")], [2, 2, 6]);
    assert!(ask::<i64>(&old, "TTL list") > 0 && ask::<bool>(&old, "XGROUP DESTROY stream group"));
}

#[test]
fn a_sharded_restore_refuses_keys_outside_database_0() {
    let archive = Archive::new();
    let old = archive.cluster(1, &["--groups=2"]);
    // In group 0, which the first member loads before it starts.
    redis::pipe().cmd("SELECT").arg(3).set("b", 1).exec(&mut old.connect(1)).unwrap();
    let point = archive.catch_up(&old);
    for groups in ["--groups=2", "--groups=4"] {
        let refusal = archive.restore(&point, &["--route=redirect", "--sharded", groups]).err().unwrap();
        assert!(refusal.contains("keys in database 3"), "{refusal}");
    }
}
