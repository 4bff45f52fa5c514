//! Outgoing connections, which carry frames to peers.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use paxos::transport::{Inbox, Incoming, Lane};
use tokio::{
    sync::watch,
    task::yield_now,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info, warn};

use super::{
    Stream,
    handshake::{self, RunId},
    queue::Written,
    shared::{PeerState, Shared},
    silence::{Activity, keepalive_interval},
};
use crate::socket::{Backoff, keyring::PeerPassword, proof::Proof, verdict::HandshakeError};

/// Keeps this node connected to a peer whenever the peer has an address.
pub(super) async fn keep_connected(
    shared: Arc<Shared>,
    peer: Arc<PeerState>,
    inbox: Inbox,
    mut address: watch::Receiver<Option<String>>,
) {
    let mut backoff = Backoff::new(shared.config.min_backoff, shared.config.max_backoff);
    let mut last_failure = String::new();
    let keyring = &shared.security.keyring;
    loop {
        let Some(target) = address.borrow_and_update().clone() else {
            if address.changed().await.is_err() {
                return;
            }
            backoff.reset();
            continue;
        };
        // A failed attempt counts toward the backoff, so that one that has timed out is repeated at once.
        let mut backoff_from = Instant::now();
        let dialed = tokio::select! {
            biased;
            _ = address.changed() => continue,
            dialed = dial(&shared, &peer, &inbox, &target) => dialed,
        };
        let password = match &dialed {
            Ok((_, _, proof)) => Some(proof.password),
            Err(HandshakeError::Password(_)) => Some(PeerPassword::Unknown),
            Err(_) => None,
        };
        keyring.set_peer(peer.node, password);
        match dialed.map_err(|error| error.to_string()) {
            Ok((streams, run, proof)) => {
                info!(node = %peer.node, address = %target, "connected");
                last_failure.clear();
                let since = Instant::now();
                peer.set_reached(Some(run));
                shared.identities.request_reverification();
                let why = use_connection(&shared, &peer, &inbox, &mut address, &target, streams, proof).await;
                keyring.set_peer(peer.node, None);
                peer.set_reached(None);
                let Some(why) = why else {
                    return;
                };
                info!(node = %peer.node, address = %target, "disconnected: {why}");
                if since.elapsed() > shared.config.max_backoff {
                    backoff.reset();
                }
                backoff_from = Instant::now();
            }
            // Warn once per distinct error, or a peer that is down would flood the log.
            Err(failure) if failure != last_failure => {
                warn!(node = %peer.node, address = %target, "cannot connect, retrying: {failure}");
                last_failure = failure;
            }
            Err(failure) => debug!(node = %peer.node, address = %target, "cannot connect: {failure}"),
        }
        tokio::select! {
            // Without the initial sleep, two nodes could redial each other in a tight loop.
            () = async { sleep(shared.config.min_backoff).await; peer.has_called.notified().await } => {}
            () = sleep(backoff.next().saturating_sub(backoff_from.elapsed())) => {}
            // The top of the loop reads the new address.
            _ = address.wait_for(|now| now.as_ref() != Some(&target)) => {}
        }
    }
}

/// Opens both connections to a peer, and returns its run id and its proof.
async fn dial(
    shared: &Shared,
    peer: &PeerState,
    inbox: &Inbox,
    address: &str,
) -> Result<([Stream; 2], RunId, Proof), HandshakeError> {
    let limit = shared.config.handshake_timeout;
    let lane = async |lane| {
        let me = shared.identities.me(inbox.identity);
        let node = peer.node;
        let call = |mut stream: Stream| async move {
            let reached = handshake::call(&mut stream, me, &shared.security.keyring, node, lane).await?;
            Ok((stream, reached))
        };
        let connected = timeout(limit, shared.security.reach(address, call)).await;
        connected.map_err(|_| io::Error::other(format!("no answer within {limit:?}")))?
    };
    // Sequential, so that a peer that refuses this node does so only once.
    let (control, reached @ (run, proof)) = lane(Lane::Control).await?;
    let (bulk, other) = lane(Lane::Bulk).await?;
    if reached != other {
        return Err(io::Error::other("the peer restarted during the handshake").into());
    }
    Ok(([control, bulk], run, proof))
}

/// Sends frames until a connection breaks, the address changes, its password is retired or TLS can replace plaintext,
/// and returns the reason. Returns `None` if the node is shutting down.
async fn use_connection(
    shared: &Shared,
    peer: &PeerState,
    inbox: &Inbox,
    address: &mut watch::Receiver<Option<String>>,
    target: &str,
    [control, bulk]: [Stream; 2],
    proof: Proof,
) -> Option<String> {
    shared.count(Some(peer), |counters| &counters.connects, 1);
    let plaintext = [&control, &bulk].map(|stream| shared.security.note(stream));
    let is_plaintext = plaintext.iter().any(Option::is_some);
    let upgrade = shared.security.until_tls_works(target, shared.config.handshake_timeout);
    let [control, bulk] = [control, bulk].map(Arc::new);
    for (lane, stream) in [(Lane::Control, &control), (Lane::Bulk, &bulk)] {
        peer.queue(lane).attach(stream.clone());
        peer.queue(lane).open();
    }
    let announced = AtomicBool::new(false);
    let closed = AtomicBool::new(false);
    let announce = async {
        // The lanes already write frames while this waits, so that a full inbox here does not delay the peer.
        match inbox.deliver(Incoming::Connected(peer.node)).await {
            Ok(()) => announced.store(true, Ordering::Relaxed),
            Err(_) => closed.store(true, Ordering::Relaxed),
        }
        if closed.load(Ordering::Relaxed) {
            return "the node is shutting down".to_string();
        }
        std::future::pending().await
    };
    let why = tokio::select! {
        biased;
        why = run_lane(shared, peer, Lane::Control, &control) => why,
        why = run_lane(shared, peer, Lane::Bulk, &bulk) => why,
        why = announce => why,
        _ = address.changed() => "its address changed".into(),
        () = shared.security.keyring.retired(proof.key) => "its password is no longer accepted".into(),
        () = upgrade, if is_plaintext => "switching from plaintext to TLS".into(),
    };
    for lane in Lane::ALL {
        peer.queue(lane).disconnect();
    }
    drop((control, bulk));
    if announced.into_inner() && inbox.deliver(Incoming::Disconnected(peer.node)).await.is_err() {
        return None;
    }
    (!closed.into_inner()).then_some(why)
}

/// Writes a lane's queue until the connection breaks, and returns the reason.
async fn run_lane(shared: &Shared, peer: &PeerState, lane: Lane, stream: &Stream) -> String {
    let activity = Activity::default();
    tokio::select! {
        biased;
        why = read_keepalives(stream, &activity) => why,
        error = write_frames(shared, peer, lane, stream) => error.to_string(),
        () = activity.until_silent(shared.config.silence_timeout) => "keepalive timeout".into(),
    }
}

/// The peer sends only keepalives in this direction.
async fn read_keepalives(stream: &Stream, activity: &Activity) -> String {
    let mut keepalives = [0; 64];
    loop {
        let read = match stream.readable().await {
            Ok(()) => stream.try_read(&mut keepalives),
            Err(error) => Err(error),
        };
        match read {
            Ok(0) => return "the peer closed the connection".into(),
            Ok(_) => activity.record(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return error.to_string(),
        }
    }
}

async fn write_frames(shared: &Shared, peer: &PeerState, lane: Lane, stream: &Stream) -> io::Error {
    let queue = peer.queue(lane);
    let mut tick = keepalive_interval(shared.config.silence_timeout);
    loop {
        if let Err(error) = write_all(shared, peer, lane, stream).await {
            return error;
        }
        tokio::select! {
            biased;
            () = queue.filled() => {}
            _ = tick.tick() => queue.tick(),
        }
    }
}

async fn write_all(shared: &Shared, peer: &PeerState, lane: Lane, stream: &Stream) -> io::Result<()> {
    loop {
        match peer.queue(lane).write()? {
            Written::Nothing => return Ok(()),
            Written::Blocked => {
                super::send_buffer::grow(stream.socket());
                stream.writable().await?;
            }
            Written::Some(bytes) => {
                shared.count_sent(peer, bytes);
                if lane == Lane::Bulk {
                    // Let the control lane write first.
                    yield_now().await;
                }
            }
        }
    }
}
