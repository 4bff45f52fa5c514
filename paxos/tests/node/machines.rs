//! Unusual state machines: ones that block, write unusable snapshots, or receive commands of a newer version.

use std::time::Duration;

use bytes::Bytes;
use paxos::{
    Chosen, Group, GroupId, MachineError, MemorySnapshots, Node, Read, Slot, SnapshotError, StateMachine,
    alarm::AlarmKind,
    internal::TypedGroup,
    node::{Condition, Config},
    typed::{Typed, TypedError, TypedStateMachine, encode_command},
};
use serde::{Deserialize, Serialize};
use tokio::{
    runtime::Handle,
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
};

use crate::{
    cluster::{GROUP, config, members, text},
    doubles::{Disk, Network},
    list::List,
};

/// A list that signals when `apply` starts and then blocks until it is released.
struct Waits {
    list: List,
    begun: UnboundedSender<()>,
    may: UnboundedReceiver<()>,
}

impl StateMachine for Waits {
    paxos::forward_state_machine!(self.list, except may_block, apply);

    fn may_block(&self) -> bool {
        true
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        if !chosen.commands.is_empty() {
            let _ = self.begun.send(());
            Handle::current().block_on(self.may.recv());
        }
        self.list.apply(chosen, replies)
    }
}

#[tokio::test]
async fn a_blocked_machine_stalls_neither_other_groups_nor_its_own_votes() {
    let (begun, mut has_begun) = unbounded_channel();
    let (may_go_on, may) = unbounded_channel();
    let config = Config { storage_thread: true, ..config() };
    let node = Node::builder(Disk::new(1), Network::default().transport())
        .config(config)
        .snapshots(MemorySnapshots::new())
        .spawn()
        .await
        .unwrap();
    let machine = Waits { list: List::default(), begun, may };
    let slow = node.add_group(GROUP, members([1]), machine).await.unwrap();
    let quick = node.add_group(GroupId(2), members([1]), List::default()).await.unwrap();

    let first = slow.propose(text("a"));
    has_begun.recv().await.unwrap();
    let second = slow.propose(text("b"));
    let read = slow.query(Read::Linearizable, Bytes::new());
    assert_eq!(quick.propose(text("x")).await.unwrap(), "1", "both groups share one thread");
    assert!(slow.is_leader() && slow.status().await.halted.is_none());

    may_go_on.send(()).unwrap();
    assert_eq!(first.await.unwrap(), "1");
    may_go_on.send(()).unwrap();
    assert_eq!(second.await.unwrap(), "2");
    assert!(read.await.unwrap().starts_with(b"a"));

    let third = slow.propose(text("c"));
    has_begun.recv().await.unwrap();
    has_begun.recv().await.unwrap();
    let go_on = async { may_go_on.send(()).unwrap() };
    let (third, saved, ()) = tokio::join!(third, slow.save_snapshot(), go_on);
    assert_eq!(third.unwrap(), "3");
    assert!(saved.unwrap() >= Slot(2));
    node.shutdown().await.unwrap();
}

/// A machine whose snapshots omit the field `commands`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Forgetful {
    sum: u64,
    #[serde(skip)]
    commands: u64,
}

impl TypedStateMachine for Forgetful {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.sum += add;
        // Zero resets the counter, so that a snapshot round-trips again.
        self.commands = if add == 0 { 0 } else { self.commands + 1 };
        self.sum
    }

    fn query(&self, (): ()) -> u64 {
        self.commands
    }

    fn is_same(&self, read_back: &Self) -> bool {
        self == read_back
    }
}

async fn forgetful() -> (Node, Group) {
    let mut config = config();
    config.replica.snapshot_entries = 20;
    config.replica.keep_entries = 5;
    let node = Node::builder(Disk::new(1), Network::default().transport())
        .config(config)
        .snapshots(MemorySnapshots::new())
        .spawn()
        .await
        .unwrap();
    let group = node.add_group(GROUP, members([1]), Typed::new(Forgetful::default())).await.unwrap();
    (node, group)
}

#[tokio::test(start_paused = true)]
async fn the_log_is_not_trimmed_until_a_snapshot_round_trips() {
    let (node, group) = forgetful().await;
    let typed = TypedGroup::<Forgetful>::new(group.clone());
    for _ in 0..100 {
        typed.propose_within(&1, Duration::from_secs(9)).await.unwrap();
    }
    let refused = group.save_snapshot().await.unwrap_err();
    assert!(matches!(&refused, SnapshotError::Source(why) if why.contains("is_same")), "{refused}");
    let status = group.status().await;
    assert!(status.snapshots_off.unwrap().contains("cannot be read back"));
    assert_eq!((status.replica.snapshot, status.replica.trimmed), (Slot::ZERO, Slot::ZERO));
    assert_eq!(group.metrics().alarms.get(), 1);
    let kinds = || group.alarms().list().iter().map(|alarm| alarm.kind).collect::<Vec<_>>();
    assert_eq!(kinds(), [AlarmKind::SnapshotsFail]);
    assert!(
        node.prometheus().contains(r#"paxos_alarm{group="1",kind="snapshots_fail",severity="warning"} 1"#)
    );

    typed.propose(&0).await.unwrap();
    group.save_snapshot().await.unwrap();
    let status = group.status().await;
    assert_eq!((status.snapshots_off, kinds()), (None, Vec::new()));
    assert!(status.replica.snapshot > Slot(100) && status.halted.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_command_of_a_newer_version_halts_the_group_with_the_reason() {
    let (_node, group) = forgetful().await;
    let typed = TypedGroup::<Forgetful>::new(group.clone());
    let garbage = group.propose(text("\u{7f}garbage")).await.unwrap();
    assert!(matches!(paxos::typed::decode_reply::<u64>(&garbage), Err(TypedError::Malformed(_))));
    assert_eq!(typed.propose(&5).await, Ok(5), "a command that no version can decode changes nothing");
    group.propose(encode_command(&String::from("times 3")).unwrap()).await.unwrap_err();
    let why = group.halted().unwrap();
    assert!(why.contains("this version of the service cannot read") && why.contains("Group::skip"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn wait_halted_returns_when_the_machine_or_the_disk_fails_or_the_node_stops() {
    let disk = Disk::new(1);
    let (node, group) = crate::cluster::alone(config(), &disk).await;
    let other = node.add_group(GroupId(2), members([1]), List::default()).await.unwrap();
    let halted = tokio::spawn(group.wait_halted());
    group.propose(text("a")).await.unwrap();
    assert!(!halted.is_finished());
    group.propose(text("fail")).await.unwrap_err();
    let why = halted.await.unwrap();
    assert!(why.starts_with("state machine failed: asked to fail (while applying slot "), "{why}");
    assert_eq!(group.wait_halted().await, why, "also after the halt");
    let kinds: Vec<_> = group.alarms().list().iter().map(|alarm| alarm.kind).collect();
    assert_eq!(kinds, [AlarmKind::Halted, AlarmKind::PoisonCommand]);
    assert!(group.condition().needs_restart());
    assert_eq!((other.condition(), other.alarms().list()), (Condition::Serving, Vec::new()));

    disk.fail(crate::doubles::Fault::Broken);
    other.propose(text("a")).await.unwrap_err();
    assert_eq!(other.wait_halted().await, node.halted().await);

    let (node, group) = crate::cluster::alone(config(), &Disk::new(1)).await;
    let (why, stopped) = tokio::join!(group.wait_halted(), node.shutdown());
    assert_eq!((why.as_str(), stopped.is_ok()), ("the node was shut down", true));
}
