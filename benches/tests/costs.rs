//! Checks that commands need no more allocations than `costs.txt` allows, and that a batch needs only one
//! round of messages and writes.

use allocation_counter::measure;
use bytes::Bytes;
use paxos::core::Config;
use paxos_benches::{costs, internal::Lockstep};

const BASELINE: &str = include_str!("../costs.txt");
/// Uncounted runs that let buffers reach their steady-state size.
const WARM_UP: u64 = 300;
const RUNS: u64 = 300;
/// Allows for occasional buffer growth.
const TOLERANCE: f64 = 0.05;

/// The workload name, which is the last column of a row.
fn name_of(row: &str) -> &str {
    row.split('\t').nth(3).unwrap_or(row)
}

/// Allocations, and bytes allocated, per command.
fn allocated(work: &mut costs::Work) -> (f64, f64) {
    // A shape has no state, so every run costs the same.
    let (warm_up, runs) = if work.name.starts_with("shape") { (0, 1) } else { (WARM_UP, RUNS) };
    work.run(warm_up);
    let counted = measure(|| work.run(runs));
    let commands = (runs * work.per_run) as f64;
    (counted.count_total as f64 / commands, counted.bytes_total as f64 / commands)
}

/// A batch of any size costs one round trip to one other node, because its commands share the messages and
/// writes.
#[test]
fn a_batch_costs_one_round_of_messages_and_writes() {
    for window in [1, 64, 1_000] {
        let mut cluster = Lockstep::new(3, &Config::default());
        let leader = cluster.leader().expect("a new cluster has a leader");
        let command = Bytes::from_static(b"sixteen byte cmd");
        let mut batch = |times| {
            for _ in 0..times {
                cluster.propose(leader, window, &command);
                cluster.settle();
            }
            (cluster.sent, cluster.written)
        };
        let before = batch(WARM_UP);
        let after = batch(RUNS);
        let per_batch = |after: u64, before: u64| (after - before) as f64 / RUNS as f64;
        let messages = per_batch(after.0, before.0);
        let writes = per_batch(after.1, before.1);
        println!("{window} commands: {messages:.2} messages, {writes:.2} writes");
        assert!(messages <= 2.1 && writes <= 2.1, "{window}: {messages} messages, {writes} writes");
    }
}

#[test]
fn allocations_stay_within_the_baseline() {
    let mut worse = Vec::new();
    let all = costs::all();
    for name in BASELINE.lines().map(name_of) {
        if !all.iter().any(|work| work.name == name) {
            worse.push(format!("{name}: costs.txt has a row for a workload that no longer exists"));
        }
    }
    for mut work in all {
        let (count, bytes) = allocated(&mut work);
        println!("{count:.2}\t{bytes:.0}\t{}", work.name);
        let row = BASELINE.lines().find(|row| name_of(row) == work.name);
        let mut before = row.into_iter().flat_map(|row| row.split('\t')).map(str::parse);
        let (Some(Ok(count_before)), Some(Ok(bytes_before))) = (before.next(), before.next()) else {
            worse.push(format!("{}: costs.txt has no row for it", work.name));
            continue;
        };
        let is_worse = |now: f64, before: f64| now > before * (1.0 + TOLERANCE) + 0.01;
        if is_worse(count, count_before) || is_worse(bytes, bytes_before) {
            worse.push(format!(
                "{}: {count:.2} allocations and {bytes:.0} bytes per command, baseline {count_before} and {bytes_before}",
                work.name
            ));
        }
    }
    assert!(
        worse.is_empty(),
        "costs have risen or workloads have changed; if this is intended, run .ci/helpers/costs --update:\n{}",
        worse.join("\n")
    );
}
