//! What a replica must know to admit a command: the versions and the time. It also raises the active version.

use std::{
    format,
    string::String,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::watch, time::sleep};

use crate::{
    error::ProposeError,
    node::{ClusterClock, Group, Liveness, Moment},
    service::machine::{
        format::{Uptime, limiting_raise_after, raise_after},
        pack,
        published::Published,
        versions::Versions,
    },
    support::unwind::lock,
    types::{Ballot, Membership},
};

/// How often the peers' announcements are checked while something waits for them.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long commands are deferred for a member that has announced no version, because it may be starting.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the client retry a call, and those behind it, in order.
pub(super) const OVERLOADED: ProposeError =
    ProposeError::Overloaded { retry_after: Duration::from_millis(10) };

#[derive(Clone)]
pub(super) struct Gate {
    pub(super) group: Group,
    pub(super) liveness: Arc<Liveness>,
    pub(super) clock: ClusterClock,
    pub(super) active_version: watch::Receiver<u32>,
    pub(super) membership: watch::Receiver<Membership>,
    pub(super) published: Arc<Published>,
    pub(super) leader: watch::Receiver<Option<Ballot>>,
    pub(super) own_version: u32,
    pub(super) can_limit_reads: bool,
    pub(super) max_command_bytes: usize,
    pub(super) max_batch_commands: usize,
    pub(super) uses_threads: bool,
    /// The version that an encoded command needs, or why it cannot be decoded.
    pub(super) version_of: fn(&[u8]) -> Result<u32, String>,
}

impl Gate {
    /// Activates each version that all members support, while this node leads. Returns once this node's own version
    /// is active, or the group has stopped.
    pub(super) async fn raise_version(self) {
        while !self.is_active(self.own_version) && self.group.halted().is_none() {
            sleep(POLL_INTERVAL).await;
            // After the barriers, the memberships and the active version are current.
            if self.group.is_leader()
                && !self.is_active(self.versions().common())
                && self.group.read_barrier().await.is_ok()
                && let version = self.confirmed_version().await
                && !self.is_active(version)
                && let Some(now_ms) = self.time_ms()
                && let uptime = Uptime::Exactly(self.uptime_ms(now_ms))
                && let time_ms = self.published.state().time_of_raise(now_ms)
                && let raise = if self.can_limit_reads { limiting_raise_after } else { raise_after }
                && self.group.propose_urgently(raise(uptime, version, time_ms)).await.is_ok()
            {
                let group = self.group.id();
                tracing::info!(%group, version, "raised the service's version: older nodes can no longer join");
            }
        }
    }

    /// The newest version that all nodes support, including those that have joined a sharded cluster while this one was away.
    async fn confirmed_version(&self) -> u32 {
        // Every node has version 1, so a new group need not wait for the home group.
        let is_confirmed = self.versions().common() > 1 && Group::confirm_home(&self.liveness).await;
        self.versions().common().min(if is_confirmed { u32::MAX } else { 1 })
    }

    /// Publishes the members' versions whenever they are stable, and this replica is not merely behind a raise.
    pub(super) async fn settle_versions(self) {
        while !self.is_active(self.own_version) && self.group.halted().is_none() {
            let versions = Some(self.versions());
            if versions != *lock(&self.published.settled_versions) && self.group.read_barrier().await.is_ok()
            {
                sleep(ANNOUNCEMENT_TIMEOUT).await;
                if versions == Some(self.versions()) {
                    *lock(&self.published.settled_versions) = versions;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn is_active(&self, version: u32) -> bool {
        version <= *self.active_version.borrow()
    }

    pub(super) fn versions(&self) -> Versions {
        let own = (self.group.node(), self.own_version);
        let peers = self.liveness.health_since_connected();
        let membership = self.membership.borrow().clone();
        let members = Versions::of(own, &membership, &peers);
        let all = match self.liveness.cluster.get() {
            Some(cluster) => members.within(Versions::of(own, &cluster.borrow(), &peers)),
            None => members,
        };
        // The holds are read last, so that none is older than the announcement that it came with.
        all.with_holds(&self.liveness.library_versions(own.0, &membership))
    }

    /// How many calls a pack may hold: one while a member may be unable to read more.
    pub(super) fn max_packed_calls(&self) -> usize {
        let membership = self.membership.borrow().clone();
        let lowest = self.liveness.library_versions(self.group.node(), &membership).lowest();
        if lowest < pack::LIBRARY_VERSION { 1 } else { self.max_batch_commands.min(pack::MAX_CALLS) }
    }

    pub(super) fn moment(&self) -> Option<Moment> {
        self.clock.moment_after(self.published.state().time_ms)
    }

    /// The time for a command.
    pub(super) fn time_ms(&self) -> Option<u64> {
        let state = self.published.state();
        let moment = self.published.moment(&state).filter(|moment| moment.is_timestamp)?;
        // The next leader's record of the step must precede the command, which would remove the idempotency keys.
        let awaits_leader = moment.is_correction
            && moment.stepped_to_ms > state.time_ms
            && !state.is_served_by(*self.leader.borrow());
        (state.version == 0 || !awaits_leader).then_some(moment.now_ms)
    }

    /// Cluster time, or this machine's while that is unknown.
    pub(super) fn approximate_time_ms(&self) -> u64 {
        self.clock.now_ms().unwrap_or_else(|| self.liveness.wall_clock().as_millis() as u64)
    }

    /// The uptime at `time_ms` if this node has served until then, and otherwise the greatest that is known.
    pub(super) fn uptime_ms(&self, time_ms: u64) -> u64 {
        let state = self.published.state();
        if state.is_served_by(*self.leader.borrow()) {
            return state.uptime_at(time_ms.max(state.time_ms));
        }
        state.uptime_at(state.time_ms).max(self.published.known_uptime_ms.load(Relaxed))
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
        if self.has_leader() { ProposeError::Deferred } else { self.cut_off() }
    }

    /// The error of a node that lacks a leader, or the time.
    pub(super) fn cut_off(&self) -> ProposeError {
        self.group.halted().map_or(ProposeError::Expired, |why| ProposeError::Stopped(why.into()))
    }

    pub(super) fn has_leader(&self) -> bool {
        self.leader.borrow().is_some()
    }
}
