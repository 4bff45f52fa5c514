//! Starting a node, and starting its groups.

mod bootstrap;
mod duplicates;
mod fence;
mod witness;

use std::{
    boxed::Box,
    collections::BTreeSet,
    format,
    string::String,
    sync::{Arc, Mutex, OnceLock, atomic::AtomicBool},
    vec,
    vec::Vec,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::Instant,
};

use super::{
    admission::{Admission, Admissions, Weight},
    builder::NodeBuilder,
    changing::{Changing, UnfinishedGroups},
    clock::Clock,
    discovery,
    driver::{Driver, Subscribers},
    durable::Durable,
    environment::Environment,
    error::NodeError,
    event::Event,
    exchange::Exchange,
    files::Files,
    findings::Findings,
    gossip,
    group::Group,
    halt::Halt,
    inbox::InboxCapacity,
    liveness::{self, Liveness},
    load::Range,
    maintenance,
    relaying::Relaying,
    request::Caller,
    results::ResultQuotas,
    router::Router,
    running::{Node, Served},
    scrub,
    shared::{Routes, Shared},
    skipping,
    storage::{self, Job},
    throttle::Throttle,
    timekeeper::Timekeeper,
    tombstones,
    worker::Workers,
};
use crate::{
    alarm::Alarms,
    core::Start,
    host::{
        AnyMachine, DigestRecord, EvidenceStore, GroupMetadata, Health, Host, Loaded, RepairRecord, Settings,
        Setup, poison::Guard,
    },
    metrics::NodeMetrics,
    recovery::{
        self,
        fence::Fence,
        state::{BOOTSTRAP_ADVICE, LogState, OpenError, Opened},
    },
    snapshot::{Found, SnapshotHeader, SnapshotStore},
    state_machine::{FileCheck, MachineError, Persistent, Provenance, StateMachine, packing::Packing},
    storage::{RecoveredGroup, Storage, StorageError},
    support::{
        opaque::Opaque,
        tasks::{spawn, spawn_blocking},
        unwind::{caught, lock},
    },
    transport::{self, Transport},
    types::{Accepted, Ballot, ChosenMembership, GroupId, Membership, Slot},
};

/// The bytes that a frame may need in addition to its commands: other fields, and the length prefixes of a
/// full batch.
const FRAME_HEADROOM: usize = 1 << 20;

/// See [`Settings::small_snapshot_bytes`].
const SMALL_SNAPSHOT_BYTES: u64 = 64 << 20;

/// The maximum number of pending administrative requests per group.
const MAX_RESPONDERS: usize = 1_024;

type BoxedBuilder = NodeBuilder<Box<dyn Storage>, Box<dyn Transport>>;

/// The slot of the newest intact snapshot, or zero.
fn newest_slot(found: &Found) -> Slot {
    found.newest.as_ref().map_or(Slot::ZERO, |header| header.upto)
}

/// Changes when the operating system restarts. Where that cannot be detected, it changes with the process.
fn boot_id() -> u32 {
    static ID: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
        let sysctl =
            |program| Some(std::process::Command::new(program).arg("kern.boottime").output().ok()?.stdout);
        let id = match std::env::consts::OS {
            "macos" => sysctl("/usr/sbin/sysctl"),
            "freebsd" => sysctl("/sbin/sysctl"),
            _ => std::fs::read("/proc/sys/kernel/random/boot_id").ok(),
        };
        id.filter(|id| !id.is_empty()).map_or_else(|| fastrand::u32(..), |id| crc32c::crc32c(&id))
    });
    *ID
}

/// Wakes the groups when the node halts, since they check for that only at the start of an iteration.
async fn wake_when_halted(mut reason: watch::Receiver<Option<String>>, routes: Arc<Routes>) {
    if reason.wait_for(Option::is_some).await.is_ok() {
        routes.notify_all(|| Event::Wake);
    }
}

impl Node {
    /// Boxed, because an `async fn` is compiled in each crate that awaits it.
    pub(super) fn start(builder: BoxedBuilder) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(Self::open(builder))
    }

    async fn open(builder: BoxedBuilder) -> Result<Self, NodeError> {
        let NodeBuilder {
            storage,
            transport,
            mut config,
            snapshots,
            throttled,
            discovery,
            is_strict,
            is_witness,
            wall_clock,
            distortion,
        } = builder;
        config.replica.snapshots = snapshots.is_some();
        config.check().map_err(NodeError::Configuration)?;
        if is_witness {
            witness::check_config(&config)?;
        }
        let frame = config.replica.max_frame_bytes().saturating_add(FRAME_HEADROOM);
        if frame > transport.max_frame_bytes() {
            return Err(NodeError::Configuration(format!(
                "the transport accepts frames of up to {} bytes, but the replica's max_command_bytes, \
                 max_batch_bytes, max_message_bytes and snapshot_chunk_bytes allow frames of up to {frame}; \
                 lower those or raise the transport's limit",
                transport.max_frame_bytes()
            )));
        }
        let metrics = Arc::new(NodeMetrics::default());
        let halt = Halt { reason: watch::Sender::new(None), metrics: metrics.clone() };
        let relaying = Arc::new(Relaying::new(transport));
        let transport: Arc<dyn Transport> = relaying.clone();
        let sender = Arc::downgrade(&transport);
        let routes = Arc::new(Routes::default());
        let files =
            Arc::new(Files::new(routes.clone(), snapshots.as_deref().and_then(SnapshotStore::directory)));
        let (storage, mut recovered) =
            storage::start(&config, storage, sender, metrics.clone(), halt.clone(), files.clone()).await?;
        let mut identity = recovered.identity;
        if is_witness {
            identity.storage = identity.storage.to_witness();
        }
        for finding in &recovered.findings {
            tracing::warn!(node = %identity.node, ?finding, "the store found an anomaly during recovery");
        }
        let clock = if config.replica.lease.is_some() { Clock::start_unslewed() } else { Clock::start() };
        let counted = Arc::clone(&routes);
        let count_fault = move || counted.all().iter().for_each(|group| group.metrics.alarms.increment());
        let alarms = Arc::new(Alarms::new(identity.node, None, count_fault));
        let relays = relaying.enable(identity, config.replica.election_timeout);
        let liveness = Arc::new(Liveness::new(
            &config,
            clock,
            Timekeeper::new(
                identity.node,
                (Clock::start_unslewed(), distortion),
                wall_clock,
                config.replica.heartbeat_interval,
                Arc::clone(&alarms),
            ),
            recovered.incarnation,
            routes.clone(),
            relays,
            Arc::clone(&alarms),
        ));
        let (exchange, skip_messages) = Exchange::new(identity, Arc::downgrade(&transport));
        let router = Arc::new(Router {
            exchange: exchange.clone(),
            transport: Arc::downgrade(&transport),
            identity,
            routes: routes.clone(),
            metrics: metrics.clone(),
            liveness: liveness.clone(),
            peer_message_handler: OnceLock::new(),
            closed: AtomicBool::new(false),
        });
        let inbox = transport::Inbox::new(identity, router.clone());
        if let Err(error) = transport.start(inbox).await {
            let _ = storage.close().await;
            return Err(error.into());
        }
        tracing::info!(
            node = %identity.node, cluster = %identity.cluster, storage = %identity.storage,
            incarnation = recovered.incarnation.0, "node started"
        );
        if snapshots.is_none() {
            tracing::warn!(
                node = %identity.node,
                "this node has no snapshot store, so its log grows without bound; see `NodeBuilder::snapshots`"
            );
        }
        let monitor = liveness::monitor(
            liveness.clone(),
            transport.clone(),
            identity,
            config.replica.heartbeat_interval,
        );
        let environment = Arc::new(Environment {
            snapshots,
            throttle: Throttle::new(config.max_snapshot_bytes_per_second, throttled),
            evidence: super::serial::Serial::default(),
            digests: Arc::new(Semaphore::new(1)),
            replica_config: Arc::new(config.replica.clone()),
            config,
            identity,
            is_strict,
            history: OnceLock::new(),
            clock,
            transport,
            storage,
            tombstones: Mutex::new(tombstones::take_from(&mut recovered)),
            address_book: Mutex::default(),
            liveness,
            routes,
            exchange,
            alarms,
            files,
            findings: Findings::default(),
            halt,
        });
        let mut background = vec![
            spawn(monitor),
            spawn(wake_when_halted(environment.halt.reason.subscribe(), environment.routes.clone())),
            spawn(duplicates::watch(environment.clone())),
            spawn(environment.files.clone().watch(environment.config.storage_thread)),
            spawn(gossip::run(environment.clone())),
            spawn(maintenance::avoid_leading(environment.clone())),
            spawn(skipping::serve(environment.clone(), skip_messages)),
        ];
        background.extend(discovery.map(|with| spawn(discovery::search(environment.clone(), with))));
        if environment.config.scrub_bytes_per_second > 0 {
            background.push(spawn(scrub::watch_files(environment.clone())));
            background.push(spawn(scrub::run(environment.clone(), metrics.clone())));
        }
        Ok(Self {
            workers: Workers::start(&environment),
            result_quotas: ResultQuotas::new(Some(environment.identity.node)),
            environment: Opaque::new(environment),
            background,
            router: router.into(),
            store_id: recovered.identity.storage,
            incarnation: recovered.incarnation,
            findings: recovered.findings,
            metrics,
            recovered: Opaque::new(Mutex::new(
                recovered.groups.into_iter().map(|(id, held)| (id, held.into())).collect(),
            )),
            groups: Opaque::new(Mutex::default()),
            changes: UnfinishedGroups::default(),
            removals: Mutex::default(),
            removal_tasks: Opaque::new(Mutex::default()),
            admits_clients: OnceLock::new(),
            is_down: false,
        })
    }

    /// Starts a group on this node, first restoring `machine` from the newest snapshot if that is more
    /// recent.
    ///
    /// `membership` is the group's initial membership and must be the same on every node. Groups can be added
    /// at any time and in any order. Peer messages for a group are dropped until it is added.
    ///
    /// The group's first election needs every initial voter, because one that is absent may hold its data. Until then the
    /// group raises [`AbsentMember`](crate::alarm::AlarmKind::AbsentMember). A majority is enough on nodes that already
    /// are members of another group with peers. A sole initial voter waits about a second for members that remember it,
    /// and then catches up from them; if they come later, it halts. See `paxos/book/internals/protocol.md#identity`.
    ///
    /// The log after [`StateMachine::applied`] is replayed in the background. The group accepts requests in
    /// the meantime, and linearizable reads wait for the replay. Damaged log entries and lost snapshots are
    /// repaired from peers while the group participates as far as it can. The database of a
    /// [`Persistent`](crate::Persistent) machine is also repaired from peers if it is missing or outdated, or
    /// if it survived the loss of this node's log.
    ///
    /// # Errors
    ///
    /// After an error the group is not added and nothing has changed, except that damaged snapshots are set
    /// aside. The call fails if:
    ///
    /// - the group has already been added, or `membership` has no voter;
    /// - a [removal](Self::remove_group) of the group was interrupted;
    /// - there is a gap between the newest intact snapshot and the log, and the node has no peer to fetch a
    ///   snapshot from or no snapshot store. A machine's own persisted state cannot close the gap, because
    ///   only the snapshot and the log record the membership and which commands have been applied;
    /// - the database of a `Persistent` machine does not belong to this group ([`NodeError::ForeignState`]);
    ///   see [`bootstrap_group`](Self::bootstrap_group).
    pub async fn add_group<M: StateMachine>(
        &self,
        group: GroupId,
        membership: Membership,
        machine: M,
    ) -> Result<Group, NodeError> {
        self.open_group(group, Some(membership), Box::new(machine)).await
    }

    /// Joins an existing group without knowing its membership.
    ///
    /// The node waits until it is added to the group and the leader sends it the membership. It then catches
    /// up and takes the role that it was given. Also use this to restart a node that originally joined this
    /// way.
    ///
    /// Unlike [`add_group`](Self::add_group), this never bootstraps a new group, even if the node has lost
    /// its data or has [removed](Self::remove_group) the group.
    ///
    /// # Errors
    ///
    /// As for [`add_group`](Self::add_group).
    pub async fn join_group<M: StateMachine>(&self, group: GroupId, machine: M) -> Result<Group, NodeError> {
        self.open_group(group, None, Box::new(machine)).await
    }

    /// Adds a group with its `initial` membership, or joins it without one.
    pub(crate) fn open_group(
        &self,
        group: GroupId,
        initial: Option<Membership>,
        machine: Box<dyn AnyMachine>,
    ) -> BoxFuture<'_, Result<Group, NodeError>> {
        Box::pin(async move {
            if let Some(membership) = &initial {
                self.check_initial(group, membership)?;
            }
            self.check_machine(group, &*machine)?;
            let membership = initial.unwrap_or_default();
            let (_changing, recovered) = self.reserve_group(group).await?;
            let own = Provenance::new(self.environment.identity, group);
            let log = LogState::of(&recovered);
            let began = Instant::now();
            let before = machine.applied();
            let open = move |store: Option<&dyn SnapshotStore>, machine: &mut dyn StateMachine| {
                recovery::state::open(store, own, log, machine)
            };
            let (machine, opened) = self.prepare_machine(group, machine, open).await?;
            let node = self.environment.identity.node;
            for (upto, detail) in &opened.found.damaged {
                tracing::error!(%group, %node, %upto, detail, "a snapshot is damaged and was set aside");
            }
            if machine.applied() != before && !opened.is_checkpoint {
                tracing::info!(
                    %group, %node, upto = %machine.applied(), millis = began.elapsed().as_millis() as u64,
                    "the state machine is restored from a snapshot"
                );
            }
            self.start_replica(group, membership, &recovered, machine, opened).await
        })
    }

    fn check_initial(&self, group: GroupId, membership: &Membership) -> Result<(), NodeError> {
        if membership.voters().next().is_none() {
            return Err(NodeError::Configuration(format!(
                "the membership of group {group} has no voter; name at least one member with the role voter"
            )));
        }
        if membership.member(self.environment.identity.node).is_none() {
            tracing::warn!(%group, node = %self.environment.identity.node, "not a member of the group");
        }
        Ok(())
    }

    /// Prevents other calls from adding or removing the group, and returns its recovered state.
    async fn reserve_group(&self, group: GroupId) -> Result<(Changing, Arc<RecoveredGroup>), NodeError> {
        self.environment.halt.check()?;
        let changing = Changing::begin(&self.changes, group, false)?;
        if lock(&self.groups).contains_key(&group) {
            let why = format!("group {group} was added already; use Node::group for its handle");
            return Err(NodeError::Configuration(why));
        }
        let recovered = lock(&self.recovered).get(&group).cloned().unwrap_or_default();
        tombstones::check_removal(&self.environment, group, !LogState::of(&recovered).is_empty).await?;
        Ok((changing, recovered))
    }

    /// Runs `prepare` with the snapshot store and the machine, on a thread where it may block.
    async fn prepare_machine(
        &self,
        group: GroupId,
        mut machine: Box<dyn AnyMachine>,
        prepare: impl FnOnce(Option<&dyn SnapshotStore>, &mut dyn StateMachine) -> Result<Opened, OpenError>
        + Send
        + 'static,
    ) -> Result<(Box<dyn AnyMachine>, Opened), NodeError> {
        let store = self.environment.snapshots.clone();
        let may_block = store.is_some() || machine.persistent().is_some();
        let job = move || {
            let opened = caught("the state machine or the snapshot store panicked", || {
                prepare(store.as_deref(), &mut *machine)
            });
            let opened = opened
                .map_err(|why| MachineError::new(format!("group {group} could not be started: {why}")))??;
            Ok((machine, opened))
        };
        if may_block && self.environment.config.storage_thread {
            spawn_blocking(job).await.map_err(|_| self.environment.stopped())?
        } else {
            job()
        }
    }

    /// Starts the replica for a machine that has been matched with the log.
    async fn start_replica(
        &self,
        group: GroupId,
        membership: Membership,
        recovered: &RecoveredGroup,
        mut machine: Box<dyn AnyMachine>,
        opened: Opened,
    ) -> Result<Group, NodeError> {
        let file_check = machine.persistent().and_then(Persistent::file_check);
        let tombstone = tombstones::load(&self.environment, group).await?;
        let mut damaged = recovered.damaged.iter().copied().collect();
        let in_force = self.load_membership(group, &membership, recovered, &opened, &mut damaged).await?;
        self.check_store(group, &in_force.membership)?;
        let found = &opened.found;
        let distrusted = opened.distrusted;
        let newest = newest_slot(found);
        let awaits_first_snapshot = self.environment.snapshots.is_some()
            && Fence::begins(recovered)
            && (newest, machine.reaches()) == (Slot::ZERO, Slot::ZERO)
            && found.damaged.is_empty();
        if let Some(slot) = distrusted {
            self.report_distrusted_state(group, slot, &in_force.membership)?;
        } else if awaits_first_snapshot {
            tracing::info!(%group, node = %self.environment.identity.node, "waiting for a member's snapshot");
        } else if newest < recovered.trimmed {
            let database = machine.persistent().is_some().then(|| machine.reaches());
            self.report_lost_state(group, recovered.trimmed, found, database, &in_force.membership)?;
        }
        let chosen = recovered.hard_state.chosen.max(newest);
        let tail = self.load_tail(group, recovered, chosen, &mut damaged).await?;
        if !awaits_first_snapshot {
            self.log_damage(group, &damaged, &in_force);
        }
        let reached = if distrusted.is_some() { Slot::ZERO } else { machine.reaches() };
        let stored = tail.last().map_or(chosen, |(slot, _)| *slot);
        let is_in_memory = machine.persistent().is_none();
        let (guard, evidence, repair, digest) =
            self.open_metadata(group, reached, stored, is_in_memory, machine.packing()).await?;
        let start = Start {
            group,
            identity: self.environment.identity,
            incarnation: self.replica_incarnation(group)?,
            seed: self.seed(group),
            membership: in_force,
            hard_state: recovered.hard_state,
            trimmed: recovered.trimmed,
            tail,
            damaged: damaged.into_iter().collect(),
            snapshot: found.newest.clone(),
        };
        let guard = Arc::new(guard);
        let setup = Setup {
            settings: Settings {
                replica: self.environment.replica_config.clone(),
                max_unapplied_bytes: self.environment.config.max_unapplied_bytes,
                small_snapshot_bytes: SMALL_SNAPSHOT_BYTES,
                has_threads: self.environment.config.storage_thread,
                is_strict: self.environment.is_strict,
                build: *super::executable::BUILD,
            },
            start,
            initial: &membership,
            history: self.environment.history(),
            tombstone,
            machine,
            opened: &opened,
            has_checkpoints: self
                .environment
                .snapshots
                .as_ref()
                .is_some_and(|store| store.checkpoints().is_some()),
            guard: guard.clone(),
            evidence,
            repair,
            digest,
            copied: self.environment.files.wait_file(group),
        };
        let host = Host::new(self.environment.clock.now(), setup)
            .map_err(|why| StorageError::Corrupt(format!("group {group}: {why}")))?;
        // Remove the recovered state only now, because a retry after an error or cancellation needs it.
        lock(&self.recovered).remove(&group);
        Ok(self.begin(group, membership, host, Subscribers::new(found.newest.as_ref()), guard, file_check))
    }

    async fn open_metadata(
        &self,
        group: GroupId,
        reached: Slot,
        stored: Slot,
        is_in_memory: bool,
        packing: Packing,
    ) -> Result<(Guard, EvidenceStore, RepairRecord, DigestRecord), NodeError> {
        let store = self.environment.snapshots.clone();
        let node = self.environment.identity.node;
        let open = move || {
            let metadata = GroupMetadata::new(store.as_ref(), group);
            let guard = Guard::open(
                metadata.clone(),
                Arc::new(Health::new(node, group)),
                reached,
                stored,
                boot_id(),
                packing,
            );
            let digest =
                DigestRecord::open(metadata.clone(), *super::executable::BUILD, reached, is_in_memory);
            guard.map(|guard| {
                (guard, EvidenceStore::open(metadata.clone()), RepairRecord::open(metadata), digest)
            })
        };
        Ok(self.environment.blocking(open).await.ok_or_else(|| self.environment.stopped())??)
    }

    fn log_damage(&self, group: GroupId, damaged: &BTreeSet<Slot>, in_force: &ChosenMembership) {
        let node = self.environment.identity.node;
        if let (Some(first), Some(last)) = (damaged.first(), damaged.last()) {
            let remedy = if self.is_alone(&in_force.membership) {
                "no peer can repair it, so restore its files or a backup unless a snapshot covers these slots"
            } else {
                "repairing it from peers"
            };
            tracing::error!(%group, %node, slots = damaged.len(), %first, %last, "the log is damaged; {remedy}");
        }
        if in_force.at > Slot::ZERO && in_force.membership.version == 0 {
            tracing::error!(
                %group, %node, slot = %in_force.at,
                "the membership entry is damaged or lost; this node cannot lead until a peer has supplied it"
            );
        }
    }

    /// Whether this node is the only member, so that nobody can send it a snapshot.
    fn is_alone(&self, in_force: &Membership) -> bool {
        let members = &in_force.members;
        !members.is_empty() && members.iter().all(|member| member.node == self.environment.identity.node)
    }

    /// Reports that the database, which is at `slot`, was written from another log. Fails if there is no peer
    /// whose snapshot could replace it.
    fn report_distrusted_state(
        &self,
        group: GroupId,
        slot: Slot,
        in_force: &Membership,
    ) -> Result<(), NodeError> {
        let identity = self.environment.identity;
        if self.is_alone(in_force) {
            let what = format!("is at slot {slot} of another log, and the group has no other member");
            return Err(recovery::state::foreign(Provenance::new(identity, group), &what).into());
        }
        tracing::error!(
            %group, node = %identity.node, %slot,
            "the database was written from another log; it is not used until a peer's snapshot has replaced \
             it. If no peer has the group's state: {BOOTSTRAP_ADVICE}"
        );
        Ok(())
    }

    /// Handles a gap between this node's snapshots and its log. That is an error unless a peer can supply a
    /// snapshot.
    fn report_lost_state(
        &self,
        group: GroupId,
        trimmed: Slot,
        found: &Found,
        database: Option<Slot>,
        in_force: &Membership,
    ) -> Result<(), StorageError> {
        let what = match (&self.environment.snapshots, &found.newest) {
            (Some(_), _) if let Some(slot) = database => format!(
                "and the database, at slot {slot}, is older than the last checkpoint, or that checkpoint is \
                 lost; start the node with the database and the snapshot directory that it had. If no other \
                 member has the state, move the data directory away and call Node::bootstrap_group, which \
                 discards the later slots"
            ),
            (None, _) => String::from(
                "and the node has no snapshot store; start it with the one that it had \
                 (Node::builder(..).snapshots(..))",
            ),
            (Some(_), None) => String::from(
                "and there is no intact snapshot; start the node with the snapshots that it had, or move \
                 its data directory away and let the node rejoin",
            ),
            (Some(_), Some(SnapshotHeader { upto: newest, .. })) => format!(
                "but the newest intact snapshot is at slot {newest}; move the node's data directory away \
                 and let the node rejoin"
            ),
        };
        let mut why = vec![format!("the log of group {group} begins after slot {trimmed}, {what}")];
        for (upto, detail) in &found.damaged {
            why.push(format!("the snapshot at slot {upto} is damaged: {detail}"));
        }
        let error = StorageError::Corrupt(why.join("; "));
        let node = self.environment.identity.node;
        if self.environment.snapshots.is_none() || self.is_alone(in_force) {
            return Err(error);
        }
        tracing::error!(%group, %node, %error, "the state is lost; requesting a snapshot from peers");
        Ok(())
    }

    /// Derives a distinct seed for each node and group, so that they do not all start elections at the same
    /// moment.
    fn seed(&self, group: GroupId) -> u64 {
        let seed = self.environment.config.seed.unwrap_or_else(|| fastrand::u64(..));
        let place = self.environment.identity.node.0 << 32 ^ u64::from(group.0);
        seed ^ place.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Loads the membership in effect at the stored commit index. Returns `first` if the membership has never
    /// changed, that of a snapshot or checkpoint that covers the latest change, and an empty membership if the
    /// change's log entry is damaged or lost.
    async fn load_membership(
        &self,
        group: GroupId,
        first: &Membership,
        recovered: &RecoveredGroup,
        opened: &Opened,
        damaged: &mut BTreeSet<Slot>,
    ) -> Result<ChosenMembership, NodeError> {
        let at = recovered.hard_state.membership;
        if at == Slot::ZERO {
            return Ok(ChosenMembership::first(first.clone()));
        }
        if let Some(header) = opened.found.newest.as_ref().filter(|header| at <= header.upto) {
            return Ok(header.membership.clone());
        }
        if let Some(chosen) = opened.trimmed_membership(at, recovered.trimmed) {
            return Ok(chosen);
        }
        let is_lost = at <= recovered.trimmed || damaged.contains(&at);
        let loaded = if is_lost { Loaded::default() } else { self.load(group, at, at).await? };
        damaged.extend(loaded.damaged);
        if is_lost || damaged.contains(&at) {
            return Ok(ChosenMembership { at, ballot: Ballot::ZERO, membership: Membership::default() });
        }
        if let Some((_, accepted)) = loaded.entries.first().filter(|(slot, _)| *slot == at)
            && let Some(membership) = Membership::from_entry(&accepted.entry)
        {
            return Ok(ChosenMembership { at, ballot: accepted.ballot, membership });
        }
        let why = format!("group {group}: the store is missing its membership entry at slot {at}");
        Err(StorageError::Corrupt(why).into())
    }

    /// Reads log entries, including at least the first one in the range if it exists.
    async fn load(&self, group: GroupId, first: Slot, last: Slot) -> Result<Loaded, NodeError> {
        let range = Range { group, first, last, max_bytes: self.environment.config.max_write_bytes };
        self.environment.storage.read(Job::Load, range).await.ok_or_else(|| self.environment.stopped())
    }

    /// Loads the entries above the commit index, skipping damaged ones.
    async fn load_tail(
        &self,
        group: GroupId,
        recovered: &RecoveredGroup,
        chosen: Slot,
        damaged: &mut BTreeSet<Slot>,
    ) -> Result<Vec<(Slot, Accepted)>, NodeError> {
        let last = recovered.index.keys().next_back().copied().unwrap_or_default();
        let mut tail: Vec<(Slot, Accepted)> = Vec::new();
        let mut next = chosen.next();
        while let Some((from, _)) = recovered.index.range(next..).next() {
            let before = damaged.range(from..).next().map(|damaged| damaged.previous());
            let upto = before.map_or(last, |before| before.min(last));
            let loaded = self.load(group, *from, upto).await?;
            let Some(done) = loaded.last() else {
                return Err(NodeError::Storage(StorageError::Corrupt(format!(
                    "group {group}: the store's index lists an entry at slot {from}, but reading it \
                     returned nothing"
                ))));
            };
            next = done.next();
            tail.extend(loaded.entries);
            damaged.extend(loaded.damaged);
        }
        Ok(tail)
    }

    /// Makes the members reachable, and registers the fully recovered group with a worker. `first` is the
    /// membership that the group was added with.
    fn begin(
        &self,
        id: GroupId,
        first: Membership,
        host: Host<Caller>,
        subscribers: Subscribers,
        guard: Arc<Guard>,
        file_check: Option<Box<dyn FileCheck>>,
    ) -> Group {
        let status = host.status_without_digest(self.environment.clock.now());
        let in_force = status.replica.membership.clone();
        if in_force.members.is_empty() && !first.members.is_empty() {
            self.environment.update_peers(|book| book.hear_of(id, first));
        }
        self.environment.update_peers(|book| book.put_in_force(id, in_force));
        let config = &self.environment.config;
        let bounds = &config.replica;
        let admission = |count, bytes, packing| Admission::new(Weight { count, bytes }, packing);
        let worker = self.workers.for_group();
        let group = Arc::new(Shared {
            id,
            cluster: self.environment.identity.cluster,
            node: self.environment.identity.node,
            is_witness: self.environment.identity.storage.is_witness(),
            slot_ahead_of_log: host.slot_ahead_of_log(),
            clock: self.environment.clock,
            admissions: Admissions {
                commands: admission(bounds.max_pending_commands, bounds.max_pending_bytes, guard.packing),
                reads: admission(bounds.max_pending_reads, config.max_pending_read_bytes, Packing::NONE),
            },
            responders: Arc::new(Semaphore::new(MAX_RESPONDERS)),
            mailbox: worker.mailbox.clone(),
            requests: Opaque::new(Mutex::default()),
            answer_quota: self.result_quotas.answers.clone(),
            inbox: InboxCapacity::new(config.max_inbox_bytes, config.max_inbox_wait),
            durable: Durable::new(),
            exchange: self.environment.exchange.clone(),
            health: Arc::clone(&guard.health),
            metrics: Arc::clone(&guard.health.metrics),
            guard,
            file_check: Opaque::new(file_check),
            leader: watch::Sender::new(None),
            membership: watch::Sender::new(status.replica.membership.clone()),
            identity: Mutex::new(host.group_identity()),
            fence: Mutex::new(Fence::at(host.replica().chosen_membership())),
            repair: watch::Sender::default(),
            standby: Mutex::default(),
            listed: OnceLock::new(),
            comparison: watch::Sender::new(None),
            is_suspended: AtomicBool::new(false),
            may_be_behind: AtomicBool::new(false),
            admits_clients: OnceLock::new(),
            saves_at_shutdown: AtomicBool::new(false),
            recovered_upto: status.replica.last,
            awaiting: Mutex::default(),
            remains: OnceLock::new(),
            extent: OnceLock::new(),
            has_ended: watch::Sender::new(false),
            last_status: Mutex::new(status),
            read_timeout: config.read_timeout,
            change_timeout: config.change_timeout,
        });
        let (has_ended, ended) = oneshot::channel();
        let driver = Driver::new(Arc::clone(&self.environment), group.clone(), host, subscribers, has_ended);
        let handle = Group(Opaque::new(group.clone()), worker.register(group.clone(), driver));
        self.environment.liveness.introduce(&group);
        self.environment.files.introduce(&group);
        tracing::info!(group = %id, node = %self.environment.identity.node, "group started");
        lock(&self.groups).insert(id, Served { handle: handle.clone(), ended });
        handle
    }
}
