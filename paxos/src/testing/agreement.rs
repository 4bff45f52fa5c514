//! Checks that the replicas of a test cluster agree.
//!
//! Each replica's state is sampled after its runs and queries, as far as a budget allows. At the end of the test, a further
//! replica replays the log through snapshots. That also covers the last commands, which only the leader may have applied.

mod replay;
mod sample;

use std::{
    boxed::Box,
    collections::BTreeSet,
    fmt, format, mem,
    string::String,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, UNIX_EPOCH},
    vec::Vec,
};

use bytes::Bytes;

use self::{
    replay::{Open, Replay},
    sample::Sample,
};
use crate::{
    recovery::poison::scope,
    service::{self, Machine, machine::untyped::Untyped},
    sessions::{Answer, answers},
    state_machine::{ApplyCommand, Chosen, Digests, StateMachine},
    support::{
        SmallMap,
        unwind::{caught, lock},
    },
    typed,
    types::Slot,
};

/// How many values may be sampled in all, and how many more for each command.
const BUDGET: i64 = 100_000;
const BUDGET_PER_COMMAND: i64 = 10;
const SHOWN_COMMANDS: usize = 8;
const CAUSES: &str = "The usual causes are:
  - iterating over a `HashMap` or `HashSet`, also to fill a heap that has ties: use `BTreeMap` or `BTreeSet`
  - the system clock or a random number: use `service::now` or `service::seed`
  - a static, a file, or a setting from the environment: put it into the state, or into the command
  - a field that `serde` skips, which a snapshot loses
  - a query that changes the state";

/// What the replicas of one group have applied. Clones share it.
#[derive(Clone, Default)]
pub struct Agreement(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    log: Vec<ApplyCommand>,
    /// Of the first replica that has applied each command.
    replies: Vec<Bytes>,
    samples: SmallMap<Slot, Sample>,
    /// The slot up to which each node is known to equal another one.
    confirmed: SmallMap<u64, Slot>,
    spent: i64,
    mismatch: Option<Mismatch>,
    has_stopped: bool,
}

/// It has arisen in the slots above `after`, up to `at`.
struct Mismatch {
    after: Slot,
    at: Slot,
    text: String,
}

impl Agreement {
    /// Makes `machine` report its runs and queries.
    pub fn observe<S>(&self, node: u64, machine: &mut Machine<S>) {
        self.observe_untyped(node, &mut machine.untyped);
    }

    fn observe_untyped(&self, node: u64, machine: &mut Untyped) {
        let record = self.0.clone();
        machine.observer = Some(Box::new(move |machine, run| {
            let mut record = lock(&record);
            // A replay does not know which commands were skipped.
            record.has_stopped |= !scope::skipped().is_empty();
            if !record.has_stopped && record.mismatch.is_none() {
                record.add(node, machine, run);
            }
        }));
    }

    /// Ignores all further commands.
    pub fn stop(&self) {
        lock(&self.0).has_stopped = true;
    }

    /// Explains the first difference, if there is one. `open` returns a new, empty machine, and `describe` shows CBOR. Blocks.
    pub fn finish(&self, open: &Open<'_>, describe: fn(&[u8]) -> String) -> Option<String> {
        let mut record = mem::replace(&mut *lock(&self.0), Record { has_stopped: true, ..Record::default() });
        let Mismatch { after, at, mut text } =
            record.mismatch.take().or_else(|| record.replay(open, describe))?;
        let is_suspect = |command: &ApplyCommand| after < command.slot && command.slot <= at;
        let suspects = record.log.iter().enumerate().filter(|(_, command)| is_suspect(command));
        let mut suspects: Vec<_> = suspects
            .filter_map(|(index, command)| Some((index, command.slot, service::payload(&command.payload)?)))
            .collect();
        let difference = |index: usize| Replay::difference(open, record.log.get(..=index)?);
        if suspects.len() > 1
            && let Some(&first) =
                suspects.get(suspects.partition_point(|(index, ..)| difference(*index).is_none()))
            && let Some(exact) = difference(first.0)
        {
            suspects = [first].into();
            text = exact;
        }
        let when = match suspects.len() {
            0 => format!("at slot {at}, without a command in between"),
            1 => "after this command".into(),
            count => format!("after one of {count} commands"),
        };
        let heading = suspects
            .iter()
            .take(SHOWN_COMMANDS)
            .fold(format!("the replicas differ {when}:"), |heading, (_, slot, command)| {
                format!("{heading}\n  slot {slot}: {}", describe(command))
            });
        Some(format!("{heading}\n\n{text}\n\n{CAUSES}"))
    }
}

impl Record {
    fn add(&mut self, node: u64, machine: &dyn StateMachine, run: Option<(&[ApplyCommand], &[Bytes])>) {
        let last = self.log.last().map(|command| command.slot);
        let (commands, replies) = run.unwrap_or_default();
        for (command, reply) in commands.iter().zip(replies).filter(|(command, _)| Some(command.slot) > last)
        {
            let calls = machine.packing().unpack([command.clone()]);
            self.spent -= BUDGET_PER_COMMAND * calls.len().cast_signed() as i64;
            // The original counts against the node's memory for replies.
            let reply = Bytes::copy_from_slice(reply);
            if calls.len() > 1 {
                self.replies.extend(answers::split(&reply));
            } else {
                self.replies.push(reply);
            }
            self.log.extend(calls);
        }
        if self.spent > BUDGET {
            return;
        }
        let owner = format!("node {node}{}", if run.is_some() { "" } else { " after a query" });
        let Ok(Some(sample)) = caught("the digest panicked", || Sample::of(owner, machine)) else { return };
        self.spent += sample.cost;
        let at = machine.applied();
        match self.samples.get(&at).map(|first| first.difference(&sample)) {
            None => _ = self.samples.insert(at, sample),
            Some(None) if run.is_some() => _ = self.confirmed.insert(node, at),
            Some(None) => {}
            Some(Some(text)) => {
                let confirmed =
                    self.confirmed.get(&node).copied().filter(|slot| *slot < at).unwrap_or_default();
                self.mismatch =
                    Some(Mismatch { after: if run.is_some() { confirmed } else { at }, at, text });
            }
        }
    }

    fn replay(&self, open: &Open<'_>, describe: fn(&[u8]) -> String) -> Option<Mismatch> {
        let last = self.log.last()?.slot;
        // A clock that is read in whole seconds must have moved on.
        if let Some(second) = self.samples.values().find_map(|sample| sample.second) {
            let left =
                Duration::from_secs(second + 1).saturating_sub(UNIX_EPOCH.elapsed().unwrap_or_default());
            thread::sleep(left.min(Duration::from_secs(1)));
        }
        let mut replay = Replay::new(open, true)
            .inspect_err(|why| std::eprintln!("the log of the test cluster is not replayed: {why}"))
            .ok()?;
        let name = replay.name();
        let failed = |why| format!("  {name} fails: {why}");
        let slots: BTreeSet<_> =
            self.log.iter().map(|command| command.slot).chain(self.samples.keys().copied()).collect();
        let mut rest = &self.log[..];
        let mut recorded = self.replies.iter();
        let mut after = Slot::ZERO;
        for at in slots.into_iter().filter(|slot| *slot > Slot::ZERO) {
            let commands = rest.split_off(..rest.partition_point(|command| command.slot <= at))?;
            let in_this_slot = |text| Some(Mismatch { after: at.previous(), at, text });
            let replies = match replay.apply(Chosen { upto: at, commands }) {
                Ok(replies) => replies,
                Err(why) => return in_this_slot(failed(why)),
            };
            if let Some(first) = self.samples.get(&at)
                && let Some(own) = replay.sample()
            {
                if let Some(text) = first.difference(&own) {
                    return Some(Mismatch { after, at, text });
                }
                after = at;
            }
            if let Some([own, first]) =
                replies.iter().zip(&mut recorded).find_map(|(own, first)| different_replies(own, first))
            {
                return in_this_slot(format!(
                    "  the reply is\n    {} in the cluster\n    {} on {name}",
                    describe(&first),
                    describe(&own)
                ));
            }
        }
        if let Err(why) = replay.go_through_snapshot() {
            return Some(Mismatch { after: last.previous(), at: last, text: failed(why) });
        }
        let text = match self.samples.last_key_value().filter(|(slot, _)| **slot >= last) {
            Some((_, first)) => first.difference(&replay.sample()?),
            None => Replay::new(open, false).ok()?.finish(&self.log)?.difference(&replay.sample()?),
        };
        Some(Mismatch { after, at: last, text: text? })
    }
}

/// The digest that covers the order of collections, or 0 for a machine that has none. The Rust types decide which orders count,
/// so it is comparable only within one release.
pub const fn strict_digest(digests: Digests) -> u64 {
    digests.strict
}

/// The order of elements is ignored, because a reply may hold a hash set.
fn different_replies(one: &Bytes, other: &Bytes) -> Option<[Bytes; 2]> {
    let [Some(Answer::Reply(one)), Some(Answer::Reply(other))] = [one, other].map(Answer::decode) else {
        return None;
    };
    if typed::is_discarded(&one) || typed::is_discarded(&other) {
        return None;
    }
    let digest =
        |mut reply: &[u8]| typed::digest(&ciborium::from_reader::<ciborium::Value, _>(&mut reply).ok()?);
    (one != other && digest(&one) != digest(&other)).then_some([one, other])
}

impl fmt::Debug for Agreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agreement").finish_non_exhaustive()
    }
}
