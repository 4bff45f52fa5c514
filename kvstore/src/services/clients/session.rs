//! The state of a connection. Its own task changes it; the registry holds a copy for other tasks to read.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::BytesMut;
use kvstore_engine::ClusterVersion;
use tokio::time::Instant;

use super::{
    activity::Usage,
    handle::{ClientHandle, SubscriptionKind},
};
use crate::{
    coordinator::{Caller, RequestError, invalid},
    net::ListenerKind,
    planted::{self, Bug},
    resp::write,
    services::{acl::Access, catalog::Catalog},
    settings::PushLimits,
};

const MAX_LABEL_BYTES: usize = 256;

/// The port to which a client has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// Serves all commands, `SENTINEL` included.
    Data,
    /// Reports `redis_mode:sentinel`, and serves no data.
    Sentinel,
}

/// The two ends of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoints {
    pub(crate) peer: SocketAddr,
    pub(crate) local: Option<SocketAddr>,
    pub(crate) listener: ListenerKind,
    pub(crate) port: Port,
    /// Whether this is a Sentinel port on which clients find the master without a login.
    pub(crate) is_public: bool,
    /// The file descriptor of the socket.
    pub(crate) fd: i32,
}

impl Endpoints {
    /// Whether the client runs on this node's machine.
    pub(crate) fn is_local(&self) -> bool {
        let peer = self.peer.ip().to_canonical();
        peer.is_loopback() || self.local.is_some_and(|local| local.ip().to_canonical() == peer)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    Open,
    /// A command that sets the context of later ones, such as `MULTI` or `SELECT`, failed for a transient
    /// reason. The client may have pipelined the later commands, so they are rejected, and then the
    /// connection is closed.
    Aborted,
    /// No further command is executed, and the connection closes when its replies are written.
    Closing,
}

/// `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    On,
    /// `CLIENT REPLY SKIP` suppresses its own reply and the next one.
    SkipTwo,
    SkipOne,
    Off,
}

/// `CLIENT TRACKING`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingOptions {
    pub(crate) mode: TrackingMode,
    /// The client that receives the invalidations instead.
    pub(crate) redirect: Option<u64>,
    /// `NOLOOP`: a random tag that identifies this client's writes.
    pub(crate) no_loop: Option<u64>,
    /// `CLIENT CACHING` applies to the next command.
    pub(crate) caching: bool,
}

/// Which keys are tracked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// Those that the client reads.
    #[default]
    Read,
    /// Like `Read`, but only after `CLIENT CACHING YES`.
    OptIn,
    /// Like `Read`, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of the client's prefixes, whether it reads them or not.
    Broadcast,
}

#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent options of the connection")]
pub(crate) struct Session {
    /// Unique in the cluster.
    pub(crate) id: u64,
    pub(crate) endpoints: Endpoints,
    pub(crate) state: ConnectionState,
    /// `CLIENT SETNAME`.
    pub(crate) name: String,
    /// `CLIENT SETINFO`.
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) resp3: bool,
    pub(crate) access: Access,
    pub(crate) database: u8,
    /// `READONLY`.
    pub(crate) read_only: bool,
    /// `KV.CONSISTENCY BOUNDED`.
    pub(crate) max_staleness: Option<Duration>,
    /// `KV.CONSISTENCY ORDER KEY`.
    pub(crate) orders_per_key: bool,
    /// `CLIENT NO-TOUCH`.
    pub(crate) no_touch: bool,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) tracking: Option<TrackingOptions>,
    pub(crate) is_monitor: bool,
    /// `CLIENT NO-EVICT`: `maxmemory-clients` never disconnects this client.
    pub(crate) no_evict: bool,
    /// `CLIENT CAPA REDIRECT`, which only the filters of `CLIENT LIST` and `CLIENT KILL` look at.
    pub(crate) follows_redirects: bool,
    pub(crate) handle: Arc<ClientHandle>,
    connected: Instant,
}

impl Session {
    pub(crate) fn new(id: u64, endpoints: Endpoints, limits: PushLimits) -> Self {
        let mut handle = ClientHandle::new(limits);
        handle.is_public = endpoints.is_public;
        Self::with_handle(id, endpoints, Arc::new(handle))
    }

    fn with_handle(id: u64, endpoints: Endpoints, handle: Arc<ClientHandle>) -> Self {
        Self {
            id,
            endpoints,
            state: ConnectionState::Open,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            resp3: false,
            access: Access::default(),
            database: 0,
            read_only: false,
            max_staleness: None,
            orders_per_key: false,
            no_touch: false,
            reply_mode: ReplyMode::On,
            tracking: None,
            is_monitor: false,
            no_evict: false,
            follows_redirects: false,
            handle,
            connected: Instant::now(),
        }
    }

    /// `RESET`: forgets everything except the identity of the connection.
    pub(crate) fn reset(&mut self) {
        let Self { id, endpoints, state, library, library_version, handle, connected, .. } = self.clone();
        *self =
            Self { state, library, library_version, connected, ..Self::with_handle(id, endpoints, handle) };
    }

    pub(crate) fn set_name(&mut self, name: &[u8]) -> Result<(), RequestError> {
        self.name = Self::label("Client names", name)?;
        Ok(())
    }

    /// Validates a value that appears in `CLIENT LIST`; `what` names it in the error.
    pub(crate) fn label(what: &str, value: &[u8]) -> Result<String, RequestError> {
        if value.len() > MAX_LABEL_BYTES || !value.iter().all(u8::is_ascii_graphic) {
            return Err(invalid!("{what} cannot contain spaces, newlines or special characters."));
        }
        Ok(String::from_utf8_lossy(value).into_owned())
    }

    pub(crate) fn age(&self) -> Duration {
        self.connected.elapsed()
    }

    pub(crate) fn idle_time(&self) -> Duration {
        self.handle.activity.usage().at.unwrap_or(self.connected).elapsed()
    }

    pub(crate) const fn close(&mut self) {
        self.state = ConnectionState::Closing;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state == ConnectionState::Closing
    }

    /// See [`ConnectionState::Aborted`].
    pub(crate) fn abort_if(&mut self, condition: bool) {
        if condition && self.state == ConnectionState::Open && !planted::is(Bug::RejectedMultiIsForgotten) {
            self.state = ConnectionState::Aborted;
        }
    }

    /// `version` is called only for a restricted user.
    pub(crate) fn caller(&self, version: impl FnOnce() -> ClusterVersion) -> Caller<'_> {
        Caller {
            database: self.database,
            listener: self.endpoints.listener,
            read_only: self.read_only || self.max_staleness.is_some(),
            max_staleness: self.max_staleness,
            no_touch: self.no_touch,
            write_tag: self.tracking.and_then(|tracking| tracking.no_loop),
            grant: self.access.grant(version),
        }
    }

    /// Whether the keys that the current command reads are tracked.
    pub(crate) fn tracks_reads(&self) -> bool {
        self.tracking.is_some_and(|tracking| match tracking.mode {
            TrackingMode::Read => true,
            TrackingMode::OptIn => tracking.caching,
            TrackingMode::OptOut => !tracking.caching,
            TrackingMode::Broadcast => false,
        })
    }

    /// As `CLIENT GETREDIR` reports it: 0 without a redirection, -1 without tracking.
    pub(crate) fn tracking_redirect(&self) -> i64 {
        self.tracking.map_or(-1, |tracking| tracking.redirect.unwrap_or_default() as i64)
    }

    /// Whether `CLIENT SETINFO` named one of these libraries. Matches by prefix: frameworks add a suffix.
    pub(crate) fn uses_library(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.library.starts_with(name))
    }

    /// Appends RESP3 output in the client's protocol version.
    pub(crate) fn write(&self, out: &mut BytesMut, resp3: &[u8]) {
        if self.resp3 { write::version_3(out, resp3) } else { write::downgrade(out, resp3) }
    }

    /// Whether the current command's reply is sent. Call it once per command.
    pub(crate) fn take_reply_permission(&mut self) -> bool {
        let next = match self.reply_mode {
            ReplyMode::On | ReplyMode::SkipOne => ReplyMode::On,
            ReplyMode::SkipTwo => ReplyMode::SkipOne,
            ReplyMode::Off => ReplyMode::Off,
        };
        std::mem::replace(&mut self.reply_mode, next) == ReplyMode::On
    }

    /// The client's line in `CLIENT LIST`, with the fields of Redis 7.4 and the totals that Redis 8 added.
    pub(crate) fn describe(&self, catalog: &Catalog) -> String {
        let Self { id, name, database, library, library_version, handle, .. } = self;
        let Endpoints { peer, local, fd, .. } = self.endpoints;
        let [channels, patterns, shards] = SubscriptionKind::ALL.map(|kind| handle.subscriptions(kind));
        let usage = handle.activity.usage();
        let Usage { received, sent, input, output, output_capacity, queued_bytes, watched_keys, .. } = usage;
        // Arguments are parsed in place, so `argv-mem` is always 0.
        format!(
            "id={id} addr={peer} laddr={local} fd={fd} name={name} age={age} idle={idle} flags={flags} \
             db={database} sub={channels} psub={patterns} ssub={shards} multi={multi} watch={watched_keys} \
             qbuf={input} qbuf-free={free} argv-mem=0 multi-mem={queued_bytes} rbs={output_capacity} \
             rbp={output_capacity} obl={output} oll={pushes} omem={unsent} tot-mem={total} events={events} \
             cmd={command} user={user} redir={redirect} resp={resp} lib-name={library} \
             lib-ver={library_version} tot-net-in={received} tot-net-out={sent} tot-cmds={commands}\n",
            local = local.map_or_default(|local| local.to_string()),
            age = self.age().as_secs(),
            idle = self.idle_time().as_secs(),
            flags = self.flags(),
            multi = usage.queued_commands.map_or(-1, |count| count as i64),
            free = usage.input_capacity - input,
            pushes = handle.outbox.count(),
            unsent = output + handle.outbox.bytes(),
            total = self.memory(),
            events = if output > 0 { "rw" } else { "r" },
            command = self.last_command(catalog).unwrap_or_else(|| "NULL".into()),
            user = self.access.name(),
            redirect = self.tracking_redirect(),
            resp = if self.resp3 { 3 } else { 2 },
            commands = handle.activity.commands(),
        )
    }

    pub(super) fn memory(&self) -> usize {
        let usage = self.handle.activity.usage();
        usage.capacity() + usage.queued_bytes + self.handle.outbox.bytes()
    }

    pub(crate) fn flags(&self) -> String {
        let flags = [
            ('O', self.is_monitor),
            ('P', self.handle.is_subscribed()),
            ('x', self.handle.activity.usage().queued_commands.is_some()),
            ('b', self.handle.is_blocked()),
            ('t', self.tracking.is_some()),
            ('B', self.tracking.is_some_and(|tracking| tracking.mode == TrackingMode::Broadcast)),
            ('A', self.handle.disconnect_reason().is_some()),
            ('r', self.read_only),
            ('e', self.no_evict),
            ('T', self.no_touch),
        ];
        let flags: String = flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
        if flags.is_empty() { "N".into() } else { flags }
    }

    fn last_command(&self, catalog: &Catalog) -> Option<String> {
        let [index, subcommand] = self.handle.activity.last_command()?;
        let spec = catalog.get(index)?;
        let full_name = spec.subcommands.get(subcommand).map(|part| format!("{}|{}", spec.name, part.name));
        Some(full_name.unwrap_or_else(|| spec.name.to_owned()))
    }
}

#[cfg(test)]
impl Endpoints {
    pub(crate) fn of(peer: &str, local: &str) -> Self {
        Self {
            peer: peer.parse().unwrap(),
            local: local.parse().ok(),
            listener: ListenerKind::Plain,
            port: Port::Data,
            is_public: false,
            fd: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_clients_are_recognized_by_their_address() {
        for (peer, local, expected) in [
            ("127.0.0.1:50000", "127.0.0.1:6379", true),
            ("[::1]:50000", "[::1]:6379", true),
            ("10.0.0.1:50000", "10.0.0.1:6379", true),
            ("[::ffff:10.0.0.1]:50000", "10.0.0.1:6379", true),
            ("10.0.0.2:50000", "10.0.0.1:6379", false),
            ("[fd00::2]:50000", "[fd00::1]:6379", false),
        ] {
            assert_eq!(Endpoints::of(peer, local).is_local(), expected, "{peer} to {local}");
        }
    }
}
