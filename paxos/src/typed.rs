//! Typed commands, replies and queries over the engine's bytes, in CBOR.
//!
//! The state of a service is a plain serializable value, so its snapshot writes itself. A service whose state lives
//! elsewhere, such as in a database, implements [`Service`] and [`StateMachine`] and uses a [`Dispatcher`].
//!
//! ```
//! use paxos::typed::{Typed, TypedStateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
//! struct Counter {
//!     value: i64,
//! }
//!
//! impl TypedStateMachine for Counter {
//!     type Command = i64;
//!     type Reply = i64;
//!     type Query = ();
//!     type Answer = i64;
//!
//!     fn apply(&mut self, add: i64) -> i64 {
//!         self.value += add;
//!         self.value
//!     }
//!
//!     fn query(&self, _: ()) -> i64 {
//!         self.value
//!     }
//!
//!     fn is_same(&self, read_back: &Self) -> bool {
//!         self == read_back
//!     }
//! }
//!
//! // What `Node::add_group` takes.
//! let machine = Typed::new(Counter::default());
//! # let _: &dyn paxos::StateMachine = &machine;
//! ```
//!
//! # What the types must keep to
//!
//! What `serde` writes of a value must be all of it, and must come back as the same value:
//!
//! - *Skipped fields* (`#[serde(skip)]`) are lost with every restart. Keep there only what neither
//!   [`apply`](TypedStateMachine::apply) nor [`query`](TypedStateMachine::query) depends on: a cache, a channel. A field
//!   that is left out now and then (`skip_serializing_if`) needs a `default` that is just what is left out.
//! - *Untagged enums* come back as the first variant that fits.
//! - *`Some(None)` and `Some(())`* come back in states, replies and answers. In a command they are refused, since older
//!   nodes take them for `None`; so is `Some(Some(None))` anywhere.
//! - *Depth*: states may be nested 4 096 levels deep, everything else 256 levels. What is as deep as that must also be
//!   cloned and dropped, on a stack of 2 MiB as a rule.
//! - *Text and bytes* may have any length. In a command those that are read as borrowed ones (`deserialize_str`; types
//!   like `Url` do that) may have 4 096 bytes; `String` and `Vec<u8>` have no such limit.
//! - Keys of maps may be of any type, and floats keep every bit.
//!
//! Nobody has to remember all of this. A *command* that would come back as another one, or not at all, is refused when it
//! is proposed. A *state* is read back and compared while its snapshot is written: if it is not the same, the snapshot
//! fails, the log is kept, and [`GroupStatus::snapshots_off`](crate::node::GroupStatus::snapshots_off) and an alarm say
//! why. What `serde` does not show, nobody can compare but the type itself:
//! [`is_same`](TypedStateMachine::is_same) does that.
//!
//! # Other versions of the service
//!
//! A command that this version cannot read, while another one has written it, halts the group on this node: replicas
//! that pass it over would hold another state than those that know it. Upgrade the node and start it again. So, new
//! commands are proposed only when all nodes know them; [`docs::service`](crate::docs::service) shows how.

mod codec;
mod group;
mod service;

use std::{
    boxed::Box,
    convert::Infallible,
    format,
    io::{self, BufReader, BufWriter, Write},
    mem::discriminant,
    string::{String, ToString},
    sync::{OnceLock, mpsc},
    thread::scope,
    vec::Vec,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::codec::{Fault, MAX_LEVELS, SHALLOW};
pub use self::{
    group::{TypedError, TypedGroup, decode_reply, encode_command, encode_query},
    service::{Dispatcher, Service},
};
use crate::{
    snapshot::{ReadBack, joined, on_deep_stack},
    state_machine::{Chosen, MachineError, SnapshotSource, StateMachine},
    types::Slot,
};

/// A service with typed commands. The value itself is the whole state: what `serde` skips is lost in a snapshot. See
/// [what the types must keep to](self#what-the-types-must-keep-to).
///
/// As deterministic as [`StateMachine`] demands.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a service with typed commands",
    note = "implement `paxos::typed::TypedStateMachine` for it; it must be `Clone`, `Serialize`, `Deserialize` and `Send` too"
)]
pub trait TypedStateMachine: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// What is replicated.
    type Command: Serialize + DeserializeOwned;
    /// What a command is answered with.
    type Reply: Serialize + DeserializeOwned;
    /// What is asked without a change.
    type Query: Serialize + DeserializeOwned;
    /// What a query is answered with.
    type Answer: Serialize + DeserializeOwned;

    /// Applies one command. What the service rejects is a reply too.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Answers from the state as it is.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Whether a state that was read back from a snapshot is this one; a snapshot is kept only if it is. All that `serde`
    /// writes of both has been compared before this is asked, so the default says yes. `self == read_back` also finds
    /// fields that `serde` skips, and untagged enums that come back as another variant. It is asked on another thread,
    /// while the service goes on.
    fn is_same(&self, read_back: &Self) -> bool {
        let _ = read_back;
        true
    }

    /// As [`StateMachine::may_block`].
    fn may_block(&self) -> bool {
        false
    }

    /// A digest of the state, for comparing replicas at the same slot. The default is [`digest`] of the whole state, made
    /// when somebody asks for the [status](crate::Group::status) and something was applied since. A large state should
    /// keep one up to date, or have `None`.
    fn digest(&self) -> Option<u64> {
        digest(self)
    }
}

/// A hash over all that `serde` writes of a value, the same on every machine; `None` if it cannot be written. The order of
/// elements does not count, since hash maps and sets have none.
pub fn digest(value: &impl Serialize) -> Option<u64> {
    codec::digest(value, SHALLOW).ok()
}

/// Makes a [`StateMachine`] of a [`TypedStateMachine`].
#[derive(Clone, Debug, Default)]
pub struct Typed<M> {
    state: M,
    applied: Slot,
    dispatcher: Dispatcher<M>,
    /// Of the state as it is, once somebody has asked for it.
    digest: OnceLock<Option<u64>>,
}

impl<M: TypedStateMachine> Typed<M> {
    /// A machine in memory that begins with this state, the same on every node.
    pub const fn new(state: M) -> Self {
        Self { state, applied: Slot::ZERO, dispatcher: Dispatcher::new(), digest: OnceLock::new() }
    }

    /// Passes over commands in these slots that no version of the service can read; their proposers hear so, and nothing
    /// changes. Without this they halt the group on every node. It must be the same on all nodes, until a snapshot has
    /// what comes behind those slots.
    #[must_use]
    pub fn pass_over(mut self, slots: impl IntoIterator<Item = Slot>) -> Self {
        self.dispatcher.skip(slots);
        self
    }

    /// The state as it is.
    pub const fn state(&self) -> &M {
        &self.state
    }
}

/// What became of a command or a query.
#[derive(Serialize, Deserialize)]
enum Said<R> {
    Ok(R),
    /// It was not understood, and changed nothing.
    Err(String),
    /// It was applied, but the reply cannot be written.
    Lost(String),
}

impl<R: Serialize> Said<R> {
    fn encode(&self) -> Bytes {
        let said = codec::encode(self).or_else(|why| codec::encode(&Said::<()>::Lost(why.to_string())));
        said.unwrap_or_default().into()
    }
}

/// Reads a command as all nodes must, those of older versions too.
fn read_command<C: DeserializeOwned>(mut bytes: &[u8]) -> Result<C, Fault> {
    let command = ciborium::from_reader(&mut bytes).map_err(|error| Fault::new(error.to_string()))?;
    if bytes.is_empty() { Ok(command) } else { Err(Fault::new("bytes follow the command")) }
}

/// Whether two values are the same, as far as `serde` shows them.
fn looks_same<T: Serialize>(one: &T, other: &T, levels: usize) -> Result<bool, Fault> {
    let is_same_variant = discriminant(one) == discriminant(other);
    Ok(is_same_variant && codec::digest(one, levels)? == codec::digest(other, levels)?)
}

impl<M: TypedStateMachine> StateMachine for Typed<M> {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn may_block(&self) -> bool {
        self.state.may_block()
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        if !chosen.commands.is_empty() {
            self.digest = OnceLock::new();
        }
        for command in chosen.commands {
            replies.push(self.dispatcher.apply(command, |command| Ok(self.state.apply(command)))?);
        }
        self.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        let Ok(answer) = Dispatcher::<M>::query(&query, |query| Ok::<_, Infallible>(self.state.query(query)));
        answer
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let (written, handed_over) = mpsc::channel();
        let frozen = Frozen { state: self.state.clone(), written };
        Ok(Box::new(ReadBack::new(frozen, move |from| {
            let read_back: M = codec::read(from, MAX_LEVELS)?;
            let state = handed_over.recv().map_err(|_| io::Error::other("it was not written to its end"))?;
            compare(&state, &read_back)
        })))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.state = read_state(from)
            .map_err(|error| MachineError(format!("the snapshot is not a state of this service: {error}")))?;
        self.digest = OnceLock::new();
        self.applied = upto;
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        *self.digest.get_or_init(|| self.state.digest())
    }
}

/// Reads a state that may be nested deep, and not a byte more.
fn read_state<M: TypedStateMachine>(from: &mut dyn io::Read) -> io::Result<M> {
    let (reader, writer) = io::pipe()?;
    scope(|scope| {
        let reading = on_deep_stack(scope, move || -> io::Result<M> {
            Ok(codec::read(BufReader::new(reader), MAX_LEVELS)?)
        })?;
        let mut writer = BufWriter::new(writer);
        let copied = codec::copy(from, &mut writer).and_then(|()| writer.flush());
        // What is left in it belongs to a state that nobody reads any more.
        drop(writer.into_parts());
        let state = joined(reading);
        match copied {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => state,
        }
    })
}

fn compare<M: TypedStateMachine>(state: &M, read_back: &M) -> io::Result<()> {
    if !looks_same(state, read_back, MAX_LEVELS)? {
        return Err(io::Error::other(
            "the state comes back as another one: does each `skip_serializing_if` have the `default` that it leaves out?",
        ));
    }
    if !state.is_same(read_back) {
        return Err(io::Error::other(
            "the state comes back as another one, says its `is_same`: does it hold anything in a field that serde skips, \
             or an untagged enum?",
        ));
    }
    Ok(())
}

/// A state that is written, and handed over to be compared with what was read back.
struct Frozen<M> {
    state: M,
    written: mpsc::Sender<M>,
}

impl<M: TypedStateMachine> SnapshotSource for Frozen<M> {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        codec::write(&self.state, to, MAX_LEVELS)?;
        // If nobody waits for it, reading it back has failed, and says so itself.
        let _ = self.written.send(self.state);
        Ok(())
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
