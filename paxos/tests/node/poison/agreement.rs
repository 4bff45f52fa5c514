//! The agreement to skip a command, within one process.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Change, Group, MemorySnapshots, Node, NodeId, ProposeError, Read, ReadError, Slot,
    StateMachine, Storage,
    internal::{GroupExt as _, TypedGroup},
    node::{Config, Poison, PoisonState, SkipError},
    replay::replay,
    router::{MachineId, Router},
    service::{self, UnavailableCause},
    sessions::{Answer, Call, Command, Sessions},
    snapshot::{Metadata, SnapshotStore as _},
    typed::{Typed, encode_command},
};
use tokio::time::{Instant, sleep, timeout};

use super::Words;
use crate::{
    cluster::{GROUP, config, members, text},
    doubles::{Disk, Network, Snapshots},
    list::List,
};

/// Nodes 1 to 3 are the initial members.
#[derive(Default)]
struct Cluster {
    network: Network,
    stores: BTreeMap<u64, (Disk, MemorySnapshots)>,
    nodes: BTreeMap<u64, Node>,
    /// Replaces the tests' usual configuration.
    config: Option<Config>,
}

fn words(is_fixed: bool) -> Typed<Words> {
    Typed::new(Words { words: Vec::new(), is_fixed })
}

fn word(word: &str) -> Bytes {
    encode_command(&word.to_owned()).unwrap()
}

impl Cluster {
    async fn start<M: StateMachine>(machine: impl Fn() -> M) -> Self {
        let mut cluster = Self::default();
        cluster.restart_all(machine).await;
        for node in 1..=3 {
            cluster.group(node).read_barrier().await.unwrap();
        }
        cluster
    }

    /// Starts a node without the group, after crashing it if it is running.
    async fn restart_bare(&mut self, id: u64) -> &Node {
        self.crash(id).await;
        let (disk, snapshots) =
            self.stores.entry(id).or_insert_with(|| (Disk::new(id), MemorySnapshots::new())).clone();
        let config = self.config.clone().unwrap_or_else(config);
        let node = Node::builder(disk, self.network.transport()).config(config).snapshots(snapshots);
        self.nodes.entry(id).or_insert(node.spawn().await.unwrap())
    }

    async fn restart(&mut self, id: u64, machine: impl StateMachine) {
        let node = self.restart_bare(id).await;
        if id <= 3 {
            node.add_group(GROUP, members(1..=3), machine).await.unwrap();
        } else {
            node.join_group(GROUP, machine).await.unwrap();
        }
    }

    async fn restart_all<M: StateMachine>(&mut self, machine: impl Fn() -> M) {
        for node in 1..=3 {
            self.restart(node, machine()).await;
        }
    }

    async fn crash(&mut self, node: u64) {
        drop(self.nodes.remove(&node));
        sleep(Duration::from_millis(1)).await;
    }

    fn group(&self, node: u64) -> Group {
        self.nodes[&node].group(GROUP).unwrap()
    }

    fn poison(&self, node: u64) -> Option<Poison> {
        self.group(node).poison().borrow().clone()
    }

    /// Restarts halted nodes, as a supervisor would, until `nodes` are paused. Returns the first one's report.
    async fn supervise<M: StateMachine>(&mut self, nodes: &[u64], machine: impl Fn() -> M) -> Poison {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !nodes.iter().all(|node| self.poison(*node).is_some_and(|it| it.state == PoisonState::Paused)) {
            assert!(Instant::now() < deadline, "{:?}", nodes.iter().map(|node| self.poison(*node)));
            for node in nodes {
                if self.group(*node).halted().is_some() {
                    self.restart(*node, machine()).await;
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        self.poison(nodes[0]).unwrap()
    }

    /// A cluster whose log holds `first`, and then one entry with `a`, `panic` and `b`. All nodes are paused.
    async fn poisoned() -> (Self, ApplyCommand) {
        let mut cluster = Self::start(|| words(false)).await;
        cluster.group(1).propose(word("first")).await.unwrap();
        drop(cluster.group(1).propose_all(["a", "panic", "b"].map(word).into(), None));
        let poison = cluster.supervise(&[1, 2, 3], || words(false)).await;
        let [command] = <[_; 1]>::try_from(poison.suspects).unwrap();
        (cluster, command)
    }

    /// From the node's next start, its store has a snapshot and no other record.
    async fn keep_only_a_snapshot(&mut self, node: u64) {
        let upto = self.group(node).save_snapshot().await.unwrap();
        let store = &mut self.stores.get_mut(&node).unwrap().1;
        let only_snapshot = MemorySnapshots::new();
        only_snapshot
            .store_chunk(GROUP, upto, 0, store.read_chunk(GROUP, upto, 0, 1 << 20).unwrap())
            .unwrap();
        *store = only_snapshot;
    }

    /// Then proposes `c`, repairs the network, and returns the new replica's words.
    async fn remove_restart_and_join(&mut self, node: u64) -> String {
        self.nodes[&node].remove_group(GROUP).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        self.restart_bare(node).await.join_group(GROUP, words(true)).await.unwrap();
        self.group(1).propose(word("c")).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        self.network.restore_links();
        self.words(node).await
    }

    async fn words(&self, node: u64) -> String {
        for _ in 0..20 {
            match TypedGroup::<Words>::new(self.group(node)).query(Read::Linearizable, &()).await {
                Ok(words) => return words,
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
        panic!("node {node} serves no read: {:?}", self.group(node).status().await)
    }
}

fn objections(error: SkipError) -> String {
    assert!(matches!(error, SkipError::Unconfirmed { .. }), "{error}");
    error.to_string()
}

#[tokio::test(start_paused = true)]
async fn a_paused_node_names_the_command_and_rejects_requests_that_would_wait() {
    let (cluster, command) = Cluster::poisoned().await;
    assert_eq!(command.payload, word("panic"));
    let group = cluster.group(2);
    let status = group.status().await;
    assert_eq!(status.halted, None);
    let why = status.paused.unwrap();
    assert!(why.contains(&format!("command {} in slot {}", command.id, command.slot)), "{why}");
    assert_eq!(group.halted(), None, "a service that exits when its group halts must stay up");
    let Err(ProposeError::Stopped(refusal)) = group.propose(word("c")).await else { panic!() };
    let refused = group.read_barrier().await.unwrap_err();
    assert_eq!(refused, ReadError::Stopped(refusal));
    assert_eq!(refused.to_string(), format!("the node has stopped: {why}"));
    assert_eq!(service::Error::from(refused).unavailable_cause(), Some(UnavailableCause::Paused));
    let stale = TypedGroup::<Words>::new(group).query(Read::Stale { at_least: Slot::ZERO }, &()).await;
    assert_eq!(stale.unwrap(), "first");
}

#[tokio::test(start_paused = true)]
async fn a_paused_leader_hands_over_once_it_has_a_successor() {
    let (mut cluster, command) = Cluster::poisoned().await;
    // A node that does not know that the command is chosen can be elected before it pauses.
    for node in 1..=3 {
        cluster.restart(node, words(false)).await;
        cluster.group(node).wait_halted().await;
        cluster.crash(node).await;
        cluster.stores[&node].0.forget_chosen(GROUP, command.slot);
    }
    cluster.restart_all(|| words(false)).await;
    sleep(Duration::from_secs(5)).await;
    let leader = cluster.group(1).leader().borrow().unwrap();
    assert_eq!(cluster.poison(leader.node.0).unwrap().state, PoisonState::Paused);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(*cluster.group(1).leader().borrow(), Some(leader), "a paused node is no successor");

    let successor = leader.node.0 % 3 + 1;
    cluster.restart(successor, words(true)).await;
    sleep(Duration::from_secs(5)).await;
    assert!(cluster.group(successor).is_leader());
}

#[tokio::test(start_paused = true)]
async fn a_skip_keeps_the_rest_of_the_entry_and_outlasts_a_fix_of_the_bug() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(2).skip(&command, false).await.unwrap();
    cluster.group(3).skip(&command, false).await.unwrap();
    for node in 1..=3 {
        assert_eq!((cluster.words(node).await.as_str(), cluster.poison(node)), ("first a b", None));
    }
    cluster.restart_all(|| words(true)).await;
    assert_eq!(cluster.words(1).await, "first a b");
}

#[tokio::test(start_paused = true)]
async fn a_skip_reaches_new_and_rebuilt_replicas_before_the_log_does() {
    let (mut cluster, command) = Cluster::poisoned().await;
    let group = cluster.group(1);
    group.skip(&command, false).await.unwrap();
    cluster.words(1).await;
    cluster.restart(4, words(true)).await;
    let version = group.membership().borrow().version;
    let add = Change::AddLearner { node: NodeId(4), address: "node-4".into() };
    group.change_membership(version, vec![add], false).await.unwrap();
    assert_eq!(cluster.words(4).await, "first a b");
    cluster.stores.insert(3, (Disk::another(3), MemorySnapshots::new()));
    cluster.restart(3, words(true)).await;
    assert_eq!(cluster.words(3).await, "first a b");
}

#[tokio::test(start_paused = true)]
async fn a_new_sole_member_catches_up_from_former_members_that_have_restarted() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(1).skip(&command, false).await.unwrap();
    let replica = paxos::core::Config { snapshot_entries: 1, keep_entries: 0, ..config().replica };
    cluster.config = Some(Config { replica, ..config() });
    cluster.restart_all(|| words(true)).await;
    sleep(Duration::from_secs(5)).await;
    let group = cluster.group(1);
    group.propose(word("c")).await.unwrap();
    sleep(Duration::from_secs(5)).await;

    let snapshots = Snapshots::default();
    let new = Node::builder(Disk::new(4), cluster.network.transport()).config(config());
    let new = new.snapshots(snapshots.clone()).spawn().await.unwrap();
    new.join_group(GROUP, words(true)).await.unwrap();
    cluster.nodes.insert(4, new);
    cluster.network.cut_off(4);
    let node = NodeId(4);
    let mut changes = vec![Change::AddLearner { node, address: "node-4".into() }, Change::Promote { node }];
    changes.extend((1..=3).map(|node| Change::Remove { node: NodeId(node) }));
    let version = group.membership().borrow().version;
    // The result stays unknown until node 4 has caught up.
    let _ = group.change_membership(version, changes, true).await;
    assert!(group.membership().borrow().voters().eq([node]));
    snapshots.fail(true);
    cluster.network.reconnect(4);
    sleep(Duration::from_secs(5)).await;
    let status = cluster.group(4).status().await.replica;
    assert!(status.chosen == Slot::ZERO && status.known > command.slot, "{status:?}");

    cluster.restart_all(|| words(true)).await;
    snapshots.fail(false);
    assert_eq!(cluster.words(4).await, "first a b c");
}

#[tokio::test(start_paused = true)]
async fn a_silent_voter_prevents_a_skip_unless_it_is_forced_and_follows_when_it_returns() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.crash(3).await;
    let error = objections(cluster.group(1).skip(&command, false).await.unwrap_err());
    assert!(error.starts_with("not skipped: node 3 did not answer"), "{error}");
    cluster.network.cut_off(2);
    objections(cluster.group(1).skip(&command, true).await.unwrap_err());
    cluster.network.reconnect(2);
    cluster.group(1).skip(&command, true).await.unwrap();
    assert_eq!(cluster.words(2).await, "first a b");
    // It may reach the command in its own log before it hears of the decision.
    for _ in 0..2 {
        cluster.restart(3, words(false)).await;
        sleep(Duration::from_secs(2)).await;
    }
    assert_eq!(cluster.words(3).await, "first a b");
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_has_applied_the_command_objects_and_is_quarantined_if_overruled() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.restart(3, words(true)).await;
    assert_eq!(cluster.words(3).await, "first a panic b");
    let error = objections(cluster.group(1).skip(&command, false).await.unwrap_err());
    assert!(error.starts_with("not skipped: node 3 has applied the command"), "{error}");
    cluster.group(1).skip(&command, true).await.unwrap();
    assert!(cluster.group(3).wait_halted().await.contains("quarantined"));
    assert_eq!(cluster.words(1).await, "first a b");
}

#[tokio::test(start_paused = true)]
async fn a_refused_skip_leaves_the_nodes_free_to_apply_the_command_after_a_fix() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.crash(3).await;
    objections(cluster.group(1).skip(&command, false).await.unwrap_err());
    cluster.restart_all(|| words(true)).await;
    assert_eq!(cluster.words(1).await, "first a panic b");
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_command_that_fails_only_on_replay_is_not_skipped_unasked() {
    let mut cluster = Cluster::start(|| words(true)).await;
    cluster.group(1).propose(word("panic")).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    cluster.restart_all(|| words(false)).await;
    let poison = cluster.supervise(&[1, 2, 3], || words(false)).await;
    let error = objections(cluster.group(1).skip(&poison.suspects[0], false).await.unwrap_err());
    assert!(error.contains("node 1 applied the command before its last restart"), "{error}");
    cluster.group(1).skip(&poison.suspects[0], true).await.unwrap();
    assert_eq!(cluster.words(2).await, "");
}

#[tokio::test(start_paused = true)]
async fn halted_groups_agree_and_continue_after_one_restart() {
    let mut cluster = Cluster::start(|| words(false)).await;
    drop(cluster.group(1).propose_all(["panic", "a"].map(word).into(), None));
    sleep(Duration::from_secs(5)).await;
    let (node, poison) = (1..=3).find_map(|node| Some((node, cluster.poison(node)?))).unwrap();
    assert_eq!((poison.state, Some(poison.description)), (PoisonState::Failed, cluster.group(node).halted()));
    cluster.group(node).skip(&poison.suspects[0], false).await.unwrap();
    cluster.restart_all(|| words(false)).await;
    assert_eq!(cluster.words(1).await, "a");
}

#[tokio::test(start_paused = true)]
async fn each_of_two_poison_commands_in_one_entry_needs_its_own_skip() {
    let mut cluster = Cluster::start(|| words(false)).await;
    drop(cluster.group(1).propose_all(["panic", "a", "panic"].map(word).into(), None));
    for _ in 0..2 {
        let poison = cluster.supervise(&[1, 2, 3], || words(false)).await;
        cluster.group(1).skip(&poison.suspects[0], false).await.unwrap();
    }
    assert_eq!(cluster.words(1).await, "a");
}

#[tokio::test(start_paused = true)]
async fn all_commands_of_the_entry_are_suspects_if_the_machine_tracks_none() {
    let mut cluster = Cluster::start(List::default).await;
    drop(cluster.group(1).propose_all(["a", "fail", "b"].map(text).into(), None));
    let poison = cluster.supervise(&[1, 2, 3], List::default).await;
    assert_eq!(poison.suspects.iter().map(|it| &it.payload).collect::<Vec<_>>(), ["a", "fail", "b"]);
    cluster.group(1).skip(&poison.suspects[1], false).await.unwrap();
    assert_eq!(cluster.group(1).query(Read::Linearizable, Bytes::new()).await.unwrap(), "a b");
}

#[tokio::test(start_paused = true)]
async fn a_pause_after_errors_ends_by_itself() {
    let mut cluster = Cluster::start(List::default).await;
    drop(cluster.group(1).propose(text("fail")));
    cluster.supervise(&[1, 2, 3], List::default).await;
    assert!(cluster.group(1).wait_halted().await.contains("asked to fail"));
}

#[tokio::test(start_paused = true)]
async fn a_retry_in_the_same_session_is_not_executed() {
    let machine = || Router::new().machine(MachineId(1), Sessions::new(words(false)));
    let routed = |command: Bytes| Bytes::from([&[1], &command[..]].concat());
    let mut cluster = Cluster::start(machine).await;
    let open = Command::Open { ttl_ms: 60_000, stamp_ms: 1 }.encode();
    let opened = cluster.group(1).propose(routed(open)).await.unwrap();
    let Some(Answer::Opened(session)) = Answer::decode(&opened.slice(1..)) else { panic!("{opened:?}") };
    let call = |stamp_ms| routed(Call { session, sequence: 1, acked: 1, stamp_ms }.encode(&word("panic")));
    // The first retry is already in the log when the group halts.
    drop(cluster.group(1).propose_all(vec![call(2), call(3)], None));
    let poison = cluster.supervise(&[1, 2, 3], machine).await;
    cluster.group(1).skip(&poison.suspects[0], false).await.unwrap();
    let answer = cluster.group(2).propose(call(4)).await.unwrap();
    assert!(Answer::is_skipped(&answer[1..]), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn an_offline_replay_stops_before_a_poison_command_until_it_is_skipped() {
    for is_skipped in [false, true] {
        let (mut cluster, command) = Cluster::poisoned().await;
        if is_skipped {
            cluster.group(1).skip(&command, false).await.unwrap();
        }
        cluster.crash(1).await;
        let (mut disk, snapshots) = cluster.stores.remove(&1).unwrap();
        let recovered = disk.recover().await.unwrap();
        let mut machine = words(false);
        let replayed = replay(&mut disk, &snapshots, GROUP, &recovered.groups[&GROUP], &mut machine).await;
        let gap = replayed.unwrap().gap;
        let words = machine.state().words.join(" ");
        if is_skipped {
            assert_eq!((gap, words.as_str()), (None, "first a b"));
        } else {
            assert!(gap.unwrap().contains("panicked repeatedly while applying command"));
            assert_eq!(words, "first");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_gets_a_poisoned_entry_only_after_the_skip() {
    let (cluster, command) = Cluster::poisoned().await;
    let mut subscription = cluster.group(2).subscribe(command.slot);
    assert!(timeout(Duration::from_secs(1), subscription.next()).await.is_err());
    cluster.group(1).skip(&command, false).await.unwrap();
    let entry = subscription.next().await.unwrap().remove(0);
    assert!(entry.commands.into_iter().map(|command| command.payload).eq(["a", "b"].map(word)));
    assert_eq!(entry.skipped, [command]);
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_has_applied_the_command_prevents_a_skip_unless_it_is_forced() {
    let mut cluster = Cluster::start(|| words(false)).await;
    cluster.restart(4, words(true)).await;
    sleep(Duration::from_secs(3)).await;
    let group = cluster.group(1);
    let version = group.membership().borrow().version;
    let add = Change::AddLearner { node: NodeId(4), address: "node-4".into() };
    group.change_membership(version, vec![add], false).await.unwrap();
    drop(group.propose_all(["a", "panic", "b"].map(word).into(), None));
    let command = cluster.supervise(&[1, 2, 3], || words(false)).await.suspects.remove(0);
    sleep(Duration::from_secs(3)).await;
    let error = objections(cluster.group(1).skip(&command, false).await.unwrap_err());
    assert!(error.starts_with("not skipped: node 4 has applied the command"), "{error}");
    cluster.group(1).skip(&command, true).await.unwrap();
    assert_eq!(cluster.words(1).await, "a b");
}

#[tokio::test(start_paused = true)]
async fn a_command_that_was_acknowledged_just_before_a_crash_is_not_skipped_unasked() {
    let mut cluster = Cluster::start(|| words(true)).await;
    cluster.group(1).propose(word("panic")).await.unwrap();
    cluster.restart_all(|| words(false)).await;
    let poison = cluster.supervise(&[1, 2, 3], || words(false)).await;
    let error = objections(cluster.group(1).skip(&poison.suspects[0], false).await.unwrap_err());
    assert!(error.contains("node 1 cannot confirm: it crashed without a record"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_crash_before_the_command_was_proposed_does_not_prevent_its_skip() {
    let mut cluster = Cluster::start(|| words(false)).await;
    cluster.group(1).propose(word("first")).await.unwrap();
    cluster.restart_all(|| words(false)).await;
    sleep(Duration::from_secs(5)).await;
    drop(cluster.group(1).propose(word("panic")));
    let poison = cluster.supervise(&[1, 2, 3], || words(false)).await;
    cluster.group(1).skip(&poison.suspects[0], false).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_removed_learns_of_the_skip_again() {
    for is_fenced in [false, true] {
        let (mut cluster, command) = Cluster::poisoned().await;
        let group = cluster.group(1);
        let node = NodeId(3);
        group.skip(&command, false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(group.fence_for(node), None, "it is a voter");
        let version = group.membership().borrow().version;
        group.change_membership(version, vec![Change::Remove { node }], false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        cluster.nodes[&3].remove_group(GROUP).await.unwrap();
        match group.fence_for(node).unwrap() {
            fence if is_fenced => cluster.nodes[&3].rejoin_group(GROUP, fence, words(true)).await.unwrap(),
            _ => cluster.nodes[&3].join_group(GROUP, words(true)).await.unwrap(),
        };
        let add = Change::AddLearner { node, address: "node-3".into() };
        group.change_membership(version + 1, vec![add], false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.words(3).await, "first a b");
        assert_eq!(cluster.group(3).status().await.replica.snapshot > command.slot, is_fenced);
        cluster.restart(3, words(true)).await;
        assert_eq!(cluster.words(3).await, "first a b");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_removed_learns_of_the_skip_after_an_unnoticed_restart() {
    for was_running in [false, true] {
        let (mut cluster, command) = Cluster::poisoned().await;
        cluster.group(1).skip(&command, false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        cluster.network.hide_crashes();
        cluster.network.drop_beats_of(3);
        if !was_running {
            cluster.restart_bare(3).await;
        }
        assert_eq!(cluster.remove_restart_and_join(3).await, "first a b c");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_remembers_a_skip_whose_record_is_damaged_or_missing() {
    for is_damaged in [false, true] {
        let (mut cluster, command) = Cluster::poisoned().await;
        cluster.group(1).skip(&command, false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        cluster.network.hide_crashes();
        cluster.network.drop_beats_of(3);
        if is_damaged {
            cluster.stores[&3]
                .1
                .metadata()
                .unwrap()
                .write_metadata(GROUP, Metadata::Skips, b"damaged")
                .unwrap();
        } else {
            cluster.keep_only_a_snapshot(3).await;
        }
        cluster.restart_bare(3).await;
        assert_eq!(cluster.remove_restart_and_join(3).await, "first a b c");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_while_the_tombstone_waits_for_the_disk_loses_no_skip() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(1).skip(&command, false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    cluster.network.hide_crashes();
    cluster.network.drop_beats_of(3);
    cluster.stores[&3].0.write_takes(Duration::from_hours(1));
    timeout(Duration::from_secs(5), cluster.nodes[&3].remove_group(GROUP)).await.unwrap_err();
    cluster.stores[&3].0.write_takes(Duration::ZERO);
    cluster.restart_bare(3).await;
    assert_eq!(cluster.remove_restart_and_join(3).await, "first a b c");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_crash_at_any_write_of_a_removal_leaves_no_log_that_replays_a_skipped_command() {
    // The snapshots are deleted while a slow write is under way.
    for (millis, writes) in (0..5).map(|writes| (100, writes)).chain([(2_000, 1)]) {
        let (mut cluster, command) = Cluster::poisoned().await;
        cluster.group(1).skip(&command, false).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        cluster.network.cut_off(3);
        let write = Duration::from_millis(millis);
        cluster.stores[&3].0.write_takes(write);
        let _ = timeout(write * writes + write * 3 / 4, cluster.nodes[&3].remove_group(GROUP)).await;
        cluster.stores[&3].0.write_takes(Duration::ZERO);
        match cluster.restart_bare(3).await.join_group(GROUP, words(false)).await {
            Ok(group) => {
                sleep(Duration::from_secs(1)).await;
                assert_eq!(group.halted(), None, "after {writes} writes");
            }
            Err(error) => assert!(error.to_string().contains("remove_group again"), "{error}"),
        }
        cluster.network.reconnect(3);
        assert_eq!(cluster.remove_restart_and_join(3).await, "first a b c");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_lost_the_decision_in_an_unnoticed_restart_is_quarantined() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(1).skip(&command, false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    cluster.network.hide_crashes();
    cluster.stores.get_mut(&3).unwrap().1 = MemorySnapshots::new();
    cluster.restart(3, words(true)).await;
    sleep(Duration::from_secs(2)).await;
    assert!(cluster.group(3).halted().unwrap().contains("quarantined"));
}

#[tokio::test(start_paused = true)]
async fn a_group_with_a_skip_can_be_removed_and_created_again() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(1).skip(&command, false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    for node in cluster.nodes.values() {
        node.remove_group(GROUP).await.unwrap();
    }
    cluster.restart_all(|| words(true)).await;
    sleep(Duration::from_secs(5)).await;
    cluster.group(1).propose(word("new")).await.unwrap();
    assert_eq!(cluster.words(3).await, "new");
    assert!(cluster.group(3).skipped().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_carries_the_decision() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(1).skip(&command, false).await.unwrap();
    cluster.words(3).await;
    cluster.keep_only_a_snapshot(3).await;
    cluster.restart_all(|| words(true)).await;
    assert_eq!(cluster.words(3).await, "first a b");
}

#[tokio::test(start_paused = true)]
async fn the_decision_of_another_bootstrap_is_ignored() {
    let (mut cluster, command) = Cluster::poisoned().await;
    cluster.group(1).skip(&command, false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    cluster.nodes.clear();
    let first = cluster.stores.remove(&3).unwrap();
    for node in 1..=3 {
        cluster.stores.insert(node, (Disk::another(node), MemorySnapshots::new()));
        cluster.restart(node, words(true)).await;
    }
    for _ in 0..command.slot.0 {
        cluster.group(1).propose(word("new")).await.unwrap();
    }
    // A new group gets its identity within an election timeout.
    sleep(Duration::from_secs(5)).await;
    cluster.stores.insert(3, first);
    cluster.restart(3, words(true)).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!([1, 2].map(|node| cluster.group(node).halted()), [None, None]);
    assert!(!cluster.nodes[&1].strangers().is_empty());
}
