//! What time it is, and which keys' time is over.

use std::{
    ops::RangeInclusive,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::join_all;
use paxos::{NodeId, Slot, node::Read};

use crate::{
    machine::{Level, MAX_REMOVED_AT_ONCE, operations as op},
    resp::Value,
    server::{Shared, groups::value},
};

/// Keys are gone at the latest so long after their deadline, and the time that a write takes, if there are few groups.
const PERIOD: Duration = Duration::from_millis(20);
/// At so many groups one looks each time.
const GROUPS_AT_ONCE: usize = 16;

/// Keeps the clock of this process at the time that the nodes agree on, and has the groups that this node leads remove keys
/// whose time is over. Never ends.
pub(super) async fn keep_time(shared: &Shared) {
    let mut turns = (0..shared.groups.len()).cycle();
    let mut removed = Vec::new();
    loop {
        // A timer would make a millisecond of no time.
        let pause = pause(&std::mem::take(&mut removed));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        // The first level knows no time.
        if shared.gate.level() <= Level::FIRST {
            continue;
        }
        let groups = turns.by_ref().take(shared.groups.len().min(GROUPS_AT_ONCE));
        let is_led = |group: &usize| shared.groups[*group].is_leader();
        // While two clocks disagree, the log says which of them is right, on every node: any may lead next.
        let is_open = shared.agreed_time().is_some_and(|agreed| agreed.start() < agreed.end());
        let asked: Vec<usize> = groups.filter(|group| is_open || is_led(group)).collect();
        let found = join_all(asked.iter().map(|group| shared.due(*group))).await;
        let shown = found.iter().flatten().map(|(_, clock)| *clock).max().unwrap_or_default();
        if let Some(agreed) = shared.agreed_time() {
            shared.gate.clock.set(&agreed, shown);
            let own = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let own = own.as_millis() as u64;
            shared.gate.clock.compare(own, own.clamp(*agreed.start(), *agreed.end()));
        }
        let Some(now) = shared.gate.clock.now() else {
            continue;
        };
        let is_due = |due: &(u64, u64)| (1..=now).contains(&due.0);
        let due = asked.into_iter().zip(found);
        let due = due.filter(|(group, found)| is_led(group) && found.as_ref().is_some_and(is_due));
        removed = join_all(due.map(|(group, _)| shared.tick(group))).await;
    }
}

/// Until one looks again, after groups have removed so many keys: none if one of them has more that are due. What clients write
/// comes between two ticks, and waits for one at most.
fn pause(removed: &[u64]) -> Duration {
    let is_more_due = removed.iter().any(|removed| *removed >= MAX_REMOVED_AT_ONCE as u64);
    if is_more_due { Duration::ZERO } else { PERIOD }
}

impl Shared {
    /// The median of the voters' clocks, if most of them are heard: one that is far ahead, or behind, has no effect.
    fn agreed_time(&self) -> Option<RangeInclusive<u64>> {
        let peers = self.node()?.peers();
        let membership = self.groups.first()?.membership();
        let voters: Vec<NodeId> = membership.borrow().voters().collect();
        let own = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        let clock = |node: &NodeId| {
            if *node == self.settings.node {
                return own;
            }
            peers.iter().find(|peer| peer.node == *node)?.wall_clock
        };
        median(voters.len(), voters.iter().filter_map(clock).collect())
    }

    /// The earliest deadline of a group, and what its clock shows, as far as this node's replica has got.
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

    /// Has a group remove keys whose time is over; tells how many.
    async fn tick(&self, group: usize) -> u64 {
        let draft = self.draft(&op::TICK, 0, []);
        let removed = match self.writers[group].write_one(draft, self.settings.request_timeout).await {
            Ok(reply) => match value(&reply) {
                Ok(Value::Integer(removed)) => removed.unsigned_abs(),
                _ => 0,
            },
            Err(error) => {
                tracing::debug!(group, ?error, "keys whose time is over could not be removed yet");
                0
            }
        };
        self.gate.expired.add(removed);
        removed
    }
}

/// In milliseconds; from one to the other of two in the middle, of which either may be wrong.
fn median(voters: usize, mut clocks: Vec<Duration>) -> Option<RangeInclusive<u64>> {
    if clocks.len() <= voters / 2 {
        return None;
    }
    clocks.sort_unstable();
    let [low, high] = [(clocks.len() - 1) / 2, clocks.len() / 2].map(|middle| clocks.get(middle));
    Some(u64::try_from(low?.as_millis()).ok()?..=u64::try_from(high?.as_millis()).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_with_more_keys_that_are_due_goes_on_at_once() {
        assert_eq!(pause(&[]), PERIOD);
        assert_eq!(pause(&[3, 999]), PERIOD);
        assert_eq!(pause(&[3, 1_000]), Duration::ZERO);
    }

    #[test]
    fn the_time_is_what_most_clocks_show() {
        let agreed = |voters, clocks: &[u64]| {
            median(voters, clocks.iter().map(|clock| Duration::from_millis(*clock)).collect())
        };
        assert_eq!(agreed(3, &[1_000, 1_002, 9_999_999]), Some(1_002..=1_002));
        assert_eq!(agreed(3, &[0, 1_002, 1_004]), Some(1_002..=1_002));
        assert_eq!(agreed(3, &[9_999_999, 1_000]), Some(1_000..=9_999_999), "nobody knows which is right");
        assert_eq!(agreed(3, &[1_000]), None, "it could be any time");
        assert_eq!(agreed(1, &[1_000]), Some(1_000..=1_000));
        assert_eq!(agreed(0, &[]), None);
    }
}
