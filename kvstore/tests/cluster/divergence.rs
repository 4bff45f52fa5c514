//! A node whose log was altered externally quarantines itself, reports it, and recovers when restarted with
//! an empty disk. So does one whose data directory was restored from an old copy.

use std::{
    fs,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    process::Command,
};

use kvstore_testkit::{Cluster, HOST, eventually, http, run};
use paxos::{Accepted, ClusterId, EntryKind, GroupId, NodeId, WriteBatch, WriteOp, storage::Owner};
use paxos_backends::Backend;
use serde_json::{Value, json};

/// Reads the cluster ID of a data directory.
fn cluster_of(directory: &Path) -> ClusterId {
    let identity = fs::read_to_string(directory.join("identity")).expect("a store has an identity");
    let cluster = identity.lines().find_map(|line| line.strip_prefix("cluster "));
    let cluster = cluster.and_then(|id| u64::from_str_radix(id, 16).ok());
    ClusterId(cluster.expect("the identity names the cluster"))
}

/// Changes the first occurrence of `value` in a group's log, which the store writes with a valid checksum. A later command
/// must overwrite that value: otherwise a repair of the state may precede the quarantine.
pub(crate) async fn alter(directory: &Path, node: u64, group: GroupId, value: &str) {
    let owner = Owner { cluster: cluster_of(directory), node: NodeId(node) };
    let mut store = paxos_backends::open(Backend::Wal, directory, owner).expect("the store opens");
    let recovered = store.recover().await.expect("the store is intact");
    for slot in recovered.groups[&group].index.keys() {
        let mut held = store.read(group, *slot..slot.next(), 0).await.expect("the slot is intact");
        let Some((slot, Accepted { ballot, mut entry })) = held.pop() else {
            continue;
        };
        let found = entry.payload.windows(value.len()).position(|it| it == value.as_bytes());
        let Some(position) = found.filter(|_| entry.kind == EntryKind::Commands) else { continue };
        let mut payload = entry.payload.to_vec();
        payload[position + value.len() - 1] ^= 1;
        entry.payload = payload.into();
        let accept = WriteOp::Accept { group, slot, ballot, entry };
        let batch = WriteBatch { sync: true, ops: vec![accept] };
        store.write(batch).await.expect("the write succeeds");
        store.close().await.expect("the store closes");
        return;
    }
    panic!("the log of group {group} lacks {value}");
}

fn group_of(status: &Value, group: usize) -> &Value {
    &status["groups"][group]
}

/// Waits until the node's status satisfies `holds`.
fn until(cluster: &Cluster, node: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let status = cluster.status(node).map_err(|error| error.to_string())?;
        if holds(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn write(cluster: &Cluster, node: usize, round: usize) {
    let mut client = cluster.connect(node);
    for key in 0..40 {
        let set = || {
            redis::cmd("SET").arg(format!("key-{key}")).arg(format!("round {round}")).query::<()>(&mut client)
        };
        eventually("writing", set);
    }
}

fn applied(status: &Value) -> Vec<Value> {
    let groups = status["groups"].as_array().into_iter().flatten();
    groups.map(|group| group["hash"].clone()).collect()
}

/// Waits until nodes 1 and 3 report the same log hashes. Their logs may still grow, because recording a disk
/// ID is a membership change.
fn until_both_have_applied_the_same(cluster: &Cluster) {
    until(cluster, 3, "n3 has applied what n1 has", |status| {
        let first = cluster.status(1);
        first.is_ok_and(|first| first["ready"] == true && applied(&first) == applied(status))
    });
}

#[test]
fn a_node_with_an_altered_log_is_quarantined_until_its_disk_is_wiped() {
    let mut cluster = Cluster::start(3, &["--groups", "2", "--storage", "wal"]);
    write(&cluster, 1, 0);
    write(&cluster, 1, 1);
    until_both_have_applied_the_same(&cluster);

    cluster.terminate(3);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(alter(&cluster.data_dir(3), 3, GroupId(0), "round 0"));
    cluster.start_node(3);
    let status = until(&cluster, 3, "n3 is quarantined", |status| {
        let why = group_of(status, 0)["out_of_sync"].as_str().unwrap_or_default();
        why.contains("quarantined") && why.contains("move its data directory away")
    });
    assert_eq!(status["ready"], false);
    assert!(status["alarms"].to_string().contains("quarantined"), "{status}");
    until(&cluster, 3, "the other group stays in sync", |status| group_of(status, 1)["in_sync"] == true);
    write(&cluster, 1, 2);

    cluster.terminate(3);
    let socket = cluster.directory.path().join("notify");
    let supervisor = UnixDatagram::bind(&socket).unwrap();
    let variable = format!("NOTIFY_SOCKET={}", socket.display());
    cluster.wrapper = vec!["env", variable.leak(), "WATCHDOG_USEC=300000"];
    cluster.start_node(3);
    cluster.wrapper.clear();
    let status = until(&cluster, 3, "the quarantine survives a restart", |status| {
        status["conditions"] == json!({"0": {"name": "quarantined"}})
    });
    assert_eq!(status["alarm_details"][0]["kind"], "quarantined", "{status}");
    let probe = |path| http::get(cluster.http[2], path).unwrap().status;
    assert_eq!(["/livez", "/livez?restart", "/readyz"].map(probe), [503, 200, 503]);
    supervisor.set_read_timeout(Some(kvstore_testkit::TIMEOUT)).unwrap();
    let notifications = std::iter::repeat_with(|| {
        let mut buffer = [0; 256];
        let length = supervisor.recv(&mut buffer).expect("the node keeps feeding the watchdog");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    });
    let in_quarantine = notifications.take(10_000).skip_while(|it| !it.contains("quarantined"));
    assert_eq!(in_quarantine.filter(|it| it.starts_with("WATCHDOG=1")).take(3).count(), 3);
    drop(supervisor);

    cluster.terminate(3);
    fs::remove_dir_all(cluster.data_dir(3)).expect("the data directory is removed");
    cluster.start_node(3);
    until(&cluster, 3, "n3 is ready again", |status| status["ready"] == true);
    until_both_have_applied_the_same(&cluster);
}

#[test]
fn with_automatic_membership_a_quarantined_node_rebuilds_itself_and_keeps_its_old_data() {
    let mut cluster = Cluster::start(3, &["--storage", "wal", "--cluster-id", "shop"]);
    write(&cluster, 1, 0);
    write(&cluster, 1, 1);
    until_both_have_applied_the_same(&cluster);
    cluster.terminate(3);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(alter(&cluster.data_dir(3), 3, GroupId(0), "round 0"));

    let flags = format!("--voters 3 --discover {} --peer {}", cluster.peer(1), cluster.peer(3));
    cluster.flags.extend(flags.split(' ').map(String::from));
    cluster.start_node(3);
    until(&cluster, 3, "n3 is rebuilt", |status| {
        status["ready"] == true && status["automatic_membership"].to_string().contains("and rebuilt")
    });
    cluster.wait_for_same_digests();
    assert_eq!(cluster_of(&cluster.data_dir(3).join("quarantined")), cluster_of(&cluster.data_dir(3)));
}

/// Three nodes: the leader, a follower of which an image was taken, and the other follower.
struct Imaged {
    cluster: Cluster,
    nodes: [usize; 3],
    image: PathBuf,
}

impl Imaged {
    fn new() -> Self {
        let mut cluster = Cluster::start(3, &["--storage", "wal"]);
        (1..=3).for_each(|node| _ = until(&cluster, node, "the node is ready", |it| it["ready"] == true));
        let leader = cluster.leader();
        let restored = leader % 3 + 1;
        let other = (leader + 1) % 3 + 1;
        let image = cluster.directory.path().join("image");
        cluster.kill(restored);
        let copied = Command::new("cp").arg("-a").arg(cluster.data_dir(restored)).arg(&image).status();
        assert!(copied.is_ok_and(|status| status.success()));
        cluster.start_node(restored);
        until(&cluster, restored, "the node is back", |status| status["ready"] == true);
        Self { cluster, nodes: [leader, restored, other], image }
    }

    /// Has writes acknowledged by the leader and the imaged node only. Then restores the image, and leaves all
    /// nodes stopped.
    fn write_and_restore(&mut self) {
        let Self { cluster, nodes: [leader, restored, other], image } = self;
        cluster.kill(*other);
        write(cluster, *leader, 1);
        // A few more saves ensure that the leader's evidence and commit index cover those writes.
        let saved = || fs::read(evidence_file(&cluster.data_dir(*leader))).unwrap_or_default();
        for _ in 0..5 {
            let before = saved();
            eventually("the evidence is saved", || {
                let _ = redis::cmd("INCR").arg("later").exec(&mut cluster.connect(*leader));
                if saved() == before { Err(()) } else { Ok(()) }
            });
        }
        cluster.kill(*leader);
        cluster.kill(*restored);
        fs::remove_dir_all(cluster.data_dir(*restored)).expect("the data directory is removed");
        fs::rename(image, cluster.data_dir(*restored)).expect("the image is restored");
        // The node would notice a file copy, but not an image of its disk.
        fs::remove_file(cluster.data_dir(*restored).join("origin")).expect("a record of the files' origin");
    }
}

fn evidence_file(directory: &Path) -> PathBuf {
    let groups = fs::read_dir(directory.join("snapshots")).expect("the node has a snapshot store");
    let mut files = groups.filter_map(|group| Some(group.ok()?.path().join("evidence")));
    files.find(|file| file.exists()).expect("the node has saved its evidence")
}

fn until_alarm(cluster: &Cluster, node: usize, text: &str) -> String {
    until(cluster, node, text, |status| status["alarms"].to_string().contains(text))["alarms"].to_string()
}

fn last_key(cluster: &Cluster, node: usize) -> Option<String> {
    eventually("reading", || redis::cmd("GET").arg("key-39").query(&mut cluster.connect(node)))
}

#[test]
fn the_restarted_leader_stops_a_node_that_was_restored_from_an_image() {
    let mut imaged = Imaged::new();
    imaged.write_and_restore();
    let Imaged { mut cluster, nodes: [leader, restored, other], .. } = imaged;
    cluster.start_node(leader);
    cluster.start_node(restored);
    until_alarm(&cluster, restored, "was rolled back to an older state");
    let check_quorum = |cluster: &Cluster| {
        redis::cmd("SENTINEL").arg(&["CKQUORUM", "mymaster"]).query::<String>(&mut cluster.connect(leader))
    };
    assert!(check_quorum(&cluster).is_err());
    cluster.start_node(other);
    assert_eq!(last_key(&cluster, other).as_deref(), Some("round 1"));
    eventually("the quarantined node is alive, but does not count", || match check_quorum(&cluster) {
        Ok(reply) if reply.starts_with("OK 2 usable") => Ok(()),
        other => Err(other),
    });
}

#[test]
fn after_a_fork_the_restored_node_is_blamed_and_the_lost_writes_can_be_exported() {
    let mut imaged = Imaged::new();
    let [leader, restored, other] = imaged.nodes;
    imaged.write_and_restore();
    let mut cluster = imaged.cluster;
    // The follower has no evidence, as after a power failure.
    fs::remove_file(evidence_file(&cluster.data_dir(other))).unwrap();
    cluster.start_node(restored);
    cluster.start_node(other);
    write(&cluster, other, 2);

    for _ in 0..2 {
        cluster.start_node(leader);
        let alarm =
            until_alarm(&cluster, leader, &format!("because the disk of node {restored} was rolled back"));
        assert!(alarm.contains("only copy") && alarm.contains("backup save"), "{alarm}");
        cluster.kill(leader);
    }
    assert_eq!(last_key(&cluster, other).as_deref(), Some("round 2"));
    let [file, directory] = [cluster.directory.path().join("export"), cluster.data_dir(leader)]
        .map(|it| it.display().to_string());
    assert!(run(&["backup", "save", &file, "--data-dir", &directory]).status.success());
    assert_eq!(last_key(&Cluster::start(1, &["--restore", &file]), 1).as_deref(), Some("round 1"));
}

/// A metric of a node, summed over its groups.
fn metric(cluster: &Cluster, node: usize, name: &str) -> std::io::Result<u64> {
    let page = http::metrics(cluster.http[node - 1])?;
    let samples =
        page.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once(' '));
    Ok(samples.map(|(_, value)| value.parse::<u64>().expect("an integer")).sum())
}

#[test]
fn nodes_that_restored_a_snapshot_or_replayed_the_log_raise_no_digest_alarm() {
    let mut cluster = Cluster::start(3, &["--storage", "wal"]);
    let mut client = cluster.connect(1);
    for command in [
        "SET string v EX 1000",
        "HSET hash a 1 b 2",
        "RPUSH list a b c",
        "SADD set a b c",
        "SPOP set",
        "ZADD sorted 1 a 2 b",
        "XADD stream * a 1",
        "EVAL return(1) 0",
        "SELECT 1",
        "SET other v",
    ] {
        let mut words = command.split(' ');
        let mut command = redis::cmd(words.next().expect("a name"));
        command.arg(words.collect::<Vec<_>>());
        eventually("writing", || command.query::<redis::Value>(&mut client));
    }
    let mut third = cluster.connect(3);
    eventually("saving", || redis::cmd("KV.SNAPSHOT").arg("SAVE").query::<redis::Value>(&mut third));
    cluster.kill(3);
    cluster.start_node(3);
    let joined = cluster.join_node();

    for node in [3, joined] {
        eventually("the node takes part in two comparisons", || {
            write(&cluster, 1, node);
            match metric(&cluster, node, "paxos_digests_total") {
                Ok(2..) => Ok(()),
                other => Err(other),
            }
        });
    }
    for node in 1..=joined {
        assert_eq!(metric(&cluster, node, "paxos_alarms_total").unwrap(), 0, "{}", cluster.log(node));
    }
}

#[test]
fn every_node_serves_again_after_it_has_adopted_the_data_of_another() {
    let cluster = Cluster::start(3, &["--storage", "wal"]);
    for node in 1..=3 {
        write(&cluster, node, node);
        eventually("adopting", || {
            redis::cmd("KV.MEMBER").arg("ADOPT").arg(node % 3 + 1).exec(&mut cluster.connect(node))
        });
        assert_eq!(last_key(&cluster, node), Some(format!("round {node}")));
        write(&cluster, node, 0);
        until_alarm(&cluster, node, "was repaired with a peer's state");
    }
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    for (words, expected) in [
        (&["adopt", "2", "--force"][..], "the replicas are equal"),
        (&["dismiss", "2"], "reports no replaced state"),
    ] {
        let ran = run(&[&["member"], words, &["--endpoints", &endpoint]].concat());
        let text = String::from_utf8_lossy(&[&ran.stdout[..], &ran.stderr[..]].concat()).into_owned();
        assert!(text.contains(expected), "{ran:?}");
    }
    let compared = run(&["member", "diff", "--endpoints", &format!("{HOST}:{}", cluster.resp[0])]);
    assert!(
        compared.status.success() && String::from_utf8_lossy(&compared.stdout).contains("nodes 1, 2, 3"),
        "{compared:?}"
    );
}
