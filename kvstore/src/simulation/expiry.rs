//! Compares TTLs and the idle times of stream entries with those of Redis, while machines sleep, pause, stop and are corrected, and all wall clocks agree.
//!
//! Redis expires a key by the wall clock. Here it may live longer by a bound, but never shorter.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    convert::Infallible,
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use kvstore_resp::Value;
use paxos_server::admin::Action;
use tokio::time::{Instant, advance, sleep};

use super::{cluster::Cluster, machine::START, plan::ClockEvent, supervisor::Stop, world::pause};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
/// How long a key may be overdue, plus how much a step may extend it.
const MAX_LATENESS: Duration = SECOND;
/// The rate of cluster time, and the precision with which the nodes know each other's time.
const PRECISION: Duration = Duration::from_millis(50);
/// How long a step is pending, and how long the nodes take to agree on it.
const GRACE_PERIOD: Duration = Duration::from_secs(62);
const DELIVER: &str = concat!(
    "redis.call('xgroup','create',KEYS[1],'group','$','mkstream');redis.call('xadd',KEYS[1],'*','job',1);",
    "return(#redis.call('xreadgroup','group','group','worker','streams',KEYS[1],'>'))"
);
/// How long after a pause, with its election, a node must accept writes again.
const MAX_STALL: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Relative,
    Absolute,
    Field,
    /// A pending entry, which counts as expired once it is idle for that long.
    Delivery(Duration),
}

#[derive(Clone, Copy, Debug)]
struct Key {
    kind: Kind,
    /// The dates between which Redis would expire it.
    earliest: Duration,
    latest: Duration,
    /// The date of its reply.
    set_at: Duration,
}

struct Model<'a> {
    cluster: &'a Cluster,
    keys: RefCell<BTreeMap<u64, Key>>,
    names: Cell<u64>,
    /// The sum of the jumps of the date.
    ahead: Cell<Duration>,
    /// While a step is pending: its length, and the date at which that began.
    pending: Cell<Option<(Duration, Duration)>>,
    /// The nodes that take no connections.
    stopped: RefCell<Vec<u64>>,
}

pub(super) async fn compare_with_redis(cluster: &Cluster, events: &[ClockEvent]) -> Result<(), String> {
    let model = Model {
        cluster,
        keys: RefCell::default(),
        names: Cell::default(),
        ahead: Cell::default(),
        pending: Cell::default(),
        stopped: RefCell::default(),
    };
    let cause = async {
        for event in events {
            cluster.wait_until_ready().await?;
            pause(1_000..2_000).await;
            cluster.world.event(format_args!("{event:?}"));
            model.cause(*event).await?;
            pause(1_000..2_000).await;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        failed = model.work() => failed.map(drop),
        done = Box::pin(cause) => done,
    }
}

impl Model<'_> {
    fn date(&self) -> Duration {
        self.cluster.world.trace.elapsed() + self.ahead.get()
    }

    async fn cause(&self, event: ClockEvent) -> Result<(), String> {
        let cluster = self.cluster;
        let all = cluster.shuffled_members();
        let length = Duration::from_millis(fastrand::u64(3_000..12_000));
        let some = &all[..fastrand::usize(1..=all.len())];
        let first =
            *all.iter().find(|node| !cluster.world.plan.is_witness(**node)).expect("a node with data");
        match event {
            ClockEvent::Outage => self.restart(&all, length).await,
            ClockEvent::LostMajority => self.restart(&all[..=all.len() / 2], length).await,
            ClockEvent::Pause => self.stop_clocks(some, length, length).await,
            ClockEvent::PauseOfAll => advance(length).await,
            ClockEvent::Suspension if 2 * some.len() < all.len() => {
                self.stop_clocks(some, length, Duration::ZERO).await;
            }
            ClockEvent::Suspension => {
                // Most nodes then have the old time.
                self.pending.set(Some((length, self.date() + length)));
                self.stop_clocks(some, length, Duration::ZERO).await;
            }
            ClockEvent::Correction | ClockEvent::CorrectionAndRestart => {
                self.jump(length * (1 << fastrand::u32(..12)));
            }
            ClockEvent::CorrectionAndPauses => {
                self.jump(Duration::from_millis(fastrand::u64(1_000..2_000)));
                for _ in 0..3 {
                    pause(2_000..4_000).await;
                    // Like a slow script, which occupies every replica.
                    advance(length).await;
                    self.be_first_client(first, MAX_STALL).await?;
                }
            }
            ClockEvent::LongSleep => {
                self.stopped.replace(all.clone());
                sleep(Duration::from_mins(10)).await;
                self.stopped.take();
                self.jump(16 * HOUR);
            }
            ClockEvent::Slewing => {
                let clocks = &cluster.machine(all[1]).clocks;
                cluster.stop_node(all[0], Stop::any()).await;
                clocks.slew(cluster.world.trace.elapsed());
                sleep(length).await;
                clocks.correct(cluster.world.trace.elapsed(), self.date());
                cluster.start_node(all[0]);
            }
        }
        self.be_first_client(first, GRACE_PERIOD).await?;
        if self.pending.get().is_none() {
            return Ok(());
        }
        cluster.wait_until_ready().await?;
        if event == ClockEvent::CorrectionAndRestart {
            pause(0..5_000).await;
            self.restart(&all, Duration::ZERO).await;
        } else {
            sleep(GRACE_PERIOD).await;
        }
        if event == ClockEvent::LongSleep {
            cluster.administer(Action::StepTime).await?;
            sleep(SECOND).await;
        }
        cluster.wait_until_ready().await?;
        sleep(SECOND).await;
        self.pending.set(None);
        self.be_first_client(first, GRACE_PERIOD).await
    }

    fn jump(&self, by: Duration) {
        self.ahead.set(self.ahead.get() + by);
        self.pending.set(Some((by, self.date())));
        for node in 1..=self.cluster.last_machine() {
            self.cluster.machine(node).clocks.correct(self.cluster.world.trace.elapsed(), self.date());
        }
    }

    async fn restart(&self, nodes: &[u64], after: Duration) {
        let how = Stop::any();
        join_all(nodes.iter().map(|node| self.cluster.stop_node(*node, how))).await;
        sleep(after).await;
        nodes.iter().for_each(|node| self.cluster.start_node(*node));
    }

    /// The monotonic clocks count `counted` of the `length`.
    async fn stop_clocks(&self, nodes: &[u64], length: Duration, counted: Duration) {
        let world = &self.cluster.world;
        let clocks = || nodes.iter().map(|node| &self.cluster.machine(*node).clocks);
        // The tasks of these nodes keep running, so the commands that they have are answered first.
        self.stopped.replace(nodes.into());
        sleep(SECOND / 2).await;
        world.network.isolate(nodes);
        clocks().for_each(|clocks| clocks.stop(world.trace.elapsed()));
        sleep(length).await;
        for clocks in clocks() {
            clocks.jump(world.trace.elapsed(), counted);
            clocks.correct(world.trace.elapsed(), self.date());
        }
        if let Some((length, _)) = self.pending.get() {
            self.pending.set(Some((length, self.date())));
        }
        world.network.heal();
        self.stopped.take();
    }

    /// Sends commands of all kinds as soon as `node` takes them.
    async fn be_first_client(&self, node: u64, limit: Duration) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let names: Vec<_> = self.keys.borrow().keys().rev().take(8).copied().collect();
            let checks = try_join_all(names.into_iter().map(|name| self.check(node, name)));
            let (checked, set) = tokio::join!(biased; checks, join_all([0; 3].map(|_| self.set(node))));
            checked?;
            if began.elapsed() > limit {
                return Err(format!("node {node} accepts no write for {limit:?}"));
            }
            if set.contains(&true) {
                return Ok(());
            }
            pause(1..10).await;
        }
    }

    async fn work(&self) -> Result<Infallible, String> {
        loop {
            pause(0..if self.pending.get().is_some() { 400 } else { 100 }).await;
            let running =
                self.cluster.members_with_data().into_iter().filter(|it| !self.stopped.borrow().contains(it));
            let Some(node) = fastrand::choice(running.collect::<Vec<_>>()) else { continue };
            let name = fastrand::choice(self.keys.borrow().keys().copied());
            match name.filter(|_| fastrand::u8(..4) > 0) {
                Some(name) => self.check(node, name).await?,
                None => _ = self.set(node).await,
            }
        }
    }

    /// Returns whether the write was acknowledged.
    async fn set(&self, node: u64) -> bool {
        let name = self.names.replace(self.names.get() + 1);
        let ttl = Duration::from_millis(
            fastrand::u64(500..1_000) << fastrand::choice([0, 1, 2, 3, 7]).unwrap_or(0),
        );
        let millis = ttl.as_millis();
        let sent = self.date();
        let kind = [Kind::Relative, Kind::Absolute, Kind::Field, Kind::Delivery(ttl)][fastrand::usize(..4)];
        let line = match kind {
            Kind::Relative => format!("SET ttl:{name} 1 PX {millis}"),
            Kind::Absolute => format!("SET ttl:{name} 1 PXAT {}", (START + sent + ttl).as_millis()),
            Kind::Field => format!("HSETEX ttl:{name} PX {millis} FIELDS 1 field 1"),
            Kind::Delivery(_) => format!("EVAL {DELIVER} 1 ttl:{name}"),
        };
        let is_set =
            self.cluster.send(node, &line).await.is_ok_and(|reply| !matches!(reply, Value::Error(_)));
        let set_at = self.date();
        let key = Key { kind, earliest: sent + ttl * 999 / 1_000, latest: set_at + ttl, set_at };
        // A write that is concurrent with a jump may count as a later one.
        let is_ambiguous =
            self.pending.get().is_some_and(|(_, began)| (sent..=set_at).contains(&began) && sent < began);
        if is_set && !is_ambiguous {
            self.keys.borrow_mut().insert(name, key);
        }
        is_set
    }

    async fn check(&self, node: u64, name: u64) -> Result<(), String> {
        let Some(key) = self.keys.borrow().get(&name).copied() else { return Ok(()) };
        let sent = self.date();
        let pending = self.pending.get().filter(|(_, began)| key.set_at < *began);
        let is_overdue =
            sent > key.latest + MAX_LATENESS + pending.map_or(Duration::ZERO, |(length, _)| length);
        // A write that finds the key would give it the TTL that it has left.
        let line = match (key.kind, fastrand::u8(..if is_overdue { 3 } else { 2 })) {
            (Kind::Delivery(ttl), _) => format!("XPENDING ttl:{name} group IDLE {} - + 1", ttl.as_millis()),
            (Kind::Field, 2) => format!("HDEL ttl:{name} field"),
            (Kind::Field, _) => format!("HEXISTS ttl:{name} field"),
            (_, 0) => format!("GET ttl:{name}"),
            (_, 1) => format!("KEYS ttl:{name}"),
            _ => format!("GETDEL ttl:{name}"),
        };
        let exists = match self.cluster.send(node, &line).await {
            Err(_) | Ok(Value::Error(_)) => return Ok(()),
            Ok(Value::Array(idle)) if matches!(key.kind, Kind::Delivery(_)) => idle.is_empty(),
            Ok(Value::Array(found)) => !found.is_empty(),
            Ok(reply) => reply.to_text() == "1",
        };
        let answered = self.date();
        if exists && is_overdue {
            return Err(format!(
                "node {node}: {line} sees a key that has expired {:?} ago: {key:?}",
                sent.abs_diff(key.latest)
            ));
        }
        if !exists && answered + PRECISION < key.earliest {
            return Err(format!(
                "node {node}: {line} misses a key that has {:?} left: {key:?}",
                key.earliest.abs_diff(answered)
            ));
        }
        if is_overdue {
            self.keys.borrow_mut().remove(&name);
            self.cluster.world.reach("a key expires");
        }
        Ok(())
    }
}
