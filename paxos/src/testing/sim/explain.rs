//! Explains why replicas disagree, with a minimal sequence of commands.

use core::mem::discriminant;
use std::{
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use super::{
    Random,
    erased::{AnyWorkload, Machine, call_machine, write_source},
    machine::PayloadKind,
    oracle::Violation,
};
use crate::testing::digest::digest_of;
use crate::{
    state_machine::{ApplyCommand, Chosen, StateMachine},
    types::{NodeId, Slot},
};

/// The search budget, in applied commands.
const MAX_APPLIED: usize = 1_000_000;
/// The approximate cost of a restore, in applied commands.
const RESTORE: usize = 50;
/// The number of attempts per comparison, since a non-deterministic machine may agree by chance.
const TRIES: usize = 12;
/// The number of queries used to compare two machines.
const QUERIES: u64 = 8;
/// An explanation shows at most this many commands, the last ones.
const MAX_SHOWN: usize = 12;

/// Explains from this log alone why two machines that applied it differ. `None` if a machine panics.
pub(super) fn explain(workload: &dyn AnyWorkload, log: Vec<ApplyCommand>) -> Option<String> {
    let search = Search { workload, mode: Mode::Independent, applied: 0 };
    catch_unwind(AssertUnwindSafe(|| search.explain(log))).ok()
}

/// How the second of two machines reaches its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// It applies the same commands as the first.
    Independent,
    /// It applies the same commands, and is restored from its own snapshot after each one.
    Restored,
}

/// The replies of two machines, and what is wrong with them.
struct Difference {
    /// Both replies to each command, up to the one that exposes the fault.
    replies: Vec<[Bytes; 2]>,
    fault: Fault,
}

enum Fault {
    /// The last replies differ.
    Replies,
    /// The states differ, as described.
    States(String),
    /// The service's auditor reports a violation.
    Invariant(String),
}

struct Search<'a> {
    workload: &'a dyn AnyWorkload,
    mode: Mode,
    applied: usize,
}

impl Search<'_> {
    fn explain(mut self, log: Vec<ApplyCommand>) -> String {
        let length = log.len();
        for mode in [Mode::Independent, Mode::Restored] {
            self.mode = mode;
            if let Some(found) = self.difference(&log) {
                let (log, found) = self.shorten(log, found);
                return self.describe(&log, &found);
            }
        }
        format!(
            "  replaying the {length} commands on two standalone machines shows no fault, so the cause is outside \
                 the log, such as a clock, the environment or a file"
        )
    }

    /// Applies the commands to two machines.
    fn difference(&mut self, log: &[ApplyCommand]) -> Option<Difference> {
        let (tries, cost) = if self.mode == Mode::Independent { (TRIES, 1) } else { (1, RESTORE) };
        (0..tries).find_map(|_| {
            self.applied += log.len() * cost;
            if self.applied > MAX_APPLIED { None } else { self.compare(log) }
        })
    }

    fn compare(&self, log: &[ApplyCommand]) -> Option<Difference> {
        let mut machines = [self.workload.machine(), self.workload.machine()];
        let mut auditor = self.workload.auditor();
        let mut replies: Vec<[Bytes; 2]> = Vec::new();
        for (command, slot) in log.iter().zip((1..).map(Slot)) {
            if self.mode == Mode::Restored && !replies.is_empty() {
                machines[1] = self.restored(&*machines[1])?;
            }
            let [one, other] = &mut machines;
            let pair = [apply(one, command, slot)?, apply(other, command, slot)?];
            let audited = auditor.as_mut().and_then(|auditor| auditor.applied_entry(command, &pair[1]).err());
            let fault = if pair[0] != pair[1] {
                Some(Fault::Replies)
            } else if digest_of(&*one) != digest_of(&*other) {
                Some(Fault::States("their digests differ".into()))
            } else {
                audited.map(Fault::Invariant)
            };
            replies.push(pair);
            if let Some(fault) = fault {
                return Some(Difference { replies, fault });
            }
        }
        if self.mode == Mode::Restored && !replies.is_empty() {
            machines[1] = self.restored(&*machines[1])?;
        }
        let fault = Fault::States(differing_answer(self.workload, &*machines[0], &*machines[1])?);
        Some(Difference { replies, fault })
    }

    fn restored(&self, machine: &dyn StateMachine) -> Option<Machine> {
        let mut bytes = Vec::new();
        machine.snapshot().ok()?.write_to(&mut bytes).ok()?;
        let mut copy = self.workload.machine();
        copy.restore(machine.applied(), &mut &bytes[..]).ok()?;
        Some(copy)
    }

    /// Removes commands while the fault persists: first halves, finally single commands.
    fn shorten(
        &mut self,
        mut log: Vec<ApplyCommand>,
        mut found: Difference,
    ) -> (Vec<ApplyCommand>, Difference) {
        log.truncate(found.replies.len());
        let mut size = log.len().div_ceil(2);
        while size > 0 {
            let mut start = 0;
            while start < log.len() {
                let rest = log.iter().skip(start + size);
                let mut fewer: Vec<ApplyCommand> = log.iter().take(start).chain(rest).cloned().collect();
                // A different kind of fault would explain a different failure.
                let same = |still: &Difference| discriminant(&still.fault) == discriminant(&found.fault);
                match self.difference(&fewer).filter(same) {
                    Some(still) => {
                        fewer.truncate(still.replies.len());
                        log = fewer;
                        found = still;
                    }
                    None => start += size,
                }
            }
            size /= 2;
        }
        (log, found)
    }

    fn describe(&self, log: &[ApplyCommand], found: &Difference) -> String {
        let other = match self.mode {
            Mode::Independent => "the other",
            Mode::Restored => "restored",
        };
        let mut lines = Vec::from([String::from(
            "  the shortest sequence that reproduces it, on two standalone machines:",
        )]);
        let left_out = log.len().saturating_sub(MAX_SHOWN);
        if left_out > 0 {
            lines.push(format!("    ({left_out} commands before these)"));
        }
        for (command, [one, second]) in log.iter().zip(&found.replies).skip(left_out) {
            lines.push(format!("    {}", self.workload.show(PayloadKind::Command, &command.payload)));
            if one == second {
                lines.push(format!("        both: {}", self.workload.show(PayloadKind::Reply, one)));
            } else {
                lines.push(format!("        one: {}", self.workload.show(PayloadKind::Reply, one)));
                lines.push(format!("        {other}: {}", self.workload.show(PayloadKind::Reply, second)));
            }
        }
        if let Fault::States(what) | Fault::Invariant(what) = &found.fault {
            lines.push(format!("    then {what}"));
        }
        lines.push(match self.mode {
            Mode::Independent if matches!(found.fault, Fault::Invariant(_)) => {
                "  these commands violate the invariant on any machine".into()
            }
            Mode::Independent => "  both applied the same commands, so the machine depends on something that is not in the log, such as \
                            the order of a hash map, a clock, randomness or an address"
                .into(),
            Mode::Restored => "  only the second machine was restored from its own snapshot after each command, so the \
                 snapshot does not hold all of the state"
                .into(),
        });
        lines.join("\n")
    }
}

fn apply(machine: &mut Machine, command: &ApplyCommand, slot: Slot) -> Option<Bytes> {
    let mut replies = Vec::new();
    let commands = [ApplyCommand { slot, ..command.clone() }];
    crate::testing::contexts::apply(machine, Chosen { upto: slot, commands: &commands }, &mut replies)
        .ok()?;
    replies.pop()
}

/// Replaces a machine with a copy restored from its snapshot. Describes a difference between the two, if one
/// is found.
pub(super) fn replace_with_restored_copy(
    workload: &dyn AnyWorkload,
    node: NodeId,
    machine: &mut Machine,
) -> Result<Option<String>, Violation> {
    let applied = machine.applied();
    let mut copy = workload.machine();
    let bytes = write_source(node, call_machine(node, || machine.snapshot())?)?;
    call_machine(node, || copy.restore(applied, &mut &bytes[..]))?;
    let difference = if copy.applied() != applied {
        Some(format!("it reports applied slot {}", copy.applied()))
    } else if digest_of(&*copy) == digest_of(&*machine) {
        differing_answer(workload, &**machine, &*copy)
    } else {
        Some("its digest is different".into())
    };
    *machine = copy;
    Ok(difference)
}

/// Describes a query that two machines answer differently, if one is found.
fn differing_answer(
    workload: &dyn AnyWorkload,
    one: &dyn StateMachine,
    other: &dyn StateMachine,
) -> Option<String> {
    // A separate generator, so that the comparison does not affect the run.
    let mut random = Random::new(one.applied().0);
    (0..QUERIES).find_map(|_| {
        let query = workload.query(&mut random);
        let answers = [one, other].map(|machine| {
            crate::testing::contexts::query(machine.applied(), || machine.query(query.clone()))
        });
        let [first, second] = answers.each_ref().map(|answer| workload.show(PayloadKind::Answer, answer));
        let query = workload.show(PayloadKind::Query, &query);
        (answers[0] != answers[1]).then(|| format!("the query {query} is answered {first} and {second}"))
    })
}
