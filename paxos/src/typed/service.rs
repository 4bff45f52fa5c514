//! Typed commands and queries for state of any kind.

use std::{
    collections::BTreeSet,
    fmt::{self, Display},
    format,
    marker::PhantomData,
    string::{String, ToString},
    time::SystemTime,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Outcome, TypedStateMachine, call::Call, codec, context, digest, read_command};
use crate::{
    state_machine::{ApplyCommand, MachineError, QueryError, replies::Replies},
    types::{ProposalId, Slot},
};

/// Precedes the command of a timer that release 0.2.4 has logged. No service can decode this CBOR array.
pub(crate) const IF_DUE: &[u8] = b"\x82\xf3";

/// The type of [`Service::FEED_FILTER`].
pub type FeedFilter<C> = Option<fn(C) -> Option<C>>;

/// The types that a service and its callers exchange: all that a [`Handle`](crate::service::Handle) needs to know.
///
/// Every [`TypedStateMachine`] is a `Service`. For state that is not `Clone + Serialize`, such as a database,
/// implement this trait and [`StateMachine`](crate::StateMachine), and let a [`Dispatcher`] decode and
/// encode.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a service with typed commands",
    note = "implement `paxos::typed::TypedStateMachine` for state in memory, or `paxos::typed::Service` for \
            any other",
    note = "for a `KvService`, name `KvMachine<{Self}>` instead, and for a `SqlService`, `SqlMachine<{Self}>`"
)]
pub trait Service: 'static {
    /// A replicated change.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned;
    /// A read.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// The version of the service, at least 1. Increase it with each release that adds a command, or a field of
    /// one. A [`Replica`](crate::service::Replica) announces it to the other nodes.
    const VERSION: u32 = 1;

    /// How many bytes of recent commands and replies each replica retains for a [`Feed`](crate::service::Feed). They
    /// are part of its snapshots. Raise [`VERSION`](Self::VERSION) in the release that first sets this.
    const FEED_BYTES: usize = 0;

    /// What the feed retains of a command: the command, a smaller one in its place, or nothing. Without a
    /// filter, it retains all. The function must be deterministic. Raise [`VERSION`](Self::VERSION) in a
    /// release that changes it.
    const FEED_FILTER: FeedFilter<Self::Command> = None;

    /// The first [version](Self::VERSION) that can apply `command`. The command is rejected until all members
    /// run that version.
    ///
    /// Version 0 is for a service that used to run without a `Replica`. It marks the commands that those nodes can
    /// apply, which must not use [`now`](crate::service::now) or [`seed`](crate::service::seed).
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Names the part of the state that `query` reads. A [watch](crate::service::Watch) then runs it again only after
    /// `apply` has passed that name to [`changed`](crate::service::changed). With `None`, it runs after every command.
    fn topic(query: &Self::Query) -> Option<String> {
        let _ = query;
        None
    }

    /// [`TypedStateMachine::timer`] for state that may fail to be read. An error that lasts raises an alarm.
    fn next_timer(&self) -> Result<Option<(SystemTime, Self::Command)>, QueryError> {
        Ok(None)
    }
}

#[diagnostic::do_not_recommend]
impl<M: TypedStateMachine> Service for M {
    type Command = M::Command;
    type Reply = M::Reply;
    type Query = M::Query;
    type Answer = M::Answer;

    const VERSION: u32 = <M as TypedStateMachine>::VERSION;
    const FEED_BYTES: usize = <M as TypedStateMachine>::FEED_BYTES;
    const FEED_FILTER: FeedFilter<M::Command> = <M as TypedStateMachine>::FEED_FILTER;

    fn version_of(command: &Self::Command) -> u32 {
        <M as TypedStateMachine>::version_of(command)
    }

    fn topic(query: &Self::Query) -> Option<String> {
        <M as TypedStateMachine>::topic(query)
    }

    fn next_timer(&self) -> Result<Option<(SystemTime, Self::Command)>, QueryError> {
        Ok(self.timer())
    }
}

/// Decodes the commands and queries of a [`Service`] and encodes their results, inside a hand-written
/// [`StateMachine`](crate::StateMachine). It uses the same format, and treats unknown commands in the same
/// way, as [`Typed`](super::Typed).
///
/// ```
/// use paxos::{ApplyCommand, MachineError, typed::{Dispatcher, Service}};
///
/// struct Journal {
///     file: std::fs::File,
///     dispatcher: Dispatcher<Self>,
/// }
///
/// impl Service for Journal {
///     type Command = String;
///     type Reply = usize;
///     type Query = ();
///     type Answer = u64;
/// }
///
/// impl Journal {
///     /// Called by `StateMachine::apply` for each command.
///     fn append(&mut self, command: &ApplyCommand) -> Result<bytes::Bytes, MachineError> {
///         self.dispatcher.apply(command, |line| {
///             let written = std::io::Write::write_all(&mut self.file, line.as_bytes());
///             written.map(|()| line.len()).map_err(|error| MachineError::new(error.to_string()))
///         })
///     }
/// }
/// ```
pub struct Dispatcher<S> {
    skipped: BTreeSet<Slot>,
    service: PhantomData<fn() -> S>,
}

impl<S> Dispatcher<S> {
    /// A dispatcher that skips no slot.
    pub const fn new() -> Self {
        Self { skipped: BTreeSet::new(), service: PhantomData }
    }

    /// Answers undecodable commands in these slots with an error instead of halting. All nodes must skip the
    /// same slots until their logs are trimmed past them. Other commands in these slots are executed, with a
    /// warning. [`Group::skip`](crate::Group::skip) skips any command, and needs no change to the program.
    pub fn skip_slots(&mut self, slots: impl IntoIterator<Item = Slot>) {
        self.skipped.extend(slots);
    }
}

impl<S: Service> Dispatcher<S> {
    /// Decodes `command`, passes it to `execute` and encodes the reply. Bytes that are not valid CBOR get an
    /// error reply.
    ///
    /// # Errors
    ///
    /// The error of `execute`, or a well-formed command that this version cannot decode. Return it from
    /// [`StateMachine::apply`](crate::StateMachine::apply), which halts the replica.
    pub fn apply(
        &self,
        command: &ApplyCommand,
        execute: impl FnOnce(S::Command) -> Result<S::Reply, MachineError>,
    ) -> Result<Bytes, MachineError> {
        let call = Call::of(command);
        call.enter(|| Ok(self.dispatch(&call, execute)?.encode()))
    }

    #[inline]
    fn dispatch(
        &self,
        &Call { logged: command, id, payload, .. }: &Call<'_>,
        execute: impl FnOnce(S::Command) -> Result<S::Reply, MachineError>,
    ) -> Result<Outcome<S::Reply>, MachineError> {
        Ok(match read_command(payload) {
            Ok(decoded) => {
                if self.skipped.contains(&command.slot) {
                    warn_of_useless_skip(command.slot, id);
                }
                Outcome::Ok(execute(decoded)?)
            }
            Err(why) => Outcome::Err(undecodable(&self.skipped, command, payload, &why)?),
        })
    }

    /// Decodes `query`, passes it to `answer` and encodes the result. An undecodable query gets an error
    /// reply.
    ///
    /// # Errors
    ///
    /// The error of `answer`.
    pub fn query<E>(query: &[u8], answer: impl FnOnce(S::Query) -> Result<S::Answer, E>) -> Result<Bytes, E> {
        let answer = match codec::decode(query) {
            Ok(query) => Outcome::Ok(answer(query)?),
            Err(why) => Outcome::Err(why.to_string()),
        };
        Ok(answer.encode())
    }
}

#[cold]
fn warn_of_useless_skip(slot: Slot, command: ProposalId) {
    tracing::warn!(
        %slot, %command,
        "skip_slots does not apply to a command that can be decoded; use Group::skip"
    );
}

/// The error with which a command that cannot be decoded is answered, unless it halts the replica.
#[cold]
fn undecodable(
    skipped: &BTreeSet<Slot>,
    command: &ApplyCommand,
    payload: &[u8],
    why: &dyn Display,
) -> Result<String, MachineError> {
    // If no version can decode it, every replica gives the same reply.
    if !codec::is_value(payload) || skipped.contains(&command.slot) {
        return Ok(why.to_string());
    }
    Err(MachineError::new(format!(
        "slot {slot} holds a command that this version of the service cannot read ({why}): \
         start a version that can; if none exists, skip it with the subcommand `skip`, or `Group::skip`",
        slot = command.slot
    )))
}

/// [`Dispatcher::apply`] for a call, whose reply it pushes.
#[inline]
pub fn execute_call<S: Service, T>(
    dispatcher: &Dispatcher<S>,
    state: &mut T,
    call: &Call<'_>,
    replies: &mut Replies,
    timer: impl FnOnce(&mut T) -> Result<Option<(SystemTime, S::Command)>, MachineError>,
    execute: impl FnOnce(&mut T, S::Command) -> Result<S::Reply, MachineError>,
) -> Result<(), MachineError> {
    call.enter(|| {
        let outcome = match call.payload.strip_prefix(IF_DUE) {
            None => dispatcher.dispatch(call, |command| execute(state, command))?,
            Some(proposed) => match if_due::<S>(proposed, || timer(state))? {
                Some(command) => Outcome::Ok(execute(state, command)?),
                None => Outcome::Err("no such timer".into()),
            },
        };
        replies.push_with(|bytes| outcome.append_to(bytes));
        drop(outcome);
        call.charge_reply(replies);
        Ok(())
    })
}

/// The leaders of release 0.2.4 logged a command that is executed only if the `timer` of each replica still returns it.
#[cold]
fn if_due<S: Service>(
    proposed: &[u8],
    timer: impl FnOnce() -> Result<Option<(SystemTime, S::Command)>, MachineError>,
) -> Result<Option<S::Command>, MachineError> {
    let unknown = |_| {
        MachineError::outdated("the log has the command of a timer that this release of the service lacks")
    };
    let command: S::Command = read_command(proposed).map_err(unknown)?;
    match timer()?.filter(|(at, _)| *at <= context::now()) {
        Some((_, due)) if digest(&due) == digest(&command) => Ok(Some(command)),
        // A guess could differ from what the other replicas have done.
        Some((_, due)) if S::version_of(&due) > context::version() => Err(MachineError::outdated(
            "a node of release 0.2.4 has logged a timer's command, which this program cannot check, because its \
             `timer` returns a command of an inactive version without asking `service::version()`",
        )),
        _ => Ok(None),
    }
}

impl<S> Default for Dispatcher<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S> Clone for Dispatcher<S> {
    fn clone(&self) -> Self {
        Self { skipped: self.skipped.clone(), service: PhantomData }
    }
}

impl<S> fmt::Debug for Dispatcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher").field("skipped", &self.skipped).finish()
    }
}
