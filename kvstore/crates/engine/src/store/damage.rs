//! Finds values that have changed without a command, as after a flipped bit.
//!
//! The digest that replicas compare is a sum of digests that were computed at each write, so it cannot show that. A write to
//! such a value either changes that sum on this replica only, or leaves the value at odds with its digest.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use super::{
    record::{Part, Record},
    state::Store,
    tier::checking,
};

/// The longest part of a key that a message shows.
const MAX_SHOWN_KEY_BYTES: usize = 64;

/// The first damage that was found in a machine's state. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Damage(Arc<OnceLock<String>>);

impl Damage {
    #[inline]
    pub(crate) fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    fn report(&self, why: String) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self.0.get_or_init(|| why).clone())
    }

    /// Reports that `record` is not intact.
    pub(crate) fn report_record(&self, record: &Record) -> io::Error {
        let key = &record.key()[..record.key().len().min(MAX_SHOWN_KEY_BYTES)];
        self.report(format!(
            "the value of the key \"{}\" no longer matches its digest; check this node's memory, and restart it unless it has lost its files",
            key.escape_ascii()
        ))
    }

    /// Reads `record`, and reports any damage. Returns the digest of what it has read. Fails if that is impossible, or
    /// `visit` fails.
    pub(crate) fn check_record(
        &self,
        record: &Record,
        visit: impl FnMut(Part<'_>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let reading = checking(|| record.read_parts(visit))
            .map_err(|error| self.report(format!("a value on disk is damaged: {error}")))??;
        if !reading.is_intact {
            self.report_record(record);
        }
        Ok(reading.digest)
    }

    /// Checks the parts of `store` outside its databases that have a cached digest. Returns the names of the damaged ones.
    pub(crate) fn check_rest(&self, store: &Store) -> Vec<&'static str> {
        let is_intact = |record: &Record| record.read_parts(|_| Ok::<_, ()>(())).is_ok_and(|it| it.is_intact);
        let parts = [
            ("the scripts", store.scripts.is_intact()),
            ("the functions", store.functions.is_intact()),
            ("the change stream", store.changes.stream.iter().all(|stream| is_intact(&stream.record))),
        ];
        let damaged: Vec<_> =
            parts.into_iter().filter(|(_, is_intact)| !is_intact).map(|(name, _)| name).collect();
        if let Some(name) = damaged.first() {
            self.report(format!(
                "the digest of {name} no longer matches; check this node's memory, and restart it unless it has lost its files"
            ));
        }
        damaged
    }
}
