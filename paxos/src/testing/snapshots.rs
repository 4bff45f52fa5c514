//! The conformance suite for [`SnapshotStore`], [`CheckpointStore`](crate::snapshot::CheckpointStore) and
//! [`MetadataStore`](crate::snapshot::MetadataStore).
//!
//! [`check_durable`] adds power failures and damaged files. Neither can check how a store handles a full or failing disk or
//! another version's format, or that `write_metadata` is fast.
//!
//! One macro call in a test file turns every check into a test:
//!
//! ```
//! # use paxos::snapshot::MemorySnapshots;
//! paxos::snapshot_conformance!(my_snapshots, || {
//!     let kept = MemorySnapshots::new(); // an empty location, usually a temporary directory
//!     move || Ok(kept.clone()) // opens the store, configured to keep two snapshots per group
//! });
//! ```

use std::{boxed::Box, format, sync::Arc, thread, vec, vec::Vec};

use bytes::Bytes;

use crate::{
    snapshot::{Chunk, Received, SnapshotError, SnapshotStore},
    types::{GroupId, Slot},
};

macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(Failure(format!($($message)+)));
        }
    };
}

mod aside;
mod checkpoints;
mod crashes;
mod failure;
mod fixture;
mod metadata;

use self::checkpoints::{
    a_checkpoint_is_never_served_as_a_snapshot, a_checkpoint_replaces_the_previous_one_whatever_its_slot,
    a_failed_checkpoint_leaves_the_previous_one, removing_a_group_removes_only_its_checkpoint,
    removing_snapshots_spares_newer_ones_and_the_checkpoint,
};

use self::failure::Outcome;
use self::fixture::{
    A, B, Failing, Fixture, Open, gives, header, holds, holds_nothing, save, state, store_all, store_piece,
    whole,
};
pub use self::{crashes::check_durable, failure::Failure};

use self::aside::the_last_state_that_was_set_aside_is_kept_but_is_no_snapshot;
use self::metadata::metadata_is_kept_by_group_and_kind_until_the_group_is_removed;

/// One named property of a snapshot store.
#[derive(Clone, Copy)]
pub struct Check {
    /// The property, as a snake-case sentence.
    pub name: &'static str,
    property: fn(&mut Fixture<'_>) -> Outcome,
}

impl Check {
    /// Runs the check on fresh locations. `new_place` creates a location and returns a closure that opens the
    /// store there.
    pub fn run<P, S>(&self, mut new_place: impl FnMut() -> P) -> Result<(), Failure>
    where
        P: FnMut() -> Result<S, SnapshotError> + 'static,
        S: SnapshotStore,
    {
        let mut new_place = || -> Box<Open> {
            let mut open = new_place();
            Box::new(move || Ok(Box::new(open()?)))
        };
        let mut open = new_place();
        let store = Some(open()?);
        (self.property)(&mut Fixture { new_place: &mut new_place, open, store, places: Vec::new() })
    }
}

impl core::fmt::Debug for Check {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.name)
    }
}

/// Runs the named check, and panics if it fails. Used by
/// [`snapshot_conformance!`](crate::snapshot_conformance).
pub fn run_check<P, S>(name: &str, new_place: impl FnMut() -> P)
where
    P: FnMut() -> Result<S, SnapshotError> + 'static,
    S: SnapshotStore,
{
    let check = CHECKS.iter().find(|check| check.name == name);
    let check = check.unwrap_or_else(|| panic!("there is no check named {name}"));
    if let Err(failure) = check.run(new_place) {
        panic!("{name}: {failure}");
    }
}

fn a_new_store_is_empty(fixture: &mut Fixture<'_>) -> Outcome {
    holds_nothing(fixture.store(), A)?;
    let missing = fixture.store().open(A, Slot(1)).map(|_| ());
    ensure!(matches!(missing, Err(SnapshotError::Missing { .. })), "{missing:?}");
    let missing = fixture.store().read_chunk(A, Slot(1), 0, 10);
    ensure!(matches!(missing, Err(SnapshotError::Missing { .. })), "{missing:?}");
    Ok(())
}

fn a_saved_snapshot_comes_back_as_it_was(fixture: &mut Fixture<'_>) -> Outcome {
    let sizes = [0, 1, 1_000, 65_535, 65_536, 65_537, 1_000_000];
    for (upto, bytes) in (1..).zip(sizes) {
        save(fixture.store(), A, upto, bytes)?;
        holds(fixture.store(), A, upto, bytes)?;
        let found = fixture.store().newest(A)?.newest;
        ensure!(found == Some(header(A, upto)), "the header is {found:?}");
        fixture.reopen()?;
        holds(fixture.store(), A, upto, bytes)?;
    }
    Ok(())
}

fn the_newest_counts_whatever_the_order(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 300, 10)?;
    save(fixture.store(), A, 20, 10)?;
    holds(fixture.store(), A, 300, 10)?;
    fixture.reopen()?;
    holds(fixture.store(), A, 300, 10)
}

fn a_snapshot_may_be_saved_twice(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 5, 10)?;
    save(fixture.store(), A, 5, 1_000)?;
    holds(fixture.store(), A, 5, 1_000)
}

fn groups_are_apart(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 5, 100)?;
    save(fixture.store(), B, 7, 200)?;
    holds(fixture.store(), A, 5, 100)?;
    holds(fixture.store(), B, 7, 200)?;
    fixture.store().remove_group(A)?;
    holds_nothing(fixture.store(), A)?;
    holds(fixture.store(), B, 7, 200)?;
    fixture.reopen()?;
    holds_nothing(fixture.store(), A)?;
    holds(fixture.store(), B, 7, 200)?;
    fixture.store().remove_group(GroupId(99))?;
    save(fixture.store(), A, 1, 10)?;
    holds(fixture.store(), A, 1, 10)
}

fn a_source_that_fails_leaves_nothing(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 5, 100)?;
    let failed = fixture.store().save(&header(A, 9), Box::new(Failing));
    ensure!(
        matches!(&failed, Err(SnapshotError::Source(why)) if why.contains("injected failure")),
        "{failed:?}"
    );
    holds(fixture.store(), A, 5, 100)?;
    fixture.reopen()?;
    holds(fixture.store(), A, 5, 100)?;
    save(fixture.store(), A, 9, 100)?;
    holds(fixture.store(), A, 9, 100)
}

fn the_newest_two_are_kept(fixture: &mut Fixture<'_>) -> Outcome {
    for upto in 1..=5 {
        save(fixture.store(), A, upto, 100)?;
    }
    gives(fixture.store(), A, 5, 100)?;
    gives(fixture.store(), A, 4, 100)?;
    for upto in 1..=3 {
        let gone = fixture.store().open(A, Slot(upto)).map(|_| ());
        ensure!(matches!(gone, Err(SnapshotError::Missing { .. })), "{upto}: {gone:?}");
    }
    Ok(())
}

fn what_a_peer_fetches_is_not_dropped_under_it(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 1, 10_000)?;
    let bytes = whole(fixture.store(), A, 1)?;
    let mut fetched = Vec::new();
    for upto in 2..=10 {
        let chunk = fixture.store().read_chunk(A, Slot(1), fetched.len() as u64, 1_500)?;
        fetched.extend(chunk.data);
        save(fixture.store(), A, upto, 100)?;
    }
    ensure!(fetched == bytes, "{} bytes fetched of {}", fetched.len(), bytes.len());
    save(fixture.store(), A, 11, 100)?;
    let gone = fixture.store().read_chunk(A, Slot(1), 0, 1);
    ensure!(gone.is_err(), "an old snapshot is still kept after its transfer has ended");
    Ok(())
}

fn what_is_being_read_stays_readable(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 1, 200_000)?;
    let mut reader = fixture.store().open(A, Slot(1))?;
    let mut read = vec![0; 10];
    reader.read_exact(&mut read)?;
    for upto in 2..=5 {
        save(fixture.store(), A, upto, 100)?;
    }
    reader.read_to_end(&mut read)?;
    ensure!(read == state(A, 1, 200_000), "{} bytes", read.len());
    Ok(())
}

fn pieces_of_any_length_make_the_whole(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 3, 3_000)?;
    let bytes = whole(fixture.store(), A, 3)?;
    for length in [1, 7, 1_000, bytes.len(), bytes.len() + 1] {
        let mut pieces = Vec::new();
        while pieces.len() < bytes.len() {
            let chunk = fixture.store().read_chunk(A, Slot(3), pieces.len() as u64, length)?;
            ensure!(chunk.total == bytes.len() as u64, "a total of {}", chunk.total);
            ensure!(
                (1..=length).contains(&chunk.data.len()),
                "a chunk of {} bytes, for a limit of {length}",
                chunk.data.len()
            );
            pieces.extend(chunk.data);
        }
        ensure!(pieces == bytes, "chunks of {length} bytes do not add up to the snapshot");
    }
    for beyond in [bytes.len() as u64, u64::MAX] {
        let chunk = fixture.store().read_chunk(A, Slot(3), beyond, 10)?;
        ensure!(chunk.data.is_empty(), "{} bytes beyond the end", chunk.data.len());
    }
    Ok(())
}

fn a_transferred_snapshot_is_the_same(fixture: &mut Fixture<'_>) -> Outcome {
    for (upto, (bytes, piece)) in (1..).zip([(0, 1), (100, 7), (200_000, 4_096), (200_000, 1 << 30)]) {
        let sent = fixture.transferred(A, upto, bytes)?;
        let stored = store_all(fixture.store(), upto, &sent, piece)?;
        ensure!(stored == Received::Whole(Box::new(header(A, upto))), "{stored:?} at the end");
        holds(fixture.store(), A, upto, bytes)?;
        ensure!(whole(fixture.store(), A, upto)? == sent, "the bytes have changed");
        fixture.reopen()?;
        holds(fixture.store(), A, upto, bytes)?;
    }
    Ok(())
}

fn the_format_is_that_of_the_built_in_stores(fixture: &mut Fixture<'_>) -> Outcome {
    let peer = crate::snapshot::MemorySnapshots::new();
    store_all(&peer, 1, &fixture.transferred(A, 1, 100_000)?, 30_000)?;
    holds(&peer, A, 1, 100_000)?;
    save(&peer, A, 2, 100_000)?;
    store_all(fixture.store(), 2, &whole(&peer, A, 2)?, 30_000)?;
    holds(fixture.store(), A, 2, 100_000)
}

fn removing_a_group_ends_its_transfer(fixture: &mut Fixture<'_>) -> Outcome {
    let sent = fixture.transferred(A, 9, 1_000)?;
    store_piece(fixture.store(), 9, &sent, 0..500)?;
    fixture.store().remove_group(A)?;
    let stored = store_piece(fixture.store(), 9, &sent, 500..600)?;
    ensure!(stored == Received::UpTo(0), "the transfer continues: {stored:?}");
    Ok(())
}

fn an_incomplete_transfer_is_no_snapshot(fixture: &mut Fixture<'_>) -> Outcome {
    let sent = fixture.transferred(A, 9, 1_000)?;
    let stored = store_piece(fixture.store(), 9, &sent, 0..sent.len() - 1)?;
    ensure!(stored == Received::UpTo(sent.len() as u64 - 1), "{stored:?}");
    holds_nothing(fixture.store(), A)?;
    let missing = fixture.store().open(A, Slot(9)).map(|_| ());
    ensure!(missing.is_err(), "an incomplete snapshot can be read");
    save(fixture.store(), A, 5, 10)?;
    fixture.reopen()?;
    holds(fixture.store(), A, 5, 10)
}

fn a_transfer_goes_on_after_a_restart(fixture: &mut Fixture<'_>) -> Outcome {
    let sent = fixture.transferred(A, 9, 300_000)?;
    store_piece(fixture.store(), 9, &sent, 0..200_000)?;
    fixture.reopen()?;
    let Received::UpTo(next) = store_piece(fixture.store(), 9, &sent, 0..10)? else {
        return Err(Failure("complete after two thirds".into()));
    };
    ensure!((100_000..=200_000).contains(&next), "the transfer resumes at {next}, with 200000 bytes stored");
    let next = next as usize;
    let stored = store_piece(fixture.store(), 9, &sent, next..sent.len())?;
    ensure!(matches!(stored, Received::Whole(_)), "{stored:?}");
    holds(fixture.store(), A, 9, 300_000)
}

fn a_piece_that_does_not_follow_changes_nothing(fixture: &mut Fixture<'_>) -> Outcome {
    let sent = fixture.transferred(A, 9, 1_000)?;
    let stored = store_piece(fixture.store(), 9, &sent, 50..100)?;
    ensure!(stored == Received::UpTo(0), "without the first chunk: {stored:?}");
    store_piece(fixture.store(), 9, &sent, 0..100)?;
    for (piece, what) in [(0..100, "repeated"), (50..150, "overlapping"), (200..300, "beyond a gap")] {
        let stored = store_piece(fixture.store(), 9, &sent, piece)?;
        ensure!(stored == Received::UpTo(100), "{what}: {stored:?}");
    }
    let stored = store_piece(fixture.store(), 9, &sent, 100..sent.len())?;
    ensure!(matches!(stored, Received::Whole(_)), "{stored:?}");
    holds(fixture.store(), A, 9, 1_000)
}

fn another_snapshot_begins_anew(fixture: &mut Fixture<'_>) -> Outcome {
    let old = fixture.transferred(A, 9, 1_000)?;
    let new = fixture.transferred(A, 12, 2_000)?;
    store_piece(fixture.store(), 9, &old, 0..500)?;
    let stored = store_piece(fixture.store(), 12, &new, 500..600)?;
    ensure!(stored == Received::UpTo(0), "nothing of it is stored yet: {stored:?}");
    let stored = store_all(fixture.store(), 12, &new, 700)?;
    ensure!(matches!(stored, Received::Whole(_)), "{stored:?}");
    holds(fixture.store(), A, 12, 2_000)?;
    let stored = store_piece(fixture.store(), 9, &old, 500..600)?;
    ensure!(stored == Received::UpTo(0), "the older one was dropped: {stored:?}");
    Ok(())
}

fn a_damaged_transfer_is_never_a_snapshot(fixture: &mut Fixture<'_>) -> Outcome {
    let sent = fixture.transferred(A, 9, 150)?;
    for at in 0..sent.len() {
        let mut damaged = sent.to_vec();
        damaged[at] ^= 1 << (at % 8);
        let stored = store_all(fixture.store(), 9, &damaged.into(), 64);
        ensure!(
            matches!(stored, Err(SnapshotError::Damaged { .. })),
            "with a bit of byte {at} flipped: {stored:?}"
        );
        holds_nothing(fixture.store(), A)?;
    }
    for length in 0..sent.len() {
        let stored = store_all(fixture.store(), 9, &sent.slice(..length), 1 << 20);
        ensure!(
            matches!(stored, Err(SnapshotError::Damaged { .. })),
            "cut off after {length} bytes: {stored:?}"
        );
    }
    let longer: Bytes = [&sent[..], b"!"].concat().into();
    ensure!(store_all(fixture.store(), 9, &longer, 64).is_err(), "a trailing byte was accepted");
    holds_nothing(fixture.store(), A)?;
    fixture.reopen()?;
    holds_nothing(fixture.store(), A)?;
    let stored = store_all(fixture.store(), 9, &sent, 64)?;
    ensure!(matches!(stored, Received::Whole(_)), "sent again: {stored:?}");
    holds(fixture.store(), A, 9, 150)
}

fn exchanged_parts_are_noticed(fixture: &mut Fixture<'_>) -> Outcome {
    // Both snapshots are valid and have the same length, so only a checksum over the whole file can detect
    // this.
    let one = fixture.transferred(A, 20, 300_000)?;
    let other = fixture.transferred(A, 21, 300_000)?;
    ensure!(one.len() == other.len(), "{} and {} bytes", one.len(), other.len());
    for cut in (0..one.len()).step_by(10_007).skip(1) {
        let mixed: Bytes = [&one[..cut], &other[cut..]].concat().into();
        let stored = store_all(fixture.store(), 20, &mixed, 50_000);
        ensure!(
            matches!(stored, Err(SnapshotError::Damaged { .. })),
            "spliced with another snapshot at byte {cut}: {stored:?}"
        );
    }
    holds_nothing(fixture.store(), A)
}

fn a_snapshot_of_something_else_is_refused(fixture: &mut Fixture<'_>) -> Outcome {
    let elsewhere = fixture.transferred(B, 9, 100)?;
    let stored = store_all(fixture.store(), 9, &elsewhere, 1 << 20);
    ensure!(stored.is_err(), "a snapshot of another group: {stored:?}");
    let older = fixture.transferred(A, 8, 100)?;
    let stored = store_all(fixture.store(), 9, &older, 1 << 20);
    ensure!(stored.is_err(), "a snapshot of another slot: {stored:?}");
    let too_much = Chunk { total: 10, data: older.slice(..20) };
    let stored = fixture.store().store_chunk(A, Slot(8), 0, too_much);
    ensure!(stored.is_err(), "longer than its total: {stored:?}");
    let nothing = fixture.store().store_chunk(A, Slot(8), 0, Chunk::default());
    ensure!(nothing.is_err(), "empty: {nothing:?}");
    holds_nothing(fixture.store(), A)
}

fn a_transfer_does_not_touch_what_is_there(fixture: &mut Fixture<'_>) -> Outcome {
    save(fixture.store(), A, 5, 100)?;
    let sent = fixture.transferred(A, 9, 1_000)?;
    let mut damaged = sent.to_vec();
    damaged[500] ^= 1;
    ensure!(store_all(fixture.store(), 9, &damaged.into(), 100).is_err(), "damage went unnoticed");
    holds(fixture.store(), A, 5, 100)?;
    store_all(fixture.store(), 9, &sent, 100)?;
    holds(fixture.store(), A, 9, 1_000)?;
    gives(fixture.store(), A, 5, 100)
}

fn threads_may_save_send_and_receive_at_once(fixture: &mut Fixture<'_>) -> Outcome {
    let sent = fixture.transferred(A, 1_000, 100_000)?;
    save(fixture.store(), B, 1, 50_000)?;
    let store: Arc<dyn SnapshotStore> = Arc::from(fixture.store.take().expect("the store was just used"));
    let worker = |work: fn(&dyn SnapshotStore, &Bytes) -> Outcome| {
        let store = store.clone();
        let sent = sent.clone();
        thread::spawn(move || work(&*store, &sent))
    };
    let workers = [
        worker(|store, _| (1..20).try_for_each(|upto| save(store, A, upto, 50_000))),
        worker(|store, sent| store_all(store, 1_000, sent, 5_000).map(|_| ()).map_err(Failure::from)),
        worker(|store, _| (1..20).try_for_each(|_| whole(store, B, 1).map(|_| ()))),
        worker(|store, _| (1..20).try_for_each(|_| gives(store, B, 1, 50_000))),
    ];
    for worker in workers {
        worker.join().map_err(|_| Failure("a thread panicked".into()))??;
    }
    holds(&*store, A, 1_000, 100_000)?;
    holds(&*store, B, 1, 50_000)
}

/// Defines [`CHECKS`], and the macro that generates one test per check.
macro_rules! suite {
    (($d:tt) $($name:ident,)*) => {
        /// All checks of the suite.
        pub static CHECKS: &[Check] = &[$(Check { name: stringify!($name), property: $name },)*];

        /// Tests a snapshot store: `snapshot_conformance!(name, new_place)` expands to a module with one
        /// `#[test]` for every check of [`paxos::testing::snapshots`](crate::testing::snapshots). `new_place`
        /// takes no arguments and returns a closure that opens the store at a new, empty location. The store
        /// must be configured to keep two snapshots per group.
        #[macro_export]
        macro_rules! snapshot_conformance {
            ($d module:ident, $d new_place:expr) => {
                mod $d module {
                    #[allow(unused_imports, reason = "for the expression that opens the store")]
                    use super::*;

                    $(
                        #[test]
                        fn $name() {
                            $d crate::testing::snapshots::run_check(stringify!($name), $d new_place);
                        }
                    )*
                }
            };
        }
    };
}

suite! { ($)
    a_new_store_is_empty,
    a_saved_snapshot_comes_back_as_it_was,
    the_newest_counts_whatever_the_order,
    a_snapshot_may_be_saved_twice,
    groups_are_apart,
    a_source_that_fails_leaves_nothing,
    the_newest_two_are_kept,
    what_a_peer_fetches_is_not_dropped_under_it,
    what_is_being_read_stays_readable,
    pieces_of_any_length_make_the_whole,
    a_transferred_snapshot_is_the_same,
    the_format_is_that_of_the_built_in_stores,
    removing_a_group_ends_its_transfer,
    an_incomplete_transfer_is_no_snapshot,
    a_transfer_goes_on_after_a_restart,
    a_piece_that_does_not_follow_changes_nothing,
    another_snapshot_begins_anew,
    a_damaged_transfer_is_never_a_snapshot,
    exchanged_parts_are_noticed,
    a_snapshot_of_something_else_is_refused,
    a_transfer_does_not_touch_what_is_there,
    threads_may_save_send_and_receive_at_once,
    a_checkpoint_replaces_the_previous_one_whatever_its_slot,
    a_failed_checkpoint_leaves_the_previous_one,
    a_checkpoint_is_never_served_as_a_snapshot,
    removing_snapshots_spares_newer_ones_and_the_checkpoint,
    removing_a_group_removes_only_its_checkpoint,
    metadata_is_kept_by_group_and_kind_until_the_group_is_removed,
    the_last_state_that_was_set_aside_is_kept_but_is_no_snapshot,
}
