//! One run: workloads and faults, and then the checks of a cluster that has been left alone.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    env, fmt,
    future::pending,
    panic,
    sync::{Arc, Once},
    thread,
    time::Duration,
};

use futures_util::future::{LocalBoxFuture, join_all};
use kvstore_testkit::workloads::{Cache, Jobs, ListAppend, Registers, Users};
use paxos::alarm::AlarmKind;
use serde::Deserialize as _;
use serde_json::Value as Json;
use tokio::time::{Instant, sleep};
use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

use super::{
    archive::Archive,
    changes::Consumers,
    clocks,
    cluster::{Cluster, MAX_MEMORY, Urls},
    disturbances::disturb,
    divergence, expiry,
    feature::Feature,
    incidents::cause_incidents,
    ledger::Ledger,
    monitor,
    operator::eventually,
    plan::{Disturbance, FAULTS_FOR, Plan, Workload},
    poison, revocation, sharding,
    world::{Record, World, pause},
};
use crate::{
    admin::Report,
    node::RestorePoint,
    planted::{self, Bug},
    resp::Value,
};

/// How long clients keep running after the cluster has recovered.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const CACHE_KEYS: u32 = 150;
/// They spare the keys of the other workloads, except for the lock.
const POLICIES: &[&str] = &["volatile-lru", "volatile-lfu", "volatile-ttl", "volatile-random"];
/// As large as the stack of a main thread.
const STACK_BYTES: usize = 8 << 20;

thread_local! {
    /// Tokio and the node catch panics, so a hook reports them.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Runs `plan` on a new thread, so that no thread-local state is left from an earlier run.
pub(super) fn run(plan: Plan, bug: Option<Bug>) -> Record {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let _ = PANICS.try_with(|panics| panics.borrow_mut().push(panic.to_string()));
            print(panic);
        }));
    });
    let seed = plan.seed;
    let simulate = move || {
        fastrand::seed(!seed);
        planted::plant(bug);
        // Without an IO driver, any use of a real socket panics.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        // Tokio chooses at random which branch of a `select!` it polls first, and which receiver of a `watch` it wakes first.
        #[cfg(tokio_unstable)]
        runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        runtime.enable_time().start_paused(true).build().expect("a runtime").block_on(async {
            let world = Arc::new(World::new(plan));
            let _logging = env::var("KVSTORE_SIMULATION_LOG").map(|filter| {
                let logger =
                    tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter)).with_ansi(false);
                tracing::subscriber::set_default(logger.with_timer(VirtualTime(Arc::clone(&world))).finish())
            });
            if let Err(violation) = Box::pin(exercise(&world)).await {
                world.violation(violation);
            }
            PANICS.take().into_iter().for_each(|panic| world.violation(panic));
            world.record()
        })
    };
    let thread = thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_BYTES).spawn(simulate);
    let failed = |_| Record { violations: vec!["the simulation panicked".into()], ..Record::default() };
    thread.expect("a thread").join().unwrap_or_else(failed)
}

struct VirtualTime(Arc<World>);

impl FormatTime for VirtualTime {
    fn format_time(&self, to: &mut Writer<'_>) -> fmt::Result {
        write!(to, "{:7.3}", self.0.trace.elapsed().as_secs_f64())
    }
}

/// Ends at the first violation.
async fn exercise(world: &Arc<World>) -> Result<(), String> {
    let plan = &world.plan;
    let archive = Archive::new();
    let origin =
        if plan.has(Feature::Restore) { Some(Archive::of_earlier_cluster(plan).await?) } else { None };
    let urls = Urls {
        archive: plan.has(Feature::Archive).then(|| archive.url()),
        restore: origin.as_ref().map(|origin| (origin.url(), RestorePoint::default())),
    };
    let cluster = &Cluster::new(Arc::clone(world), urls);
    let ledger = Ledger::new(plan, origin.is_some().into());
    let consumers = Consumers::new(&ledger);
    let follow = async {
        if plan.has(Feature::ChangeStream) { consumers.follow(cluster).await } else { pending().await }
    };
    let violated = async {
        while world.record().violations.is_empty() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    let revoke = async {
        let has_users = !plan.has(Feature::Service) && plan.clock_events.is_empty();
        if has_users { revocation::check(cluster).await } else { pending().await }
    };
    let checked = async {
        tokio::select! {
            biased;
            failed = ledger.work(cluster) => drop(failed?),
            Err(violation) = Box::pin(revoke) => return Err(violation),
            ((), recovered) = async { tokio::join!(biased; start_members(cluster), inject_faults(cluster, &archive)) } => recovered?,
        }
        ledger.advance(cluster).await?;
        if plan.has(Feature::ChangeStream) {
            consumers.check(cluster, &ledger).await?;
        }
        eventually("equal replicas", async || compare_replicas(cluster).await).await?;
        if plan.has(Feature::Archive) {
            archive.check(cluster, &ledger).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        () = violated => Ok(()),
        failed = Box::pin(follow) => failed.map(drop),
        Err(violation) = Box::pin(monitor::watch(cluster, &archive)) => Err(violation),
        never = Box::pin(poison::respond(cluster)) => match never {},
        never = Box::pin(divergence::respond(cluster)) => match never {},
        result = Box::pin(checked) => result,
    }
}

/// Some members of a restored cluster are late.
async fn start_members(cluster: &Cluster) {
    let start = async |node| {
        if cluster.world.plan.has(Feature::Restore) && fastrand::bool() {
            pause(0..if cluster.world.plan.has(Feature::Sharding) { 8_000 } else { 3_000 }).await;
        }
        cluster.start_node(node);
    };
    join_all(cluster.members().into_iter().map(start)).await;
}

/// Runs the workloads under faults, and checks them once the cluster has recovered.
async fn inject_faults(cluster: &Cluster, archive: &Archive) -> Result<(), String> {
    let world = &cluster.world;
    if world.plan.has(Feature::Sharding) {
        return Box::pin(sharding::grow_and_shrink(cluster, archive)).await;
    }
    if !world.plan.clock_events.is_empty() {
        return Box::pin(expiry::compare_with_redis(cluster, &world.plan.clock_events)).await;
    }
    let checks: Vec<_> = world.plan.workloads.iter().map(|workload| start(cluster, *workload)).collect();
    let end = Instant::now() + FAULTS_FOR;
    tokio::join!(biased; Box::pin(cause_incidents(cluster, archive, end)), disturb(cluster, end)).0?;
    cluster.wait_until_ready().await?;
    world.event(format_args!("all nodes are ready"));
    if world.plan.disturbances.contains(&Disturbance::WrongClock) {
        Box::pin(clocks::step_all(cluster)).await?;
    }
    sleep(QUIET_PERIOD).await;
    for summary in join_all(checks).await {
        world.event(format_args!("{}", summary?));
    }
    for node in cluster.members_with_data().into_iter().filter(|_| !world.plan.has(Feature::Service)) {
        eventually("a write", async || write(cluster, node).await).await?;
    }
    if cluster.processes.stores().iter().any(|server| server.services.quota.memory.tracker.evicted_keys() > 0)
    {
        world.reach("a key is evicted");
    }
    Ok(())
}

/// Starts a workload. The future stops it and checks its history.
fn start(cluster: &Cluster, workload: Workload) -> LocalBoxFuture<'_, Result<String, String>> {
    let target = &cluster.target;
    let plan = &cluster.world.plan;
    match workload {
        Workload::Registers => {
            let registers = Registers::start(target, plan.seed);
            Box::pin(async {
                let members: Vec<_> =
                    cluster.members_with_data().into_iter().map(|node| node as usize).collect();
                registers.check(&members).await
            })
        }
        Workload::Accounts => {
            let are_clocks_correct = !plan.disturbances.contains(&Disturbance::WrongClock);
            Box::pin(Users::start(target, plan.seed, !plan.evicts).check(are_clocks_correct))
        }
        Workload::Jobs => {
            cluster.world.reach("the jobs are checked");
            Box::pin(Jobs::start(target, plan.seed).check())
        }
        Workload::Lists => {
            cluster.world.reach("the lists are checked");
            Box::pin(ListAppend::start(target, plan.seed).check())
        }
        Workload::Cache => {
            let policies = if plan.evicts { POLICIES } else { &[] };
            Box::pin(Cache::start(target, plan.seed, CACHE_KEYS, policies).check())
        }
    }
}

async fn write(cluster: &Cluster, node: u64) -> Result<(), String> {
    match cluster.send(node, "INCR progress").await? {
        Value::Integer(_) => Ok(()),
        other => Err(format!("node {node}: {other:?}")),
    }
}

/// All members have every group in the same state, raise no alarm, and are within the memory limit.
async fn compare_replicas(cluster: &Cluster) -> Result<(), String> {
    let plan = &cluster.world.plan;
    let mut states = BTreeMap::new();
    for node in cluster.members_with_data() {
        let status: Json = cluster.status(node).await?;
        let report = Report::deserialize(&status).map_err(|error| format!("{error} in {status}"))?;
        // These are events of the past, which stay listed.
        let is_past = |alarm: &Json| {
            alarm["kind"] == AlarmKind::ArchiveGap.name()
                || (plan.diverges()
                    && [AlarmKind::Repaired, AlarmKind::StateReplaced]
                        .iter()
                        .any(|it| alarm["kind"] == it.name()))
        };
        // A service has followed the clocks forward, and stays ahead after they have returned.
        let is_ahead = |alarm: &Json| {
            plan.has(Feature::Service)
                && plan.disturbances.contains(&Disturbance::WrongClock)
                && alarm["kind"] == AlarmKind::ClusterTimeOff.name()
        };
        let is_expected = |alarm| is_past(alarm) || is_ahead(alarm);
        let has_alarm =
            status["alarm_details"].as_array().is_none_or(|alarms| !alarms.iter().all(is_expected));
        if !report.ready || has_alarm || report.groups.len() != usize::from(plan.groups) {
            return Err(format!("node {node} reports {report:?}"));
        }
        let used =
            cluster.processes.store(node).map(|server| server.services.quota.memory.tracker.used_memory());
        if plan.evicts && used > Some(MAX_MEMORY) {
            return Err(format!("node {node} uses {used:?} bytes"));
        }
        for group in report.groups {
            let state = (group.applied, group.digest);
            if *states.entry(group.group).or_insert_with(|| state.clone()) != state {
                return Err(format!("group {} differs on node {node}", group.group));
            } else if state.1.is_none() && !plan.has(Feature::Service) {
                return Err(format!("group {} is busy on node {node}", group.group));
            }
        }
    }
    Ok(())
}
