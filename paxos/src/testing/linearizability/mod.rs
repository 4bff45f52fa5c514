//! Checks that a history of client operations is linearizable.
//!
//! A history records each operation's input, its invocation time, and its response with the time of arrival.
//! An operation without a response may have taken effect at any time after its invocation, or never. A
//! history is *linearizable* if each operation can be assigned an instant between its invocation and its
//! response, such that executing the operations in that order gives the recorded responses (Herlihy and
//! Wing). Check independent objects, such as the keys of a store, separately: that is equally strict and far
//! cheaper.
//!
//! ```
//! use paxos::testing::linearizability::{Model, Operation, Verdict, check};
//!
//! /// A counter: adding zero reads it.
//! #[derive(Debug)]
//! struct Counter;
//!
//! impl Model for Counter {
//!     type State = i64;
//!     type Input = i64;
//!     type Output = i64;
//!     fn initial(&self) -> i64 {
//!         0
//!     }
//!     fn apply(&self, state: &i64, input: &i64) -> (i64, i64) {
//!         (state + input, state + input)
//!     }
//! }
//!
//! let history = [
//!     Operation::answered(5, 10, 30, 5),
//!     Operation::unknown(1, 20),
//!     Operation::answered(0, 40, 50, 6),
//!     Operation::answered(0, 60, 70, 5),
//! ];
//! assert!(matches!(check(&Counter, &history[..3], 1_000), Verdict::Linearizable { .. }));
//! let Verdict::Violation { operation, possible } = check(&Counter, &history, 1_000) else { panic!() };
//! assert_eq!((operation, possible), (3, vec![6]));
//! ```
//!
//! # Algorithm
//!
//! The search processes invocations and responses in time order (Lowe, "Testing for linearizability", section
//! on just-in-time linearization). It keeps every *configuration* that explains the responses so far. A
//! configuration consists of a state, the pending operations that have taken effect, and the unanswered
//! operations that have taken effect. Completed operations are not stored, so the size of a configuration
//! does not depend on the length of the history. Three rules prune the search without losing a linearization:
//!
//! - A pending operation that changes nothing takes effect as soon as it would give the recorded response.
//! - Unanswered operations with equal inputs are interchangeable, so they are only counted.
//! - A configuration is dropped if it differs from another only in having used more unanswered operations.

mod configurations;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, VecDeque},
    fmt::Debug,
    hash::Hash,
    vec::Vec,
};

use self::configurations::{Configuration, Configurations};

/// The maximum number of states listed in a [`Verdict::Violation`].
const MAX_POSSIBLE: usize = 16;

/// The sequential specification of a service: a small, deterministic program.
pub trait Model {
    /// Everything that responses depend on.
    type State: Clone + Eq + Hash + Debug;
    /// A client's request.
    type Input: Clone + Eq + Hash + Debug;
    /// The response to a request.
    type Output: Eq + Debug;

    /// The state before the first operation.
    fn initial(&self) -> Self::State;

    /// Returns the state after an operation, and the response.
    fn apply(&self, state: &Self::State, input: &Self::Input) -> (Self::State, Self::Output);

    /// Whether an operation with this response is read-only in every state, such as a read or a failed
    /// compare-and-set. This speeds up the search; a wrong `true` makes it miss linearizations.
    fn changes_nothing(&self, input: &Self::Input, output: &Self::Output) -> bool {
        let _ = (input, output);
        false
    }
}

/// One operation of a history. Times may use any unit, but must all come from one monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<I, O> {
    /// The client's request.
    pub input: I,
    /// A time just before the request was sent.
    pub invoked: u64,
    /// A time just after the response arrived, and the response; `None` if the outcome is unknown.
    pub answer: Option<(u64, O)>,
}

impl<I, O> Operation<I, O> {
    /// An operation that received a response.
    ///
    /// # Panics
    ///
    /// If the response precedes the invocation.
    pub fn answered(input: I, invoked: u64, at: u64, output: O) -> Self {
        assert!(
            invoked <= at,
            "an operation was answered before it was invoked ({at} < {invoked}); use one monotonic clock"
        );
        Self { input, invoked, answer: Some((at, output)) }
    }

    /// An operation that may have taken effect at any time after its invocation, or never. Leave operations
    /// that are known to have failed out of the history.
    pub fn unknown(input: I, invoked: u64) -> Self {
        Self { input, invoked, answer: None }
    }
}

/// The result of [`check`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict<S> {
    /// Some order explains every response.
    Linearizable {
        /// How many configurations the search visited.
        visited: usize,
    },
    /// No order explains this operation's response together with the earlier ones.
    Violation {
        /// The operation's index in the history.
        operation: usize,
        /// States that the object could have had during the operation; only some, if there are many.
        possible: Vec<S>,
    },
    /// The search reached its limit. This is neither a pass nor a failure.
    Undecided {
        /// The index of the operation that the search had reached.
        operation: usize,
    },
}

impl<S> Verdict<S> {
    /// Whether the history is known to be linearizable. False for [`Undecided`](Self::Undecided).
    pub fn is_linearizable(&self) -> bool {
        matches!(self, Self::Linearizable { .. })
    }
}

/// Checks the history of one object. The operations may be listed in any order. The search gives up after
/// visiting `max_visited` configurations; a history with few clients needs only a few per operation.
///
/// # Panics
///
/// If a response precedes its invocation.
pub fn check<M: Model>(
    model: &M,
    history: &[Operation<M::Input, M::Output>],
    max_visited: usize,
) -> Verdict<M::State> {
    let mut search = Search::new(model, history, max_visited);
    for (operation, event) in events(history) {
        let judged = match event {
            Event::Invoked => {
                search.invoke(operation);
                Ok(())
            }
            Event::Answered => search.answer(operation),
        };
        if let Err(verdict) = judged {
            return verdict;
        }
    }
    Verdict::Linearizable { visited: search.visited }
}

/// At equal times invocations sort first, because the operations may have overlapped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Invoked,
    Answered,
}

/// Invocations and responses in time order.
fn events<I, O>(history: &[Operation<I, O>]) -> impl Iterator<Item = (usize, Event)> {
    let mut events = Vec::with_capacity(history.len() * 2);
    for (index, operation) in history.iter().enumerate() {
        events.push((operation.invoked, Event::Invoked, index));
        if let Some((at, _)) = operation.answer {
            assert!(operation.invoked <= at, "operation {index} was answered before it was invoked");
            events.push((at, Event::Answered, index));
        }
    }
    events.sort_unstable();
    events.into_iter().map(|(_, event, index)| (index, event))
}

struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [Operation<M::Input, M::Output>],
    /// Operations that have been invoked and whose response comes later in the history.
    open: Vec<usize>,
    /// The inputs of unanswered operations, each with its number of invocations so far.
    unanswered: Vec<(&'a M::Input, u32)>,
    /// Indices into `unanswered`.
    kinds: HashMap<&'a M::Input, usize>,
    configurations: Configurations<M::State>,
    visited: usize,
    max_visited: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, history: &'a [Operation<M::Input, M::Output>], max_visited: usize) -> Self {
        let mut configurations = Configurations::default();
        configurations.insert(&Configuration::new(model.initial()));
        Self {
            model,
            history,
            open: Vec::new(),
            unanswered: Vec::new(),
            kinds: HashMap::new(),
            configurations,
            visited: 0,
            max_visited,
        }
    }

    fn invoke(&mut self, operation: usize) {
        let Operation { input, answer, .. } = &self.history[operation];
        if answer.is_some() {
            self.open.push(operation);
            return;
        }
        let kind = *self.kinds.entry(input).or_insert_with(|| {
            self.unanswered.push((input, 0));
            self.unanswered.len() - 1
        });
        self.unanswered[kind].1 += 1;
    }

    /// Keeps the configurations that are reachable by a sequence of operations ending with `operation`.
    fn answer(&mut self, operation: usize) -> Result<(), Verdict<M::State>> {
        let before = std::mem::take(&mut self.configurations);
        let mut seen = Configurations::default();
        let mut next = VecDeque::new();
        for configuration in before.into_each() {
            self.offer(configuration, &mut seen, &mut next);
        }
        while let Some(mut configuration) = next.pop_front() {
            if !seen.contains(&configuration) {
                continue;
            }
            self.visited += 1;
            if self.visited > self.max_visited {
                return Err(Verdict::Undecided { operation });
            }
            if configuration.forget(operation) {
                self.configurations.insert(&configuration);
                continue;
            }
            for successor in self.successors(&configuration) {
                self.offer(successor, &mut seen, &mut next);
            }
        }
        self.open.retain(|open| *open != operation);
        if self.configurations.is_empty() {
            let possible = seen.states(MAX_POSSIBLE);
            return Err(Verdict::Violation { operation, possible });
        }
        Ok(())
    }

    /// Applies all read-only operations that fit the state, then queues the configuration if it is new.
    fn offer(
        &self,
        mut configuration: Configuration<M::State>,
        seen: &mut Configurations<M::State>,
        next: &mut VecDeque<Configuration<M::State>>,
    ) {
        for &operation in &self.open {
            let Operation { input, answer, .. } = &self.history[operation];
            let changes_nothing =
                answer.as_ref().is_some_and(|(_, output)| self.model.changes_nothing(input, output));
            if changes_nothing && self.done(&configuration.state, operation).is_some() {
                configuration.note_done(operation);
            }
        }
        if seen.insert(&configuration) {
            next.push_back(configuration);
        }
    }

    /// The state after an operation, provided that it gives the recorded response.
    fn done(&self, state: &M::State, operation: usize) -> Option<M::State> {
        let Operation { input, answer, .. } = &self.history[operation];
        let (after, output) = self.model.apply(state, input);
        answer.as_ref().is_some_and(|(_, answered)| *answered == output).then_some(after)
    }

    /// The configurations that one more operation leads to.
    fn successors(&self, configuration: &Configuration<M::State>) -> Vec<Configuration<M::State>> {
        let mut successors = Vec::new();
        for &operation in &self.open {
            if configuration.has_done(operation) {
                continue;
            }
            if let Some(state) = self.done(&configuration.state, operation) {
                let mut successor = configuration.with(state);
                successor.note_done(operation);
                successors.push(successor);
            }
        }
        for (kind, (input, invoked)) in self.unanswered.iter().enumerate() {
            if configuration.used(kind) == *invoked {
                continue;
            }
            let (state, _) = self.model.apply(&configuration.state, input);
            if state != configuration.state {
                let mut successor = configuration.with(state);
                successor.note_used(kind);
                successors.push(successor);
            }
        }
        successors
    }
}
