//! Tests of the log's files: torn frames, stale contents, damage and recycling.

mod frames;
mod shrinking;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use paxos::{
    Ballot, ClusterId, Entry, EntryKind, GroupId, HardState, Identity, NodeId, Slot, Storage, StorageError,
    StorageId, WriteOp,
    storage::{Finding, Owner, Recovered, WriteBatch},
    testing::storage::Model,
};
use tempfile::TempDir;

use super::{
    Wal, WalOptions,
    blocks::{BLOCK_BYTES, Blocks},
    disk::Disk,
    frame::{Change, Frame, Frames, Position, frame_bytes, padded},
    log::Log,
    open_wal, open_wal_with_fault,
};
use crate::log::durable::{Changes, Engine, Key, Opening};

const A: GroupId = GroupId(1);
const IDLE: GroupId = GroupId(2);
const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(1) };

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(1) }
}

fn accept(group: GroupId, slot: u64, bytes: usize) -> WriteOp {
    WriteOp::Accept {
        group,
        slot: Slot(slot),
        ballot: ballot(slot),
        entry: Entry { kind: EntryKind::Commands, payload: Bytes::from(vec![slot as u8; bytes]) },
    }
}

fn promise(group: GroupId, round: u64) -> WriteOp {
    let state =
        HardState { promised: ballot(round), chosen: Slot::ZERO, membership: Slot::ZERO, quarantine: None };
    WriteOp::HardState { group, state }
}

fn trim(group: GroupId, upto: u64) -> WriteOp {
    WriteOp::Trim { group, upto: Slot(upto) }
}

/// A log in a temporary directory, with a model of its expected contents.
struct Fixture {
    directory: TempDir,
    segment_bytes: u64,
    model: Model,
}

impl Fixture {
    fn new(segment_bytes: u64) -> Self {
        Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            segment_bytes,
            model: Model::default(),
        }
    }

    async fn open(&self) -> Result<(Wal, Recovered), StorageError> {
        self.open_failing(u64::MAX).await
    }

    async fn open_failing(&self, call: u64) -> Result<(Wal, Recovered), StorageError> {
        let options = WalOptions::default().segment_bytes(self.segment_bytes);
        let mut wal = open_wal_with_fault(self.directory.path(), OWNER, options, call)?;
        let recovered = wal.recover().await?;
        Ok((wal, recovered))
    }

    async fn write(&mut self, wal: &mut Wal, ops: Vec<WriteOp>) {
        self.model.apply(&ops);
        let written = wal.write(WriteBatch { sync: true, ops }).await;
        written.expect("a healthy disk");
    }

    /// Asserts that the store opens without findings and matches the model exactly.
    async fn is_sound(&self) {
        assert_eq!(self.holds_all().await, []);
    }

    /// Like [`is_sound`](Self::is_sound), but returns the findings instead of rejecting them.
    async fn holds_all(&self) -> Vec<Finding> {
        let (mut wal, recovered) = self.open().await.expect("an intact store");
        assert_eq!(self.model.difference(&recovered), None);
        for group in self.model.groups.keys() {
            let all = Slot(1)..Slot::MAX;
            let read = wal.read(*group, all.clone(), usize::MAX).await;
            assert_eq!(read.expect("intact entries"), self.model.read(*group, all, usize::MAX));
        }
        recovered.findings
    }

    fn files(&self) -> BTreeMap<String, PathBuf> {
        let listed = fs::read_dir(self.directory.path().join("wal")).expect("the log's directory");
        let paths = listed.map(|entry| entry.expect("an entry").path());
        paths.map(|path| (path.file_name().expect("a name").to_string_lossy().into_owned(), path)).collect()
    }

    fn segments(&self) -> Vec<(u64, PathBuf)> {
        let number = |name: &str| u64::from_str_radix(name.strip_prefix("segment-")?, 16).ok();
        let files = self.files().into_iter();
        files.filter_map(|(name, path)| Some((number(&name)?, path))).collect()
    }

    fn identity(&self) -> Identity {
        let text = fs::read_to_string(self.directory.path().join("identity")).expect("an identity");
        let storage = text.lines().find_map(|line| line.strip_prefix("storage "));
        let storage = u64::from_str_radix(storage.expect("a storage id"), 16).expect("a number");
        Identity { cluster: OWNER.cluster, node: OWNER.node, storage: StorageId(storage) }
    }

    fn frames(&self) -> Frames {
        Frames::new(self.identity())
    }

    /// The frames of a segment, with their offsets.
    fn frames_in(&self, number: u64, path: &Path) -> Vec<(usize, Frame)> {
        let contents = Bytes::from(fs::read(path).expect("a segment"));
        let places = (0..contents.len()).step_by(BLOCK_BYTES);
        places.filter_map(|at| Some((at, self.frames().parse(number, &contents, at)?))).collect()
    }

    fn last_frame(&self) -> (PathBuf, usize, Frame) {
        let (number, path) = self.segments().pop().expect("a segment");
        let (at, frame) = self.frames_in(number, &path).pop().expect("a frame");
        (path, at, frame)
    }

    fn note(&self) -> PathBuf {
        self.directory.path().join("last-commit")
    }
}

/// A store that crashed during its last write. `before` and `after` hold the contents of the segment and of
/// `last-commit` before and after that write.
struct Torn {
    fixture: Fixture,
    path: PathBuf,
    at: usize,
    frame: Frame,
    before: (Vec<u8>, Vec<u8>),
    after: (Vec<u8>, Vec<u8>),
}

impl Torn {
    /// If `used` is set, the segment is a recycled file, so the last frame overwrites stale frames.
    async fn new(used: bool) -> Self {
        let mut fixture = Fixture::new(16 << 10);
        let (mut wal, _) = fixture.open().await.expect("a new store");
        if used {
            for slot in 1..=40 {
                fixture.write(&mut wal, vec![accept(A, slot, 3_000), trim(A, slot - 1)]).await;
            }
        }
        fixture.write(&mut wal, vec![accept(A, 50, 10), promise(A, 50)]).await;
        // The last frame must not be the first of its segment, which is a separate case.
        while fixture.last_frame().1 + 3 * BLOCK_BYTES > 16 << 10 {
            fixture.write(&mut wal, vec![promise(A, 51)]).await;
        }
        let files = |fixture: &Fixture, path: &Path| {
            (fs::read(path).expect("a segment"), fs::read(fixture.note()).expect("the last-commit file"))
        };
        let path = fixture.last_frame().0;
        let before = files(&fixture, &path);
        let last = vec![accept(A, 52, 300), accept(IDLE, 1, 4_000), promise(A, 60), promise(IDLE, 9)];
        let written = wal.write(WriteBatch { sync: true, ops: last }).await;
        written.expect("a healthy disk");
        let after = files(&fixture, &path);
        let (same, at, frame) = fixture.last_frame();
        assert_eq!(same, path);
        Self { fixture, path, at, frame, before, after }
    }

    /// Leaves only the first `bytes` of the last frame on disk, and writes `note` to `last-commit`.
    fn tear(&self, bytes: usize, note: &[u8]) {
        let mut contents = self.after.0[..self.at + bytes].to_vec();
        contents.extend_from_slice(&self.before.0[self.at + bytes..]);
        fs::write(&self.path, contents).expect("a segment");
        fs::write(self.fixture.note(), note).expect("the last-commit file");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_frame_torn_at_any_byte_is_dropped_entirely() {
    for used in [false, true] {
        let torn = Torn::new(used).await;
        let mut reported = 0;
        // Cut at every byte of the header and the entries, and at some bytes of the records.
        let bytes = torn.frame.bytes.len();
        for cut in (0..400).chain((400..bytes).step_by(97)) {
            torn.tear(cut, &torn.before.1);
            let (_, recovered) = torn.fixture.open().await.expect("a torn frame is not damage");
            assert_eq!(torn.fixture.model.difference(&recovered), None, "cut at byte {cut}");
            match &recovered.findings[..] {
                [] => assert!(cut < 32, "cut at byte {cut} went unnoticed"),
                [Finding::TornTail { .. }] => reported += 1,
                others => panic!("cut at byte {cut}: {others:?}"),
            }
            torn.fixture.is_sound().await;
        }
        assert!(reported > 300);
        // The frame is complete, but not yet recorded in `last-commit`.
        torn.tear(bytes, &torn.before.1);
        let (_, recovered) = torn.fixture.open().await.expect("an intact store");
        assert!(recovered.groups[&A].index.contains_key(&Slot(52)));
    }
}

#[tokio::test]
async fn a_torn_frame_is_erased_before_anything_is_written() {
    // If the next frame went to another segment, the torn one would end up in the middle of the log.
    let torn = Torn::new(true).await;
    torn.tear(torn.frame.bytes.len() - 1, &torn.before.1);
    assert_eq!(torn.fixture.last_frame().1, torn.at, "the header and entries are intact");
    let path = torn.fixture.directory.path().join("wal");
    let mut log = Log::new(path, 16 << 10, Disk::failing_at(u64::MAX));
    let opening = Opening { identity: torn.fixture.identity(), last_synced: torn.frame.position.commit - 1 };
    let findings = log.load(opening, &mut |_, _| {}).await.expect("a healthy disk");
    log.clean_up().expect("a healthy disk");
    assert!(matches!(&findings[..], [Finding::TornTail { .. }]), "{findings:?}");
    assert!(torn.fixture.last_frame().1 < torn.at, "the torn frame is still there");
}

#[tokio::test]
async fn an_acknowledged_frame_is_never_treated_as_torn() {
    let torn = Torn::new(true).await;
    for cut in (0..torn.frame.bytes.len()).step_by(61) {
        torn.tear(cut, &torn.after.1);
        match torn.fixture.open().await {
            Err(StorageError::Corrupt(_)) => {}
            Ok((_, recovered)) => {
                let lost = recovered.groups.values().map(|group| group.damaged.len());
                assert!(lost.sum::<usize>() > 0, "cut at byte {cut}: nothing was reported");
                assert_eq!(recovered.groups[&A].hard_state.promised, ballot(60));
            }
            Err(error) => panic!("cut at byte {cut}: {error:?}"),
        }
    }
}

#[tokio::test]
async fn a_closed_log_has_no_torn_frames() {
    let mut fixture = Fixture::new(16 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    fixture.write(&mut wal, vec![promise(A, 1)]).await;
    wal.close().await.expect("a healthy disk");
    drop(wal);
    let (path, at, frame) = fixture.last_frame();
    let mut contents = fs::read(&path).expect("a segment");
    contents[at + frame.bytes.len() / 2..].fill(0);
    fs::write(&path, contents).expect("a segment");
    let opened = fixture.open().await.map(drop);
    assert!(matches!(opened, Err(StorageError::Corrupt(_))), "{opened:?}");
}

#[tokio::test]
async fn recycled_segments_do_not_resurrect_old_records() {
    let mut fixture = Fixture::new(16 << 10);
    for incarnation in 0..6_u64 {
        let (mut wal, _) = fixture.open().await.expect("an intact store");
        for slot in incarnation * 40 + 1..=incarnation * 40 + 40 {
            let mut ops = vec![accept(A, slot, 2_000), promise(A, slot), trim(A, slot.saturating_sub(5))];
            if slot % 7 == 0 {
                // Remove and recreate the group: its old entries must not reappear.
                ops.extend([accept(IDLE, slot, 100), WriteOp::RemoveGroup { group: IDLE }]);
                ops.push(accept(IDLE, slot % 5 + 1, 10));
            }
            fixture.write(&mut wal, ops).await;
            let files = fixture.files().len();
            assert!(files <= 12, "{files} files for at most 6 entries");
        }
        drop(wal);
        fixture.is_sound().await;
    }
    let (mut wal, _) = fixture.open().await.expect("an intact store");
    while fixture.last_frame().1 > 0 {
        fixture.write(&mut wal, vec![promise(A, 1_000)]).await;
    }
    let segments = fixture.segments();
    assert!(segments[0].0 > 20, "no segment was ever released: {segments:?}");
    let (number, path) = segments.last().expect("a segment");
    let earlier = (1..*number).any(|earlier| !fixture.frames_in(earlier, path).is_empty());
    assert!(earlier, "the last segment's file was not recycled");
}

#[tokio::test]
async fn entries_are_moved_out_of_a_segment_whose_rest_cannot_be_read() {
    let mut fixture = Fixture::new(16 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    let idle = (1..=20).map(|slot| accept(IDLE, slot, 200)).collect();
    fixture.write(&mut wal, idle).await;
    let (_, first) = fixture.segments().swap_remove(0);
    for slot in 1..=200 {
        fixture.write(&mut wal, vec![accept(A, slot, 2_000), trim(A, slot)]).await;
        if slot == 5 {
            assert!(fixture.segments().len() > 1, "the first segment is no longer written to");
            let file = fs::OpenOptions::new().write(true).open(&first);
            file.and_then(|file| file.set_len(3 * BLOCK_BYTES as u64)).expect("a segment");
        }
    }
    assert!(fixture.segments()[0].0 > 20, "the first segment is still needed");
    drop(wal);
    fixture.is_sound().await;
}

#[tokio::test]
async fn entries_of_idle_groups_do_not_pin_the_log() {
    let mut fixture = Fixture::new(16 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    let idle = (1..=20).map(|slot| accept(IDLE, slot, 200)).collect();
    fixture.write(&mut wal, idle).await;
    for slot in 1..=200 {
        fixture.write(&mut wal, vec![accept(A, slot, 2_000), trim(A, slot)]).await;
        let segments = fixture.segments().len();
        assert!(segments <= 8, "{segments} segments for 20 small entries");
    }
    assert!(fixture.segments()[0].0 > 20);
    drop(wal);
    fixture.is_sound().await;
}

#[tokio::test]
async fn the_first_frame_of_a_segment_has_the_records_of_all_groups() {
    let mut fixture = Fixture::new(16 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    fixture.write(&mut wal, (10..30).map(|group| promise(GroupId(group), 1)).collect()).await;
    for slot in 1..=20 {
        fixture.write(&mut wal, vec![accept(A, slot, 2_000)]).await;
    }
    let segments = fixture.segments();
    assert!(segments.len() > 3);
    for (number, path) in &segments[1..] {
        let (at, first) = fixture.frames_in(*number, path).swap_remove(0);
        assert_eq!(at, 0);
        let mut keys = BTreeSet::new();
        for change in &first.changes {
            if let Change::Put(key @ (Key::Group(_) | Key::Store), _) = change {
                keys.insert(*key);
            }
        }
        assert_eq!(keys.len(), 21 + 1, "segment {number}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_flipped_bit_in_any_frame_is_detected() {
    let mut fixture = Fixture::new(32 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    for slot in 1..=24 {
        let ops =
            vec![accept(A, slot, 700), accept(IDLE, slot % 6 + 1, 300), promise(A, slot), trim(A, slot / 3)];
        fixture.write(&mut wal, ops).await;
    }
    drop(wal);
    let note = fs::read(fixture.note()).expect("the last-commit file");
    let original: Vec<_> = fixture
        .segments()
        .into_iter()
        .map(|(number, path)| (number, fs::read(&path).expect("a segment"), path))
        .collect();
    let restore = || {
        for (_, contents, path) in &original {
            fs::write(path, contents).expect("a segment");
        }
        let known = |path: &Path| original.iter().any(|(_, _, known)| known == path);
        for (_, path) in fixture.segments() {
            if !known(&path) {
                fs::remove_file(path).expect("a segment");
            }
        }
        fs::write(fixture.note(), &note).expect("the last-commit file");
    };
    let mut refused = 0;
    let mut reported = 0;
    for (number, contents, path) in &original {
        for (at, frame) in fixture.frames_in(*number, path) {
            for byte in (at..at + frame.bytes.len()).step_by(53) {
                restore();
                let mut flipped = contents.clone();
                flipped[byte] ^= 1 << (byte % 8);
                fs::write(path, flipped).expect("a segment");
                match fixture.open().await {
                    Err(StorageError::Corrupt(_)) => refused += 1,
                    Err(error) => panic!("segment {number}, byte {byte}: {error:?}"),
                    Ok((_, recovered)) => {
                        let lost = differs_by_damage_only(&fixture.model, &recovered);
                        reported += usize::from(lost > 0);
                    }
                }
            }
        }
    }
    assert!(refused > 0 && reported > 100, "{refused} rejected, {reported} reported");
    // Damage to most frames does not prevent opening, because later frames reveal which slots were lost.
    assert!(reported > refused, "{refused} rejected, {reported} reported");
}

/// Asserts that `recovered` matches the model except for slots reported as damaged, and returns their number.
fn differs_by_damage_only(model: &Model, recovered: &Recovered) -> usize {
    let mut lost = 0;
    let expected = model.recovered();
    assert!(expected.keys().eq(recovered.groups.keys()));
    for (group, expected) in expected {
        let found = &recovered.groups[&group];
        assert_eq!(found.hard_state, expected.hard_state);
        assert_eq!(found.trimmed, expected.trimmed);
        for (slot, entry) in &expected.index {
            let is_damaged = found.damaged.contains(slot);
            assert!(is_damaged || found.index.get(slot) == Some(entry), "group {group}, slot {slot}");
        }
        assert!(found.index.keys().all(|slot| expected.index.contains_key(slot)));
        lost += found.damaged.len();
    }
    lost
}

#[tokio::test]
async fn a_disk_that_fails_while_the_log_is_opened_loses_nothing() {
    let mut fixture = Fixture::new(16 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    for slot in 1..=30 {
        fixture.write(&mut wal, vec![accept(A, slot, 1_500), promise(A, slot)]).await;
    }
    drop(wal);
    for call in 0..1_000 {
        let opened = fixture.open_failing(call).await;
        let has_failed = opened.is_err();
        drop(opened);
        // Opening also writes, so the injected fault may have torn a frame.
        let findings = fixture.holds_all().await;
        let are_torn = findings.iter().all(|finding| matches!(finding, Finding::TornTail { .. }));
        assert!(are_torn, "{findings:?}");
        if !has_failed {
            assert!(call > 10, "opening takes more than {call} calls");
            return;
        }
    }
    panic!("opening never succeeds");
}

#[tokio::test]
async fn trimmed_segments_are_kept_as_spares() {
    let mut fixture = Fixture::new(64 << 10);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    let mut slot = 0;
    while fixture.segments().len() < 5 {
        slot += 1;
        fixture.write(&mut wal, vec![accept(A, slot, 10 << 10)]).await;
    }
    fixture.write(&mut wal, vec![trim(A, slot)]).await;
    assert_eq!(fixture.segments().len(), 1);
    let spare = fixture.files().into_keys().filter(|name| name.starts_with("spare-")).count();
    assert!(spare >= 4, "{spare} of 4 files are left");
}

#[tokio::test]
async fn buffering_of_unsynced_batches_is_bounded() {
    let mut fixture = Fixture::new(1 << 20);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    for slot in 1..=30 {
        let ops = vec![accept(A, slot, 100 << 10)];
        fixture.model.apply(&ops);
        wal.write(WriteBatch { sync: false, ops }).await.expect("a healthy disk");
    }
    drop(wal);
    let (_, recovered) = fixture.open().await.expect("an intact store");
    let held = recovered.groups[&A].index.len();
    assert!((20..=30).contains(&held), "{held} of 30 batches were written");
}

#[tokio::test]
async fn too_small_a_segment_size_is_rejected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let options = WalOptions::default().segment_bytes(8 << 10);
    let refused = open_wal(directory.path(), OWNER, options).map(drop);
    assert!(matches!(refused, Err(StorageError::Misuse(_))), "{refused:?}");
}
