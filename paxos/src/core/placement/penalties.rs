//! Exponential backoff for the voters that have failed recently. Every replica keeps it in every role, because
//! the node that must remember a failure is the next leader.

use core::time::Duration;

use crate::{
    support::SmallMap,
    types::{Membership, NodeId, Time},
};

/// A penalty doubles with each repetition, at most this many times. Repetitions are forgotten after the longest
/// penalty has passed without one.
const MAX_DOUBLINGS: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Offense {
    /// The node did not take over when it was told to, or failed the rehearsal.
    FailedTakeover,
    /// The node has returned after a silence or a restart, or gave up leadership because its disk stalled.
    Outage,
    /// The node gave up leadership because it was slow.
    SlowLeader,
}

impl Offense {
    /// The first penalty, in election timeouts.
    const fn timeouts(self) -> u32 {
        match self {
            Self::FailedTakeover => 8,
            Self::Outage => 20,
            Self::SlowLeader => 120,
        }
    }
}

#[derive(Clone, Copy, Debug, Hash)]
struct Penalty {
    doublings: u32,
    until: Time,
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Penalties(SmallMap<(NodeId, Offense), Penalty>);

impl Penalties {
    pub(super) fn add(&mut self, node: NodeId, offense: Offense, now: Time, election_timeout: Duration) {
        let length = |doublings: u32| election_timeout.saturating_mul(offense.timeouts() << doublings);
        let earlier = self.0.get(&(node, offense)).filter(|it| now.since(it.until) < length(MAX_DOUBLINGS));
        let doublings = earlier.map_or(0, |earlier| (earlier.doublings + 1).min(MAX_DOUBLINGS));
        self.0.insert((node, offense), Penalty { doublings, until: now.plus(length(doublings)) });
    }

    pub(super) fn has(&self, node: NodeId, offense: Offense, now: Time) -> bool {
        self.0.get(&(node, offense)).is_some_and(|penalty| now < penalty.until)
    }

    /// A node that leads has shown that it can take over.
    pub(super) fn on_leading(&mut self, node: NodeId) {
        self.0.remove(&(node, Offense::FailedTakeover));
    }

    /// Keeps the map bounded.
    pub(super) fn keep_members(&mut self, members: &Membership) {
        self.0.retain(|(node, _), _| members.member(*node).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_penalty_doubles_up_to_a_limit_and_is_forgotten_after_a_long_time() {
        let mut penalties = Penalties::default();
        let mut now = Time::default();
        let second = Duration::from_secs(1);
        let mut serve = |after: u32| {
            now = now.plus(second * after);
            penalties.add(NodeId(1), Offense::Outage, now, second / 2);
            let began = now;
            while penalties.has(NodeId(1), Offense::Outage, now) {
                now = now.plus(second);
            }
            now.since(began).as_secs()
        };
        assert_eq!([0, 0, 600, 0, 0, 0, 0, 0, 640].map(&mut serve), [10, 20, 40, 80, 160, 320, 640, 640, 10]);
    }
}
