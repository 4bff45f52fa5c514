//! One client's connection: carries out what comes and writes the answers, and never waits for the client to read them.

use std::{
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::futures::Notified,
    time::{Instant, timeout, timeout_at},
};

use super::{
    Session, Shared,
    pipeline::Pipeline,
    sentinel::Port,
    session::End,
    socket::{Event, MAX_STANDSTILL, Socket},
};
use crate::{
    net::Incoming as Guest,
    resp::{Parser, ProtocolError, write},
};

/// So many commands of one connection are read before the other connections have a turn.
const COMMANDS_PER_TAKE: usize = 64;
/// So many commands are looked for at once in what has come.
const MAX_FOUND_COMMANDS: usize = 1024;

/// A server that stops answers what comes within this time, and ends the connection with the answer: a client that finds
/// it closed just when it sends would not know what has become of its command.
const LAST_CALL: Duration = Duration::from_millis(200);

/// Serves one client until it leaves or breaks the protocol, or this is dropped.
pub(super) async fn serve(guest: Guest, peer: SocketAddr, port: Port, shared: Arc<Shared>) {
    let door = guest.door();
    let stream = match guest.enter().await {
        Ok(stream) => stream,
        Err(error) => return shared.tls().turn_away(peer, &error),
    };
    let session = shared.clients.connect(peer, stream.socket().local_addr().ok(), door, port);
    let client = session.id;
    tracing::debug!(client, %peer, "connected");
    let mut connection = Connection {
        shared: &shared,
        connected: Connected { shared: &shared, session },
        socket: Socket::new(stream),
        parser: Parser::new(shared.settings.limits),
        next: 0,
        broken: None,
        pipeline: Pipeline::new(shared.groups.len()),
        has_noted: false,
    };
    match connection.converse().await {
        Ok(()) => tracing::debug!(client, "disconnected"),
        Err(Ended::Lost(error)) => tracing::debug!(client, %error, "connection lost"),
        Err(Ended::Killed) => tracing::info!(client, %peer, "disconnected by CLIENT KILL"),
        Err(Ended::Behind) => {
            shared.pubsub.slow.increment();
            tracing::warn!(client, %peer, "this client does not keep up with what it listens to; disconnected");
        }
        Err(Ended::Unread) => {
            shared.clients.count_unread();
            let waiting_bytes = connection.socket.waiting_bytes();
            tracing::warn!(client, %peer, waiting_bytes, "this client does not read its answers; disconnected");
        }
    }
}

/// A client that counts as connected until this is dropped.
struct Connected<'a> {
    shared: &'a Shared,
    session: Session,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.shared.pubsub.remove_all(&self.session);
        self.shared.monitors.remove(&self.session);
        self.shared.untrack(&self.session);
        self.shared.clients.disconnect(&self.session);
    }
}

/// Why a connection ended although neither side had said so.
enum Ended {
    Lost(std::io::Error),
    Killed,
    /// Too much waited for the client, which did not read.
    Unread,
    /// The same of what it listens to.
    Behind,
}

impl From<std::io::Error> for Ended {
    fn from(error: std::io::Error) -> Self {
        Self::Lost(error)
    }
}

struct Connection<'a> {
    shared: &'a Shared,
    connected: Connected<'a>,
    socket: Socket,
    /// Holds the commands that have been found, until all of them are answered.
    parser: Parser,
    /// The first of them that the pipeline has not taken.
    next: usize,
    /// What is wrong behind them.
    broken: Option<ProtocolError>,
    pipeline: Pipeline,
    /// Others have been told that something waits for this client.
    has_noted: bool,
}

impl Connection<'_> {
    async fn converse(&mut self) -> Result<(), Ended> {
        let line = Arc::clone(&self.connected.session.line);
        let mut called = pin!(line.called.notified());
        let (mut is_over, mut last_call) = (false, None);
        loop {
            let is_done = self.carry_out().await;
            let is_held_up = self.take_pushes() || !is_done;
            if is_done && (self.connected.session.close || self.socket.is_at_end || is_over) {
                return Ok(self.socket.part().await?);
            }
            self.socket.write()?;
            if is_held_up && self.socket.answers.have_room() {
                continue;
            }
            self.note_waiting();
            is_over = is_done && line.is_draining();
            let is_answered = is_done && self.socket.is_empty();
            let exchange = self.exchange(is_held_up, called.as_mut());
            let event = if is_over {
                let end = *last_call.get_or_insert_with(|| Instant::now() + LAST_CALL);
                match timeout_at(end, exchange).await {
                    Ok(event) => event?,
                    Err(_) => continue,
                }
            } else {
                exchange.await?
            };
            if event == Event::Called {
                called.set(line.called.notified());
                is_over = false;
                match line.end() {
                    Some(End::Killed) => return Err(Ended::Killed),
                    Some(End::Crowded) => return Err(Ended::Unread),
                    Some(End::Behind) => return Err(Ended::Behind),
                    None => {}
                }
            }
            if is_answered && self.socket.has_waited {
                self.pipeline.end();
            }
        }
    }

    /// Carries out some of what has come, as long as the answers have room; whether nothing is left to do.
    async fn carry_out(&mut self) -> bool {
        let Self { shared, connected, socket, parser, next, broken, pipeline, .. } = self;
        socket.make_room();
        if parser.is_empty() && broken.is_none() {
            *broken = parser.parse_some(&mut socket.requests, MAX_FOUND_COMMANDS).err();
            if parser.is_empty() && broken.is_none() {
                return true;
            }
            pipeline.begin();
        }
        while *next < parser.len() && !connected.session.close {
            if next.is_multiple_of(COMMANDS_PER_TAKE) {
                shared.turns.take((parser.len() - *next).min(COMMANDS_PER_TAKE)).await;
                // Commands that wait for each other can take long: the client should hear of those that are done. What is
                // wrong with the socket is found when the rest is written.
                let _ = socket.write();
            }
            let mut turn = socket.turn(shared, &mut connected.session, parser);
            if !pipeline.take(*next, &mut turn).await {
                return false;
            }
            *next += 1;
        }
        let mut turn = socket.turn(shared, &mut connected.session, parser);
        if !pipeline.finish(&mut turn).await {
            return false;
        }
        socket.forget(parser.consumed());
        parser.clear();
        *next = 0;
        let session = &mut connected.session;
        if let Some(error) = broken.take()
            && !session.close
        {
            write::error(&mut socket.answers.bytes, &format!("ERR {error}"));
            session.close = true;
        }
        session.close |= session.is_aborted && socket.requests.is_empty();
        session.close || socket.requests.is_empty()
    }

    /// Adds what the client is sent without having asked for it, as far as the answers have room; whether something is left.
    fn take_pushes(&mut self) -> bool {
        let session = &self.connected.session;
        !session.close && session.line.outbox.take(session.resp3, &mut self.socket.answers)
    }

    /// Waits until there is something to do. A client for which too much waits is not read from until it reads itself.
    async fn exchange(&mut self, is_held_up: bool, called: Pin<&mut Notified<'_>>) -> Result<Event, Ended> {
        let wanted_bytes = self.parser.wanted_bytes(self.socket.requests.len());
        let is_full = self.socket.waiting_bytes() as u64 > self.shared.tuning.one_client.get();
        let (patience, why) = if is_full {
            (Some(MAX_STANDSTILL), Ended::Unread)
        } else {
            (self.connected.session.line.outbox.patience(), Ended::Behind)
        };
        let exchange = self.socket.exchange((!is_full).then_some(wanted_bytes), is_held_up, called);
        match patience {
            None => Ok(exchange.await?),
            Some(patience) => timeout(patience, exchange).await.map_or(Err(why), |event| Ok(event?)),
        }
    }

    /// Tells the others on this node how much waits because this client does not read, or for its `EXEC`, if anything does
    /// or did.
    fn note_waiting(&mut self) {
        let (unwritten, queued) = (self.socket.answers.bytes.len(), self.pipeline.queued_bytes());
        let answers = unwritten + self.connected.session.line.outbox.bytes();
        if answers > 0 || queued > 0 || self.has_noted {
            let Connected { shared, session } = &self.connected;
            let requests = self.socket.waiting_bytes() - unwritten + queued;
            let limit = shared.tuning.all_clients.get();
            shared.clients.note_waiting(
                session,
                requests,
                answers,
                usize::try_from(limit).unwrap_or(usize::MAX),
            );
            self.has_noted = answers > 0 || queued > 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos::{ClusterId, NodeId, node::Read};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
        sync::watch,
        task::JoinHandle,
    };

    use super::*;
    use crate::{
        machine::NodeAddresses,
        resp::Limits,
        server::{self, Options, Route, Settings, WaitingLimits},
    };

    /// A server without any group.
    struct Server {
        shared: Arc<Shared>,
        address: SocketAddr,
        stop: watch::Sender<bool>,
        task: JoinHandle<()>,
    }

    impl Server {
        async fn start(waiting: WaitingLimits) -> Self {
            let settings = Settings {
                node: NodeId(1),
                cluster: "test".into(),
                cluster_id: ClusterId(1),
                storage: "none".into(),
                addresses: NodeAddresses::default(),
                route: Route::Forward,
                max_clients: 10,
                shutdown: server::Shutdown::No,
                request_timeout: Duration::from_secs(1),
                read: Read::Linearizable,
                limits: Limits::default(),
            };
            let shared =
                Shared::with_options(settings, Options { waiting, ..Options::default() }, Vec::new());
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let stop = watch::Sender::new(false);
            let task = tokio::spawn(server::serve(listener, shared.clone(), stop.subscribe()));
            Self { shared, address, stop, task }
        }

        /// A client that has had an answer.
        async fn connect(&self) -> TcpStream {
            let mut client = TcpStream::connect(self.address).await.unwrap();
            ping(&mut client).await;
            client
        }
    }

    async fn ping(client: &mut TcpStream) {
        client.write_all(b"PING\r\n").await.unwrap();
        let mut reply = [0; 7];
        client.read_exact(&mut reply).await.unwrap();
        assert_eq!(&reply, b"+PONG\r\n");
    }

    fn echo() -> Vec<u8> {
        format!("*2\r\n$4\r\nECHO\r\n$1024\r\n{}\r\n", "x".repeat(1024)).into_bytes()
    }

    /// More than fits into the sockets' own buffers.
    const LONG: usize = 20_000;

    #[tokio::test]
    async fn a_server_that_stops_answers_what_was_sent_and_ends_the_connections() {
        let server = Server::start(WaitingLimits::default()).await;
        let (mut left, mut stays) = (server.connect().await, server.connect().await);
        assert_eq!(server.shared.clients.len(), 2);
        left.shutdown().await.unwrap();
        assert_eq!(left.read(&mut [0]).await.unwrap(), 0);
        stays.write_all(b"PING\r\nPING\r\n").await.unwrap();
        server.stop.send_replace(true);
        let mut last = String::new();
        stays.read_to_string(&mut last).await.unwrap();
        assert_eq!(last, "+PONG\r\n+PONG\r\n");
        drop(stays);
        server.task.await.unwrap();
        assert!(server.shared.clients.is_empty());
    }

    #[tokio::test]
    async fn a_client_may_send_a_long_pipeline_before_it_reads() {
        let server = Server::start(WaitingLimits::default()).await;
        let mut client = server.connect().await;
        client.write_all(&echo().repeat(LONG)).await.unwrap();
        client.write_all(b"QUIT\r\n").await.unwrap();
        let mut answers = Vec::new();
        client.read_to_end(&mut answers).await.unwrap();
        assert_eq!(answers.len(), LONG * 1033 + 5);
        assert!(answers.ends_with(b"\r\n+OK\r\n"));
    }

    #[tokio::test]
    async fn a_client_that_never_reads_loses_its_connection_and_nobody_else_does() {
        let limits = WaitingLimits { all_clients: 1 << 20, ..WaitingLimits::default() };
        let server = Server::start(limits).await;
        let (mut other, mut client) = (server.connect().await, server.connect().await);
        let mut sent = Ok(());
        while sent.is_ok() {
            sent = client.write_all(&echo().repeat(100)).await;
        }
        ping(&mut other).await;
        assert_eq!((server.shared.clients.len(), server.shared.clients.unread()), (1, 1));
        assert_eq!(server.shared.clients.waiting_bytes(), 0);
    }

    #[tokio::test]
    async fn a_client_hears_why_its_command_is_refused_although_it_goes_on_sending() {
        let server = Server::start(WaitingLimits::default()).await;
        let mut client = server.connect().await;
        let bytes = 20 << 20;
        let command = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n").into_bytes();
        client.write_all(&[command, vec![b'x'; bytes + 2]].concat()).await.unwrap();
        let mut told = String::new();
        client.read_to_string(&mut told).await.unwrap();
        assert!(told.starts_with("-ERR Protocol error: invalid bulk length"), "{told}");
    }
}
