//! One scenario for each requirement on a transport.

use std::{
    boxed::Box,
    format,
    string::{String, ToString},
    time::Duration,
    vec::Vec,
};

use super::harness::{Harness, MAX_QUEUE_BYTES, Outcome, Scenario, TestNode, frame, introduce};
use crate::{
    transport::{Lane, Outgoing, SendError},
    types::NodeId,
};

macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {
        /// All scenarios, by name.
        pub(super) const ALL: &[(&str, Scenario)] = &[$((stringify!($name), |harness| Box::pin($name(harness)))),*];
    };
}

scenarios! {
    frames_arrive_whole_and_in_order,
    both_ends_send_at_once,
    concurrent_senders_keep_their_order,
    a_peer_that_reads_nothing_fills_its_queue_and_nothing_waits,
    what_was_accepted_arrives_when_the_peer_reads_again,
    control_overtakes_bulk,
    a_stuck_peer_does_not_disturb_the_others,
    sends_to_nobody_are_refused,
    bursts_arrive_among_single_frames_in_order,
    of_a_burst_only_what_has_no_room_is_refused,
    a_peer_that_closes_is_disconnected_and_one_that_returns_is_connected,
    peers_come_and_go,
    a_peer_may_move_to_another_address,
    a_node_that_is_not_known_yet_is_let_in_and_answered_once_it_is_known,
    a_node_that_is_not_known_yet_fills_its_queue_only,
    a_frame_within_the_stated_limit_is_carried,
    another_runtime_may_send,
    a_disconnection_follows_a_connection,
    close_stops_deliveries,
    misuse_is_an_error,
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(otherwise()) }
}

async fn close(nodes: &[TestNode]) {
    for node in nodes {
        node.recorder.open();
        node.transport.close().await;
    }
}

fn sent(result: Result<(), SendError>) -> Outcome {
    result.map_err(|error| format!("a frame was refused although the queue had capacity: {error}"))
}

/// Sends one frame to a connected peer, retrying while the queue is full.
async fn send_with_retry(harness: &Harness<'_>, from: &TestNode, to: NodeId, frame: &Outgoing) -> Outcome {
    let started = tokio::time::Instant::now();
    loop {
        let transport = from.transport.clone();
        let frame = frame.clone();
        match run_with_timeout(harness, move || transport.send(to, &frame)).await? {
            Err(SendError::Full) if started.elapsed() < harness.timeout => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            result => return sent(result),
        }
    }
}

/// Runs `send` on its own thread with a timeout, because a faulty transport may block.
async fn run_with_timeout<R: Send + 'static>(
    harness: &Harness<'_>,
    send: impl FnOnce() -> R + Send + 'static,
) -> Result<R, String> {
    let runtime = tokio::runtime::Handle::current();
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _entered = runtime.enter();
        // The receiver is gone if the timeout has expired.
        let _ = done.send(send());
    });
    match tokio::time::timeout(harness.timeout, result).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(_)) => Err("send panicked".to_string()),
        Err(_) => Err("send waits instead of refusing".to_string()),
    }
}

/// Sends numbered frames on a lane until the queue is full, and returns how many were accepted.
async fn fill(harness: &Harness<'_>, from: &TestNode, to: NodeId, lane: Lane) -> Result<u64, String> {
    const FRAME_BYTES: usize = 16 << 10;
    const ROUND: u64 = 256;
    let mut accepted = 0;
    // The kernel's buffers may absorb more after the first refusal, so wait for repeated refusals.
    let mut refusals = 0;
    while refusals < 50 {
        let transport = from.transport.clone();
        let id = from.id();
        let (count, refusal) = run_with_timeout(harness, move || {
            let frames = (accepted + 1..=accepted + ROUND).map(|number| frame(id, lane, number, FRAME_BYTES));
            let mut count = 0;
            for frame in frames {
                match transport.send(to, &frame) {
                    Ok(()) => count += 1,
                    Err(refusal) => return (count, Some(refusal)),
                }
            }
            (count, None)
        })
        .await?;
        accepted += count;
        ensure(accepted as usize * FRAME_BYTES < MAX_QUEUE_BYTES, || {
            format!(
                "more than {MAX_QUEUE_BYTES} bytes were accepted for a peer that reads nothing ({lane:?})"
            )
        })?;
        match refusal {
            None => {}
            Some(SendError::Full) => {
                refusals = if count == 0 { refusals + 1 } else { 0 };
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            Some(other) => return Err(format!("a full queue was reported as: {other}")),
        }
    }
    ensure(accepted > 0, || format!("a connected peer has no capacity for a single {lane:?} frame"))?;
    Ok(accepted)
}

async fn frames_arrive_whole_and_in_order(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    let sizes = [0, 1, 300, 1_025, 4_096, 70_000, 1 << 20, 5, 0, 256, 2_000];
    for lane in Lane::ALL {
        let mut number = 0;
        for _ in 0..5 {
            for bytes in sizes {
                number += 1;
                let frame = nodes[0].frame(lane, number, bytes);
                send_with_retry(harness, &nodes[0], NodeId(2), &frame).await?;
            }
        }
        nodes[1].recorder.all_in_order(NodeId(1), lane, number).await?;
        for arrived in nodes[1].recorder.frames().iter().filter(|arrived| arrived.lane == lane) {
            let bytes = sizes[(arrived.number as usize - 1) % sizes.len()];
            let expected = nodes[0].frame(lane, arrived.number, bytes).len();
            ensure(arrived.bytes == expected, || {
                format!("frame {} has {} bytes instead of {expected}", arrived.number, arrived.bytes)
            })?;
        }
    }
    close(&nodes).await;
    Ok(())
}

async fn both_ends_send_at_once(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(3).await?;
    for number in 1..=200 {
        for from in &nodes {
            for to in nodes.iter().filter(|to| to.id() != from.id()) {
                send_with_retry(harness, from, to.id(), &from.frame(Lane::Control, number, 256)).await?;
            }
        }
    }
    for to in &nodes {
        for from in nodes.iter().filter(|from| from.id() != to.id()) {
            to.recorder.all_in_order(from.id(), Lane::Control, 200).await?;
        }
    }
    close(&nodes).await;
    Ok(())
}

async fn concurrent_senders_keep_their_order(harness: &Harness<'_>) -> Outcome {
    const SENDERS: u64 = 4;
    const FRAMES: u64 = 500;
    let nodes = harness.nodes(2).await?;
    let frames_of = |sender: u64| -> Vec<_> {
        (0..FRAMES).map(|n| nodes[0].frame(Lane::Control, n * SENDERS + sender, 200)).collect()
    };
    let all_frames: Vec<_> = (0..SENDERS).map(frames_of).collect();
    let transport = nodes[0].transport.clone();
    let all_sent = run_with_timeout(harness, move || {
        let runtime = &tokio::runtime::Handle::current();
        std::thread::scope(|scope| {
            let send_all = |frames: Vec<Outgoing>| {
                let transport = &transport;
                scope.spawn(move || {
                    let _entered = runtime.enter();
                    frames.iter().try_for_each(|frame| transport.send(NodeId(2), frame))
                })
            };
            let threads: Vec<_> = all_frames.into_iter().map(send_all).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("send does not panic"))
        })
    });
    sent(all_sent.await?)?;
    let to = &nodes[1].recorder;
    to.until("the frames of all senders", |to| to.frames().len() as u64 >= SENDERS * FRAMES).await?;
    let numbers = to.numbers(NodeId(1), Lane::Control);
    for sender in 0..SENDERS {
        let own: Vec<u64> = numbers.iter().copied().filter(|number| number % SENDERS == sender).collect();
        ensure(own.is_sorted() && own.len() as u64 == FRAMES, || {
            format!("the frames of sender {sender} arrived out of order or not exactly once")
        })?;
    }
    close(&nodes).await;
    Ok(())
}

async fn a_peer_that_reads_nothing_fills_its_queue_and_nothing_waits(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    nodes[1].recorder.shut();
    for lane in Lane::ALL {
        fill(harness, &nodes[0], NodeId(2), lane).await?;
    }
    close(&nodes).await;
    Ok(())
}

async fn what_was_accepted_arrives_when_the_peer_reads_again(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    for lane in Lane::ALL {
        nodes[1].recorder.shut();
        let accepted = fill(harness, &nodes[0], NodeId(2), lane).await?;
        nodes[1].recorder.open();
        nodes[1].recorder.all_in_order(NodeId(1), lane, accepted).await?;
        let more = nodes[0].frame(lane, accepted + 1, 300);
        send_with_retry(harness, &nodes[0], NodeId(2), &more).await?;
        nodes[1].recorder.all_in_order(NodeId(1), lane, accepted + 1).await?;
    }
    close(&nodes).await;
    Ok(())
}

async fn control_overtakes_bulk(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    nodes[1].recorder.shut();
    let bulk = fill(harness, &nodes[0], NodeId(2), Lane::Bulk).await?;
    let transport = nodes[0].transport.clone();
    let urgent = nodes[0].frame(Lane::Control, 1, 100);
    sent(run_with_timeout(harness, move || transport.send(NodeId(2), &urgent)).await?)?;
    nodes[1].recorder.open();
    nodes[1].recorder.all_in_order(NodeId(1), Lane::Bulk, bulk).await?;
    nodes[1].recorder.all_in_order(NodeId(1), Lane::Control, 1).await?;
    let frames = nodes[1].recorder.frames();
    let last = frames.last().map(|frame| frame.lane);
    ensure(last == Some(Lane::Bulk), || {
        format!("a control frame arrived after all {bulk} bulk frames that were queued before it")
    })?;
    close(&nodes).await;
    Ok(())
}

async fn a_stuck_peer_does_not_disturb_the_others(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(3).await?;
    nodes[1].recorder.shut();
    for lane in Lane::ALL {
        fill(harness, &nodes[0], NodeId(2), lane).await?;
    }
    for number in 1..=100 {
        let frame = nodes[0].frame(Lane::Control, number, 256);
        send_with_retry(harness, &nodes[0], NodeId(3), &frame).await?;
    }
    nodes[2].recorder.all_in_order(NodeId(1), Lane::Control, 100).await?;
    close(&nodes).await;
    Ok(())
}

async fn sends_to_nobody_are_refused(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    let frame = nodes[0].frame(Lane::Control, 1, 10);
    let unknown = nodes[0].transport.send(NodeId(99), &frame);
    ensure(unknown == Err(SendError::UnknownPeer), || {
        format!("a send to an unknown peer returned {unknown:?}")
    })?;
    let itself = nodes[0].transport.send(NodeId(1), &frame);
    ensure(itself.is_err(), || "a send to the node itself was accepted".to_string())?;
    close(&nodes).await;
    let closed = nodes[0].transport.send(NodeId(2), &frame);
    ensure(closed == Err(SendError::Closed), || format!("a send after close returned {closed:?}"))?;
    let (new, _) = (harness.make)(NodeId(1), None);
    let early = new.send(NodeId(2), &frame);
    ensure(early == Err(SendError::Closed), || format!("a send before start returned {early:?}"))
}

async fn bursts_arrive_among_single_frames_in_order(harness: &Harness<'_>) -> Outcome {
    const ROUNDS: u64 = 50;
    let peers = [NodeId(2), NodeId(3)];
    let sizes = [0, 300, 4_000];
    let nodes = harness.nodes(3).await?;
    let mut number = 0;
    for _ in 0..ROUNDS {
        let mut batch = Vec::new();
        for bytes in sizes {
            number += 1;
            for lane in Lane::ALL {
                let frame = nodes[0].frame(lane, number, bytes);
                batch.extend(peers.map(|peer| (peer, frame.clone())));
            }
        }
        let transport = nodes[0].transport.clone();
        let refused = run_with_timeout(harness, move || transport.send_all(&batch)).await?;
        ensure(refused.is_empty(), || {
            format!("a batch was refused although the queues had capacity: {refused:?}")
        })?;
        number += 1;
        for lane in Lane::ALL {
            for peer in peers {
                send_with_retry(harness, &nodes[0], peer, &nodes[0].frame(lane, number, 100)).await?;
            }
        }
        if number.is_multiple_of(20) {
            // Let the queues drain, so that some batches find an idle connection.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
    for node in &nodes[1..] {
        for lane in Lane::ALL {
            node.recorder.all_in_order(NodeId(1), lane, number).await?;
        }
    }
    close(&nodes).await;
    Ok(())
}

async fn of_a_burst_only_what_has_no_room_is_refused(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(3).await?;
    nodes[1].recorder.shut();
    fill(harness, &nodes[0], NodeId(2), Lane::Bulk).await?;
    let frame = nodes[0].frame(Lane::Bulk, 1, 16 << 10);
    let batch = [NodeId(3), NodeId(2), NodeId(99)].map(|peer| (peer, frame.clone()));
    let transport = nodes[0].transport.clone();
    let refused = run_with_timeout(harness, move || transport.send_all(&batch)).await?;
    let expected = [(1, SendError::Full), (2, SendError::UnknownPeer)];
    ensure(refused == expected, || {
        format!("a batch to an idle, a full and an unknown peer returned {refused:?}, expected {expected:?}")
    })?;
    nodes[2].recorder.all_in_order(NodeId(1), Lane::Bulk, 1).await?;
    close(&nodes).await;
    let closed = nodes[0].transport.send_all(&[(NodeId(3), frame)]);
    ensure(closed == [(0, SendError::Closed)], || format!("a batch after close returned {closed:?}"))
}

async fn a_peer_that_closes_is_disconnected_and_one_that_returns_is_connected(
    harness: &Harness<'_>,
) -> Outcome {
    let mut nodes = harness.nodes(2).await?;
    let (made, broken) = nodes[0].recorder.connections(NodeId(2));
    ensure((made, broken) == (1, 0), || {
        format!("expected one connect and no disconnect, found {made} and {broken}")
    })?;
    for incarnation in 2..=4 {
        let old = nodes.remove(1);
        old.transport.close().await;
        nodes[0].recorder.disconnected(NodeId(2)).await?;
        let refused = nodes[0].transport.send(NodeId(2), &nodes[0].frame(Lane::Control, 1, 10));
        ensure(refused == Err(SendError::NotConnected), || {
            format!("a send to a peer that is gone returned {refused:?}")
        })?;

        nodes.push(harness.node(2, Some(&old.peer.address)).await?);
        introduce(&[&nodes[0], &nodes[1]]);
        nodes[0].recorder.connected(NodeId(2)).await?;
        nodes[1].recorder.connected(NodeId(1)).await?;
        for lane in Lane::ALL {
            send_with_retry(harness, &nodes[0], NodeId(2), &nodes[0].frame(lane, 1, 3_000)).await?;
            nodes[1].recorder.all_in_order(NodeId(1), lane, 1).await?;
            send_with_retry(harness, &nodes[1], NodeId(1), &nodes[1].frame(lane, incarnation - 1, 3_000))
                .await?;
            nodes[0].recorder.all_in_order(NodeId(2), lane, incarnation - 1).await?;
        }
    }
    close(&nodes).await;
    Ok(())
}

async fn peers_come_and_go(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    let frame = nodes[0].frame(Lane::Control, 1, 10);
    nodes[0].transport.set_peers(std::slice::from_ref(&nodes[0].peer));
    let gone = nodes[0].transport.send(NodeId(2), &frame);
    ensure(gone == Err(SendError::UnknownPeer), || format!("a send to a former peer returned {gone:?}"))?;
    nodes[0].recorder.disconnected(NodeId(2)).await?;

    introduce(&[&nodes[0], &nodes[1]]);
    nodes[0].recorder.connected(NodeId(2)).await?;
    send_with_retry(harness, &nodes[0], NodeId(2), &frame).await?;
    nodes[1].recorder.all_in_order(NodeId(1), Lane::Control, 1).await?;
    close(&nodes).await;
    Ok(())
}

async fn a_peer_may_move_to_another_address(harness: &Harness<'_>) -> Outcome {
    let mut nodes = harness.nodes(2).await?;
    nodes.remove(1).transport.close().await;
    nodes[0].recorder.disconnected(NodeId(2)).await?;
    nodes.push(harness.node(2, None).await?);
    introduce(&[&nodes[0], &nodes[1]]);
    nodes[0].recorder.connected(NodeId(2)).await?;
    send_with_retry(harness, &nodes[0], NodeId(2), &nodes[0].frame(Lane::Bulk, 1, 500)).await?;
    nodes[1].recorder.all_in_order(NodeId(1), Lane::Bulk, 1).await?;
    close(&nodes).await;
    Ok(())
}

/// Two nodes of one cluster; the second knows the first, but the first does not know the second.
async fn known_one_way(harness: &Harness<'_>) -> Result<Vec<TestNode>, String> {
    let nodes = Vec::from([harness.node(1, None).await?, harness.node(2, None).await?]);
    nodes[1].transport.set_peers(std::slice::from_ref(&nodes[0].peer));
    nodes[1].recorder.connected(NodeId(1)).await?;
    Ok(nodes)
}

async fn a_node_that_is_not_known_yet_is_let_in_and_answered_once_it_is_known(
    harness: &Harness<'_>,
) -> Outcome {
    let nodes = known_one_way(harness).await?;
    for lane in Lane::ALL {
        for number in 1..=10 {
            send_with_retry(harness, &nodes[1], NodeId(1), &nodes[1].frame(lane, number, 300)).await?;
        }
        nodes[0].recorder.all_in_order(NodeId(2), lane, 10).await?;
    }
    let answer = nodes[0].frame(Lane::Control, 1, 10);
    let early = nodes[0].transport.send(NodeId(2), &answer);
    ensure(early == Err(SendError::UnknownPeer), || {
        format!("a send to a node without an address returned {early:?}")
    })?;

    introduce(&[&nodes[0], &nodes[1]]);
    nodes[0].recorder.connected(NodeId(2)).await?;
    send_with_retry(harness, &nodes[0], NodeId(2), &answer).await?;
    nodes[1].recorder.all_in_order(NodeId(1), Lane::Control, 1).await?;
    close(&nodes).await;
    Ok(())
}

async fn a_node_that_is_not_known_yet_fills_its_queue_only(harness: &Harness<'_>) -> Outcome {
    let nodes = known_one_way(harness).await?;
    nodes[0].recorder.shut();
    let mut accepted = Vec::new();
    for lane in Lane::ALL {
        accepted.push((lane, fill(harness, &nodes[1], NodeId(1), lane).await?));
    }
    nodes[0].recorder.open();
    for (lane, count) in accepted {
        nodes[0].recorder.all_in_order(NodeId(2), lane, count).await?;
    }
    close(&nodes).await;
    Ok(())
}

async fn a_frame_within_the_stated_limit_is_carried(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    // More than a node's default limit on a command, and more than many queues hold.
    let bytes = nodes[0].transport.max_frame_bytes().min(9 << 20).saturating_sub(256);
    for lane in Lane::ALL {
        send_with_retry(harness, &nodes[0], NodeId(2), &nodes[0].frame(lane, 1, bytes)).await?;
        nodes[1].recorder.all_in_order(NodeId(1), lane, 1).await?;
    }
    close(&nodes).await;
    Ok(())
}

async fn another_runtime_may_send(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    let transport = nodes[0].transport.clone();
    let frame = nodes[0].frame(Lane::Control, 1, 100);
    let (_running, stopped) = tokio::sync::oneshot::channel::<()>();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|it| it.to_string())?;
    std::thread::spawn(move || {
        runtime.block_on(async { (transport.send(NodeId(2), &frame), stopped.await) })
    });
    nodes[1].recorder.all_in_order(NodeId(1), Lane::Control, 1).await?;
    close(&nodes).await;
    Ok(())
}

async fn a_disconnection_follows_a_connection(harness: &Harness<'_>) -> Outcome {
    let mut nodes = harness.nodes(2).await?;
    nodes.remove(1).transport.close().await;
    nodes[0].recorder.disconnected(NodeId(2)).await?;
    introduce(&[&nodes[0]]);
    nodes.push(harness.node(2, None).await?);
    introduce(&[&nodes[0], &nodes[1]]);
    nodes[0].recorder.connected(NodeId(2)).await?;
    close(&nodes).await;
    ensure(nodes[0].recorder.are_events_paired(NodeId(2)), || {
        "a peer that was not connected was disconnected".into()
    })
}

async fn close_stops_deliveries(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(2).await?;
    let transport = nodes[0].transport.clone();
    run_with_timeout(harness, move || {
        for number in 1..=2_000 {
            // Refusals do not matter: the scenario only needs some frames in flight.
            let _ = transport.send(NodeId(2), &frame(NodeId(1), Lane::Control, number, 1_000));
        }
    })
    .await?;
    nodes[1].recorder.until("a first frame", |to| !to.frames().is_empty()).await?;
    nodes[1].transport.close().await;
    let at_close = nodes[1].recorder.frames().len();
    nodes[0].recorder.disconnected(NodeId(2)).await?;
    tokio::time::sleep(Duration::from_millis(20)).await;
    let later = nodes[1].recorder.frames().len();
    ensure(later == at_close, || format!("{} frames were delivered after close", later - at_close))?;
    close(&nodes).await;
    Ok(())
}

async fn misuse_is_an_error(harness: &Harness<'_>) -> Outcome {
    let nodes = harness.nodes(1).await?;
    ensure(nodes[0].start().await.is_err(), || "a second start succeeded".to_string())?;
    nodes[0].transport.close().await;
    ensure(nodes[0].start().await.is_err(), || "a start after close succeeded".to_string())?;
    nodes[0].transport.close().await;
    Ok(())
}
