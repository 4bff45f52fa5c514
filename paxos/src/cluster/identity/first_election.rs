//! Decides when a new replica may bootstrap its group.
//!
//! An empty disk looks the same at a first start and after a loss, so only the other nodes can tell them apart.
//!
//! | initial voters | the first election |
//! |---|---|
//! | several | waits until each has reported whether it has data, and on a strict node for former peers too |
//! | this node alone | waits a moment for *former peers*: nodes whose membership lists a disk with this node's id, at this node's address |
//!
//! A voter that is down is not awaited once the cluster is known to exist with this disk: a membership of any of the
//! node's groups lists it, or a leader has written the first entry. Either took an election that awaited every voter,
//! and from then on a minority may fail.
//!
//! A former peer that comes in time leads a sole member back to its group. A later one halts it, since its data then
//! belongs to a second bootstrap. The former peers are not affected.
//!
//! With several initial voters, a former peer only prevents the first election, because empty replicas obey only the
//! initial members. After that election it halts nothing, because a forgotten node must not stop a healthy cluster.

use alloc::{format, string::String, sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use crate::{
    core::{Message, Replica},
    planted::{self, Bug},
    support::SmallSet,
    types::{Identity, Member, Membership, NodeId, Slot, Time},
};

/// A replica waits this many election timeouts for former peers, but at most [`MAX_GRACE`]. The wait begins
/// with its node's first group.
const GRACE_TIMEOUTS: u32 = 3;
/// The built-in transport dials a missing peer at least once per second.
const MAX_GRACE: Duration = Duration::from_millis(1200);

/// What the replicas of one process know about the past of its disk.
#[derive(Debug, Default)]
pub(crate) struct DiskHistory {
    /// When the node added its first group. Until then, it has dropped the messages of any former peers.
    started: Time,
    /// A group with other members lists this disk, so it has not just replaced a lost one.
    is_listed: AtomicBool,
    has_former_peers: AtomicBool,
}

impl DiskHistory {
    pub(crate) fn since(started: Time) -> Self {
        Self { started, ..Self::default() }
    }
}

/// What a membership with this node's id means to a sole initial member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// The sender is no former peer, or this is not a sole member.
    Unrelated,
    /// The replica is empty, and belongs to the sender's group.
    InTime,
    /// If the sender's group has another identity, the replica has bootstrapped a second one.
    Late,
}

#[derive(Clone, Debug)]
pub(crate) struct FirstElection {
    own: Identity,
    /// See [`NodeBuilder::strict_bootstrap`](crate::node::NodeBuilder::strict_bootstrap).
    pub(super) is_strict: bool,
    election_timeout: Duration,
    history: Arc<DiskHistory>,
    added_at: Time,
    /// This node's address in the initial membership, if the replica waits for former peers.
    first_address: Option<String>,
    /// The group was added with no other voter.
    is_sole: bool,
    /// Until when the replica waits for former peers. `None` afterwards.
    grace: Option<Time>,
    has_extended_grace: bool,
    /// The first former peer that has made contact, and its address.
    former_peer: Option<(NodeId, String)>,
    /// The initial members that have reported to this new replica whether the group exists.
    answered: SmallSet<NodeId>,
    /// An initial member has reported that it has accepted entries, and knows none to be chosen.
    has_peer_accepted: bool,
    /// When a first election was first held up by a missing answer.
    waits_since: Option<Time>,
}

impl FirstElection {
    /// `initial` is the membership that the group was added with.
    pub(crate) fn new(
        own: Identity,
        initial: &Membership,
        is_strict: bool,
        election_timeout: Duration,
        history: Arc<DiskHistory>,
        now: Time,
    ) -> Self {
        let is_sole = initial.voters().eq([own.node]);
        // `bootstrap_group` sets the identity, because it is meant to leave an earlier group behind.
        let waits = initial.identity().is_none()
            && (is_sole || is_strict)
            && !planted::is(Bug::EmptyNodesBootstrapAgain);
        let first_address = initial.member(own.node).filter(|_| waits).map(|member| member.address.clone());
        let grace = history.started.plus(MAX_GRACE.min(election_timeout * GRACE_TIMEOUTS));
        Self {
            own,
            is_strict,
            election_timeout,
            history,
            added_at: now,
            grace: first_address.is_some().then_some(grace),
            first_address,
            is_sole,
            has_extended_grace: false,
            former_peer: None,
            answered: SmallSet::new(),
            has_peer_accepted: false,
            waits_since: None,
        }
    }

    /// Call it before the replica is polled. Returns whether the replica must not start an election.
    pub(crate) fn poll(&mut self, replica: &Replica, now: Time) -> bool {
        let membership = &replica.chosen_membership().membership;
        if !self.history.is_listed.load(Relaxed)
            && membership.members.len() > 1
            && membership.lists(self.own.node, self.own.storage)
        {
            self.history.is_listed.store(true, Relaxed);
        }
        let is_undecided = self.is_undecided(replica);
        self.grace.take_if(|until| *until <= now || !is_undecided);
        is_undecided && self.awaits_former_peers()
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.grace
    }

    /// The peers that hold up the first election, each with the text of its alarm.
    pub(crate) fn absent_members(&self, replica: &Replica, now: Time) -> Vec<(NodeId, String)> {
        if !is_new(replica) || !self.is_overdue(now) {
            return Vec::new();
        }
        if let Some((peer, _)) = self.former_peer.as_ref().filter(|_| self.is_sole) {
            let text =
                format!("is empty, and waits for its data from node {peer}, whose cluster lists this node");
            return [(*peer, text)].into();
        }
        if replica.has_leader() || replica.commit_index() > Slot::ZERO || self.has_timed_out(replica, now) {
            return Vec::new();
        }
        let describe = |Member { node, address, .. }: &Member| {
            let text = format!(
                "waits for node {node} at {address}, because a first election needs every initial member: start that \
                 node. If this node had data, stop it and check that its disk is mounted"
            );
            (*node, text)
        };
        self.awaited(replica).map(describe).collect()
    }

    /// The former peer that prevents the first election of several initial voters, with the text of its alarm.
    pub(crate) fn former_peer(&self, replica: &Replica, now: Time) -> Option<(NodeId, String)> {
        let is_held = !self.is_sole && self.is_undecided(replica) && self.is_overdue(now);
        let (node, address) = self.former_peer.as_ref().filter(|_| is_held)?;
        let text = format!(
            "starts no cluster, because node {node} at {address} belongs to one that lists this node with another \
             disk. If this node had data, stop it and check that its disk is mounted. If the disk is lost, run \
             'status' at node {node}. For a new, empty cluster, stop node {node} and its peers, move their data \
             directories away, and restart the initial members"
        );
        Some((*node, text))
    }

    /// A disk that has just been reached may be another one than that which has answered.
    pub(super) fn forget_answer(&mut self, node: NodeId) {
        self.answered.remove(&node);
    }

    /// Records a message that a new replica has received from a node that it has reached.
    pub(super) fn note_answer(&mut self, replica: &Replica, from: NodeId, message: &Message) {
        if replica.chosen_membership().membership.member(from).is_none() {
            return;
        }
        match *message {
            Message::Learned { from: next, chosen, .. } => {
                self.has_peer_accepted |= chosen == Slot::ZERO && next > Slot(1);
            }
            Message::Members { .. } | Message::NotAdmitted { .. } | Message::CanvassReply { .. } => {}
            _ => return,
        }
        self.answered.insert(from);
    }

    /// Whether a first election must wait for an initial voter, or for former peers.
    pub(super) fn awaits_answers(&mut self, replica: &Replica, now: Time) -> bool {
        if !self.is_sole && self.is_undecided(replica) && self.awaits_former_peers() {
            return true;
        }
        if self.awaited(replica).next().is_none() {
            return false;
        }
        self.waits_since.get_or_insert(now);
        !self.has_timed_out(replica, now)
    }

    /// Judges any message, whether or not its sender was reached: a former peer has no address to reach.
    pub(super) fn claim(&mut self, replica: &Replica, now: Time, from: NodeId, message: &Message) -> Claim {
        let Some(first_address) = &self.first_address else { return Claim::Unrelated };
        let ours = &replica.chosen_membership().membership;
        if !self.is_sole && ours.member(from).is_some() {
            return Claim::Unrelated;
        }
        if let Some(until) = self.grace.as_mut().filter(|_| !self.has_extended_grace) {
            // Former peers without a leader may send their membership only at their election timeouts.
            *until = (*until).max(now.plus(MAX_GRACE.min(self.election_timeout * GRACE_TIMEOUTS)));
            self.has_extended_grace = true;
        }
        let (Message::Members { membership: theirs, .. } | Message::NotAdmitted { membership: theirs, .. }) =
            message
        else {
            return Claim::Unrelated;
        };
        // Another cluster that still dials a reused IP address lists this node under another name.
        let is_here = |listed: &&Member| {
            listed.address == *first_address
                || ours.member(self.own.node).is_some_and(|own| own.address == listed.address)
        };
        let Some(disk) = theirs.member(self.own.node).filter(is_here).and_then(|listed| listed.storage)
        else {
            return Claim::Unrelated;
        };
        if theirs.identity().is_some_and(|identity| replica.has_deleted(identity)) {
            Claim::Unrelated
        } else if self.is_undecided(replica) {
            let address =
                || theirs.member(from).map_or("an unknown address", |sender| &sender.address).into();
            self.former_peer.get_or_insert_with(|| (from, address()));
            self.history.has_former_peers.store(true, Relaxed);
            if self.is_sole { Claim::InTime } else { Claim::Unrelated }
        } else if self.is_sole && disk != self.own.storage && ours.members.len() == 1 {
            Claim::Late
        } else {
            Claim::Unrelated
        }
    }

    /// Whether the replica heeds former peers: it has neither bootstrapped nor learned that its cluster exists.
    fn is_undecided(&self, replica: &Replica) -> bool {
        let is_decided = || {
            if self.is_sole {
                replica.has_campaigned()
            } else {
                self.is_cluster_known(replica) || replica.commit_index() > Slot::ZERO
            }
        };
        self.first_address.is_some() && is_new(replica) && !is_decided()
    }

    /// Nodes that start together, or that find their cluster at once, raise no alarm.
    fn is_overdue(&self, now: Time) -> bool {
        now.since(self.added_at) >= self.election_timeout * 2
    }

    fn awaits_former_peers(&self) -> bool {
        // The groups of a strict node were bootstrapped together, but its former peers may not list it in each.
        let is_cluster_found = self.is_strict && self.history.has_former_peers.load(Relaxed);
        self.grace.is_some() || self.former_peer.is_some() || is_cluster_found
    }

    fn is_cluster_known(&self, replica: &Replica) -> bool {
        self.history.is_listed.load(Relaxed) || self.has_peer_accepted || replica.holds_first_entry()
    }

    fn awaited<'a>(&'a self, replica: &'a Replica) -> impl Iterator<Item = &'a Member> {
        let needs_all = !self.is_cluster_known(replica);
        replica.chosen_membership().membership.voting().filter(move |voter| {
            voter.node != self.own.node
                && !self.answered.contains(&voter.node)
                && (needs_all || replica.is_up(voter.node))
        })
    }

    /// A group can be added to a running cluster at any time, and a voter that is up may never add it.
    fn has_timed_out(&self, replica: &Replica, now: Time) -> bool {
        !self.is_strict
            && self.is_cluster_known(replica)
            && self.waits_since.is_some_and(|since| now.since(since) >= self.election_timeout)
    }
}

fn is_new(replica: &Replica) -> bool {
    replica.chosen_membership().at == Slot::ZERO
}

/// Why a sole initial member halts when the former peer `node` contacts it.
pub(crate) fn superseded_by(node: NodeId) -> String {
    format!(
        "node {node} belongs to a cluster that lists this node with another disk, so this node has bootstrapped a second \
         cluster on an empty disk. Its data is left unchanged. To return to the first cluster, restart this node with its \
         original disk, or with its data directory moved away. To keep this data instead, stop node {node} and its \
         peers, and restart this node"
    )
}
