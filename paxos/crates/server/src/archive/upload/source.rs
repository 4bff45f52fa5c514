//! The state that the tasks of an archiver share.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::pending,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
    time::Duration,
};

use anyhow::Result;
use futures_util::future::BoxFuture;
use paxos::{
    ApplyCommand, Group, GroupId, Node, Slot,
    internal::GroupExt as _,
    metrics::Counter,
    node::{ClusterClock, PoisonState},
};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    digests::Digests,
    progress::Progress,
    timeline::{MAX_SKEW_MS, Point, Timeline},
    trust::Trust,
};
use crate::{
    archive::{ArchiveConfig, History, Object, object::Kind, segment::Header},
    platform::Platform,
};

/// The precision of an entry's time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// An entry that is not applied this soon after it is known to be chosen is late.
const PROMPT_INTERVAL: Duration = Duration::from_millis(500);
/// A lag that exceeds the interval by this much raises an alarm.
const MAX_DELAY: Duration = Duration::from_secs(10);

const REMOTE_TIMEOUT: Duration = Duration::from_millis(300);

/// Asks other nodes for the commit indexes of the groups that they lead.
pub(super) type RemoteProgress = Box<dyn Fn() -> BoxFuture<'static, BTreeMap<GroupId, Slot>> + Send + Sync>;

/// See [`BackupFormat::time_of`](crate::backup::BackupFormat::time_of).
pub(super) type TimeOf = Box<dyn Fn(&ApplyCommand) -> Option<u64> + Send + Sync>;

/// Common to all groups of a node.
pub(super) struct Shared {
    pub(super) config: ArchiveConfig,
    pub(super) data_dir: PathBuf,
    pub(super) platform: Arc<dyn Platform>,
    pub(super) node: Weak<Node>,
    pub(super) clock: ClusterClock,
    pub(super) time_of: TimeOf,
    /// The number of groups in the cluster.
    pub(super) groups: usize,
    pub(super) remote: OnceLock<RemoteProgress>,
    /// Limits the threads that wait for the store.
    pub(super) threads: Arc<Semaphore>,
    /// Limits the frozen states, each of which retains the data that is overwritten during its upload.
    pub(super) bases: Arc<Semaphore>,
    pub(super) counters: Counters,
    /// When this node has last recorded a gap, and its group and slots.
    pub(super) last_gap: watch::Sender<Option<(Instant, GroupId, Slot, Slot)>>,
}

impl Shared {
    /// The time for an entry. An early one would put a write into a restore that precedes it, so it includes a step that is pending.
    pub(super) fn now(&self) -> u64 {
        let lag = self
            .clock
            .lead_ms()
            .filter(|lead| *lead <= -MAX_SKEW_MS.cast_signed())
            .map_or(0, i64::unsigned_abs);
        self.confirmed_now() + lag
    }

    /// Without a pending step, and rounded up. No task runs before it is known.
    pub(super) fn confirmed_now(&self) -> u64 {
        self.clock.calendar_ms().unwrap_or_default() + 1
    }

    /// When a command was proposed, unless its timestamp is no date.
    pub(super) fn date_of(&self, command: &ApplyCommand) -> Option<u64> {
        (self.time_of)(command).filter(|time| {
            *time == 0 || self.clock.lead_ms().is_none_or(|lead| lead.unsigned_abs() < MAX_SKEW_MS)
        })
    }

    /// The age from which an entry that cannot be restored raises an alarm.
    pub(super) const fn max_lag(&self) -> Duration {
        self.config.interval.saturating_add(MAX_DELAY)
    }

    /// The known commit index of each group. It shows a restore that an idle group has missed nothing.
    pub(super) async fn chosen(&self) -> BTreeMap<GroupId, Slot> {
        let local = self.node.upgrade().map_or_default(|node| node.groups());
        let mut chosen: BTreeMap<_, _> =
            local.iter().filter_map(|it| Some((it.id(), it.known_chosen()?))).collect();
        if let Some(ask) = self.remote.get() {
            for (group, slot) in timeout(REMOTE_TIMEOUT, ask()).await.unwrap_or_default() {
                chosen.entry(group).and_modify(|known| *known = slot.max(*known)).or_insert(slot);
            }
        }
        chosen
    }
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) bytes: Counter,
    pub(super) segments: Counter,
    pub(super) bases: Counter,
    pub(super) gaps: Counter,
    pub(super) failures: Counter,
}

/// One group of the node.
pub(super) struct Source {
    pub(super) shared: Arc<Shared>,
    pub(super) group: Group,
    pub(super) progress: watch::Sender<Progress>,
    /// Notifies its receivers only when the disputes change.
    pub(super) trust: watch::Sender<Trust>,
    pub(super) digests: Digests,
    timeline: Mutex<Timeline>,
}

impl Source {
    pub(super) fn new(shared: Arc<Shared>, group: Group) -> Self {
        Self {
            shared,
            group,
            progress: watch::Sender::default(),
            trust: watch::Sender::default(),
            digests: Digests::default(),
            timeline: Mutex::default(),
        }
    }

    pub(super) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes `trust` without notifying anyone.
    pub(super) fn note(&self, change: impl FnOnce(&mut Trust)) {
        self.trust.send_if_modified(|trust| {
            change(trust);
            false
        });
    }

    /// Takes over what the uploader of `segment` knew. Nothing vouches for the bases before one that has recorded no disputes.
    pub(super) fn inherit(&self, header: &Header, segment: &Object) {
        self.note(|Trust { checks, .. }| match &header.checks {
            Some(theirs) => checks.merge(theirs),
            None => checks.renew_from = checks.renew_from.max(segment.last.next()),
        });
    }

    /// See [`Trust::doubt`].
    pub(super) fn doubt(&self) -> Option<(Slot, String)> {
        let leader = self.group.leader().borrow().map(|ballot| ballot.node);
        self.trust.borrow().doubt(leader)
    }

    pub(super) async fn applied(&self) -> Result<Slot> {
        Ok(self.group.wait_applied(Slot::ZERO).await?)
    }

    /// The time of `slot`, which must have been applied.
    pub(super) fn point(&self, slot: Slot) -> Point {
        let known = self.timeline().time_of(slot);
        let point = Point { slot, time: known.unwrap_or_else(|| self.shared.now()) };
        self.timeline().note(point);
        point
    }

    /// The age of `slot`, which must have been applied.
    pub(super) fn age(&self, slot: Slot) -> Duration {
        Duration::from_millis(self.shared.now().saturating_sub(self.point(slot).time))
    }

    /// Never returns if the group stops first.
    pub(super) async fn wait_applied(&self, slot: Slot) -> Slot {
        match self.group.wait_applied(slot).await {
            Ok(applied) => applied,
            Err(_) => pending().await,
        }
    }

    /// Whether there is nothing more to archive from this replica. One whose state machine has failed still provides
    /// the entries before the failure, while the node has it.
    pub(super) fn has_ended(&self) -> bool {
        if self.group.halted().is_none() {
            return false;
        }
        let has_failed = |group: &Group| {
            group.poison().borrow().as_ref().is_some_and(|it| it.state == PoisonState::Failed)
        };
        let groups = self.shared.node.upgrade().map_or_default(|node| node.groups());
        !has_failed(&self.group)
            || !groups.iter().any(|group| group.id() == self.group.id() && has_failed(group))
    }

    /// Keeps the timeline.
    pub(super) async fn observe(&self) -> Infallible {
        let note = async {
            let mut seen = Slot::ZERO;
            loop {
                seen = self.point(self.wait_applied(seen.next()).await).slot;
                sleep(SAMPLE_INTERVAL).await;
            }
        };
        let mark = async {
            loop {
                let caught_up = self.catch_up().await;
                self.timeline().caught_up(caught_up);
                let prompt = self.keep_up(caught_up).await;
                self.timeline().fell_behind(prompt);
            }
        };
        let (never, _): (Infallible, Infallible) = tokio::join!(note, mark);
        never
    }

    /// Returns a slot that includes all that was chosen before the call.
    async fn catch_up(&self) -> Slot {
        loop {
            let _ = self.group.leader().wait_for(Option::is_some).await;
            if let Ok(slot) = self.group.read_barrier().await {
                return slot;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the last slot that was applied promptly, once later ones may not be: the process was paused, has lost
    /// its leader, or is slow.
    async fn keep_up(&self, mut prompt: Slot) -> Slot {
        let leader = self.group.leader();
        let first = *leader.borrow();
        let applied = || Slot(self.group.metrics().applied_index.get());
        while let Some(chosen) = self.group.known_chosen() {
            let began = Instant::now();
            sleep(PROMPT_INTERVAL).await;
            if began.elapsed() > 2 * PROMPT_INTERVAL || applied() < chosen || *leader.borrow() != first {
                break;
            }
            prompt = prompt.max(chosen);
        }
        prompt
    }

    pub(super) fn object(&self, kind: Kind, first: Slot, end: Point) -> Object {
        Object {
            kind,
            group: self.group.id(),
            first,
            last: end.slot,
            time: end.time,
            node: self.group.node(),
            bytes: 0,
        }
    }

    /// Calls the store on a thread that may block. The call continues if the future is dropped.
    pub(super) async fn call<T: Send + 'static, E: Into<anyhow::Error> + Send + 'static>(
        &self,
        history: &History,
        call: impl FnOnce(History) -> Result<T, E> + Send + 'static,
    ) -> Result<T> {
        let history = history.clone();
        let permit = Arc::clone(&self.shared.threads).acquire_owned().await?;
        self.shared.platform.blocking(move || (call(history), permit)).await?.0.map_err(Into::into)
    }

    pub(super) async fn list(&self, history: &History, kind: Kind, from: Slot) -> Result<Vec<Object>> {
        let group = self.group.id();
        self.call(history, move |history| history.list(group, kind, from)).await
    }

    /// Records an error in `field`, from which the alarm follows. Only the first failure of a series is logged.
    pub(super) fn fail(&self, field: fn(&mut Progress) -> &mut Option<String>, error: &anyhow::Error) {
        self.shared.counters.failures.increment();
        self.progress.send_modify(|progress| {
            if field(progress).replace(format!("{error:#}")).is_none() {
                tracing::error!(group = %self.group.id(), "archiving has failed: {error:#}");
            }
        });
    }
}
