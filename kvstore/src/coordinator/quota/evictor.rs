//! Chooses keys to evict, and proposes their removal.
//!
//! The leader of the first group does this for all groups. Every node has a replica of each, so it can
//! compare keys across groups, and no two nodes evict for the same excess. Eviction starts slightly below the
//! limit, so that writes normally do not wait for it.
//!
//! In a sharded cluster, each leader evicts its group's proportional share of the largest excess among its voters.
//!
//! The margin is 1.6% of the limit, but at most 32 MiB. A key that is written after it was sampled is kept.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use kvstore_engine::{
    Machine, Reply,
    codec::Header,
    eviction::{Candidate, EvictionPolicy, GroupMemory, Sweep},
    op,
};
use paxos::internal::{SmallMap, tasks::join_all};
use tokio::time::{Instant, sleep, timeout};

use super::memory::{Memory, is_evictor};
use crate::cluster::{Cluster, LOCAL, MemoryUsage, Proposal, Replica};

/// How soon the evictor notices a change of the settings or of the leader, and retries after a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Eviction aims to keep a headroom of `limit / HEADROOM_DIVISOR` free, and starts when half of that headroom
/// is used.
const HEADROOM_DIVISOR: u64 = 32;
const MAX_HEADROOM_BYTES: u64 = 64 << 20;

/// A round samples for at least this many victims, because a small sample may hold only hot keys.
const MIN_VICTIMS: u64 = 16;
/// These bound the time for which one round blocks a group.
const MAX_VICTIMS: u64 = 4_096;
const MAX_SAMPLE_KEYS: u64 = 32_768;

/// The number of coldness values that `Distribution` keeps for one sweep over all keys.
const DISTRIBUTION_SIZE: usize = 512;

/// How old the memory in a node's announcement may be.
const MAX_ANNOUNCEMENT_AGE: Duration = Duration::from_secs(1);

/// Never returns.
pub(super) async fn run(memory: &Memory, cluster: &Cluster) {
    let mut evictor = Evictor {
        sweeps: vec![Sweep::default(); cluster.replicas.groups()],
        distribution: Distribution::default(),
        sizes: SmallMap::new(),
    };
    loop {
        let can_evict = memory.can_evict() && cluster.version.active() >= op::EVICT.since;
        if can_evict && cluster.sharding.is_on() && evictor.evict_shares(memory, cluster).await {
            tokio::task::yield_now().await;
            continue;
        }
        if !(can_evict && is_evictor(cluster)) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let changed = memory.tracker.changed();
        match memory.limit().and_then(|limit| bytes_to_free(memory.tracker.used_memory(), limit)) {
            Some(bytes) if evictor.round(memory, &cluster.replicas.local(), 1.0, bytes).await => {
                tokio::task::yield_now().await;
            }
            Some(_) => sleep(POLL_INTERVAL).await,
            None => _ = timeout(POLL_INTERVAL, changed).await,
        }
    }
}

fn bytes_to_free(used: u64, limit: u64) -> Option<u64> {
    let headroom = (limit / HEADROOM_DIVISOR).min(MAX_HEADROOM_BYTES);
    (used > limit - headroom / 2).then(|| used - (limit - headroom))
}

/// The size to which a group must shrink, given the largest size that it has had since the voters measured their
/// memory. An excess is announced several times before its eviction shows, and leads to the same size each time.
fn target_size(peak: u64, voters: impl Iterator<Item = MemoryUsage>) -> Option<u64> {
    let target = |MemoryUsage { used, limit, .. }| {
        let share = u128::from(peak) * u128::from(bytes_to_free(used, limit)?);
        Some(peak - share.div_ceil(used.into()) as u64)
    };
    voters.filter_map(target).min()
}

struct Evictor {
    /// One for each group.
    sweeps: Vec<Sweep>,
    distribution: Distribution,
    /// In a sharded cluster, the recent sizes of each group that this node leads. They decrease from the oldest on.
    sizes: SmallMap<usize, VecDeque<(Instant, u64)>>,
}

impl Evictor {
    /// Runs a round in each led group that is above its share. Returns whether any of them has evicted keys.
    async fn evict_shares(&mut self, memory: &Memory, cluster: &Cluster) -> bool {
        let mut has_evicted = false;
        for replica in cluster.replicas.local() {
            let Some(size) = replica.memory.get().filter(|_| replica.is_leader()).map(GroupMemory::used)
            else {
                self.sizes.remove(&replica.index);
                continue;
            };
            let sizes = self.sizes.entry(replica.index).or_default();
            sizes.retain(|(at, earlier)| *earlier > size && at.elapsed() < MAX_ANNOUNCEMENT_AGE);
            sizes.push_back((Instant::now(), size));
            let peak = sizes.front().map_or(size, |(_, peak)| *peak);
            let voters =
                replica.voters().into_iter().filter_map(|voter| cluster.peers.announcement(voter)?.usage);
            if let Some(target) = target_size(peak, voters).filter(|target| *target < size) {
                let share = size as f64 / memory.tracker.used_memory().max(size) as f64;
                let before = memory.tracker.evicted_keys();
                self.round(memory, std::slice::from_ref(&replica), share, size - target).await;
                has_evicted |= memory.tracker.evicted_keys() > before;
            }
        }
        has_evicted
    }

    /// Evicts keys of up to about `bytes` in total from `replicas`, which hold `share` of this node's keys. Returns
    /// false if a group has failed.
    async fn round(&mut self, memory: &Memory, replicas: &[Arc<Replica>], share: f64, bytes: u64) -> bool {
        let tracker = &memory.tracker;
        let policy = memory.policy();
        let samples_per_victim = memory.tuning.eviction_samples.get().max(1);
        let average_bytes = tracker.used_memory() / tracker.keys().max(1);
        let victims = bytes.div_ceil(average_bytes.max(1)).clamp(MIN_VICTIMS, MAX_VICTIMS);
        let sample_keys = (victims * samples_per_victim).min(MAX_SAMPLE_KEYS);
        let fraction =
            (sample_keys as f64 / (share * tracker.evictable_keys(policy) as f64).max(1.0)).min(1.0);

        let sample = |replica: &Arc<Replica>| {
            let mut sweep = self.sweeps[replica.index];
            replica.inspect(LOCAL, move |machine: &Machine| {
                let candidates = machine.store().sample(policy, fraction, &mut sweep);
                (candidates, sweep, machine.store().revision())
            })
        };
        let samples = join_all(replicas.iter().map(sample).collect::<Vec<_>>()).await;
        let is_complete = samples.iter().all(Result::is_ok);
        let mut candidates = Vec::new();
        let mut revisions = vec![0; samples.len()];
        for (group, sample) in samples.into_iter().enumerate() {
            let Ok((sample, sweep, revision)) = sample else { continue };
            self.sweeps[replicas[group].index] = sweep;
            revisions[group] = revision;
            candidates.extend(sample.into_iter().map(|candidate| (group, candidate)));
        }

        self.distribution.record(policy, &candidates, fraction);
        let min_coldness = self.distribution.min_coldness(samples_per_victim);
        let mut victims = vec![Vec::new(); revisions.len()];
        for (group, candidate) in choose(candidates, samples_per_victim, min_coldness, bytes) {
            victims[group].extend(candidate.victim.encode());
        }
        let groups = replicas.iter().zip(revisions).zip(&victims).filter(|(_, victims)| !victims.is_empty());
        let evictions =
            groups.map(|((replica, revision), victims)| evict(replica, revision, policy, victims));
        !join_all(evictions).await.contains(&false) && is_complete
    }
}

/// The coldest candidates, each with its group: at most one in `samples_per_victim`, and no more than are
/// needed to free `bytes`. They are sorted by position, which makes their removal faster.
fn choose(
    mut candidates: Vec<(usize, Candidate)>,
    samples_per_victim: u64,
    min_coldness: u64,
    mut bytes: u64,
) -> Vec<(usize, Candidate)> {
    let count = candidates.len().div_ceil(samples_per_victim as usize).min(MAX_VICTIMS as usize);
    let warmth = |(_, candidate): &(usize, Candidate)| !candidate.coldness;
    if count < candidates.len() {
        candidates.select_nth_unstable_by_key(count, warmth);
        candidates.truncate(count);
    }
    candidates.sort_unstable_by_key(warmth);
    candidates.retain(|(_, candidate)| {
        let is_needed = bytes > 0 && candidate.coldness >= min_coldness;
        bytes = bytes.saturating_sub(candidate.bytes);
        is_needed
    });
    candidates.sort_unstable_by_key(|(_, candidate)| candidate.victim);
    candidates
}

/// Returns whether the group has executed the proposal.
async fn evict(replica: &Replica, revision: u64, policy: EvictionPolicy, victims: &[u8]) -> bool {
    let revision = revision.to_string();
    let needs_ttl = if policy.is_volatile() { b"1" } else { b"0" };
    let operands = [revision.as_bytes(), needs_ttl, victims];
    let result = replica.write(Proposal::encode(Header::default(), op::EVICT.code, operands)).await;
    let is_executed = matches!(result.as_deref().map(Reply::of), Ok(Reply::Integer(_)));
    if !is_executed {
        tracing::debug!(group = %replica.id(), ?result, "could not evict keys yet");
    }
    is_executed
}

/// How cold the keys of the last full sweep were.
///
/// A sample is a run of neighbouring keys. Keys with the same hash tag are neighbours, so a whole sample can
/// be hot while cold keys exist elsewhere. Comparing candidates with this distribution keeps such hot keys
/// from being evicted.
#[derive(Default)]
struct Distribution {
    policy: EvictionPolicy,
    values: VecDeque<u64>,
}

impl Distribution {
    /// Records a sample that covers `fraction` of all keys.
    fn record(&mut self, policy: EvictionPolicy, sample: &[(usize, Candidate)], fraction: f64) {
        if self.policy != policy {
            *self = Self { policy, values: VecDeque::new() };
        }
        // The volatile policies do not sample neighbours.
        if policy.is_volatile() || policy.is_random() {
            return;
        }
        let count = (DISTRIBUTION_SIZE as f64 * fraction + fastrand::f64()) as usize;
        self.values.extend((0..count).filter_map(|_| fastrand::choice(sample)).map(|(_, it)| it.coldness));
        self.values.drain(..self.values.len().saturating_sub(DISTRIBUTION_SIZE));
    }

    /// The coldness that a victim must have. A sweep evicts one key in `samples_per_victim`, and twice that
    /// share of the keys reaches this threshold.
    fn min_coldness(&self, samples_per_victim: u64) -> u64 {
        let mut values = Vec::from(self.values.clone());
        values.sort_unstable_by_key(|coldness| !coldness);
        let is_representative = values.len() >= DISTRIBUTION_SIZE / 8;
        let cutoff = values.get(2 * values.len() / samples_per_victim as usize);
        cutoff.copied().filter(|_| is_representative).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use kvstore_engine::eviction::Victim;

    use super::*;

    fn sample(coldness: Range<u64>) -> Vec<(usize, Candidate)> {
        coldness.map(|coldness| (0, Candidate { victim: Victim::default(), bytes: 10, coldness })).collect()
    }

    fn chosen(coldness: Range<u64>, min_coldness: u64, bytes: u64) -> Vec<u64> {
        let mut chosen: Vec<_> =
            choose(sample(coldness), 5, min_coldness, bytes).iter().map(|(_, it)| it.coldness).collect();
        chosen.sort_unstable();
        chosen
    }

    #[test]
    fn only_the_coldest_of_a_sample_are_chosen_and_only_as_many_as_needed() {
        assert_eq!(chosen(0..20, 0, u64::MAX), [16, 17, 18, 19]);
        assert_eq!(chosen(0..20, 0, 11), [18, 19]);
        assert_eq!(chosen(0..1, 0, 1), [0]);
        assert!(chosen(0..0, 0, 1).is_empty());
    }

    #[test]
    fn a_run_of_hot_keys_is_spared_until_no_colder_keys_are_left() {
        let mut distribution = Distribution::default();
        let hot = 0..20;
        distribution.record(EvictionPolicy::AllKeysLru, &sample(1_000..2_000), 0.75);
        distribution.record(EvictionPolicy::AllKeysLru, &sample(hot.clone()), 0.25);
        assert!(chosen(hot.clone(), distribution.min_coldness(5), u64::MAX).is_empty());
        distribution.record(EvictionPolicy::AllKeysLru, &sample(hot.clone()), 1.0);
        assert_eq!(chosen(hot, distribution.min_coldness(5), u64::MAX).len(), 4);
    }

    #[test]
    fn a_group_evicts_its_share_of_the_largest_excess_among_its_voters() {
        let target = |used: [u64; 3]| {
            target_size(
                1_000,
                used.into_iter().map(|used| MemoryUsage { used, configured: 6_400, limit: 6_400 }),
            )
        };
        assert_eq!([[100, 6_000, 6_300], [100, 7_750, 12_400]].map(target), [None, Some(500)]);
    }

    #[test]
    fn eviction_starts_and_ends_below_the_limit() {
        assert_eq!(
            [6_300, 6_301, 7_000].map(|used| bytes_to_free(used, 6_400)),
            [None, Some(101), Some(800)]
        );
        assert_eq!(bytes_to_free(100, 1), Some(99));
    }
}
