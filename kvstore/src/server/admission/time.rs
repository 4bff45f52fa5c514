//! Runs the [cluster clock](super::clock) on the system's clocks, and has expired keys removed.

use std::{
    ops::RangeInclusive,
    sync::{PoisonError, RwLock, RwLockReadGuard},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use futures_util::future::join_all;
use paxos::{NodeId, Slot, node::Read};

use super::clock::{Clock, Interval, Micros, Reading, Sample};
use crate::{
    machine::{Level, MAX_REMOVED_AT_ONCE, operations as op},
    resp::Value,
    server::{Shared, groups::value},
};

/// How often the clock is synchronized, and groups are checked for expired keys.
const PERIOD: Duration = Duration::from_millis(20);
/// The number of groups checked per period.
const GROUPS_AT_ONCE: usize = 16;
/// A wall clock that differs from the majority by this much raises an alarm.
const ALARM_SKEW_MILLIS: u64 = 500;

/// This node's source of cluster time.
#[derive(Debug)]
pub(in crate::server) struct ClusterClock {
    origin: Instant,
    /// The system's clocks are read under this lock, so that readings reach the clock in order.
    clock: RwLock<Clock>,
}

impl Default for ClusterClock {
    fn default() -> Self {
        Self { origin: Instant::now(), clock: RwLock::default() }
    }
}

impl ClusterClock {
    /// Cluster time in milliseconds since 1970, once a majority of the voters has been heard.
    pub(in crate::server) fn now(&self) -> Option<u64> {
        let clock = self.state();
        clock.now(self.reading(self.monotonic())).map(timestamp)
    }

    /// How many milliseconds this machine's wall clock is ahead of the majority; negative if it is behind.
    pub(in crate::server) fn ahead(&self) -> i64 {
        self.state().skew() / 1_000
    }

    /// The alarm for a wrong wall clock on this machine.
    pub(in crate::server) fn alarm(&self) -> Option<String> {
        let ahead = self.ahead();
        let seconds = Duration::from_millis(ahead.unsigned_abs()).as_secs_f64();
        let direction = if ahead > 0 { "ahead of" } else { "behind" };
        (ahead.unsigned_abs() >= ALARM_SKEW_MILLIS).then(|| {
            format!(
                "this machine's clock is {seconds:.1} s {direction} the majority's, on which TTLs run: synchronize it"
            )
        })
    }

    /// Compares this machine's clock with those of `voters`. `logged_millis` is the latest time in the log.
    fn synchronize(&self, node: &paxos::Node, own: NodeId, voters: &[NodeId], logged_millis: u64) {
        let mut clock = self.clock.write().unwrap_or_else(PoisonError::into_inner);
        let before = self.monotonic();
        let peers = node.peers().into_iter().filter(|peer| peer.node != own && voters.contains(&peer.node));
        let peers = peers.filter_map(|peer| peer.wall_clock_bounds.as_ref().map(interval)).collect();
        clock.synchronize(&Sample {
            reading: self.reading(before),
            voters: voters.len(),
            is_voter: voters.contains(&own),
            peers,
            logged: micros(Duration::from_millis(logged_millis)),
        });
    }

    fn state(&self) -> RwLockReadGuard<'_, Clock> {
        self.clock.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn monotonic(&self) -> Micros {
        micros(self.origin.elapsed())
    }

    fn reading(&self, before: Micros) -> Reading {
        let wall = micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        // Rounded up, so that it is not earlier than the wall clock reading.
        Reading { before, wall, after: self.monotonic() + 1 }
    }
}

fn micros(time: Duration) -> Micros {
    Micros::try_from(time.as_micros()).unwrap_or(Micros::MAX)
}

pub(super) fn interval(bounds: &RangeInclusive<Duration>) -> Interval {
    Interval { earliest: micros(*bounds.start()), latest: micros(*bounds.end()) }
}

/// The millisecond that a command carries. It is rounded down, so the log is never ahead of cluster time; the state
/// machine keeps a key until its last millisecond has passed.
pub(super) fn timestamp(time: Micros) -> u64 {
    u64::try_from(time / 1_000).unwrap_or_default()
}

/// Keeps the clock synchronized, and has the groups that this node leads remove expired keys. Never returns.
pub(super) async fn keep_time(shared: &Shared) {
    let mut rotation = (0..shared.groups.len()).cycle();
    let mut removed = Vec::new();
    loop {
        // Even a zero sleep would take a millisecond.
        let pause = pause(&std::mem::take(&mut removed));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        // Cluster version 1 has no TTLs.
        if shared.gate.level() <= Level::FIRST {
            continue;
        }
        let groups = rotation.by_ref().take(shared.groups.len().min(GROUPS_AT_ONCE));
        let is_led = |group: &usize| shared.groups[*group].is_leader();
        // Followers stamp commands too, so they also consult the log while two clocks disagree.
        let needs_log = shared.gate.clock.state().needs_log();
        let asked: Vec<usize> = groups.filter(|group| needs_log || is_led(group)).collect();
        let found = join_all(asked.iter().map(|group| shared.due(*group))).await;
        if let (Some(node), Some(group)) = (shared.node(), shared.groups.first()) {
            let voters: Vec<NodeId> = group.membership().borrow().voters().collect();
            let logged = found.iter().flatten().map(|(_, clock)| *clock).max().unwrap_or_default();
            shared.gate.clock.synchronize(&node, shared.settings.node, &voters, logged);
        }
        let Some(now) = shared.gate.clock.now() else {
            continue;
        };
        let is_due = |due: &(u64, u64)| (1..now).contains(&due.0);
        let due = asked.into_iter().zip(found);
        let due = due.filter(|(group, found)| is_led(group) && found.as_ref().is_some_and(is_due));
        removed = join_all(due.map(|(group, _)| shared.tick(group))).await;
    }
}

/// The pause after groups have removed these numbers of keys: none if one of them may have more. Clients' writes are
/// interleaved with the ticks, and wait for at most one.
fn pause(removed: &[u64]) -> Duration {
    let is_more_due = removed.iter().any(|removed| *removed >= MAX_REMOVED_AT_ONCE as u64);
    if is_more_due { Duration::ZERO } else { PERIOD }
}

impl Shared {
    /// A group's earliest expiry time and its clock, according to the local replica.
    async fn due(&self, group: usize) -> Option<(u64, u64)> {
        let local = Read::Stale { at_least: Slot::ZERO };
        let reply = self.ask(group, local, self.query(&op::DUE, 0, [])).await.ok()?;
        match value(&reply).ok()? {
            Value::Array(values) => match values[..] {
                [Value::Integer(due), Value::Integer(clock), ..] => {
                    Some((u64::try_from(due).ok()?, u64::try_from(clock).ok()?))
                }
                _ => None,
            },
            _ => None,
        }
    }

    /// Has a group remove expired keys; returns how many it removed.
    async fn tick(&self, group: usize) -> u64 {
        let draft = self.draft(&op::TICK, 0, []);
        let removed = match self.writers[group].write_one(draft, self.settings.request_timeout).await {
            Ok(reply) => match value(&reply) {
                Ok(Value::Integer(removed)) => removed.unsigned_abs(),
                _ => 0,
            },
            Err(error) => {
                tracing::debug!(group, ?error, "could not remove expired keys yet");
                0
            }
        };
        self.gate.expired.add(removed);
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_with_more_expired_keys_continues_without_a_pause() {
        assert_eq!(pause(&[]), PERIOD);
        assert_eq!(pause(&[3, 999]), PERIOD);
        assert_eq!(pause(&[3, 1_000]), Duration::ZERO);
    }
}
