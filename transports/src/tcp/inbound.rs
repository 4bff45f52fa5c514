//! Connections that others dialled: frames come in.

use std::{io, net::SocketAddr, pin::pin, sync::Arc};

use bytes::BytesMut;
use paxos::{
    transport::{Inbox, Incoming},
    wire::Prefix,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time::timeout,
};
use tokio_util::codec::Decoder;
use tracing::debug;

use super::{
    Stream,
    codec::{BUFFER_BYTES, FrameCodec, ReadError, SIGN_OF_LIFE},
    handshake::{self, Caller, HandshakeError},
    shared::{PeerState, Shared},
    silence::{Listening, signs_of_life},
};
use crate::client;

/// A buffer with less room than this, in bytes, is exchanged before the next read.
const MIN_READ_BYTES: usize = 4 << 10;

/// Accepts connections for ever.
pub(super) async fn listen(shared: Arc<Shared>, listener: TcpListener, inbox: Inbox) {
    let slots = Arc::new(Semaphore::new(shared.config.max_inbound_connections));
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => match slots.clone().try_acquire_owned() {
                Ok(slot) => {
                    let connection = serve(shared.clone(), stream, remote, inbox.clone(), slot);
                    shared.spawn(connection);
                }
                Err(_) => shared.refuse_stranger(
                    remote,
                    &format!(
                        "there are {} connections already, no more are allowed",
                        shared.config.max_inbound_connections
                    ),
                ),
            },
            Err(error) => {
                shared.warnings.warn(&format!("cannot accept connections now: {error}"));
                tokio::time::sleep(shared.config.min_backoff).await;
            }
        }
    }
}

/// Why a connection ends.
enum End {
    /// The other side closed it, or it broke.
    Broken(String),
    /// The other side misbehaves.
    Stranger(String),
    /// The node takes nothing more.
    InboxClosed,
}

/// An incoming connection after the handshake.
enum Admitted {
    Peer(Stream, Caller),
    Client(client::Accepted),
    /// The caller only asked for this node's introduction.
    Probe,
}

async fn serve(
    shared: Arc<Shared>,
    socket: TcpStream,
    remote: SocketAddr,
    inbox: Inbox,
    slot: OwnedSemaphorePermit,
) {
    // Only latency suffers if this fails.
    let _ = socket.set_nodelay(true);
    // Subscribed before the handshake, so that no change after the caller's verification is missed.
    let news = shared.who.news();
    match timeout(shared.config.handshake_timeout, admit(&shared, socket, remote, &inbox)).await {
        Ok(Ok(Admitted::Peer(stream, caller))) => {
            serve_peer(&shared, stream, caller, remote, &inbox, news).await
        }
        Ok(Ok(Admitted::Client(client))) => {
            // Clients have their own limit, so that they cannot use up the connections of peers.
            drop(slot);
            let error = client.run().await;
            if error.kind() == io::ErrorKind::InvalidData {
                shared.refuse_stranger(remote, &format!("protocol violation by a client: {error}"));
            } else {
                debug!(%remote, "client connection ended: {error}");
            }
        }
        Ok(Ok(Admitted::Probe)) => {}
        Ok(Err(HandshakeError::Refused(why))) => shared.refuse_stranger(remote, &why),
        Ok(Err(HandshakeError::Io(error))) => {
            shared.refuse_stranger(remote, &format!("the handshake failed: {error}"));
        }
        Err(_) => shared.refuse_stranger(remote, "the handshake timed out"),
    }
}

async fn admit(
    shared: &Shared,
    socket: TcpStream,
    remote: SocketAddr,
    inbox: &Inbox,
) -> Result<Admitted, HandshakeError> {
    let clients = shared.clients.get();
    if client::is_client(&socket).await? {
        return client::Accepted::handshake(clients, socket, inbox.identity.cluster)
            .await
            .map(Admitted::Client);
    }
    let me = shared.who.me(inbox.identity);
    let recognise = async |caller: Caller| shared.recognise(inbox.identity.node, caller, remote).await;
    let mut stream = shared.security.admit(socket, clients.and_then(client::Server::tls)).await?;
    let caller = handshake::answer(&mut stream, me, &shared.config.introduction, recognise).await?;
    Ok(caller.map_or(Admitted::Probe, |caller| Admitted::Peer(stream, caller)))
}

async fn serve_peer(
    shared: &Shared,
    mut stream: Stream,
    caller: Caller,
    remote: SocketAddr,
    inbox: &Inbox,
    mut news: watch::Receiver<()>,
) {
    let _in_the_clear = shared.security.note(&stream);
    let peer = shared.peer(caller.node);
    if let Some(peer) = &peer {
        peer.has_called.notify_one();
    }
    let (id, superseded) = shared.register(caller.node, caller.lane);
    let mut carried = pin!(carry(shared, &mut stream, caller, inbox, peer.as_deref(), superseded));
    let end = loop {
        tokio::select! {
            biased;
            // Nothing is carried while it is not known who the caller is.
            Ok(()) = news.changed() => if let Err(why) = shared.recognise(inbox.identity.node, caller, remote).await {
                break End::Stranger(why);
            },
            end = &mut carried => break end,
        }
    };
    shared.unregister(caller.node, caller.lane, id);
    match end {
        End::Stranger(why) => shared.refuse_stranger(remote, &format!("as node {}: {why}", caller.node)),
        End::Broken(why) => {
            debug!(node = %caller.node, lane = ?caller.lane, %remote, "inbound connection ended: {why}");
        }
        End::InboxClosed => {}
    }
}

async fn carry(
    shared: &Shared,
    stream: &mut Stream,
    caller: Caller,
    inbox: &Inbox,
    peer: Option<&PeerState>,
    superseded: oneshot::Receiver<()>,
) -> End {
    let (reader, writer) = split(stream);
    let listening = Listening::default();
    tokio::select! {
        biased;
        end = read_frames(shared, reader, caller, inbox, peer, &listening) => end,
        end = give_signs(shared, writer) => end,
        () = listening.until_silent(shared.config.silence_timeout) => End::Broken("no sign of life".into()),
        // The sender was dropped: a newer connection took its place.
        _ = superseded => End::Broken("the peer has made a new connection".into()),
    }
}

async fn read_frames(
    shared: &Shared,
    mut reader: ReadHalf<&mut Stream>,
    caller: Caller,
    inbox: &Inbox,
    peer: Option<&PeerState>,
    listening: &Listening,
) -> End {
    let mut codec = FrameCodec { max_frame_bytes: shared.config.max_frame_bytes };
    let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
    loop {
        loop {
            let frames = match codec.decode(&mut buffer) {
                Ok(None) => break,
                Ok(Some(frames)) => frames,
                Err(ReadError::Wire(error)) => return End::Stranger(error.to_string()),
                Err(error) => return End::Broken(error.to_string()),
            };
            let is_foreign = |prefix: &Prefix| (prefix.cluster, prefix.from) != (caller.cluster, caller.node);
            if let Some(prefix) = frames.iter().map(|frame| frame.prefix()).find(is_foreign) {
                return End::Stranger(format!(
                    "it sent a frame in the name of node {} of cluster {}",
                    prefix.from, prefix.cluster
                ));
            }
            shared.count(peer, |counters| &counters.received_bytes, frames.len() as u64);
            listening.pause(true);
            if inbox.deliver(Incoming::Frames(frames)).await.is_err() {
                return End::InboxClosed;
            }
            listening.pause(false);
        }
        if buffer.capacity() - buffer.len() < MIN_READ_BYTES {
            buffer.reserve(BUFFER_BYTES);
        }
        match reader.read_buf(&mut buffer).await {
            Ok(0) => return End::Broken("the peer closed it".into()),
            Ok(_) => listening.hear(),
            Err(error) => return End::Broken(error.to_string()),
        }
    }
}

/// Sends signs of life until the connection breaks.
async fn give_signs(shared: &Shared, mut writer: WriteHalf<&mut Stream>) -> End {
    let mut tick = signs_of_life(shared.config.silence_timeout);
    loop {
        tick.tick().await;
        if let Err(error) = writer.write_all(SIGN_OF_LIFE).await {
            return End::Broken(error.to_string());
        }
    }
}
