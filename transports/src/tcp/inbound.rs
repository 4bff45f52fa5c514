//! Incoming connections, which carry frames from peers or requests from clients.

use std::{io, net::SocketAddr, pin::pin, sync::Arc};

use futures_util::{FutureExt, StreamExt};
use paxos::{
    transport::{Inbox, Incoming},
    wire::Prefix,
};
use tokio::{
    io::{AsyncWriteExt, ReadHalf, WriteHalf, split},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time::timeout,
};
use tokio_util::{codec::FramedRead, io::InspectReader};
use tracing::debug;

use super::{
    Stream,
    codec::{BUFFER_BYTES, FrameCodec, KEEPALIVE, ReadError},
    handshake::{self, Caller},
    shared::Shared,
    silence::{Activity, keepalive_interval},
};
use crate::{
    client,
    socket::{
        eviction::{Evictable, Ticket},
        verdict::HandshakeError,
    },
};

pub(super) async fn listen(shared: Arc<Shared>, listener: TcpListener, inbox: Inbox) {
    let slots = Arc::new(Semaphore::new(shared.config.max_inbound_connections));
    let handshakes = Evictable::default();
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => {
                if let Some(slot) = take_slot(&shared, &slots, &handshakes, remote).await {
                    let connection =
                        |ticket| serve(shared.clone(), stream, remote, inbox.clone(), slot, ticket);
                    shared.spawn(handshakes.add(remote.ip(), connection).map(drop));
                }
            }
            Err(error) => {
                shared.warnings.warn_once("accept", &format!("cannot accept connections now: {error}"));
                tokio::time::sleep(shared.config.min_backoff).await;
            }
        }
    }
}

/// `None` if peers hold all slots.
async fn take_slot(
    shared: &Shared,
    slots: &Arc<Semaphore>,
    handshakes: &Evictable,
    remote: SocketAddr,
) -> Option<OwnedSemaphorePermit> {
    if let Ok(slot) = slots.clone().try_acquire_owned() {
        return Some(slot);
    }
    let mut free = pin!(slots.clone().acquire_owned());
    let evicted = tokio::select! {
        biased;
        slot = &mut free => return slot.ok(),
        evicted = handshakes.evict() => evicted,
    };
    let why =
        format!("too many connections: max_inbound_connections is {}", shared.config.max_inbound_connections);
    shared.reject_connection(evicted.unwrap_or(remote.ip()), &why);
    evicted?;
    free.await.ok()
}

/// Why a connection ends.
enum End {
    /// The other side closed it, or it broke.
    Broken(String),
    /// The other side violated the protocol or failed verification.
    Rejected(String),
    /// The node is shutting down.
    InboxClosed,
}

/// An incoming connection after the handshake.
enum Admitted {
    Peer(Stream, Caller),
    Client(client::Accepted),
    /// The caller only asked for this node's introduction, or is a client that was redirected.
    Answered,
}

async fn serve(
    shared: Arc<Shared>,
    socket: TcpStream,
    remote: SocketAddr,
    inbox: Inbox,
    slot: OwnedSemaphorePermit,
    ticket: Ticket,
) {
    // Only latency suffers if this fails.
    let _ = socket.set_nodelay(true);
    // Subscribed before the handshake, so that no change after the caller's verification is missed.
    let reverifications = shared.identities.reverifications();
    let admitted = timeout(shared.config.handshake_timeout, admit(&shared, socket, remote, &inbox)).await;
    drop(ticket);
    match admitted {
        Ok(Ok(Admitted::Peer(stream, caller))) => {
            serve_peer(&shared, stream, caller, remote, &inbox, reverifications).await;
        }
        Ok(Ok(Admitted::Client(client))) => {
            // Clients have their own limit, so release this slot to keep it available for peers.
            drop(slot);
            let error = client.run(&shared.security.keyring).await;
            if error.kind() == io::ErrorKind::InvalidData {
                shared.reject_connection(remote, &format!("protocol violation by a client: {error}"));
            } else {
                debug!(%remote, "client connection ended: {error}");
            }
        }
        Ok(Ok(Admitted::Answered)) => {}
        Ok(Err(HandshakeError::Io(error))) => {
            shared.reject_connection(remote, &format!("the handshake failed: {error}"));
        }
        Ok(Err(refusal)) => shared.reject_connection(remote, &refusal.to_string()),
        Err(_) => shared.reject_connection(remote, "the handshake timed out"),
    }
}

async fn admit(
    shared: &Shared,
    socket: TcpStream,
    remote: SocketAddr,
    inbox: &Inbox,
) -> Result<Admitted, HandshakeError> {
    let clients = shared.clients.get();
    let keyring = &shared.security.keyring;
    if client::is_client(&socket).await? {
        return client::Accepted::handshake(clients, socket, keyring, inbox.identity.cluster)
            .await
            .map(|client| client.map_or(Admitted::Answered, Admitted::Client));
    }
    let me = shared.identities.me(inbox.identity);
    let verify_caller =
        async |caller: Caller| shared.verify_caller(inbox.identity.node, caller, remote).await;
    let mut stream = shared.security.admit(socket, clients.and_then(client::Server::tls)).await?;
    let caller =
        handshake::answer(&mut stream, me, keyring, &shared.config.introduction, verify_caller).await?;
    Ok(caller.map_or(Admitted::Answered, |caller| Admitted::Peer(stream, caller)))
}

async fn serve_peer(
    shared: &Shared,
    mut stream: Stream,
    caller: Caller,
    remote: SocketAddr,
    inbox: &Inbox,
    mut reverifications: watch::Receiver<()>,
) {
    let _plaintext = shared.security.note(&stream);
    if let Some(peer) = shared.peer(caller.node) {
        peer.has_called.notify_one();
    }
    let (id, superseded) = shared.register(caller.node, caller.lane);
    let mut receiving = pin!(receive(shared, &mut stream, caller, inbox, superseded));
    let end = loop {
        tokio::select! {
            biased;
            // No frames are delivered while the caller is being verified again.
            Ok(()) = reverifications.changed() => if let Err(why) = shared.verify_caller(inbox.identity.node, caller, remote).await {
                break End::Rejected(why);
            },
            end = &mut receiving => break end,
        }
    };
    shared.unregister(caller.node, caller.lane, id);
    match end {
        End::Rejected(why) => shared.reject_connection(remote, &format!("as node {}: {why}", caller.node)),
        End::Broken(why) => {
            debug!(node = %caller.node, lane = ?caller.lane, %remote, "inbound connection ended: {why}");
        }
        End::InboxClosed => {}
    }
}

async fn receive(
    shared: &Shared,
    stream: &mut Stream,
    caller: Caller,
    inbox: &Inbox,
    superseded: oneshot::Receiver<()>,
) -> End {
    let (reader, writer) = split(stream);
    let activity = Activity::default();
    tokio::select! {
        biased;
        end = read_frames(shared, reader, caller, inbox, &activity) => end,
        end = send_keepalives(shared, writer) => end,
        () = activity.until_silent(shared.config.silence_timeout) => End::Broken("keepalive timeout".into()),
        () = shared.security.keyring.retired(caller.key) => End::Rejected("its password is no longer accepted".into()),
        // A newer connection replaced this one and dropped the sender.
        _ = superseded => End::Broken("the peer has made a new connection".into()),
    }
}

async fn read_frames(
    shared: &Shared,
    reader: ReadHalf<&mut Stream>,
    caller: Caller,
    inbox: &Inbox,
    activity: &Activity,
) -> End {
    // Any bytes count as activity, so that a large frame on a slow link does not time out.
    let reader = InspectReader::new(reader, |_| activity.record());
    let codec = FrameCodec { max_frame_bytes: shared.config.max_frame_bytes };
    let mut incoming = FramedRead::with_capacity(reader, codec, BUFFER_BYTES);
    loop {
        let frames = match incoming.next().await {
            Some(Ok(frames)) => frames,
            Some(Err(ReadError::Wire(error))) => return End::Rejected(error.to_string()),
            Some(Err(error)) => return End::Broken(error.to_string()),
            None => return End::Broken("the peer closed it".into()),
        };
        let is_foreign = |prefix: &Prefix| (prefix.cluster, prefix.from) != (caller.cluster, caller.node);
        if let Some(prefix) = frames.iter().map(|frame| frame.prefix()).find(is_foreign) {
            return End::Rejected(format!(
                "it sent a frame that claims to be from node {} of cluster {}",
                prefix.from, prefix.cluster
            ));
        }
        // A node that is joining learns of its peers only after they have connected.
        shared.count(
            shared.peer(caller.node).as_deref(),
            |counters| &counters.received_bytes,
            frames.len() as u64,
        );
        activity.pause(true);
        if inbox.deliver(Incoming::Frames(frames)).await.is_err() {
            return End::InboxClosed;
        }
        activity.pause(false);
    }
}

/// Sends keepalives until the connection breaks.
async fn send_keepalives(shared: &Shared, mut writer: WriteHalf<&mut Stream>) -> End {
    let mut tick = keepalive_interval(shared.config.silence_timeout);
    loop {
        tick.tick().await;
        if let Err(error) = writer.write_all(KEEPALIVE).await {
            return End::Broken(error.to_string());
        }
    }
}
