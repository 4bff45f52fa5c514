//! Slow commands, `apply` calls and queries on a machine that does not declare `may_block`. These tests use
//! current-thread runtimes and the real clock.

use std::{sync::Arc, thread, time::Duration};

use bytes::Bytes;
use paxos::{
    Ballot, Group, GroupId, Member, Membership, Node, NodeId, Read, StateMachine,
    node::{Config, PeerEvent},
    router::{MachineId, Router},
    sessions::{Call, Command, SessionId, Sessions},
};
use paxos_transports::tcp::{Tcp, TcpConfig};
use tokio::{
    runtime::Builder,
    sync::{broadcast, oneshot},
    time::{sleep, timeout},
};

use crate::{
    cluster::{GROUP, config, members, text},
    doubles::{Disk, Gate, Network},
    list::List,
};

const OTHER: GroupId = GroupId(2);

/// Long enough that a loaded host causes no election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Longer than any randomized election timeout.
const STALL: Duration = Duration::from_millis(2_500);

fn threaded() -> Config {
    Config { storage_thread: true, ..config() }
}

/// A node with two groups. Like a separate process, it has its own thread and runtime.
struct Process {
    group: Group,
    other: Group,
    gate: Arc<Gate>,
    peer_events: broadcast::Receiver<PeerEvent>,
    /// The node stops when this is dropped.
    _running: oneshot::Sender<()>,
}

impl Process {
    async fn start(id: u64, config: Config, transport: Tcp, membership: Membership) -> Self {
        let (started, process) = oneshot::channel();
        let run = async move {
            let node = Node::spawn(config, Disk::new(id), transport).await.unwrap();
            let (machine, gate) = List::gated();
            let group = node.add_group(GROUP, membership.clone(), machine).await.unwrap();
            let other = node.add_group(OTHER, membership, List::default()).await.unwrap();
            let (running, stopped) = oneshot::channel();
            let peer_events = node.peer_events();
            let _ = started.send(Self { group, other, gate, peer_events, _running: running });
            let _ = stopped.await;
        };
        thread::spawn(|| Builder::new_current_thread().enable_all().build().unwrap().block_on(run));
        process.await.unwrap()
    }
}

/// Three nodes over TCP. The first one leads both groups, which have applied one command.
async fn processes(election_timeout: Duration) -> Vec<Process> {
    let mut config = Config { seed: None, ..threaded() };
    config.replica.election_timeout = election_timeout;
    config.replica.heartbeat_interval = election_timeout / 10;
    let tcp = TcpConfig { silence_timeout: Duration::from_mins(1), ..TcpConfig::new("127.0.0.1:0") };
    let transports = [1, 2, 3].map(|id| (id, Tcp::bind(tcp.clone()).unwrap()));
    let voters = transports.iter().map(|(id, tcp)| Member::voter(NodeId(*id), tcp.local_addr().to_string()));
    let membership = Membership::new(voters);
    let mut processes = Vec::new();
    for (id, transport) in transports {
        processes.push(Process::start(id, config.clone(), transport, membership.clone()).await);
    }
    for group in [&processes[0].group, &processes[0].other] {
        group.propose(text("ready")).await.unwrap();
        while !group.is_leader() {
            let _ = group.transfer_leadership(NodeId(1)).await;
            sleep(Duration::from_millis(10)).await;
        }
    }
    for process in &mut processes {
        process.group.read_barrier().await.unwrap();
        process.other.read_barrier().await.unwrap();
        process.peer_events = process.peer_events.resubscribe();
    }
    processes
}

/// The promised ballot and the number of leader changes of every replica, once it has caught up.
async fn ballots(processes: &[Process]) -> Vec<(Ballot, u64)> {
    let mut ballots = Vec::new();
    for group in processes.iter().flat_map(|process| [&process.group, &process.other]) {
        group.read_barrier().await.unwrap();
        ballots.push((group.status().await.replica.promised, group.metrics().leader_changes.get()));
    }
    ballots
}

async fn until_first_node_is_replaced(group: &Group) {
    let mut leader = group.leader();
    let elected = leader.wait_for(|ballot| ballot.is_some_and(|ballot| ballot.node != NodeId(1)));
    timeout(Duration::from_mins(1), elected).await.expect("a new leader").unwrap();
}

#[tokio::test]
async fn an_undeclared_long_command_causes_no_election() {
    let mut processes = processes(ELECTION_TIMEOUT).await;
    let before = ballots(&processes).await;
    // Test both kinds of group: a quiesced one relies on node heartbeats, and an active one on its own.
    while !processes[0].other.status().await.replica.resting {
        sleep(Duration::from_millis(10)).await;
    }
    let reply = processes[0].group.propose(text("wait"));
    for stalled in [&processes[..1], &processes[1..]] {
        for process in stalled {
            process.gate.until_blocked().await;
        }
        sleep(STALL).await;
        for process in stalled {
            process.gate.open();
        }
    }
    assert_eq!(reply.await.unwrap(), "2");
    assert_eq!(ballots(&processes).await, before);
    for process in &mut processes {
        while let Ok(event) = process.peer_events.try_recv() {
            assert!(!matches!(event, PeerEvent::Silent(_)), "{event:?}");
        }
    }
}

#[tokio::test]
async fn a_long_run_of_short_commands_causes_no_election() {
    let processes = processes(ELECTION_TIMEOUT).await;
    let before = ballots(&processes).await;
    let replies = processes[0].group.propose_all(vec![text("block"); 25], None).await;
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    assert_eq!(ballots(&processes).await, before);
}

#[tokio::test]
async fn a_leader_that_hangs_in_its_machine_is_replaced() {
    let processes = processes(Duration::from_millis(300)).await;
    let hung = tokio::spawn(processes[0].group.query(Read::Linearizable, text("wait")));
    processes[0].gate.until_blocked().await;
    until_first_node_is_replaced(&processes[1].group).await;
    assert_eq!(processes[1].group.propose(text("a")).await.unwrap(), "2");
    assert!(!hung.is_finished());
    processes[0].gate.open();
}

/// Two groups that share the test's thread. The first one's machine waits at the gate.
async fn on_one_thread() -> (Node, Group, Arc<Gate>) {
    let node = Node::spawn(threaded(), Disk::new(1), Network::default().transport()).await.unwrap();
    let (machine, gate) = List::gated();
    let group = node.add_group(GROUP, members([1]), machine).await.unwrap();
    node.add_group(OTHER, members([1]), List::default()).await.unwrap();
    (node, group, gate)
}

/// Checks that the node responds while the machine waits at the gate, then opens the gate.
async fn assert_responsive(node: &Node, gate: &Gate) {
    gate.until_blocked().await;
    assert_eq!(node.group(OTHER).unwrap().propose(text("a")).await.unwrap(), "1");
    assert_eq!(node.group(GROUP).unwrap().status().await.halted, None);
    gate.open();
}

#[tokio::test]
async fn after_a_slow_run_the_next_one_delays_neither_other_groups_nor_status_calls() {
    let (node, group, gate) = on_one_thread().await;
    group.propose(text("block")).await.unwrap();
    let reply = group.propose(text("wait"));
    assert_responsive(&node, &gate).await;
    assert_eq!(reply.await.unwrap(), "2");
}

#[tokio::test]
async fn after_a_slow_query_the_next_one_delays_neither_other_groups_nor_status_calls() {
    let (node, group, gate) = on_one_thread().await;
    group.propose(text("a")).await.unwrap();
    group.query(Read::Linearizable, text("block")).await.unwrap();
    let answer = group.query(Read::Linearizable, text("wait"));
    assert_responsive(&node, &gate).await;
    assert_eq!(answer.await.unwrap(), "a");
}

#[tokio::test]
async fn a_large_run_delays_neither_other_groups_nor_status_calls() {
    let (node, group, gate) = on_one_thread().await;
    let replies = group.propose_all(vec![text("wait"); 1_400], None);
    assert_responsive(&node, &gate).await;
    assert!(replies.await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_declared_slow_command_delays_neither_other_groups_nor_status_calls() {
    let (node, group, gate) = on_one_thread().await;
    let replies = group.propose_all(vec![text("a"), text("declared wait"), text("b")], None);
    assert_responsive(&node, &gate).await;
    assert!(replies.await.iter().all(Result::is_ok));
    assert_eq!(group.query(Read::Linearizable, Bytes::new()).await.unwrap(), "a declared wait b");
}

#[tokio::test]
async fn requests_do_not_time_out_during_a_declared_slow_command() {
    let (_node, group, gate) = on_one_thread().await;
    group.propose(text("a")).await.unwrap();
    let slow = group.propose_within(text("declared wait"), ELECTION_TIMEOUT);
    gate.until_blocked().await;
    let behind = group.propose_within(text("b"), ELECTION_TIMEOUT);
    sleep(ELECTION_TIMEOUT + ELECTION_TIMEOUT / 2).await;
    gate.open();
    assert_eq!((slow.await.unwrap(), behind.await.unwrap()), (text("2"), text("3")));
}

#[tokio::test]
async fn a_declared_slow_query_delays_no_other_group_and_causes_no_timeout() {
    let (node, group, gate) = on_one_thread().await;
    group.propose(text("a")).await.unwrap();
    let answer = group.query(Read::Linearizable, text("declared wait"));
    gate.until_blocked().await;
    let behind = group.propose_within(text("b"), ELECTION_TIMEOUT);
    sleep(ELECTION_TIMEOUT + ELECTION_TIMEOUT / 2).await;
    assert_responsive(&node, &gate).await;
    assert_eq!((answer.await.unwrap(), behind.await.unwrap()), (text("a"), text("2")));
}

#[tokio::test]
async fn a_slow_query_on_a_frozen_copy_delays_neither_commands_nor_other_queries() {
    let (_node, group, gate) = on_one_thread().await;
    group.propose(text("a")).await.unwrap();
    let first = group.query(Read::Linearizable, text("frozen wait"));
    gate.until_blocked().await;
    assert_eq!(group.propose(text("b")).await.unwrap(), "2");
    // The only view is in use, so this query waits with the copy that was made for it.
    let second = group.query(Read::Linearizable, text("frozen wait"));
    assert_eq!(group.query(Read::Linearizable, text("")).await.unwrap(), "a b");
    assert_eq!(group.propose(text("c")).await.unwrap(), "3");
    gate.open();
    assert_eq!((first.await.unwrap(), second.await.unwrap()), (text("a"), text("a b")));
}

#[tokio::test]
async fn a_group_elects_a_leader_while_its_machines_apply_a_slow_command() {
    let mut processes = processes(Duration::from_millis(300)).await;
    let _reply = processes[0].group.propose(text("declared wait"));
    for process in &processes {
        process.gate.until_blocked().await;
    }
    processes.remove(0).gate.open();
    until_first_node_is_replaced(&processes[0].group).await;
    for process in &processes {
        process.gate.open();
    }
    assert_eq!(processes[0].group.propose(text("a")).await.unwrap(), "3");
}

#[tokio::test]
async fn short_runs_and_queries_stay_in_the_event_loop_after_a_declared_slow_command() {
    let (_node, group, gate) = on_one_thread().await;
    let reply = group.propose(text("declared wait"));
    gate.until_blocked().await;
    sleep(Duration::from_millis(100)).await;
    gate.open();
    reply.await.unwrap();
    group.propose(text("a")).await.unwrap();
    let threads = group.inspect(Read::Linearizable, |list: &List| (list.applied_on, thread::current().id()));
    let own = thread::current().id();
    assert_eq!(threads.await.unwrap(), (Some(own), own));
}

#[test]
fn wrappers_ask_the_inner_machine_whether_its_payload_may_be_slow() {
    let machine = Sessions::new(Router::new().machine(MachineId(7), Box::new(List::default())));
    assert!(machine.freeze_reader().unwrap().accepts(&[text("\x07frozen wait")]));
    for (payload, is_slow) in [("\x07declared wait", true), ("\x07wait", false), ("\x08declared wait", false)]
    {
        for (sequence, acked) in [(1, 1), (300, 1), (u64::MAX, 1)] {
            let call = Call { session: SessionId(u64::MAX), sequence, acked, stamp_ms: u64::MAX };
            let command = call.encode(payload.as_bytes());
            assert_eq!(machine.may_be_slow(&command), is_slow);
            assert!((0..command.len()).all(|end| !machine.may_be_slow(&command[..end])));
        }
        assert_eq!(machine.query_may_be_slow(payload.as_bytes()), is_slow);
        assert_eq!(machine.may_be_slow(&Command::Bare(text(payload)).encode()), is_slow);
    }
}
