//! The context of one call of `apply`.
//!
//! It is thread-local because it has to reach the innermost state machine through wrappers that know nothing
//! about it.

use alloc::{sync::Arc, vec::Vec};
use core::cell::RefCell;
use std::thread::LocalKey;

use crate::{
    state_machine::{ApplyCommand, Chosen, MachineError, StateMachine},
    types::{ProposalId, Slot},
};

/// Observes which command of a run is executing.
pub(crate) trait Tracker {
    /// `None` between commands.
    fn executing(&self, command: Option<(Slot, ProposalId)>);

    /// The machine will try the run again.
    fn waiting(&self, _why: &MachineError) {}
}

std::thread_local! {
    static TRACKER: RefCell<Option<Arc<dyn Tracker>>> = const { RefCell::new(None) };
    static SKIPPED: RefCell<Vec<ApplyCommand>> = const { RefCell::new(Vec::new()) };
}

/// Runs `apply` with `value` in `key`, and restores the previous value even after a panic.
fn with<V, T>(key: &'static LocalKey<RefCell<V>>, value: V, apply: impl FnOnce() -> T) -> T {
    struct Restore<V: 'static>(&'static LocalKey<RefCell<V>>, V);

    impl<V> Drop for Restore<V> {
        fn drop(&mut self) {
            self.0.with_borrow_mut(|current| core::mem::swap(current, &mut self.1));
        }
    }

    let _restore = Restore(key, key.replace(value));
    apply()
}

pub(crate) fn with_tracker<T>(tracker: Arc<dyn Tracker>, apply: impl FnOnce() -> T) -> T {
    with(&TRACKER, Some(tracker), apply)
}

/// [`ApplyCommand::track`] for a command that may be part of a pack.
#[inline]
pub(crate) fn track<T, E>(
    slot: Slot,
    id: ProposalId,
    execute: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    executing(Some((slot, id)));
    let result = execute()?;
    executing(None);
    Ok(result)
}

#[inline]
fn executing(command: Option<(Slot, ProposalId)>) {
    TRACKER.with_borrow(|tracker| {
        if let Some(tracker) = tracker {
            tracker.executing(command);
        }
    });
}

impl MachineError {
    /// Reports a local, temporary failure, such as a full disk, instead of returning it from `apply`. Call it on that thread
    /// before each new attempt. Until `apply` returns, the node raises an alarm and sends clients elsewhere.
    pub fn report_wait(&self) {
        TRACKER.with_borrow(|tracker| tracker.iter().for_each(|tracker| tracker.waiting(self)));
    }
}

impl ApplyCommand {
    /// Runs `execute`, which applies this command. If it panics, returns an error, crashes the process or
    /// never returns, the node can then name the poison command
    /// (`paxos/book/library/service.md#poison-commands`). Otherwise the node knows only the slot, which may
    /// hold many commands.
    ///
    /// Call it on the thread of [`StateMachine::apply`](crate::StateMachine::apply). It costs a few nanoseconds. Typed services do this
    /// automatically.
    #[inline]
    pub fn track<T, E>(&self, execute: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        track(self.slot, self.id, execute)
    }
}

/// Runs `apply` for a run from which `skipped` were removed. Such a run is always a single entry, so that
/// their effect on sessions does not depend on run boundaries.
pub(crate) fn with_skipped<T>(skipped: Vec<ApplyCommand>, apply: impl FnOnce() -> T) -> T {
    with(&SKIPPED, skipped, apply)
}

/// The commands that were removed from the current run.
pub(crate) fn skipped() -> Vec<ApplyCommand> {
    SKIPPED.with_borrow(|skipped| if skipped.is_empty() { Vec::new() } else { skipped.clone() })
}

/// Applies a run from which `skipped` were removed, and discards the replies. Unless `skipped` is empty, the run
/// must be a single entry.
pub fn replay_run(
    machine: &mut dyn StateMachine,
    chosen: Chosen<'_>,
    skipped: Vec<ApplyCommand>,
) -> Result<(), MachineError> {
    with_skipped(skipped, || machine.apply(chosen, &mut Vec::with_capacity(chosen.commands.len())))
}
