//! Samples of the keys that a policy may evict.

use super::{
    candidate::Candidate, cursor::Cursor, keyspace::Keyspace, memory::Evictable, prefetch::PREFETCH_BATCH,
    record::Record, state::Store, tier::Pins,
};
use crate::spec::{DATABASES, EvictionPolicy, HASH_SLOTS, hash_slot};

/// The number of keys among which [`Store::victim`] chooses.
const SAMPLE_KEYS: usize = 8;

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

    /// A key to evict, with its database: the least recently written of a few. Unlike
    /// [`sample`](Self::sample), this uses only replicated data. `random` returns a number below its
    /// argument.
    pub(crate) fn victim(
        &self,
        evictable: Evictable,
        random: impl Fn(usize) -> usize,
    ) -> Option<(u8, &Record)> {
        let count = |keyspace: &Keyspace| match evictable {
            Evictable::None => 0,
            Evictable::WithTtl => keyspace.expiring_keys() as usize,
            Evictable::All => keyspace.len() as usize,
        };
        let mut position = random(self.databases().map(|(_, keyspace)| count(keyspace)).sum());
        let (database, keyspace) = self.databases().find(|(_, keyspace)| {
            position.checked_sub(count(keyspace)).map(|rest| position = rest).is_none()
        })?;
        let oldest = if evictable == Evictable::All {
            let first = random(HASH_SLOTS.into()) as u16;
            oldest((first..HASH_SLOTS).chain(0..first).flat_map(|slot| keyspace.walk(slot, 0)))
        } else {
            let index = keyspace.expiry_index();
            let pins = Pins::default();
            let first = random(index.len());
            let keys = (first..index.len()).chain(0..first).filter_map(|at| index.key_at(at, &pins));
            // The index also has the hashes in which only fields expire.
            oldest(keys.filter_map(|key| keyspace.stored(key)).filter(|record| record.expires_at().is_some()))
        };
        Some((database, oldest?))
    }
}

fn oldest<'a>(records: impl Iterator<Item = &'a Record>) -> Option<&'a Record> {
    records.take(SAMPLE_KEYS).min_by_key(|record| record.revision())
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
