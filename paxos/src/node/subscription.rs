//! Following the commands that a group applies.

use std::{boxed::Box, collections::BTreeSet, string::ToString, sync::Weak, vec::Vec};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{
    event::Event,
    group::Group,
    log_request::{Reply, SubscribeError, Wanted},
};
use crate::{
    planted::{self, Bug},
    recovery::{
        entries::commands_of,
        poison::{Skip, scope::replay_run},
    },
    replay::{self, ReplayError},
    snapshot::{Origins, SnapshotHeader},
    state_machine::{ApplyCommand, Chosen, MachineError, StateMachine, packing::Packing},
    types::{Entry, Slot},
};

/// A log entry as the state machine has received it. It is the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppliedEntry {
    /// The entry's slot.
    pub slot: Slot,
    /// Its commands, without proposals that an earlier entry already held. A no-op or a membership change has
    /// none.
    pub commands: Vec<ApplyCommand>,
    /// The commands that were not applied, because the group has [skipped](Group::skip) them.
    pub skipped: Vec<ApplyCommand>,
}

/// The end of what a subscription has returned. Unlike a slot, it lets any node continue that still has the
/// next entry. The archive of `paxos-server` stores it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    slot: Slot,
    origins: Origins,
    /// Of the entry at `slot`.
    checksum: u32,
}

/// The entries of a group in slot order, from [`Group::subscribe`].
#[derive(Debug)]
pub struct Subscription {
    group: Group,
    from: Slot,
    /// `None` until the group has been asked where to start reading, which may be before `from`.
    position: Option<Position>,
}

impl Group {
    /// Follows the entries that this node has applied, starting with `from_slot`. A witness has none.
    ///
    /// A subscription reads the log on demand. It has no queue, and never delays the group or the trimming of
    /// its log: a subscriber that falls too far behind gets [`Truncated`](SubscribeError::Truncated). It can
    /// start at any slot after this node's newest snapshot. Unless the node has restarted since, it can also
    /// start in the [retained tail](crate::core::Config::keep_entries), apart from about its first 1,024 slots.
    /// If the state machine has failed, it still returns the entries before the failure.
    ///
    /// ```
    /// # async fn example(group: paxos::Group, mut done: paxos::Slot) -> Result<(), paxos::node::SubscribeError> {
    /// let mut subscription = group.subscribe(done.next());
    /// loop {
    ///     for entry in subscription.next().await? {
    ///         println!("slot {} has {} commands", entry.slot, entry.commands.len());
    ///         done = entry.slot;
    ///     }
    /// }
    /// # }
    /// ```
    pub fn subscribe(&self, from_slot: Slot) -> Subscription {
        Subscription { group: self.clone(), from: from_slot, position: None }
    }

    pub(super) async fn ask_log<T>(
        &self,
        slot: Slot,
        wanted: fn(Reply<T>) -> Wanted,
    ) -> Result<T, SubscribeError> {
        // A witness cannot know whether a command will be skipped.
        if self.0.is_witness {
            return Err(SubscribeError::Stopped(
                "this node is a witness, which applies nothing; use another node".into(),
            ));
        }
        let (reply, answer) = oneshot::channel();
        self.0.notify(Event::Subscriber(Box::new((slot, wanted(reply)))));
        if let Ok(answer) = answer.await {
            return answer;
        }
        let (reply, answer) = oneshot::channel();
        self.0
            .remains
            .get()
            .map(|remains| (remains.serve)(slot, wanted(reply)))
            .ok_or_else(|| self.stopped())?;
        answer.await.unwrap_or_else(|_| Err(self.stopped()))
    }

    fn stopped(&self) -> SubscribeError {
        SubscribeError::Stopped(self.0.stop_reason())
    }
}

impl Subscription {
    /// Waits for the next entry, and returns it with up to 1 MiB of those that follow. No slot is omitted.
    /// Cancel safe; after an error the subscription is still at the same slot.
    pub async fn next(&mut self) -> Result<Vec<AppliedEntry>, SubscribeError> {
        loop {
            let Some(position) = &mut self.position else {
                let (slot, origins) = self.group.ask_log(self.from.previous(), Wanted::Mark).await?;
                self.position = Some(Position { slot, origins, checksum: 0 });
                continue;
            };
            let entries = self.group.ask_log(position.slot.next(), Wanted::Entries).await?;
            position.checksum = entries.last().map_or(position.checksum, checksum);
            // A skip is decided before its slot is applied, and is never forgotten.
            let skips = self.group.0.guard.decided();
            let applied =
                entries.iter().map(|entry| position.advance(entry, &skips, self.group.0.guard.packing));
            let wanted: Vec<_> = applied.filter(|entry| entry.slot >= self.from).collect();
            if !wanted.is_empty() {
                return Ok(wanted);
            }
        }
    }
}

/// Continues after `position`, once this node has applied its slot. `None` if this node has another entry
/// there, so that the position belongs to another log.
pub async fn resume(group: &Group, position: Position) -> Result<Option<Subscription>, SubscribeError> {
    match group.ask_log(position.slot, Wanted::Entries).await {
        Ok(entries) if entries.first().map(checksum) != Some(position.checksum) => Ok(None),
        Ok(_) | Err(SubscribeError::Truncated { .. }) => Ok(Some(Subscription {
            group: group.clone(),
            from: position.slot.next(),
            position: Some(position),
        })),
        Err(error) => Err(error),
    }
}

/// After the state machine has [failed](super::PoisonState::Failed), brings `machine`, which is opened as for a
/// restart, to the slot before the failure. Blocks while it loads and applies.
pub async fn replay_before_failure(
    group: &Group,
    machine: &mut impl StateMachine,
) -> Result<(), ReplayError> {
    let failed = |why: &dyn ToString| ReplayError::Machine(MachineError::new(why.to_string()));
    let remains = group.0.remains.get().ok_or_else(|| failed(&"the state machine has not failed"))?;
    let store = remains.snapshots.as_ref().and_then(Weak::upgrade).ok_or_else(|| failed(&group.stopped()))?;
    let SnapshotHeader { upto, origins, .. } = replay::start(&*store, group.id(), remains.trimmed, machine)?;
    let position = Some(Position { slot: upto, origins, checksum: 0 });
    let mut subscription = Subscription { group: group.clone(), from: upto.next(), position };
    let mut done = upto;
    while done < remains.last {
        for AppliedEntry { slot, commands, skipped } in
            subscription.next().await.map_err(|why| failed(&why))?
        {
            done = slot;
            if slot > machine.applied() {
                replay_run(machine, Chosen { upto: slot, commands: &commands }, skipped)?;
            }
        }
    }
    Ok(())
}

/// Valid after [`next`](Subscription::next) has returned entries.
pub fn position(subscription: &Subscription) -> Position {
    subscription.position.clone().unwrap_or_default()
}

impl Position {
    fn advance(&mut self, entry: &Entry, skips: &BTreeSet<Skip>, packing: Packing) -> AppliedEntry {
        self.slot = self.slot.next();
        let slot = self.slot;
        let mut commands = commands_of(slot, entry, &mut self.origins, packing);
        let skipped: Vec<_> = commands.extract_if(.., |command| skips.contains(&Skip::of(command))).collect();
        if planted::is(Bug::ArchiveOmitsNeighbors) && !skipped.is_empty() {
            commands.clear();
        }
        AppliedEntry { slot, commands, skipped }
    }
}

fn checksum(entry: &Entry) -> u32 {
    crc32c::crc32c(&entry.payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::{Command, batch},
        types::{Ballot, ProposalId},
    };

    #[test]
    fn a_proposal_that_is_in_the_log_twice_or_too_early_is_returned_once() {
        let mut position = Position::default();
        for (logged, returned) in [([1, 2], &[1, 2][..]), ([2, 3], &[3]), ([5, 6], &[]), ([4, 5], &[4, 5])] {
            let command = |sequence| Command {
                id: ProposalId { sequence, ..ProposalId::default() },
                payload: "".into(),
            };
            let entry = position.advance(
                &batch::encode(Ballot::ZERO, &logged.map(command)),
                &BTreeSet::new(),
                Packing::NONE,
            );
            assert!(entry.commands.iter().map(|command| &command.id.sequence).eq(returned));
        }
    }
}
