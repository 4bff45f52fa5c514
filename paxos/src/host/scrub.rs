//! The decisions of the scrub, which slowly reads a whole log to find damage while peers can still repair it.

use std::time::Duration;

use super::event::Loaded;
use crate::types::Slot;

/// The bytes of entries per read. The store handles one job at a time, so this bounds how long a write is
/// delayed.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// The minimum cost charged for a read, so that many small logs are rate-limited too.
const MIN_COST_BYTES: usize = 4 << 10;

/// One pass over a log, up to the end that it had when the pass began.
pub(crate) struct Scan {
    next: Slot,
    last: Slot,
}

impl Scan {
    pub(crate) const fn new(first: Slot, last: Slot) -> Self {
        Self { next: first, last }
    }

    /// The first and last slot of the next read. `None` once the pass is complete.
    pub(crate) fn range(&self) -> Option<(Slot, Slot)> {
        (self.next <= self.last).then_some((self.next, self.last))
    }

    /// Moves past a read. `first` is the log's first slot now, since it may have been trimmed meanwhile.
    pub(crate) fn advance(&mut self, loaded: &Loaded, first: Slot) {
        self.next = match loaded.last() {
            Some(upto) => upto.next().max(first),
            None if self.next < first => first,
            None => self.last.next(),
        };
    }
}

/// The pause after a read that keeps the scrub within its rate, which must not be zero.
pub(crate) fn pause_for(bytes: usize, bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes.max(MIN_COST_BYTES) as f64 / bytes_per_second as f64)
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    #[test]
    fn a_scan_continues_after_damage_and_trimming_and_ends_at_a_gap() {
        let mut scan = Scan::new(Slot(1), Slot(30));
        scan.advance(&Loaded { damaged: vec![Slot(1), Slot(2)], ..Loaded::default() }, Slot(1));
        assert_eq!(scan.range(), Some((Slot(3), Slot(30))));
        scan.advance(&Loaded::default(), Slot(20));
        assert_eq!(scan.range(), Some((Slot(20), Slot(30))));
        scan.advance(&Loaded::default(), Slot(20));
        assert_eq!(scan.range(), None);
    }
}
