//! Exhaustive model checking of the real [`Replica`](paxos::core::Replica) in a small cluster.
//!
//! There are three voters, and two of them lead. They propose commands, or change the voters: to a single one, to
//! a fourth node, or to a new disk. A record may be damaged, and leaders may hold leases. A read must get an index
//! that covers every slot that any node had applied when the read began. Each exploration is
//! exhaustive within its [`Bounds`]. Messages are reordered, delayed or lost, and duplicated if the bounds
//! allow it. Disks may lag, in which case a restart loses any suffix of the writes.
//!
//! The model omits:
//!
//! - time, except that all leases can expire at once: a candidacy can start at any point;
//! - the pre-vote, which always succeeds, as the worst case;
//! - forwarded commands;
//! - separate writes of the commit index: a restart sees the index that was last stored with a promise.
//!
//! By default the search stops early. `PAXOS_SEARCH=5` completes it, and 1000 raises the bounds:
//!
//! ```text
//! PAXOS_SEARCH=1000 cargo test --release -p paxos --test protocol model:: \
//!     -- --include-ignored --nocapture --test-threads=1
//! ```

mod bounds;
mod node;
mod properties;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use paxos::{
    Ballot, Slot,
    core::{Message, Phase},
};
use stateright::{Checker, HasDiscoveries, Model, Property};

use bounds::{BASE, Bounds, Loss, Size, size, small_or_large};
use node::{Effects, Event, ModelNode, Packet, Vote, fingerprint};
use properties::membership_in;

/// The ballot of a message, if it has one.
fn ballot(message: &Message) -> Option<Ballot> {
    match message {
        Message::Prepare { ballot, .. }
        | Message::Promise { ballot, .. }
        | Message::Accept { ballot, .. }
        | Message::Accepted { ballot, .. }
        | Message::Heartbeat { ballot, .. }
        | Message::HeartbeatReply { ballot, .. }
        | Message::Chosen { ballot, .. } => Some(*ballot),
        _ => None,
    }
}

/// A global state. Nodes, messages and votes are stored as fingerprints, which [`Tables`] resolves.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Cluster {
    model_nodes: [u64; 4],
    /// The messages in flight, sorted.
    packets: Vec<u64>,
    /// Every accept that was ever durable, sorted.
    votes: Vec<u64>,
    restarts: usize,
    expiries: u32,
    fault: Option<String>,
}

/// An event at the node with the zero-based index `node`.
#[derive(Clone, Debug, PartialEq)]
struct Action {
    node: usize,
    event: Event,
}

/// The result of one event at one node.
#[derive(Debug)]
struct Transition {
    model_node: u64,
    packets: Vec<u64>,
    votes: Vec<u64>,
    fault: Option<String>,
}

/// Interned node states, messages and votes. A transition depends only on the node state and the event, so it
/// is memoized.
#[derive(Debug, Default)]
struct Tables {
    model_nodes: HashMap<u64, Arc<ModelNode>>,
    packets: HashMap<u64, Arc<Packet>>,
    votes: HashMap<u64, Vote>,
    transitions: HashMap<(u64, u64), Arc<Transition>>,
}

impl Tables {
    fn add_node(&mut self, model_node: ModelNode) -> u64 {
        let name = fingerprint(&model_node);
        self.model_nodes.entry(name).or_insert_with(|| Arc::new(model_node));
        name
    }

    fn add_effects(&mut self, model_node: ModelNode, effects: Effects) -> Transition {
        let mut packets = Vec::new();
        for packet in effects.sent {
            let name = fingerprint(&packet);
            self.packets.entry(name).or_insert_with(|| Arc::new(packet));
            packets.push(name);
        }
        let mut votes = Vec::new();
        for vote in effects.votes {
            let name = fingerprint(&vote);
            self.votes.insert(name, vote);
            votes.push(name);
        }
        Transition { model_node: self.add_node(model_node), packets, votes, fault: effects.fault }
    }
}

struct Exploration {
    bounds: Bounds,
    tables: Mutex<Tables>,
}

fn add(sorted: &mut Vec<u64>, names: &[u64]) {
    for name in names {
        if let Err(place) = sorted.binary_search(name) {
            sorted.insert(place, *name);
        }
    }
}

impl Exploration {
    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn model_nodes(&self, cluster: &Cluster) -> [Arc<ModelNode>; 4] {
        let tables = self.tables();
        cluster.model_nodes.map(|model_node| Arc::clone(&tables.model_nodes[&model_node]))
    }

    fn transition(&self, node_name: u64, event: &Event) -> Arc<Transition> {
        let key = (node_name, event.name());
        let model_node = {
            let tables = self.tables();
            if let Some(known) = tables.transitions.get(&key) {
                return Arc::clone(known);
            }
            Arc::clone(&tables.model_nodes[&node_name])
        };
        let (after, effects) = model_node.after(event, &self.bounds);
        let mut tables = self.tables();
        let transition = Arc::new(tables.add_effects(after, effects));
        tables.transitions.insert(key, Arc::clone(&transition));
        transition
    }

    /// Drops messages that can no longer have an effect: their ballot is below the receiver's durable
    /// promise, and the receiver ignores them. This merges states that differ only in such messages.
    fn drop_stale(&self, cluster: &mut Cluster) {
        let model_nodes = self.model_nodes(cluster);
        let named: Vec<Arc<Packet>> = {
            let tables = self.tables();
            cluster.packets.iter().map(|name| Arc::clone(&tables.packets[name])).collect()
        };
        let mut packets = named.into_iter();
        cluster.packets.retain(|_| {
            packets.next().is_none_or(|packet| {
                let at = packet.to as usize - 1;
                let is_old =
                    ballot(&packet.message).is_some_and(|ballot| ballot < model_nodes[at].durable.promised);
                !is_old || {
                    let after = self.transition(cluster.model_nodes[at], &Event::Deliver(packet));
                    after.model_node != cluster.model_nodes[at]
                        || !after.packets.is_empty()
                        || after.fault.is_some()
                }
            })
        });
    }

    /// See [`Bounds::is_led`].
    fn elect_first(&self, cluster: &Cluster) -> Cluster {
        let mut cluster = self.next_state(cluster, Action { node: 0, event: Event::Campaign }).unwrap();
        for node in [1, 0] {
            let mut packets = cluster.packets.drain(..).map(|name| self.tables().packets[&name].clone());
            let event = Event::Deliver(packets.find(|packet| packet.to == node as u64 + 1).unwrap());
            drop(packets);
            cluster = self.next_state(&cluster, Action { node, event }).unwrap();
        }
        cluster
    }

    fn votes(&self, cluster: &Cluster) -> Vec<Vote> {
        let tables = self.tables();
        cluster.votes.iter().map(|name| tables.votes[name].clone()).collect()
    }

    /// For each slot, the values that a quorum of the voters in force has ever durably accepted at one
    /// ballot. A slot's voters are known only if all earlier slots are chosen.
    fn chosen(&self, cluster: &Cluster) -> BTreeMap<Slot, BTreeSet<Bytes>> {
        let mut accepted: BTreeMap<Slot, BTreeMap<(Ballot, Bytes), BTreeSet<_>>> = BTreeMap::new();
        for vote in self.votes(cluster) {
            let Vote { slot, ballot, value, voter } = vote;
            let at = accepted.entry(slot).or_default();
            at.entry((ballot, value)).or_default().insert(voter);
        }
        let mut membership = self.bounds.initial_members();
        let mut chosen: BTreeMap<Slot, BTreeSet<Bytes>> = BTreeMap::new();
        for (slot, accepted) in accepted {
            let by_quorum = accepted.into_iter().filter(|(_, voters)| {
                membership.is_quorum(|voter| {
                    voters
                        .iter()
                        .any(|(node, disk)| *node == voter.node && voter.storage.is_none_or(|it| it == *disk))
                })
            });
            let values: BTreeSet<Bytes> = by_quorum.map(|((_, value), _)| value).collect();
            match values.first().map(membership_in) {
                None if self.bounds.requests_change() || self.bounds.loss == Loss::Disk => break,
                Some(Some(next)) if next.version == membership.version + 1 => membership = next,
                _ => {}
            }
            if !values.is_empty() {
                chosen.insert(slot, values);
            }
        }
        chosen
    }
}

impl Event {
    /// A key that distinguishes the events at one node.
    fn name(&self) -> u64 {
        match self {
            Self::Deliver(packet) => fingerprint(packet),
            Self::Campaign => 1,
            Self::Heartbeat => 2,
            Self::Sync => 3,
            Self::Restart => 4,
            Self::Change => 5,
            Self::LoseDisk => 6,
            Self::Expire => 7,
            Self::Read { visible } => 100 + visible.0,
            Self::Damage(slot) => 200 + slot.0,
        }
    }
}

impl Model for Exploration {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        let cluster = Cluster {
            model_nodes: [1, 2, 3, 4].map(|node| self.tables().add_node(ModelNode::new(node, &self.bounds))),
            packets: Vec::new(),
            votes: Vec::new(),
            restarts: 0,
            expiries: 0,
            fault: None,
        };
        vec![if self.bounds.is_led { self.elect_first(&cluster) } else { cluster }]
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        if cluster.fault.is_some() {
            return;
        }
        {
            let tables = self.tables();
            actions.extend(cluster.packets.iter().map(|name| {
                let packet = Arc::clone(&tables.packets[name]);
                Action { node: packet.to as usize - 1, event: Event::Deliver(packet) }
            }));
        }
        let bounds = &self.bounds;
        let model_nodes = self.model_nodes(cluster);
        let visible =
            Slot(model_nodes.iter().map(|model_node| model_node.applied.len() as u64).max().unwrap_or(0));
        if Some(cluster.expiries) < bounds.expiries {
            actions.push(Action { node: 0, event: Event::Expire });
        }
        // Node 4 only answers messages.
        for (node, model_node) in model_nodes.into_iter().take(3).enumerate() {
            let leads = model_node.phase() == Phase::Leader;
            let restarts = cluster.restarts < bounds.restarts
                && (bounds.disks_lag[node] || !bounds.disks_lag.contains(&true));
            if restarts && bounds.loss == Loss::Record {
                actions.extend(
                    model_node.entries.keys().map(|slot| Action { node, event: Event::Damage(*slot) }),
                );
            }
            let more_heartbeats = bounds.heartbeats.is_some_and(|most| model_node.heartbeats < most);
            let possible = [
                (!leads && model_node.candidacies < bounds.candidacies[node], Event::Campaign),
                (leads && more_heartbeats && (node == 0 || bounds.heartbeats_to.is_none()), Event::Heartbeat),
                (model_node.is_writing(), Event::Sync),
                (model_node.reads.len() < bounds.reads[node], Event::Read { visible }),
                (leads && node == 0 && bounds.requests_change() && !model_node.has_changed, Event::Change),
                (restarts && bounds.loss == Loss::PendingWrites, Event::Restart),
                (restarts && bounds.loss == Loss::Disk && node == 2, Event::LoseDisk),
            ];
            let possible = possible.into_iter().filter(|(is_possible, _)| *is_possible);
            actions.extend(possible.map(|(_, event)| Action { node, event }));
        }
    }

    fn next_state(&self, cluster: &Cluster, action: Action) -> Option<Cluster> {
        let Action { node, event } = action;

        let mut next = cluster.clone();
        if let Event::Deliver(packet) = &event
            && !self.bounds.repeats
        {
            let name = fingerprint(packet);
            next.packets.retain(|other| *other != name);
        }
        for node in if event == Event::Expire { 0..=3 } else { node..=node } {
            let transition = self.transition(cluster.model_nodes[node], &event);
            next.model_nodes[node] = transition.model_node;
            add(&mut next.packets, &transition.packets);
            add(&mut next.votes, &transition.votes);
            next.fault = next.fault.or_else(|| transition.fault.clone());
        }
        next.restarts += usize::from(matches!(event, Event::Restart | Event::Damage(_) | Event::LoseDisk));
        next.expiries += u32::from(event == Event::Expire);
        self.drop_stale(&mut next);
        (next != *cluster).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = Self::safety();
        properties.extend(self.reachable());
        properties
    }
}

/// Where a [`Size::Quick`] search stops.
const QUICK_TRANSITIONS: usize = 20_000;

fn explore(bounds: Bounds) {
    #[cfg(paxos_planted)]
    paxos::planted::plant_by_environment();
    let model = Exploration { bounds, tables: Mutex::default() };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let began = std::time::Instant::now();
    let checker = model.checker().threads(threads);
    if size() == Size::Quick {
        // A partial search can find a violation, but may miss the states that a full search must reach.
        let checker = checker.target_state_count(QUICK_TRANSITIONS).spawn_bfs().join();
        return Exploration::safety().iter().for_each(|property| checker.assert_no_discovery(property.name));
    }
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!(
        "{bounds:?}: {} states, {} transitions, depth {}, {} node states, {:.1} s",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth(),
        checker.model().tables().model_nodes.len(),
        began.elapsed().as_secs_f64(),
    );
    checker.assert_properties();
}

#[test]
#[ignore = "slow"]
fn two_leaders_two_slots_and_a_restart_that_loses_writes() {
    let small = Bounds { restarts: 1, disks_lag: [true; 3], ..BASE };
    let large = Bounds { candidacies: [2, 1, 0], ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn a_node_leads_again() {
    let small = Bounds { candidacies: [2, 1, 0], ..BASE };
    let large = Bounds { restarts: 1, ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn messages_are_duplicated() {
    let small = Bounds { repeats: true, ..BASE };
    let large = Bounds { restarts: 1, ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn nodes_learn_from_each_other() {
    let small = Bounds { learning: true, ..BASE };
    let large = Bounds { restarts: 1, ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn heartbeats_carry_votes() {
    let small = Bounds { proposals: [1, 0, 0], heartbeats: Some(0), ..BASE };
    let large = Bounds { proposals: BASE.proposals, ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn refusals_depose_leaders() {
    let small = Bounds { refusals: true, ..BASE };
    let large = Bounds { restarts: 1, ..small };
    explore(small_or_large(small, large));
}

/// The new voter is not part of the old quorum that chose the change, so any later leader must get the new
/// voter's promise.
#[test]
#[ignore = "slow"]
fn the_voters_change_to_a_node_outside_the_old_quorum() {
    let small = Bounds {
        proposals: [0, 1, 0],
        last_voter: Some(3),
        restarts: 1,
        commit_index_messages: false,
        disks_lag: [true, false, false],
        ..BASE
    };
    let large = Bounds { commit_index_messages: true, ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn the_last_voter_leads() {
    let small = Bounds {
        candidacies: [1, 0, 1],
        proposals: [0, 0, 1],
        last_voter: Some(3),
        commit_index_messages: false,
        ..BASE
    };
    let large = Bounds { candidacies: [1, 1, 1], ..small };
    explore(small_or_large(small, large));
}

/// Node 3 may ask a deposed leader, or a new one whose inherited slot is not chosen yet.
#[test]
#[ignore = "slow"]
fn a_follower_reads_while_the_leader_changes() {
    let small = Bounds { proposals: [1, 0, 0], reads: [0, 0, 1], commit_index_messages: false, ..BASE };
    let large = Bounds { restarts: 1, disks_lag: [false, false, true], ..small };
    explore(small_or_large(small, large));
}

/// Node 3 alone completes every quorum.
const READING: Bounds = Bounds { read_rounds: true, cut: Some([1, 2]), commit_index_messages: false, ..BASE };

#[test]
fn overlapping_reads_at_a_follower() {
    explore(Bounds { candidacies: [1, 0, 0], proposals: [1, 0, 0], reads: [0, 0, 2], ..READING });
}

#[test]
fn overlapping_reads_at_a_deposed_leader() {
    let small = Bounds { proposals: [0, 1, 0], reads: [2, 0, 0], ..READING };
    let large = Bounds { restarts: 1, disks_lag: [false, false, true], ..small };
    explore(small_or_large(small, large));
}

/// Node 3 is a witness. Its election timer fires too, without effect.
const WITNESS: Bounds = Bounds {
    has_witness: true,
    candidacies: [1, 1, 1],
    proposals: [1, 0, 0],
    cut: Some([1, 2]),
    learning: true,
    ..BASE
};

#[test]
#[ignore = "slow"]
fn a_witness_connects_two_leaders_that_never_meet() {
    let small = Bounds { restarts: 1, ..WITNESS };
    let large = Bounds { disks_lag: [true; 3], ..small };
    explore(small_or_large(small, large));
}

#[test]
#[ignore = "slow"]
fn a_witness_bounds_its_log_while_a_replica_is_away() {
    let small = Bounds { proposals: [5, 0, 0], restarts: 1, ..WITNESS };
    let large = Bounds { disks_lag: [true; 3], ..small };
    explore(small_or_large(small, large));
}

/// Nodes 1 and 4 are a quorum of the new voters, and nodes 2 and 3 of the old ones.
const REPLACING: Bounds =
    Bounds { replaces: true, is_led: true, proposals: [0, 1, 0], commit_index_messages: false, ..BASE };

#[test]
#[ignore = "slow"]
fn a_fourth_node_replaces_a_voter_while_the_old_voters_elect_a_rival() {
    explore(small_or_large(REPLACING, Bounds { restarts: 1, ..REPLACING }));
}

#[test]
#[ignore = "slow"]
fn a_lease_outlasts_a_replacement() {
    let small = Bounds {
        expiries: Some(0),
        heartbeats: Some(0),
        heartbeats_to: Some(4),
        cut: Some([1, 3]),
        ..REPLACING
    };
    explore(small_or_large(small, Bounds { cut: None, ..small }));
}

#[test]
#[ignore = "slow"]
fn a_lease_expires_before_a_rival_leads() {
    let small = Bounds {
        expiries: Some(1),
        heartbeats: Some(0),
        proposals: [0, 1, 0],
        cut: Some([1, 2]),
        commit_index_messages: false,
        restarts: 1,
        ..BASE
    };
    explore(small_or_large(small, Bounds { expiries: Some(2), ..small }));
}

#[test]
#[ignore = "slow"]
fn a_voter_loses_its_disk_and_is_readmitted() {
    let small = Bounds {
        loss: Loss::Disk,
        restarts: 1,
        is_led: true,
        heartbeats: Some(1),
        heartbeats_to: Some(3),
        commit_index_messages: false,
        ..BASE
    };
    explore(small_or_large(small, Bounds { commit_index_messages: true, ..small }));
}

#[test]
#[ignore = "slow"]
fn a_record_is_damaged() {
    let small = Bounds { loss: Loss::Record, restarts: 1, ..BASE };
    explore(small_or_large(small, Bounds { learning: true, ..small }));
}
