//! Two nodes with data, and node 3 as a witness.

use kvstore_testkit::{Cluster, HOST, eventually, http, run, wire::Client};

const HEALTHY: &str = "3 of 3 voters are up, 1 failure is tolerated NODE";

fn output(args: &[&str]) -> String {
    let output = run(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[track_caller]
fn expect(cluster: &Cluster, line: &str, expected: &str) {
    let line = format!("{line} --endpoints {HOST}:{},{HOST}:{}", cluster.resp[0], cluster.resp[1]);
    eventually(expected, || {
        let text = output(&line.split(' ').collect::<Vec<_>>());
        if text.contains(expected) { Ok(()) } else { Err(text) }
    });
}

fn write(cluster: &Cluster, node: usize, members: std::ops::Range<u32>) {
    cluster.wait_until_it_reads(node);
    for member in members {
        eventually("writing", || redis::cmd("SADD").arg("set").arg(member).exec(&mut cluster.connect(node)));
    }
}

fn count(cluster: &Cluster, node: usize) -> u32 {
    eventually("reading", || redis::cmd("SCARD").arg("set").query(&mut cluster.connect(node)))
}

fn pair() -> Cluster {
    let mut cluster =
        Cluster::start(2, &["--groups", "2", "--snapshot-entries", "20", "--snapshot-tail", "5"]);
    write(&cluster, 1, 0..50);
    cluster.witnesses.push(3);
    cluster.join_node();
    expect(&cluster, "member list", "learner");
    eventually("the promotion", || {
        let promoted =
            run(&["member", "promote", "3", "--endpoints", &format!("{HOST}:{}", cluster.resp[0])]);
        if promoted.status.success() { Ok(()) } else { Err(promoted) }
    });
    expect(&cluster, "status", HEALTHY);
    cluster
}

#[test]
fn no_write_is_lost_when_the_nodes_with_data_fail_in_turn() {
    let mut cluster = pair();
    cluster.kill(2);
    write(&cluster, 1, 50..90);
    cluster.kill(1);
    cluster.start_node(2);
    assert_eq!(count(&cluster, 2), 90);

    // Node 1 now misses more than the witness retains.
    write(&cluster, 2, 90..250);
    expect(&cluster, "status", "do not stop another node");
    cluster.kill(3);
    cluster.start_node(3);
    write(&cluster, 2, 250..251);
    cluster.kill(2);
    cluster.start_node(1);
    expect(&cluster, "status", "unless one catches up from the witness, start node 2");
    cluster.start_node(2);
    assert_eq!(count(&cluster, 1), 251);
    expect(&cluster, "status", HEALTHY);
    cluster.wait_for_same_digests();
}

#[test]
fn operators_see_a_witness_and_clients_do_not() {
    let mut cluster = pair();
    expect(&cluster, "status", "3 (witness) ready");
    expect(&cluster, "leader transfer 3", "node 3 is a witness, which cannot lead");
    assert_eq!(http::get(cluster.http[2], "/livez").unwrap().status, 200);
    assert!(http::metrics(cluster.http[2]).unwrap().contains("paxos_uncovered_voters"));
    assert!(cluster.client(3).is_err());
    let replicas = || Client::of_node(cluster.resp[0]).say("SENTINEL REPLICAS mymaster");
    eventually("one replica is listed", || {
        Some(replicas()).filter(|it| it.starts_with("*1 ")).ok_or_else(replicas)
    });

    assert!(cluster.terminate(3).success());
    expect(&cluster, "status", "one more failure stops writes: start node 3");
    let [directory, file] =
        [cluster.data_dir(3), cluster.directory.path().join("backup")].map(|path| path.display().to_string());
    assert!(output(&["backup", "save", &file, "--data-dir", &directory]).contains("belongs to a witness"));
    cluster.kill(2);
    cluster.witnesses = vec![2];
    for (node, advice) in [(2, "omit --witness"), (3, "start with --witness")] {
        let text = output(&cluster.arguments(node).iter().map(String::as_str).collect::<Vec<_>>());
        assert!(text.contains(advice), "{text}");
    }
}
