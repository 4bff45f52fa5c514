//! The built-in snapshot stores pass the conformance suite. For each requirement, one that violates only it does not.

use std::{
    io::{Cursor, Read},
    panic::{AssertUnwindSafe, catch_unwind},
};

use paxos::{
    GroupId, Slot, SnapshotSource,
    snapshot::{
        CheckpointStore, Chunk, FileSnapshots, Found, MemorySnapshots, Metadata, MetadataStore, Received,
        SnapshotError, SnapshotHeader, SnapshotStore,
    },
    testing::snapshots::{CHECKS, check_durable},
};

paxos::snapshot_conformance!(memory, || {
    let kept = MemorySnapshots::new();
    move || Ok(kept.clone())
});

paxos::snapshot_conformance!(files, || {
    let directory = tempfile::tempdir().unwrap();
    move || FileSnapshots::open(directory.path())
});

#[test]
fn two_stores_cannot_share_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    let first = FileSnapshots::open(directory.path()).unwrap();
    let second = FileSnapshots::open(directory.path()).unwrap_err();
    assert!(second.to_string().contains("in use by another process"), "{second}");
    drop(first);
    FileSnapshots::open(directory.path()).unwrap();
}

type Result<T> = std::result::Result<T, SnapshotError>;

struct Wrong<S>(&'static str, S);

impl<S> Wrong<S> {
    /// Two such stores understand each other.
    fn scramble(&self, chunk: Chunk) -> Chunk {
        Chunk {
            data: chunk.data.iter().map(|byte| byte ^ u8::from(self.0 == "has its own format")).collect(),
            ..chunk
        }
    }
}

impl<S: SnapshotStore> SnapshotStore for Wrong<S> {
    fn newest(&self, group: GroupId) -> Result<Found> {
        let found = self.1.newest(if self.0 == "mixes groups" { GroupId(1) } else { group })?;
        Ok(match self.0 {
            "hides damage" => Found { damaged: Vec::new(), ..found },
            "serves checkpoints" => {
                Found { newest: self.open_checkpoint(group)?.map(|it| it.0).or(found.newest), ..found }
            }
            _ => found,
        })
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<()> {
        match self.0 {
            "defers saves" => Ok(()),
            "deletes before it saves" => {
                self.remove_snapshots(header.group, Slot::MAX).and_then(|()| self.1.save(header, source))
            }
            _ => self.1.save(header, source),
        }
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn Read + Send>> {
        let opened = self.1.open(group, upto);
        let mut bytes = Vec::new();
        if self.0 != "ends early at damage" {
            return opened;
        }
        let _ = opened.map(|mut reader| reader.read_to_end(&mut bytes));
        Ok(Box::new(Cursor::new(bytes)))
    }

    fn read_chunk(&self, group: GroupId, upto: Slot, offset: u64, max: usize) -> Result<Chunk> {
        match self.0 {
            "drops what is fetched"
                if self.1.newest(group)?.newest.is_some_and(|newest| newest.upto != upto) =>
            {
                Err(SnapshotError::Missing { group, upto })
            }
            "ignores the limit" => self.1.read_chunk(group, upto, offset, usize::MAX),
            _ => Ok(self.scramble(self.1.read_chunk(group, upto, offset, max)?)),
        }
    }

    fn store_chunk(&self, group: GroupId, upto: Slot, offset: u64, chunk: Chunk) -> Result<Received> {
        let end = offset + chunk.data.len() as u64;
        let is_last = end >= chunk.total;
        let whole = Received::Whole(Box::default());
        match self.0 {
            "defers the last chunk" if is_last => return Ok(whole),
            "keeps its first transfer" if upto > Slot(9) => return Ok(Received::UpTo(0)),
            _ => {}
        }
        match (self.0, self.1.store_chunk(group, upto, offset, self.scramble(chunk))) {
            ("believes peers", Err(_)) if is_last => Ok(whole),
            ("takes any chunk", Ok(Received::UpTo(_))) => Ok(Received::UpTo(end)),
            (_, stored) => stored,
        }
    }

    fn remove_group(&self, group: GroupId) -> Result<()> {
        match self.0 {
            "defers removals" => Ok(()),
            "removes only snapshots" => self.remove_snapshots(group, Slot::MAX),
            _ => self.1.remove_group(group),
        }
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        Some(self)
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        Some(self)
    }
}

impl<S: SnapshotStore> CheckpointStore for Wrong<S> {
    fn save_checkpoint(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<()> {
        match self.0 {
            "defers checkpoints" => Ok(()),
            "keeps the highest checkpoint"
                if self.open_checkpoint(header.group)?.is_some_and(|it| it.0.upto > header.upto) =>
            {
                Ok(())
            }
            _ => self.1.checkpoints().unwrap().save_checkpoint(header, source),
        }
    }

    fn open_checkpoint(&self, group: GroupId) -> Result<Option<(SnapshotHeader, Box<dyn Read + Send>)>> {
        let opened = self.1.checkpoints().unwrap().open_checkpoint(group);
        if self.0 == "forgets a damaged checkpoint" { opened.or(Ok(None)) } else { opened }
    }

    fn remove_snapshots(&self, group: GroupId, upto: Slot) -> Result<()> {
        self.1
            .checkpoints()
            .unwrap()
            .remove_snapshots(group, if self.0 == "removes too much" { Slot::MAX } else { upto })
    }
}

impl<S: SnapshotStore> MetadataStore for Wrong<S> {
    fn read_metadata(&self, group: GroupId, kind: Metadata) -> Result<Option<Vec<u8>>> {
        self.1
            .metadata()
            .unwrap()
            .read_metadata(group, if self.0 == "has one kind" { Metadata::Progress } else { kind })
    }

    fn write_metadata(&self, group: GroupId, kind: Metadata, bytes: &[u8]) -> Result<()> {
        let kind = if self.0 == "has one kind" { Metadata::Progress } else { kind };
        self.1.metadata().unwrap().write_metadata(group, kind, bytes)
    }
}

#[test]
fn the_suite_detects_faulty_stores() {
    for (mistake, found_by) in [
        ("keeps all", "the_newest_two_are_kept"),
        ("forgets on restart", "a_saved_snapshot_comes_back_as_it_was"),
        ("forgets on restart", "a_transfer_goes_on_after_a_restart"),
        ("believes peers", "a_damaged_transfer_is_never_a_snapshot"),
        ("mixes groups", "groups_are_apart"),
        ("takes any chunk", "a_piece_that_does_not_follow_changes_nothing"),
        ("keeps its first transfer", "another_snapshot_begins_anew"),
        ("drops what is fetched", "what_a_peer_fetches_is_not_dropped_under_it"),
        ("ignores the limit", "pieces_of_any_length_make_the_whole"),
        ("has its own format", "the_format_is_that_of_the_built_in_stores"),
        ("deletes before it saves", "a_source_that_fails_leaves_nothing"),
        ("removes only snapshots", "removing_a_group_ends_its_transfer"),
        ("removes only snapshots", "removing_a_group_removes_only_its_checkpoint"),
        ("serves checkpoints", "a_checkpoint_is_never_served_as_a_snapshot"),
        ("keeps the highest checkpoint", "a_checkpoint_replaces_the_previous_one_whatever_its_slot"),
        ("removes too much", "removing_snapshots_spares_newer_ones_and_the_checkpoint"),
        ("has one kind", "metadata_is_kept_by_group_and_kind_until_the_group_is_removed"),
    ] {
        let check = CHECKS.iter().find(|check| check.name == found_by).unwrap();
        let passes = ["", mistake].map(|mistake| {
            let place = || {
                let kept = MemorySnapshots::new().keep(if mistake == "keeps all" { 9 } else { 2 });
                move || {
                    Ok(Wrong(
                        mistake,
                        if mistake == "forgets on restart" { MemorySnapshots::new() } else { kept.clone() },
                    ))
                }
            };
            check.run(place).is_ok()
        });
        assert_eq!(passes, [true, false], "{mistake}: {found_by}");
    }
}

#[test]
#[ignore = "needs tools"]
fn files_are_durable() {
    check_durable("snapshot_stores::files_are_durable", |path| FileSnapshots::open(path));
}

/// Each needs a test of its own, because the traced process runs that again.
macro_rules! found_in_files {
    ($($test:ident: $mistake:literal => $expected:literal,)*) => {$(
        #[test]
        fn $test() {
            let open = |path: &std::path::Path| Ok(Wrong($mistake, FileSnapshots::open(path)?));
            let outcome = catch_unwind(AssertUnwindSafe(|| check_durable(concat!("snapshot_stores::", stringify!($test)), open)));
            let why = outcome.err().and_then(|panic| panic.downcast::<String>().ok()).unwrap_or_default();
            // The check itself reports that it was skipped.
            assert!(why.contains($expected) || std::process::Command::new("strace").output().is_err(), "{why}");
        }
    )*};
}

found_in_files! {
    a_save_must_be_durable: "defers saves" => "after a group's first `save`",
    a_save_must_be_atomic: "deletes before it saves" => "during a `save`",
    a_transfer_must_be_durable: "defers the last chunk" => "after a transfer",
    a_checkpoint_must_be_durable: "defers checkpoints" => "after the first `save_checkpoint`",
    skips_must_be_durable: "has one kind" => "durable `write_metadata`",
    a_removal_must_be_durable: "defers removals" => "after `remove_group`",
    a_reader_must_report_damage: "ends early at damage" => "reports no error",
    a_damaged_snapshot_must_be_named: "hides damage" => "after damage",
    a_damaged_checkpoint_must_be_an_error: "forgets a damaged checkpoint" => "a damaged checkpoint",
}
