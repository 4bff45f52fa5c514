//! The scrub and the listing of intact values, and of those that the disk has lost. The tests of the server flip bits.

use std::sync::Arc;

use kvstore_blobs::{BlobId, BlobStore as _, MemoryBlobs};
use paxos::{Persistent as _, StateMachine as _};

use super::workload::Workload;
use crate::{
    ClusterVersion, Machine, ScrubPosition, ValueCache,
    events::Feed,
    op,
    testing::{Drive as _, Replica, saved},
};

/// Returns the bytes of each step.
fn scrub(machine: &Machine) -> Vec<u64> {
    let mut next = Some(ScrubPosition::default());
    let steps = std::iter::from_fn(|| {
        let (bytes, later) = machine.scrub(next?).run(&|| false);
        next = later;
        Some(bytes)
    });
    steps.collect()
}

fn listed(machine: &Machine) -> Vec<String> {
    let mut values = Vec::new();
    let mut visit = |_: &str, value: &str| {
        values.push(value.to_owned());
        Ok(())
    };
    machine.freeze_contents().unwrap().list(&mut visit).unwrap();
    values
}

fn scrub_during_random_commands(version: u16) {
    let mut machine = Machine::default();
    Workload::run(version.into(), version, 600, |payload, is_write| {
        let payload = payload.to_vec().into();
        let reply = if is_write { machine.try_apply_one(payload).unwrap() } else { machine.query(payload) };
        if is_write && machine.applied().0.is_multiple_of(20) {
            scrub(&machine);
        }
        reply
    });
    listed(&machine);
    assert_eq!(machine.health(), Ok(()), "cluster version {version}");
}

#[test]
fn no_command_leaves_a_value_at_odds_with_its_digest() {
    scrub_during_random_commands(ClusterVersion::NEWEST.0);
}

#[test]
#[ignore = "slow"]
fn no_command_of_an_older_cluster_version_leaves_a_value_at_odds_with_its_digest() {
    (1..ClusterVersion::NEWEST.0).for_each(scrub_during_random_commands);
}

#[test]
fn a_pass_reads_each_value_of_each_database_once_in_bounded_steps() {
    let mut replica = Replica::new();
    for key in 0..2_000 {
        replica.ask(&format!("SET {{tag}}{key:04} {}", "v".repeat(27)));
        replica.ask(&format!("SET other{key:04} {}", "v".repeat(27)));
        replica.ask(&format!("MOVE other{key:04} {}", key % 3 * 7));
    }
    let steps = scrub(&replica.machine);
    assert_eq!((steps.iter().sum::<u64>(), steps.iter().max()), (4_000 * 100, Some(&(512 * 100))));
}

#[test]
fn a_damaged_value_on_disk_is_reported_and_commands_continue_until_a_restore() {
    let finders: [fn(&Machine); 2] =
        [|it| drop(scrub(it)), |it| assert!(listed(it).contains(&"String, unreadable".into()))];
    for find in finders {
        let blobs = MemoryBlobs::new();
        let open = || {
            let cache = ValueCache::new(Arc::new(blobs.clone()), 1 << 20).unwrap();
            Machine::open(&cache, 0, Feed::default()).unwrap()
        };
        let mut machine = open();
        machine.run(op::UPGRADE, &[&ClusterVersion::NEWEST.to_string()]);
        machine.run(op::SET, &["cold", &"v".repeat(2_000)]);
        let intact = saved(&machine);
        machine.checkpoint().unwrap().write_to(&mut std::io::sink()).unwrap();
        drop(machine);
        let mut machine = open();
        scrub(&machine);
        assert_eq!(machine.health(), Ok(()));
        for id in blobs.list(BlobId::new(0, 0), usize::MAX).unwrap() {
            blobs.corrupt(id);
        }
        find(&machine);
        let error = machine.health().unwrap_err();
        assert!(error.text().contains("wrong checksum"), "{error}");
        assert_ne!(error, paxos::MachineError::new(error.text()), "the error has a kind");
        assert_eq!(machine.run(op::SET, &["other", "value"]), "+OK\r\n");
        assert!(machine.snapshot().is_err());
        machine.restore(machine.applied(), &mut &intact[..]).unwrap();
        scrub(&machine);
        assert_eq!(machine.health(), Ok(()));
    }
}
