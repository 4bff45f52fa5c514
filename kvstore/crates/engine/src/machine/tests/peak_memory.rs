//! Snapshots and restores must not hold two copies of the data.

use std::io::{self, Write};

use allocation_counter::measure;
use paxos::{Slot, StateMachine};

use crate::{
    Machine,
    testing::{Replica, new_store, saved},
};

const KEYS: u64 = 2_000;
const VALUE: [u8; 4_000] = [7; _];
const DATA_BYTES: u64 = KEYS * VALUE.len() as u64;

fn filled() -> Machine {
    let mut store = new_store();
    (0..KEYS).for_each(|key| store.space.set(&key.to_le_bytes(), &VALUE));
    Machine::with_store(store, Slot(1))
}

#[test]
fn a_restore_reuses_the_memory_of_the_old_state() {
    let mut machine = filled();
    let snapshot = saved(&machine);
    let extra = measure(|| machine.restore(Slot(2), &mut &snapshot[..]).unwrap()).bytes_max;
    assert!(extra < DATA_BYTES / 10, "{extra} bytes");
    assert_eq!(machine.store().totals().keys, KEYS);
}

/// Keeps what is written, as a group's new values take the place of its old ones.
struct Retain(Vec<Vec<u8>>);

impl Write for Retain {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_snapshot_releases_old_values_as_it_writes_them() {
    // The machine is dropped, so only the snapshot refers to the values.
    let source = filled().snapshot().unwrap();
    let extra = measure(|| source.write_to(&mut Retain(Vec::new())).unwrap()).bytes_max;
    assert!(extra < DATA_BYTES / 10, "{extra} bytes");
}

#[test]
fn without_a_memory_limit_copies_occupy_the_memory_that_loading_them_needs() {
    let mut replica = Replica::new();
    for row in 0..250_u32 {
        replica.call(&[b"APPEND", b"string", &VALUE]);
        replica.call(&[b"HSET", b"hash", &row.to_le_bytes(), &VALUE]);
    }
    for key in ["string", "hash"] {
        let held = measure(|| replica.check(&[(&format!("COPY {key} copy-of-{key}"), ":1")])).bytes_current;
        assert!(held >= 1_000_000, "{key}: {held} bytes");
    }
    let mut restored = Machine::default();
    restored.restore(Slot(1), &mut &saved(&replica.machine)[..]).unwrap();
    assert_eq!(restored.digest(), replica.machine.digest());
}
