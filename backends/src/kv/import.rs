//! The first state of a cluster, from an unreplicated database.

use std::fmt;

use paxos::Slot;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    allowance::Reader,
    fault::{Error, Fault, Kind},
    key::Key,
    store::Store,
    transaction::Transaction,
    view::Table,
};

/// Receives the entries of [`KvService::import`](super::KvService::import), in any number and order.
pub struct Import<'a> {
    store: &'a mut Store,
    /// The first error fails the import, even if the service ignores it.
    result: Result<(), Fault>,
}

impl<'a> Import<'a> {
    pub(super) const fn new(store: &'a mut Store) -> Self {
        Self { store, result: Ok(()) }
    }

    /// Sets the value of `key`.
    pub fn put<K: Key, V: Serialize + DeserializeOwned>(
        &mut self,
        table: Table<K, V>,
        key: &K,
        value: &V,
    ) -> Result<(), Fault> {
        self.result = self.result.clone().and_then(|()| {
            let mut transaction = Transaction::begin(self.store)?;
            let outcome: Result<_, Error<String>> =
                transaction.run(Reader::Unlimited, |it| Ok(it.put(table, key, value)?))?;
            transaction.commit(self.store, Slot::ZERO);
            outcome.map_err(|error| Kind::Refused.because(error.to_string()))
        });
        self.result.clone()
    }

    pub(super) fn finish(self) -> Result<(), Fault> {
        self.result
    }
}

impl fmt::Debug for Import<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Import").finish_non_exhaustive()
    }
}
