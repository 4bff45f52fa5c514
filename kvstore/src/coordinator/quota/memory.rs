//! The memory limit. Above it, a command that adds data waits for eviction, or is rejected if nothing can be
//! evicted.
//!
//! Every replica builds the replies to writes, but keeps at most 32 MiB of them per batch for the clients of other
//! nodes. In a container, a node's own clients get at most an eighth of the container's memory per batch. Further
//! large replies, as in a long pipeline of `GETEX` or `LPOP`, are replaced with an `-UNKNOWN` error that says that
//! the command was executed.
//!
//! # In a container
//!
//! If the typical size of values changes, the allocator keeps the pages of the old size until their last key is
//! gone, and the process could need twice the limit. When a voter uses more than seven eighths of its cgroup's
//! memory, the cluster therefore logs a warning and lowers the limit until that node recovers, but never below a
//! quarter of the configured value. A node measures itself while its own clients write; the others learn of it
//! within a few hundred milliseconds. A node that is catching up, or that has a value cache, never lowers the
//! limit.
//!
//! With a derived limit, that threshold is also at least 64 MiB below 90% of the cgroup, so that a burst of large
//! writes stays under 90% in a container of 256 MiB or more. Each replication queue is limited to a 64th of the
//! cgroup or 4 MiB, and up to 2 GiB the node disables transparent huge pages.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kvstore_engine::{
    eviction::{EvictionPolicy, UsageTracker},
    op,
};
use paxos::metrics::{Counter, Exposition, Kind};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{Announcement, Cluster, MemoryUsage, Replica, VersionError},
    coordinator::error::RequestError,
    settings::{Tuning, max_memory_within, size::Size},
};

/// How soon a waiting command notices a change of the settings.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// For this long after a command has waited, the node counts as throttled.
const THROTTLED_SECONDS: u64 = 10;

/// How soon a resized container is noticed.
const CGROUP_INTERVAL: Duration = Duration::from_millis(500);

/// During a burst, the process is measured whenever its clients have written this share of the cgroup's
/// limit.
const MEASUREMENTS_PER_CGROUP: u64 = 64;

/// By how much large writes in flight, and the values that a snapshot retains, can grow the process before eviction
/// takes effect.
const BURST_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) tracker: UsageTracker,
    pub(super) tuning: Arc<Tuning>,
    started: Instant,
    /// Held while the tracker's clock is set, so that it never goes back.
    configuring: Mutex<()>,
    /// The lowest `--max-memory` of any voter; `u64::MAX` if none has one.
    lowest_peer_limit: AtomicU64,
    /// Whether that covers all voters that are up.
    knows_peer_limits: AtomicBool,
    /// The lowest [`pressure_limit`](Self::pressure_limit) of any voter; `u64::MAX` if none has one.
    lowest_pressure_limit: AtomicU64,
    /// 0 if there is none.
    cgroup_limit: AtomicU64,
    /// The bytes that clients have written since [`count_write`](Self::count_write) measured the process.
    unmeasured_bytes: AtomicU64,
    /// The node runs with `--max-memory auto`.
    is_limit_derived: AtomicBool,
    /// `CONFIG SET` has replaced the `--max-memory` of all nodes.
    is_limit_overridden: AtomicBool,
    /// Some node runs a release that cannot evict.
    is_eviction_blocked: AtomicBool,
    /// If a command has timed out waiting for eviction, the tracker's evicted bytes when it began to wait.
    /// Otherwise `u64::MAX`.
    stalled_at: AtomicU64,
    /// In seconds since `started`.
    throttled_until: AtomicU64,
    waits: Counter,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(Arc::default(), None)
    }
}

impl Memory {
    pub(crate) fn new(tuning: Arc<Tuning>, cgroup_limit: Option<u64>) -> Self {
        Self {
            tracker: UsageTracker::default(),
            tuning,
            started: Instant::now(),
            configuring: Mutex::default(),
            lowest_peer_limit: u64::MAX.into(),
            knows_peer_limits: AtomicBool::default(),
            lowest_pressure_limit: u64::MAX.into(),
            cgroup_limit: cgroup_limit.unwrap_or_default().into(),
            unmeasured_bytes: AtomicU64::default(),
            is_limit_derived: AtomicBool::default(),
            is_limit_overridden: AtomicBool::default(),
            is_eviction_blocked: AtomicBool::default(),
            stalled_at: u64::MAX.into(),
            throttled_until: AtomicU64::default(),
            waits: Counter::default(),
        }
    }

    /// Applies changed settings at once.
    pub(crate) fn reconfigure(&self, is_limit_overridden: bool) {
        self.is_limit_overridden.store(is_limit_overridden, Relaxed);
        self.configure_tracker();
    }

    /// Passes the settings and the current time to the tracker.
    pub(super) fn configure_tracker(&self) {
        let _configuring = self.configuring.lock().unwrap_or_else(PoisonError::into_inner);
        self.tracker.configure(self.tuning.eviction(), self.started.elapsed());
    }

    /// Updates what depends on the other nodes.
    pub(super) fn refresh(&self, cluster: &Cluster) {
        // In a sharded cluster, each node has a limit of its own.
        let first = cluster.replicas.first().filter(|_| !cluster.sharding.is_on());
        let voters = first.map_or_default(Replica::voters);
        let lowest = |limit: fn(Announcement) -> Option<u64>| {
            voters
                .iter()
                .filter_map(|voter| limit(cluster.peers.announcement(*voter)?))
                .min()
                .unwrap_or(u64::MAX)
        };
        let are_known = cluster.peers.are_known();
        self.lowest_peer_limit.store(lowest(|voter| voter.memory_limit), Relaxed);
        self.knows_peer_limits.store(are_known, Relaxed);
        self.set_pressure_limit(cluster, lowest(|voter| voter.pressure_limit));
        let is_blocked = matches!(cluster.version.check(op::EVICT.since), Err(VersionError::Blocked(_)));
        self.is_eviction_blocked.store(is_blocked, Relaxed);
        if self.excess() == 0 {
            self.stalled_at.store(u64::MAX, Relaxed);
        }
    }

    /// Counts a write that is about to be proposed. A burst can fill the cgroup between two refreshes.
    pub(crate) fn count_write(&self, cluster: &Cluster, bytes: u64) {
        if let Some(cgroup) = self.cgroup_limit()
            && self.unmeasured_bytes.fetch_add(bytes, Relaxed) + bytes > cgroup / MEASUREMENTS_PER_CGROUP
        {
            self.unmeasured_bytes.store(0, Relaxed);
            self.set_pressure_limit(cluster, self.lowest_pressure_limit.load(Relaxed));
        }
    }

    /// Applies the lower of `announced` and, on a voter, this node's own pressure limit.
    fn set_pressure_limit(&self, cluster: &Cluster, announced: u64) {
        let is_voter = || {
            cluster.sharding.is_on()
                || cluster.replicas.first().is_some_and(|it| it.voters().contains(&cluster.settings.node))
        };
        let limit =
            self.pressure_limit(cluster).filter(|_| is_voter()).map_or(announced, |own| own.min(announced));
        if self.lowest_pressure_limit.swap(limit, Relaxed) == u64::MAX && limit < u64::MAX {
            tracing::warn!(
                "a node is close to its cgroup's memory limit: lowering maxmemory until it recovers"
            );
        }
    }

    /// Notices when the container is resized. Never returns.
    pub(super) async fn follow_cgroup(&self, cluster: &Cluster) {
        loop {
            sleep(CGROUP_INTERVAL).await;
            // A failed read, as when the process is out of file descriptors, does not lift the limit.
            let Ok(limit) = cluster.platform.memory_limit() else { continue };
            let bytes = limit.unwrap_or_default();
            if self.cgroup_limit.swap(bytes, Relaxed) != bytes {
                let limit = limit.map_or("none".to_owned(), |limit| Size(limit).to_string());
                tracing::info!(%limit, "the cgroup's memory limit has changed");
            }
        }
    }

    fn cgroup_limit(&self) -> Option<u64> {
        Some(self.cgroup_limit.load(Relaxed)).filter(|limit| *limit > 0)
    }

    /// Makes `--max-memory` follow the size of the cgroup.
    pub(crate) fn derive_limit(&self) {
        self.is_limit_derived.store(true, Relaxed);
    }

    /// The current value of `--max-memory auto`, where 0 means no limit. `None` if the flag has another
    /// value.
    pub(crate) fn derived_limit(&self) -> Option<u64> {
        self.is_limit_derived.load(Relaxed).then(|| self.cgroup_limit().map_or(0, max_memory_within))
    }

    /// The limit in effect.
    pub(crate) fn limit(&self) -> Option<u64> {
        self.configured_limit().map(|limit| limit.min(self.lowest_pressure_limit.load(Relaxed)))
    }

    /// `None` if there is no limit.
    pub(crate) fn usage(&self) -> Option<MemoryUsage> {
        Some(MemoryUsage {
            configured: self.configured_limit()?,
            limit: self.limit()?,
            used: self.tracker.used_memory(),
        })
    }

    /// A lower limit, if this node is about to be killed although `used_memory` is within the configured one.
    /// That happens when the sizes of values shift: the pages of the old size stay until their last key is
    /// gone.
    pub(crate) fn pressure_limit(&self, cluster: &Cluster) -> Option<u64> {
        self.pressure_limit_with(cluster, || cluster.platform.resident_bytes())
    }

    fn pressure_limit_with(&self, cluster: &Cluster, resident: impl Fn() -> Option<u64>) -> Option<u64> {
        let cgroup = self.cgroup_limit()?;
        let configured = self.configured_limit()?;
        // A replica that is loading a snapshot has not reported the memory that it fills. With values on
        // disk, eviction frees no memory, because the cache refills.
        if cluster
            .replicas
            .local()
            .iter()
            .any(|replica| !replica.is_up_to_date() || replica.has_value_cache())
        {
            return None;
        }
        let burst = if self.is_limit_derived.load(Relaxed) { BURST_BYTES } else { 0 };
        let target = (cgroup / 10 * 9).saturating_sub(burst).clamp(cgroup / 8 * 5, cgroup / 8 * 7);
        limit_under_pressure(configured, self.tracker.used_memory(), resident()?, target)
    }

    /// Unless the cluster is sharded, every voter stores all keys, so the lowest limit applies to all of them.
    pub(super) fn configured_limit(&self) -> Option<u64> {
        let own = Some(self.tuning.max_memory.get()).filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        let peers = if self.is_limit_overridden.load(Relaxed) {
            u64::MAX
        } else {
            self.lowest_peer_limit.load(Relaxed)
        };
        Some(own.min(peers)).filter(|limit| *limit < u64::MAX)
    }

    /// False while this node, having just started, may lack a limit only because it has not heard the others.
    pub(super) fn is_informed(&self) -> bool {
        self.knows_peer_limits.load(Relaxed) || self.is_limit_overridden.load(Relaxed)
    }

    pub(crate) fn policy(&self) -> EvictionPolicy {
        self.tuning.eviction().policy
    }

    /// The bytes that are used above the limit. As in Redis, a limit that no key fits is exceeded even without
    /// keys: tests of applications provoke `-OOM` with `maxmemory 1`.
    fn excess(&self) -> u64 {
        const LESS_THAN_A_KEY: u64 = 16;
        self.limit().map_or(0, |limit| self.tracker.used_memory().max(LESS_THAN_A_KEY).saturating_sub(limit))
    }

    /// Whether there are keys that may be evicted.
    pub(super) fn can_evict(&self) -> bool {
        self.tuning.is_loaded()
            && !self.is_eviction_blocked.load(Relaxed)
            && self.tracker.evictable_keys(self.policy()) > 0
    }

    /// The memory that eviction cannot free, assuming that the evictable keys are of average size.
    pub(crate) fn unevictable_bytes(&self) -> u64 {
        let used = self.tracker.used_memory();
        let keys = self.tracker.keys().max(1);
        let evictable =
            if self.can_evict() { self.tracker.evictable_keys(self.policy()).min(keys) } else { 0 };
        (u128::from(used) * u128::from(keys - evictable) / u128::from(keys)) as u64
    }

    /// Whether waiting can help. Stored settings that are not loaded yet may allow eviction.
    fn expects_relief(&self) -> bool {
        (self.can_evict() || !self.tuning.is_loaded())
            && self.stalled_at.load(Relaxed) != self.tracker.evicted_bytes()
    }

    /// Whether commands that add data are rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.excess() > 0 && !self.expects_relief()
    }

    /// Whether commands that add data must call [`wait`](Self::wait).
    pub(crate) fn must_wait(&self) -> bool {
        self.excess() > 0 && self.expects_relief()
    }

    /// Waits for eviction, at most for `limit`. If nothing is evicted in that time, memory counts as full
    /// until something is.
    pub(crate) async fn wait(&self, limit: Duration) {
        self.waits.increment();
        self.throttled_until.store(self.started.elapsed().as_secs() + THROTTLED_SECONDS, Relaxed);
        let deadline = Instant::now() + limit;
        let evicted = self.tracker.evicted_bytes();
        let excess = self.excess();
        while Instant::now() < deadline {
            let changed = self.tracker.changed();
            // Other nodes' clients may take the space before this node sees it free. Waiting only for the
            // original excess keeps them from starving this command.
            if !self.must_wait() || self.tracker.evicted_bytes() - evicted >= excess {
                return;
            }
            let _ = timeout(POLL_INTERVAL, changed).await;
        }
        self.stalled_at.store(evicted, Relaxed);
    }

    /// Whether this node must learn of other nodes' commits without delay. A throttled node waits for
    /// evictions, and the evictor must see the writes that make them necessary.
    pub(crate) fn needs_prompt_commits(&self, cluster: &Cluster) -> bool {
        self.started.elapsed().as_secs() < self.throttled_until.load(Relaxed)
            || self.policy().evicts() && is_evictor(cluster)
    }

    /// The reply to commands that add data, if memory is full.
    pub(super) fn error(&self) -> Option<RequestError> {
        let limit = self.limit().filter(|_| self.is_full())?;
        let policy = self.policy();
        let origin = match limit {
            _ if limit == self.tuning.max_memory.get() => "",
            _ if Some(limit) == self.configured_limit() => " of another node",
            _ => " that fits the nodes' containers",
        };
        let advice = if !policy.evicts() {
            "delete keys, raise maxmemory, or select a maxmemory-policy that evicts".to_owned()
        } else if self.is_eviction_blocked.load(Relaxed) {
            "eviction is not available until all nodes support it".to_owned()
        } else if self.tracker.evictable_keys(policy) == 0 {
            format!("{policy} evicts only keys that have a TTL, and none is left")
        } else {
            "eviction is not making progress; see 'kvstore status'".to_owned()
        };
        let used = Size(self.tracker.used_memory());
        let limit = Size(limit);
        Some(RequestError::OutOfMemory(format!(
            "keys and values use {used}, the limit{origin} is {limit}; {advice}"
        )))
    }

    pub(super) fn expose(&self, to: &mut Exposition) {
        let limit = self.limit().unwrap_or_default();
        let used = self.tracker.used_memory();
        let evictable = if self.can_evict() { self.tracker.evictable_keys(self.policy()) } else { 0 };
        for (name, kind, help, value) in [
            (
                "kvstore_memory_budget_bytes",
                Kind::Gauge,
                "Memory limit for keys and values; 0 if none",
                limit,
            ),
            ("kvstore_memory_charged_bytes", Kind::Gauge, "Memory that counts toward that limit", used),
            ("kvstore_evictable_keys", Kind::Gauge, "Keys that the eviction policy may remove", evictable),
            (
                "kvstore_evicted_keys_total",
                Kind::Counter,
                "Keys evicted from this node",
                self.tracker.evicted_keys(),
            ),
            (
                "kvstore_eviction_waits_total",
                Kind::Counter,
                "Commands that waited for eviction",
                self.waits.get(),
            ),
        ] {
            to.family(name, kind, help);
            to.value(&[], value);
        }
    }
}

/// Whether this node chooses the keys to evict for all groups.
pub(super) fn is_evictor(cluster: &Cluster) -> bool {
    !cluster.sharding.is_on() && cluster.replicas.first().is_some_and(Replica::is_leader)
}

/// Aims to keep the process at `target` bytes. Something other than keys may be using the memory, so the
/// result is at least a quarter of the configured limit.
fn limit_under_pressure(configured: u64, used: u64, resident: u64, target: u64) -> Option<u64> {
    let limit = (used + target).saturating_sub(resident).max(configured / 4);
    (resident > target / 7 * 6 && limit < configured).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_falls_by_as_much_as_the_process_is_too_large_for_its_cgroup() {
        for (used, resident, expected) in [
            (10, 500, None),
            (400, 690, None),
            (300, 690, Some(310)),
            (400, 750, Some(350)),
            (120, 790, Some(100)),
        ] {
            assert_eq!(limit_under_pressure(400, used, resident, 700), expected, "{used} {resident}");
        }
    }

    #[cfg(all(feature = "memory", feature = "fjall"))]
    #[tokio::test]
    async fn a_node_that_is_catching_up_or_keeps_values_on_disk_never_lowers_the_limit() {
        use kvstore_engine::{Machine, session_limits};
        use paxos::{GroupId, Member, Membership, Node, sessions::Sessions, storage::Owner};
        use paxos_transports::tcp::{Tcp, TcpConfig};

        use crate::{platform::System, server::tests::settings, settings::ClusterMode, values::ValueStore};

        let settings = settings();
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner { cluster: settings.cluster_id, node: settings.node };
        let storage = paxos_backends::open(paxos_backends::Backend::Memory, directory.path(), owner).unwrap();
        let node =
            Node::builder(storage, Tcp::bind(TcpConfig::new("127.0.0.1:0")).unwrap()).spawn().await.unwrap();
        let members = Membership::new([Member::voter(settings.node, "127.0.0.1:1")]);
        let machine = Sessions::with_limits(Machine::default(), session_limits());
        let group = node.add_group(GroupId(0), members, machine).await.unwrap();
        let cluster = Cluster::new(settings, ClusterMode::No, vec![Some(group)], Arc::new(System::default()));
        let memory = Memory { cgroup_limit: 800.into(), ..Memory::default() };
        memory.tuning.max_memory.set(400);
        let limit = || memory.pressure_limit_with(&cluster, || Some(790));

        assert_eq!(limit(), None);
        cluster.replicas.first().unwrap().connect().await;
        assert_eq!(limit(), Some(100));
        let store = ValueStore::open(kvstore_blobs::Engine::Fjall, directory.path(), 0).unwrap();
        cluster.set_value_store(Arc::new(store));
        assert_eq!(limit(), None);
    }
}
