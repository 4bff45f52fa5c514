//! The check for machines that wrap another machine.

use std::{
    boxed::Box,
    format, io,
    string::{String, ToString},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    vec::Vec,
};

use bytes::Bytes;

use crate::{
    state_machine::{
        ApplyCommand, Chosen, DigestSource, FaultKind, FileCheck, MachineError, ParallelReader, Persistent,
        Provenance, QueryError, ReadView, SnapshotSource, StateMachine, interpreter::Interpreter,
        packing::Packing,
    },
    types::{Ballot, ProposalId, Slot},
};

const SLOT: Slot = Slot(1);
const STATE: &[u8] = b"the state of the inner machine";
const CHECKPOINT_BYTES: u64 = 1 << 20;
const MAX_VIEWS: usize = 3;

/// Checks that a wrapper keeps every capability of the machine inside it. `wrap` is given a machine that
/// implements all optional methods. `command` and `query` must be requests that the wrapper passes on to it, in
/// any form.
///
/// [`forward_state_machine!`](crate::forward_state_machine) has an example.
///
/// # Errors
///
/// Names all methods whose results do not reflect the inner machine's. That includes a `health` or `try_query` which
/// loses the kind of an error; see [`MachineError::context`].
pub fn check_wrapper<W: StateMachine>(
    wrap: impl Fn(Box<dyn StateMachine>) -> W,
    command: &[u8],
    query: &[u8],
) -> Result<(), String> {
    let probe = Probe::default();
    let mut wrapper = wrap(Box::new(probe.clone()));
    let payload = Bytes::copy_from_slice(command);
    let query = Bytes::copy_from_slice(query);
    let commands =
        [ApplyCommand { slot: SLOT, ballot: Ballot::default(), id: ProposalId::default(), payload }];
    let applied = wrapper.apply(Chosen { upto: SLOT, commands: &commands }, &mut Vec::new());
    applied.map_err(|error| format!("apply failed: {error}"))?;
    let answer = wrapper.query(query.clone());
    if probe.state().command.is_none() {
        return Err(
            "the command did not reach the inner machine; pass one that the wrapper accepts".to_string()
        );
    }
    if probe.state().query.is_none() {
        return Err(
            "the query did not reach the inner machine; pass one that the wrapper accepts".to_string()
        );
    }

    let answers = |reader: Option<Arc<dyn ParallelReader>>| {
        reader.is_some_and(|reader| {
            reader.max_views() <= MAX_VIEWS
                && reader.accepts(core::slice::from_ref(&query))
                && reader.view().and_then(|mut view| view.query(query.clone())).as_ref() == Ok(&answer)
        })
    };
    let mut checks = std::vec![
        ("may_block", wrapper.may_block()),
        ("may_be_slow", wrapper.may_be_slow(command)),
        ("query_may_be_slow", wrapper.query_may_be_slow(&query)),
        ("reader", answers(wrapper.reader())),
        ("freeze_reader", answers(wrapper.freeze_reader())),
        ("digest", wrapper.digest().is_some()),
        ("digest_is_stable", wrapper.digest_is_stable()),
    ];
    match wrapper.persistent() {
        Some(database) => checks.extend(check_persistent(database, &probe)),
        None => checks.push(("persistent", false)),
    }
    let is_answered = wrapper.try_query(query.clone()) == Ok(answer);

    probe.state().is_large = true;
    let digest = wrapper.freeze_digest().map(|source| source.compute(&|| false));
    checks.push(("freeze_digest", matches!(digest, Some(Ok(_)))));
    probe.state().is_ahead = true;
    checks.push(("reaches", wrapper.reaches() > SLOT));
    probe.state().is_damaged = true;
    checks.push(("health", wrapper.health().is_err_and(|error| error.kind == FaultKind::Damaged)));
    let is_damaged = wrapper.try_query(query).is_err_and(|error| error.kind == FaultKind::Damaged);
    checks.push(("try_query", is_answered && is_damaged));

    let lost: Vec<_> = checks.into_iter().filter(|(_, is_kept)| !is_kept).map(|(method, _)| method).collect();
    if lost.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the wrapper loses the inner machine's {}; see paxos::forward_state_machine! and MachineError::context",
        lost.join(", ")
    ))
}

/// Covers the methods of `Persistent` that have a default.
fn check_persistent(database: &mut dyn Persistent, probe: &Probe) -> [(&'static str, bool); 3] {
    let has_size = database.checkpoint_bytes() >= CHECKPOINT_BYTES;
    let reopened = written(database.checkpoint()).map(|bytes| database.reopen(SLOT, &mut &bytes[..]));
    [
        ("Persistent::checkpoint_bytes", has_size),
        ("Persistent::reopen", reopened == Some(Ok(())) && probe.state().is_reopened),
        // A wrapper that was written for release 0.2.5 lacks it, and must still pass.
        (
            "Persistent::file_check",
            !cfg!(test) || database.file_check().is_some_and(|files| files.check().is_err()),
        ),
    ]
}

fn written(source: Result<Box<dyn SnapshotSource>, MachineError>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    source.ok()?.write_to(&mut bytes).ok()?;
    Some(bytes)
}

/// A machine whose optional methods all differ from their defaults. Clones share the state.
#[derive(Clone, Default)]
struct Probe(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    applied: Slot,
    /// The last command and query. Only these are slow, so a wrapper must unwrap them as it did before.
    command: Option<Bytes>,
    query: Option<Bytes>,
    provenance: Option<Provenance>,
    is_reopened: bool,
    /// Only `freeze_digest` returns a digest.
    is_large: bool,
    /// `reaches` is above `applied`.
    is_ahead: bool,
    is_damaged: bool,
}

impl Probe {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[deny(clippy::missing_trait_methods, reason = "every method needs a check")]
impl StateMachine for Probe {
    fn applied(&self) -> Slot {
        self.state().applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let mut state = self.state();
        for command in chosen.commands {
            state.command = Some(command.payload.clone());
            replies.push(command.payload.clone());
        }
        state.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.state().query = Some(query.clone());
        query
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, upto: Slot, _: &mut dyn io::Read) -> Result<(), MachineError> {
        self.state().applied = upto;
        Ok(())
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.health()?;
        Ok(self.query(query))
    }

    fn health(&self) -> Result<(), MachineError> {
        if self.state().is_damaged {
            Err(MachineError::damaged("a page of the inner machine is bad"))
        } else {
            Ok(())
        }
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }

    fn reaches(&self) -> Slot {
        let state = self.state();
        Slot(state.applied.0 + u64::from(state.is_ahead))
    }

    fn may_block(&self) -> bool {
        true
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        self.state().command.as_deref() == Some(command)
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        self.state().query.as_deref() == Some(query)
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Some(Arc::new(Echo))
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.reader()
    }

    fn digest(&self) -> Option<u64> {
        (!self.state().is_large).then_some(1)
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(1_u64))
    }

    /// Not checked: a wrapper that predates this method loses only the details of a comparison.
    fn freeze_contents(&self) -> Option<Box<dyn crate::comparison::Contents>> {
        None
    }

    fn digest_is_stable(&self) -> bool {
        true
    }

    /// Not checked, because a wrapper that changes commands cannot pass it on.
    fn packing(&self) -> Packing {
        Packing::NONE
    }
}

#[deny(clippy::missing_trait_methods, reason = "every method needs a check")]
impl Persistent for Probe {
    /// Not checked, because a wrapper that changes commands cannot pass it on.
    fn interpreter(&mut self) -> Option<Interpreter> {
        None
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.state().provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.state().provenance = Some(provenance);
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.snapshot()
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        CHECKPOINT_BYTES
    }

    fn reopen(&mut self, _: Slot, _: &mut dyn io::Read) -> Result<(), MachineError> {
        self.state().is_reopened = true;
        Ok(())
    }

    /// It passes at first, so that checkpoints succeed.
    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        let is_lost = self.state().is_reopened;
        Some(Box::new(move || if is_lost { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }))
    }
}

impl SnapshotSource for Probe {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(STATE)
    }
}

/// Answers queries as [`Probe`] does.
struct Echo;

impl ParallelReader for Echo {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(Self))
    }

    fn max_views(&self) -> usize {
        MAX_VIEWS
    }
}

impl ReadView for Echo {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        Ok(query)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{forward_state_machine, sessions::Sessions};

    fn loses(methods: &str) -> Result<(), String> {
        Err(format!(
            "the wrapper loses the inner machine's {methods}; see paxos::forward_state_machine! and MachineError::context"
        ))
    }

    /// Checks a wrapper that forwards all but the listed methods, and implements `$own`.
    macro_rules! check {
        ($($method:ident),* $(; $($own:tt)*)?) => {{
            struct Wrapper(Box<dyn StateMachine>);
            impl StateMachine for Wrapper {
                forward_state_machine!(self.0, except $($method),*);
                $($($own)*)?
            }
            check_wrapper(Wrapper, b"command", b"query")
        }};
    }

    #[test]
    fn a_wrapper_that_forwards_everything_passes() {
        struct Wrapper<M>(M);
        impl<M: StateMachine> StateMachine for Wrapper<M> {
            forward_state_machine!(self.0);
        }
        assert_eq!(check_wrapper(Wrapper, b"command", b"query"), Ok(()));
    }

    #[test]
    fn every_method_that_is_not_forwarded_is_named() {
        macro_rules! each {
            ($($method:ident)*) => { $(assert_eq!(check!($method), loses(stringify!($method)));)* };
        }
        each!(try_query health persistent reaches may_block may_be_slow query_may_be_slow);
        each!(reader freeze_reader digest freeze_digest digest_is_stable);
        assert_eq!(check!(health, persistent), loses("persistent, health"));
    }

    #[test]
    fn a_wrapper_keeps_the_kind_of_an_error_with_context_but_not_with_its_text() {
        let found = check!(health, try_query;
            fn health(&self) -> Result<(), MachineError> {
                self.0.health().map_err(|error| MachineError::new(error.to_string()))
            }
            fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
                self.0.try_query(query).map_err(|error| QueryError::new(error.to_string()))
            }
        );
        assert_eq!(found, loses("health, try_query"));
        let found = check!(health, try_query;
            fn health(&self) -> Result<(), MachineError> {
                self.0.health().map_err(|error| error.context("a wrapper"))
            }
            fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
                self.0.try_query(query).map_err(|error| error.context("a wrapper"))
            }
        );
        assert_eq!(found, Ok(()));
    }

    #[test]
    fn a_wrapper_that_changes_answers_must_do_so_in_every_method() {
        let found = check!(query; fn query(&self, query: Bytes) -> Bytes { self.0.query(query).slice(1..) });
        assert_eq!(found, loses("reader, freeze_reader, try_query"));
    }

    #[test]
    fn a_command_that_the_wrapper_rejects_proves_nothing() {
        let found = check_wrapper(Sessions::new, b"", b"query").unwrap_err();
        assert!(found.starts_with("the command did not reach"), "{found}");
    }
}
