//! Typed commands, replies and queries, encoded as CBOR.
//!
//! The state of a service is a plain serializable value, so it needs no snapshot code. A service with its state
//! on disk or its own wire format implements [`StateMachine`] directly. Such a service can still have typed
//! commands if it also implements [`Service`] and uses a [`Dispatcher`].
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
//!         self.value = self.value.saturating_add(add);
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
//! # Requirements on types
//!
//! Every value must survive a round trip through `serde` unchanged:
//!
//! - *Skipped fields* (`#[serde(skip)]`) are lost on restart. Use them only for data that neither
//!   [`apply`](TypedStateMachine::apply) nor [`query`](TypedStateMachine::query) depends on, such as a cache.
//!   A field with `skip_serializing_if` needs a `default` that equals the skipped value.
//! - *Untagged enums* decode as the first variant that matches. Inside another value, no check can tell variants with the same encoding apart.
//! - *`Some(None)` and `Some(())`* are preserved in states, queries and results, but rejected in commands.
//!   `Some(Some(None))` is rejected everywhere.
//! - *Nesting* is limited to 4,096 levels in states and 256 levels elsewhere. A value must also be shallow
//!   enough to clone and drop on a normal thread, whose stack is usually 2 MiB.
//! - *Strings* may have any length, with one exception: in a command, a text or byte string that is deserialized by
//!   reference (`deserialize_str`, which types like `Url` use) is limited to 4,096 bytes. This limit does not
//!   apply to `String` or `Vec<u8>`.
//! - Map keys may have any type, and floats keep every bit, except that a signaling `f32` NaN becomes quiet.
//!
//! These rules are checked at run time. A *command* that does not round-trip is rejected when it is proposed, unless
//! only the order of elements changes.
//! A *state* is read back and compared while its snapshot is written. If it differs, the snapshot fails, the
//! log is kept, and an alarm and [`GroupStatus::snapshots_off`](crate::node::GroupStatus::snapshots_off) give
//! the reason. To also compare what `serde` does not see, implement [`is_same`](TypedStateMachine::is_same).
//!
//! # Upgrading a service
//!
//! A node that cannot decode a command from another version halts the group locally, because skipping the
//! command would make its replica diverge. Upgrade that node and restart it. A
//! [`Replica`](crate::service::Replica) prevents this if the service declares its [`VERSION`](Service::VERSION);
//! `paxos/book/library/versions.md` shows how.

pub(crate) mod call;
mod codec;
pub(crate) mod context;
pub(crate) mod fingerprint;
mod frozen;
pub(crate) mod group;
mod profile;
pub(crate) mod service;
pub(crate) mod stored;
pub(crate) mod topics;

use std::{
    boxed::Box,
    convert::Infallible,
    format, io,
    string::{String, ToString},
    sync::OnceLock,
    time::SystemTime,
    vec::Vec,
};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::{
    call::Call,
    codec::{Appender, SHALLOW, read_command, write_command},
    frozen::Clones,
    profile::{Profile, has_own_digest},
};
pub use self::{
    group::{TypedError, decode_command, decode_reply, encode_command, encode_query},
    service::{Dispatcher, FeedFilter, Service},
};
pub(crate) use self::{
    group::{check_command, decode_query, encode_small_query},
    service::IF_DUE,
};
use crate::{
    state_machine::{
        Chosen, Contents, DigestSource, MachineError, QueryError, SnapshotSource, StateMachine,
        replies::Replies,
    },
    support::tasks::spawn_thread,
    types::Slot,
};

/// A service with typed commands. The value itself is the whole state, so fields that `serde` skips are lost
/// in a snapshot; see the [requirements on types](self#requirements-on-types).
///
/// It must be deterministic, like any [`StateMachine`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a service with typed commands",
    note = "implement `paxos::typed::TypedStateMachine` for it; it must be `Clone`, `Serialize`, \
            `Deserialize` and `Send` too",
    note = "for a `KvService`, name `KvMachine<{Self}>` instead, and for a `SqlService`, `SqlMachine<{Self}>`"
)]
pub trait TypedStateMachine: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// A replicated write.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned;
    /// A read.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// See [`Service::VERSION`].
    const VERSION: u32 = 1;

    /// See [`Service::FEED_BYTES`].
    const FEED_BYTES: usize = 0;

    /// See [`Service::FEED_FILTER`].
    const FEED_FILTER: FeedFilter<Self::Command> = None;

    /// Whether a replica that differs from an independent majority stops answering and takes a peer's state
    /// (`paxos/book/operations/divergence.md`). If not, it only raises an alarm.
    const AUTO_REPAIR: bool = true;

    /// See [`Service::version_of`].
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`Service::topic`].
    fn topic(query: &Self::Query) -> Option<String> {
        let _ = query;
        None
    }

    /// The next command that the service wants to execute by itself, and when. It is executed once, as part of the log, and in
    /// the state for which this has returned it. That needs a [`Replica`](crate::service::Replica).
    ///
    /// Like `apply`, this must be deterministic. It is called often, so keep an index by time. The command must move or
    /// clear the timer; `paxos/book/library/coordination.md` has an example and the limits.
    fn timer(&self) -> Option<(SystemTime, Self::Command)> {
        None
    }

    /// Applies one command. A rejected command gets a reply too.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Answers a query from the current state.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// See [`StateMachine::try_query`].
    fn try_query(&self, query: Self::Query) -> Result<Self::Answer, QueryError> {
        Ok(self.query(query))
    }

    /// Whether the state that was read back from a new snapshot equals this one. If not, the snapshot is
    /// discarded.
    ///
    /// The serialized forms have already been compared, so the default returns true. `self == read_back` also
    /// catches skipped fields, and untagged enums that decode as another variant. Runs on another thread while the
    /// service continues. If you implement it, or the initial state exceeds 1 MiB, a snapshot holds
    /// two copies of the state instead of one.
    fn is_same(&self, read_back: &Self) -> bool {
        let _ = read_back;
        true
    }

    /// See [`StateMachine::may_block`].
    fn may_block(&self) -> bool {
        false
    }

    /// A digest of the state, for comparing replicas at the same slot. The default is the [`digest`] of the
    /// whole state, which is computed from a clone while the service continues. Commands wait for a digest of your
    /// own, so maintain it incrementally. With `None`, the replicas are not compared. Only with the default do they
    /// also compare the order of sequences.
    fn digest(&self) -> Option<u64> {
        digest(self)
    }

    /// See [`StateMachine::digest_is_stable`]. The default digest changes when the state gains a field, so
    /// return true only with a [`digest`](Self::digest) of your own.
    fn digest_is_stable(&self) -> bool {
        false
    }
}

/// A platform-independent hash of a value's serialized form, or `None` if it cannot be serialized. Element
/// order is ignored, because hash maps and sets have none.
pub fn digest(value: &impl Serialize) -> Option<u64> {
    codec::digest(value, SHALLOW).ok()
}

/// Adapts a [`TypedStateMachine`] to [`StateMachine`].
#[derive(Clone, Debug, Default)]
pub struct Typed<M> {
    state: M,
    applied: Slot,
    dispatcher: Dispatcher<M>,
    /// The cached digest of the current state.
    digest: OnceLock<Option<u64>>,
    clones: OnceLock<Clones>,
    /// Present once the state has changed.
    profile: Option<Profile<M>>,
}

impl<M: TypedStateMachine> Typed<M> {
    /// An in-memory machine with this initial state, which must be the same on every node.
    pub const fn new(state: M) -> Self {
        Self {
            state,
            applied: Slot::ZERO,
            dispatcher: Dispatcher::new(),
            digest: OnceLock::new(),
            clones: OnceLock::new(),
            profile: None,
        }
    }

    /// Examines the initial state now, so that no command waits for that.
    pub(crate) fn profiled(mut self) -> Self {
        self.before_change();
        self
    }

    fn before_change(&mut self) {
        self.profile.get_or_insert_with(|| Profile::of(&self.state));
        self.digest = OnceLock::new();
    }

    /// Skips commands in these slots that no version of the service can decode, and that would otherwise halt
    /// the group on every node. Their proposers get an error and the state is unchanged. All nodes must be
    /// given the same slots until a snapshot covers them. Commands that can be decoded are still executed;
    /// [`Group::skip`](crate::Group::skip) skips any command.
    #[must_use]
    pub fn skip_slots(mut self, slots: impl IntoIterator<Item = Slot>) -> Self {
        self.dispatcher.skip_slots(slots);
        self
    }

    /// The current state.
    pub const fn state(&self) -> &M {
        &self.state
    }

    pub(crate) fn execute(
        &mut self,
        upto: Slot,
        calls: &[Call<'_>],
        replies: &mut Replies,
    ) -> Result<(), MachineError> {
        if !calls.is_empty() {
            self.before_change();
        }
        for call in calls {
            let timer = |state: &mut M| Ok(state.timer());
            let execute = |state: &mut M, command| Ok(state.apply(command));
            service::execute_call(&self.dispatcher, &mut self.state, call, replies, timer, execute)?;
        }
        self.applied = upto;
        Ok(())
    }
}

/// Whether a typed service has not decoded a command, or has replied with an `Err`.
#[cfg(feature = "testing")]
pub(crate) fn is_error(reply: &[u8]) -> bool {
    use serde::de::IgnoredAny;

    matches!(
        codec::decode(reply),
        Ok(Outcome::<Result<IgnoredAny, IgnoredAny>>::Err(_) | Outcome::Ok(Err(_)))
    )
}

/// The `Err` that a service has replied with, if any.
pub(crate) fn error_of(reply: &[u8]) -> Option<ciborium::Value> {
    let error = reply.strip_prefix(OK)?.strip_prefix(b"\xa1\x63Err")?;
    Some(ciborium::from_reader(&mut &*error).unwrap_or(ciborium::Value::Null))
}

/// Whether a reply says that the service has not executed the command.
pub(crate) fn is_undecoded(reply: &[u8]) -> bool {
    !is_executed(reply) && matches!(codec::decode(reply), Ok(Outcome::<()>::Err(_)))
}

/// Whether a reply shows that the service has decoded and executed the command.
pub(crate) fn is_executed(reply: &[u8]) -> bool {
    reply.starts_with(OK)
}

/// Whether this stands for a reply that the node could not hold.
#[cfg(feature = "runtime")]
pub(crate) fn is_discarded(reply: &[u8]) -> bool {
    reply.starts_with(b"\xa1\x64Lost") && discarded_reply() == reply
}

#[cold]
fn discarded_reply() -> Bytes {
    Outcome::<()>::Lost("the node's memory for replies was full".into()).encode()
}

/// How an encoded [`Outcome::Ok`] begins. It is a level of nesting.
const OK: &[u8] = b"\xa1\x62Ok";

/// The outcome of a command or query, as sent to the caller.
#[derive(Serialize, Deserialize)]
enum Outcome<R> {
    Ok(R),
    /// The request could not be decoded and changed nothing.
    Err(String),
    /// The command was applied, but its reply cannot be encoded, or was discarded.
    Lost(String),
}

impl<R: Serialize> Outcome<R> {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(64);
        self.append_to(&mut bytes);
        bytes.freeze()
    }

    #[inline]
    fn append_to(&self, bytes: &mut BytesMut) {
        let start = bytes.len();
        let written = if let Self::Ok(reply) = self {
            bytes.extend_from_slice(OK);
            codec::write(reply, Appender(bytes), SHALLOW - 1)
        } else {
            codec::write(self, Appender(bytes), SHALLOW)
        };
        if let Err(why) = written {
            bytes.truncate(start);
            bytes.extend(codec::encode(&Outcome::<()>::Lost(why.to_string())).unwrap_or_default());
        }
    }
}

impl<M: TypedStateMachine> StateMachine for Typed<M> {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn may_block(&self) -> bool {
        self.state.may_block()
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        call::apply_as_calls(chosen, replies, |calls, replies| self.execute(chosen.upto, calls, replies))
    }

    fn query(&self, query: Bytes) -> Bytes {
        let Ok(answer) = Dispatcher::<M>::query(&query, |query| Ok::<_, Infallible>(self.state.query(query)));
        answer
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        Dispatcher::<M>::query(&query, |query| self.state.try_query(query))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let initial = self.profile.as_ref().and_then(|profile| profile.initial.clone());
        Ok(Box::new(self.clones.get_or_init(Clones::default).freeze(&self.state, initial)))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let restored = frozen::read_state(from).map_err(|error| {
            MachineError::new(format!("the snapshot is not a state of this service: {error}"))
        })?;
        self.before_change();
        let replaced = std::mem::replace(&mut self.state, restored);
        // Commands wait for the restore, and freeing a large state takes long. Without a thread, it is freed here.
        if self.applied > Slot::ZERO {
            let _ = spawn_thread("paxos-drop", move || drop(replaced));
        }
        self.applied = upto;
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        *self.digest.get_or_init(|| self.state.digest())
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        if self.profile.as_ref().map_or_else(|| has_own_digest(&self.state), |profile| profile.has_own_digest)
        {
            return Some(Box::new(frozen::digests_of::<M>(self.digest()?)));
        }
        let clones = self.clones.get_or_init(Clones::default);
        Some(if clones.has_large_one() {
            Box::new(frozen::Postponed)
        } else {
            Box::new(clones.freeze(&self.state, None))
        })
    }

    fn freeze_contents(&self) -> Option<Box<dyn Contents>> {
        Some(Box::new(self.clones.get_or_init(Clones::default).freeze(&self.state, None)))
    }

    fn digest_is_stable(&self) -> bool {
        self.state.digest_is_stable()
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
