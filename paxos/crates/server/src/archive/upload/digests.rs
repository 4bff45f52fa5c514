//! Records state digests, with which a replay is verified.

use std::sync::{Arc, Mutex, PoisonError};

use paxos::{DigestSource, Group, Slot, StateMachine, internal::GroupExt as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{archive::Digest, platform::Platform};

/// A digest may scan the whole state, so the next one waits this many times as long as it took.
const PAUSE_FACTOR: u32 = 200;

pub(super) struct FrozenDigest(Box<dyn DigestSource>, bool);

impl FrozenDigest {
    pub(super) fn of(machine: &dyn StateMachine) -> Option<Self> {
        Some(Self(machine.freeze_digest()?, machine.digest_is_stable()))
    }

    /// Blocks.
    pub(super) fn compute(self, cancel: &CancellationToken) -> Option<Digest> {
        Some(Digest { value: self.0.compute(&|| cancel.is_cancelled()).ok()?, is_stable: self.1 })
    }
}

/// When the next digest of a group may be taken.
#[derive(Clone, Default)]
pub(super) struct Digests(Arc<Mutex<Option<Instant>>>);

impl Digests {
    /// The digest of the current state, unless it is too early for one. Dropping the future cancels it.
    pub(super) async fn take(&self, group: &Group, platform: &Arc<dyn Platform>) -> Option<(Slot, Digest)> {
        if Some(Instant::now()) < *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            return None;
        }
        let freezing = self.clone();
        let computing = self.clone();
        let cancel = CancellationToken::new();
        let _guard = cancel.clone().drop_guard();
        let frozen = group.inspect_any(move |machine| {
            let slot = Some(machine.applied()).filter(|slot| *slot == machine.reaches())?;
            Some((slot, freezing.charge(|| FrozenDigest::of(machine))?))
        });
        let (slot, frozen) = frozen.await.ok()??;
        Some((slot, platform.blocking(move || computing.charge(|| frozen.compute(&cancel))).await.ok()??))
    }

    fn charge<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = work();
        let mut due = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *due = Some(due.unwrap_or(began).max(began) + PAUSE_FACTOR * began.elapsed());
        result
    }
}
