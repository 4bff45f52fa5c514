//! Why two machines disagree, or one breaks a promise: what was said, and the fewest commands that show it.

use core::mem::discriminant;
use std::{
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use super::Cluster;
use crate::{
    core::ChosenEntry,
    state_machine::{ApplyCommand, Chosen, StateMachine},
    testing::sim::{
        machine::{What, Workload},
        oracle::Violation,
        random::Random,
    },
    types::Slot,
};

/// How many commands may be applied in search of a short story.
const MAX_APPLIED: usize = 1_000_000;
/// How many commands a machine applies, roughly, while another one is restored.
const RESTORE: usize = 50;
/// A machine that is not deterministic may give the same by chance: so often it is tried.
const TRIES: usize = 12;
/// How many queries two machines are compared by.
const QUERIES: u64 = 8;
/// So many commands of a story are shown, the last ones.
const MAX_SHOWN: usize = 12;

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    /// A replica has applied a slot: its replies and its state are those of whoever applied it first (I8).
    pub(super) fn agrees(
        &mut self,
        node: usize,
        group: usize,
        chosen: &ChosenEntry,
        replies: &[Bytes],
    ) -> Check {
        let (id, workload, slot) = (self.nodes[node].id, self.workload, chosen.slot);
        let Some(seat) = self.nodes[node].seat(group) else {
            return Ok(());
        };
        let (digest, snapshot) = (seat.machine.digest(), seat.snapshot);
        let first = self.groups[group].history.applied(id, chosen, replies, digest)?;
        let who = match snapshot {
            Slot::ZERO => format!("{id}"),
            _ => format!("{id} (from a snapshot of slot {snapshot} on)"),
        };
        let mut pairs = first.replies.iter().zip(replies).zip(&chosen.commands);
        let differing = pairs.find(|((one, other), _)| one != other);
        let detail = if let Some(((one, other), command)) = differing {
            format!(
                "two replicas reply differently to one command, at slot {slot}\n    \
                 the command:  {}\n    {} replies:   {}\n    {who} replies:   {}",
                workload.show(What::Command, &command.command.payload),
                first.node,
                workload.show(What::Reply, one),
                workload.show(What::Reply, other),
            )
        } else if first.digest == digest {
            return Ok(());
        } else {
            format!("{who} has another state after slot {slot} than {}, after the same replies", first.node)
        };
        Err(self.dispute(group, slot, detail))
    }

    /// Two machines that should be equal are not, after they have applied everything up to this slot.
    pub(super) fn dispute(&mut self, group: usize, slot: Slot, detail: impl Into<String>) -> Violation {
        self.record.disputed = Some((group, slot));
        Violation::new("I8", detail)
    }

    /// Adds to a failure what led to it, if a machine is to blame: the log is enough to find that out.
    pub(super) fn explain(&self, mut violation: Violation) -> Violation {
        if let Some((group, slot)) = self.record.disputed {
            let log = self.groups[group].history.log(slot);
            let search = || Search { workload: self.workload, way: Way::Beside, applied: 0 }.tell(log);
            if let Ok(story) = catch_unwind(AssertUnwindSafe(search)) {
                violation.detail.push('\n');
                violation.detail.push_str(&story);
            }
        }
        violation
    }
}

/// How the second of two machines comes to its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// It applies the same as the first.
    Beside,
    /// It does, but is restored from its own snapshot between any two commands.
    Restored,
}

/// What two machines said, and what is wrong with it.
struct Difference {
    /// To each command, up to the one after which it shows.
    replies: Vec<[Bytes; 2]>,
    fault: Fault,
}

enum Fault {
    /// The last replies differ.
    Replies,
    /// The states do; in words.
    States(String),
    /// The service's auditor complains.
    Promise(String),
}

struct Search<'a, W> {
    workload: &'a W,
    way: Way,
    applied: usize,
}

impl<W: Workload> Search<'_, W> {
    fn tell(mut self, log: Vec<ApplyCommand>) -> String {
        let length = log.len();
        for way in [Way::Beside, Way::Restored] {
            self.way = way;
            if let Some(found) = self.difference(&log) {
                let (log, found) = self.shorten(log, found);
                return self.words(&log, &found);
            }
        }
        format!(
            "  two machines that are given the {length} commands up to there, alone, say the same, and nothing wrong: it comes \
             from outside the log, such as a clock, the environment or a file"
        )
    }

    /// Applies the commands to two machines.
    fn difference(&mut self, log: &[ApplyCommand]) -> Option<Difference> {
        let (tries, cost) = if self.way == Way::Beside { (TRIES, 1) } else { (1, RESTORE) };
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
            if self.way == Way::Restored && !replies.is_empty() {
                machines[1] = self.restored(&machines[1])?;
            }
            let [one, other] = &mut machines;
            let said = [apply(one, command, slot)?, apply(other, command, slot)?];
            let audited =
                auditor.as_mut().and_then(|auditor| auditor.applied(&command.payload, &said[1]).err());
            let fault = if said[0] != said[1] {
                Some(Fault::Replies)
            } else if one.digest() != other.digest() {
                Some(Fault::States("their digests differ".into()))
            } else {
                audited.map(Fault::Promise)
            };
            replies.push(said);
            if let Some(fault) = fault {
                return Some(Difference { replies, fault });
            }
        }
        if self.way == Way::Restored && !replies.is_empty() {
            machines[1] = self.restored(&machines[1])?;
        }
        let fault = Fault::States(differing_answer(self.workload, &machines[0], &machines[1])?);
        Some(Difference { replies, fault })
    }

    fn restored(&self, machine: &W::Machine) -> Option<W::Machine> {
        let mut bytes = Vec::new();
        machine.snapshot().ok()?.write_to(&mut bytes).ok()?;
        let mut copy = self.workload.machine();
        copy.restore(machine.applied(), &mut &bytes[..]).ok()?;
        Some(copy)
    }

    /// Leaves out commands as long as something is still wrong: halves first, single ones at last.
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
                // Something else that is wrong is another story.
                let same = |still: &Difference| discriminant(&still.fault) == discriminant(&found.fault);
                match self.difference(&fewer).filter(same) {
                    Some(still) => {
                        fewer.truncate(still.replies.len());
                        (log, found) = (fewer, still);
                    }
                    None => start += size,
                }
            }
            size /= 2;
        }
        (log, found)
    }

    fn words(&self, log: &[ApplyCommand], found: &Difference) -> String {
        let other = match self.way {
            Way::Beside => "the other",
            Way::Restored => "restored",
        };
        let mut lines =
            Vec::from([String::from("  the shortest story that shows it, on two machines alone:")]);
        let left_out = log.len().saturating_sub(MAX_SHOWN);
        if left_out > 0 {
            lines.push(format!("    ({left_out} commands before these)"));
        }
        for (command, [one, second]) in log.iter().zip(&found.replies).skip(left_out) {
            lines.push(format!("    {}", self.workload.show(What::Command, &command.payload)));
            if one == second {
                lines.push(format!("        both: {}", self.workload.show(What::Reply, one)));
            } else {
                lines.push(format!("        one: {}", self.workload.show(What::Reply, one)));
                lines.push(format!("        {other}: {}", self.workload.show(What::Reply, second)));
            }
        }
        if let Fault::States(what) | Fault::Promise(what) = &found.fault {
            lines.push(format!("    then {what}"));
        }
        lines.push(match self.way {
            Way::Beside if matches!(found.fault, Fault::Promise(_)) => {
                "  any machine that is given these commands breaks this promise".into()
            }
            Way::Beside => "  they were given the same: the machine depends on something that is not in the log, such as \
                            the order of a hash map, a clock, randomness or an address"
                .into(),
            Way::Restored => "  one went on, the other was restored from its own snapshot after each command: the snapshot \
                              does not hold all of the state"
                .into(),
        });
        lines.join("\n")
    }
}

fn apply<M: StateMachine>(machine: &mut M, command: &ApplyCommand, slot: Slot) -> Option<Bytes> {
    let mut replies = Vec::new();
    let commands = [ApplyCommand { slot, ..command.clone() }];
    machine.apply(Chosen { upto: slot, commands: &commands }, &mut replies).ok()?;
    replies.pop()
}

/// A query that two machines answer differently, in words.
pub(super) fn differing_answer<W: Workload>(
    workload: &W,
    one: &W::Machine,
    other: &W::Machine,
) -> Option<String> {
    // Not the run's own randomness: looking changes nothing.
    let mut random = Random::new(one.applied().0);
    (0..QUERIES).find_map(|_| {
        let query = workload.query(&mut random);
        let answers = [one, other].map(|machine| machine.query(query.clone()));
        let [first, second] = answers.each_ref().map(|answer| workload.show(What::Answer, answer));
        let query = workload.show(What::Query, &query);
        (answers[0] != answers[1]).then(|| format!("the query {query} is answered {first} and {second}"))
    })
}
