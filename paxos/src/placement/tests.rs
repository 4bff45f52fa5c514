//! The map and the planner, without any node.

use std::{collections::BTreeSet, format, time::Duration, vec::Vec};

use paxos_testkit::search;

use super::{
    map::Map,
    planner::{self, Healths},
    record::{Plan, Record},
    voters::Health,
};
use crate::{
    recovery::fence::Fence,
    types::{GroupId, NodeId, StorageId},
};

const GROUP: GroupId = GroupId(1);

/// A map, with every record that it has accepted.
#[derive(Default)]
struct History {
    map: Map,
    healths: Healths,
    records: Vec<Record>,
}

impl History {
    fn new(groups: u32, zones: u64) -> Self {
        let mut history = Self::default();
        history.add_nodes(3, zones);
        let up = history.healths.keys().copied().collect();
        history
            .apply(Record::Create(planner::place(&history.map, &up, 3, (1..=groups).map(GroupId)).unwrap()));
        history
    }

    fn apply(&mut self, record: Record) {
        self.map.apply(record.clone()).unwrap();
        self.records.push(record);
    }

    fn add_nodes(&mut self, total: u64, zones: u64) {
        for id in self.map.nodes.len() as u64 + 1..=total {
            let (node, address, zone) = (NodeId(id), format!("node-{id}"), format!("zone-{}", id % zones));
            self.apply(Record::Node { node, storage: StorageId(id), address, zone, free_bytes: u64::MAX });
            self.healths.insert(node, Health::Stable);
        }
    }

    fn plan(&mut self) -> bool {
        let plan = planner::plan(&self.map, &self.healths);
        let changes = plan.changes(&self.map);
        if changes {
            self.apply(Record::Planned { revision: self.map.revision, plan });
        }
        changes
    }

    fn finish(&mut self, group: GroupId) {
        let entry = self.map.groups[&group].clone();
        let moving = entry.moving.unwrap();
        let version = entry.version + 3;
        let voters =
            entry.voters.into_iter().filter(|it| Some(*it) != moving.from).chain(moving.to).collect();
        self.apply(Record::Ready { group, id: moving.id });
        self.apply(Record::Done { group, id: Some(moving.id), version, voters, fence: Fence::default() });
        self.apply(Record::Released { group, node: moving.from.unwrap(), version });
    }

    /// Finishes the moves in a random order until none is planned, and returns their number.
    fn settle(&mut self, random: &mut fastrand::Rng) -> usize {
        for moves in 0..2_000 {
            self.plan();
            let moving = self.map.groups.iter().filter(|(_, entry)| entry.moving.is_some());
            let Some(group) = random.choice(moving.map(|(group, _)| *group).collect::<Vec<_>>()) else {
                assert!(!self.plan(), "{}", self.map);
                return moves;
            };
            self.finish(group);
        }
        panic!("the planner does not come to a standstill\n{}", self.map);
    }

    fn layout(&self) -> Vec<BTreeSet<NodeId>> {
        self.map.groups.values().map(|entry| entry.voters.clone()).collect()
    }

    fn loads(&self) -> BTreeSet<usize> {
        self.map.nodes.keys().map(|node| self.map.groups_on(*node).count()).collect()
    }
}

#[test]
#[ignore = "slow"]
fn growth_balances_the_nodes_and_moves_little_more_than_the_shares_of_the_new_ones() {
    for seed in search::seeds(0..2) {
        let mut random = fastrand::Rng::with_seed(seed);
        let groups = random.u32(16..=64);
        let mut nodes = 3;
        let mut history = History::new(groups, 1);
        while nodes < 30 {
            let added = random.u64(1..=9);
            nodes += added;
            history.add_nodes(nodes, 1);
            let moves = history.settle(&mut random);
            let share = (3 * u64::from(groups)).div_ceil(nodes) * added;
            assert!(moves as u64 * 10 <= share * 12, "seed {seed}: {moves} moves for a share of {share}");
            assert!(
                history.loads().last().unwrap() - history.loads().first().unwrap() <= 1,
                "{}",
                history.map
            );
        }
    }
}

#[test]
fn a_group_never_gives_up_a_zone_for_balance() {
    let mut history = History::new(24, 3);
    let mut random = fastrand::Rng::with_seed(1);
    history.add_nodes(4, 3);
    assert_eq!((history.settle(&mut random), history.loads()), (12, [12, 24].into()));
}

#[test]
fn a_node_that_is_down_is_not_replaced_early_and_stops_the_balancing() {
    let mut history = History::new(8, 1);
    history.add_nodes(5, 1);
    history.healths.insert(NodeId(1), Health::Down(Duration::from_mins(9)));
    assert_eq!(history.settle(&mut fastrand::Rng::with_seed(1)), 0);
    assert_eq!(history.map.waiting.as_deref(), Some("node 1 is down"));
    history.healths.insert(NodeId(1), Health::Down(Duration::from_mins(10)));
    history.settle(&mut fastrand::Rng::with_seed(1));
    assert_eq!(history.loads(), [0, 6].into());
}

#[test]
fn a_late_record_of_a_move_changes_nothing() {
    let mut history = History::new(1, 1);
    history.add_nodes(4, 1);
    // The replica of node 1 moves away, back, and away again.
    for (draining, returning) in [(1, 4), (4, 1), (1, 4)] {
        history.apply(Record::Draining { node: NodeId(returning), is_draining: false });
        history.apply(Record::Draining { node: NodeId(draining), is_draining: true });
        history.plan();
        for late in &history.records {
            if !matches!(late, Record::Node { .. } | Record::Draining { .. }) {
                let mut map = history.map.clone();
                let _ = map.apply(late.clone());
                assert_eq!(map.groups, history.map.groups, "{late:?}");
            }
        }
        history.finish(GROUP);
    }
}

#[test]
fn a_decoded_map_with_the_highest_revision_still_accepts_records() {
    let mut map = Map::from_bytes(&Map { revision: u64::MAX, ..Map::default() }.to_bytes()).unwrap();
    assert_eq!((map.apply(Record::Disable), map.revision), (Ok(()), 0));
}

#[test]
fn stored_records_of_format_1_still_yield_the_map_that_was_stored_with_them() {
    let (records, stored): (Vec<Record>, Map) =
        ciborium::from_reader(&include_bytes!("format-1.cbor")[..]).unwrap();
    let mut history = History::default();
    for record in records {
        history.apply(record);
    }
    assert_eq!((history.map, stored.groups.len()), (stored.clone(), 2));
}

/// Sizes of which a few are a hundred times the others, and a third are 0.
fn skewed(random: &mut fastrand::Rng, groups: u32) -> Vec<(GroupId, u64)> {
    let mut size = || if random.u32(..3) == 0 { 0 } else { (100 << 20) * (100 / random.u64(1..=100)) };
    (1..=groups).map(|group| (GroupId(group), size())).collect()
}

#[test]
#[ignore = "slow"]
fn skewed_sizes_are_balanced_and_their_fluctuation_does_not_keep_replicas_moving() {
    for seed in search::seeds(0..5) {
        let mut random = fastrand::Rng::with_seed(seed);
        let groups = random.u32(12..=48);
        let nodes = random.u64(4..=12);
        let mut history = History::new(groups, 1);
        let sizes = skewed(&mut random, groups);
        history.add_nodes(nodes, 1);
        history.settle(&mut random);
        history.apply(Record::Sizes(sizes.clone()));
        history.settle(&mut random);

        let map = &history.map;
        let bytes = |node: &NodeId| map.groups_on(*node).map(|group| map.groups[&group].bytes).sum::<u64>();
        let mean = map.nodes.keys().map(bytes).sum::<u64>() / nodes;
        let largest = sizes.iter().map(|it| it.1).max();
        let fullest = map.nodes.keys().map(bytes).max().unwrap();
        assert!(fullest <= largest.unwrap() + mean * 5 / 4, "seed {seed}\n{map}");

        // A fluctuation may reveal an improvement, but that is rare, and no later one undoes it.
        let mut layouts = BTreeSet::from([history.layout()]);
        for _ in 0..60 {
            let noisy = sizes.iter().map(|(group, bytes)| (*group, bytes / 100 * random.u64(94..=106)));
            history.apply(Record::Sizes(noisy.collect()));
            if history.settle(&mut random) > 0 {
                assert!(layouts.insert(history.layout()), "seed {seed}: the replicas have moved back");
            }
        }
        let rebalancings = layouts.len() - 1;
        assert!(rebalancings <= 6, "seed {seed}: {rebalancings} of 60 fluctuations have moved replicas");
    }
}

#[test]
fn groups_of_the_same_count_but_not_the_same_size_are_exchanged() {
    let mut history = History::new(8, 1);
    let mut random = fastrand::Rng::with_seed(1);
    history.add_nodes(6, 1);
    history.settle(&mut random);
    let large: Vec<_> = history.map.groups_on(NodeId(1)).collect();
    history.apply(Record::Sizes(large.iter().map(|group| (*group, 1 << 30)).collect()));
    history.settle(&mut random);
    for node in history.map.nodes.keys() {
        assert_eq!(
            history.map.groups_on(*node).filter(|it| large.contains(it)).count(),
            2,
            "{}",
            history.map
        );
    }
}

#[test]
fn release_0_2_2_reaches_the_same_digest_although_it_ignores_a_pin() {
    let mut history = History::new(1, 1);
    let mut older = history.map.clone();
    let revision = history.map.revision;
    older.apply(Record::Planned { revision, plan: Plan::default() }).unwrap();
    let plan = Plan { pin: Some((GROUP, [NodeId(1)].into())), ..Plan::default() };
    history.apply(Record::Planned { revision, plan });
    assert_eq!(history.map.to_digest_bytes(), older.to_bytes());
    assert_eq!(Map::from_bytes(&history.map.to_bytes()).unwrap().groups[&GROUP].pinned.len(), 1);
}
