//! Records the digests of a service's state, and checks a replay by another executable against the last one.
//!
//! After a crash, a replica executes the commands since its snapshot again. A release with another `apply` then reaches
//! a state that no client has seen. Comparisons do not notice that, because it happens on all replicas alike.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
    vec::Vec,
};

use crate::{
    host::{
        context::Context,
        io::Io,
        job::{Job, JobKind},
        metadata::GroupMetadata,
    },
    recovery::{digest::RecordedDigest, poison::encode},
    snapshot::Metadata,
    state_machine::Digests,
    support::unwind::lock,
    types::{Slot, Time},
};

/// A command after a quiet time also starts a comparison, which a replica would miss while it computes another digest.
const DELAY: Duration = Duration::from_millis(200);
/// The shortest pause between two digests that are computed only for the record.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The pause as a multiple of a digest's cost. It is twice that of the comparisons, whose digests are recorded too,
/// so a slow digest is computed only for those.
const COST_FACTOR: u32 = 2 * super::rounds::COST_FACTOR;
/// That pause ends early once no entry has arrived for this multiple of the cost.
const QUIET_FACTOR: u32 = 20;

/// What is known about the state that the log gives, compared with the recorded one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::host) enum Replay {
    /// The machine has yet to reach the recorded slot.
    Unchecked,
    Differs(Slot),
    /// The state is the previous executable's up to this slot. Only the peers can check the later results.
    Inherited(Slot),
    /// It is equal, or nothing can show that it is not.
    Accepted,
}

pub(crate) struct DigestRecord {
    metadata: Arc<GroupMetadata>,
    last: Option<RecordedDigest>,
    /// While this is set, a job that will save it is pending.
    unsaved: Arc<Mutex<Option<Vec<u8>>>>,
    replay: Replay,
    /// Whether another executable has left a state in memory. A database would keep results that prove to be wrong.
    is_successor: bool,
    /// The earliest time for the next digest. `None` unless the group records digests.
    affordable_at: Option<Time>,
    /// When the machine got the first and the last entry that no digest covers.
    outdated: Option<(Time, Time)>,
    /// The duration of the last digest.
    cost: Duration,
}

impl DigestRecord {
    /// Reads the group's record, which may block. `reached` is the machine's slot, and `build` identifies this executable.
    pub(crate) fn open(metadata: Arc<GroupMetadata>, build: u64, reached: Slot, is_in_memory: bool) -> Self {
        let store = metadata.lock().store();
        let last = store.and_then(|store| RecordedDigest::load(&*store, metadata.group));
        let is_successor = is_in_memory && last.is_some_and(|last| last.build != build);
        let replay = match last.map_or(Replay::Accepted, |last| at_start(&last, build, reached)) {
            Replay::Accepted if is_successor => Replay::Inherited(reached),
            replay => replay,
        };
        Self {
            metadata,
            last,
            unsaved: Arc::default(),
            replay,
            is_successor,
            affordable_at: None,
            outdated: None,
            cost: Duration::ZERO,
        }
    }

    pub(in crate::host) const fn replay(&self) -> Replay {
        self.replay
    }

    pub(super) fn enable(&mut self, now: Time) {
        self.affordable_at = self.metadata.has_store().then_some(now);
        self.note_entry(now);
    }

    /// The slot at which the replay needs a digest.
    #[inline]
    pub(super) fn unchecked_slot(&self) -> Option<Slot> {
        self.last.as_ref().filter(|_| self.replay == Replay::Unchecked).map(|last| last.slot)
    }

    #[inline]
    pub(super) fn note_entry(&mut self, now: Time) {
        self.outdated.get_or_insert((now, now)).1 = now;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        Some(due(self.affordable_at?, self.outdated?, self.cost))
    }

    /// Returns the slot of the next digest, if one is due.
    #[inline]
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>) -> Option<Slot> {
        // A comparison or an operator has decided, or a peer's state has replaced this one.
        if self.replay != Replay::Accepted && !cx.group.doubts_replay {
            self.replay = Replay::Accepted;
            self.note_entry(cx.now);
            self.save(cx, None);
        }
        self.deadline().filter(|at| *at <= cx.now)?;
        self.outdated = None;
        let slot = Some(cx.machine.last_queued()).filter(|slot| self.is_news(cx, *slot))?;
        self.affordable_at = Some(cx.now.plus(MIN_PAUSE));
        Some(slot)
    }

    /// Takes any digest of the machine, with its cost. Returns the result of the replay, if this decides it.
    pub(super) fn on_digest<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        slot: Slot,
        computed: Option<(Digests, Duration)>,
    ) -> Option<Replay> {
        let own = computed.map(|(digests, _)| RecordedDigest::new(cx.group.settings.build, slot, &digests));
        if let Some((at, (_, cost))) = self.affordable_at.as_mut().zip(computed) {
            *at = cx.now.plus(cost.saturating_mul(COST_FACTOR)).max(*at);
            self.cost = cost;
        }
        if cx.machine.last_queued() > slot {
            self.note_entry(cx.now);
        }
        if let Some(last) = self.last.filter(|_| self.unchecked_slot() == Some(slot)) {
            let differs = computed.is_some_and(|(digests, _)| !last.matches(&digests));
            let (replay, record) = match (differs, self.is_successor) {
                (true, _) => (Replay::Differs(slot), Some(last.contradicted())),
                // The record keeps the other executable, so that a restart waits for the peers too.
                (false, true) => (Replay::Inherited(slot), Some(last)),
                (false, false) => (Replay::Accepted, own),
            };
            self.replay = replay;
            self.save(cx, record);
            return Some(self.replay);
        }
        if own.is_some() && self.affordable_at.is_some() && self.is_news(cx, slot) {
            self.save(cx, own);
        }
        None
    }

    /// Only a state that clients may see is recorded, and a replay never sets the record back.
    fn is_news<I: Io>(&self, cx: &Context<'_, I>, slot: Slot) -> bool {
        slot > self.last.map_or(Slot::ZERO, |last| last.slot) && cx.group.is_visible()
    }

    fn save<I: Io>(&mut self, cx: &mut Context<'_, I>, record: Option<RecordedDigest>) {
        self.last = record;
        if lock(&self.unsaved).replace(encode(&record)).is_some() {
            return;
        }
        let metadata = self.metadata.clone();
        let unsaved = self.unsaved.clone();
        cx.io.spawn(Job::new(JobKind::SaveDigest, move |_| {
            // Locked first, so that an older record never overwrites a newer one.
            let locked = metadata.lock();
            let Some(bytes) = lock(&unsaved).take() else { return };
            if let Err(error) = locked.write(Metadata::Digest, &bytes) {
                tracing::debug!(group = %metadata.group, %error, "cannot store the state's digest");
            }
        }));
    }
}

/// When to compute a digest of this cost, for entries that have arrived from `first` to `last`.
fn due(affordable_at: Time, (first, last): (Time, Time), cost: Duration) -> Time {
    let quiet_at = last.plus(cost.saturating_mul(QUIET_FACTOR).max(MIN_PAUSE));
    affordable_at.max(first.plus(DELAY)).min(quiet_at)
}

/// A machine that starts at the recorded slot or beyond it replays nothing that the digest covers.
fn at_start(last: &RecordedDigest, build: u64, reached: Slot) -> Replay {
    match (reached < last.slot, last.is_contradicted) {
        (true, is_contradicted) if is_contradicted || build != last.build => Replay::Unchecked,
        (false, true) => Replay::Differs(last.slot),
        _ => Replay::Accepted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_digest_is_recorded_early_only_if_the_group_is_quiet() {
        let at = |millis| Time::default().plus(Duration::from_millis(millis));
        for (affordable, last, cost, expected, situation) in [
            (0, 0, 100, 200, "the first command after a long time"),
            (40_000, 39_999, 100, 40_000, "steady writes"),
            (40_000, 5_000, 100, 7_000, "the writes have ended"),
            (1_000, 100, 0, 1_000, "a cheap digest"),
        ] {
            let due = due(at(affordable), (at(0), at(last)), Duration::from_millis(cost));
            assert_eq!(due, at(expected), "{situation}");
        }
    }

    #[test]
    fn only_a_replay_by_another_executable_is_checked_and_a_difference_outlasts_a_restart() {
        let recorded = RecordedDigest::new(1, Slot(9), &Digests::new(7));
        for (last, build, reached, expected, situation) in [
            (recorded, 1, 0, Replay::Accepted, "a restart after a crash"),
            (recorded, 2, 8, Replay::Unchecked, "an upgrade after a crash"),
            (recorded, 2, 9, Replay::Accepted, "an upgrade after a graceful shutdown"),
            (recorded.contradicted(), 1, 0, Replay::Unchecked, "the previous release is back"),
            (recorded.contradicted(), 2, 12, Replay::Differs(Slot(9)), "a database has the wrong results"),
        ] {
            assert_eq!(at_start(&last, build, Slot(reached)), expected, "{situation}");
        }
    }
}
