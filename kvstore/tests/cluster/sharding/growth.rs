//! Nodes join, fail and leave under load.

use std::{
    net::TcpStream,
    process::{Child, Command, Stdio},
    time::Duration,
};

use kvstore_testkit::{
    Cluster, HOST, eventually, free_ports, missing,
    workloads::{ListAppend, Target},
};

use super::sharded::{all_keys, assert_filled, endpoint, fill, flags, operate, settle};

/// Increments counters with redis-py until its input ends, and prints the number of increments and of errors.
const PYTHON: &str = "
import logging, redis, select, sys
logging.disable()
client, done, errors = redis.RedisCluster(host=sys.argv[2], port=int(sys.argv[1])), 0, []
while not select.select([sys.stdin], [], [], 0.002)[0]:
    try:
        client.incr(f'counter-{done % 50}')
        done += 1
    except redis.RedisError as error:
        errors.append(error)
print(done > 0, sum(int(client.get(f'counter-{key}') or 0) for key in range(50)) - done, errors)
";

/// The same with ioredis.
const JAVASCRIPT: &str = "
const client = new (require('ioredis').Cluster)([{ host: process.argv[2], port: +process.argv[1] }]), errors = [];
let done = 0, sum = 0, has_ended = false;
process.stdin.on('end', () => has_ended = true).resume();
(async () => {
  while (!has_ended) {
    await client.incr(`tally-${done % 50}`).then(() => done++, (error) => errors.push(error.message));
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
  for (let key = 0; key < 50; key++) sum += +await client.get(`tally-${key}`);
  console.log(`${done > 0} ${sum - done} ${JSON.stringify(errors)}`);
  client.disconnect();
})();
";

fn start_clients(port: u16) -> Vec<(&'static str, Child)> {
    let modules = Command::new("npm").args(["root", "--global"]).output().map_or_default(|it| it.stdout);
    let script = |program: &str, flag: &str, text: &str| {
        let mut command = Command::new(program);
        command
            .args([flag, text, &port.to_string(), &HOST.to_string()])
            .env("NODE_PATH", String::from_utf8_lossy(&modules).trim());
        command
    };
    let start = |name, programs: &[&str], flag, import, text, remedy| {
        let works =
            |program: &&&str| script(program, flag, import).output().is_ok_and(|it| it.status.success());
        let Some(program) = programs.iter().find(works) else {
            missing(name, remedy);
            return None;
        };
        Some((
            name,
            script(program, flag, text).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(),
        ))
    };
    let clients = [
        start(
            "redis-py",
            &["python3", "/usr/bin/python3"],
            "-c",
            "import redis",
            PYTHON,
            "install python3-redis",
        ),
        start("ioredis", &["node"], "-e", "require('ioredis')", JAVASCRIPT, "npm install --global ioredis"),
    ];
    clients.into_iter().flatten().collect()
}

#[test]
fn a_cluster_grows_to_six_nodes_and_shrinks_back_under_transactions() {
    let mut cluster = Cluster::start(3, &flags(&["--value-cache", "1mb"]));
    fill(&cluster, 200);
    eventually("sharding", || operate(&cluster, 1, "placement set --sharded --replace-after 1h"));
    let clients = start_clients(cluster.resp[0]);
    operate(&cluster, 1, "placement pause").unwrap();
    for _ in 0..3 {
        cluster.join_node();
    }
    let log = eventually("node 4", || {
        Some(cluster.log(4)).filter(|log| log.contains("serving")).ok_or_else(|| "it is starting".to_owned())
    });
    assert_eq!(log.matches("group started").count(), 1, "a new node opens only the first group: {log}");
    operate(&cluster, 1, "placement resume").unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let target = Target::tcp(&(1..=6).map(|node| endpoint(&cluster, node)).collect::<Vec<_>>());
    let lists = runtime.block_on(async { ListAppend::start_sharded(&target, free_ports(1)[0].into(), 12) });
    settle(&cluster, &[1, 2, 3, 4, 5, 6]);
    let status = operate(&cluster, 6, "status").unwrap();
    assert!(status.contains("placement: 7 groups on 6 nodes, 3 voters each"), "{status}");
    assert!(operate(&cluster, 4, "member remove 2").unwrap_err().contains("kvstore member drain 2 --wait"));
    assert!(operate(&cluster, 4, "member demote 2 --group 3").unwrap_err().contains("placement chooses"));
    assert_eq!(operate(&cluster, 5, "leader").unwrap().lines().count(), 1 + 7);
    for (name, client) in clients {
        let output = client.wait_with_output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout).to_lowercase();
        assert_eq!(output, "true 0 []\n", "{name}: every increment counts once, and none fails");
    }

    // An initial member restarts without the groups that it has deleted, and another node fails during the drain.
    cluster.kill(1);
    cluster.start_node(1);
    operate(&cluster, 2, "member drain 5").unwrap();
    cluster.kill(6);
    operate(&cluster, 2, "member shrink 3").unwrap();
    settle(&cluster, &[1, 2, 3]);
    runtime.block_on(lists.check()).unwrap();
    assert_filled(&cluster, 1, 200);
    for node in [4, 5] {
        assert_eq!(cluster.status(node).unwrap()["groups"].as_array().unwrap().len(), 1);
        cluster.kill(node);
    }
    assert!(operate(&cluster, 3, "placement set --sharded off").unwrap().contains("not sharded"));
    cluster.wait_for_same_digests();
    assert_eq!(all_keys(&cluster, &[1, 2, 3]).iter().filter(|key| key.starts_with("key-")).count(), 200);
}

#[test]
fn a_cluster_that_cannot_be_sharded_says_why() {
    let single = Cluster::start(1, &["--route", "redirect"]);
    assert!(operate(&single, 1, "placement show").unwrap().contains("not sharded"));
    assert!(operate(&single, 1, "placement set --sharded").unwrap_err().contains("only one group"));
    let forwarding = Cluster::start(1, &["--groups", "2"]);
    eventually("the reason", || {
        let error = operate(&forwarding, 1, "placement set --sharded").unwrap_err();
        if error.contains("--route redirect") { Ok(()) } else { Err(error) }
    });
    assert!(operate(&forwarding, 1, "member drain 1").unwrap_err().contains("not sharded"));
}

#[test]
fn a_node_that_can_be_sharded_accepts_the_connections_of_63_peers() {
    let cluster = Cluster::start(1, &["--route", "redirect", "--groups", "2"]);
    let _peers: Vec<_> = (0..2 * 63).map(|_| TcpStream::connect(cluster.peer(1)).unwrap()).collect();
    // Connections are accepted in order, so this one is answered after all of those.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(paxos_transports::tcp::introduction(&cluster.peer(1), Duration::from_secs(30))).unwrap();
    assert!(!cluster.log(1).contains("too many connections"));
}
