//! The state of a node. Admission, archiving and the probes are pure functions of it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use paxos::NodeId;
use tokio::sync::watch;

use crate::restore::Phase;

/// How far the process has got. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The application is not prepared yet.
    Starting,
    /// Waits for its links and its replicas. `unlinked` is a peer that runs, but has had no direct link so far.
    Joining {
        unlinked: Option<NodeId>,
    },
    Serving,
    /// Has failed or was asked to stop, and waits for its owner to shut it down.
    Ending,
    Stopping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Restored(Phase),
    Prepared,
    Unlinked(Option<NodeId>),
    CaughtUp,
    StopRequested,
    ShutdownBegan,
}

/// How many of the replicas on which the node depends are open and in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InSync {
    None,
    Some,
    All,
    /// All are, but a replica serves only once more nodes are upgraded, for which it may also postpone its migrations.
    AwaitingUpgrade,
}

/// A restore outlasts the process, so its phase is independent of the stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeState {
    pub(crate) restore: Phase,
    pub(crate) stage: Stage,
}

impl NodeState {
    fn after(self, event: Event) -> Self {
        let stage = match (self.stage, event) {
            (_, Event::Restored(phase)) => return Self { restore: self.restore.max(phase), ..self },
            (Stage::Stopping, _) | (_, Event::ShutdownBegan) => Stage::Stopping,
            (_, Event::StopRequested) => Stage::Ending,
            (Stage::Starting, Event::Prepared) => Stage::Joining { unlinked: None },
            (Stage::Joining { .. }, Event::Unlinked(unlinked)) => Stage::Joining { unlinked },
            (Stage::Joining { .. }, Event::CaughtUp) => Stage::Serving,
            (stage, _) => stage,
        };
        Self { stage, ..self }
    }

    /// Whether clients may read and write. Those that are connected are served until the ports close.
    pub(crate) fn admits_clients(self) -> bool {
        self.restore == Phase::Complete
    }

    /// A first member that no majority follows may have restored an old file again, next to the real cluster.
    pub(crate) fn may_archive(self) -> bool {
        self.restore > Phase::AwaitingMajority
    }

    /// `/readyz`: the node could stand in for any other.
    pub(crate) fn is_ready(self, replicas: InSync) -> bool {
        self.admits_clients()
            && match self.stage {
                Stage::Starting => replicas == InSync::AwaitingUpgrade,
                Stage::Joining { unlinked: None } | Stage::Serving => {
                    matches!(replicas, InSync::All | InSync::AwaitingUpgrade)
                }
                _ => false,
            }
    }

    /// `/trafficz`: once the node has caught up, it is of use as long as any group works.
    pub(crate) fn takes_traffic(self, replicas: InSync) -> bool {
        self.is_ready(replicas)
            || (self.admits_clients() && self.stage == Stage::Serving && replicas == InSync::Some)
    }
}

/// Owns the [`NodeState`], which changes only by an [`Event`].
#[derive(Debug)]
pub(crate) struct State {
    current: watch::Sender<NodeState>,
    /// A copy that every request can read without a lock.
    admits_clients: Arc<AtomicBool>,
}

impl State {
    fn new(state: NodeState) -> Self {
        Self { current: watch::Sender::new(state), admits_clients: Arc::new(state.admits_clients().into()) }
    }

    pub(crate) fn starting(restore: Phase) -> Self {
        Self::new(NodeState { restore, stage: Stage::Starting })
    }

    pub(crate) fn serving() -> Self {
        Self::new(NodeState { restore: Phase::Complete, stage: Stage::Serving })
    }

    pub(crate) fn advance(&self, event: Event) {
        self.current.send_modify(|state| {
            *state = state.after(event);
            self.admits_clients.store(state.admits_clients(), Relaxed);
        });
    }

    pub(crate) fn get(&self) -> NodeState {
        *self.current.borrow()
    }

    pub(crate) fn admits_clients(&self) -> bool {
        self.admits_clients.load(Relaxed)
    }

    /// [`admits_clients`](Self::admits_clients), for the groups.
    pub(crate) fn admission(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.admits_clients)
    }

    pub(crate) fn watch(&self) -> watch::Receiver<NodeState> {
        self.current.subscribe()
    }

    pub(crate) async fn wait_for(&self, holds: impl Fn(NodeState) -> bool) {
        // Cannot fail, since `self` holds the sender.
        let _ = self.watch().wait_for(|state| holds(*state)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINKED: Stage = Stage::Joining { unlinked: None };
    const UNLINKED: Stage = Stage::Joining { unlinked: Some(NodeId(2)) };

    #[test]
    fn admission_archiving_and_the_probes_follow_from_the_state() {
        // The probes that pass with no, some and all replicas in sync, once the restore is complete.
        let stages = [
            (Stage::Starting, ["", "", ""]),
            (UNLINKED, ["", "", ""]),
            (LINKED, ["", "", "ready, traffic"]),
            (Stage::Serving, ["", "traffic", "ready, traffic"]),
            (Stage::Ending, ["", "", ""]),
            (Stage::Stopping, ["", "", ""]),
        ];
        let phases = [
            (Phase::Loading, ""),
            (Phase::CatchingUp, ""),
            (Phase::AwaitingMajority, ""),
            (Phase::Copying, "archives"),
            (Phase::Complete, "archives, admits"),
        ];
        for ((stage, probes), (restore, does)) in
            stages.into_iter().flat_map(|it| phases.map(|phase| (it, phase)))
        {
            let state = NodeState { restore, stage };
            assert_eq!(state.may_archive(), does.contains("archives"), "{state:?}");
            assert_eq!(state.admits_clients(), does.contains("admits"), "{state:?}");
            for (replicas, passing) in [InSync::None, InSync::Some, InSync::All].into_iter().zip(probes) {
                let passes = |probe| does.contains("admits") && passing.contains(probe);
                assert_eq!(state.is_ready(replicas), passes("ready"), "{state:?}, {replicas:?}");
                assert_eq!(state.takes_traffic(replicas), passes("traffic"), "{state:?}, {replicas:?}");
            }
        }
    }

    #[test]
    fn a_late_event_undoes_nothing() {
        let steps = [
            (Event::Restored(Phase::Copying), Stage::Starting),
            (Event::Restored(Phase::Complete), Stage::Starting),
            (Event::Prepared, LINKED),
            (Event::Unlinked(Some(NodeId(2))), UNLINKED),
            (Event::CaughtUp, Stage::Serving),
            (Event::StopRequested, Stage::Ending),
            (Event::ShutdownBegan, Stage::Stopping),
        ];
        let mut state = State::starting(Phase::Loading).get();
        for (done, (event, stage)) in steps.into_iter().enumerate() {
            state = state.after(event);
            assert_eq!(state.stage, stage);
            steps[..done].iter().for_each(|(late, _)| assert_eq!(state.after(*late), state));
        }
    }
}
