//! Gives commands their timestamps, just before they are submitted.
//!
//! A group's clock advances only with timestamps, so after an outage it still shows keys that have expired. Any command may be the
//! first, and therefore needs a timestamp. Once one has succeeded, the local replica shows when the next key can expire, and
//! commands that do not use the time are *exempt* until shortly after that. None is exempt while a step of cluster time is
//! pending, because a command that uses the time has a provisional timestamp, which may be from after the step.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use kvstore_engine::{
    ClusterVersion, MAX_OVERDUE_MS,
    codec::{self, Header},
    op,
};
use paxos::{ProposeError, Read, ReadError};
use tokio::time::{sleep, timeout};

use super::{
    clock_offset,
    exemptions::may_be_stale,
    replica::{LOCAL, Replica},
    state::Cluster,
    writer::{Proposal, WriteError},
};
use crate::planted::{self, Bug};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A larger write is preceded by a `TICK`, which costs less than a copy with a timestamp.
const MAX_COPIED_BYTES: usize = 1 << 20;

/// The timestamp of commands that were not exempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) time: u64,
    wall: u64,
    read: Read,
}

impl Stamp {
    /// Exempts the next commands. Call it once one with this timestamp has succeeded.
    pub(crate) fn confirm(self, replica: &Replica) {
        let Self { time, wall, read } = self;
        if replica.exemptions.is_renewing.swap(true, Relaxed) {
            return;
        }
        let exemptions = Arc::clone(&replica.exemptions);
        let next = replica.inspect(LOCAL, |machine| {
            let store = machine.store();
            (store.next_expiry().map(|next| next.max(store.clock())), store.clock_offset() < 0)
        });
        // The state machine may be busy for seconds.
        tokio::spawn(async move {
            if let Ok((next, is_step_pending)) = next.await {
                let overdue = next.map_or(0, |next| time.saturating_sub(next));
                let until = if is_step_pending {
                    wall.saturating_sub(1)
                } else {
                    (wall + MAX_OVERDUE_MS).saturating_sub(overdue)
                };
                exemptions.of(read).store(until, Relaxed);
            }
            exemptions.is_renewing.store(false, Relaxed);
        });
    }
}

impl Cluster {
    /// A write counts as a linearizable read.
    #[inline]
    pub(crate) fn is_exempt(&self, replica: &Replica, read: Read) -> bool {
        let left = replica.exemptions.of(read).load(Relaxed).wrapping_sub(self.wall_ms());
        left <= MAX_OVERDUE_MS || planted::is(Bug::ExpiryAwaitsTick)
    }

    /// The timestamp for a read, or `None` if it must do without.
    pub(crate) async fn stamp_read(&self, replica: &Replica, read: Read) -> Result<Option<Stamp>, ReadError> {
        let wait = self.wait_for_time(replica, read);
        timeout(self.settings.request_timeout, wait).await.map_err(|_| ReadError::Expired)
    }

    /// Unless they are exempt, which costs less to check first.
    pub(crate) async fn stamp_queries(
        &self,
        replica: &Replica,
        read: Read,
        queries: &mut [Bytes],
    ) -> Result<Option<Stamp>, ReadError> {
        let Some(stamp) = self.stamp_read(replica, read).await? else { return Ok(None) };
        for query in queries {
            if let Some(stamped) = codec::with_time(query, 0, stamp.time) {
                *query = stamped.freeze();
            }
        }
        Ok(Some(stamp))
    }

    /// Stamps `writes` if there is nothing to wait for, and returns whether they may be proposed.
    #[inline]
    pub(crate) fn try_stamp_writes(&self, replica: &Replica, writes: &mut [Proposal]) -> bool {
        self.is_exempt(replica, Read::Linearizable)
            && (!writes.iter().any(Proposal::has_time) || self.renew_timestamps(replica, writes))
    }

    /// Call it if [`try_stamp_writes`](Self::try_stamp_writes) has failed.
    pub(crate) async fn stamp_writes(
        &self,
        replica: &Replica,
        writes: &mut [Proposal],
    ) -> Result<Option<Stamp>, WriteError> {
        let uses_time = writes.iter().any(Proposal::has_time);
        let wait = async {
            loop {
                let stamp = self.wait_for_time(replica, Read::Linearizable).await?;
                if !uses_time || self.renew_timestamps(replica, writes) {
                    return Some(stamp);
                }
                let clock = self.peers.clock()?;
                sleep(clock.settles_in()).await;
                Box::pin(clock_offset::correct(replica, clock)).await;
                if self.renew_timestamps(replica, writes) {
                    return Some(stamp);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let expired = WriteError::Proposal(ProposeError::Expired);
        let Some(stamp) = timeout(self.settings.request_timeout, wait).await.map_err(|_| expired.clone())?
        else {
            return Ok(None);
        };
        match writes.first_mut().filter(|first| !first.has_time()) {
            Some(first) if first.command().len() <= MAX_COPIED_BYTES => first.stamp(stamp.time),
            Some(_) => {
                let header = Header { time: Some(stamp.time), ..Header::default() };
                replica.write(Proposal::encode(header, op::TICK.code, [])).await.map_err(|_| expired)?;
            }
            None => {}
        }
        Ok(Some(stamp))
    }

    /// Fails unless the group knows how far cluster time is from the date. Otherwise a key could expire early.
    fn renew_timestamps(&self, replica: &Replica, writes: &mut [Proposal]) -> bool {
        let version = self.version.active();
        let Some(clock) = self.peers.clock() else { return false };
        let Some(time) = clock_offset::timestamp(replica, clock) else { return false };
        writes.iter_mut().filter(|write| write.has_time()).for_each(|write| write.stamp(time));
        version < op::SET_CLOCK_LEAD.since || clock_offset::is_current(replica, clock, version)
    }

    async fn wait_for_time(&self, replica: &Replica, read: Read) -> Option<Stamp> {
        while replica.halted().is_none() && !self.is_restoring() {
            let wall = self.wall_ms();
            let time = match self.has_ttls(replica, read).await {
                Ok(true) => clock_offset::read_timestamp(replica, self.peers.clock()?, read).await,
                Ok(false) => {
                    replica.exemptions.of(read).store(wall + MAX_OVERDUE_MS, Relaxed);
                    break;
                }
                Err(error) => Err(error),
            };
            match time {
                Ok(Some(time)) => return Some(Stamp { time, wall, read }),
                Ok(None)
                | Err(ReadError::Expired | ReadError::ReadersBusy | ReadError::Overloaded { .. }) => {}
                // The command fails likewise.
                Err(_) => break,
            }
            if may_be_stale(read) && replica.leader().is_none() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Cluster version 1 has none, and no timestamps. A node that has just started knows neither the group's version, nor
    /// whether its time is later than the node's.
    async fn has_ttls(&self, replica: &Replica, read: Read) -> Result<bool, ReadError> {
        let is_first = replica.exemptions.of(read).load(Relaxed) == 0;
        if !is_first && self.version.active() > ClusterVersion::FIRST {
            return Ok(true);
        }
        let read = if replica.has_caught_up() { LOCAL } else { read };
        let (version, time) =
            replica.inspect(read, |machine| (machine.store().version(), machine.store().clock())).await?;
        self.peers.clock().inspect(|clock| clock.advance_to(time));
        Ok(version > ClusterVersion::FIRST)
    }

    fn wall_ms(&self) -> u64 {
        let time = self.platform.unix_time();
        time.as_secs().wrapping_mul(1_000).wrapping_add(time.subsec_millis().into())
    }
}
