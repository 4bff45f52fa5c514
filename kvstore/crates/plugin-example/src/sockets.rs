//! A [`Transport`] over Unix sockets. The address `host:port` stands for the file `paxos-host:port.sock` in the
//! temporary directory, whose permissions decide who may connect.
//!
//! Each direction between two nodes has one connection. The listener first sends a [`Hello`], and then only
//! receives frames.

use std::{
    collections::BTreeMap,
    env, fs, io,
    os::unix::net,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use bytes::BytesMut;
use paxos::{
    ClusterId, NodeId, Transport, TransportError,
    transport::{Frames, Inbox, Incoming, Lane, Outgoing, Peer, SendError},
    wire::{MAX_FRAME_BYTES, frame_length},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The limit on queued bytes per peer and lane. An empty queue accepts one larger frame.
const QUEUE_BYTES: usize = 8 << 20;
const MAX_INCOMING_CONNECTIONS: usize = 160;
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct UnixSockets {
    introduction: String,
    /// Taken by `start`. `None` for port 0.
    listener: Mutex<Option<(net::UnixListener, SocketFile)>>,
    running: OnceLock<Arc<Running>>,
    closed: CancellationToken,
}

/// What the tasks of a started transport share.
struct Running {
    inbox: Inbox,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// Connection events are sent under the lock of `links`, which orders them.
    events: mpsc::UnboundedSender<Incoming>,
    runtime: Handle,
    tasks: TaskTracker,
}

struct Link {
    address: String,
    /// The control and the bulk lane, while the peer is connected.
    queues: Option<[Queue; 2]>,
    removed: CancellationToken,
}

struct Queue {
    frames: mpsc::UnboundedSender<(Outgoing, OwnedSemaphorePermit)>,
    free_bytes: Arc<Semaphore>,
}

/// Deleted on drop.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

struct Hello {
    cluster: ClusterId,
    node: NodeId,
    introduction: String,
}

impl Hello {
    async fn write(&self, to: &mut UnixStream) -> io::Result<()> {
        to.write_u64(self.cluster.0).await?;
        to.write_u64(self.node.0).await?;
        to.write_u16(self.introduction.len().try_into().map_err(io::Error::other)?).await?;
        to.write_all(self.introduction.as_bytes()).await
    }

    async fn read(from: &mut UnixStream) -> io::Result<Self> {
        let cluster = ClusterId(from.read_u64().await?);
        let node = NodeId(from.read_u64().await?);
        let mut text = vec![0; from.read_u16().await?.into()];
        from.read_exact(&mut text).await?;
        Ok(Self { cluster, node, introduction: String::from_utf8(text).map_err(io::Error::other)? })
    }
}

fn path(address: &str) -> PathBuf {
    env::temp_dir().join(format!("paxos-{}.sock", address.replace('/', "_")))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) async fn who_is_at(address: String, limit: Duration) -> io::Result<Option<String>> {
    let mut stream = match UnixStream::connect(path(&address)).await {
        // The listener has not started, and its backlog is full.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        stream => stream?,
    };
    let hello = timeout(limit, Hello::read(&mut stream)).await.ok().transpose()?;
    Ok(hello.map(|hello| hello.introduction))
}

impl UnixSockets {
    pub(crate) fn bind(address: &str, introduction: String) -> Result<Self, TransportError> {
        let listener = (!address.ends_with(":0")).then(|| listen(path(address))).transpose();
        let listener = listener
            .map_err(|cause| TransportError::Listen { address: address.into(), cause: cause.into() })?;
        Ok(Self {
            introduction,
            listener: listener.into(),
            running: OnceLock::new(),
            closed: CancellationToken::new(),
        })
    }
}

fn listen(path: PathBuf) -> io::Result<(net::UnixListener, SocketFile)> {
    // A killed process leaves its file behind.
    let is_socket =
        path.metadata().is_ok_and(|file| std::os::unix::fs::FileTypeExt::is_socket(&file.file_type()));
    if is_socket
        && net::UnixStream::connect(&path)
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(&path)?;
    }
    let listener = net::UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    Ok((listener, SocketFile(path)))
}

impl Running {
    fn spawn(&self, until: &CancellationToken, task: impl Future<Output: Send> + Send + 'static) {
        self.tasks.spawn_on(until.clone().run_until_cancelled_owned(task), &self.runtime);
    }

    async fn accept(self: Arc<Self>, listener: UnixListener, hello: Arc<Hello>, closed: CancellationToken) {
        let connections = Arc::new(Semaphore::new(MAX_INCOMING_CONNECTIONS));
        while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
            let Ok((mut stream, _)) = listener.accept().await else {
                sleep(RECONNECT_DELAY).await;
                continue;
            };
            let hello = Arc::clone(&hello);
            let inbox = self.inbox.clone();
            self.spawn(&closed, async move {
                let _permit = permit;
                hello.write(&mut stream).await?;
                receive(stream, inbox).await
            });
        }
    }

    async fn keep_connected(self: Arc<Self>, peer: Peer, removed: CancellationToken) {
        loop {
            let _ = self.connect_and_send(&peer, &removed).await;
            self.set_queues(peer.node, &removed, None);
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn connect_and_send(&self, peer: &Peer, removed: &CancellationToken) -> io::Result<()> {
        let mut stream = UnixStream::connect(path(&peer.address)).await?;
        let hello = Hello::read(&mut stream).await?;
        if (hello.cluster, hello.node) != (self.inbox.identity.cluster, peer.node) {
            return Err(io::Error::other("another node answers"));
        }
        let [(control, mut next_control), (bulk, mut next_bulk)] =
            Lane::ALL.map(|_| mpsc::unbounded_channel());
        let queue = |frames| Queue { frames, free_bytes: Arc::new(Semaphore::new(QUEUE_BYTES)) };
        self.set_queues(peer.node, removed, Some([control, bulk].map(queue)));
        loop {
            let (frame, _permit) = tokio::select! {
                biased;
                Some(queued) = next_control.recv() => queued,
                Some(queued) = next_bulk.recv() => queued,
                // The peer sends nothing more, so this is the end of the connection.
                ended = stream.read_u8() => return ended.map(drop),
            };
            stream.write_all(&frame.to_bytes()).await?;
        }
    }

    fn set_queues(&self, node: NodeId, removed: &CancellationToken, queues: Option<[Queue; 2]>) {
        let mut links = lock(&self.links);
        if let Some(link) = links.get_mut(&node).filter(|_| !removed.is_cancelled()) {
            self.change(node, link, queues);
        }
    }

    fn change(&self, node: NodeId, link: &mut Link, queues: Option<[Queue; 2]>) {
        if link.queues.is_some() != queues.is_some() {
            let event =
                if queues.is_some() { Incoming::Connected(node) } else { Incoming::Disconnected(node) };
            // Fails only after `close`.
            let _ = self.events.send(event);
        }
        link.queues = queues;
    }
}

/// Does not read while the node is busy, which makes the sender's queue fill up.
async fn receive(mut stream: UnixStream, inbox: Inbox) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        match frame_length(&buffer, MAX_FRAME_BYTES).map_err(io::Error::other)? {
            Some(length) if length <= buffer.len() => {
                let frames = Frames::verify(buffer.split_to(length).freeze()).map_err(io::Error::other)?;
                inbox.deliver(Incoming::Frames(frames)).await.map_err(io::Error::other)?;
            }
            _ => {
                buffer.reserve(16 << 10);
                if stream.read_buf(&mut buffer).await? == 0 {
                    return Ok(());
                }
            }
        }
    }
}

#[async_trait]
impl Transport for UnixSockets {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        let (events, mut next_event) = mpsc::unbounded_channel();
        let runtime = Handle::current();
        let tasks = TaskTracker::new();
        let running =
            Arc::new(Running { inbox: inbox.clone(), links: Mutex::default(), events, runtime, tasks });
        if self.closed.is_cancelled() || self.running.set(Arc::clone(&running)).is_err() {
            return Err(TransportError::Misuse("started twice, or after it was closed".into()));
        }
        if let Some((listener, file)) = lock(&self.listener).take() {
            let listener = UnixListener::from_std(listener).map_err(|cause| TransportError::Listen {
                address: file.0.display().to_string(),
                cause: cause.into(),
            })?;
            let cluster = inbox.identity.cluster;
            let node = inbox.identity.node;
            let hello = Arc::new(Hello { cluster, node, introduction: self.introduction.clone() });
            let accept = Arc::clone(&running).accept(listener, hello, self.closed.clone());
            running.spawn(&self.closed, async move {
                // The file goes before the listener, so that it cannot be that of a successor.
                let accept = std::pin::pin!(accept);
                let _file = file;
                accept.await;
            });
        }
        running.spawn(&self.closed, async move {
            while let Some(event) = next_event.recv().await
                && inbox.deliver(event).await.is_ok()
            {}
        });
        Ok(())
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        let running = self.running.get().filter(|_| !self.closed.is_cancelled()).ok_or(SendError::Closed)?;
        let links = lock(&running.links);
        let link = links.get(&to).ok_or(SendError::UnknownPeer)?;
        let [control, bulk] = link.queues.as_ref().ok_or(SendError::NotConnected)?;
        let queue = if message.lane() == Lane::Control { control } else { bulk };
        let permit =
            Arc::clone(&queue.free_bytes).try_acquire_many_owned(message.len().min(QUEUE_BYTES) as u32);
        let permit = permit.map_err(|_| SendError::Full)?;
        queue.frames.send((message.clone(), permit)).map_err(|_| SendError::NotConnected)
    }

    fn set_peers(&self, peers: &[Peer]) {
        let Some(running) = self.running.get() else { return };
        let mut links = lock(&running.links);
        links.retain(|node, link| {
            let is_kept = peers.iter().any(|peer| peer.node == *node && peer.address == link.address);
            if !is_kept {
                link.removed.cancel();
                running.change(*node, link, None);
            }
            is_kept
        });
        for peer in peers.iter().filter(|peer| peer.node != running.inbox.identity.node) {
            links.entry(peer.node).or_insert_with(|| {
                let removed = self.closed.child_token();
                running.spawn(&removed, Arc::clone(running).keep_connected(peer.clone(), removed.clone()));
                Link { address: peer.address.clone(), queues: None, removed }
            });
        }
    }

    async fn close(&self) {
        self.closed.cancel();
        lock(&self.listener).take();
        if let Some(running) = self.running.get() {
            running.tasks.close();
            running.tasks.wait().await;
        }
    }
}

impl Drop for UnixSockets {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}
