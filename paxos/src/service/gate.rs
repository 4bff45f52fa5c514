//! What a replica must know to admit a command: the versions and the time. It also raises the active version.

use std::{format, string::String, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{sync::watch, time::sleep};

use super::{clock, format::raise, published::Published, versions::Versions};
use crate::{
    error::ProposeError,
    host::unwind::lock,
    node::{Group, Liveness},
    sessions::{Call, DEFERRED},
    types::{Ballot, Membership, NodeId},
};

/// How often the peers' announcements are checked while something waits for them.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long commands are deferred for a member that has announced no version, because it may be starting.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Gate {
    pub(super) group: Group,
    pub(super) liveness: Arc<Liveness>,
    pub(super) active_version: watch::Receiver<u32>,
    pub(super) membership: watch::Receiver<Membership>,
    pub(super) published: Arc<Published>,
    pub(super) leader: watch::Receiver<Option<Ballot>>,
    pub(super) own_version: u32,
    pub(super) max_command_bytes: usize,
    /// The version that an encoded command needs, or why it cannot be decoded.
    pub(super) version_of: fn(&[u8]) -> Result<u32, String>,
}

impl Gate {
    /// Activates each version that all members support, while this node leads. Returns once this node's own version
    /// is active, or the group has stopped.
    pub(super) async fn raise_version(self) {
        while !self.is_active(self.own_version) && self.group.halted().is_none() {
            sleep(POLL_INTERVAL).await;
            // After the barrier, the membership and the active version are current.
            if self.group.is_leader()
                && !self.is_active(self.versions().common())
                && self.group.read_barrier().await.is_ok()
                && let version = self.versions().common()
                && !self.is_active(version)
                && let Some(time_ms) = self.time_ms().map(|clock| self.published.state().time_of_raise(clock))
                && self.group.propose_urgently(raise(version, time_ms)).await.is_ok()
            {
                let group = self.group.id();
                tracing::info!(%group, version, "raised the service's version: older nodes can no longer join");
            }
        }
    }

    /// Publishes the members' versions whenever they are stable, and this replica is not merely behind a raise.
    pub(super) async fn settle_versions(self) {
        while !self.is_active(self.own_version) && self.group.halted().is_none() {
            let versions = Some(self.versions());
            if versions != *lock(&self.published.settled_versions) && self.group.read_barrier().await.is_ok()
            {
                sleep(ANNOUNCEMENT_TIMEOUT).await;
                *lock(&self.published.settled_versions) = versions;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn is_active(&self, version: u32) -> bool {
        version <= *self.active_version.borrow()
    }

    pub(super) fn versions(&self) -> Versions {
        let (own, peers) = ((self.group.node(), self.own_version), self.liveness.health());
        let members = Versions::of(own, &self.membership.borrow(), &peers);
        match self.liveness.cluster.get() {
            Some(cluster) => members.within(Versions::of(own, &cluster.borrow(), &peers)),
            None => members,
        }
    }

    pub(super) fn time_ms(&self) -> Option<u64> {
        agreed_ms(self.group.node(), &self.liveness, &self.membership)
    }

    /// The clock of queries. It falls back on the node's own, so that a stale read needs no peer.
    pub(super) fn query_clock(&self) -> impl Fn() -> u64 + use<> {
        let (node, liveness, membership) =
            (self.group.node(), self.liveness.clone(), self.membership.clone());
        move || {
            agreed_ms(node, &liveness, &membership)
                .unwrap_or_else(|| liveness.wall_clock().as_millis() as u64)
        }
    }

    /// Why a command cannot be admitted that needs a version which is not active.
    pub(super) fn refuse_version(&self, needed: u32) -> ProposeError {
        let own = self.own_version;
        if needed > own {
            return ProposeError::Invalid(format!(
                "the command needs version {needed}, but the service's `VERSION` is {own}"
            ));
        }
        let versions = self.versions();
        let is_settled =
            lock(&self.published.settled_versions).as_ref() == Some(&versions) && self.has_leader();
        if versions.rule_out(needed) || (is_settled && versions.common() < needed) {
            return ProposeError::Invalid(versions.explain(needed));
        }
        if self.has_leader() { DEFERRED } else { self.cut_off() }
    }

    /// The error of a node that lacks a leader, or the clocks of its peers.
    pub(super) fn cut_off(&self) -> ProposeError {
        self.group.halted().map_or(ProposeError::Expired, ProposeError::Stopped)
    }

    pub(super) fn has_leader(&self) -> bool {
        self.leader.borrow().is_some()
    }

    /// Waits until `commands` would be admitted, or rejected for good.
    pub(super) async fn wait_until_decided(&self, commands: &[Bytes]) {
        let is_pending = |command: &Bytes| {
            let needed =
                Call::split(command).and_then(|(_, payload)| (self.version_of)(payload).ok()).unwrap_or(0);
            !self.is_active(needed) && !matches!(self.refuse_version(needed), ProposeError::Invalid(_))
        };
        let lacks_version = || !self.is_active(self.own_version) && commands.iter().any(is_pending);
        while (lacks_version() || (self.is_active(1) && self.time_ms().is_none()))
            && self.group.halted().is_none()
        {
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn agreed_ms(node: NodeId, liveness: &Liveness, membership: &watch::Receiver<Membership>) -> Option<u64> {
    let (own, peers) = ((node, liveness.wall_clock()), liveness.peer_clocks());
    clock::agreed(own, &membership.borrow(), &peers)?.as_millis().try_into().ok()
}
