//! Every replica runs every script and ends up with the same state.

use kvstore_testkit::{Cluster, eventually};
use redis::cmd;

/// Writes values that depend on the time, random numbers, table iteration order and existing data.
const WRITES: &str = "
    local now = redis.call('time')
    local fields = {}
    for i = 1, 20 do fields['f' .. math.random(100)] = math.random() end
    local text = ''
    for name, value in pairs(fields) do text = text .. name .. string.format('%.17g', value) end
    redis.call('append', KEYS[1], text .. now[1] .. now[2] .. tostring(fields))
    redis.call('set', KEYS[2], redis.sha1hex(text .. redis.call('strlen', KEYS[1])), 'px', 50 + math.random(5000))
    return redis.call('incr', KEYS[3])";

fn run(cluster: &Cluster, node: usize, from: usize, count: usize) {
    let mut client = cluster.connect(node);
    for number in from..from + count {
        let text = format!("text{}", number % 7);
        let hash = format!("hash{number}");
        // Each script is unique and large, so that older ones are evicted from the cache.
        let script = format!("{WRITES} -- {number} {}", "x".repeat(100_000));
        let run = || {
            let mut eval = cmd("EVAL");
            eval.arg(&script).arg(3).arg(&text).arg(&hash).arg("count").query::<i64>(&mut client)
        };
        eventually("a script runs", run);
    }
}

#[test]
#[ignore = "slow"]
fn replicas_agree_after_scripts_kills_and_snapshots() {
    let mut cluster =
        Cluster::start(3, &["--storage", "wal", "--snapshot-entries", "40", "--snapshot-tail", "10"]);
    run(&cluster, 1, 0, 60);
    cluster.kill(2);
    run(&cluster, 3, 60, 150);
    cluster.start_node(2);
    cluster.wait_until_it_reads(2);
    for node in 1..=3 {
        cluster.kill(node);
    }
    for node in 1..=3 {
        cluster.start_node(node);
    }
    cluster.wait_until_it_reads(2);
    run(&cluster, 2, 210, 20);
    eventually("the replicas agree", || {
        let states: Vec<_> = (1..=3)
            .map(|node| {
                let status = cluster.status(node).map_err(|error| error.to_string())?;
                let group = &status["groups"][0];
                Ok((group["applied"].clone(), group["digest"].clone()))
            })
            .collect::<Result<_, String>>()?;
        if states.windows(2).all(|pair| pair[0] == pair[1]) { Ok(()) } else { Err(format!("{states:?}")) }
    });
    // Every node has cached the last script and evicted the first.
    for node in 1..=3 {
        let mut exists = cmd("SCRIPT");
        exists.arg("EXISTS");
        for number in [0, 229] {
            let script = format!("{WRITES} -- {number} {}", "x".repeat(100_000));
            exists.arg(kvstore::lua::sha1::hex(script.as_bytes()));
        }
        let found: Vec<bool> = exists.query(&mut cluster.connect(node)).expect("the node answers");
        assert_eq!(found, [false, true], "node {node}");
    }
}
