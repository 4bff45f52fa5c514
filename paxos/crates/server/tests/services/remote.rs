//! Nodes and clients that are connected by TCP.

use std::{
    sync::Mutex,
    time::{Duration, SystemTime},
};

use paxos::{
    ClusterId, Group, GroupId, Member, Membership, Node, NodeId, Read, ReadError, Slot,
    node::Config,
    service::{Error, Machine, Origin, Replica, UnavailableCause},
    storage::Owner,
    typed::{TypedStateMachine, encode_query},
};
use paxos_backends::Memory;
use paxos_transports::{
    Tcp, TcpConfig,
    client::{self, ClientConfig, ServerConfig},
};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::tally::{Command, Command2, Tally, Tally2};

const CLUSTER: ClusterId = ClusterId(7);
const GROUP: GroupId = GroupId(1);

fn bind() -> ([Tcp; 3], Membership) {
    let transports = [(); 3].map(|()| Tcp::bind(TcpConfig::new("127.0.0.1:0")).unwrap());
    let members =
        (1..).zip(&transports).map(|(id, tcp)| Member::voter(NodeId(id), tcp.local_addr().to_string()));
    let members = Membership::new(members);
    (transports, members)
}

/// Starts a node whose clock is `ahead`.
async fn start<S: TypedStateMachine + Default>(
    id: u64,
    tcp: Tcp,
    members: &Membership,
    ahead: Duration,
) -> (Node, Replica<S>) {
    let server = tcp.accept_clients(ServerConfig::default()).unwrap();
    let builder = Node::builder(Memory::volatile(Owner { cluster: CLUSTER, node: NodeId(id) }), tcp);
    let node = builder.wall_clock(move || SystemTime::now() + ahead).spawn().await.unwrap();
    let replica = Replica::start(&node, GROUP, Origin::Members(members.clone()), Machine::new(S::default()));
    let replica = replica.await.unwrap();
    server.serve_replica(&replica);
    (node, replica)
}

fn config(members: &Membership) -> ClientConfig {
    ClientConfig::new(CLUSTER, GROUP, members.members.iter().map(|member| member.address.clone()))
}

async fn lead(group: &Group) {
    group.read_barrier().await.unwrap();
    while group.transfer_leadership(group.node()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_new_client_halts_no_old_node_whichever_leads() {
    let ([one, two, three], members) = bind();
    let (_one, new) = start::<Tally2>(1, one, &members, Duration::ZERO).await;
    let (_two, old) = start::<Tally>(2, two, &members, Duration::ZERO).await;
    let (_three, _) = start::<Tally>(3, three, &members, Duration::ZERO).await;
    for (sum, leader, reason) in
        [(1, new.group(), "needs version 2"), (2, old.group(), "this node runs version 1")]
    {
        lead(leader).await;
        let address = &members.member(leader.node()).unwrap().address;
        let tally = client::connect::<Tally2>(ClientConfig::new(CLUSTER, GROUP, [address])).await.unwrap();
        let error = tally.call(&Command2::Double).await.unwrap_err();
        assert!(matches!(&error, Error::Rejected(why) if why.contains(reason)), "{error}");
        assert_eq!(tally.call(&Command2::Add(1)).await, Ok(sum));
        assert_eq!(old.handle().query(&()).await.unwrap().sum, sum);
    }
}

#[tokio::test]
async fn a_leader_whose_clock_is_a_year_ahead_does_not_move_the_time() {
    let ([one, two, three], members) = bind();
    let year = Duration::from_hours(365 * 24);
    let (_one, wrong) = start::<Tally>(1, one, &members, year).await;
    let _others = [
        start::<Tally>(2, two, &members, Duration::ZERO).await,
        start::<Tally>(3, three, &members, Duration::ZERO).await,
    ];
    lead(wrong.group()).await;
    let remote = client::connect::<Tally>(config(&members)).await.unwrap();
    for tally in [wrong.handle(), remote.clone()] {
        tally.call(&Command::Add(1)).await.unwrap();
    }
    let stamps = remote.query(&()).await.unwrap().stamps;
    assert!(stamps.len() == 2 && stamps[1].0 < SystemTime::now() + year / 2, "{stamps:?}");
}

#[tokio::test]
async fn a_further_group_serves_although_an_initial_member_never_starts_it() {
    let ([one, two, three], members) = bind();
    let nodes = [
        start::<Tally2>(1, one, &members, Duration::ZERO).await,
        start::<Tally2>(2, two, &members, Duration::ZERO).await,
        start::<Tally2>(3, three, &members, Duration::ZERO).await,
    ];
    let mut further = Vec::new();
    for (node, first) in &nodes[..2] {
        first.group().read_barrier().await.unwrap();
        let origin = Origin::Members(members.clone());
        further
            .push(Replica::start(node, GroupId(2), origin, Machine::new(Tally2::default())).await.unwrap());
    }
    assert_eq!(further[0].handle().call(&Command2::Double).await, Ok(0));
}

static SCAN_HAS_BEGUN: Notify = Notify::const_new();
static SCAN_MAY_END: Mutex<Option<std::sync::mpsc::Receiver<()>>> = Mutex::new(None);

/// Its first query runs until the test ends it.
#[derive(Clone, Serialize, Deserialize)]
struct Scanning;

impl TypedStateMachine for Scanning {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {
        let Some(end) = SCAN_MAY_END.lock().unwrap().take() else { return };
        SCAN_HAS_BEGUN.notify_one();
        let _ = end.recv();
    }

    fn may_block(&self) -> bool {
        true
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_query_that_expires_behind_another_blames_the_readers() {
    const STALE: Read = Read::Stale { at_least: Slot::ZERO };
    let ([tcp, ..], members) = bind();
    let members = Membership::new(members.members.into_iter().take(1));
    let server = tcp.accept_clients(ServerConfig::default()).unwrap();
    let storage = Memory::volatile(Owner { cluster: CLUSTER, node: NodeId(1) });
    let node =
        Node::spawn(Config { read_timeout: Duration::from_secs(1), ..Config::default() }, storage, tcp)
            .await
            .unwrap();
    let replica =
        Replica::start(&node, GROUP, Origin::Members(members.clone()), Machine::new(Scanning)).await.unwrap();
    server.serve_replica(&replica);
    let local = replica.handle();
    local.call(&()).await.unwrap();
    let (_end, may_end) = std::sync::mpsc::channel();
    *SCAN_MAY_END.lock().unwrap() = Some(may_end);
    tokio::spawn(local.query_with(STALE, &()));
    SCAN_HAS_BEGUN.notified().await;

    let remote = client::connect::<Scanning>(config(&members)).await.unwrap();
    let untyped = client::Client::connect(config(&members)).await.unwrap();
    let (near, far, bytes) = tokio::join!(
        local.query_with(STALE, &()),
        remote.query_with(STALE, &()),
        untyped.query(STALE, encode_query(&()).unwrap())
    );
    assert_eq!(
        [near, far].map(|it| it.unwrap_err().unavailable_cause()),
        [Some(UnavailableCause::ReadersBusy); 2]
    );
    assert_eq!(bytes, Err(ReadError::ReadersBusy));
}
