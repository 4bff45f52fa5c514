//! Adds a clock and a version to a state machine with sessions.
//!
//! ```text
//! snapshot or checkpoint = ["PSVC" version u32, time u64,] that of the sessions        little-endian
//!                        | "PSVF" version u32, time u64, length u64, the feed's history in CBOR, that of the sessions
//! ```
//!
//! At version 0 the prefix is omitted, and the machine is indistinguishable from its sessions. Nodes that run only
//! those can therefore share a group with it.

use std::{
    borrow::Cow,
    boxed::Box,
    fmt, format,
    io::{self, BufReader, Read as _, Write},
    marker::PhantomData,
    sync::Arc,
    vec::Vec,
};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    envelope::{self, Envelope},
    history::{History, OwnQueries, Page, QUERY},
};
use crate::{
    forward_state_machine,
    sessions::{Command, Sessions},
    state_machine::{
        ApplyCommand, Chosen, DigestSource, MachineError, ParallelReader, Persistent, Provenance, QueryError,
        SnapshotSource, StateMachine,
    },
    typed::{
        Service, Typed, TypedStateMachine,
        context::{self, Stamp},
        decode_command,
    },
    types::{ProposalId, Slot},
};

const MAGIC: [u8; 4] = *b"PSVC";
const MAGIC_WITH_HISTORY: [u8; 4] = *b"PSVF";

/// The end of the year 9999, which every platform's `SystemTime` can hold.
const MAX_TIME_MS: u64 = 253_402_300_799_999;

/// The state of the service `S` on one node, for [`Replica::start`](super::Replica::start).
///
/// It also opens the log and the snapshots of a group that has so far run `S` in [`Sessions`].
pub struct Machine<S> {
    sessions: Box<dyn AnySessions>,
    state: State,
    /// Not part of the digest, because replicas may retain different parts of it.
    history: History,
    pub(super) version: watch::Sender<u32>,
    pub(super) applied: watch::Sender<Slot>,
    service: PhantomData<fn(S)>,
}

trait AnySessions: StateMachine {
    fn take_executed(&mut self) -> Vec<(ApplyCommand, Option<Bytes>)>;

    /// [`StateMachine::may_be_slow`] for a log command.
    fn is_slow(&self, command: &[u8]) -> bool;
}

impl<M: StateMachine> AnySessions for Sessions<M> {
    fn take_executed(&mut self) -> Vec<(ApplyCommand, Option<Bytes>)> {
        self.executed.as_mut().map(core::mem::take).unwrap_or_default()
    }

    fn is_slow(&self, command: &[u8]) -> bool {
        envelope::payload(command).is_some_and(|payload| self.machine().may_be_slow(payload))
    }
}

/// The replicated state in addition to that of the sessions. At version 0 it is the default.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    version: u32,
    /// The time of the latest command.
    time_ms: u64,
}

impl<S: TypedStateMachine> Machine<S> {
    /// A service in memory with this initial state, which must be the same on every node.
    pub fn new(state: S) -> Self {
        Self::of(Sessions::new(Typed::new(state)))
    }
}

/// A service whose machine decodes its commands with a [`Dispatcher`](crate::typed::Dispatcher), such as the
/// result of `paxos_backends::sql::open`.
impl<S: Service + StateMachine> From<Sessions<S>> for Machine<S> {
    fn from(sessions: Sessions<S>) -> Self {
        Self::of(sessions)
    }
}

impl<S: Service> Machine<S> {
    pub(super) fn of(mut sessions: Sessions<impl StateMachine>) -> Self {
        sessions.executed = (S::FEED_BYTES > 0).then(Vec::new);
        sessions.envelope_bytes = Some(envelope::stamp_bytes);
        Self {
            history: History::default(),
            applied: watch::Sender::new(sessions.applied()),
            sessions: Box::new(sessions),
            state: State::default(),
            version: watch::Sender::new(0),
            service: PhantomData,
        }
    }

    #[cfg(all(test, feature = "testing"))]
    pub(super) const fn assume_version(&mut self, version: u32) {
        self.state.version = version;
    }

    /// Applies a command's envelope to `state`, and returns the command's context.
    fn open(state: &mut State, command: &ApplyCommand) -> Result<Option<Stamp>, MachineError> {
        let (time_ms, seed) = match envelope::decode(&command.payload) {
            Envelope::Raise { version, time_ms } => {
                state.version = state.version.max(Self::supported(version)?);
                (time_ms, 0)
            }
            Envelope::Stamped { time_ms, seed, .. } if state.version > 0 => (time_ms, seed),
            Envelope::Stamped { .. } => {
                return Err(MachineError::new(
                    "an older program has saved this node's state, which now lacks the service's version: rebuild \
                     the node from its peers",
                ));
            }
            Envelope::Plain if state.version == 0 && Command::decode(&command.payload).is_none() => {
                return Err(MachineError(format!(
                    "slot {} holds a command without a session: a `service::Machine` can only take over a group \
                     that has always run in `Sessions`",
                    command.slot
                )));
            }
            Envelope::Plain => (0, mix(mix(command.slot.0) ^ command.id.node.0) ^ mix(command.id.sequence)),
        };
        if state.version == 0 {
            return Ok(None);
        }
        state.time_ms = state.time_ms.max(time_ms.min(MAX_TIME_MS));
        Ok(Some(Stamp { time_ms: state.time_ms, seed }))
    }

    fn supported(version: u32) -> Result<u32, MachineError> {
        if version > S::VERSION {
            return Err(MachineError::outdated(format!(
                "the group has moved on to version {version} of the service, and this node runs version {}",
                S::VERSION
            )));
        }
        Ok(version)
    }

    /// Reads the prefix of a snapshot or checkpoint. Also returns the rest.
    fn read_state(from: &mut dyn io::Read) -> Result<(State, Option<Page>, impl io::Read), MachineError> {
        let mut read = |bytes: &mut [u8]| {
            from.read_exact(bytes).map_err(|error| MachineError(format!("cannot read the snapshot: {error}")))
        };
        let (mut magic, mut version, mut time) = ([0; 4], [0; 4], [0; 8]);
        read(&mut magic)?;
        if ![MAGIC, MAGIC_WITH_HISTORY].contains(&magic) {
            return Ok((State::default(), None, io::Cursor::new(magic.to_vec()).chain(from)));
        }
        read(&mut version)?;
        read(&mut time)?;
        let version = Self::supported(u32::from_le_bytes(version))?;
        let state = State { version, time_ms: u64::from_le_bytes(time).min(MAX_TIME_MS) };
        let (mut length, mut history) = ([0; 8], None);
        if magic == MAGIC_WITH_HISTORY {
            read(&mut length)?;
            let page = ciborium::from_reader(BufReader::new((&mut *from).take(u64::from_le_bytes(length))));
            history =
                Some(page.map_err(|error| {
                    MachineError(format!("cannot read the feed in the snapshot: {error}"))
                })?);
        }
        Ok((state, history.filter(|_| S::FEED_BYTES > 0), io::Cursor::new(Vec::new()).chain(from)))
    }

    /// Omits the history until all members run this version, because an older one may be unable to read it.
    fn freeze(&self, sessions: Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> {
        let history = (S::FEED_BYTES > 0 && self.state.version == S::VERSION).then(|| self.history.clone());
        Box::new(Frozen(self.state, (history, sessions)))
    }

    fn record(&mut self, executed: Vec<(ApplyCommand, Option<Bytes>)>) {
        // The others are internal to the machine, like a migration, or were answered with an error and had no effect.
        for (command, reply) in
            executed.iter().filter(|(it, _)| decode_command::<S::Command>(&it.payload).is_ok())
        {
            let ProposalId { node, incarnation, sequence } = command.id;
            let id = mix(mix(mix(node.0) ^ incarnation.0) ^ sequence);
            self.history.add(command, id, reply.as_deref(), S::FEED_BYTES);
        }
    }

    fn own_queries(reader: Arc<dyn ParallelReader>) -> Arc<dyn ParallelReader> {
        if S::FEED_BYTES > 0 { Arc::new(OwnQueries(reader)) } else { reader }
    }

    fn feed_query(&self, query: &[u8]) -> Option<Bytes> {
        if S::FEED_BYTES > 0 { self.history.query(query) } else { None }
    }

    fn install(&mut self, state: State) {
        self.state = state;
        self.version.send_if_modified(|version| core::mem::replace(version, state.version) != state.version);
        self.applied.send_replace(self.sessions.applied());
    }

    fn database(&mut self) -> Result<&mut dyn Persistent, MachineError> {
        self.sessions.persistent().ok_or_else(|| MachineError::new("the service's machine is not persistent"))
    }
}

/// Empties each raise, which the sessions then answer as malformed.
fn without_raises(commands: &[ApplyCommand]) -> Cow<'_, [ApplyCommand]> {
    let mut kept = Cow::Borrowed(commands);
    for (index, _) in commands.iter().enumerate().filter(|(_, command)| envelope::is_raise(&command.payload))
    {
        kept.to_mut()[index].payload = Bytes::new();
    }
    kept
}

impl<S: Service> StateMachine for Machine<S> {
    forward_state_machine!(self.sessions, except apply, may_be_slow, snapshot, restore, persistent, digest, freeze_digest, query, try_query, query_may_be_slow, reader, freeze_reader);

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        // The state changes only with the sessions, because a run that has failed may be applied again.
        let (mut state, mut contexts) = (self.state, Vec::with_capacity(chosen.commands.len()));
        for command in chosen.commands {
            let context = Self::open(&mut state, command).or_else(|error| command.track(|| Err(error)))?;
            contexts.extend(context.map(|context| (command.id, context)));
        }
        let commands = without_raises(chosen.commands);
        let applied = context::with_run(contexts, || {
            self.sessions.apply(Chosen { upto: chosen.upto, commands: &commands }, replies)
        });
        let executed = self.sessions.take_executed();
        applied?;
        self.record(executed);
        if !commands.is_empty() {
            self.install(state);
        }
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.feed_query(&query).unwrap_or_else(|| self.sessions.query(query))
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.feed_query(&query).map_or_else(|| self.sessions.try_query(query), Ok)
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        !query.starts_with(QUERY) && self.sessions.query_may_be_slow(query)
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.sessions.reader().map(Self::own_queries)
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.sessions.freeze_reader().map(Self::own_queries)
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        self.sessions.is_slow(command)
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.freeze(self.sessions.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (state, history, mut rest) = Self::read_state(from)?;
        self.sessions.restore(upto, &mut rest)?;
        self.history = History::at(upto, history);
        self.install(state);
        Ok(())
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.sessions.persistent()?;
        Some(self)
    }

    fn digest(&self) -> Option<u64> {
        Some(self.sessions.digest()? ^ self.state.digest())
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(Frozen(self.state, self.sessions.freeze_digest()?)))
    }
}

/// The state is saved and replayed together with the session table.
impl<S: Service> Persistent for Machine<S> {
    fn provenance(&mut self) -> Option<Provenance> {
        self.sessions.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.database()?.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let sessions = self.database()?.checkpoint()?;
        Ok(self.freeze(sessions))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.sessions.persistent().map_or(0, Persistent::checkpoint_bytes)
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (state, history, mut rest) = Self::read_state(from)?;
        self.database()?.reopen(upto, &mut rest)?;
        // The sessions ignore a checkpoint that is ahead of the database.
        if self.sessions.applied() == upto {
            self.history = History::at(upto, history);
            self.install(state);
        }
        Ok(())
    }
}

impl<S> fmt::Debug for Machine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("state", &self.state).finish_non_exhaustive()
    }
}

impl State {
    /// Zero for the default.
    const fn digest(self) -> u64 {
        mix(mix(self.time_ms) ^ self.version as u64)
    }
}

/// The finalizer of SplitMix64. It maps zero to zero.
const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

/// The state, and the sessions' snapshot or digest at the same slot.
struct Frozen<T>(State, T);

impl SnapshotSource for Frozen<(Option<History>, Box<dyn SnapshotSource>)> {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let Self(State { version, time_ms }, (history, sessions)) = *self;
        if version > 0 {
            let magic = if history.is_some() { MAGIC_WITH_HISTORY } else { MAGIC };
            to.write_all(&[&magic[..], &version.to_le_bytes(), &time_ms.to_le_bytes()].concat())?;
        }
        if let Some(history) = history {
            let mut bytes = Vec::new();
            ciborium::into_writer(&history.into_page(), &mut bytes).map_err(io::Error::other)?;
            to.write_all(&(bytes.len() as u64).to_le_bytes())?;
            to.write_all(&bytes)?;
        }
        sessions.write_to(to)
    }
}

impl DigestSource for Frozen<Box<dyn DigestSource>> {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(self.1.compute(cancelled)? ^ self.0.digest())
    }
}
