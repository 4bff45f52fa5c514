//! A pass that verifies all values of a running machine, in steps.
//!
//! A step shares only its own few records with the machine, so a pass may take days without retaining overwritten values.

use std::io;

use crate::spec::HASH_SLOTS;
use crate::store::{Damage, Record, Store};

/// A step ends after this many bytes of records, or after one larger record.
const STEP_BYTES: usize = 256 << 10;
/// Bounds the time for which a step is collected in the event loop.
const STEP_RECORDS: usize = 512;
/// What a record counts as in addition to its key and value: about the cost of reaching it.
const RECORD_BYTES: usize = 64;

/// Where a [`ScrubStep`] begins. The default is the start of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubPosition {
    database: u8,
    slot: u16,
    position: u64,
}

/// The work that verifies some values. See [`Machine::scrub`](crate::Machine::scrub).
#[derive(Debug)]
pub struct ScrubStep {
    records: Vec<Record>,
    /// Only the first step has it. It has no keys.
    rest: Option<Store>,
    next: Option<ScrubPosition>,
    damage: Damage,
}

impl ScrubStep {
    pub(super) fn new(store: &Store, from: ScrubPosition, damage: Damage) -> Self {
        let rest = (from == ScrubPosition::default()).then(|| {
            let mut rest = store.clone();
            rest.take_databases().for_each(drop);
            rest
        });
        let keyspace = store.database(from.database);
        let mut records = Vec::<Record>::new();
        let mut bytes = 0;
        for slot in from.slot..HASH_SLOTS {
            for record in keyspace.walk(slot, if slot == from.slot { from.position } else { 0 }) {
                let position = record.position();
                // A step cannot begin between two keys with the same position.
                if (bytes >= STEP_BYTES || records.len() >= STEP_RECORDS)
                    && records.last().is_some_and(|last| last.position() != position)
                {
                    return Self {
                        records,
                        rest,
                        next: Some(ScrubPosition { slot, position, ..from }),
                        damage,
                    };
                }
                bytes += record.memory_bytes();
                records.push(record.clone());
            }
        }
        let later =
            store.databases().find(|(number, keyspace)| *number > from.database && !keyspace.is_empty());
        let next = later.map(|(database, _)| ScrubPosition { database, ..ScrubPosition::default() });
        Self { records, rest, next, damage }
    }

    /// Reads the values, which may wait for the disk, until it is `cancelled`. Returns about how many bytes it has read, and
    /// where to continue unless the pass has ended or found damage.
    pub fn run(self, cancelled: &dyn Fn() -> bool) -> (u64, Option<ScrubPosition>) {
        if let Some(store) = self.rest {
            self.damage.check_rest(&store);
        }
        let mut bytes = 0;
        let read = self.records.into_iter().try_for_each(|record| {
            bytes += RECORD_BYTES + record.key().len();
            let checked = self.damage.check_record(&record, |part| {
                bytes += part.bytes();
                if cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
            });
            checked.map(drop)
        });
        (bytes as u64, self.next.filter(|_| read.is_ok() && self.damage.get().is_none()))
    }
}
