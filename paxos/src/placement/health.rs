//! Judges the health of a group's members over time, on its leader.
//!
//! A new leader starts its observations over, which can only delay a decision.

use std::time::Duration;

use tokio::time::Instant;

use super::voters::Health;
use crate::{
    core::Status,
    node::Node,
    support::SmallMap,
    types::{NodeId, Slot},
};

/// How old the commit index is that a member must have reached.
const ALLOWED_LAG: Duration = Duration::from_secs(1);
/// How long a node must have kept up to count as stable. It doubles with each further outage.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// From this many outages on, their durations add up.
const FLAPPING_OUTAGES: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Behind,
    Current,
}

/// One member's state, and its outages since it last kept up for a whole `replace_after`.
#[derive(Clone, Copy, Debug)]
struct History {
    state: State,
    since: Instant,
    outages: u32,
    /// The duration of the outages that have ended.
    downtime: Duration,
}

impl History {
    const fn new(now: Instant) -> Self {
        Self { state: State::Behind, since: now, outages: 0, downtime: Duration::ZERO }
    }

    fn observe(&mut self, state: State, now: Instant, replace_after: Duration) -> Health {
        if state != self.state {
            if self.state == State::Down {
                self.downtime += now - self.since;
            }
            self.outages = self.outages.saturating_add((state == State::Down).into());
            self.state = state;
            self.since = now;
        }
        let elapsed = now - self.since;
        let probation = replace_after.max(SETTLING_TIME);
        if state == State::Current && elapsed >= probation {
            self.outages = 0;
            self.downtime = Duration::ZERO;
        }
        let settling = SETTLING_TIME.saturating_mul(2_u32.saturating_pow(self.outages.saturating_sub(1)));
        match state {
            State::Down if self.outages >= FLAPPING_OUTAGES => Health::Down(self.downtime + elapsed),
            State::Down => Health::Down(elapsed),
            State::Current if elapsed >= settling => Health::Stable,
            State::Current | State::Behind => Health::Settling,
        }
    }
}

/// The observations of one leadership.
#[derive(Debug)]
pub struct Observer {
    members: SmallMap<NodeId, History>,
    /// The commit index that a member must have reached.
    expected: Slot,
    /// The commit index that is expected next, and when it was read.
    next: (Slot, Instant),
}

impl Default for Observer {
    fn default() -> Self {
        Self { members: SmallMap::new(), expected: Slot::ZERO, next: (Slot::ZERO, Instant::now()) }
    }
}

impl Observer {
    /// The health of each member, given the `status` of the group that `node` leads.
    pub fn update(
        &mut self,
        node: &Node,
        status: &Status,
        replace_after: Duration,
    ) -> SmallMap<NodeId, Health> {
        let now = Instant::now();
        let maintenance = node.maintenance();
        let mut healths = SmallMap::new();
        if now - self.next.1 >= ALLOWED_LAG {
            self.expected = self.next.0;
            self.next = (status.chosen, now);
        }
        self.members.retain(|member, _| status.membership.member(*member).is_some());
        for member in &status.membership.members {
            let state = match status.peers.get(&member.node).filter(|peer| peer.alive) {
                _ if member.node == node.identity().node => State::Current,
                // It answers, but it is no more use as a voter than a node that does not.
                _ if node.liveness().is_disk_stalled(member.node) => State::Down,
                Some(peer) if peer.matched >= self.expected && member.storage.is_some() => State::Current,
                Some(_) => State::Behind,
                None => State::Down,
            };
            let history = self.members.entry(member.node).or_insert_with(|| History::new(now));
            let mut health = history.observe(state, now, replace_after);
            if maintenance.contains_key(&member.node) {
                history.outages = 0;
                history.downtime = Duration::ZERO;
                health = Health::Maintenance { is_down: state == State::Down };
            }
            healths.insert(member.node, health);
        }
        healths
    }
}

#[cfg(test)]
mod tests {
    use super::{State::*, *};

    /// The health at the end of each period, which is in seconds.
    fn healths<const N: usize>(periods: [(State, u64); N]) -> [Health; N] {
        let mut now = Instant::now();
        let mut history = History::new(now);
        periods.map(|(state, seconds)| {
            history.observe(state, now, Duration::from_mins(10));
            now += Duration::from_secs(seconds);
            history.observe(state, now, Duration::from_mins(10))
        })
    }

    const fn down(seconds: u64) -> Health {
        Health::Down(Duration::from_secs(seconds))
    }

    #[test]
    fn a_node_that_keeps_returning_briefly_is_not_stable_and_its_outages_add_up() {
        assert_eq!(
            healths([(Down, 250), (Current, 8), (Down, 250), (Current, 8), (Down, 250), (Current, 15)]),
            [down(250), Health::Stable, down(250), Health::Settling, down(750), Health::Settling]
        );
    }

    #[test]
    fn outages_are_forgotten_once_the_node_has_stayed_up() {
        let periods = [(Down, 250), (Current, 8), (Down, 250), (Current, 600), (Down, 9), (Current, 5)];
        assert_eq!(healths(periods)[3..], [Health::Stable, down(9), Health::Stable]);
    }
}
