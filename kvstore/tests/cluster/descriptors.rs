//! A node that has no free file descriptor waits, and then continues.

use std::thread;

use kvstore_testkit::{Cluster, eventually};
use redis::cmd;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

fn value(key: u8) -> Vec<u8> {
    vec![key; 1 << 20]
}

#[test]
fn writes_and_the_scrub_wait_for_a_descriptor_and_nothing_counts_as_lost() {
    let cluster = Cluster::start(1, &["--value-cache", "1mb", "--scrub-interval", "100ms"]);
    let mut client = cluster.connect(1);
    cmd("SET").arg(0).arg(value(0)).exec(&mut client).unwrap();
    let pid = Pid::from_raw(cluster.pid(1).cast_signed());
    let none = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
    let before = prlimit(pid, Resource::Nofile, none).unwrap();
    let writer = thread::spawn(move || {
        for key in 1..24 {
            eventually("a write succeeds", || cmd("SET").arg(key).arg(value(key)).exec(&mut client));
        }
    });
    eventually("several parts of the node wait", || {
        let log = cluster.log(1);
        if log.matches("no file descriptor is free").count() >= 2 { Ok(()) } else { Err(log) }
    });
    prlimit(pid, Resource::Nofile, before).unwrap();
    writer.join().unwrap();
    let mut client = cluster.connect(1);
    for key in 0..24 {
        assert!(cmd("GET").arg(key).query::<Vec<u8>>(&mut client).unwrap() == value(key), "key {key}");
    }
    let log = cluster.log(1);
    assert!(!["rebuild", "damaged", "halt"].iter().any(|word| log.contains(word)), "{log}");
}
