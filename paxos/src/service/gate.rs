//! Checks and stamps each command before the group sees it, and raises the active version.

use std::{boxed::Box, format, string::String, sync::Arc, time::Duration, vec::Vec};

use bytes::{Bytes, BytesMut};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{clock, envelope, published::Published, versions::Versions};
use crate::{
    error::{ProposeError, ReadError},
    node::{Group, Liveness},
    sessions::{Call, Command, Proposer},
    types::{Membership, NodeId},
};

/// How often the peers' announcements are checked while something waits for them.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a command waits for a member that has announced no version, because it may be starting.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

const RAISE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Gate {
    pub(super) group: Group,
    pub(super) liveness: Arc<Liveness>,
    pub(super) active_version: watch::Receiver<u32>,
    pub(super) membership: watch::Receiver<Membership>,
    pub(super) published: Arc<Published>,
    pub(super) own_version: u32,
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
                && self.group.propose_within(envelope::raise(version, time_ms), RAISE_TIMEOUT).await.is_ok()
            {
                let group = self.group.id();
                tracing::info!(%group, version, "raised the service's version: older nodes can no longer join");
            }
        }
    }

    pub(super) fn is_active(&self, version: u32) -> bool {
        version <= *self.active_version.borrow()
    }

    fn versions(&self) -> Versions {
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

    /// The log commands for a batch, if all of it can be admitted without waiting.
    fn admit_now(&self, commands: &[Bytes]) -> Option<Vec<Bytes>> {
        let active = Some(*self.active_version.borrow()).filter(|version| *version > 0)?;
        let (time_ms, mut seeds) = (self.time_ms()?, fastrand::Rng::new());
        let mut buffer =
            BytesMut::with_capacity(commands.iter().map(|it| it.len() + envelope::STAMP_BYTES).sum());
        let mut admitted = Vec::with_capacity(commands.len());
        for command in commands {
            (self.version_of)(Call::split(command)?.1).ok().filter(|needed| *needed <= active)?;
            admitted.push(envelope::stamp_in(&mut buffer, time_ms, seeds.u64(..), command));
        }
        Some(admitted)
    }

    /// The log command for a session's command. It waits indefinitely for a quorum.
    async fn admit(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        let needed = match Command::decode(&command) {
            Some(Command::Call(_, payload)) => (self.version_of)(&payload).map_err(ProposeError::Invalid)?,
            Some(Command::Open { .. } | Command::Close { .. }) => return Ok(command),
            Some(Command::Bare(_)) | None => {
                return Err(ProposeError::Invalid("the command belongs to no session".into()));
            }
        };
        self.wait_for_version(needed).await?;
        if !self.is_active(1) {
            return Ok(command);
        }
        loop {
            if let Some(time_ms) = self.time_ms() {
                return Ok(envelope::stamp(time_ms, fastrand::u64(..), &command));
            }
            self.pause().await?;
        }
    }

    async fn admit_and_propose(
        &self,
        commands: Vec<Bytes>,
        limit: Duration,
    ) -> Vec<Result<Bytes, ProposeError>> {
        let began = Instant::now();
        let left = || limit.saturating_sub(began.elapsed());
        let mut admitted: Vec<Result<Bytes, ProposeError>> = Vec::with_capacity(commands.len());
        for command in commands {
            // A command must not overtake an earlier one that will be retried.
            let delay = admitted.last().and_then(|last| last.as_ref().err());
            admitted.push(match delay.filter(|error| !matches!(error, ProposeError::Invalid(_))) {
                Some(error) => Err(error.clone()),
                None => timeout(left(), self.admit(command)).await.unwrap_or(Err(ProposeError::Expired)),
            });
        }
        let proposed = admitted.iter().flatten().cloned().collect();
        let mut outcomes = self.group.propose_all(proposed, Some(left())).await.into_iter();
        let mut next = || outcomes.next().unwrap_or(Err(ProposeError::Unknown));
        admitted.into_iter().map(|command| command.and_then(|_| next())).collect()
    }

    async fn wait_for_version(&self, needed: u32) -> Result<(), ProposeError> {
        if self.is_active(needed) {
            return Ok(());
        }
        if needed > self.own_version {
            let own = self.own_version;
            return Err(ProposeError::Invalid(format!(
                "the command needs version {needed}, but the service's `VERSION` is {own}"
            )));
        }
        // This replica may not have applied the raise yet.
        self.group.read_barrier().await.map_err(|error| match error {
            ReadError::Stopped(why) => ProposeError::Stopped(why),
            ReadError::Left => ProposeError::Leaving,
            ReadError::NotLeader { leader } => ProposeError::NotLeader { leader },
            _ => ProposeError::Expired,
        })?;
        let began = Instant::now();
        while !self.is_active(needed) {
            let versions = self.versions();
            let has_waited = began.elapsed() >= ANNOUNCEMENT_TIMEOUT;
            if versions.rule_out(needed) || (has_waited && versions.common() < needed) {
                return Err(ProposeError::Invalid(versions.explain(needed)));
            }
            self.pause().await?;
        }
        Ok(())
    }

    async fn pause(&self) -> Result<(), ProposeError> {
        sleep(POLL_INTERVAL).await;
        self.group.halted().map_or(Ok(()), |why| Err(ProposeError::Stopped(why)))
    }
}

fn agreed_ms(node: NodeId, liveness: &Liveness, membership: &watch::Receiver<Membership>) -> Option<u64> {
    let (own, peers) = ((node, liveness.wall_clock()), liveness.peer_clocks());
    clock::agreed(own, &membership.borrow(), &peers)?.as_millis().try_into().ok()
}

impl Proposer for Gate {
    async fn propose_all(&self, commands: Vec<Bytes>, limit: Duration) -> Vec<Result<Bytes, ProposeError>> {
        match self.admit_now(&commands) {
            Some(admitted) => self.group.propose_all(admitted, Some(limit)).await,
            None => Box::pin(self.admit_and_propose(commands, limit)).await,
        }
    }

    fn node(&self) -> Option<NodeId> {
        Some(self.group.node())
    }
}
