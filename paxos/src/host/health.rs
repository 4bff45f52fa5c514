//! Owns a replica's [`Condition`], and its alarms and metrics. The host, the thread that applies, the watchdog and the handles share it.

use std::{
    format,
    string::String,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
};

use super::{condition::Condition, end::End};
use crate::{
    alarm::{AlarmKind, Alarms},
    metrics::GroupMetrics,
    support::{SmallMap, text, unwind::lock},
    types::{GroupId, NodeId},
};

/// Every condition, at the index that [`Health`] stores.
const CONDITIONS: [Condition; 14] = [
    Condition::Serving,
    Condition::Waiting,
    Condition::Paused,
    Condition::Unconfirmed,
    Condition::Unverified,
    Condition::Disputed,
    Condition::Standby { awaits_upgrade: true },
    Condition::Standby { awaits_upgrade: false },
    Condition::Withheld,
    Condition::Copied,
    Condition::FilesLost,
    Condition::Halted { awaits_operator: false },
    Condition::Halted { awaits_operator: true },
    Condition::Quarantined,
];

/// A cause of a condition. Each has its own owner, so several may apply at once. The last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// Set by the [`Guard`](super::poison::Guard).
    Waiting,
    /// Set by [`applying`](super::applying).
    Paused,
    /// Set by [`repair`](super::repair).
    Unconfirmed,
    /// Likewise.
    Unverified,
    /// Likewise.
    Disputed,
    /// Set by [`standby`](super::standby).
    Standby,
    /// Set by [`repair`](super::repair).
    Withheld,
    /// Set by [`own_files`](super::own_files).
    Copied,
    /// Likewise.
    FilesLost,
    /// Set once, when the group ends.
    Ended,
}

impl Cause {
    /// Those for which a state that may be wrong is kept from clients.
    pub(crate) const WITHHOLDING: [Self; 3] = [Self::Withheld, Self::Disputed, Self::Unverified];

    /// `None` for a condition in which the group does not keep running, or that needs no cause.
    pub(super) const fn of(condition: Condition) -> Option<Self> {
        match condition {
            Condition::Unconfirmed => Some(Self::Unconfirmed),
            Condition::Waiting => Some(Self::Waiting),
            Condition::Paused => Some(Self::Paused),
            Condition::Unverified => Some(Self::Unverified),
            Condition::Disputed => Some(Self::Disputed),
            Condition::Standby { .. } => Some(Self::Standby),
            Condition::Withheld => Some(Self::Withheld),
            Condition::Copied => Some(Self::Copied),
            Condition::FilesLost => Some(Self::FilesLost),
            Condition::Serving | Condition::Halted { .. } | Condition::Quarantined => None,
        }
    }

    /// The alarm that lasts as long as the cause, with the words that precede the reason.
    const fn alarm(self) -> Option<(AlarmKind, &'static str)> {
        match self {
            Self::Waiting => Some((AlarmKind::Waiting, "is stalled:")),
            Self::Paused => Some((AlarmKind::Paused, "has halted:")),
            Self::Unverified => Some((AlarmKind::Unverified, "answers no clients, because")),
            Self::Disputed => Some((
                AlarmKind::StateDisputed,
                "has different data here than on another node, and no majority confirms it;",
            )),
            Self::Standby => Some((AlarmKind::Standby, "is on standby:")),
            Self::Withheld => Some((AlarmKind::Withheld, "answers no clients, because")),
            Self::Copied => {
                Some((AlarmKind::Copied, "runs on copied files, which may be old, and does not vote until"))
            }
            Self::FilesLost => Some((
                AlarmKind::DirectoryLost,
                "does not vote, because the node could not restart from its files:",
            )),
            Self::Unconfirmed | Self::Ended => None,
        }
    }
}

pub(crate) struct Health {
    pub(crate) node: NodeId,
    pub(crate) alarms: Alarms,
    pub(crate) metrics: Arc<GroupMetrics>,
    /// The state is disputed, or a replaced one is still reported, so only an operator may delete the replica.
    pub(crate) has_unique_state: AtomicBool,
    /// Each cause that applies, with its condition and its reason.
    causes: Mutex<SmallMap<Cause, (Condition, String)>>,
    /// The index of the resulting condition, which every request reads without a lock.
    current: AtomicU8,
}

impl Health {
    pub(crate) fn new(node: NodeId, group: GroupId) -> Self {
        let metrics = Arc::<GroupMetrics>::default();
        let counted = Arc::clone(&metrics);
        let alarms = Alarms::new(node, Some(group), move || counted.alarms.increment());
        Self {
            node,
            alarms,
            metrics,
            has_unique_state: AtomicBool::new(false),
            causes: Mutex::default(),
            current: AtomicU8::new(0),
        }
    }

    #[inline]
    pub(crate) fn condition(&self) -> Condition {
        match self.current.load(Ordering::Acquire) {
            0 => Condition::Serving,
            index => CONDITIONS.get(usize::from(index)).copied().unwrap_or(Condition::Quarantined),
        }
    }

    /// The condition apart from the files, whose causes say nothing about the state.
    #[inline]
    pub(crate) fn condition_of_state(&self) -> Condition {
        let condition = self.condition();
        if condition.votes() || !condition.is_running() {
            return condition;
        }
        let causes = lock(&self.causes);
        causes
            .iter()
            .rfind(|(cause, _)| **cause < Cause::Copied)
            .map_or(Condition::Serving, |(_, (it, _))| *it)
    }

    /// Whether `cause` applies, even if another one determines the condition.
    #[inline]
    pub(crate) fn has(&self, cause: Cause) -> bool {
        self.condition() != Condition::Serving && lock(&self.causes).contains_key(&cause)
    }

    pub(crate) fn reason(&self, cause: Cause) -> Option<String> {
        lock(&self.causes).get(&cause).map(|(_, why)| why.clone())
    }

    /// Enters a condition in which the group keeps running, or replaces its reason.
    pub(crate) fn enter(&self, condition: Condition, why: String) {
        let Some(cause) = Cause::of(condition) else { return };
        if let Some((kind, text)) = cause.alarm() {
            self.alarms.set(kind, Some(format!("{text} {why}")));
        }
        self.update(cause, Some((condition, why)));
    }

    /// Ends a cause and its alarm, if it applies.
    pub(crate) fn leave(&self, cause: Cause) {
        if cause != Cause::Ended && self.has(cause) {
            if let Some((kind, _)) = cause.alarm() {
                self.alarms.set(kind, None);
            }
            self.update(cause, None);
        }
    }

    /// A stop on request is no reason for an alarm.
    pub(crate) fn end(&self, end: &End) {
        let halted = Condition::Halted { awaits_operator: matches!(end, End::Stuck(_)) };
        let (condition, alarm) = match end {
            End::Stopped(_) => (halted, None),
            End::Halted(why) | End::Stuck(why) | End::Broken(why) => (halted, Some((AlarmKind::Halted, why))),
            End::Quarantined(why) => (Condition::Quarantined, Some((AlarmKind::Quarantined, why))),
        };
        if let Some((kind, why)) = alarm {
            self.alarms.set(kind, Some(format!("has halted: {why}")));
        }
        self.update(Cause::Ended, Some((condition, text::one_line(end.reason()))));
    }

    /// The gauges change first, so that they are current by the time a condition is visible.
    fn update(&self, cause: Cause, state: Option<(Condition, String)>) {
        let mut causes = lock(&self.causes);
        match state {
            Some(state) => causes.insert(cause, state),
            None => causes.remove(&cause),
        };
        // The other causes end with a comparison, which only follows the standby.
        let is_stuck = causes.contains_key(&Cause::Waiting) || causes.contains_key(&Cause::Paused);
        let condition = match causes.last_key_value() {
            None => Condition::Serving,
            Some((Cause::Standby, _)) if is_stuck => Condition::Standby { awaits_upgrade: false },
            Some((_, (condition, _))) => *condition,
        };
        let has_halted =
            [AlarmKind::Halted, AlarmKind::Quarantined].iter().any(|it| self.alarms.text(*it).is_some());
        self.metrics.halted.set((has_halted || causes.contains_key(&Cause::Paused)).into());
        self.metrics.quarantined.set((condition == Condition::Quarantined).into());
        let is_withheld = Cause::WITHHOLDING.iter().any(|it| causes.contains_key(it));
        self.metrics.state_withheld.set(is_withheld.into());
        let index = CONDITIONS.iter().position(|it| *it == condition).unwrap_or(CONDITIONS.len());
        self.current.store(index as u8, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::*;

    fn health() -> Health {
        Health::new(NodeId(1), GroupId(1))
    }

    fn kinds(health: &Health) -> Vec<AlarmKind> {
        health.alarms.list().iter().map(|alarm| alarm.kind).collect()
    }

    #[test]
    fn a_condition_that_refuses_requests_has_one_alarm_that_ends_with_it() {
        for condition in CONDITIONS[1..].iter().filter(|it| it.is_running()) {
            let health = health();
            health.enter(*condition, "why".into());
            let alarms = usize::from(*condition != Condition::Unconfirmed);
            assert_eq!((health.condition(), kinds(&health).len()), (*condition, alarms));
            health.leave(Cause::of(*condition).unwrap());
            assert_eq!((health.condition(), kinds(&health).len()), (Condition::Serving, 0));
            assert_eq!(health.metrics.halted.get() + health.metrics.state_withheld.get(), 0);
        }
    }

    #[test]
    fn the_strictest_of_several_causes_counts() {
        let health = health();
        health.enter(Condition::Standby { awaits_upgrade: true }, "upgrade".into());
        health.enter(Condition::Waiting, "full".into());
        assert_eq!(health.condition(), Condition::Standby { awaits_upgrade: false });
        health.enter(Condition::Withheld, "wrong".into());
        assert_eq!(health.condition(), Condition::Withheld);
        assert_eq!(kinds(&health), [AlarmKind::Waiting, AlarmKind::Withheld, AlarmKind::Standby]);
        health.leave(Cause::Withheld);
        health.leave(Cause::Waiting);
        assert_eq!(health.condition(), Condition::Standby { awaits_upgrade: true });
    }

    #[test]
    fn every_end_but_a_requested_one_has_an_alarm() {
        let halted = |awaits_operator| Condition::Halted { awaits_operator };
        for (end, condition, kind) in [
            (End::Stopped("why".into()), halted(false), None),
            (End::Halted("why".into()), halted(false), Some(AlarmKind::Halted)),
            (End::Broken("why".into()), halted(false), Some(AlarmKind::Halted)),
            (End::Stuck("why".into()), halted(true), Some(AlarmKind::Halted)),
            (End::Quarantined("why".into()), Condition::Quarantined, Some(AlarmKind::Quarantined)),
        ] {
            let health = health();
            health.end(&end);
            assert_eq!((health.condition(), kinds(&health)), (condition, Vec::from_iter(kind)));
            assert_eq!(health.metrics.halted.get(), u64::from(kind.is_some()));
        }
    }
}
