//! Samples of the keys that a policy may evict.

use super::{
    cursor::Cursor, keyspace::Keyspace, prefetch::PREFETCH_BATCH, record::Record, state::Store, tier::Pins,
};
use crate::spec::{DATABASES, EvictionPolicy, HASH_SLOTS, hash_slot};

/// Identifies a key without its name, so that sampling does not have to read the record's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Victim {
    pub(crate) database: u8,
    pub(crate) slot: u16,
    pub(crate) hash: u64,
}

impl Victim {
    pub(crate) const BYTES: usize = 11;

    /// The form in which [`EVICT`](crate::op::EVICT) takes it.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [self.database; Self::BYTES];
        bytes[1..3].copy_from_slice(&self.slot.to_le_bytes());
        bytes[3..].copy_from_slice(&self.hash.to_le_bytes());
        bytes
    }

    pub(crate) const fn decode([database, low, high, hash @ ..]: [u8; Self::BYTES]) -> Self {
        Self { database, slot: u16::from_le_bytes([low, high]), hash: u64::from_le_bytes(hash) }
    }
}

/// A key that may be evicted.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The key.
    pub victim: Victim,
    /// The memory that evicting it frees, approximately.
    pub bytes: u64,
    /// The policy evicts the candidates with the highest values first.
    pub coldness: u64,
}

impl Candidate {
    fn of(database: u8, slot: u16, record: &Record) -> Self {
        let victim = Victim { database, slot, hash: record.hash };
        Self { victim, bytes: record.approximate_footprint(), coldness: 0 }
    }
}

/// The position in each database at which the next sample starts.
///
/// Samples are consecutive runs of keys. This visits every key equally often however the keys are distributed
/// over the hash slots, and reads memory sequentially.
#[derive(Clone, Copy, Debug)]
pub struct Sweep([Cursor; DATABASES as usize]);

impl Default for Sweep {
    fn default() -> Self {
        Self([Cursor::at(fastrand::u16(..HASH_SLOTS)); DATABASES as usize])
    }
}

impl Store {
    /// Returns about `fraction` of the keys that `policy` may evict, ranked by that policy.
    pub fn sample(&self, policy: EvictionPolicy, fraction: f64, sweep: &mut Sweep) -> Vec<Candidate> {
        let mut sample = Vec::new();
        for (database, keyspace) in self.databases() {
            let keys = if policy.is_volatile() { keyspace.expiring_keys() } else { keyspace.len() };
            // Rounding at random keeps small databases from being sampled too often.
            let count = (keys as f64 * fraction + fastrand::f64()) as usize;
            let Some(cursor) = sweep.0.get_mut(usize::from(database)).filter(|_| count > 0) else { continue };
            if policy.is_volatile() {
                sample_expiring(keyspace, database, count, policy, &mut sample);
            } else {
                sample_all(keyspace, database, count.min(keys as usize), cursor, &mut sample);
            }
        }
        if policy.is_random() {
            sample.iter_mut().for_each(|candidate| candidate.coldness = fastrand::u64(..));
        } else if let Some(tracker) = self.accesses().filter(|_| policy != EvictionPolicy::VolatileTtl) {
            tracker.rank(&mut sample);
        }
        sample
    }
}

fn sample_all(keyspace: &Keyspace, database: u8, count: usize, cursor: &mut Cursor, to: &mut Vec<Candidate>) {
    let Cursor { slot: first, position } = *cursor;
    let others = (first + 1..HASH_SLOTS).chain(0..=first).map(|slot| (slot, 0));
    let slots = [(first, position)].into_iter().chain(others);
    let mut records =
        slots.flat_map(|(slot, from)| keyspace.walk(slot, from).map(move |record| (slot, record)));
    to.extend(records.by_ref().take(count).map(|(slot, record)| Candidate::of(database, slot, record)));
    *cursor = records.next().map_or(*cursor, |(slot, record)| Cursor { slot, position: record.position() });
}

/// Keys with a TTL may be rare, so they are taken from the expiry index, at evenly spaced positions. For
/// `volatile-ttl`, half of the sample comes from the start of the index. The other half is still needed,
/// because the first entries may all be hashes that have expiring fields but no TTL of their own.
fn sample_expiring(
    keyspace: &Keyspace,
    database: u8,
    count: usize,
    policy: EvictionPolicy,
    to: &mut Vec<Candidate>,
) {
    let index = keyspace.expiry_index();
    let count = count.min(index.len());
    let first = if policy == EvictionPolicy::VolatileTtl { count.div_ceil(2) } else { 0 };
    let step = (index.len().saturating_sub(first) / (count - first).max(1)).max(1);
    let spaced = (first + fastrand::usize(..step)..index.len()).step_by(step);
    let pins = Pins::default();
    let keys: Vec<_> =
        (0..first).chain(spaced).filter_map(|position| index.key_at(position, &pins)).collect();
    for keys in keys.chunks(PREFETCH_BATCH) {
        keyspace.prefetch(keys.iter().copied());
        to.extend(keys.iter().filter_map(|key| {
            let record = keyspace.stored(key)?;
            Some(Candidate {
                coldness: !record.expires_at()?,
                ..Candidate::of(database, hash_slot(key), record)
            })
        }));
    }
}
