//! The ways in which a node can go through the log. Each returns a transcript.

use std::iter;

use paxos::Slot;

use super::{
    kinds::Kind,
    replica::{Recording, Replica},
};

/// Applies the whole log.
pub(super) fn runs(recording: &Recording, kind: &Kind) -> String {
    let transcripts = [1, 3, usize::MAX].map(|run_length| {
        let mut replica = Replica::new(kind, format!("entries per run: {run_length}"));
        replica.follow(&recording.log.entries, run_length);
        replica.transcript
    });
    transcripts.concat()
}

/// Installs each snapshot in a replica that has reached the previous one, and applies the rest of the log.
pub(super) fn restores(recording: &Recording, kind: &Kind) -> String {
    let transcripts = intervals(recording).map(|(previous, slot)| {
        let mut replica = Replica::new(kind, format!("restored at slot {slot}"));
        replica.catch_up(recording.until(previous));
        replica.restore(slot, &recording.snapshot(kind, slot));
        replica.follow(&recording.log.entries, 8);
        replica.transcript
    });
    transcripts.collect()
}

/// Restarts with a database and a checkpoint at different slots, and applies the rest of the log.
pub(super) fn restarts(recording: &Recording, kind: &Kind) -> String {
    let mut transcript = String::new();
    // With the longer runs, the database holds only a part of one.
    for ((checkpointed, held), run_length) in intervals(recording).zip([1, 7, 4].into_iter().cycle()) {
        let mut replica =
            Replica::new(kind, format!("checkpoint at slot {checkpointed}, database at {held}"));
        replica.catch_up(recording.until(checkpointed));
        let checkpoint = (checkpointed > Slot::ZERO).then(|| replica.checkpoint());
        replica.catch_up(recording.until(held));
        // This makes the database durable. The node stops before it has stored the checkpoint.
        replica.checkpoint();
        let mut replica = replica.restart();
        checkpoint.inspect(|checkpoint| replica.reopen(checkpointed, checkpoint));
        replica.follow(&recording.log.entries, run_length);
        transcript += &replica.transcript;
    }
    let slot = recording.log.snapshots[2];
    let mut level = Replica::new(kind, format!("checkpoint and database at slot {slot}"));
    level.catch_up(recording.until(slot));
    let checkpoint = level.checkpoint();
    let behind = Replica::new(kind, format!("checkpoint at slot {slot}, empty database"));
    for mut replica in [level.restart(), behind] {
        replica.reopen(slot, &checkpoint);
        replica.follow(&recording.log.entries, usize::MAX);
        transcript += &replica.transcript;
    }
    transcript
}

/// Applies each entry that can halt a machine.
pub(super) fn halts(recording: &Recording, kind: &Kind) -> String {
    let transcripts = recording.log.endings.iter().map(|(slot, entry)| {
        let mut replica = Replica::new(kind, format!("an ending after slot {slot}"));
        replica.restore(*slot, &recording.snapshot(kind, *slot));
        replica.attempt(entry);
        replica.transcript
    });
    transcripts.collect()
}

/// The slot of each snapshot, after that of the previous one.
fn intervals(recording: &Recording) -> impl Iterator<Item = (Slot, Slot)> {
    let slots = recording.log.snapshots.iter().copied();
    iter::once(Slot::ZERO).chain(slots.clone()).zip(slots)
}
