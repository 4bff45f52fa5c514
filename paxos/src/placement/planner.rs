//! The planner: a pure function from the map and the nodes' health to the next moves.
//!
//! A group has one move at a time, and a node receives one replica at a time. Loads count unfinished moves as
//! finished. An optional move must satisfy a pin, strictly improve the spread over zones, or keep the spread and
//! either relieve a nearly full node or improve the [balance](super::loads). So a cluster without faults comes to a
//! standstill.

use std::{cmp::Reverse, collections::BTreeSet, format, string::String, time::Duration, vec::Vec};

use super::{
    loads::Loads,
    map::{GroupEntry, Map, Move, Reason},
    record::Plan,
    voters::Health,
};
use crate::{
    planted::{self, Bug},
    support::SmallMap,
    types::{GroupId, NodeId},
};

/// A move survives an outage of this length, such as a restart of its target.
const CANCEL_AFTER: Duration = Duration::from_secs(30);

/// The health of the home group's members. Any other node counts as dead.
pub(super) type Healths = SmallMap<NodeId, Health>;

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
        let state = match planner.health(node) {
            Health::Down(_) => "down",
            Health::Maintenance { .. } => "in maintenance",
            Health::Settling | Health::Stable => "not stable yet",
        };
        planner.wait(|| format!("node {node} is {state}"));
    } else if planner.plan.waiting.is_none() {
        planner.satisfy_pins();
        planner.spread();
        planner.relieve();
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
            planner.loads.add(node, &GroupEntry::default(), 1);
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
    /// After all moves.
    loads: Loads,
    receiving: BTreeSet<NodeId>,
    moving: BTreeSet<GroupId>,
    plan: Plan,
}

/// The state of the nodes, and the plan so far.
impl<'a> Planner<'a> {
    fn new(map: &'a Map, healths: &'a Healths) -> Self {
        let (receiving, moving) = Default::default();
        let mut planner =
            Self { map, healths, loads: Loads::of(map), receiving, moving, plan: Plan::default() };
        for (group, entry) in &map.groups {
            planner.moving.extend((entry.moving.is_some() || entry.is_unconfirmed).then_some(*group));
            if let Some(moving) =
                entry.moving.filter(|it| !it.is_cancelled && !planted::is(Bug::PlacementForgetsMoves))
            {
                planner.count(entry, moving);
            }
        }
        planner
    }

    fn count(&mut self, entry: &GroupEntry, Move { from, to, .. }: Move) {
        if let Some(node) = from {
            self.loads.add(node, entry, -1);
        }
        if let Some(node) = to {
            self.loads.add(node, entry, 1);
            self.receiving.insert(node);
        }
    }

    fn begin(&mut self, group: GroupId, from: Option<NodeId>, to: Option<NodeId>, reason: Reason) {
        let planned = Move { id: self.map.revision, from, to, reason, is_ready: false, is_cancelled: false };
        if let Some(entry) = self.map.groups.get(&group) {
            self.count(entry, planned);
        }
        self.moving.insert(group);
        self.plan.moves.push((group, planned));
    }

    fn wait(&mut self, why: impl FnOnce() -> String) {
        self.plan.waiting.get_or_insert_with(why);
    }

    fn load(&self, node: NodeId) -> i64 {
        self.loads.total(node)
    }

    fn free_bytes(&self, node: NodeId) -> u64 {
        self.map.nodes.get(&node).map_or(0, |entry| entry.free_bytes)
    }

    fn health(&self, node: NodeId) -> Health {
        self.healths.get(&node).copied().unwrap_or(Health::Down(Duration::MAX))
    }

    fn is_down(&self, node: NodeId, at_least: Duration) -> bool {
        match self.health(node) {
            Health::Down(time) => time >= at_least,
            health => health.is_down(),
        }
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.health(node).is_dead(self.map.policy.replace_after)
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
            let is_busy = self.receiving.contains(node);
            let zone = neighbors(self.map, &entry.voters, from, *node);
            let is_tight = !self.loads.has_headroom(*node, self.free_bytes(*node), entry);
            let suitability =
                (!entry.pinned.contains(node), zone, is_busy && reason == Reason::Repair, is_tight);
            (suitability, self.load(*node), is_busy, scatter(group, *node))
        })
    }

    /// The voter that the group and the cluster miss least.
    fn most_dispensable(&self, group: GroupId, entry: &GroupEntry) -> Option<NodeId> {
        entry.voters.iter().copied().max_by_key(|node| {
            let zone = neighbors(self.map, &entry.voters, None, *node);
            let is_down = self.is_down(*node, Duration::ZERO);
            let is_free = !entry.pinned.contains(node);
            (is_down, self.map.is_draining(*node), is_free, zone, self.load(*node), scatter(group, *node))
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
                    None => {
                        let why = self.obstacle(entry);
                        self.wait(|| format!("no node can take a replica of group {group}; {why}"));
                    }
                }
            }
        }
    }

    /// Why there is no target for a replica.
    fn obstacle(&self, entry: &GroupEntry) -> String {
        let candidates =
            self.relevant().filter(|it| !entry.voters.contains(it) && !self.map.is_draining(*it));
        let mut obstacles = candidates.filter_map(|node| match self.health(node) {
            Health::Stable if self.free_bytes(node) == 0 => {
                Some(format!("node {node} has just failed to run a replica; see its log"))
            }
            Health::Stable if entry.unreleased.contains(&node) => {
                Some(format!("node {node} has yet to delete its old one"))
            }
            Health::Settling => Some(format!("node {node} is not stable yet")),
            Health::Maintenance { .. } => Some(format!("node {node} is in maintenance")),
            Health::Stable | Health::Down(_) => None,
        });
        obstacles.next().unwrap_or_else(|| "add a node or free space".into())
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
    fn satisfy_pins(&mut self) {
        for (group, entry) in self.idle().collect::<Vec<_>>() {
            let missing = entry.pinned.difference(&entry.voters).copied();
            let missing: Vec<_> = missing.filter(|node| self.relevant().any(|it| it == *node)).collect();
            let (Some(first), Some(from)) = (missing.first(), self.unpinned(group, entry)) else { continue };
            match missing.iter().find(|node| self.can_take(**node, entry)) {
                Some(to) if self.receiving.contains(to) => {}
                Some(to) => self.begin(group, Some(from), Some(*to), Reason::Balance),
                None => self.wait(|| {
                    format!("node {first} cannot take group {group}, which is pinned to it; free space or unpin it")
                }),
            }
        }
    }

    fn unpinned(&self, group: GroupId, entry: &GroupEntry) -> Option<NodeId> {
        self.most_dispensable(group, entry).filter(|node| !entry.pinned.contains(node))
    }

    fn spread(&mut self) {
        for (group, entry) in self.idle().collect::<Vec<_>>() {
            let Some(from) = self.unpinned(group, entry) else { continue };
            let crowding = |node| neighbors(self.map, &entry.voters, Some(from), node);
            let to =
                (crowding(from) > 0).then(|| self.target(group, entry, Some(from), Reason::Spread)).flatten();
            if let Some(to) = to.filter(|to| crowding(*to) < crowding(from) && !self.receiving.contains(to)) {
                self.begin(group, Some(from), Some(to), Reason::Spread);
            }
        }
    }

    /// The nodes that may receive a replica now, emptiest first.
    fn receivers(&self) -> Vec<NodeId> {
        let is_able = |node: &NodeId| !self.map.is_draining(*node) && !self.receiving.contains(node);
        let mut nodes: Vec<_> = self.relevant().filter(is_able).collect();
        nodes.sort_by_key(|node| self.load(*node));
        nodes
    }

    /// The replicas that may move to `to` without crowding a zone or filling it up, each with its node.
    fn movable(&self, to: NodeId) -> impl Iterator<Item = (GroupId, &GroupEntry, NodeId)> {
        let groups = self.idle().filter(move |(_, entry)| {
            self.can_take(to, entry) && self.loads.has_headroom(to, self.free_bytes(to), entry)
        });
        let replicas = groups.flat_map(|(group, entry)| {
            entry.voters.difference(&entry.pinned).map(move |from| (group, entry, *from))
        });
        replicas.filter(move |(_, entry, from)| {
            let crowding = |node| neighbors(self.map, &entry.voters, Some(*from), node);
            crowding(to) <= crowding(*from)
        })
    }

    /// Takes replicas off the nodes that are nearly full, even empty ones, because such a node soon rejects the
    /// writes of all its groups. A node gives up one at a time, and then reports its space again.
    fn relieve(&mut self) {
        let is_sending = |node: NodeId| {
            let sends = |it: &GroupEntry| it.moving.is_some_and(|it| it.from == Some(node));
            self.map.groups.values().any(|entry| sends(entry) || entry.unreleased.contains(&node))
        };
        let is_full =
            |node| self.free_bytes(node) > 0 && self.loads.is_nearly_full(node, self.free_bytes(node));
        let mut full: BTreeSet<_> =
            self.relevant().filter(|node| is_full(*node) && !is_sending(*node)).collect();
        for to in self.receivers() {
            let sources = self.movable(to).filter(|(.., from)| full.contains(from));
            let largest = sources.max_by_key(|(group, entry, _)| (entry.bytes, scatter(*group, to)));
            if let Some((group, _, from)) = largest {
                full.remove(&from);
                self.begin(group, Some(from), Some(to), Reason::Balance);
            }
        }
    }

    fn balance(&mut self) {
        let nodes: Vec<_> = self.relevant().filter(|node| !self.map.is_draining(*node)).collect();
        let total = nodes.iter().map(|node| self.load(*node)).sum::<i64>();
        let count = nodes.len().cast_signed() as i64;
        for to in self.receivers() {
            let improving =
                self.movable(to).filter(|(_, entry, from)| self.loads.is_improved(entry, *from, to));
            let best = improving.max_by_key(|(group, entry, from)| {
                (self.load(*from), self.loads.size(entry), scatter(*group, to))
            });
            let Some((group, _, from)) = best else { continue };
            // The unfinished moves may be about to fill an emptier node. A replica that does not go from above the
            // mean to below it would then have to move again.
            if self.moving.is_empty() || (self.load(to) * count < total && self.load(from) * count > total) {
                self.begin(group, Some(from), Some(to), Reason::Balance);
            }
        }
    }

    /// Waits for the last move, so that leadership does not change with every step of a rebalancing.
    fn balance_leaders(&mut self) {
        if !self.moving.is_empty() {
            return;
        }
        let mut preferred: SmallMap<GroupId, NodeId> = self
            .map
            .groups
            .iter()
            .filter_map(|(group, entry)| Some((*group, entry.preferred_leader?)))
            .collect();
        let mut led: SmallMap<NodeId, usize> = SmallMap::new();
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
                    *led.entry(before).or_default() -= 1;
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
