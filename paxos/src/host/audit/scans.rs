//! When a *full* round is due, in which replicas with an [incomplete](crate::comparison::Digests::incomplete) digest
//! scan their contents.

use std::time::Duration;

use crate::types::Time;

const INTERVAL: Duration = Duration::from_hours(1);
/// The interval while a scan has shown a difference that no majority has decided.
const DISPUTED_INTERVAL: Duration = Duration::from_mins(1);
/// Periodic scans use at most 0.5% of the slowest replica's time.
const COST_FACTOR: u32 = 200;
/// Those after restarts and migrations use at most 10%.
const MIN_COST_FACTOR: u32 = 10;

pub(super) struct Scans {
    /// When this replica has last scanned its state, and in which epoch.
    own: Option<(Time, u64)>,
    /// When the last full round began, and its highest cost.
    last: Option<(Time, Duration)>,
    is_requested: bool,
}

impl Scans {
    pub(super) const NONE: Self = Self { own: None, last: None, is_requested: false };

    pub(super) fn is_wanted(&self, now: Time, epoch: u64, is_disputed: bool) -> bool {
        let affordable = self.last.unwrap_or_default().1.saturating_mul(COST_FACTOR);
        let interval = affordable.max(if is_disputed { DISPUTED_INTERVAL } else { INTERVAL });
        self.own.is_none_or(|(at, scanned)| scanned != epoch || now.since(at) >= interval)
    }

    pub(super) const fn request(&mut self) {
        self.is_requested = true;
    }

    /// When the leader starts a full round.
    pub(super) fn start_at(&self) -> Option<Time> {
        let (began, cost) = self.last.unwrap_or_default();
        self.is_requested.then(|| began.plus(cost.saturating_mul(MIN_COST_FACTOR)))
    }

    pub(super) const fn note_start(&mut self, now: Time) {
        self.is_requested = false;
        self.last = Some((now, Duration::ZERO));
    }

    pub(super) fn note_cost(&mut self, cost: Duration) {
        self.last = self.last.map(|(began, highest)| (began, highest.max(cost)));
    }

    pub(super) fn note_own(&mut self, now: Time, epoch: Option<u64>) {
        self.own = epoch.map(|epoch| (now, epoch));
    }
}
