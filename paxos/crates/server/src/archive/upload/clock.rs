//! The time with which entries are archived.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use paxos::Node;

use crate::platform::Platform;

/// The estimates of the peers' clocks are less precise than a clock that is synchronized.
const MAX_LEAD: Duration = Duration::from_secs(1);

pub(super) struct Clock {
    pub(super) platform: Arc<dyn Platform>,
    pub(super) node: Weak<Node>,
}

impl Clock {
    pub(super) fn now(&self) -> u64 {
        let peers = self.node.upgrade().into_iter().flat_map(|node| node.peers());
        let peers = peers.filter_map(|peer| peer.wall_clock).collect();
        choose(self.platform.unix_time(), peers).as_nanos().div_ceil(1_000_000) as u64
    }
}

/// Never earlier than the upper median, because an early time would put a write into a restore that precedes it.
fn choose(own: Duration, mut clocks: Vec<Duration>) -> Duration {
    clocks.push(own);
    clocks.sort_unstable();
    let median = clocks[clocks.len() / 2];
    if own.saturating_sub(median) > MAX_LEAD { median } else { own.max(median) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_never_makes_a_write_look_older() {
        for (own, peers) in
            [(100, &[][..]), (100, &[99, 99]), (5, &[100, 100]), (5, &[100]), (100, &[5]), (900, &[100, 100])]
        {
            let clocks = peers.iter().copied().map(Duration::from_secs).collect();
            assert_eq!(choose(Duration::from_secs(own), clocks).as_secs(), 100, "{own}, {peers:?}");
        }
    }
}
