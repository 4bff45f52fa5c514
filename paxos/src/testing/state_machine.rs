//! The conformance suite for [`StateMachine`]: checks the contract that replication relies on.
//!
//! Use [`check`] for a machine in memory, and [`check_on_disk`] or [`check_database`] for one on disk. For a
//! machine that wraps another one, use [`check_wrapper`] as well.
//!
//! ```
//! # use bytes::Bytes;
//! # use paxos::{typed::{Typed, TypedStateMachine}, testing::state_machine::check};
//! # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! # struct Service(u64);
//! # impl TypedStateMachine for Service {
//! #     type Command = u64; type Reply = u64; type Query = (); type Answer = u64;
//! #     fn apply(&mut self, add: u64) -> u64 { self.0 = self.0.wrapping_add(add); self.0 }
//! #     fn query(&self, _: ()) -> u64 { self.0 }
//! # }
//! let commands: Vec<Bytes> = (0..100_u8).map(|n| Bytes::from(vec![n % 24])).collect();
//! let queries = [Bytes::from_static(b"\xf6")];
//! check(|| Typed::new(Service::default()), &commands, &queries).unwrap();
//! ```

mod crashes;
mod on_disk;
mod wrapper;

use std::{
    boxed::Box,
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::{String, ToString},
    vec::Vec,
};

use bytes::Bytes;

pub use self::{
    crashes::check_crashes,
    on_disk::{check_database, check_on_disk},
    wrapper::check_wrapper,
};
use crate::testing::digest::digest_of;
use crate::{
    state_machine::{ApplyCommand, Chosen, SnapshotSource, StateMachine},
    types::{Ballot, Incarnation, NodeId, ProposalId, Slot},
};

/// Commands that no service expects, but that a faulty client may propose.
const GARBAGE: [&[u8]; 4] =
    [b"", b"\xff", b"\x00\x00\x00\x00\x00\x00\x00\x00", b"\x9f\x9f\x9f\xf8 not a command"];

/// Checks machines created by `new`, each with its own empty state, using these commands and some garbage.
/// Together the `queries` should reveal the whole state. About fifty varied commands are a good start.
///
/// # Errors
///
/// Describes the first violation: what was expected and what happened.
pub fn check<M: StateMachine>(
    new: impl Fn() -> M,
    commands: &[Bytes],
    queries: &[Bytes],
) -> Result<(), String> {
    let log = Log::new(commands);
    let check = Check { new: &new, log: &log, queries };
    let reference = check.applying()?;
    check.snapshots(&reference)
}

struct Entry {
    slot: Slot,
    commands: Vec<ApplyCommand>,
}

/// A log with everything that [a machine may receive](StateMachine): the commands, garbage and a repeat of
/// the first command, from several nodes and incarnations. Entries vary in length, some are empty (including
/// the first and last), and ballots go up and down.
struct Log {
    entries: Vec<Entry>,
}

/// The number of commands in successive entries, repeating.
const COMMANDS: [usize; 6] = [0, 1, 0, 0, 3, 7];

impl Log {
    fn new(commands: &[Bytes]) -> Self {
        let garbage = GARBAGE.map(Bytes::from_static);
        let mut rest = commands.iter().chain(&garbage).chain(commands.first()).zip(0..).peekable();
        let mut entries = Vec::new();
        while rest.peek().is_some() {
            let slot = Slot(entries.len() as u64 + 1);
            let ballot = Ballot { round: 9 - slot.0 % 4, node: NodeId(1 + slot.0 % 3) };
            let count = COMMANDS[entries.len() % COMMANDS.len()];
            let commands = rest.by_ref().take(count).map(|(payload, index): (_, u64)| {
                // Two nodes alternate, and each restarts after ten commands.
                let node = NodeId(1 + index % 2);
                let nth = index / 2;
                let id = ProposalId { node, incarnation: Incarnation(1 + nth / 10), sequence: 1 + nth % 10 };
                ApplyCommand { slot, ballot, id, payload: payload.clone() }
            });
            entries.push(Entry { slot, commands: commands.collect() });
        }
        entries.push(Entry { slot: Slot(entries.len() as u64 + 1), commands: Vec::new() });
        Self { entries }
    }
}

/// The observable state of a machine.
#[derive(Debug, PartialEq, Eq)]
struct View {
    applied: Slot,
    digest: Option<u64>,
    answers: Vec<Bytes>,
}

/// The results of applying the whole log.
struct Reference {
    /// The replies to each entry.
    replies: Vec<Vec<Bytes>>,
    /// The final state.
    view: View,
    /// The state at each slot, starting with zero.
    views: Vec<View>,
}

struct Check<'a, M> {
    /// Creates an empty machine. Only one exists at a time, because machines on disk share their files.
    new: &'a dyn Fn() -> M,
    log: &'a Log,
    queries: &'a [Bytes],
}

impl<M: StateMachine> Check<'_, M> {
    fn view(&self, machine: &M) -> Result<View, String> {
        let answers = self.queries.iter().map(|query| {
            caught("query", || super::contexts::query(machine.applied(), || machine.query(query.clone())))
        });
        Ok(View {
            applied: machine.applied(),
            digest: digest_of(machine),
            answers: answers.collect::<Result<_, _>>()?,
        })
    }

    /// Applies entries as one run, and returns the replies to each entry.
    fn run(machine: &mut M, entries: &[Entry]) -> Result<Vec<Vec<Bytes>>, String> {
        let Some(last) = entries.last() else {
            return Ok(Vec::new());
        };
        let commands: Vec<_> = entries.iter().flat_map(|entry| entry.commands.iter().cloned()).collect();
        let chosen = Chosen { upto: last.slot, commands: &commands };
        let earlier = Bytes::from_static(b"replies of an earlier run");
        let mut replies = std::vec![earlier.clone()];
        caught("apply", || super::contexts::apply(machine, chosen, &mut replies))?.map_err(|error| {
            format!(
                "apply failed in the run up to slot {}: {error}; an error halts the replica permanently, so a rejected or \
                 undecodable command must produce a reply instead",
                last.slot
            )
        })?;
        expect("applied() after a run", &last.slot, &machine.applied())?;
        expect("the replies that were there before apply", &Some(&earlier), &replies.first())?;
        expect("the number of replies of a run", &commands.len(), &(replies.len() - 1))?;
        let mut replies = replies.into_iter().skip(1);
        Ok(entries.iter().map(|entry| replies.by_ref().take(entry.commands.len()).collect()).collect())
    }

    fn run_all(machine: &mut M, entries: &[Entry], length: usize) -> Result<Vec<Vec<Bytes>>, String> {
        let mut replies = Vec::new();
        for run in entries.chunks(length.max(1)) {
            replies.extend(Self::run(machine, run)?);
        }
        Ok(replies)
    }

    fn a_new_machine_is_empty(&self) -> Result<(), String> {
        let machine = (self.new)();
        expect("applied() of a new machine", &Slot::ZERO, &machine.applied())
    }

    /// Runs the checks that need only `apply` and `query`, and returns the expected results.
    fn applying(&self) -> Result<Reference, String> {
        self.a_new_machine_is_empty()?;
        let reference = self.run_length_does_not_matter()?;
        self.queries_change_nothing(&reference)?;
        let mut machine = (self.new)();
        let mut views = std::vec![self.view(&machine)?];
        for entry in self.log.entries.chunks(1) {
            Self::run(&mut machine, entry)?;
            views.push(self.view(&machine)?);
        }
        Ok(Reference { views, ..reference })
    }

    fn snapshots(&self, reference: &Reference) -> Result<(), String> {
        for cut in [0, 1, self.log.entries.len() / 2, self.log.entries.len()] {
            self.a_snapshot_equals_the_log_up_to_it(reference, cut)?;
        }
        self.a_truncated_snapshot_causes_no_panic()
    }

    fn run_length_does_not_matter(&self) -> Result<Reference, String> {
        let mut machine = (self.new)();
        let replies = Self::run_all(&mut machine, &self.log.entries, 1)?;
        let reference = Reference { replies, view: self.view(&machine)?, views: Vec::new() };
        drop(machine);
        for length in [1, 2, 5, self.log.entries.len()] {
            let mut machine = (self.new)();
            let replies = Self::run_all(&mut machine, &self.log.entries, length)?;
            let what = format!("with the same commands in runs of {length} entries, ");
            self.same_tail(&what, &reference, 0, &replies, &machine)?;
        }
        Ok(reference)
    }

    fn queries_change_nothing(&self, reference: &Reference) -> Result<(), String> {
        let mut machine = (self.new)();
        let mut replies = Vec::new();
        for run in self.log.entries.chunks(3) {
            replies.extend(Self::run(&mut machine, run)?);
            let first = self.view(&machine)?;
            expect("the answers to repeated queries", &first, &self.view(&machine)?)?;
        }
        self.same_tail("with queries between the commands, ", reference, 0, &replies, &machine)
    }

    fn a_snapshot_equals_the_log_up_to_it(&self, reference: &Reference, cut: usize) -> Result<(), String> {
        let (head, tail) = self.log.entries.split_at(cut);
        let upto = head.last().map_or(Slot::ZERO, |entry| entry.slot);
        let mut origin = (self.new)();
        Self::run_all(&mut origin, head, 4)?;
        let at_cut = self.view(&origin)?;
        let bytes = write(Self::freeze(&origin)?)?;
        let late = Self::freeze(&origin)?;
        expect("the state after snapshot()", &at_cut, &self.view(&origin)?)?;
        let replies = Self::run_all(&mut origin, tail, 4)?;
        let what = format!("after a snapshot at slot {upto}, ");
        self.same_tail(&what, reference, cut, &replies, &origin)?;
        let late = write(late)?;
        drop(origin);

        for (how, applied_before, bytes) in [
            ("restored into a new machine", &[][..], &bytes),
            ("restored into a machine with another state", &self.log.entries[..], &bytes),
            ("written after more had been applied", &[][..], &late),
        ] {
            let mut machine = (self.new)();
            Self::run_all(&mut machine, applied_before, 4)?;
            let what = format!("from a snapshot at slot {upto}, {how}, ");
            caught("restore", || machine.restore(upto, &mut &bytes[..]))?
                .map_err(|error| format!("{what}restore failed: {error}"))?;
            expect(&format!("{what}the state"), &at_cut, &self.view(&machine)?)?;
            let replies = Self::run_all(&mut machine, tail, 4)?;
            self.same_tail(&what, reference, cut, &replies, &machine)?;
        }
        Ok(())
    }

    fn a_truncated_snapshot_causes_no_panic(&self) -> Result<(), String> {
        let mut machine = (self.new)();
        Self::run_all(&mut machine, &self.log.entries, 4)?;
        let bytes = write(Self::freeze(&machine)?)?;
        drop(machine);
        for length in [0, bytes.len() / 2, bytes.len().saturating_sub(1)] {
            let mut machine = (self.new)();
            // Detecting the truncation is optional, because the node verifies snapshots itself.
            let _ = caught("restore of a truncated snapshot", || {
                machine.restore(Slot(1), &mut &bytes[..length])
            })?;
        }
        Ok(())
    }

    fn freeze(machine: &M) -> Result<Box<dyn SnapshotSource>, String> {
        caught("snapshot", || machine.snapshot())?.map_err(|error| format!("snapshot failed: {error}"))
    }

    /// Compares the replies from entry `first` on, and the final state, with the reference.
    fn same_tail(
        &self,
        what: &str,
        reference: &Reference,
        first: usize,
        replies: &[Vec<Bytes>],
        machine: &M,
    ) -> Result<(), String> {
        let expected = reference.replies.iter().zip(&self.log.entries).skip(first);
        for ((expected, entry), reply) in expected.zip(replies) {
            expect(&format!("{what}the replies at slot {}", entry.slot), expected, reply)?;
        }
        expect(&format!("{what}the final state"), &reference.view, &self.view(machine)?)
    }
}

fn write(source: Box<dyn SnapshotSource>) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    caught("write_to", || source.write_to(&mut bytes))?
        .map_err(|error| format!("write_to failed: {error}"))?;
    Ok(bytes)
}

fn caught<T>(what: &str, call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(ToString::to_string);
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        format!("{what} panicked: {text}")
    })
}

fn expect<T: PartialEq + std::fmt::Debug + ?Sized>(
    what: &str,
    expected: &T,
    found: &T,
) -> Result<(), String> {
    if expected == found {
        return Ok(());
    }
    Err(format!("{what}: expected {expected:?}, found {found:?}"))
}

#[cfg(test)]
mod tests;
