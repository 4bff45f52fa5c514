//! A wrapper that injects faults into any storage.

use std::{boxed::Box, io, ops::Range, time::Duration, vec::Vec};

use async_trait::async_trait;
use bytes::Bytes;
use fastrand::Rng;

use crate::{
    storage::{Recovered, Storage, StorageError, WriteBatch},
    support::SmallMap,
    types::{Accepted, GroupId, Slot},
};

/// A fault to inject into one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The call fails without storing any of its batch.
    Fail,
    /// The batch is stored durably, but the call returns an error, as when a sync fails late.
    FailAfterwards,
    /// Like [`Fault::Fail`], with a disk-full error.
    Full,
    /// The first half of the batch is stored, then the call fails. This violates the contract; use it to
    /// verify that a test detects broken atomicity.
    Tear,
    /// The batch is acknowledged but not stored. This violates the contract; use it to verify that a test
    /// detects lost writes.
    Lie,
    /// One bit is flipped in the first non-empty payload of a read. This violates the contract; use it to
    /// verify that a test detects corruption.
    Flip,
    /// The call takes this long, then succeeds.
    Stall(Duration),
}

/// Wraps a storage and injects faults, either at given calls or at random from a seed.
///
/// Calls of `write` and `read` share one counter, starting at 0. Unsynced writes are buffered until the next
/// synced write, read or close. Dropping the wrapper loses them, like a power failure;
/// [`drop_unsynced`](Self::drop_unsynced) keeps a random prefix instead. Once a call has failed, all later
/// calls fail.
///
/// ```
/// use paxos::testing::storage::{Fault, FaultyStorage};
/// # fn wrap<S: paxos::Storage>(my_storage: S) -> FaultyStorage<S> {
/// FaultyStorage::new(my_storage).at(10, Fault::FailAfterwards)
/// # }
/// ```
#[derive(Debug)]
pub struct FaultyStorage<S> {
    inner: S,
    calls: u64,
    plan: SmallMap<u64, Fault>,
    random: Option<RandomFaults>,
    held_back: Vec<WriteBatch>,
    failed: Option<StorageError>,
}

#[derive(Debug)]
struct RandomFaults {
    random: Rng,
    one_in: u64,
    faults: Vec<Fault>,
}

impl<S: Storage> FaultyStorage<S> {
    /// A wrapper with no faults scheduled.
    pub fn new(inner: S) -> Self {
        Self { inner, calls: 0, plan: SmallMap::new(), random: None, held_back: Vec::new(), failed: None }
    }

    /// Injects a fault into one call.
    #[must_use]
    pub fn at(mut self, call: u64, fault: Fault) -> Self {
        self.plan.insert(call, fault);
        self
    }

    /// Injects one of `faults` into each call with probability `1 / one_in`. The same seed selects the same
    /// calls.
    #[must_use]
    pub fn at_random(mut self, seed: u64, one_in: u64, faults: &[Fault]) -> Self {
        self.random = Some(RandomFaults {
            random: Rng::with_seed(seed),
            one_in: one_in.max(1),
            faults: faults.to_vec(),
        });
        self
    }

    /// The number of reads and writes so far.
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Simulates a power failure: writes a random prefix of the unsynced batches to the inner storage, and
    /// returns that storage.
    pub async fn drop_unsynced(mut self, seed: u64) -> Result<S, StorageError> {
        let kept = Rng::with_seed(seed).usize(..=self.held_back.len());
        for batch in self.held_back.drain(..kept) {
            self.inner.write(batch).await?;
        }
        Ok(self.inner)
    }

    fn next_fault(&mut self) -> Option<Fault> {
        let call = self.calls;
        self.calls += 1;
        if let Some(fault) = self.plan.get(&call) {
            return Some(*fault);
        }
        let RandomFaults { random, one_in, faults } = self.random.as_mut()?;
        if random.u64(..*one_in) == 0 { random.choice(faults.iter()).copied() } else { None }
    }

    fn refuse(&self) -> Result<(), StorageError> {
        self.failed.as_ref().map_or(Ok(()), |first| Err(first.poisoned()))
    }

    fn fail<T>(&mut self, error: StorageError) -> Result<T, StorageError> {
        self.failed = Some(error.clone());
        Err(error)
    }

    async fn flush(&mut self) -> Result<(), StorageError> {
        for batch in core::mem::take(&mut self.held_back) {
            self.inner.write(batch).await?;
        }
        Ok(())
    }

    async fn store(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        if batch.sync {
            self.flush().await?;
            self.inner.write(batch).await
        } else {
            self.held_back.push(batch);
            Ok(())
        }
    }
}

fn injected(kind: io::ErrorKind) -> StorageError {
    StorageError::io("injecting a fault", io::Error::new(kind, "injected fault"))
}

fn flip_first_bit(entries: &mut [(Slot, Accepted)]) {
    let hit = entries.iter_mut().find(|(_, accepted)| !accepted.entry.payload.is_empty());
    if let Some((_, accepted)) = hit {
        let mut payload = accepted.entry.payload.to_vec();
        payload[0] ^= 1;
        accepted.entry.payload = Bytes::from(payload);
    }
}

#[async_trait]
impl<S: Storage> Storage for FaultyStorage<S> {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.refuse()?;
        self.inner.recover().await
    }

    async fn write(&mut self, mut batch: WriteBatch) -> Result<(), StorageError> {
        self.refuse()?;
        match self.next_fault() {
            Some(Fault::Fail) => self.fail(injected(io::ErrorKind::Other)),
            Some(Fault::Full) => self.fail(injected(io::ErrorKind::StorageFull)),
            Some(Fault::FailAfterwards) => {
                batch.sync = true;
                self.store(batch).await?;
                self.fail(injected(io::ErrorKind::Other))
            }
            Some(Fault::Tear) => {
                batch.ops.truncate(batch.ops.len() / 2);
                batch.sync = true;
                self.store(batch).await?;
                self.fail(injected(io::ErrorKind::Other))
            }
            Some(Fault::Lie) => Ok(()),
            Some(Fault::Stall(duration)) => {
                tokio::time::sleep(duration).await;
                self.store(batch).await
            }
            Some(Fault::Flip) | None => self.store(batch).await,
        }
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.refuse()?;
        let fault = self.next_fault();
        match fault {
            Some(Fault::Fail | Fault::FailAfterwards | Fault::Full | Fault::Tear) => {
                return self.fail(injected(io::ErrorKind::Other));
            }
            Some(Fault::Stall(duration)) => tokio::time::sleep(duration).await,
            Some(Fault::Lie | Fault::Flip) | None => {}
        }
        self.flush().await?;
        let mut entries = self.inner.read(group, slots, max_bytes).await?;
        if fault == Some(Fault::Flip) {
            flip_first_bit(&mut entries);
        }
        Ok(entries)
    }

    async fn reclaim(&mut self) -> Result<bool, StorageError> {
        self.refuse()?;
        self.inner.reclaim().await
    }

    fn paths(&self) -> Vec<std::path::PathBuf> {
        self.inner.paths()
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        self.refuse()?;
        self.flush().await?;
        self.inner.close().await
    }
}
