//! Fault injection, in an order determined by the seed.

use std::{collections::BTreeMap, time::Duration};

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use crate::{links::Condition, nodes::Nodes};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    KillOne,
    KillLeader,
    KillAll,
    /// Kills a node and restarts it immediately.
    Restart,
    PauseOne,
    PauseLeader,
    IsolateOne,
    IsolateLeader,
    /// Blocks one direction between two nodes.
    OneWay,
    /// The leader receives no messages.
    LeaderDeaf,
    /// No messages from the leader arrive.
    LeaderMute,
    /// Two nodes cannot reach each other, but both reach the third.
    Bridge,
    /// Isolates a follower until it lags, then reconnects it and isolates the leader, so that the lagging
    /// follower may be elected.
    Exchange,
    /// Like `Exchange`, but kills the leader.
    Usurp,
    Delay,
    Throttle,
    /// One node's wall clock jumps forward or backward by hours.
    Clock,
}

const FAULTS: [Fault; 17] = [
    Fault::KillOne,
    Fault::KillLeader,
    Fault::KillAll,
    Fault::Restart,
    Fault::PauseOne,
    Fault::PauseLeader,
    Fault::IsolateOne,
    Fault::IsolateLeader,
    Fault::OneWay,
    Fault::LeaderDeaf,
    Fault::LeaderMute,
    Fault::Bridge,
    Fault::Exchange,
    Fault::Usurp,
    Fault::Delay,
    Fault::Throttle,
    Fault::Clock,
];

/// The duration of a fault and of the quiet period after it, in milliseconds.
const FAULT_MILLIS: std::ops::Range<u64> = 200..2_000;
const QUIET_MILLIS: std::ops::Range<u64> = 100..1_200;
/// How long a follower is isolated to make it lag.
const LAG_MILLIS: std::ops::Range<u64> = 100..1_000;
/// The probability that the next fault is injected without healing the current one.
const OVERLAP_PERCENT: u8 = 25;

#[derive(Debug)]
pub(crate) struct Nemesis {
    random: Rng,
    /// A shuffled deck, so that every fault occurs once before any repeats.
    deck: Vec<Fault>,
    pub(crate) counts: BTreeMap<Fault, usize>,
    start: Instant,
    /// A timestamped log of the faults.
    pub(crate) fault_log: Vec<String>,
}

impl Nemesis {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: Rng::with_seed(seed),
            deck: Vec::new(),
            counts: BTreeMap::new(),
            start: Instant::now(),
            fault_log: Vec::new(),
        }
    }

    /// Injects faults for `length`, then heals everything. Fails if a node exits unexpectedly.
    pub(crate) async fn inject_faults(&mut self, nodes: &mut Nodes, length: Duration) -> Result<(), String> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            if self.deck.is_empty() {
                self.deck = FAULTS.to_vec();
                self.random.shuffle(&mut self.deck);
            }
            let fault = self.deck.pop().unwrap_or(Fault::KillOne);
            self.inject(fault, nodes).await;
            *self.counts.entry(fault).or_default() += 1;
            sleep(Duration::from_millis(self.random.u64(FAULT_MILLIS))).await;
            ensure_none_exited(nodes)?;
            if self.random.u8(..100) >= OVERLAP_PERCENT {
                self.heal(nodes);
                sleep(Duration::from_millis(self.random.u64(QUIET_MILLIS))).await;
            }
        }
        self.heal(nodes);
        Ok(())
    }

    fn heal(&mut self, nodes: &mut Nodes) {
        nodes.heal();
        self.log("heal");
    }

    /// Appends a line to the fault log.
    pub(crate) fn log(&mut self, what: &str) {
        let at = self.start.elapsed().as_secs_f64();
        self.fault_log.push(format!("{at:8.4} {what}"));
    }

    async fn inject(&mut self, fault: Fault, nodes: &mut Nodes) {
        let any = self.random.usize(nodes.ids());
        let other = any % nodes.ids().count() + 1;
        let leader = nodes.leader().await.unwrap_or(any);
        let cut = if self.random.bool() { Condition::Cut } else { Condition::Held };
        let (one, how) = match fault {
            Fault::KillOne | Fault::Restart | Fault::PauseOne | Fault::IsolateOne | Fault::Clock => {
                (any, String::new())
            }
            Fault::KillAll => (0, String::new()),
            Fault::OneWay | Fault::Bridge | Fault::Delay | Fault::Throttle => {
                (any, format!("to {other} {cut:?}"))
            }
            _ => (leader, format!("{cut:?}")),
        };
        self.log(&format!("{fault:?} {one} {how}"));
        match fault {
            Fault::KillOne | Fault::KillLeader => nodes.kill(one),
            Fault::KillAll => nodes.ids().for_each(|node| nodes.kill(node)),
            Fault::Restart => {
                nodes.kill(one);
                nodes.start_node(one);
            }
            Fault::PauseOne | Fault::PauseLeader => nodes.pause(one),
            Fault::IsolateOne | Fault::IsolateLeader => isolate(nodes, one, cut),
            Fault::Exchange | Fault::Usurp => {
                let follower = one % nodes.ids().count() + 1;
                isolate(nodes, follower, cut);
                sleep(Duration::from_millis(self.random.u64(LAG_MILLIS))).await;
                nodes.links.heal();
                if fault == Fault::Usurp {
                    nodes.kill(one);
                } else {
                    isolate(nodes, one, cut);
                }
            }
            Fault::Clock => nodes.set_clock(one, self.random.i32(-10_000..10_000)),
            Fault::OneWay => nodes.links.set(one, other, cut),
            Fault::LeaderDeaf => others(nodes, one).for_each(|other| nodes.links.set(other, one, cut)),
            Fault::LeaderMute => others(nodes, one).for_each(|other| nodes.links.set(one, other, cut)),
            Fault::Bridge => nodes.links.set_both(one, other, cut),
            Fault::Delay => {
                let delay = Duration::from_millis(self.random.u64(5..300));
                nodes.links.set_both(one, other, Condition::Delayed(delay));
            }
            Fault::Throttle => {
                let bytes_per_second = self.random.u32(2_000..50_000);
                let slow = Condition::Throttled(bytes_per_second);
                nodes.links.set_both(one, other, slow);
            }
        }
    }
}

fn isolate(nodes: &Nodes, one: usize, how: Condition) {
    others(nodes, one).for_each(|other| nodes.links.set_both(one, other, how));
}

fn others(nodes: &Nodes, one: usize) -> impl Iterator<Item = usize> + use<> {
    nodes.ids().filter(move |node| *node != one)
}

/// Fails if a node has exited without being killed.
pub(crate) fn ensure_none_exited(nodes: &mut Nodes) -> Result<(), String> {
    for node in nodes.ids() {
        if nodes.has_exited(node) {
            return Err(format!("node {node} exited unexpectedly:\n{}", nodes.log_tail(node)));
        }
    }
    Ok(())
}
