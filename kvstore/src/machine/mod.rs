//! The replicated state: keys, values, revisions, and the operations on them.
//!
//! Everything here is deterministic: an operation sees its arguments and the state, nothing else, and what it cannot
//! do is an error *reply*, the same on every replica. Operations are found by their code in [`operations`].

pub mod codec;
mod copies;
mod digest;
mod due;
pub(crate) mod events;
mod expiry;
mod glob;
mod keyspace;
mod level;
pub mod operations;
mod patterns;
mod replay;
mod scripts;
mod snapshot;
mod state;
mod users;
mod values;

use std::cell::{Cell, RefCell};

use bytes::{Bytes, BytesMut};
use paxos::{Chosen, MachineError, Slot, SnapshotSource, StateMachine, sessions::Limits};

use self::{codec::Malformed, events::Feed, keyspace::KEYS_FETCHED_AT_ONCE, operations::Action};
pub(crate) use self::{
    copies::Kept,
    expiry::MAX_REMOVED_AT_ONCE,
    glob::matches_within,
    patterns::{Denied, Patterns},
    replay::Replay,
};
pub use self::{
    copies::{Copied, Copies},
    glob::matches,
    keyspace::{Keyspace, Record},
    level::Level,
    operations::{Cursor, MAX_REPLY_BYTES, Read, Write},
    state::{DATABASES, State},
    values::Kind,
};
use crate::resp::write;

/// Where clients and operators reach a node, as the node announced it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The address that speaks the Redis protocol.
    pub resp: String,
    /// The HTTP address.
    pub http: String,
}

impl NodeAddresses {
    /// Host and port of a node that has not said yet where it is reached.
    pub(crate) const UNKNOWN: (&str, &str) = ("unknown", "0");

    /// Host and port for clients, as Redis tells them: a host of IPv6 has no brackets.
    pub(crate) fn for_clients(&self) -> (&str, &str) {
        let (host, port) = self.resp.rsplit_once(':').unwrap_or(Self::UNKNOWN);
        (host.trim_start_matches('[').trim_end_matches(']'), port)
    }
}

/// Why an operation was refused; becomes the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused(pub String);

impl Refused {
    fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl From<Malformed> for Refused {
    fn from(_: Malformed) -> Self {
        Self::new("ERR malformed command")
    }
}

/// The bounds of the groups' session tables: the same on all nodes, for ever. One session serves all clients of a
/// process, so it has room for the short replies to everything that may be under way in it.
pub fn session_limits() -> Limits {
    let max_window = 1 << 18;
    Limits { max_window, max_session_reply_bytes: max_window as usize * 128, ..Limits::default() }
}

/// Replies of one run share allocations of this many bytes.
const REPLY_CHUNK_BYTES: usize = 16 << 10;

/// The key-value store as a state machine. Replies are in version 3 of the Redis protocol.
#[derive(Debug, Default)]
pub struct Machine {
    state: State,
    applied: Slot,
    /// Where replies are written before they are split off.
    scratch: RefCell<BytesMut>,
    copies: Copies,
    feed: Feed,
    /// Whether what happens is new, and not what this node has missed while it was down.
    is_current: Cell<bool>,
}

impl Machine {
    /// The state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Runs one command of the log.
    ///
    /// What a newer program wrote (another format, another operation) must not be passed over: replicas that know it
    /// would hold another state from then on. Garbage is garbage to every version: a reply.
    fn execute(state: &mut State, command: &[u8], reply: &mut BytesMut) -> Result<(), MachineError> {
        let outcome = match codec::decode(command) {
            Ok((code, operands)) => {
                let operation = operations::known(code).ok_or_else(|| MachineError::new(unknown(code)))?;
                state.space.revision += 1;
                let facts = codec::facts(command);
                state.start(None);
                state.noted.client = facts.client;
                state.is_timed = facts.time.is_some();
                state.advance_clock(facts.time.unwrap_or_default());
                state.in_database(facts.database, |state| state.run(operation, operands, reply))
            }
            Err(_) if codec::is_newer(command) => {
                let format = command.first().copied().unwrap_or_default();
                return Err(MachineError::new(format!(
                    "a command of the log has format {format}; this node runs an older version: upgrade it"
                )));
            }
            Err(malformed) => {
                state.space.revision += 1;
                Err(malformed.into())
            }
        };
        if state.level > Level::NEWEST {
            return Err(MachineError::new(state.level.beyond()));
        }
        settle(outcome, reply);
        Ok(())
    }
}

/// A key that a command will probably use. A wrong guess only costs time.
fn likely_key(command: &[u8]) -> Option<&[u8]> {
    let (mut code, mut operands) = codec::decode(command).ok()?;
    if code == operations::EXEC.code {
        (code, operands) = codec::decode(operands.last()?).ok()?;
    }
    let is_script = [operations::EVAL.code, operations::EVALSHA.code].contains(&code);
    operands.nth(if is_script { 2 } else { 0 })
}

/// Has the buffer empty, whatever a failure left in it, and with room for some replies.
fn make_room(buffer: &mut BytesMut) {
    buffer.clear();
    if buffer.capacity() < 256 {
        *buffer = BytesMut::with_capacity(REPLY_CHUNK_BYTES);
    }
}

fn unknown(code: codec::Code) -> String {
    format!("unknown operation {code}; this node runs an older version: upgrade it")
}

/// A refused operation's reply is the reason, and nothing else: `reply` holds that of one operation only.
fn settle(outcome: Result<(), Refused>, reply: &mut BytesMut) {
    if let Err(Refused(why)) = outcome {
        reply.clear();
        write::error(reply, &why);
    }
}

/// A reply that is written down, or whose length a script pays for, is the same in every release that knows the group's level,
/// and the first that knew level 2 had one null for all that is missing in an array.
fn settle_gaps(reply: &mut BytesMut) {
    if reply.first() == Some(&write::GAPS) {
        let gaps = reply.split();
        write::version_3(reply, &gaps);
    }
}

impl StateMachine for Machine {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.listen();
        let buffer = self.scratch.get_mut();
        make_room(buffer);
        for commands in chosen.commands.chunks(KEYS_FETCHED_AT_ONCE) {
            if commands.len() > 1 {
                self.state.space.fetch(commands.iter().filter_map(|command| likely_key(&command.payload)));
            }
            for command in commands {
                Self::execute(&mut self.state, &command.payload, buffer)?;
                replies.push(if buffer[..] == *write::OK {
                    // What most commands reply needs no memory.
                    buffer.clear();
                    Bytes::from_static(write::OK)
                } else {
                    buffer.split().freeze()
                });
            }
        }
        self.applied = chosen.upto;
        self.tell();
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        if self.gives_copy(&query) {
            return Bytes::new();
        }
        if query == events::BEGIN {
            self.is_current.set(true);
            return Bytes::new();
        }
        let reply = &mut *self.scratch.borrow_mut();
        let facts = codec::facts(&query);
        let state = self.state.seen_from(facts.database);
        state.start(facts.time);
        // One replica answers, so it may choose otherwise than the others would.
        state.leave_to(fastrand::u64(..));
        make_room(reply);
        let outcome = match codec::decode(&query) {
            Ok((code, operands)) => match operations::known(code) {
                Some(operation) => match operation.action {
                    Action::Read(run) => state.allow(operation).and_then(|()| run(&state, operands, reply)),
                    Action::Write(_) => Err(Refused::new("ERR this operation writes; it must be proposed")),
                },
                None => Err(Refused(format!("ERR {}", unknown(code)))),
            },
            Err(malformed) => Err(malformed.into()),
        };
        settle(outcome, reply);
        reply.split().freeze()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(snapshot::Frozen(self.state.clone())))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        self.state = snapshot::read(from).map_err(|error| MachineError::new(error.to_string()))?;
        self.applied = upto;
        self.tell_of_restore();
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.state.digest())
    }

    /// The digest is replicated behaviour: only a new cluster version may change how it is computed.
    fn digest_is_stable(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests;
