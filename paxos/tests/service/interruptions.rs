//! Machines that are paused, suspended or slewed, and clocks that are corrected late. Calls arrive at every moment around that.

use std::{sync::Arc, time::Duration};

use paxos::{GroupId, NodeId, service::IdempotencyKey};
use tokio::time::{Instant, advance, sleep};

use crate::{
    MILLISECOND, MINUTE, SECOND,
    cluster::{Cluster, eventually, true_time_ms},
    episodes::Mark,
    journal::{Command, Query},
    oracle::{self, elapsed},
};

const HOUR: Duration = Duration::from_hours(1);
/// A clock that is slewed gains some 40 ms before the heartbeats correct it.
const PRECISION: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Interruption {
    /// Of this many nodes. Their clocks keep running.
    Pause(usize),
    /// Like `SIGSTOP` for all, so that timers and queues are paused too.
    PauseOfAll,
    /// Of this many nodes. Their monotonic clocks stand still.
    Suspension(usize),
    /// Of both clocks of one machine.
    Jump,
    /// Of one machine, while another is down.
    Slewing,
    /// All wall clocks were two hours behind.
    LateCorrection,
    /// Likewise by any amount, and all processes are paused soon afterwards.
    CorrectionAndPause,
    /// All were suspended for so long that the step needs an operator.
    LongSleep,
}

impl Interruption {
    pub(crate) fn draw(random: &mut fastrand::Rng) -> Self {
        let nodes = random.usize(1..=4);
        let all = [Self::Pause(nodes), Self::PauseOfAll, Self::Suspension(nodes), Self::Jump, Self::Slewing];
        random.choice(all).unwrap()
    }

    pub(crate) async fn run(self, cluster: &Arc<Cluster>, shard: GroupId) {
        let mut replicas: Vec<_> = cluster.locals(shard).into_keys().collect();
        fastrand::shuffle(&mut replicas);
        let mut nodes = cluster.nodes();
        nodes.sort_by_key(|node| replicas.iter().position(|it| it == node).unwrap_or(usize::MAX));
        let lead_ms = cluster.clock(nodes[0]).lead_ms().unwrap().try_into().unwrap_or(0);
        let mut marks = Marks { cluster, shard, taken: Vec::new(), lead_ms };
        marks.take_for(SECOND).await;
        match self {
            Self::Pause(count) => stop(&mut marks, &nodes[..count.min(nodes.len())], true).await,
            Self::Suspension(count) => stop(&mut marks, &nodes[..count.min(nodes.len())], false).await,
            Self::PauseOfAll => {
                // An idle group keeps its leader through the pause, and a busy one may not.
                sleep(fastrand::u32(..4) * SECOND).await;
                advance(20 * SECOND).await;
                let caller = &cluster.locals(shard)[&nodes[0]];
                let time =
                    eventually("a query succeeds", async || caller.handle.query(&Query::Time).await.ok())
                        .await;
                assert!(time + 1_000 > true_time_ms(), "a query gets the time {time}");
                marks.take_after_outage(nodes[0], 20 * SECOND).await;
            }
            Self::Jump => jump(&mut marks, nodes[0]).await,
            Self::Slewing => {
                cluster.shut_down(nodes[0]).await;
                cluster.hardware[&nodes[1]].clocks.slew(elapsed());
                marks.take_for(10 * SECOND).await;
            }
            Self::LateCorrection => correct_late(&mut marks, 2 * HOUR).await,
            Self::CorrectionAndPause => correct_and_pause(&mut marks).await,
            Self::LongSleep => {
                sleep(10 * MINUTE).await;
                correct_late(&mut marks, 16 * HOUR).await;
            }
        }
        marks.take_for(SECOND).await;
        cluster.hardware.values().for_each(|hardware| hardware.clocks.correct(elapsed(), elapsed()));
    }
}

/// No lease that began at one of them may be shorter than asked.
struct Marks<'a> {
    cluster: &'a Arc<Cluster>,
    shard: GroupId,
    taken: Vec<Mark>,
    /// An earlier episode may have left cluster time ahead.
    lead_ms: u64,
}

impl Marks<'_> {
    async fn take(&mut self, node: Option<u64>) {
        let mark = Mark::take_at(self.cluster, self.shard, node).await;
        for earlier in &self.taken {
            let counted = mark.uptime.saturating_sub(earlier.uptime);
            let passed = mark.answered - earlier.sent;
            assert!(counted <= passed * 1_001 / 1_000 + PRECISION, "{passed:?} count as {counted:?}");
        }
        self.taken.push(mark);
    }

    async fn take_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep(fastrand::u32(..100) * MILLISECOND).await;
            self.take(None).await;
        }
    }

    fn check_time(&self, ahead: Duration) {
        for node in self.cluster.nodes() {
            let expected = true_time_ms() + ahead.as_millis() as u64;
            let time = self.cluster.clock(node).now_ms().unwrap();
            let is_right = (expected - 600..expected + self.lead_ms + 600).contains(&time);
            assert!(is_right, "node {node} has the time {time} at {expected}");
        }
    }

    /// Its beginning may be noticed an election timeout late.
    async fn take_after_outage(&mut self, node: u64, outage: Duration) {
        self.take(Some(node)).await;
        let [before, after] = self.taken.last_chunk().unwrap();
        let counted = after.uptime.saturating_sub(before.uptime);
        let available = (after.answered - before.sent).saturating_sub(outage);
        assert!(counted <= available + 2 * SECOND, "{counted:?} count, of which {outage:?} were an outage");
    }
}

async fn stop(marks: &mut Marks<'_>, nodes: &[u64], counts_monotonically: bool) {
    let Marks { cluster, shard, .. } = *marks;
    let length = fastrand::u32(5_000..20_000) * MILLISECOND;
    let clocks = || nodes.iter().map(|node| &cluster.hardware[node].clocks);
    oracle::note(format_args!("nodes {nodes:?} stop for {length:?}"));
    nodes.iter().for_each(|node| cluster.network.isolate(NodeId(*node)));
    clocks().for_each(|clocks| clocks.stop(elapsed()));
    sleep(length).await;
    for clocks in clocks() {
        clocks.jump(elapsed(), if counts_monotonically { length } else { Duration::ZERO });
        clocks.correct(elapsed(), elapsed());
    }
    cluster.network.heal();
    sleep(fastrand::choice([0, fastrand::u32(..400)]).unwrap() * MILLISECOND).await;
    // Placement may have replaced a node.
    let locals = cluster.locals(shard);
    let node = nodes.iter().find(|node| locals.contains_key(node)).or(locals.keys().next()).copied().unwrap();
    if nodes.len() > 1 {
        marks.take_after_outage(node, length).await;
    } else {
        marks.take(Some(node)).await;
    }
    marks.take_for(SECOND).await;
    if !counts_monotonically {
        sleep(58 * SECOND).await;
        marks.take_for(4 * SECOND).await;
    }
    marks.check_time(Duration::ZERO);
}

async fn jump(marks: &mut Marks<'_>, node: u64) {
    let clocks = &marks.cluster.hardware[&node].clocks;
    clocks.jump(elapsed(), 24 * HOUR);
    marks.take(Some(node)).await;
    marks.take_for(SECOND).await;
    marks.check_time(Duration::ZERO);
}

/// From the correction on, `now() + duration` is never reached early, and calls keep being answered.
async fn correct_and_pause(marks: &mut Marks<'_>) {
    let Marks { cluster, shard, .. } = *marks;
    let caller = cluster.any_caller(shard).await;
    let by_ms = 1_000 << fastrand::u32(..15);
    cluster.hardware.values().for_each(|it| _ = it.clock_error.send_replace(by_ms));
    let mut first = None;
    for round in 0..70 {
        if round == 10 {
            advance(3 * SECOND).await;
        }
        let sent = Instant::now();
        marks.take(None).await;
        let read = async || caller.handle.query(&Query::Time).await.ok();
        let now = Duration::from_millis(eventually("a query succeeds", read).await);
        assert!(sent.elapsed() < 8 * SECOND, "a call and a query take {:?}", sent.elapsed());
        let (began, start) = *first.get_or_insert((sent, now));
        let counted = now.saturating_sub(start);
        let passed = began.elapsed();
        assert!(counted <= passed * 1_001 / 1_000 + PRECISION, "{passed:?} count as {counted:?}");
        sleep(SECOND).await;
    }
}

/// Leases, queries and idempotency keys from before and after the correction last through the step.
async fn correct_late(marks: &mut Marks<'_>, by: Duration) {
    let Marks { cluster, shard, .. } = *marks;
    let caller = cluster.any_caller(shard).await;
    let call = async |key: &str| {
        let key = IdempotencyKey::new(key).unwrap();
        let call =
            async || caller.handle.call_with_key(key.clone(), &Command::Needs { version: 1 }).await.ok();
        eventually("a call with a key succeeds", call).await
    };
    let before = call("before").await;
    cluster.hardware.values().for_each(|it| _ = it.clock_error.send_replace(by.as_millis() as i64));
    marks.take_for(SECOND).await;
    let pending = call("pending").await;
    sleep(58 * SECOND).await;
    marks.take_for(4 * SECOND).await;
    if by > 15 * HOUR {
        marks.check_time(Duration::ZERO);
        let clock = cluster.clock(fastrand::choice(cluster.nodes()).unwrap());
        assert!(clock.alarms().concat().contains("step-time"), "{:?}", clock.alarms());
        clock.step_to_date().unwrap();
        marks.take_for(SECOND).await;
    }
    marks.check_time(by);
    assert_eq!([call("before").await, call("pending").await], [before, pending], "a retry is executed");
    let time = caller.handle.query(&Query::Time).await.unwrap();
    assert!(time + 1_000 > true_time_ms() + by.as_millis() as u64, "a query gets the time {time}");
}
