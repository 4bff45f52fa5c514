//! Records state digests, with which a replay is verified.

use std::time::Duration;

use paxos::{DigestSource, Group, Slot, StateMachine};
use tokio::{task::spawn_blocking, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::common::archive::Digest;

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

pub(super) struct Digests {
    due: Instant,
}

impl Digests {
    pub(super) fn new() -> Self {
        Self { due: Instant::now() }
    }

    /// The digest of the current state, unless it is too early for one, or it takes longer than `limit`.
    pub(super) async fn take(&mut self, group: &Group, limit: Duration) -> Option<(Slot, Digest)> {
        if Instant::now() < self.due {
            return None;
        }
        let cancel = CancellationToken::new();
        let _guard = cancel.clone().drop_guard();
        let compute = async {
            let frozen = group.inspect_any(|machine| {
                let began = Instant::now();
                let slot = Some(machine.applied()).filter(|slot| *slot == machine.reaches())?;
                Some((slot, FrozenDigest::of(machine)?, began.elapsed()))
            });
            let (slot, frozen, cost) = frozen.await.ok()??;
            let computed = spawn_blocking(move || {
                let began = Instant::now();
                Some((slot, frozen.compute(&cancel)?, cost + began.elapsed()))
            });
            computed.await.ok()?
        };
        let Ok(computed) = tokio::time::timeout(limit, compute).await else {
            // The cost is unknown, and may be far above the limit.
            self.due = Instant::now() + 10 * PAUSE_FACTOR * limit;
            return None;
        };
        let (slot, digest, cost) = computed?;
        self.due = Instant::now() + PAUSE_FACTOR * cost;
        Some((slot, digest))
    }
}
