//! One run: workloads and faults, and then the checks of a cluster that has been left alone.

use std::{
    cell::RefCell,
    env, fmt, panic,
    sync::{Arc, Once},
    thread,
    time::Duration,
};

use futures_util::future::{LocalBoxFuture, join_all};
use kvstore_testkit::workloads::{Cache, Jobs, ListAppend, Registers, Users};
use tokio::time::{Instant, sleep};
use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

use super::{
    cluster::{Cluster, MAX_MEMORY, eventually},
    disturbances::disturb,
    incidents::cause_incidents,
    plan::{Disturbance, FAULTS_FOR, Plan, Workload},
    sharding,
    world::{Record, World},
};
use crate::{
    admin::Report,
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let world = Arc::new(World::new(plan));
            let _logging = env::var("KVSTORE_SIMULATION_LOG").map(|filter| {
                let logger =
                    tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter)).with_ansi(false);
                tracing::subscriber::set_default(logger.with_timer(VirtualTime(Arc::clone(&world))).finish())
            });
            if let Err(violation) = Box::pin(exercise(&Cluster::start(Arc::clone(&world)))).await {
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

async fn exercise(cluster: &Cluster) -> Result<(), String> {
    let world = &cluster.world;
    if world.plan.is_sharded {
        return Box::pin(sharding::exercise(cluster)).await;
    }
    let checks: Vec<_> = world.plan.workloads.iter().map(|workload| start(cluster, *workload)).collect();
    let end = Instant::now() + FAULTS_FOR;
    let (recovered, ()) = tokio::join!(cause_incidents(cluster, end), disturb(cluster, end));
    recovered?;
    if !world.record().violations.is_empty() {
        return Ok(());
    }
    cluster.wait_until_ready().await?;
    world.event(format_args!("all nodes are ready"));
    sleep(QUIET_PERIOD).await;
    for summary in join_all(checks).await {
        world.event(format_args!("{}", summary?));
    }
    for node in cluster.members() {
        eventually("a write", async || write(cluster, node).await).await?;
    }
    eventually("equal replicas", async || compare_replicas(cluster).await).await?;
    if cluster.servers.all().iter().any(|server| server.services.quota.memory.tracker.evicted_keys() > 0) {
        world.reach("a key is evicted");
    }
    Ok(())
}

/// Starts a workload. The future stops it and checks its history.
fn start(cluster: &Cluster, workload: Workload) -> LocalBoxFuture<'_, Result<String, String>> {
    let (target, plan) = (&cluster.target, &cluster.world.plan);
    match workload {
        Workload::Registers => {
            let registers = Registers::start(target, plan.seed);
            Box::pin(async {
                let members: Vec<_> = cluster.members().into_iter().map(|node| node as usize).collect();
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
    let reply =
        async { cluster.target.connect(node as usize, QUIET_PERIOD).await?.call("INCR progress").await };
    match reply.await {
        Ok(Value::Integer(_)) => Ok(()),
        other => Err(format!("node {node}: {other:?}")),
    }
}

/// All members have the same state, raise no alarm, and are within the memory limit.
async fn compare_replicas(cluster: &Cluster) -> Result<(), String> {
    let mut states = Vec::new();
    for node in cluster.members() {
        let report: Report = cluster.call(node, "KV.STATUS").await?;
        if !report.ready || !report.alarms.is_empty() {
            return Err(format!("node {node} reports {report:?}"));
        }
        let used =
            cluster.servers.running(node).map(|server| server.services.quota.memory.tracker.used_memory());
        if cluster.world.plan.evicts && used > Some(MAX_MEMORY) {
            return Err(format!("node {node} uses {used:?} bytes"));
        }
        let groups = report.groups.into_iter().map(|group| Some((group.applied, group.digest?)));
        states.push(groups.collect::<Option<Vec<_>>>());
    }
    if states.iter().all(|state| state.is_some() && *state == states[0]) {
        Ok(())
    } else {
        Err(format!("{states:?}"))
    }
}
