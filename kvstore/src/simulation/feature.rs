//! The features that a seed chooses from, and which of them can be combined.

use fastrand::Rng;

use self::Feature::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    /// The nodes run a [service](super::service) instead of `kvstore`.
    Service,
    /// The run is that of [`sharding`](super::sharding).
    Sharding,
    /// The last initial member is one.
    Witness,
    /// The nodes discover each other, and maintain the membership themselves.
    Automatic,
    Leases,
    ValuesOnDisk,
    ChangeStream,
    /// A command fails on every replica.
    Skips,
    /// The cluster archives to a store that has outages.
    Archive,
    /// The cluster begins with the data of an earlier one.
    Restore,
    /// The nodes start at cluster version 1, and are upgraded one by one.
    Upgrade,
}

pub(super) const ALL: [Feature; 11] = [
    Service,
    Sharding,
    Witness,
    Automatic,
    Leases,
    ValuesOnDisk,
    ChangeStream,
    Skips,
    Archive,
    Restore,
    Upgrade,
];

const EXCLUSIONS: &[[Feature; 2]] = &[
    // The product does not support it.
    [Sharding, Witness],
    // A restored cluster begins at the newest cluster version.
    [Restore, Upgrade],
    // Only `kvstore` has these.
    [Service, ValuesOnDisk],
    [Service, ChangeStream],
    [Service, Upgrade],
    // A service reaches the shards of other nodes over real TCP.
    [Service, Sharding],
];

impl Feature {
    fn goes_with(self, other: Self) -> bool {
        !EXCLUSIONS.contains(&[self, other]) && !EXCLUSIONS.contains(&[other, self])
    }

    /// A random combination. Some seeds choose few features, and others nearly all.
    pub(super) fn choose(random: &mut Rng) -> Vec<Self> {
        let mut candidates = ALL;
        let mut chosen = Vec::new();
        let share = random.f64();
        random.shuffle(&mut candidates);
        for feature in candidates {
            // A sharded run is long, and a service has little to combine.
            let share = if matches!(feature, Sharding | Service) { share / 3.0 } else { share };
            if random.f64() < share && chosen.iter().all(|other| feature.goes_with(*other)) {
                chosen.push(feature);
            }
        }
        chosen.sort_unstable();
        chosen
    }

    pub(super) fn supported_pairs() -> impl Iterator<Item = [Self; 2]> {
        let pairs = ALL.into_iter().flat_map(|one| ALL.map(|other| [one, other]));
        pairs.filter(|[one, other]| one < other && one.goes_with(*other))
    }

    /// The situation that shows that a run has used the feature. `None` if every run with the feature does.
    pub(super) const fn evidence(self) -> Option<&'static str> {
        match self {
            ValuesOnDisk => Some("a value is read from disk"),
            ChangeStream => Some("a consumer receives a change"),
            Skips => Some("a command is skipped"),
            Archive => Some("a point of the archive is restored"),
            Upgrade => Some("a cluster is upgraded"),
            Service | Sharding | Witness | Automatic | Leases | Restore => None,
        }
    }
}
