//! Starting and administering placement on one node.

use std::{
    boxed::Box,
    collections::BTreeSet,
    convert::Infallible,
    format,
    string::String,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use super::{
    agent::Agent,
    client::Client,
    error::Error,
    home::Home,
    host::Host,
    machine::{Dedicated, Machine},
    map::{MAX_GROUPS, Map, Policy},
    planner,
    record::{Plan, Record},
};
use crate::{
    node::{Group, Node, NodeError},
    service::Origin,
    support::tasks::spawn,
    types::{GroupId, NodeId},
};

const MAX_ZONE_BYTES: usize = 255;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One node's settings. The cluster's are in the [`Policy`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// The group that replicates the map. It must be the same on every node. Default 0.
    pub home: GroupId,
    /// The node's failure domain, such as a rack. The voters of each group are spread over as many as possible.
    pub zone: String,
}

/// Placement on one node. Clones are cheap. It runs until [`stop`](Self::stop), or until the last clone is dropped.
#[derive(Clone, Debug)]
#[must_use = "dropping it stops placement on this node"]
pub struct Placement {
    client: Client,
    node: Weak<Node>,
    stop: watch::Sender<bool>,
    /// Closes when the agent has released the node.
    ended: mpsc::Sender<Infallible>,
}

impl Placement {
    /// Starts the home group with `origin`, opens the replicas that this node has stored, and registers the node.
    /// It does not wait for other nodes.
    ///
    /// Start any groups that placement should not manage before this call. To add a node to a running cluster, start
    /// it with [`Origin::Join`], and add it to the [home group](Self::home) as a learner.
    ///
    /// # Errors
    ///
    /// The node has no snapshot store, its settings conflict with placement, or the home group cannot be started.
    pub async fn start(
        node: &Arc<Node>,
        origin: Origin,
        config: Config,
        host: impl Host,
    ) -> Result<Self, NodeError> {
        check(node, &config).map_err(NodeError::Configuration)?;
        let (machine, map) = Machine::new();
        let client = Client::new(Dedicated(origin.start(node, config.home, machine).await?, map));
        let agent = Agent::new(node.clone(), client.clone(), config.zone, Box::new(host));
        agent.open_stored().await;
        Ok(Self::spawn(node, client, agent))
    }

    /// Like [`start`](Self::start), for a service that keeps the map in one of its own groups, and has opened its
    /// [stored groups](Node::stored_groups) itself. Nothing happens until a node calls [`enable`](Self::enable).
    /// [`Config::home`] is ignored.
    ///
    /// A node that has deleted a replica must never again start that group with its initial members. Record that
    /// durably in [`Host::close`].
    ///
    /// # Errors
    ///
    /// The node has no snapshot store, or its settings conflict with placement.
    pub fn embed(
        node: &Arc<Node>,
        home: impl Home,
        config: Config,
        host: impl Host,
    ) -> Result<Self, NodeError> {
        check(node, &config).map_err(NodeError::Configuration)?;
        let client = Client::new(home);
        Ok(Self::spawn(node, client.clone(), Agent::new(node.clone(), client, config.zone, Box::new(host))))
    }

    fn spawn(node: &Arc<Node>, client: Client, agent: Agent) -> Self {
        let (stop, mut stopped) = watch::channel(false);
        let (ended, running) = mpsc::channel(1);
        spawn(async move {
            Arc::new(agent).run(async move { _ = stopped.wait_for(|stop| *stop).await }).await;
            drop(running);
        });
        Self { client, node: Arc::downgrade(node), stop, ended }
    }

    /// Takes over `groups`, which are running on the members of the home group. Does nothing if placement is enabled.
    ///
    /// # Errors
    ///
    /// One of `groups` is the home group, or the cluster has a witness.
    pub async fn enable(
        &self,
        policy: Policy,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Result<(), Error> {
        let groups = self.new_groups(groups)?;
        let home = &self.client.home;
        home.read_barrier().await?;
        let members = home.membership().borrow().members.clone();
        if let Some(witness) = members.iter().find(|member| member.is_witness()) {
            let why = format!("node {} is a witness; replace it with a node that has data", witness.node);
            return Err(Error::Rejected(why));
        }
        let nodes = members.iter().map(|member| member.node).collect();
        self.client.write(Record::Enable { policy, groups, nodes }).await
    }

    /// Leaves the memberships to the service again.
    ///
    /// # Errors
    ///
    /// Some node does not vote in every group.
    pub async fn disable(&self) -> Result<(), Error> {
        self.client.write(Record::Disable).await
    }

    /// Like [`create_groups`](Self::create_groups), for groups that start from existing state, such as a backup.
    ///
    /// Each group begins on one of `nodes`, whose [`Host::open`] receives [`Origin::Members`], and calls
    /// [`Node::bootstrap_group`] unless it has stored the group. The other voters then get copies.
    ///
    /// # Errors
    ///
    /// None of `nodes` is in the map.
    pub async fn restore_groups(
        &self,
        groups: impl IntoIterator<Item = GroupId>,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<(), Error> {
        let groups = self.new_groups(groups)?;
        let map = self.client.read().await?;
        let placed = planner::place(&map, nodes, 1, groups.into_iter());
        let placed = placed.ok_or_else(|| Error::Rejected("none of the nodes has registered".into()))?;
        self.client.write(Record::Restore(placed)).await
    }

    fn new_groups(&self, groups: impl IntoIterator<Item = GroupId>) -> Result<BTreeSet<GroupId>, Error> {
        let groups: BTreeSet<_> = groups.into_iter().take(MAX_GROUPS + 1).collect();
        let home = self.client.home.id();
        if groups.contains(&home) {
            return Err(Error::Rejected(format!("group {home} is the home group; choose other ids")));
        }
        Ok(groups)
    }

    /// Creates those of `groups` that do not exist yet. Any node may call it, at any time. The groups elect their
    /// leaders shortly after it returns.
    ///
    /// It waits until [`Policy::voters`] nodes are up, or all members of the home group if it has fewer.
    ///
    /// # Errors
    ///
    /// One of `groups` is the home group, there would be more than [`MAX_GROUPS`], or the home group has stopped.
    pub async fn create_groups(&self, groups: impl IntoIterator<Item = GroupId>) -> Result<(), Error> {
        let mut missing = self.new_groups(groups)?;
        let home = &self.client.home;
        loop {
            let map = self.client.local();
            missing.retain(|group| !map.groups.contains_key(group));
            if missing.is_empty() {
                return Ok(());
            }
            if map.groups.len() + missing.len() > MAX_GROUPS {
                return Err(Error::Rejected(format!("a placement map holds at most {MAX_GROUPS} groups")));
            }
            if let Some(why) = home.halted() {
                return Err(crate::ProposeError::Stopped(why.into()).into());
            }
            if let Err(error) = self.try_create(&missing).await {
                tracing::debug!(%error, "cannot create the groups yet");
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn try_create(&self, groups: &BTreeSet<GroupId>) -> Result<(), Error> {
        let map = self.client.read().await?;
        let home = &self.client.home;
        let peers = self.node.upgrade().into_iter().flat_map(|node| node.peers());
        let up = peers
            .filter(|peer| peer.alive == Some(true))
            .map(|peer| peer.node)
            .chain([home.node()])
            .collect();
        let members = home.membership().borrow().members.iter().filter(|it| !it.is_witness()).count();
        let placed = planner::place(&map, &up, map.policy.voters.min(members).max(1), groups.iter().copied());
        self.client
            .write(Record::Create(placed.ok_or_else(|| Error::Rejected("too few nodes are up".into()))?))
            .await
    }

    /// Replaces the policy of the cluster.
    pub async fn set_policy(&self, policy: Policy) -> Result<(), Error> {
        self.client.write(Record::Policy(policy)).await
    }

    /// Starts or cancels the drain of a node, which may be down.
    ///
    /// A draining node's replicas move to other nodes. It then leaves the home group and disappears from the map,
    /// and can be shut down.
    pub async fn set_draining(&self, node: NodeId, is_draining: bool) -> Result<(), Error> {
        self.client.write(Record::Draining { node, is_draining }).await
    }

    /// Moves replicas of `group` to `nodes`, and keeps them there. The planner chooses any further voters. No nodes
    /// end the pin.
    ///
    /// A pinned replica is still replaced if its node is dead or draining, and moves back if the node returns.
    ///
    /// # Errors
    ///
    /// The group or a node is not in the map, or there are more nodes than [`Policy::voters`].
    pub async fn pin(&self, group: GroupId, nodes: BTreeSet<NodeId>) -> Result<(), Error> {
        loop {
            let map = self.client.read().await?;
            let why = match nodes.iter().find(|node| !map.nodes.contains_key(node)) {
                _ if !map.is_enabled() => "placement is disabled".into(),
                _ if !map.groups.contains_key(&group) => format!("group {group} is not in the placement map"),
                Some(node) => format!("node {node} is not in the placement map"),
                None if nodes.len() > map.policy.voters => {
                    format!("a group has {0} voters; name at most {0} nodes", map.policy.voters)
                }
                None => {
                    let pin = Some((group, nodes.clone()));
                    let plan = Plan { pin, waiting: map.waiting.clone(), ..Plan::default() };
                    match self.client.write(Record::Planned { revision: map.revision, plan }).await {
                        Err(Error::Rejected(_)) if self.client.local().revision != map.revision => continue,
                        result => return result,
                    }
                }
            };
            return Err(Error::Rejected(why));
        }
    }

    /// Reads the map linearizably.
    pub async fn map(&self) -> Result<Arc<Map>, Error> {
        self.client.read().await
    }

    /// Watches this node's copy of the map, which may be stale. It needs no quorum.
    pub fn watch(&self) -> watch::Receiver<Arc<Map>> {
        self.client.map.clone()
    }

    /// The home group, whose members are the nodes of the cluster. Placement chooses which of them vote.
    pub const fn home(&self) -> &Group {
        &self.client.home
    }

    /// Stops placement on this node, and releases its reference to the [`Node`], which can then be shut down. The
    /// replicas keep running until then.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        self.ended.closed().await;
    }
}

fn check(node: &Node, config: &Config) -> Result<(), String> {
    let replica = node.replica_config();
    if !replica.snapshots {
        return Err(
            "placement moves replicas as snapshots; give the node a store with NodeBuilder::snapshots".into(),
        );
    }
    if !replica.pin_storages || replica.promote_learners {
        return Err("placement needs replica.pin_storages on, and replica.promote_learners off".into());
    }
    if config.zone.len() > MAX_ZONE_BYTES {
        return Err(format!("the zone has {} bytes; use at most {MAX_ZONE_BYTES}", config.zone.len()));
    }
    Ok(())
}
