//! The library version that nodes state, the hold of a rollback, and the refusal of old releases.

use std::time::Duration;

use paxos::{
    Change, Identity, Incarnation, NodeId,
    alarm::AlarmKind,
    internal::{NodeExt as _, service::raise},
    peers::{Announcement, Beat, Echo},
    service::{Error, Machine, Origin, Replica},
    typed::TypedStateMachine,
    wire::Outgoing,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::cluster::{Cluster, GROUP, members, text};

const SETTLED: Duration = Duration::from_secs(5);

fn lowest(cluster: &Cluster, node: u64) -> (u16, String) {
    let versions = cluster.nodes[&node].library_versions(&cluster.group(node));
    (versions.lowest(), versions.obstacle().unwrap_or_default())
}

async fn restart(cluster: &mut Cluster, node: u64) {
    cluster.crash(node).await;
    cluster.start_node(node).await;
    sleep(SETTLED).await;
}

/// Stops node 3, and returns its identity with a beat of the process that would follow.
async fn replace_third(cluster: &mut Cluster) -> (Identity, Beat) {
    sleep(SETTLED).await;
    let identity = cluster.nodes[&3].identity();
    let Incarnation(last) = cluster.nodes[&1].peers()[1].incarnation.unwrap();
    cluster.crash(3).await;
    sleep(SETTLED).await;
    (identity, Beat { incarnation: Incarnation(last + 1), sent_micros: 0, echo: None })
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_down_counts_with_the_version_that_it_last_stated() {
    let mut cluster = Cluster::start().await;
    let (third, beat) = replace_third(&mut cluster).await;
    assert_eq!(lowest(&cluster, 1), (2, String::new()));

    // Node 3 is rolled back to 0.3.0, and goes down again.
    let rolled_back = Outgoing::encode_announcing_beat(third, &beat, Announcement::default()).unwrap();
    cluster.network.inject(1, rolled_back.to_frames());
    sleep(SETTLED).await;
    assert_eq!(cluster.nodes[&1].peers()[1].alive, Some(false));
    assert_eq!(lowest(&cluster, 1), (1, "node 3 runs an older release".into()));

    restart(&mut cluster, 1).await;
    assert_eq!(lowest(&cluster, 1), (1, "node 3 has not stated its version".into()));
    restart(&mut cluster, 3).await;
    assert_eq!([1, 2, 3].map(|node| lowest(&cluster, node).0), [2; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_new_member_counts_as_the_first_version_until_it_is_heard() {
    let cluster = Cluster::start().await;
    sleep(SETTLED).await;
    let leader = cluster.leader().await;
    cluster.change(leader, Change::AddLearner { node: NodeId(4), address: "node-4".into() }).await;
    assert_eq!(lowest(&cluster, leader), (1, "node 4 has not stated its version".into()));
    cluster.change(leader, Change::Remove { node: NodeId(4) }).await;
    assert_eq!(lowest(&cluster, leader).0, 2);
}

/// Each command is the version that it needs.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Versioned<const VERSION: u32>;

impl<const VERSION: u32> TypedStateMachine for Versioned<VERSION> {
    type Command = u32;
    type Reply = ();
    type Query = ();
    type Answer = ();

    const VERSION: u32 = VERSION;

    fn version_of(command: &u32) -> u32 {
        *command
    }

    fn apply(&mut self, _: u32) {}

    fn query(&self, (): ()) {}
}

async fn serve<const VERSION: u32>(
    cluster: &mut Cluster,
    id: u64,
    holds: bool,
) -> Replica<Versioned<VERSION>> {
    cluster.crash(id).await;
    cluster.config.holds_rollback = holds;
    let node = cluster.spawn_node(id).await.unwrap();
    let origin = Origin::Members(members(1..=3));
    let replica = Replica::start(&node, GROUP, origin, Machine::new(Versioned)).await.unwrap();
    cluster.nodes.insert(id, node);
    replica
}

#[tokio::test(start_paused = true)]
async fn one_node_holds_the_versions_of_the_library_and_of_the_service() {
    let mut cluster = Cluster::start().await;
    let first = serve::<2>(&mut cluster, 1, false).await;
    serve::<2>(&mut cluster, 2, false).await;
    serve::<2>(&mut cluster, 3, true).await;
    for leader in [1, 3] {
        sleep(SETTLED).await;
        first.group().transfer_leadership(NodeId(leader)).await.unwrap();
        sleep(SETTLED).await;
        assert_eq!(lowest(&cluster, leader), (1, "node 3 holds a rollback open".into()));
        first.handle().call(&1).await.unwrap();
        let Err(Error::Rejected(why)) = first.handle().call(&2).await else { panic!("not rejected") };
        assert!(why.contains("node 3 holds a rollback open"), "{why}");
    }

    let rolled_back = serve::<1>(&mut cluster, 2, false).await;
    rolled_back.handle().call(&1).await.unwrap();
    serve::<2>(&mut cluster, 2, false).await;
    serve::<2>(&mut cluster, 3, false).await;
    sleep(SETTLED).await;
    first.handle().call(&2).await.unwrap();
    assert_eq!(lowest(&cluster, 1).0, 2);

    // A hold that comes too late rejects nothing, even while its node replays the log.
    serve::<2>(&mut cluster, 3, true).await.handle().call(&2).await.unwrap();
}

/// A node that was rolled back while it was down can receive any entry. Release 0.3.0 reads a raise in the same way.
#[tokio::test(start_paused = true)]
async fn an_unknown_entry_that_begins_as_a_raise_halts_a_node_without_blaming_a_command() {
    let mut cluster = Cluster::start().await;
    for node in 1..=3 {
        serve::<1>(&mut cluster, node, false).await;
    }
    sleep(SETTLED).await;
    let entry = [&raise(u32::MAX, 0)[..], b"what a later release has added"].concat();
    let _ = cluster.group(1).propose(entry.into()).await;
    sleep(SETTLED).await;
    let group = cluster.group(1);
    assert!(group.halted().unwrap().contains("this program is too old"));
    assert!(group.poison().borrow().is_none());
}

fn refused_by(cluster: &Cluster, node: u64) -> Vec<u64> {
    let alarms = cluster.nodes[&node].alarms().list().into_iter();
    alarms.filter(|alarm| alarm.kind == AlarmKind::PeerTooOld).map(|alarm| alarm.peer.unwrap().0).collect()
}

#[tokio::test(start_paused = true)]
async fn a_peer_whose_regular_beats_lack_an_announcement_is_refused_until_it_is_upgraded() {
    let mut cluster = Cluster::start().await;
    let (third, beat) = replace_third(&mut cluster).await;
    let echo = |held_micros| Some(Echo { incarnation: Incarnation(0), sent_micros: 0, held_micros });
    for (echo, refused) in [(echo(0), &[][..]), (echo(7), &[3]), (None, &[3])] {
        cluster.network.inject(1, Outgoing::encode_beat(third, &Beat { echo, ..beat }).unwrap().to_frames());
        sleep(Duration::from_secs(1)).await;
        assert_eq!(refused_by(&cluster, 1), refused);
        let dropped = || cluster.nodes[&1].metrics().stranger_frames.get();
        let before = dropped();
        cluster.network.inject(1, Outgoing::encode_peer_message(third, text("x")).unwrap().to_frames());
        sleep(2 * SETTLED).await;
        assert_eq!(dropped() - before, refused.len() as u64);
        assert!(refused_by(&cluster, 1).is_empty(), "a refusal ends when the peer is silent");
    }

    cluster.network.inject(1, Outgoing::encode_beat(third, &beat).unwrap().to_frames());
    cluster.start_node(3).await;
    sleep(Duration::from_secs(1)).await;
    assert!(refused_by(&cluster, 1).is_empty());
    assert_eq!(cluster.nodes[&1].peers()[1].alive, Some(true));
}
