//! The planner: a pure function from the map and the nodes' health to the next moves.
//!
//! A group has one move at a time, and a node receives one replica at a time. Loads count unfinished moves as
//! finished. An optional move must strictly improve the spread over zones, or keep it and strictly improve the
//! balance, so a cluster without faults comes to a standstill.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    time::Duration,
    vec::Vec,
};

use super::{
    map::{GroupEntry, Map, Move, Reason},
    record::Plan,
    voters::Health,
};
use crate::{
    planted,
    types::{GroupId, NodeId},
};

/// A move survives an outage of this length, such as a restart of its target.
const CANCEL_AFTER: Duration = Duration::from_secs(30);

/// The health of the home group's members. Any other node counts as dead.
pub(super) type Healths = BTreeMap<NodeId, Health>;

pub(super) fn plan(map: &Map, healths: &Healths) -> Plan {
    let mut planner = Planner::new(map, healths);
    planner.cancel();
    planner.plan.forgotten =
        map.nodes.keys().copied().filter(|node| !healths.contains_key(node) && !map.needs(*node)).collect();
    if map.policy.paused {
        return planner.plan;
    }
    let unstable = planner.relevant().find(|node| planner.health(*node) != Health::Stable);
    if let Some((group, _)) = map.groups.iter().find(|(_, entry)| entry.is_unconfirmed) {
        planner.wait(|| format!("the leader of group {group} has not confirmed its voters yet"));
    }
    planner.satisfy_policy();
    if let Some(node) = unstable {
        let state = if planner.is_down(node, Duration::ZERO) { "down" } else { "not stable yet" };
        planner.wait(|| format!("node {node} is {state}"));
    } else if planner.plan.waiting.is_none() {
        planner.spread();
        planner.balance();
        planner.balance_leaders();
    }
    planner.plan
}

/// The initial voters of new groups, chosen among the nodes that are `up`. `None` if there are too few.
pub(super) fn place(
    map: &Map,
    up: &BTreeSet<NodeId>,
    voters: usize,
    groups: impl Iterator<Item = GroupId>,
) -> Option<Vec<(GroupId, BTreeSet<NodeId>)>> {
    let healths = Healths::new();
    let mut planner = Planner::new(map, &healths);
    let place = |group| {
        let mut chosen = BTreeSet::new();
        while chosen.len() < voters {
            let free = map
                .nodes
                .keys()
                .filter(|it| up.contains(it) && !chosen.contains(*it) && !map.is_draining(**it));
            let node = free.copied().min_by_key(|node| {
                (neighbors(map, &chosen, None, *node), planner.load(*node), scatter(group, *node))
            })?;
            chosen.insert(node);
            *planner.loads.entry(node).or_default() += 1;
        }
        Some((group, chosen))
    };
    groups.map(place).collect()
}

/// How many `voters` share the zone of `node`, apart from the one that is `leaving`.
fn neighbors(map: &Map, voters: &BTreeSet<NodeId>, leaving: Option<NodeId>, node: NodeId) -> usize {
    voters.iter().filter(|voter| Some(**voter) != leaving && map.zone(**voter) == map.zone(node)).count()
}

/// Breaks ties differently for each group. A node then shares its groups with many others, which can all help to
/// replace it.
const fn scatter(group: GroupId, node: NodeId) -> u64 {
    let mixed = (node.0 ^ (group.0 as u64) << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

struct Planner<'a> {
    map: &'a Map,
    healths: &'a Healths,
    /// The replicas of each node after all moves.
    loads: BTreeMap<NodeId, usize>,
    receiving: BTreeSet<NodeId>,
    moving: BTreeSet<GroupId>,
    plan: Plan,
}

/// The state of the nodes, and the plan so far.
impl<'a> Planner<'a> {
    fn new(map: &'a Map, healths: &'a Healths) -> Self {
        let (receiving, moving) = Default::default();
        let mut planner =
            Self { map, healths, loads: BTreeMap::new(), receiving, moving, plan: Plan::default() };
        for (group, entry) in &map.groups {
            entry.voters.iter().for_each(|node| *planner.loads.entry(*node).or_default() += 1);
            planner.moving.extend((entry.moving.is_some() || entry.is_unconfirmed).then_some(*group));
            if let Some(moving) =
                entry.moving.filter(|it| !it.is_cancelled && !planted::is("placement_forgets_moves"))
            {
                planner.count(moving);
            }
        }
        planner
    }

    fn count(&mut self, Move { from, to, .. }: Move) {
        if let Some(load) = from.and_then(|node| self.loads.get_mut(&node)) {
            *load = load.saturating_sub(1);
        }
        if let Some(node) = to {
            *self.loads.entry(node).or_default() += 1;
            self.receiving.insert(node);
        }
    }

    fn begin(&mut self, group: GroupId, from: Option<NodeId>, to: Option<NodeId>, reason: Reason) {
        let planned = Move { id: self.map.revision, from, to, reason, is_ready: false, is_cancelled: false };
        self.count(planned);
        self.moving.insert(group);
        self.plan.moves.push((group, planned));
    }

    fn wait(&mut self, why: impl FnOnce() -> String) {
        self.plan.waiting.get_or_insert_with(why);
    }

    fn load(&self, node: NodeId) -> usize {
        self.loads.get(&node).copied().unwrap_or_default()
    }

    fn health(&self, node: NodeId) -> Health {
        self.healths.get(&node).copied().unwrap_or(Health::Down(Duration::MAX))
    }

    fn is_down(&self, node: NodeId, at_least: Duration) -> bool {
        matches!(self.health(node), Health::Down(time) if time >= at_least)
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.is_down(node, self.map.policy.replace_after)
    }

    /// All nodes except the dead and draining ones that have been replaced.
    fn relevant(&self) -> impl Iterator<Item = NodeId> {
        let is_gone = |node| (self.is_dead(node) || self.map.is_draining(node)) && !self.map.needs(node);
        self.map.nodes.keys().copied().filter(move |node| !is_gone(*node))
    }

    fn has_majority(&self, entry: &GroupEntry, outage: Duration) -> bool {
        entry.voters.iter().filter(|node| !self.is_down(**node, outage)).count() > entry.voters.len() / 2
    }

    /// The groups without a move.
    fn idle(&self) -> impl Iterator<Item = (GroupId, &'a GroupEntry)> {
        self.map
            .groups
            .iter()
            .filter(|(group, _)| !self.moving.contains(group))
            .map(|(group, it)| (*group, it))
    }

    fn can_take(&self, node: NodeId, entry: &GroupEntry) -> bool {
        !entry.voters.contains(&node)
            && !entry.unreleased.contains(&node)
            && self.health(node) == Health::Stable
            && self.map.nodes.get(&node).is_some_and(|it| !it.is_draining && entry.fits(it.free_bytes))
    }

    /// The best node to take the place of `from`. It may be busy: only a repair settles for a fuller node instead.
    fn target(
        &self,
        group: GroupId,
        entry: &GroupEntry,
        from: Option<NodeId>,
        reason: Reason,
    ) -> Option<NodeId> {
        self.map.nodes.keys().copied().filter(|node| self.can_take(*node, entry)).min_by_key(|node| {
            let (is_busy, zone) =
                (self.receiving.contains(node), neighbors(self.map, &entry.voters, from, *node));
            (zone, is_busy && reason == Reason::Repair, self.load(*node), is_busy, scatter(group, *node))
        })
    }

    /// The voter that the group and the cluster miss least.
    fn most_dispensable(&self, group: GroupId, entry: &GroupEntry) -> Option<NodeId> {
        entry.voters.iter().copied().max_by_key(|node| {
            let zone = neighbors(self.map, &entry.voters, None, *node);
            let is_down = self.is_down(*node, Duration::ZERO);
            (is_down, self.map.is_draining(*node), zone, self.load(*node), scatter(group, *node))
        })
    }
}

/// The moves that the policy requires.
impl Planner<'_> {
    /// Cancels the moves that cannot finish, so that they block neither their group nor their target.
    fn cancel(&mut self) {
        let outage = CANCEL_AFTER.min(self.map.policy.replace_after);
        let is_stuck = |entry: &GroupEntry| match entry.moving {
            None | Some(Move { is_cancelled: true, .. }) => false,
            Some(Move { to: Some(to), .. }) => {
                self.is_down(to, outage) || self.map.is_draining(to) || !self.has_majority(entry, outage)
            }
            Some(Move { from, .. }) => {
                entry.voters.iter().any(|it| Some(*it) != from && self.is_down(*it, outage))
            }
        };
        self.plan.cancelled =
            self.map.groups.iter().filter(|(_, it)| is_stuck(it)).map(|(group, _)| *group).collect();
    }

    fn satisfy_policy(&mut self) {
        let down = self.relevant().filter(|node| self.is_down(*node, Duration::ZERO)).count();
        let all = self.relevant().count();
        // That suggests a partition or an outage rather than dead machines.
        let is_outage = down > 0 && 3 * down >= all;
        if is_outage {
            self.wait(|| {
                format!("a third or more of the nodes are down ({down} of {all}); drain those that are lost")
            });
        }
        let needs =
            self.idle().filter_map(|(group, entry)| Some((self.need(entry, is_outage)?, group, entry)));
        let mut needs: Vec<_> = needs.collect();
        needs.sort_by_key(|((reason, _), ..)| *reason);
        for ((reason, from), group, entry) in needs {
            if !self.has_majority(entry, Duration::ZERO) {
                self.wait(|| format!("group {group} has no majority of its voters; start them"));
            } else if entry.voters.len() > self.map.policy.voters {
                self.shrink(group, entry);
            } else {
                match self.target(group, entry, from, reason) {
                    Some(to) if self.receiving.contains(&to) => {}
                    Some(to) => self.begin(group, from, Some(to), reason),
                    None => self.wait(|| {
                        format!("no node can take a replica of group {group}; add a node or free space")
                    }),
                }
            }
        }
    }

    /// Why the group must change, and the voter to replace. In an outage, only an operator's drain counts.
    fn need(&self, entry: &GroupEntry, is_outage: bool) -> Option<(Reason, Option<NodeId>)> {
        let voters = || entry.voters.iter().copied();
        let dead = voters().find(|node| self.is_dead(*node)).map(|node| (Reason::Repair, Some(node)));
        let resize = (entry.voters.len() != self.map.policy.voters).then_some((Reason::Resize, None));
        let draining = voters().filter(|node| self.map.is_draining(*node));
        let drain = draining.max_by_key(|node| (self.is_down(*node, Duration::ZERO), self.load(*node)));
        let drain = drain.map(|node| (Reason::Drain, Some(node)));
        if is_outage { drain } else { dead.or(drain).or(resize) }
    }

    fn shrink(&mut self, group: GroupId, entry: &GroupEntry) {
        let from = self.most_dispensable(group, entry);
        let is_down = |node: &NodeId| self.is_down(*node, Duration::ZERO);
        let up = entry.voters.iter().filter(|node| Some(**node) != from && !is_down(node)).count();
        if up > (entry.voters.len() - 1) / 2 {
            self.begin(group, from, None, Reason::Resize);
        }
    }
}

/// The optional moves, which are planned only while all nodes are stable.
impl Planner<'_> {
    fn spread(&mut self) {
        for (group, entry) in self.idle().collect::<Vec<_>>() {
            let Some(from) = self.most_dispensable(group, entry) else { continue };
            let crowding = |node| neighbors(self.map, &entry.voters, Some(from), node);
            let to =
                (crowding(from) > 0).then(|| self.target(group, entry, Some(from), Reason::Spread)).flatten();
            if let Some(to) = to.filter(|to| crowding(*to) < crowding(from) && !self.receiving.contains(to)) {
                self.begin(group, Some(from), Some(to), Reason::Spread);
            }
        }
    }

    fn balance(&mut self) {
        let mut nodes: Vec<_> = self.relevant().filter(|node| !self.map.is_draining(*node)).collect();
        nodes.sort_by_key(|node| self.load(*node));
        let (total, count) = (self.loads.values().sum::<usize>(), nodes.len());
        let highest = self.loads.values().copied().max().unwrap_or_default();
        for to in nodes {
            if self.receiving.contains(&to) || self.load(to) + 2 > highest {
                continue;
            }
            let Some((group, from)) = self.best_source(to) else { continue };
            // The unfinished moves may be about to fill an emptier node. A replica that does not go from above the
            // mean to below it would then have to move again.
            if self.moving.is_empty() || (self.load(to) * count < total && self.load(from) * count > total) {
                self.begin(group, Some(from), Some(to), Reason::Balance);
            }
        }
    }

    /// A replica on the fullest node that has two more than `to`, whose move does not crowd a zone.
    fn best_source(&self, to: NodeId) -> Option<(GroupId, NodeId)> {
        let groups = self.idle().filter(|(_, entry)| self.can_take(to, entry));
        let replicas =
            groups.flat_map(|(group, entry)| entry.voters.iter().map(move |from| (group, entry, *from)));
        let improving = replicas.filter(|(_, entry, from)| {
            let crowding = |node| neighbors(self.map, &entry.voters, Some(*from), node);
            self.load(*from) >= self.load(to) + 2 && crowding(to) <= crowding(*from)
        });
        let best = improving.max_by_key(|(group, _, from)| (self.load(*from), scatter(*group, to)));
        best.map(|(group, _, from)| (group, from))
    }

    /// Waits for the last move, so that leadership does not change with every step of a rebalancing.
    fn balance_leaders(&mut self) {
        if !self.moving.is_empty() {
            return;
        }
        let mut preferred: BTreeMap<GroupId, NodeId> = self
            .map
            .groups
            .iter()
            .filter_map(|(group, entry)| Some((*group, entry.preferred_leader?)))
            .collect();
        let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
        preferred.values().for_each(|node| *led.entry(*node).or_default() += 1);
        let mut has_improved = true;
        while std::mem::take(&mut has_improved) {
            for (group, entry) in &self.map.groups {
                let count = |node: &NodeId| led.get(node).copied().unwrap_or_default();
                let best =
                    entry.voters.iter().min_by_key(|node| (count(node), Reverse(scatter(*group, **node))));
                let is_better =
                    |best: &&NodeId| preferred.get(group).is_none_or(|now| count(now) >= count(best) + 2);
                let Some(best) = best.filter(is_better) else { continue };
                *led.entry(*best).or_default() += 1;
                if let Some(before) = preferred.insert(*group, *best) {
                    led.entry(before).and_modify(|count| *count -= 1);
                }
                has_improved = true;
            }
        }
        preferred.retain(|group, node| {
            self.map.groups.get(group).is_some_and(|it| it.preferred_leader != Some(*node))
        });
        self.plan.leaders = preferred.into_iter().collect();
    }
}
