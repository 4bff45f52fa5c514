//! The active alarms of one group or node.

use std::{boxed::Box, fmt, string::String, sync::Mutex, vec::Vec};

use super::kind::{AlarmKind, Severity};
use crate::{
    support::{SmallMap, text, unwind::lock},
    types::{GroupId, NodeId},
};

/// The plural keeps a search for `alarm:` from matching every line.
const LOG_TARGET: &str = "paxos::alarms";

/// A problem that needs an operator's attention. It displays as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Alarm {
    /// What it is about.
    pub kind: AlarmKind,
    /// `None` if it concerns the whole node.
    pub group: Option<GroupId>,
    /// The other node that it is about, if any.
    pub peer: Option<NodeId>,
    /// What is wrong, and what to do, in one line. In a group, it continues the words "group N".
    pub text: String,
}

impl Alarm {
    /// Whether both differ at most in their figures, such as a count or an age.
    fn resembles(&self, other: &Self) -> bool {
        let is_word = |it: &char| !it.is_ascii_digit();
        self.peer == other.peer && self.text.chars().filter(is_word).eq(other.text.chars().filter(is_word))
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group {
            Some(group) => write!(f, "group {group} {}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

/// The active alarms of one group on one node, or of the node itself.
///
/// Each kind has one owner, which sets it to the present state of its cause, as often as it likes. An alarm is counted
/// when it begins, and logged then, when its wording changes, and when it ends.
///
/// ```
/// # fn check(node: &paxos::Node, is_reachable: bool) {
/// use paxos::alarm::AlarmKind;
///
/// let problem = (!is_reachable).then(|| "the mail server is unreachable".to_owned());
/// node.alarms().set(AlarmKind::Application, problem);
/// # }
/// ```
pub struct Alarms {
    node: NodeId,
    group: Option<GroupId>,
    kinds: Mutex<SmallMap<AlarmKind, History>>,
    /// Increments `paxos_alarms_total`.
    count_fault: Box<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct History {
    active: Vec<Alarm>,
    raised: u64,
}

impl Alarms {
    pub(crate) fn new(
        node: NodeId,
        group: Option<GroupId>,
        count_fault: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self { node, group, kinds: Mutex::default(), count_fault: Box::new(count_fault) }
    }

    /// Raises the alarm of this kind, or replaces its text. `None` ends it.
    pub fn set(&self, kind: AlarmKind, text: Option<String>) {
        self.replace(kind, text.map(|text| (None, text)));
    }

    /// Like [`set`](Self::set), for a kind that has an alarm for each of these peers. Those of other peers end.
    pub fn set_for_peers(&self, kind: AlarmKind, texts: impl IntoIterator<Item = (NodeId, String)>) {
        self.replace(kind, texts.into_iter().map(|(peer, text)| (Some(peer), text)));
    }

    /// The active alarms, in the order of their kinds.
    pub fn list(&self) -> Vec<Alarm> {
        lock(&self.kinds).values().flat_map(|history| &history.active).cloned().collect()
    }

    /// The text of the first active alarm of this kind.
    pub fn text(&self, kind: AlarmKind) -> Option<String> {
        Some(lock(&self.kinds).get(&kind)?.active.first()?.text.clone())
    }

    /// For each kind that has ever been raised: how many alarms are active, and how many have begun.
    pub(crate) fn counts(&self) -> Vec<(AlarmKind, usize, u64)> {
        lock(&self.kinds)
            .iter()
            .map(|(kind, history)| (*kind, history.active.len(), history.raised))
            .collect()
    }

    pub(crate) fn replace(&self, kind: AlarmKind, texts: impl IntoIterator<Item = (Option<NodeId>, String)>) {
        let now: Vec<_> = texts
            .into_iter()
            .map(|(peer, text)| Alarm { kind, group: self.group, peer, text: text::one_line(text) })
            .collect();
        let mut kinds = lock(&self.kinds);
        if now.is_empty() && !kinds.contains_key(&kind) {
            return;
        }
        let history = kinds.entry(kind).or_default();
        if history.active == now {
            return;
        }
        let before = std::mem::replace(&mut history.active, now.clone());
        let begun = now.iter().filter(|alarm| before.iter().all(|old| old.peer != alarm.peer)).count();
        history.raised += begun as u64;
        // A subscriber may block, and the list must stay readable meanwhile.
        drop(kinds);
        if kind.is_fault() {
            (0..begun).for_each(|_| (self.count_fault)());
        }
        now.iter().filter(|alarm| !before.iter().any(|old| old.resembles(alarm))).for_each(|it| self.log(it));
        for ended in before.iter().filter(|old| now.iter().all(|alarm| alarm.peer != old.peer)) {
            let group = self.group.map(|group| group.0);
            let peer = ended.peer.map(|peer| peer.0);
            tracing::info!(target: LOG_TARGET, node = %self.node, group, peer, kind = kind.name(), "an alarm has ended");
        }
    }

    fn log(&self, alarm: &Alarm) {
        let node = self.node;
        let group = alarm.group.map(|group| group.0);
        let peer = alarm.peer.map(|peer| peer.0);
        let kind = alarm.kind.name();
        match alarm.kind.severity() {
            Severity::Notice => tracing::info!(target: LOG_TARGET, %node, group, peer, kind, "{alarm}"),
            Severity::Warning => {
                tracing::warn!(target: LOG_TARGET, %node, group, peer, kind, "alarm: {alarm}");
            }
            Severity::Critical => {
                tracing::error!(target: LOG_TARGET, %node, group, peer, kind, "alarm: {alarm}");
            }
        }
    }
}

impl fmt::Debug for Alarms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.list()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::{string::ToString, sync::Arc};

    use super::*;
    use crate::metrics::Counter;

    fn alarms() -> (Alarms, Arc<Counter>) {
        let faults = Arc::new(Counter::default());
        let counter = Arc::clone(&faults);
        (Alarms::new(NodeId(1), Some(GroupId(7)), move || counter.increment()), faults)
    }

    #[test]
    fn an_alarm_is_counted_when_it_begins_and_listed_until_it_ends() {
        let (alarms, faults) = alarms();
        alarms.set(AlarmKind::TimerFails, Some("has one problem".into()));
        alarms.set(AlarmKind::TimerFails, Some("has another".into()));
        alarms.set(AlarmKind::LogDamaged, Some("has\ndamage\x1b".into()));
        let sentences: Vec<_> = alarms.list().iter().map(ToString::to_string).collect();
        assert_eq!(sentences, [r"group 7 has\ndamage\u{1b}", "group 7 has another"]);
        alarms.set(AlarmKind::TimerFails, None);
        assert_eq!(alarms.counts(), [(AlarmKind::LogDamaged, 1, 1), (AlarmKind::TimerFails, 0, 1)]);
        alarms.set(AlarmKind::TimerFails, Some("has it again".into()));
        assert_eq!(faults.get(), 2);
    }

    #[test]
    fn each_peer_has_its_own_alarm() {
        let (alarms, _) = alarms();
        let texts = |peers: [u64; 2]| peers.map(|peer| (NodeId(peer), "is cut off".into()));
        alarms.set_for_peers(AlarmKind::LinkBroken, texts([2, 3]));
        alarms.set_for_peers(AlarmKind::LinkBroken, texts([3, 4]));
        let peers: Vec<_> = alarms.list().iter().map(|alarm| alarm.peer).collect();
        assert_eq!(peers, [Some(NodeId(3)), Some(NodeId(4))]);
        assert_eq!(alarms.counts(), [(AlarmKind::LinkBroken, 2, 3)]);
    }

    #[test]
    fn every_kind_has_its_own_name() {
        for kind in AlarmKind::ALL {
            assert_eq!(AlarmKind::from_name(kind.name()), Some(*kind));
        }
        assert_eq!(AlarmKind::from_name("of_a_later_release"), None);
    }
}
