//! The result of the last quota check.

use std::sync::{
    Arc, PoisonError, RwLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use paxos::metrics::{Counter, Exposition, Gauge, Kind};

use super::memory::Memory;
use crate::{coordinator::error::RequestError, platform::Platform, settings::Tuning};

#[derive(Debug, Default)]
pub(crate) struct Quota {
    /// Mirrors `error.is_some()`, so that the common case takes no lock.
    is_exceeded: AtomicBool,
    /// The reply while a disk is full.
    error: RwLock<Option<RequestError>>,
    rejected: Counter,
    pub(crate) usage: Usage,
    pub(crate) memory: Memory,
}

/// The last measurement. Sizes are in bytes, and the `*_full` gauges are 0 or 1.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) disk_free: Gauge,
    pub(crate) disk_used: Gauge,
    pub(crate) disk_reserve: Gauge,
    pub(crate) disk_full: Gauge,
    pub(crate) cluster_full: Gauge,
}

impl Quota {
    pub(crate) fn new(tuning: Arc<Tuning>, platform: &dyn Platform) -> Self {
        Self { memory: Memory::new(tuning, platform.memory_limit().ok().flatten()), ..Self::default() }
    }

    pub(crate) fn set_error(&self, error: Option<RequestError>) {
        let mut current = self.error.write().unwrap_or_else(PoisonError::into_inner);
        self.is_exceeded.store(error.is_some(), Relaxed);
        *current = error;
    }

    /// The reply to commands that add data, while they are rejected.
    pub(crate) fn error(&self) -> Option<RequestError> {
        self.memory.error().or_else(|| self.error.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Relaxed) || self.memory.is_full()
    }

    pub(crate) fn is_own_disk_full(&self) -> bool {
        self.usage.disk_full.get() > 0
    }

    /// Checks a command that adds data, and counts it if it is rejected.
    pub(crate) fn admit(&self) -> Result<(), RequestError> {
        if !self.is_exceeded() {
            return Ok(());
        }
        self.rejected.increment();
        self.error().map_or(Ok(()), Err)
    }

    pub(crate) fn expose(&self, to: &mut Exposition) {
        let usage = &self.usage;
        for (name, help, gauge) in [
            ("kvstore_disk_free_bytes", "Free space on the disk of the data directory", &usage.disk_free),
            ("kvstore_disk_used_bytes", "Used space on the disk of the data directory", &usage.disk_used),
            ("kvstore_disk_floor_bytes", "Free space below which writes are rejected", &usage.disk_reserve),
        ] {
            to.family(name, Kind::Gauge, help);
            to.value(&[], gauge.get());
        }
        self.memory.expose(to);
        let help =
            "1 while memory or this node's disk is full, or (cluster) the disk of the leader or a majority";
        to.family("kvstore_short_of_room", Kind::Gauge, help);
        for (what, value) in [
            ("disk", usage.disk_full.get()),
            ("memory", self.memory.is_full().into()),
            ("cluster", usage.cluster_full.get()),
        ] {
            to.value(&[("what", &what)], value);
        }
        to.family(
            "kvstore_refused_for_room_total",
            Kind::Counter,
            "Commands rejected because memory or disk was full",
        );
        to.value(&[], self.rejected.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_rejected_and_counted_while_a_quota_is_exceeded() {
        let quota = Quota::default();
        let full = RequestError::DiskFull("full".into());
        assert_eq!(quota.admit(), Ok(()));
        quota.set_error(Some(full.clone()));
        assert_eq!(quota.admit(), Err(full));
        quota.set_error(None);
        assert_eq!(quota.admit(), Ok(()));
        let mut to = Exposition::default();
        quota.expose(&mut to);
        assert!(to.into_text().contains("kvstore_refused_for_room_total 1\n"));
    }
}
