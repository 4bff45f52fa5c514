//! The faults, each with the promise that must hold under it. An episode begins in a cluster that has recovered.

use std::{sync::Arc, time::Duration};

use paxos::{
    GroupId, NodeId,
    alarm::AlarmKind,
    service::{Error, Feed},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    MILLISECOND, SECOND,
    batches::Batches,
    clients::Caller,
    cluster::{Cluster, eventually, true_time_ms},
    divergence::Divergence,
    faults::{Observers, elect, faults, restart},
    hardware::Speed,
    interruptions::Interruption,
    journal::{Command, Query, TTL},
    oracle,
    pipelines::pipelines,
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Episode {
    Faults,
    Upgrade,
    InvalidCalls,
    Batches(Batches),
    Pipelines,
    /// By this factor.
    Overload(u32),
    CutOff,
    Crowd,
    SteadyWrites,
    SlowDisks,
    HungDisks,
    RollingRestart,
    FullStop,
    /// Those of the first nodes are ahead for a while.
    WrongClocks {
        nodes: u64,
        millis: i64,
        seconds: u32,
    },
    Step(DuringStep),
    Interrupted(Interruption),
    Handovers,
    WrongState(Divergence),
}

impl Episode {
    pub(crate) fn draw(random: &mut fastrand::Rng) -> Self {
        match random.u8(..30) {
            0 => Self::Upgrade,
            1 => Self::InvalidCalls,
            2 => Self::Overload(random.u32(2..=10)),
            3 => Self::CutOff,
            4 => Self::Crowd,
            5 => Self::SteadyWrites,
            6 => Self::SlowDisks,
            7 => Self::HungDisks,
            8 => Self::RollingRestart,
            9..=11 => Self::WrongClocks {
                nodes: random.u64(1..=4),
                millis: random.i64(-1_000..1_000) << random.u32(..28),
                seconds: random.u32(5..90),
            },
            12 => Self::Handovers,
            13..=15 => Self::WrongState(Divergence::Outvoted),
            16..=19 => Self::WrongState(random.choice(Divergence::ALL).unwrap()),
            20..=22 => Self::Interrupted(Interruption::draw(random)),
            23 => Self::Pipelines,
            _ => Self::Faults,
        }
    }

    pub(crate) async fn run(self, cluster: &Arc<Cluster>) {
        let shard = *fastrand::choice(&cluster.shards).unwrap();
        match self {
            Self::Faults => faults(cluster, shard).await,
            Self::Upgrade => upgrade(cluster, shard).await,
            Self::InvalidCalls => invalid_calls(cluster, shard).await,
            Self::Batches(kind) => kind.run(cluster, shard).await,
            Self::Pipelines => pipelines(cluster, shard).await,
            Self::Overload(factor) => overload(cluster, shard, factor).await,
            Self::CutOff => cut_off(cluster, shard).await,
            Self::Crowd => crowd(cluster, shard).await,
            Self::SteadyWrites => steady_writes(cluster, shard).await,
            Self::SlowDisks => slow_disks(cluster, shard).await,
            Self::HungDisks => hung_disks(cluster, shard).await,
            Self::RollingRestart => rolling_restart(cluster, shard).await,
            Self::FullStop => full_stop(cluster, shard).await,
            Self::WrongClocks { nodes, millis, seconds } => {
                wrong_clocks(cluster, shard, nodes, millis, seconds).await;
            }
            Self::WrongState(kind) => kind.run(cluster, shard).await,
            Self::Step(event) => step(cluster, shard, event).await,
            Self::Interrupted(kind) => kind.run(cluster, shard).await,
            Self::Handovers => handovers(cluster, shard).await,
        }
    }
}

fn alarms(cluster: &Cluster, shard: GroupId) -> u64 {
    cluster.groups(shard).iter().map(|group| group.metrics().alarms.get()).sum()
}

fn has_timer_alarm(cluster: &Cluster, shard: GroupId) -> bool {
    let groups = cluster.groups(shard);
    groups.iter().flat_map(|group| group.alarms().list()).any(|alarm| alarm.kind == AlarmKind::TimerFails)
}

/// Whether only nodes whose timer hides its deadlines behind an inactive command can lead.
fn is_timer_hidden(cluster: &Cluster, shard: GroupId) -> bool {
    let releases = cluster.releases.lock().unwrap().clone();
    releases[&1] == 1 && cluster.locals(shard).keys().all(|node| releases[node] == 2)
}

/// Waits until the timer has made the answer to `query` satisfy `has_run`, or has a reason for its alarm.
async fn expect_timer(
    cluster: &Cluster,
    shard: GroupId,
    caller: &Caller,
    query: Query,
    has_run: impl Fn(u64) -> bool,
) {
    let is_done = async || {
        let is_excused = is_timer_hidden(cluster, shard) && has_timer_alarm(cluster, shard);
        (is_excused || has_run(caller.handle.query(&query).await.ok()?)).then_some(())
    };
    eventually("the timer runs", is_done).await;
}

async fn renew(caller: &Caller) {
    eventually("the lease is renewed", async || caller.handle.call(&Command::Renew).await.ok()).await;
}

/// Each upgraded node replays the log, leads, and lets a lease expire.
async fn upgrade(cluster: &Arc<Cluster>, shard: GroupId) {
    let caller = cluster.remote(shard).await;
    let expire = async || {
        renew(&caller).await;
        expect_timer(cluster, shard, &caller, Query::Leases, |leases| leases == 0).await;
    };
    for node in cluster.nodes().into_iter().rev() {
        expire().await;
        cluster.shut_down(node).await;
        expire().await;
        restart(cluster, node, 2).await;
        cluster.recover().await;
        elect(cluster, shard, node).await;
    }
    expire().await;
    caller.handle.call(&Command::Needs { version: 2 }).await.unwrap();
}

async fn invalid_calls(cluster: &Arc<Cluster>, shard: GroupId) {
    for node in cluster.nodes().into_iter().skip(1) {
        restart(cluster, node, 2).await;
    }
    cluster.recover().await;
    cluster.shut_down(1).await;
    sleep(5 * SECOND).await;
    let caller = cluster.any_caller(shard).await;
    caller.clone().append(0).await.unwrap();
    let began = Instant::now();
    let mut valid = JoinSet::new();
    for version in [2, 3].repeat(12) {
        tokio::spawn(caller.handle.call(&Command::Needs { version }));
        valid.spawn(caller.clone().append(0));
    }
    let outcomes = valid.join_all().await;
    assert!(outcomes.iter().all(Result::is_ok), "valid calls fail: {outcomes:?}");
    assert!(began.elapsed() < SECOND / 2, "valid calls take {:?}", began.elapsed());
}

async fn overload(cluster: &Arc<Cluster>, shard: GroupId, factor: u32) {
    const BYTES: u32 = 2_000;
    /// What the log adds to a command.
    const OVERHEAD: u32 = 100;
    const MEASURED_SECONDS: u32 = 20;

    let capacity = fastrand::u32(1..8) * 10;
    let mut callers = Vec::new();
    for _ in 0..fastrand::u8(1..6) {
        callers.push(cluster.any_caller(shard).await);
    }
    cluster.set_disks(Speed::PerByte(SECOND / capacity / (BYTES + OVERHEAD)));
    let offer = async |seconds: u32| {
        let mut calls = JoinSet::new();
        for _ in 0..10 * seconds {
            for _ in 0..factor * capacity / 10 {
                let call = fastrand::choice(&callers).unwrap().clone().append(BYTES as usize);
                let began = Instant::now();
                calls.spawn(async move { (call.await, began.elapsed()) });
            }
            sleep(SECOND / 10).await;
        }
        calls
    };
    let _before = offer(25).await;
    let measured = offer(MEASURED_SECONDS).await;
    let _after = offer(5).await;
    let (answered, refused): (Vec<_>, Vec<_>) =
        measured.join_all().await.into_iter().partition(|(outcome, _)| outcome.is_ok());
    let share = answered.len() as f64 / f64::from(capacity * MEASURED_SECONDS);
    let unknown =
        refused.iter().filter(|(outcome, _)| !matches!(outcome, Err(Error::Unavailable(_)))).count();
    let late = refused.iter().filter(|(_, took)| *took > SECOND).count();
    let summary = format!(
        "{} handles get {share:.2} of {capacity}/s; of {} errors, {unknown} are unsafe and {late} late",
        callers.len(),
        refused.len()
    );
    oracle::note(format_args!("{summary}"));
    assert!(share >= 0.8 && unknown == 0 && late < refused.len() / 2, "{summary}");
}

async fn cut_off(cluster: &Arc<Cluster>, shard: GroupId) {
    let remote = cluster.remote(shard).await;
    let observers = Observers::new(cluster.locals(shard).into_values().chain([remote.clone()]));
    observers.see_a_call_of(&remote).await;
    cluster.nodes().into_iter().for_each(|node| cluster.network.isolate(NodeId(node)));
    sleep(15 * SECOND).await;
    let shown: Vec<_> = observers.shown.iter().map(|shown| *shown.borrow()).collect();
    assert!(shown.iter().all(Option::is_none), "watches and feeds that are cut off show {shown:?}");
    cluster.end_faults().await;
    observers.see_a_call_of(&remote).await;
}

async fn crowd(cluster: &Arc<Cluster>, shard: GroupId) {
    let caller = cluster.any_caller(shard).await;
    // No timer is left to run.
    sleep(3 * TTL).await;
    let before = caller.handle.query(&Query::Executed).await.unwrap();
    let wait = |_| caller.handle.wait_for(&Query::Executed, move |executed| *executed > before);
    let watchers: JoinSet<_> = (0..300).map(wait).collect();
    sleep(SECOND).await;
    oracle::QUERIES.set(0);
    caller.clone().append(0).await.unwrap();
    assert!(watchers.join_all().await.iter().all(Result::is_ok));
    // If the leader changes just now, the watches start again.
    assert!(oracle::QUERIES.get() <= 3, "the query has run {} times", oracle::QUERIES.get());
}

/// Some write is always in flight, and each changes the timer's command.
async fn steady_writes(cluster: &Arc<Cluster>, shard: GroupId) {
    let caller = cluster.any_caller(shard).await;
    let first = caller.clone().append(0).await.unwrap();
    cluster.set_disks(Speed::PerSync(100 * MILLISECOND));
    let write = async {
        loop {
            tokio::spawn(caller.clone().append(0));
            sleep(30 * MILLISECOND).await;
        }
    };
    tokio::select! {
        () = write => {}
        () = expect_timer(cluster, shard, &caller, Query::Sealed, |sealed| sealed > first + 50) => {}
    }
}

async fn slow_disks(cluster: &Arc<Cluster>, shard: GroupId) {
    let caller = cluster.any_caller(shard).await;
    renew(&caller).await;
    let before = alarms(cluster, shard);
    cluster.set_disks(Speed::PerSync(2_200 * MILLISECOND));
    let is_done = async || {
        (caller.handle.query(&Query::Leases).await == Ok(0) || alarms(cluster, shard) > before).then_some(())
    };
    eventually("the lease expires or an alarm is raised", is_done).await;
    // These disks are too slow for an election, so a call fails if the leader is lost.
    let _ = caller.handle.call(&Command::Renew).await;
    eventually("the next lease expires or an alarm is raised", is_done).await;
}

async fn hung_disks(cluster: &Arc<Cluster>, shard: GroupId) {
    let caller = cluster.any_caller(shard).await;
    renew(&caller).await;
    sleep(fastrand::u32(..3_000) * MILLISECOND).await;
    cluster.set_disks(Speed::Hung);
    sleep(3 * TTL).await;
    cluster.set_disks(Speed::Normal);
    let resumed = Instant::now();
    expect_timer(cluster, shard, &caller, Query::Leases, |leases| leases == 0).await;
    assert!(resumed.elapsed() >= TTL, "the lease ends {:?} after the outage", resumed.elapsed());
}

async fn rolling_restart(cluster: &Arc<Cluster>, shard: GroupId) {
    let caller = cluster.remote(shard).await;
    let start = Feed::from_end(&caller.handle).await.unwrap().position();
    let releases = cluster.releases.lock().unwrap().clone();
    let mut last = 0;
    for (node, release) in releases {
        let write = async {
            for _ in 0..10 {
                last = caller.clone().append(0).await.unwrap();
            }
        };
        let restart = async {
            sleep(fastrand::u32(..30) * MILLISECOND).await;
            restart(cluster, node, release).await;
        };
        tokio::join!(write, restart);
        cluster.recover().await;
    }
    for (node, local) in cluster.locals(shard) {
        let mut feed = Feed::new(&local.handle, start);
        while feed.next().await.unwrap().reply.unwrap_or_else(|| panic!("node {node} has lost a reply"))
            < last
        {}
    }
}

/// Shuts all nodes down under load, at once or one after another.
async fn full_stop(cluster: &Arc<Cluster>, shard: GroupId) {
    let groups = cluster.groups(shard);
    let spread = 1 << fastrand::u32(..10);
    let mut tasks = JoinSet::new();
    for (node, caller) in cluster.locals(shard) {
        let cluster = cluster.clone();
        tasks.spawn(async move {
            let write = async {
                while caller.clone().append(0).await.is_ok() {
                    sleep(MILLISECOND).await;
                }
            };
            let stop = async {
                sleep(fastrand::u32(20..20 + spread) * MILLISECOND).await;
                cluster.shut_down(node).await;
            };
            tokio::join!(write, stop);
        });
    }
    tasks.join_all().await;
    let mut saved = Vec::new();
    for group in groups {
        saved.push(group.status().await.replica.snapshot);
    }
    saved.sort();
    assert_eq!(saved[1], saved[2], "a majority has not saved the last slot: {saved:?}");
}

/// The uptime of a command that any node has accepted between two instants.
pub(crate) struct Mark {
    pub(crate) sent: Instant,
    pub(crate) uptime: Duration,
    pub(crate) answered: Instant,
}

impl Mark {
    async fn take(cluster: &Cluster, shard: GroupId) -> Self {
        Self::take_at(cluster, shard, None).await
    }

    pub(crate) async fn take_at(cluster: &Cluster, shard: GroupId, node: Option<u64>) -> Self {
        let take = async || {
            let mut locals = cluster.locals(shard);
            locals.retain(|local, _| node.is_none_or(|node| node == *local));
            let caller = fastrand::choice(locals.into_values())?;
            let sent = Instant::now();
            caller.handle.call(&Command::Needs { version: 1 }).await.ok()?;
            let uptime = Duration::from_millis(caller.handle.query(&Query::Uptime).await.ok()?);
            Some(Self { sent, uptime, answered: Instant::now() })
        };
        eventually("a call succeeds", take).await
    }

    /// A lease that began at `earlier` is no shorter than asked, and longer by at most `outages`.
    fn check_since(&self, earlier: &Self, outages: Duration) {
        let counted = self.uptime.saturating_sub(earlier.uptime);
        let least = ((self.sent - earlier.answered) * 99 / 100).saturating_sub(outages);
        let most = (self.answered - earlier.sent) * 1_001 / 1_000 + 20 * MILLISECOND;
        assert!((least..=most).contains(&counted), "{least:?} to {most:?} count as {counted:?}");
    }
}

async fn wrong_clocks(cluster: &Arc<Cluster>, shard: GroupId, nodes: u64, millis: i64, seconds: u32) {
    let first = Mark::take(cluster, shard).await;
    for (error, seconds) in [(millis, seconds), (0, 65)] {
        let mut last = Mark::take(cluster, shard).await;
        cluster
            .hardware
            .range(..=nodes)
            .for_each(|(_, hardware)| _ = hardware.clock_error.send_replace(error));
        for second in 0..seconds {
            sleep(SECOND).await;
            if second == 2 {
                let (node, release) = fastrand::choice(cluster.releases.lock().unwrap().clone()).unwrap();
                restart(cluster, node, release).await;
            }
            let mark = Mark::take(cluster, shard).await;
            mark.check_since(&last, Duration::MAX);
            mark.check_since(&first, 8 * SECOND);
            last = mark;
        }
    }
    for node in cluster.nodes() {
        let clock = cluster.clock(node);
        let is_true = |time: Option<u64>| time.unwrap().abs_diff(true_time_ms()) < 2_100;
        assert!(is_true(clock.calendar_ms()), "node {node} has a wrong date: {:?}", clock.alarms());
        assert!(is_true(clock.now_ms()) || !clock.alarms().is_empty(), "node {node} raises no alarm");
    }
}

/// What happens while the nodes step, one after the other, to clocks that have been far ahead for a minute.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DuringStep {
    /// The leader has stepped, and a follower that has not gets a call.
    Call,
    /// Likewise, but that follower receives nothing for a while.
    Silence,
    /// Likewise, but the node that steps first then becomes the leader.
    Handover,
    /// The leader gets a call, and a follower is down.
    DeadFollower,
    /// The leader gets a call, and a follower never learns of the step.
    LastingSilence,
}

async fn step(cluster: &Arc<Cluster>, shard: GroupId, event: DuringStep) {
    let replicas: Vec<_> = cluster.locals(shard).into_keys().collect();
    let [first, second, last] = replicas.try_into().unwrap();
    let (node, limit) = match event {
        DuringStep::Call | DuringStep::Handover => (last, SECOND / 2),
        DuringStep::Silence => (last, 2 * SECOND),
        DuringStep::DeadFollower => (first, SECOND / 2),
        DuringStep::LastingSilence => (first, 9 * SECOND / 2),
    };
    let began = Instant::now();
    cluster.hardware.values().for_each(|hardware| _ = hardware.clock_error.send_replace(16 * 3_600_000));
    // A restart makes a node count the minute again.
    let releases = cluster.releases.lock().unwrap().clone();
    for (node, release) in releases.into_iter().filter(|(node, _)| *node != first) {
        sleep(fastrand::u32(3_000..4_000) * MILLISECOND).await;
        restart(cluster, node, release).await;
    }
    sleep_until(began + 55 * SECOND).await;
    if matches!(event, DuringStep::DeadFollower) {
        cluster.kill(last).await;
    }
    sleep_until(began + 58 * SECOND).await;
    elect(cluster, shard, if matches!(event, DuringStep::Handover) { second } else { first }).await;
    sleep_until(began + 59_900 * MILLISECOND).await;
    // This also opens the session, so that the next call is stamped at once.
    let before = Mark::take_at(cluster, shard, Some(node)).await;
    if matches!(event, DuringStep::Silence | DuringStep::LastingSilence) {
        cluster.nodes().into_iter().for_each(|node| cluster.network.cut_one_way(NodeId(node), NodeId(last)));
    }
    while cluster.clock(first).now_ms().unwrap() < true_time_ms() + 5_000 {
        sleep(MILLISECOND).await;
    }
    if matches!(event, DuringStep::Handover) {
        elect(cluster, shard, first).await;
    }
    sleep(30 * MILLISECOND).await;
    let heal = async {
        if matches!(event, DuringStep::Silence) {
            sleep(100 * MILLISECOND).await;
            cluster.network.heal();
        }
    };
    let (during, ()) = tokio::join!(Mark::take_at(cluster, shard, Some(node)), heal);
    let took = during.answered - during.sent;
    assert!(took < limit, "the call takes {took:?}");
    sleep(2 * SECOND).await;
    during.check_since(&before, SECOND + limit);
    Mark::take_at(cluster, shard, Some(first)).await.check_since(&during, SECOND);
}

async fn handovers(cluster: &Arc<Cluster>, shard: GroupId) {
    let first = Mark::take(cluster, shard).await;
    for node in cluster.locals(shard).keys().copied().cycle().take(10) {
        sleep(TTL / 2).await;
        elect(cluster, shard, node).await;
    }
    sleep(SECOND).await;
    Mark::take(cluster, shard).await.check_since(&first, TTL);
}
