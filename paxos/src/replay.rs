//! Offline recovery of a group's state from one node's storage, after most of its nodes are lost.
//!
//! [`replay`] restores a state machine from the newest intact snapshot, and then applies the log that follows
//! it. No quorum is consulted, so the last entries may not have been chosen; see [`Replayed`].

use alloc::string::{String, ToString};

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{
    recovery::{
        digest::RecordedDigest,
        entries::commands_of,
        poison::{self, Cause, Progress, Skips, scope},
    },
    snapshot::{SnapshotError, SnapshotHeader, SnapshotStore, checkpoint},
    state_machine::{ApplyCommand, Chosen, MachineError, Persistent, StateMachine},
    storage::{RecoveredGroup, Storage, StorageError},
    types::{Accepted, GroupId, Slot},
};

/// Maximum bytes of entries per storage read.
const MAX_READ_BYTES: usize = 4 << 20;

/// The result of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The last slot applied to the machine.
    pub upto: Slot,
    /// The stored commit index. Entries above it were accepted by this node and usually chosen too. If such
    /// an entry was not chosen, the state includes commands that were never acknowledged, and lacks any value
    /// that the group chose in that slot instead.
    pub chosen: Slot,
    /// The last slot that the store has an entry for.
    pub last: Slot,
    /// Why the replay stopped before `last`: an entry is trimmed, missing or damaged, or holds a poison command
    /// (`paxos/book/library/service.md#poison-commands`) that has not been skipped. Later entries cannot be
    /// applied without it.
    pub gap: Option<String>,
    /// A slot at which the node has recorded another digest than the replay gives. The machine is probably of another
    /// release than the one that ran there.
    pub differs_at: Option<Slot>,
}

/// Why a replay failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The snapshots cannot be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The machine rejected the snapshot or a command.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The machine has panicked, or has failed where the node's did too. To get the state before that, remove the
    /// slot and all later ones from the [index](RecoveredGroup::index), and replay into another machine.
    #[error("the state machine fails at slot {slot}: {why}")]
    Poison {
        /// The slot that cannot be applied.
        slot: Slot,
        /// The machine's error.
        why: String,
    },
    /// The log is trimmed, and neither a snapshot nor a database has any earlier state.
    #[error("the log is trimmed up to slot {trimmed}, and there is no intact snapshot")]
    NoBeginning {
        /// The last trimmed slot.
        trimmed: Slot,
    },
}

/// Replays a group's stored state into `machine`, which must not have applied anything. `recovered` is the
/// group's part of the result of [`Storage::recover`].
/// A [`Persistent`] machine is the exception: it is given the node's database, and continues from there.
/// Commands that the group has agreed to skip are skipped.
pub async fn replay(
    storage: &mut impl Storage,
    snapshots: &impl SnapshotStore,
    group: GroupId,
    recovered: &RecoveredGroup,
    machine: &mut impl StateMachine,
) -> Result<Replayed, ReplayError> {
    let newest = start(snapshots, group, recovered.trimmed, machine)?;
    let mut upto = newest.upto;
    let mut origins = newest.origins;
    let last = recovered.index.keys().next_back().copied().unwrap_or_default().max(upto);
    let (mut progress, skips) = poison::load(snapshots, group)?;
    progress.count_failure();
    let recorded = RecordedDigest::load(snapshots, group);
    let mut differs_at =
        recorded.filter(|it| it.is_contradicted && it.slot <= machine.reaches()).map(|it| it.slot);
    let mut gap = None;
    'log: while upto < last {
        let next = upto.next();
        let mut read = storage.read(group, next..last.next(), MAX_READ_BYTES).await;
        if matches!(read, Err(StorageError::Corrupt(_))) {
            // The damage may be later in the range, so retry with only the next entry.
            read = storage.read(group, next..next.next(), MAX_READ_BYTES).await;
        }
        let entries = match read {
            Ok(entries) => entries,
            Err(error) => {
                gap = Some(error.to_string());
                break;
            }
        };
        let before = upto;
        for (slot, Accepted { entry, .. }) in entries {
            if slot != upto.next() {
                break;
            }
            let mut commands = commands_of(slot, &entry, &mut origins, machine.packing());
            if slot > machine.applied() {
                gap = poison_at(slot, &commands, &progress, &skips);
                if gap.is_some() {
                    break 'log;
                }
                let skipped = commands.extract_if(.., |command| skips.is_skipped(command)).collect();
                let run = AssertUnwindSafe(|| {
                    scope::replay_run(machine, Chosen { upto: slot, commands: &commands }, skipped)
                });
                match catch_unwind(run) {
                    Err(_) => return Err(ReplayError::Poison { slot, why: "it has panicked".into() }),
                    Ok(Err(error))
                        if progress.suspect.is_some_and(|it| (it.first..=it.last).contains(&slot)) =>
                    {
                        return Err(ReplayError::Poison { slot, why: error.to_string() });
                    }
                    Ok(applied) => applied?,
                }
                if let Some(recorded) = recorded.filter(|it| it.slot == slot && machine.reaches() == slot)
                    && let Some(Ok(digests)) = machine.freeze_digest().map(|it| it.compute_all(&|| false))
                    && !recorded.matches(&digests)
                {
                    differs_at = Some(slot);
                }
            }
            upto = slot;
        }
        if upto == before {
            gap = Some(alloc::format!("the entry at slot {} is missing", upto.next()));
            break;
        }
    }
    let reached = upto.max(machine.reaches());
    // A database that is ahead of the gap has not missed that entry.
    if reached > upto {
        gap = gap
            .filter(|_| reached < last)
            .map(|_| "the log does not continue from the last checkpoint".into());
    }
    Ok(Replayed { upto: reached, chosen: recovered.hard_state.chosen, last, gap, differs_at })
}

/// Why the `commands` of `slot` must not be applied. A replay that crashed like the node would recover nothing.
fn poison_at(slot: Slot, commands: &[ApplyCommand], progress: &Progress, skips: &Skips) -> Option<String> {
    if let Some(skip) = skips.promised_at(slot) {
        return Some(alloc::format!("the skip of command {} in slot {slot} is undecided", skip.command));
    }
    // A single crash may have had another cause, and a panic can be caught. A stall might never end.
    let place = progress.repeated_failure().or(progress.suspect.filter(|it| it.cause == Cause::Stall))?;
    // An error may have been a local fault, and so must a failure at a slot that was applied before.
    if place.cause == Cause::Error || slot <= progress.applied {
        return None;
    }
    let is_suspect = |command: &ApplyCommand| place.covers(slot, command.id) && !skips.is_skipped(command);
    let often = if progress.repeated_failure().is_some() { " repeatedly" } else { "" };
    commands.iter().any(is_suspect).then(|| alloc::format!("{}{often} while applying {place}", place.cause))
}

/// Brings the machine to the newest checkpoint or snapshot, and returns its header. The log continues from there, unless
/// the files are from different moments.
pub(crate) fn start(
    snapshots: &dyn SnapshotStore,
    group: GroupId,
    trimmed: Slot,
    machine: &mut impl StateMachine,
) -> Result<SnapshotHeader, ReplayError> {
    let newest = snapshots.newest(group)?.newest.unwrap_or_default();
    // An outdated checkpoint is still better than an older snapshot.
    let least = trimmed.min(newest.upto);
    let provenance = machine.persistent().and_then(Persistent::provenance);
    if let Some(own) = provenance.filter(|provenance| provenance.group == group)
        && let Some(checkpoints) = snapshots.checkpoints()
        && let Some(header) = checkpoint::reopen::<ReplayError>(checkpoints, own, least, machine)?
    {
        return Ok(header);
    }
    if newest.upto < trimmed && newest.upto <= machine.reaches() {
        let has_database = machine.reaches() > Slot::ZERO;
        return has_database.then(SnapshotHeader::default).ok_or(ReplayError::NoBeginning { trimmed });
    }
    if newest.upto > machine.applied() {
        machine.restore(newest.upto, &mut *snapshots.open(group, newest.upto)?)?;
    }
    Ok(newest)
}
