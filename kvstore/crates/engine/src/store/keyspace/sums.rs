//! The running totals of a keyspace.

use crate::store::record::Contribution;

/// The sum of the contributions of all records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sums {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) footprint: u64,
    pub(super) digest: u64,
    pub(super) expiring_keys: u64,
    /// The sum of all expiry times, for computing the average TTL.
    pub(super) expiry_times: u128,
}

impl Sums {
    #[inline]
    pub(super) fn add(&mut self, record: &Contribution) {
        self.keys += 1;
        self.bytes += record.bytes;
        self.footprint += record.footprint;
        self.digest = self.digest.wrapping_add(record.digest);
        self.expiring_keys += record.expiring_keys;
        self.expiry_times += u128::from(record.expiry_time);
    }

    #[inline]
    pub(super) fn remove(&mut self, record: &Contribution) {
        self.keys -= 1;
        self.bytes -= record.bytes;
        self.footprint -= record.footprint;
        self.digest = self.digest.wrapping_sub(record.digest);
        self.expiring_keys -= record.expiring_keys;
        self.expiry_times -= u128::from(record.expiry_time);
    }
}
