//! What each call keeps although it shares a batch with many others.

use std::{sync::Arc, time::Duration};

use paxos::{
    ApplyCommand, Group, GroupId, NodeId, Slot,
    node::AppliedEntry,
    service::{self, Error, Feed, IdempotencyKey},
    typed::decode_command,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    MILLISECOND, SECOND,
    clients::{Caller, interrupted},
    cluster::Cluster,
    faults::elect,
    hardware::Speed,
    journal::{Command, POISONOUS, Query},
    on_disk::SLOW,
    oracle,
};

/// So low that a command which is too large still shares its batch.
pub(crate) const MAX_COMMAND_BYTES: usize = 5_000;
/// The feed retains this many small calls.
const FEED_CALLS: usize = 90;
/// More than most calls take in a pack.
const CALL_BYTES: u64 = 48;
const TAKEN_KEY: &str = "taken";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Batches {
    /// Needs [`MAX_COMMAND_BYTES`], like the next two.
    Mixed,
    Failovers,
    Feed,
    Poisonous,
    Large,
    Unfilled,
}

impl Batches {
    pub(crate) async fn run(self, cluster: &Arc<Cluster>, shard: GroupId) {
        let remote = cluster.remote(shard).await;
        keyed(&remote, TAKEN_KEY, &Command::Needs { version: 1 }).await.unwrap();
        for is_remote in [false, true] {
            let local = fastrand::choice(cluster.locals(shard).into_values()).unwrap();
            let caller = if is_remote { &remote } else { &local };
            // The first answers open the handle's window.
            appends(caller, [0; 20]).join_all().await;
            match self {
                Self::Mixed => mixed(cluster, shard, caller).await,
                Self::Failovers => failovers(cluster, shard, caller, &remote).await,
                Self::Feed => feed(cluster, shard, caller).await,
                Self::Poisonous => poisonous(cluster, shard, caller, is_remote).await,
                Self::Large => large(cluster, shard, caller).await,
                Self::Unfilled => unfilled(cluster, caller, is_remote).await,
            }
            cluster.recover().await;
        }
    }
}

/// Counts the commands and requests of the replicas that run at its creation.
struct Meter {
    groups: Vec<Group>,
    before: (u64, u64),
}

impl Meter {
    fn start(cluster: &Cluster, shard: GroupId) -> Self {
        let groups = cluster.replicas(shard);
        Self { before: Self::read(&groups), groups }
    }

    fn read(groups: &[Group]) -> (u64, u64) {
        let metrics = || groups.iter().map(Group::metrics);
        let commands = metrics().map(|it| it.proposals_committed.get() + it.proposals_failed.get()).sum();
        (commands, metrics().map(|it| it.queue_delay.snapshot().count).sum())
    }

    /// About how many calls are in flight. The replica counts a pack as one command.
    async fn pending(&self) -> u64 {
        let mut pending = 0;
        for group in &self.groups {
            pending += group.status_without_digest().await.replica.pending_bytes as u64 / CALL_BYTES;
        }
        pending
    }

    /// Reads and retries count as batches too, so the true mean is higher.
    async fn expect_large_batches(self) {
        let pending = self.pending().await;
        let (commands, requests) = Self::read(&self.groups);
        let mean = (pending + commands - self.before.0) / (requests - self.before.1);
        oracle::note(format_args!("the mean batch has {mean} calls"));
        assert!(mean >= 20, "the mean batch has only {mean} calls");
    }
}

/// Submits the calls in order. Each returns when it was answered.
fn appends(caller: &Caller, sizes: impl IntoIterator<Item = usize>) -> JoinSet<Instant> {
    let timed = |bytes| {
        let call = caller.clone().append(bytes);
        async { call.await.map(|_| Instant::now()).unwrap() }
    };
    sizes.into_iter().map(timed).collect()
}

fn keyed(caller: &Caller, key: &str, command: &Command) -> impl Future<Output = Result<u64, Error>> + use<> {
    caller.handle.call_with_key(IdempotencyKey::new(key).unwrap(), command)
}

/// Whether a call has the outcome that it should. The only alternative is an error that a failover explains.
async fn ends_as(
    call: impl Future<Output = Result<u64, Error>>,
    is_expected: impl FnOnce(&Result<u64, Error>) -> bool,
) -> bool {
    let outcome = call.await;
    let is_expected = is_expected(&outcome);
    let is_excused = matches!(outcome, Err(Error::Unavailable(_) | Error::Unknown | Error::ReplyLost));
    assert!(is_expected || is_excused, "a call has the outcome of another: {outcome:?}");
    is_expected
}

fn is_rejected(reason: &'static str) -> impl FnOnce(&Result<u64, Error>) -> bool {
    move |outcome| matches!(outcome, Err(error @ Error::Rejected(_)) if error.to_string().contains(reason))
}

/// Submits `count` calls of all kinds. Each returns whether it [has its outcome](ends_as).
fn mix(caller: &Caller, count: usize) -> JoinSet<bool> {
    let mut calls = JoinSet::new();
    let mut last_keyed = oracle::unordered_id();
    for _ in 0..count {
        let append = |bytes| caller.clone().append(bytes);
        match fastrand::u8(..30) {
            kind @ 0..6 => {
                // Half of them repeat the last one.
                last_keyed = if kind < 3 { oracle::unordered_id() } else { last_keyed };
                let id = last_keyed;
                let call = keyed(caller, &format!("{id:?}"), &Command::Append(id, String::new()));
                calls.spawn(ends_as(call, move |outcome| {
                    oracle::index_of(id).is_some_and(|index| *outcome == Ok(index))
                }))
            }
            6 => {
                // The journal reports a violation if it executes this.
                let call = keyed(caller, TAKEN_KEY, &Command::Seal { upto: u64::MAX });
                calls.spawn(ends_as(call, |outcome| outcome.as_ref().is_err_and(Error::is_key_reused)))
            }
            7 => calls
                .spawn(ends_as(caller.handle.call(&Command::Needs { version: 3 }), is_rejected("version 3"))),
            8 => {
                let command = Command::Append(oracle::unordered_id(), "x".repeat(MAX_COMMAND_BYTES));
                calls.spawn(ends_as(caller.handle.call(&command), is_rejected("the limit is")))
            }
            9..13 => {
                let call = interrupted(ends_as(append(0), Result::is_ok));
                calls.spawn(async { call.await.unwrap_or(true) })
            }
            // A machine on disk reports a violation if it applies this in the event loop.
            13 => calls.spawn(ends_as(append(SLOW), Result::is_ok)),
            _ => calls.spawn(ends_as(append(0), Result::is_ok)),
        };
    }
    calls
}

async fn mixed(cluster: &Cluster, shard: GroupId, caller: &Caller) {
    let meter = Meter::start(cluster, shard);
    let outcomes = mix(caller, 600).join_all().await;
    assert!(!outcomes.contains(&false), "a call fails without a fault");
    meter.expect_large_batches().await;
}

/// The leader is lost while large batches are in flight.
async fn failovers(cluster: &Cluster, shard: GroupId, caller: &Caller, remote: &Caller) {
    for fault in 0..4 {
        let meter = Meter::start(cluster, shard);
        let leader = cluster.leader(shard).unwrap();
        let successor = *cluster.locals(shard).keys().find(|node| **node != leader).unwrap();
        cluster.set_disks(Speed::PerSync(5 * MILLISECOND));
        let bursts = [mix(caller, 300), mix(remote, 300)];
        let began = Instant::now();
        while meter.pending().await < 100 {
            assert!(began.elapsed() < SECOND, "no large batch is in flight");
            sleep(MILLISECOND).await;
        }
        meter.expect_large_batches().await;
        sleep(fastrand::u32(..5) * MILLISECOND).await;
        match fault {
            0 => elect(cluster, shard, successor).await,
            1 => cluster.break_connections(leader),
            2 => cluster.network.isolate(NodeId(leader)),
            _ => cluster.kill(leader).await,
        }
        sleep(3 * SECOND).await;
        cluster.end_faults().await;
        let mut outcomes = Vec::new();
        for burst in bursts {
            outcomes.extend(burst.join_all().await);
        }
        let served = outcomes.iter().filter(|is_expected| **is_expected).count();
        // A local handle ends with its node.
        assert!(served >= 250, "only {served} calls outlast fault {fault}");
        cluster.recover().await;
    }
}

/// A feed can resume after each call.
async fn feed(cluster: &Cluster, shard: GroupId, caller: &Caller) {
    let (first, mut position) = caller.handle.query_with_position(&Query::Executed).await.unwrap();
    let meter = Meter::start(cluster, shard);
    mix(caller, FEED_CALLS).join_all().await;
    meter.expect_large_batches().await;
    let end = caller.handle.query(&Query::Executed).await.unwrap();
    assert!(end - first > FEED_CALLS as u64 / 2);
    for index in first..end {
        let change = Feed::new(&caller.handle, position).next().await.unwrap();
        assert_eq!((Some(change.command), change.reply), (oracle::command(shard.0, index), Some(index)));
        position = change.position;
    }
}

/// An operator skips a command that halts the group. The calls of a local handle end with its node, so
/// only the log shows what has become of them.
async fn poisonous(cluster: &Cluster, shard: GroupId, caller: &Caller, is_remote: bool) {
    let first = caller.handle.query(&Query::Executed).await.unwrap();
    let meter = Meter::start(cluster, shard);
    let from =
        Slot(meter.groups.iter().map(|group| group.metrics().applied_index.get()).max().unwrap()).next();
    let poison = Command::Append(oracle::unordered_id(), "x".repeat(POISONOUS));
    let mut calls = JoinSet::new();
    let append = || ends_as(caller.clone().append(0), Result::is_ok);
    calls.extend((0..75).map(|_| append()));
    calls.spawn(ends_as(caller.handle.call(&poison), is_rejected("skipped")));
    calls.extend((0..75).map(|_| append()));
    sleep(SECOND).await;
    // A replica may not have learned that the command is chosen before the others have halted.
    let suspects = meter.groups.iter().find_map(|group| group.poison().borrow().clone()).unwrap().suspects;
    let [suspect] = &suspects[..] else { panic!("{} commands are suspected", suspects.len()) };
    assert_eq!(command_of(suspect), Some(poison));
    assert!(suspect.id.sequence >> 48 > 0, "the command was not within a pack");
    meter.groups[0].skip(suspect, false).await.unwrap();
    for node in cluster.locals(shard).into_keys() {
        cluster.kill(node).await;
    }
    cluster.recover().await;
    let outcomes = calls.join_all().await;
    assert!(!is_remote || !outcomes.contains(&false), "a call fails because of the skip");

    let replica = &cluster.replicas(shard)[0];
    let end = cluster.locals(shard)[&replica.node().0].handle.query(&Query::Executed).await.unwrap();
    let executed: Vec<_> = (first..end).filter_map(|index| oracle::command(shard.0, index)).collect();
    let entries = archived(replica, from).await;
    let entry = entries.iter().find(|entry| entry.slot == suspect.slot).unwrap();
    assert_eq!(entry.skipped, suspects, "the archive marks other commands as skipped");
    let neighbors: Vec<_> = entry.commands.iter().filter_map(command_of).collect();
    assert!(neighbors.len() >= 50, "the skipped command has only {} neighbors", neighbors.len());
    assert!(executed.windows(neighbors.len()).any(|run| run == neighbors), "a neighbor is not executed");
    let mut commands = entries.iter().flat_map(|entry| &entry.commands).filter_map(command_of);
    assert!(executed.iter().all(|command| commands.any(|it| it == *command)), "the archive lacks a call");
}

/// What the archive of `paxos-server` uploads.
async fn archived(replica: &Group, from: Slot) -> Vec<AppliedEntry> {
    let last = Slot(replica.metrics().applied_index.get());
    let mut subscription = replica.subscribe(from);
    let mut entries: Vec<AppliedEntry> = Vec::new();
    while entries.last().is_none_or(|entry| entry.slot < last) {
        entries.extend(subscription.next().await.unwrap());
    }
    entries
}

fn command_of(logged: &ApplyCommand) -> Option<Command> {
    decode_command(service::payload(&logged.payload)?).ok()
}

/// Small calls are answered while a large one that follows them is still being written.
async fn large(cluster: &Cluster, shard: GroupId, caller: &Caller) {
    const BYTES: u32 = 1 << 20;
    const PER_BYTE: Duration = Duration::from_nanos(100);

    let meter = Meter::start(cluster, shard);
    // The handle's window must have space for the large call. If the node refuses a part of the first burst, the
    // window opens again only with the next answer.
    appends(caller, [0; 600]).join_all().await;
    appends(caller, [0; 50]).join_all().await;
    cluster.set_disks(Speed::PerByte(PER_BYTE));
    let began = Instant::now();
    let small = appends(caller, [0; 150]);
    let large = appends(caller, [BYTES as usize]);
    let [small, large] =
        [small.join_all().await, large.join_all().await].map(|ends| ends.into_iter().max().unwrap() - began);
    oracle::note(format_args!("small calls take {small:?}, and the large one {large:?}"));
    assert!(large >= BYTES * PER_BYTE && small < large / 4, "small calls take {small:?} of {large:?}");
    meter.expect_large_batches().await;
}

/// With disks that take no time, a call takes only the round trip to its node, whatever came before it.
async fn unfilled(cluster: &Cluster, caller: &Caller, is_remote: bool) {
    let round_trip = 2 * u32::from(is_remote) * MILLISECOND;
    cluster.set_disks(Speed::PerSync(Duration::ZERO));
    for count in [1, 150, 1, 2, 150, 30, 1] {
        let began = Instant::now();
        let took = appends(caller, vec![0; count]).join_all().await.into_iter().max().unwrap() - began;
        assert!(took <= round_trip, "{count} calls take {took:?}");
    }
}
