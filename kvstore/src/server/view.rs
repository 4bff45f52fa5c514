//! What this node last knew of who leads the groups, and of who is there.

use std::{
    collections::{BTreeSet, VecDeque},
    future::pending,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use futures_util::future::join_all;
use paxos::{Node, NodeId, core::Standing, node::Group};
use tokio::{sync::watch, time::timeout};

use super::{Shared, status::LeaderChange};
use crate::{machine::NodeAddresses, net::ListenerKind as Door};

/// How many changes of leaders are remembered.
const MAX_CHANGES: usize = 20;

/// What this node last knew.
#[derive(Debug)]
pub(super) struct View {
    groups: Vec<Seen>,
    /// Whom to ask for the other nodes' signs of life; its owner alone can stop it.
    node: OnceLock<Weak<Node>>,
    /// The last changes, the newest last.
    changes: Mutex<VecDeque<LeaderChange>>,
    updates: watch::Sender<()>,
}

/// What this node last knew of a group.
#[derive(Debug, Default)]
struct Seen {
    /// Who led it last; 0 if nobody is known to have.
    leader: AtomicU64,
    /// This node has been taken out of it.
    is_left: AtomicBool,
}

impl View {
    pub(super) fn new(groups: usize) -> Self {
        Self {
            groups: (0..groups).map(|_| Seen::default()).collect(),
            node: OnceLock::new(),
            changes: Mutex::default(),
            updates: watch::Sender::new(()),
        }
    }

    /// Signals every change of a leader, a membership, a node's addresses or this node's availability.
    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.updates.subscribe()
    }

    pub(super) fn notify(&self) {
        self.updates.send_replace(());
    }

    /// The last changes of leaders, the newest last.
    pub(super) fn leader_changes(&self) -> Vec<LeaderChange> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    fn note_leader(&self, group: usize, leader: NodeId) {
        if self.groups[group].leader.swap(leader.0, Relaxed) == leader.0 {
            return;
        }
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let change = LeaderChange { at: since_1970.as_secs(), group: group as u32, leader: leader.0 };
        let mut changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        changes.push_back(change);
        if changes.len() > MAX_CHANGES {
            changes.pop_front();
        }
    }

    /// Whether this node has been taken out of a group: others serve its keys.
    pub(super) fn is_left(&self, group: usize) -> bool {
        self.groups[group].is_left.load(Relaxed)
    }
}

impl Shared {
    /// Lets the server ask the engine's node, for whom it hears, say, and hear what the other nodes' servers say.
    pub fn attach(&self, node: Weak<Node>) {
        let _ = self.view.node.set(node);
        self.take_letters();
    }

    /// The engine's node, while it runs. Its owner waits for whoever holds it: nobody should for long.
    pub fn node(&self) -> Option<Arc<Node>> {
        self.view.node.get().and_then(Weak::upgrade)
    }

    /// Keeps the view up to date, for ever.
    pub(super) async fn watch_groups(&self) {
        join_all((0..self.groups.len()).map(|group| self.watch_group(group))).await;
        // The groups have ended, and the server soon will.
        pending::<()>().await;
    }

    async fn watch_group(&self, index: usize) {
        let (group, seen) = (&self.groups[index], &self.view.groups[index]);
        let (mut leader, mut membership) = (group.leader(), group.membership());
        loop {
            if let Some(ballot) = *leader.borrow_and_update() {
                self.view.note_leader(index, ballot.node);
            }
            membership.mark_unchanged();
            // A busy group may take long to report its status, and a new leader must count at once.
            self.view.notify();
            seen.is_left.store(group.status().await.replica.standing == Standing::Removed, Relaxed);
            self.view.notify();
            // Clients that wait here may have to wait elsewhere now.
            self.watches.wake_all();
            tokio::select! {
                Ok(()) = leader.changed() => {}
                Ok(()) = membership.changed() => {}
                else => break,
            }
        }
        // It has ended, and they are told so.
        self.watches.wake_all();
    }

    /// Waits until every group has had a leader, for as long as a command would: soon after the start.
    pub(super) async fn wait_for_leaders(&self) {
        let unknown = (0..self.groups.len()).filter(|group| self.last_leader(*group).is_none());
        let leaders: Vec<_> = unknown.map(|group| self.leaders[group].clone()).collect();
        if !leaders.is_empty() && self.availability.is_serving() {
            let known = leaders.into_iter().map(|mut leader| async move {
                // An error says that the group has ended.
                let _ = leader.wait_for(Option::is_some).await;
            });
            let _ = timeout(self.settings.request_timeout, join_all(known)).await;
        }
    }

    /// Who leads a group, or did last: clients are sent there until another leader is known.
    pub(super) fn last_leader(&self, group: usize) -> Option<NodeId> {
        let last = || Some(self.view.groups[group].leader.load(Relaxed)).filter(|node| *node > 0);
        self.leader(group).map(|ballot| ballot.node).or_else(|| last().map(NodeId))
    }

    /// The nodes that this one does not hear.
    pub(super) fn silent_nodes(&self) -> BTreeSet<NodeId> {
        let peers = self.node().map(|node| node.peers());
        let silent = peers.into_iter().flatten().filter(|peer| peer.alive == Some(false));
        silent.map(|peer| peer.node).collect()
    }

    /// How many voters of the first group this node hears, itself included, and how many there are.
    pub(super) fn voters_heard(&self) -> (usize, usize) {
        let Some(group) = self.groups.first() else { return (0, 0) };
        let voters: Vec<_> = group.membership().borrow().voters().collect();
        let silent = self.silent_nodes();
        (voters.iter().filter(|voter| !silent.contains(voter)).count(), voters.len())
    }

    /// Where clients reach a member of a group that serves its keys, when this node does not: the leader, if it is known.
    pub(super) fn member_to_ask(&self, group: usize, door: Door) -> Option<NodeAddresses> {
        let members: Vec<NodeId> = members(&self.groups[group]).collect();
        let leader = self.last_leader(group).filter(|leader| members.contains(leader));
        let others = members.iter().copied().filter(|node| *node != self.settings.node);
        leader.into_iter().chain(others).find_map(|node| self.reached(node, door))
    }
}

/// The members of a group, as far as this node has learned.
pub(super) fn members(group: &Group) -> impl Iterator<Item = NodeId> + use<> {
    let membership = group.membership();
    let members: Vec<NodeId> = membership.borrow().members.iter().map(|member| member.node).collect();
    members.into_iter()
}
