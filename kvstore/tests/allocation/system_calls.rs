//! The system calls of a lone command, as `strace` sees them.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use kvstore_testkit::{Cluster, HOST, eventually, run};

const COMMANDS: usize = 500;

/// The calls of `node` while `work` runs, one per line: those of its event loop, or with the flag `-f` those of
/// all threads. `None` if the test is skipped.
fn trace(cluster: &Cluster, node: usize, flags: &[&str], work: impl FnOnce()) -> Option<String> {
    if !kvstore_testkit::has_tool("strace") {
        return None;
    }
    let mut strace = Command::new("strace");
    let output = cluster.directory.path().join("calls");
    strace.args(flags).args(["-p", &cluster.pid(node).to_string(), "-o"]).arg(&output);
    let mut strace = strace.stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(strace.stderr.take().unwrap()).lines();
    if !stderr.any(|line| line.unwrap().contains("attached")) {
        kvstore_testkit::skip(format_args!("strace is not permitted to attach: {}", strace.wait().unwrap()));
        return None;
    }
    work();
    kvstore_testkit::signal(strace.id(), "-TERM");
    strace.wait().unwrap();
    Some(std::fs::read_to_string(output).unwrap())
}

/// Counts only the calls that move data: the number of sleeps and wake-ups depends on the machine.
#[cfg(feature = "wal")]
#[test]
fn a_write_costs_few_system_calls() {
    let cluster = Cluster::start(1, &["--storage", "wal"]);
    let mut client = cluster.connect(1);
    let write = || (0..COMMANDS).for_each(|n| redis::cmd("SET").arg("key").arg(n).exec(&mut client).unwrap());
    let Some(trace) = trace(&cluster, 1, &["-f"], write) else { return };
    // Evidence is saved by the clock, not per write.
    let trace = trace.lines().filter(|call| !call.contains("addressee")).collect::<Vec<_>>().join("\n");
    // One `pwrite64` is the log frame, and the other is the commit marker.
    for (call, each) in [("recvfrom", 1), ("pwrite64", 2), ("fdatasync", 1), ("sendto", 1)] {
        let calls = trace.matches(&format!(" {call}(")).count();
        println!("{calls} calls of {call} for {COMMANDS} writes");
        assert_eq!((calls + COMMANDS / 2) / COMMANDS, each, "{calls} calls of {call} for {COMMANDS} writes");
    }
}

/// Checks all calls of the leader from one reply to the next. On a busy machine many reads coincide with a timer,
/// so this takes the cheapest one.
fn assert_calls_per_read(flags: &[&str], max_calls: usize) {
    let common = ["--storage=memory", "--election-timeout=2s", "--heartbeat-interval=400ms"];
    let cluster = Cluster::start(3, &[&common, flags].concat());
    let leader = cluster.leader();
    // Otherwise the leader may hand over, because tracing makes it slower than its peers.
    let endpoint = format!("--endpoints={HOST}:{}", cluster.resp[leader - 1]);
    eventually("a priority", || {
        let output = run(&["member", "priority", &leader.to_string(), "7", &endpoint]);
        (output.status.success() && cluster.leader() == leader).then_some(()).ok_or(output)
    });
    let mut client = cluster.connect(leader);
    redis::cmd("SET").arg("key").arg("traced").exec(&mut client).unwrap();
    let read = || (0..COMMANDS).for_each(|_| redis::cmd("GET").arg("key").exec(&mut client).unwrap());
    let Some(trace) = trace(&cluster, leader, &[], read) else { return };
    // Only a machine without a fast clock source needs a system call to read the time.
    let calls: Vec<_> = trace.lines().filter(|call| !call.starts_with("clock_gettime")).collect();
    let reads: Vec<_> = calls.split_inclusive(|call| call.contains("traced")).collect();
    assert!(reads.len() >= COMMANDS, "{trace}");
    // The trace may begin and end within a read.
    let cheapest = reads[1..reads.len() - 1].iter().min_by_key(|calls| calls.len()).unwrap();
    assert!(cheapest.len() <= max_calls, "{cheapest:#?}");
}

/// The leader waits for, receives and sends one message of the client and one of a follower.
#[test]
fn a_read_costs_six_system_calls_at_the_leader() {
    assert_calls_per_read(&[], 6);
}

#[test]
fn a_lease_read_costs_three_system_calls() {
    assert_calls_per_read(&["--lease-reads"], 3);
}
