//! Detects a damaged key in an engine without checksums.
//!
//! A binary search that a damaged key misleads ends next to that key, or between two keys that do not enclose the wanted one.

use std::io;

use super::{
    engine::{EngineView, Scan, Visit},
    record,
};

pub(super) struct Verified(pub(super) Box<dyn EngineView>);

impl Verified {
    /// Verifies the last entry below `key`, and the first one that is not.
    fn check_around(&self, key: &[u8]) -> io::Result<()> {
        let below = Scan { start: &[], end: key, is_reverse: true };
        let above = Scan { start: key, end: &[u8::MAX; 2], is_reverse: false };
        [below, above].into_iter().try_for_each(|scan| self.check(scan, &mut |_, _| false))
    }

    fn check(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        let mut is_intact = true;
        self.0.scan(scan, &mut |key, stored| {
            is_intact = (scan.start..scan.end).contains(&key) && record::unseal(key, stored).is_ok();
            is_intact && visit(key, stored)
        })?;
        if is_intact {
            Ok(())
        } else {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "an entry is out of order or does not match its checksum",
            ))
        }
    }
}

impl EngineView for Verified {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.get(key)?.map_or_else(|| self.check_around(key).map(|()| None), |stored| Ok(Some(stored)))
    }

    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        self.check_around(scan.start)?;
        self.check_around(scan.end)?;
        self.check(scan, visit)
    }
}
