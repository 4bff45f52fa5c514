//! Makes permissions end when they are revoked: renews this node's [lease](super::lease), and waits for those of the
//! other nodes.
//!
//! A renewal is a linearizable read of the first group. If that takes long, for example during an election, the node
//! takes the newest users of a [quorum](Quorums) of nodes instead, so that the other groups keep serving.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, future::try_join_all, stream::FuturesUnordered};
use kvstore_engine::{ClusterVersion, Reply};
use paxos::{Member, NodeId, Slot, StateMachine as _, internal::SmallSet};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    lease::{MAX_DURATION, Quorums},
    users::{Snapshot, Users},
};
use crate::{
    cluster::{Cluster, LOCAL},
    coordinator::RequestError,
    resp::{Value, number, write},
};

/// The reply is the revision that the node has loaded afterwards.
pub(crate) const RELOAD_USERS_REQUEST: &[u8] = b"reload-users";
/// Takes a revision. The reply is `OK`, or newer users as `revision (name rules)*`.
pub(crate) const NEWER_USERS_REQUEST: &[u8] = b"newer-users";

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The nodes with data whose [`Quorums`] count.
struct Electorate {
    nodes: SmallSet<NodeId>,
    quorums: Quorums,
}

impl Electorate {
    /// The voters of the first group. In a sharded cluster, its learners vote in other groups, so they count too.
    fn of(cluster: &Cluster) -> Option<Self> {
        let membership = cluster.replicas.first()?.membership().borrow().clone();
        let voters: SmallSet<_> = membership.voters().collect();
        let counts = |member: &&Member| cluster.sharding.is_on() || voters.contains(&member.node);
        let (witnesses, with_data): (Vec<&Member>, Vec<_>) =
            membership.members.iter().filter(counts).partition(|member| member.is_witness());
        let quorums = Quorums::of(with_data.len(), witnesses.len());
        Some(Self { nodes: with_data.iter().map(|member| member.node).collect(), quorums })
    }
}

/// The applied slots of this node's replicas, as seen under the lease. While they stay the same, the node has no
/// data that was written after a change of the users that it has missed.
#[derive(Debug, Default)]
pub(super) struct LeasedSlots(Mutex<Option<Vec<(usize, Slot)>>>);

impl LeasedSlots {
    async fn read(cluster: &Cluster) -> Option<Vec<(usize, Slot)>> {
        let replicas = cluster.replicas.local();
        let read = replicas.iter().map(|replica| {
            let index = replica.index;
            replica.inspect(LOCAL, move |machine| (index, machine.applied()))
        });
        try_join_all(read.collect::<Vec<_>>()).await.ok()
    }

    async fn record(&self, cluster: &Cluster, users: &Users) {
        let is_leased = || users.lease.peek(Instant::now());
        if is_leased()
            && let Some(slots) = Self::read(cluster).await
            && is_leased()
        {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(slots);
        }
    }

    pub(super) async fn are_current(&self, cluster: &Cluster) -> bool {
        let slots = Self::read(cluster).await;
        slots.is_some() && slots == *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tries until this node's users are known to be current, and returns when the successful attempt started. `refresh`
/// loads them linearizably, and `install` adopts those of another node.
pub(super) async fn verify<F: Future<Output = bool>>(
    cluster: &Cluster,
    users: &Users,
    slots: &LeasedSlots,
    refresh: impl Fn() -> F,
    install: impl Fn(Snapshot),
) -> Instant {
    let by_leader = async {
        loop {
            let started = Instant::now();
            if users.are_known() && refresh().await {
                return started;
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let by_quorum = async {
        loop {
            sleep(RETRY_DELAY).await;
            let started = Instant::now();
            if users.are_known() && ask_quorum(cluster, users, &install).await {
                return started;
            }
        }
    };
    let prepare_for_loss = async {
        loop {
            sleep(RETRY_DELAY).await;
            slots.record(cluster, users).await;
        }
    };
    tokio::select! {
        biased;
        started = by_leader => started,
        started = by_quorum => started,
        started = prepare_for_loss => started,
    }
}

/// Returns whether this node now has users as new as those of a quorum. Its own replica may have stopped applying.
async fn ask_quorum(cluster: &Cluster, users: &Users, install: &impl Fn(Snapshot)) -> bool {
    let Some(Electorate { nodes, quorums }) = Electorate::of(cluster) else { return false };
    let agrees = |node: NodeId| async move {
        if node == cluster.settings.node {
            return true;
        }
        let known = users.revision().to_string();
        let Ok(reply) = cluster.calls.call(node, &[NEWER_USERS_REQUEST, known.as_bytes()]).await else {
            return false;
        };
        &reply[..] == write::OK || parse_users(users, reply).map(install).is_some()
    };
    let mut replies: FuturesUnordered<_> = nodes.into_iter().map(agrees).collect();
    let mut agreeing = 0;
    while agreeing < quorums.renewal {
        let Some(agrees) = replies.next().await else { return false };
        agreeing += usize::from(agrees);
    }
    true
}

/// Answers [`NEWER_USERS_REQUEST`].
pub(crate) fn offer_users(users: &Users, known: &[u8], reply: &mut BytesMut) -> Result<(), RequestError> {
    if !users.are_known() {
        return Err(Users::not_loaded());
    }
    if number::integer(known).is_some_and(|known| known as u64 >= users.revision()) {
        reply.extend_from_slice(write::OK);
        return Ok(());
    }
    let Snapshot { revision, users } = users.stored();
    write::array(reply, 1 + 2 * users.len());
    write::count(reply, revision);
    for (name, user) in users {
        write::bulk(reply, name.as_bytes());
        write::bulk(reply, user.to_stored().as_bytes());
    }
    Ok(())
}

fn parse_users(users: &Users, reply: Bytes) -> Option<Snapshot> {
    let Ok(Some(Value::Array(items))) = Value::take(&mut reply.into()) else { return None };
    let [Value::Integer(revision), pairs @ ..] = &items[..] else { return None };
    let stored = pairs.as_chunks().0.iter().map(|[name, rules]| (name.to_text(), rules.to_text()));
    Some(Snapshot::parse(users.catalog, u64::try_from(*revision).ok()?, stored.collect()))
}

/// Waits until no node serves with users older than `revision`, which is stored. Returns false if too few nodes have
/// loaded it in time. `reload` is this node's answer to [`RELOAD_USERS_REQUEST`].
pub(super) async fn enforce<F: Future<Output = u64>>(
    cluster: &Cluster,
    revision: u64,
    reload: impl Fn() -> F,
) -> bool {
    // This read makes the membership include every node that may have loaded older users.
    let is_loaded = reload().await >= revision;
    let Some(Electorate { nodes: electorate, quorums }) = Electorate::of(cluster) else { return true };
    let reload = &reload;
    let has_loaded = |node: NodeId| async move {
        if node == cluster.settings.node {
            return is_loaded || reload().await >= revision;
        }
        let Ok(reply) = cluster.calls.call(node, &[RELOAD_USERS_REQUEST]).await else { return false };
        matches!(Reply::of(&reply), Reply::Integer(loaded) if loaded as u64 >= revision)
    };
    let has_loaded = &has_loaded;
    let load = |node: NodeId| async move {
        while !has_loaded(node).await {
            sleep(RETRY_DELAY).await;
        }
        node
    };
    let members: SmallSet<_> =
        cluster.replicas.local().iter().flat_map(|replica| replica.members()).collect();
    let mut loading: FuturesUnordered<_> = members.into_iter().map(load).collect();
    // Before cluster version 4, some nodes answer no calls.
    let mut missing = if cluster.version.active() < ClusterVersion::V4 { 1 } else { quorums.change };
    let mut deadline = Instant::now() + cluster.settings.request_timeout;
    loop {
        match timeout_at(deadline, loading.next()).await {
            Ok(None) => return true,
            Ok(Some(node)) if missing > 0 && electorate.contains(&node) => {
                missing -= 1;
                if missing == 0 {
                    // From now on, no renewal succeeds without this revision.
                    deadline = Instant::now() + MAX_DURATION;
                }
            }
            Ok(Some(_)) => {}
            Err(_) => return missing == 0,
        }
    }
}
