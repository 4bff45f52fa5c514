//! Which nodes are in maintenance. For each node, the latest request wins, wherever it was made.

use std::{collections::BTreeMap, time::Duration, vec::Vec};

use tokio::{sync::watch, time::Instant};

use crate::{support::SmallMap, types::NodeId};

const MAX_DURATION: Duration = Duration::from_hours(24 * 366);
/// Node ids come from the network.
const MAX_NODES: usize = 4_096;

/// A node, when its maintenance was last set, and when that ends. Times are in Unix milliseconds.
pub(super) type Record = (NodeId, (u64, u64));

#[derive(Clone, Copy)]
pub(super) struct Request {
    times: (u64, u64),
    /// On this node's clock, which does not jump.
    end: Instant,
}

/// In all methods, `now` is the Unix time.
#[derive(Default)]
pub(super) struct Schedule(watch::Sender<SmallMap<NodeId, Request>>);

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

impl Schedule {
    pub(super) fn set(&self, node: NodeId, duration: Duration, now: Duration) {
        let duration = duration.min(MAX_DURATION);
        self.0.send_modify(|requests| {
            let set_at =
                requests.get(&node).map_or(0, |earlier| earlier.times.0.saturating_add(1)).max(millis(now));
            // A cancellation has ended on every clock.
            let end = if duration.is_zero() { 0 } else { millis(now + duration) };
            requests.insert(node, Request { times: (set_at, end), end: Instant::now() + duration });
        });
    }

    pub(super) fn merge(&self, records: Vec<Record>, now: Duration) {
        for (node, times) in records {
            self.0.send_if_modified(|requests| {
                let is_newer =
                    requests.get(&node).map_or(requests.len() < MAX_NODES, |own| own.times < times);
                if is_newer {
                    let left = Duration::from_millis(times.1).saturating_sub(now).min(MAX_DURATION);
                    requests.insert(node, Request { times, end: Instant::now() + left });
                }
                is_newer
            });
        }
    }

    /// Includes a request that has ended for as long as an earlier one could last.
    pub(super) fn records(&self, now: Duration) -> Vec<Record> {
        let oldest = millis(now.saturating_sub(MAX_DURATION));
        let requests = self.0.borrow();
        requests
            .iter()
            .map(|(node, it)| (*node, it.times))
            .filter(|(_, (set_at, end))| *set_at.max(end) >= oldest)
            .collect()
    }

    pub(super) fn remaining(&self) -> BTreeMap<NodeId, Duration> {
        let now = Instant::now();
        self.0
            .borrow()
            .iter()
            .filter(|(_, it)| it.end > now)
            .map(|(node, it)| (*node, it.end - now))
            .collect()
    }

    pub(super) fn changes(&self) -> watch::Receiver<SmallMap<NodeId, Request>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_latest_request_wins_even_from_a_clock_that_is_behind() {
        let hour = Duration::from_hours(1);
        let now = MAX_DURATION * 50;
        let up = Schedule::default();
        let down = Schedule::default();
        up.set(NodeId(1), hour, now + hour);
        down.merge(up.records(now), now + hour);
        assert_eq!(down.remaining(), [(NodeId(1), hour)].into());

        up.set(NodeId(1), Duration::ZERO, now);
        up.set(NodeId(2), hour, now);
        up.merge(down.records(now), now);
        down.merge(up.records(now), now);
        for schedule in [up, down] {
            assert_eq!(schedule.remaining(), [(NodeId(2), hour)].into());
            assert_eq!(schedule.records(now + MAX_DURATION * 2), []);
        }
    }
}
