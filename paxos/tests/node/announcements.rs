//! A node's announcement reaches its peers and lasts as long as the node's incarnation.

use std::time::Duration;

use paxos::{
    Identity,
    alarm::AlarmKind,
    peers::Announcement,
    service::{Error, Handle, IdempotencyKey, Machine, Origin, PipelineError, Replica, Response},
    wire::Frames,
};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, GROUP, members},
    poison::Words,
};

/// The announcement of each peer, as seen by node 1.
fn announced(cluster: &Cluster) -> Vec<Option<String>> {
    let peers = cluster.nodes[&1].peers().into_iter();
    let text = |metadata: bytes::Bytes| String::from_utf8_lossy(&metadata).into_owned();
    peers.map(|peer| peer.announced.map(text)).collect()
}

#[tokio::test(start_paused = true)]
async fn peers_know_a_nodes_announcement_until_it_stops() {
    let mut cluster = Cluster::start().await;
    cluster.nodes[&2].announce("level 2").unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster), [Some("level 2".into()), Some(String::new())]);
    let peer = &cluster.nodes[&1].peers()[0];
    assert!(peer.wall_clock.unwrap() > Duration::from_hours(24 * 365 * 50), "{:?}", peer.wall_clock);

    cluster.nodes[&2].announce("low on space").unwrap();
    sleep(Duration::from_millis(200)).await;
    assert_eq!(announced(&cluster)[0].as_deref(), Some("low on space"));
    let refused = cluster.nodes[&2].announce(vec![0; Announcement::MAX_METADATA_BYTES + 1]).unwrap_err();
    assert!(refused.to_string().contains("keep it below"), "{refused}");

    cluster.crash(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(announced(&cluster)[0], None, "the node is down");
    cluster.start_node(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        announced(&cluster)[0].as_deref(),
        Some(""),
        "the new incarnation has not announced anything yet"
    );
}

async fn restart_as_service(cluster: &mut Cluster, id: u64) -> Handle<Words> {
    cluster.crash(id).await;
    let node = cluster.spawn_node(id).await.unwrap();
    let origin = Origin::Members(members(1..=3));
    let replica = Replica::start(&node, GROUP, origin, Machine::new(Words::default())).await.unwrap();
    cluster.nodes.insert(id, node);
    replica.handle()
}

fn refused_by(cluster: &Cluster, node: u64) -> Vec<u64> {
    let alarms = cluster.nodes[&node].alarms().list().into_iter();
    let refusals = alarms.filter(|alarm| alarm.kind == AlarmKind::PeerTooOld);
    refusals
        .inspect(|alarm| assert!(alarm.text.contains("to 0.2.6 first")))
        .map(|it| it.peer.unwrap().0)
        .collect()
}

async fn call_with_key(words: Handle<Words>) -> Result<usize, Error> {
    words.call_with_key(IdempotencyKey::new("key").unwrap(), &"a".into()).await
}

#[tokio::test(start_paused = true)]
async fn a_service_refuses_a_peer_before_0_2_6_until_it_is_upgraded() {
    let cases: [(&str, &[u8], bool); 5] = [
        ("0.2.2 to 0.2.4", b"PSVC\x01\0\0\0", true),
        ("0.2.5", b"PSVC\x01\0\0\0\x01", true),
        ("0.2.6", b"PSVC\x01\0\0\0\x01\x01", false),
        ("plain sessions", b"", false),
        ("a witness", b"{}", false),
    ];
    for (sender, metadata, is_refused) in cases {
        let mut cluster = Cluster::start().await;
        let words = restart_as_service(&mut cluster, 1).await;
        for node in [2, 3] {
            restart_as_service(&mut cluster, node).await;
        }
        sleep(Duration::from_secs(5)).await;
        cluster.nodes[&3].announce(metadata).unwrap();
        sleep(Duration::from_secs(20)).await;
        assert_eq!(refused_by(&cluster, 1), Vec::from_iter(is_refused.then_some(3)), "{sender}");
        assert_eq!(cluster.nodes[&1].peers()[1].alive, Some(!is_refused), "{sender}");
        assert_eq!(words.call(&"a".into()).await.unwrap(), 1);
        cluster.crash(2).await;
        assert_eq!(
            words.call(&"b".into()).await.is_err(),
            is_refused,
            "{sender}: only an admitted peer votes"
        );

        restart_as_service(&mut cluster, 3).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(refused_by(&cluster, 1), [0; 0], "{sender}");
        words.call(&"c".into()).await.unwrap();
    }
}

async fn call_in_a_pipeline(words: &Handle<Words>) -> Result<usize, PipelineError> {
    let (mut pipeline, mut responses) = words.pipeline();
    pipeline.call((), &"a".into()).await?;
    let Some((_, Response::Reply((), count))) = responses.next().await? else { panic!("no reply") };
    Ok(count)
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_is_refused_until_no_node_runs_0_2_6() {
    let mut cluster = Cluster::start().await;
    let words = restart_as_service(&mut cluster, 1).await;
    for node in [2, 3] {
        restart_as_service(&mut cluster, node).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.nodes[&3].announce(&b"PSVC\x01\0\0\0\x01\x01"[..]).unwrap();
    sleep(Duration::from_secs(1)).await;
    for count in 1..=2 {
        // A logged command of a pipeline would rule out a rollback, and end the refusals.
        let refusal = call_in_a_pipeline(&words).await.unwrap_err();
        assert!(refusal.to_string().contains("but node 3 runs 0.2.6"), "{refusal}");
        assert_eq!(words.call(&"a".into()).await, Ok(count));
    }

    restart_as_service(&mut cluster, 3).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(call_in_a_pipeline(&words).await, Ok(3));
}

/// A digest report in a frame of kind 255, encoded by hand from the documented format.
fn plain_report(sender: Identity, cost_nanos: u64) -> Frames {
    let mut body = [sender.cluster.0, sender.node.0, sender.storage.0].map(u64::to_le_bytes).concat();
    // No group in the prefix, the kind, the group, and the type.
    body.extend([&[0xff; 5][..], &GROUP.0.to_le_bytes(), &[2]].concat());
    // The slot, the nonce, the digest, and whether that is stable.
    body.extend([0; 25]);
    body.extend(cost_nanos.to_le_bytes());
    let header = [11 + body.len() as u32, crc32c::crc32c(&body)].map(u32::to_le_bytes).concat();
    Frames::verify([&b"Px\x02"[..], &header, &body].concat().into()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_announces_nothing_is_refused_at_a_report_of_a_release_before_0_2_6() {
    let mut cluster = Cluster::start().await;
    // Release 0.2.6 marks the cost of the copy that it sends of each report.
    for (cost_nanos, refused) in [(999_983, &[][..]), (1_000, &[3])] {
        sleep(Duration::from_secs(1)).await;
        cluster.network.inject(1, plain_report(cluster.nodes[&3].identity(), cost_nanos));
        sleep(Duration::from_secs(20)).await;
        assert_eq!(refused_by(&cluster, 1), refused);
        assert_eq!(cluster.nodes[&1].metrics().malformed_frames.get(), 0);
    }
    cluster.crash(3).await;
    cluster.start_node(3).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(refused_by(&cluster, 1), [0; 0]);
    assert_eq!(cluster.nodes[&1].peers()[1].alive, Some(true));
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_needs_only_a_majority() {
    let mut cluster = Cluster::start().await;
    let words = restart_as_service(&mut cluster, 1).await;
    for node in [2, 3] {
        restart_as_service(&mut cluster, node).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.crash(3).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(call_with_key(words).await.unwrap(), 1);
    assert_eq!(call_with_key(restart_as_service(&mut cluster, 2).await).await.unwrap(), 1);
}
