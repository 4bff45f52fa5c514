//! Which operations are in use: those that every node of the cluster knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use clap::Args;
use futures_util::future::join_all;
use paxos::{NodeId, Slot, metrics::Counter, node::Read};
use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior},
};

use super::{
    facts::Facts,
    time::{ClusterClock, keep_time},
};
use crate::{
    machine::{
        Level,
        operations::{self as op, Operation},
    },
    resp::Value,
    server::{Shared, groups::value},
};

/// How often the nodes look at what the others say.
const PERIOD: Duration = Duration::from_millis(200);
/// At so many groups each time, if their level can rise at all.
const GROUPS_AT_ONCE: usize = 64;
/// A node that was just started hears nobody yet and has not applied its log: what it does not know is no obstacle, and others may
/// just be starting for the first time.
const START: Duration = Duration::from_secs(3);

/// What the cluster may use while it is upgraded.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct UpgradeOptions {
    /// Keep the way back to the release before open: as long as a node of the cluster runs with this, nothing is used or
    /// stored that the older release does not know, and commands that are new in this one are refused
    #[arg(long, env = "KVSTORE_HOLD_LEVEL")]
    pub hold_level: bool,
}

/// What this node knows of what the others know.
#[derive(Debug)]
pub struct Gate {
    holds_level: bool,
    /// Whether this node is short of room.
    is_short: AtomicBool,
    /// What the peers that are heard have said.
    peers: RwLock<BTreeMap<NodeId, Facts>>,
    in_use: watch::Sender<InUse>,
    /// Keys whose time was over, removed by the groups that this node leads.
    pub(super) expired: Counter,
    pub(in crate::server) clock: ClusterClock,
}

/// What is in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct InUse {
    /// The lowest level of all groups, as far as their replicas here have got.
    level: Level,
    /// Why that is not the newest; `None` if it is, or is about to be.
    obstacle: Option<String>,
}

impl Gate {
    /// Nothing is known of anybody yet.
    pub fn new(options: UpgradeOptions) -> Self {
        Self {
            holds_level: options.hold_level,
            is_short: AtomicBool::default(),
            peers: RwLock::default(),
            in_use: watch::Sender::default(),
            expired: Counter::default(),
            clock: ClusterClock::default(),
        }
    }

    /// Has the peers told that this node is short of room, or has some again.
    pub fn set_short(&self, is_short: bool) {
        self.is_short.store(is_short, Relaxed);
    }

    /// The peers that are heard and have last said that they are short of room.
    pub fn short_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.iter().filter(|(_, facts)| facts.is_short).map(|(node, _)| *node).collect()
    }

    /// How many keys, whose time was over, this node has had removed since its start.
    pub fn expired_keys(&self) -> u64 {
        self.expired.get()
    }

    /// The level up to which operations are in use in all groups.
    pub fn level(&self) -> Level {
        self.in_use.borrow().level
    }

    /// Why new operations are not in use yet, if something is in their way.
    pub fn obstacle(&self) -> Option<String> {
        self.in_use.borrow().obstacle.clone()
    }

    /// Waits until an operation is in use, if nothing is in its way: that takes a moment after a cluster was founded, or its
    /// last node upgraded. Returns at once as a rule.
    pub async fn wait_for(&self, operation: &Operation, patience: Duration) {
        let since = operation.since();
        if since > Level::FIRST && since > self.level() {
            let mut in_use = self.in_use.subscribe();
            let settled = in_use.wait_for(|in_use| in_use.level >= since || in_use.obstacle.is_some());
            let _ = tokio::time::timeout(patience, settled).await;
        }
    }

    /// As [`wait_for`](Self::wait_for), for a command with so many arguments, its name included: if it needs to know what time
    /// it is, the nodes must have agreed on that too.
    pub async fn wait_for_command(&self, operation: &Operation, args: usize, patience: Duration) {
        if !operation.needs_time(args.saturating_sub(1)) {
            return self.wait_for(operation, patience).await;
        }
        self.wait_for(&op::EXPIRE, patience).await;
        let until = tokio::time::Instant::now() + patience;
        while self.level() > Level::FIRST && self.clock.now().is_none() && tokio::time::Instant::now() < until
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The error for a client that wants an operation which is not in use yet.
    pub fn refusal(&self, name: &str, operation: &Operation) -> Option<String> {
        let since = operation.since();
        if since <= Level::FIRST || since <= self.level() {
            return None;
        }
        Some(match self.obstacle() {
            Some(obstacle) => format!("ERR '{name}' is refused until all nodes know it: {obstacle}"),
            None => format!("LOADING '{name}' is not in use yet: the nodes are about to agree on it"),
        })
    }

    fn set_in_use(&self, now: InUse) {
        self.in_use.send_if_modified(|before| {
            let is_new = *before != now;
            *before = now;
            is_new
        });
    }

    /// The peers where somebody waits for what others write.
    fn listening_peers(&self, own: NodeId) -> Vec<NodeId> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.iter().filter(|(node, facts)| facts.listens && **node != own).map(|(node, _)| *node).collect()
    }

    /// Tells the peers about this node, and takes in what they say.
    fn exchange_facts(&self, shared: &Shared) {
        let Some(node) = shared.node() else {
            return;
        };
        let is_short = self.is_short.load(Relaxed);
        let listens = shared.waits_for_writes();
        let facts = Facts { level: Level::NEWEST, holds_level: self.holds_level, is_short, listens };
        if let Err(error) = node.announce(facts.to_string()) {
            tracing::error!(%error, "the other nodes cannot be told about this one");
        }
        let heard = node.peers().into_iter().filter(|peer| peer.alive == Some(true));
        let mut heard: BTreeMap<_, _> =
            heard.map(|peer| (peer.node, Facts::parse(&peer.announced.unwrap_or_default()))).collect();
        heard.insert(shared.settings.node, facts);
        *self.peers.write().unwrap_or_else(PoisonError::into_inner) = heard;
    }

    /// The level to which a group can rise, or what is in its way. Members whose disk is not known have never taken part:
    /// after a while they are no longer waited for.
    fn attainable(
        &self,
        group: &paxos::node::Group,
        present: Level,
        waits_for_new: bool,
    ) -> Result<Level, String> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let membership = group.membership();
        let membership = membership.borrow();
        let members = membership.members.iter();
        let members = members.map(|member| (member, peers.get(&member.node).copied()));
        let counted =
            members.filter(|(member, facts)| facts.is_some() || member.storage.is_some() || waits_for_new);
        attainable(present, counted.map(|(member, facts)| (member.node, facts)))
    }
}

/// Has the nodes tell each other what they know, and the groups that this node leads rise as soon as every member knows the
/// next level. Never ends.
pub(in crate::server) async fn watch(shared: &Shared) {
    tokio::join!(exchange_facts(shared), raise_levels(shared), keep_time(shared));
}

async fn exchange_facts(shared: &Shared) {
    let mut tick = ticks();
    let mut hurried = Vec::new();
    loop {
        tick.tick().await;
        shared.gate.exchange_facts(shared);
        let listening = shared.gate.listening_peers(shared.settings.node);
        if listening != hurried {
            shared.groups.iter().for_each(|group| group.hurry_to(listening.clone()));
            hurried = listening;
        }
    }
}

fn ticks() -> Interval {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Ends when all groups are at the newest level, as far as this node has got: levels only rise.
async fn raise_levels(shared: &Shared) {
    let mut levels = vec![Level::FIRST; shared.groups.len()];
    let mut turns = (0..levels.len()).cycle();
    let mut tick = ticks();
    while shared.gate.level() < Level::NEWEST {
        tick.tick().await;
        let mut groups: Vec<usize> = turns.by_ref().take(levels.len().min(GROUPS_AT_ONCE)).collect();
        groups.retain(|group| levels[*group] < Level::NEWEST);
        let found = join_all(groups.iter().map(|group| shared.level_of(*group))).await;
        for (group, found) in groups.iter().zip(found) {
            levels[*group] = found.unwrap_or(levels[*group]);
        }
        groups.retain(|group| levels[*group] < Level::NEWEST);

        let is_new = shared.uptime() <= START;
        let mut obstacle = None;
        let mut ready = Vec::new();
        for group in groups {
            match shared.gate.attainable(&shared.groups[group], levels[group], is_new) {
                Ok(level) => ready.push((group, level)),
                Err(why) => obstacle = Some(why),
            }
        }
        let level = levels.iter().copied().min().unwrap_or(Level::NEWEST);
        shared.gate.set_in_use(InUse { level, obstacle: obstacle.filter(|_| !is_new) });
        ready.retain(|(group, _)| shared.groups[*group].is_leader());
        join_all(ready.into_iter().map(|(group, level)| shared.raise(group, level))).await;
    }
}

impl Shared {
    /// The level of a group, as far as this node's replica has got.
    async fn level_of(&self, group: usize) -> Option<Level> {
        let local = Read::Stale { at_least: Slot::ZERO };
        let reply = self.ask(group, local, self.query(&op::LEVEL, 0, [])).await.ok()?;
        match value(&reply) {
            Ok(Value::Integer(level)) => u16::try_from(level).ok().map(Level),
            _ => None,
        }
    }

    async fn raise(&self, group: usize, level: Level) {
        let (text, groups) = (level.to_string(), self.groups.len().to_string());
        let draft = self.draft(&op::RAISE, 0, [text.as_bytes(), groups.as_bytes()]);
        match self.writers[group].write_one(draft, self.settings.request_timeout).await {
            Ok(_) => tracing::info!(
                group, %level,
                "all nodes know this level: its commands are in use, and nodes of older versions cannot take part any more"
            ),
            Err(error) => tracing::debug!(group, %level, ?error, "the level could not be raised yet"),
        }
    }
}

/// The level that everybody knows, or why nobody may use what is newer than `present`. Of a member that is not heard
/// nothing is known.
fn attainable(
    present: Level,
    members: impl IntoIterator<Item = (NodeId, Option<Facts>)>,
) -> Result<Level, String> {
    let (mut older, mut silent, mut holding) = (Vec::new(), Vec::new(), Vec::new());
    let mut attainable = Level::NEWEST;
    for (node, facts) in members {
        match facts {
            None => silent.push(node),
            Some(facts) if facts.holds_level => holding.push(node),
            Some(facts) if facts.level <= present => older.push(node),
            Some(facts) => attainable = attainable.min(facts.level),
        }
    }
    let said: Vec<String> = [
        (older, "runs an older version: upgrade it", "run an older version: upgrade them"),
        (silent, "is not heard", "are not heard"),
        (holding, "holds the level (--hold-level)", "hold the level (--hold-level)"),
    ]
    .into_iter()
    .filter_map(|(nodes, one, many)| match &nodes[..] {
        [] => None,
        [node] => Some(format!("node {node} {one}")),
        nodes => {
            let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
            Some(format!("nodes {} {many}", ids.join(", ")))
        }
    })
    .collect();
    if said.is_empty() { Ok(attainable) } else { Err(said.join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_in_reach_when_every_member_knows_it_and_nobody_holds_the_present_one() {
        let knows = |level| Some(Facts { level: Level(level), ..Facts::default() });
        let holds = Some(Facts { holds_level: true, level: Level::NEWEST, ..Facts::default() });
        let reach = |present, members: &[Option<Facts>]| {
            attainable(Level(present), (1..).map(NodeId).zip(members.iter().copied()))
        };
        assert_eq!(reach(1, &[knows(2), knows(2), knows(9)]), Ok(Level(2)));
        let told = reach(1, &[knows(2), knows(1), knows(1)]).unwrap_err();
        assert_eq!(told, "nodes 2, 3 run an older version: upgrade them");
        let told = reach(1, &[knows(1), None, holds]).unwrap_err();
        let expected = "node 1 runs an older version: upgrade it; node 2 is not heard; node 3 holds the level (--hold-level)";
        assert_eq!(told, expected);
    }

    #[tokio::test]
    async fn a_client_waits_while_an_operation_comes_into_use_and_hears_what_is_in_its_way() {
        let gate = Gate::new(UpgradeOptions::default());
        let patience = Duration::from_mins(1);
        assert_eq!(gate.refusal("get", &op::GET), None);
        assert!(gate.refusal("getdel", &op::GETDEL).unwrap().starts_with("LOADING 'getdel'"));
        gate.wait_for(&op::GET, patience).await;
        let raised = async {
            tokio::task::yield_now().await;
            gate.in_use.send_modify(|in_use| in_use.level = Level(2));
        };
        tokio::join!(gate.wait_for(&op::GETDEL, patience), raised);
        assert_eq!(gate.refusal("getdel", &op::GETDEL), None);
        gate.in_use.send_replace(InUse { level: Level(1), obstacle: Some("node 3 is not heard".into()) });
        gate.wait_for(&op::GETDEL, patience).await;
        let told = gate.refusal("getdel", &op::GETDEL).unwrap();
        assert_eq!(told, "ERR 'getdel' is refused until all nodes know it: node 3 is not heard");
    }
}
