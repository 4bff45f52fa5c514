//! Chooses the time of a command. The group's time never decreases, so one clock that is far ahead would stop it
//! for as long.

use std::{time::Duration, vec::Vec};

use crate::types::{Membership, NodeId};

/// The estimates of the peers' clocks are less precise than a clock that is synchronized.
const MAX_DEVIATION: Duration = Duration::from_secs(1);

/// The time since the Unix epoch. `None` until the clocks of two voters are known, or that of the only one.
pub(super) fn agreed(
    (own, own_clock): (NodeId, Duration),
    members: &Membership,
    peers: &[(NodeId, Duration)],
) -> Option<Duration> {
    let clock = |voter| {
        if voter == own { Some(own_clock) } else { Some(peers.iter().find(|(peer, _)| *peer == voter)?.1) }
    };
    choose(own_clock, members.voters().filter_map(clock).collect(), members.quorum().min(2))
}

fn choose(own: Duration, mut clocks: Vec<Duration>, least: usize) -> Option<Duration> {
    clocks.sort_unstable();
    let lower_median = *clocks.get(clocks.len().checked_sub(1)? / 2).filter(|_| clocks.len() >= least)?;
    Some(if own.abs_diff(lower_median) <= MAX_DEVIATION { own } else { lower_median })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_never_moves_the_time_ahead() {
        for (own, voters, time) in [
            (100, &[100, 99, 99][..], Some(100)),
            (900, &[900, 100, 101], Some(101)),
            (900, &[900, 100], Some(100)),
            (100, &[100, 900], Some(100)),
            (1, &[1, 100, 101], Some(100)),
            (900, &[900], None),
        ] {
            let clocks = voters.iter().copied().map(Duration::from_secs).collect();
            assert_eq!(
                choose(Duration::from_secs(own), clocks, 2),
                time.map(Duration::from_secs),
                "{voters:?}"
            );
        }
    }
}
