//! The safety properties, and the states that an exploration must reach.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use paxos::{
    Entry, EntryKind, Membership, NodeId, Slot,
    core::{Command, Phase, batch},
};
use stateright::Property;

use super::{
    Cluster, Exploration, Loss,
    node::{ModelNode, NEW_DISK, Read, Vote, command},
};

impl Exploration {
    /// The invariants of every state.
    pub(crate) fn safety() -> Vec<Property<Self>> {
        vec![
            Property::always("no node detects a fault", |_: &Self, cluster: &Cluster| {
                cluster.fault.is_none()
            }),
            Property::always("at most one value is chosen for a slot", |model: &Self, cluster: &Cluster| {
                model.chosen(cluster).values().all(|values| values.len() == 1)
            }),
            Property::always("a slot has one value at one ballot", |model: &Self, cluster: &Cluster| {
                let mut values = BTreeMap::new();
                let same = |vote: Vote| {
                    let first = values.entry((vote.slot, vote.ballot)).or_insert_with(|| vote.value.clone());
                    *first == vote.value
                };
                model.votes(cluster).into_iter().all(same)
            }),
            Property::always("every chosen value was proposed", |model: &Self, cluster: &Cluster| {
                let proposed = |chosen: Command| {
                    let node = chosen.id.node.0;
                    let after_change = u64::from(node == 1 && model.bounds.requests_change());
                    let proposals = model.bounds.proposals[node as usize - 1] as u64 + after_change;
                    (1..=proposals).contains(&chosen.id.sequence)
                        && chosen.payload == command(node, chosen.id.sequence)
                };
                let chosen = model.chosen(cluster);
                let mut values = chosen.values().flatten();
                values.all(|value| commands(value).is_some_and(|all| all.into_iter().all(proposed)))
            }),
            Property::always(
                "a lease is exclusive, and its holder is current",
                |model: &Self, cluster: &Cluster| {
                    let model_nodes = model.model_nodes(cluster);
                    let mut holders = model_nodes.iter().filter(|it| it.holds_lease());
                    holders.next().is_none_or(|holder| {
                        holders.next().is_none()
                            && model_nodes.iter().all(|it| it.applied.len() <= holder.applied.len())
                    })
                },
            ),
            Property::always("a witness does not run for election", |model: &Self, cluster: &Cluster| {
                !model.bounds.has_witness || model.model_nodes(cluster)[2].phase() == Phase::Follower
            }),
            Property::always(
                "a witness drops what both replicas store, or beyond four intervals what one does",
                |model: &Self, cluster: &Cluster| {
                    let [one, other, witness, _] = model.model_nodes(cluster);
                    let copies =
                        [one, other].iter().filter(|it| it.durable.chosen >= witness.given_up()).count();
                    copies == 2
                        || (copies == 1 && model.chosen(cluster).contains_key(&witness.given_up().plus(4)))
                },
            ),
            Property::always("every applied value is chosen", |model: &Self, cluster: &Cluster| {
                let chosen = model.chosen(cluster);
                let is_chosen = |slot: u64, applied: &[Command]| {
                    let values = chosen.get(&Slot(slot)).into_iter().flatten();
                    let mut chosen = values.filter_map(commands);
                    chosen.any(|chosen| applied.iter().all(|command| chosen.contains(command)))
                };
                model.model_nodes(cluster).iter().all(|model_node| {
                    let mut applied = (1..).zip(&model_node.applied);
                    applied.all(|(slot, (_, commands))| is_chosen(slot, commands))
                })
            }),
            Property::always(
                "all nodes apply the same values in the same order",
                |model: &Self, cluster: &Cluster| {
                    let model_nodes = model.model_nodes(cluster);
                    let longest = model_nodes.iter().max_by_key(|model_node| model_node.applied.len());
                    let longest = longest.map_or_default(|model_node| model_node.applied.as_slice());
                    model_nodes.iter().all(|model_node| longest.starts_with(&model_node.applied))
                },
            ),
        ]
    }

    fn any_read(&self, cluster: &Cluster, holds: impl Fn(&Read) -> bool) -> bool {
        self.model_nodes(cluster).iter().flat_map(|model_node| &model_node.reads).any(holds)
    }

    /// States that an exploration must reach, or it would prove nothing.
    pub(crate) fn reachable(&self) -> Vec<Property<Self>> {
        if self.bounds.has_witness {
            return vec![
                Property::sometimes("the witness trims its log", |model: &Self, cluster| {
                    let [_, absent, witness, _] = model.model_nodes(cluster);
                    let is_beyond_bound = model.bounds.proposals[0] > 4;
                    witness.given_up() > if is_beyond_bound { absent.durable.chosen } else { Slot::ZERO }
                }),
                Property::sometimes("the absent replica leads with all commands", |model: &Self, cluster| {
                    let [_, absent, ..] = model.model_nodes(cluster);
                    absent.phase() == Phase::Leader && absent.applied.len() == model.bounds.proposals[0]
                }),
            ];
        }
        if self.bounds.expiries.is_some() {
            return vec![
                Property::sometimes("node 1 holds a lease", |model: &Self, cluster| {
                    let [first, rival, ..] = model.model_nodes(cluster);
                    first.holds_lease()
                        && (!model.bounds.replaces
                            || (!first.applied.is_empty() && rival.phase() == Phase::Leader))
                }),
                Property::sometimes(
                    "node 2 commits a command while node 1 still leads",
                    |model: &Self, cluster| {
                        let [first, rival, ..] = model.model_nodes(cluster);
                        rival.applied.iter().any(|(_, commands)| !commands.is_empty())
                            && first.phase() == Phase::Leader
                    },
                ),
            ];
        }
        if self.bounds.replaces || self.bounds.loss == Loss::Disk {
            return vec![Property::sometimes(
                "the new voter decides a slot for the second leader",
                |model: &Self, cluster| {
                    let votes = model.votes(cluster);
                    votes.iter().any(|vote| {
                        let alike =
                            votes.iter().filter(|it| (it.slot, it.ballot) == (vote.slot, vote.ballot));
                        (vote.voter.0 == NodeId(4) || vote.voter.1 == NEW_DISK)
                            && vote.ballot.node == NodeId(2)
                            && alike.count() == 2
                            && model.model_nodes(cluster)[1].applied.len() as u64 >= vote.slot.0
                    })
                },
            )];
        }
        if self.bounds.reads != [0; 3] {
            return vec![
                Property::sometimes("a read is answered", |model: &Self, cluster| {
                    model.any_read(cluster, |read| read.is_answered)
                }),
                Property::sometimes("a read must see a write", |model: &Self, cluster| {
                    model.any_read(cluster, |read| read.visible > Slot::ZERO)
                }),
            ];
        }
        let mut properties = vec![
            Property::sometimes("a slot has votes at two ballots", |model: &Self, cluster: &Cluster| {
                let votes = model.votes(cluster);
                let clash = |a: &Vote, b: &Vote| a.slot == b.slot && a.ballot != b.ballot;
                votes.iter().any(|a| votes.iter().any(|b| clash(a, b)))
            }),
            Property::sometimes(
                "a leader gets another proposer's value chosen",
                |model: &Self, cluster: &Cluster| {
                    model.votes(cluster).iter().any(|vote| {
                        // Only node 1 proposes a membership.
                        let proposer = match membership_in(&vote.value) {
                            Some(_) => Some(NodeId(1)),
                            None => batch::decode(&vote.value).ok().map(|batch| batch.ballot.node),
                        };
                        let is_chosen = |values: &BTreeSet<Bytes>| values.contains(&vote.value);
                        proposer.is_some_and(|proposer| proposer != vote.ballot.node)
                            && model.chosen(cluster).get(&vote.slot).is_some_and(is_chosen)
                    })
                },
            ),
            Property::sometimes("two nodes lead at once", |model: &Self, cluster: &Cluster| {
                let model_nodes = model.model_nodes(cluster);
                model_nodes.iter().filter(|model_node| model_node.phase() == Phase::Leader).count() == 2
            }),
        ];
        if self.bounds.last_voter.is_some() {
            properties.push(Property::sometimes(
                "the membership changes",
                |model: &Self, cluster: &Cluster| {
                    let chosen = model.chosen(cluster);
                    chosen.values().flatten().any(|value| membership_in(value).is_some())
                },
            ));
            if self.bounds.candidacies[2] > 0 {
                properties.push(Property::sometimes(
                    "the last voter decides alone",
                    |model: &Self, cluster: &Cluster| {
                        let chosen = model.chosen(cluster);
                        let mut values = chosen.values().flatten();
                        values.any(|value| membership_in(value).is_some()) && values.next().is_some()
                    },
                ));
            }
        }
        if self.bounds.last_voter.is_none() && self.bounds.proposals.iter().sum::<usize>() > 1 {
            properties.push(Property::sometimes(
                "all nodes have applied two slots",
                |model: &Self, cluster: &Cluster| {
                    model.model_nodes(cluster)[..3].iter().all(|model_node| model_node.applied.len() >= 2)
                },
            ));
        }
        if self.bounds.restarts > 0 {
            properties.push(Property::sometimes(
                "a command is applied by all after a restart",
                |model: &Self, cluster: &Cluster| {
                    let applied = |model_node: &Arc<ModelNode>| {
                        model_node.applied.iter().any(|(_, commands)| !commands.is_empty())
                    };
                    cluster.restarts > 0 && model.model_nodes(cluster)[..3].iter().all(applied)
                },
            ));
        }
        properties
    }
}

pub(crate) fn membership_in(value: &Bytes) -> Option<Membership> {
    Membership::from_entry(&Entry { kind: EntryKind::Membership, payload: value.clone() })
}

fn commands(value: &Bytes) -> Option<Vec<Command>> {
    if value.is_empty() || membership_in(value).is_some() {
        return Some(Vec::new());
    }
    batch::decode(value).ok().map(|batch| batch.commands)
}
