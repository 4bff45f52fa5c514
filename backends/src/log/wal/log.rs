//! The open log: the record index, appends and compaction.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashSet, VecDeque},
    mem,
    path::PathBuf,
    time::Instant,
};

use bytes::Bytes;
use paxos::{
    GroupId, Slot,
    record::SUMMARY_BYTES,
    storage::{Finding, StorageError},
};

use super::{
    activity::Activity,
    blocks::{BLOCK_BYTES, Blocks, whole_blocks},
    disk::{Disk, OpenFile},
    frame::{self, Frames, Position},
    spares::Spares,
};
use crate::log::durable::{
    Changes, Engine, Extent, GroupMap, Key, Ledger, Opening, Shrinking, SlotMap, Visit, check_file, require,
};

/// The size of a log's first segment. Each later segment doubles in size up to the configured maximum, so
/// that small stores do not preallocate large files.
const FIRST_SEGMENT_BYTES: u64 = 256 << 10;
/// The free space needed to make progress: the smallest segment plus filesystem overhead.
pub(crate) const WORKING_BYTES: u64 = 4 * FIRST_SEGMENT_BYTES;
/// The maximum amount of unsynced data buffered while waiting for the next synced commit.
const MAX_HELD_BYTES: usize = 1 << 20;
/// A busy log does not compact at or below this many segments.
const FEW_SEGMENTS: usize = 4;
/// The read-ahead size for records moved by compaction.
const MOVE_READ_BYTES: usize = 256 << 10;
/// The size of the frames that an idle log writes to compact itself.
const COMPACTION_FRAME_BYTES: usize = 1 << 20;
/// The lower bound of [`Log::slack_bytes`].
const MIN_SLACK_BYTES: u64 = 4 << 20;

/// The location of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The segment's number.
    pub(super) segment: u64,
    pub(super) at: u64,
    pub(super) bytes: usize,
}

/// One file of the log.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) file: OpenFile,
    /// The length of the file in bytes, rounded down to a block boundary.
    pub(super) capacity: u64,
    /// The offset of the next frame.
    pub(super) end: u64,
    /// The number of slot records in this segment that are still current.
    pub(super) live_records: u64,
    /// The total size of those records.
    pub(super) live_bytes: u64,
    /// The padding and the summaries in frames written by idle compaction. Another pass would only write them
    /// again, so counting them as garbage could make compaction endless.
    overhead_bytes: u64,
}

impl Segment {
    pub(super) fn new(number: u64, file: OpenFile, bytes: u64) -> Self {
        let capacity = whole_blocks(bytes);
        Self { number, file, capacity, end: 0, live_records: 0, live_bytes: 0, overhead_bytes: 0 }
    }

    /// The part of `end` that compaction cannot free.
    fn needed_bytes(&self) -> u64 {
        self.live_bytes + self.live_records * frame::ENTRY_BYTES as u64 + self.overhead_bytes
    }

    /// Limits the space after the last frame to `unused` bytes. Returns whether there was more.
    fn truncate(&mut self, disk: &mut Disk, unused: u64) -> Result<bool, StorageError> {
        if self.capacity <= self.end + unused {
            return Ok(false);
        }
        self.capacity = self.end + unused;
        disk.truncate(&self.file.path, self.capacity).map(|()| true)
    }
}

/// The changes that a replay postpones until the store has been accepted.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// The number and size of each spare file.
    pub(super) spares: Vec<(u64, u64)>,

    /// What to write over the last frame, with the index of its segment and its offset.
    pub(super) rewrite: Option<(usize, u64, Bytes)>,
}

/// The write-ahead log engine.
#[derive(Debug)]
pub(crate) struct Log {
    pub(super) path: PathBuf,
    max_segment_bytes: u64,
    pub(super) disk: Disk,
    /// Set when the log is loaded.
    pub(super) frames: Option<Frames>,
    /// Numbered consecutively. Empty until the first frame is written.
    pub(super) segments: VecDeque<Segment>,
    /// The number and size of each segment before a gap in the numbers. They are not part of the log.
    pub(super) detached: Vec<(u64, u64)>,
    /// The sequence number of the last frame.
    pub(super) sequence: u64,
    slots: GroupMap<SlotMap<Place>>,
    /// Buffered unsynced changes. They can be read and overwritten before they reach the log.
    held: BTreeMap<Key, Option<Bytes>>,
    held_bytes: usize,
    /// The slots that compaction must move out of the oldest segment, by descending file offset.
    to_move: Vec<(GroupId, Slot)>,
    /// The size of the largest record in `to_move`.
    largest_to_move: usize,
    /// The offset and contents of the last read-ahead from the oldest segment.
    read_to_move: (u64, Bytes),
    /// Whether `shrink` has asked for the next frame, in order to move records.
    is_compacting: bool,
    activity: Activity,
    pub(super) spares: Spares,
    pub(super) cleanup: Cleanup,
    /// The last frame, kept for its allocation.
    buffer: Blocks,
}

impl Log {
    pub(super) fn new(path: PathBuf, max_segment_bytes: u64, disk: Disk) -> Self {
        Self {
            spares: Spares::new(path.clone()),
            path,
            max_segment_bytes,
            disk,
            frames: None,
            cleanup: Cleanup::default(),
            segments: VecDeque::new(),
            detached: Vec::new(),
            sequence: 0,
            slots: GroupMap::default(),
            held: BTreeMap::new(),
            held_bytes: 0,
            to_move: Vec::new(),
            largest_to_move: 0,
            read_to_move: (0, Bytes::new()),
            is_compacting: false,
            activity: Activity::default(),
            buffer: Blocks::default(),
        }
    }

    pub(super) fn segment_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("segment-{number:016x}"))
    }

    /// The desired size of the next segment.
    pub(super) fn wanted_bytes(&self) -> u64 {
        let first = FIRST_SEGMENT_BYTES.min(self.max_segment_bytes);
        let doubled = self.segments.back().map(|last| last.capacity.saturating_mul(2));
        let wanted = doubled.unwrap_or(first).min(self.max_segment_bytes);
        let wanted = if self.is_compacting { wanted.min(self.slack_bytes()) } else { wanted };
        self.spares.affordable(wanted, first)
    }

    fn total(&self, bytes: impl Fn(&Segment) -> u64) -> u64 {
        self.segments.iter().map(bytes).sum()
    }

    /// The space after the last frame.
    fn unused_bytes(&self) -> u64 {
        self.segments.back().map_or(0, |last| last.capacity.saturating_sub(last.end))
    }

    /// What an idle log may keep of each of these: spare files, unused space in the last segment, and garbage.
    /// It grows with the log, so that a large log does not consist of many small files.
    fn slack_bytes(&self) -> u64 {
        whole_blocks(self.total(Segment::needed_bytes) / 4).max(MIN_SLACK_BYTES)
    }

    /// The size up to which moved records may extend a frame of `filled` bytes.
    fn limit_with_moved(&self, filled: usize) -> usize {
        frame::padded(2 * filled).max(if self.is_compacting { COMPACTION_FRAME_BYTES } else { 0 })
    }

    /// An upper bound on the length of the next frame, given `extent`, the buffered changes and the records
    /// moved by compaction.
    fn longest_frame(&self, extent: Extent) -> u64 {
        let filled =
            frame::filled(extent.changes + self.held.len() as u64, extent.bytes + self.held_bytes as u64);
        if self.to_move.is_empty() {
            return frame::padded(filled as usize) as u64;
        }
        let with_one = filled + (frame::ENTRY_BYTES + self.largest_to_move) as u64;
        (self.limit_with_moved(filled as usize) + BLOCK_BYTES).max(frame::padded(with_one as usize)) as u64
    }

    /// Ensures that the last segment or a spare file has space for the next frame.
    fn provide(&mut self, extent: Extent, ledger: &Ledger) -> Result<(), StorageError> {
        if self.longest_frame(extent) <= self.unused_bytes() {
            return Ok(());
        }
        let groups = ledger.extent_of_groups();
        let in_new_segment =
            Extent { changes: extent.changes + groups.changes, bytes: extent.bytes + groups.bytes };
        let frame = self.longest_frame(in_new_segment);
        let wanted = self.wanted_bytes();
        self.spares.provide(&mut self.disk, frame, wanted)
    }

    /// Records the location of a slot's latest record.
    pub(super) fn put(&mut self, group: GroupId, slot: Slot, place: Place) {
        let old = self.slots.entry(group).or_default().insert(slot, place);
        if let Some(old) = old {
            self.release(old);
        }
        if let Some(segment) = self.segment(place.segment) {
            segment.live_records += 1;
            segment.live_bytes += place.bytes as u64;
        }
    }

    pub(super) fn remove_slot(&mut self, group: GroupId, slot: Slot) {
        let Some(slots) = self.slots.get_mut(&group) else {
            return;
        };
        let removed = slots.remove(slot);
        if slots.len() == 0 {
            self.slots.remove(&group);
        }
        if let Some(place) = removed {
            self.release(place);
        }
    }

    /// The slots of `group` in `first..=last` that have a record.
    pub(super) fn held_slots(&self, group: GroupId, first: Slot, last: Slot) -> Vec<Slot> {
        let slots = self.slots.get(&group);
        slots.map_or_else(Vec::new, |slots| slots.range(first..=last).map(|(slot, _)| slot).collect())
    }

    fn release(&mut self, place: Place) {
        if let Some(segment) = self.segment(place.segment) {
            segment.live_records -= 1;
            segment.live_bytes -= place.bytes as u64;
        }
    }

    fn place_of_segment(&self, number: u64) -> Option<usize> {
        let first = self.segments.front()?.number;
        usize::try_from(number.checked_sub(first)?).ok()
    }

    fn segment(&mut self, number: u64) -> Option<&mut Segment> {
        let at = self.place_of_segment(number)?;
        self.segments.get_mut(at)
    }

    /// Writes one frame and syncs it.
    fn append(&mut self, changes: &mut Changes, ledger: &Ledger) -> Result<(), StorageError> {
        let frames =
            self.frames.ok_or_else(|| StorageError::Misuse("a log is loaded before it is written".into()))?;
        // Every operation changes a group. Frames that only reclaim space must not make the log busy.
        if changes.keys().iter().any(|(key, _)| matches!(key, Key::Group(_))) {
            self.activity.record(frame::frame_bytes(changes) as u64);
        }
        if !ledger.preserves_files() {
            self.add_moved(changes)?;
        }
        let bytes = frame::frame_bytes(changes) as u64;
        let fits = |last: &Segment| last.capacity.saturating_sub(last.end) >= bytes;
        if !self.segments.back().is_some_and(fits) {
            self.begin_segment(changes, ledger)?;
        }
        let last = self.segments.back_mut().expect("`begin_segment` creates one that fits the frame");
        let position =
            Position { segment: last.number, sequence: self.sequence + 1, commit: ledger.commit() };
        let records_at = frames.encode(&mut self.buffer, position, changes);
        let frame = self.buffer.as_slice();
        self.disk.write(&mut last.file, frame, last.end)?;
        self.disk.sync(&last.file)?;
        let records_at = last.end + records_at as u64;
        last.end += frame.len() as u64;
        if mem::take(&mut self.is_compacting) {
            let slots = changes.keys().iter().filter(|(key, _)| matches!(key, Key::Slot(..)));
            let records: usize = slots.filter_map(|(_, bytes)| Some((*bytes)? + frame::ENTRY_BYTES)).sum();
            last.overhead_bytes += (frame.len() - records) as u64;
        }
        self.sequence += 1;
        self.index_changes(changes, position.segment, records_at);
        if ledger.preserves_files() {
            return Ok(());
        }
        self.recycle_detached(ledger)?;
        self.recycle()
    }

    fn append_held(&mut self, ledger: &Ledger) -> Result<(), StorageError> {
        self.held_bytes = 0;
        let mut changes = Changes::default();
        for (key, record) in mem::take(&mut self.held) {
            changes.set(key, record.as_deref());
        }
        self.append(&mut changes, ledger)
    }

    /// Updates the index with the changes of a frame that is now durable.
    fn index_changes(&mut self, changes: &Changes, segment: u64, records_at: u64) {
        let mut at = records_at;
        for (key, bytes) in changes.keys() {
            match (*key, *bytes) {
                (Key::Slot(group, slot), Some(bytes)) => self.put(group, slot, Place { segment, at, bytes }),
                (Key::Slot(group, slot), None) => self.remove_slot(group, slot),
                (Key::Store | Key::Group(_), _) => {}
            }
            at += bytes.unwrap_or(0) as u64;
        }
    }

    /// Starts a new segment. Its first frame must repeat the records of all groups.
    fn begin_segment(&mut self, changes: &mut Changes, ledger: &Ledger) -> Result<(), StorageError> {
        ledger.repeat_groups(changes);
        let wanted = self.wanted_bytes();
        let spare = self.spares.take(&mut self.disk, frame::frame_bytes(changes) as u64, wanted)?;
        let number = self.segments.back().map_or(1, |last| last.number + 1);
        let path = self.segment_path(number);
        self.disk.rename(&spare.path, &path)?;
        self.disk.sync_directory(&self.path)?;
        if let Some(last) = self.segments.back_mut() {
            last.file.finish();
        }
        self.segments.push_back(Segment::new(number, self.disk.open(path)?, spare.bytes));
        self.spares.prepare(self.wanted_bytes());
        self.select_moves();
        Ok(())
    }

    /// Schedules the live records of the oldest segment to be moved, if at least half of the log is garbage.
    pub(super) fn select_moves(&mut self) {
        self.to_move.clear();
        self.read_to_move = (0, Bytes::new());
        let held = self.total(|segment| segment.capacity);
        let live = self.total(|segment| segment.live_bytes);
        if self.segments.len() > FEW_SEGMENTS && live <= held / 2 {
            self.select_oldest();
        }
    }

    /// Fills the empty `to_move` with the live records of the oldest segment.
    fn select_oldest(&mut self) {
        let Some(oldest) = self.segments.front().map(|segment| segment.number) else {
            return;
        };
        let mut found = Vec::new();
        for (group, slots) in &self.slots {
            let there = slots.iter().filter(|(_, place)| place.segment == oldest);
            found.extend(there.map(|(slot, place)| (place.at, *group, slot, place.bytes)));
        }
        self.largest_to_move = found.iter().map(|(.., bytes)| *bytes).max().unwrap_or_default();
        // Records are popped from the end, so the file is read sequentially.
        found.sort_unstable_by_key(|(at, ..)| Reverse(*at));
        self.to_move.extend(found.into_iter().map(|(_, group, slot, _)| (group, slot)));
    }

    /// Prepares a frame that moves records out of the oldest segment.
    fn begin_compaction(&mut self, ledger: &Ledger) -> Result<(), StorageError> {
        // Moved records take space twice until their segment is released, so start only what can finish.
        let moved = self.segments.front().map_or(0, Segment::needed_bytes);
        let is_only_segment = self.segments.len() == 1;
        let owned = self.spares.bytes() + if is_only_segment { 0 } else { self.unused_bytes() };
        require(&self.path, (moved + 2 * COMPACTION_FRAME_BYTES as u64).saturating_sub(owned))?;
        if is_only_segment {
            // Forces the frame into a new segment.
            self.segments[0].truncate(&mut self.disk, 0)?;
        }
        if self.to_move.is_empty() {
            self.select_oldest();
        }
        self.is_compacting = true;
        let store_record = Extent { changes: 1, bytes: SUMMARY_BYTES as u64 };
        self.provide(store_record, ledger).inspect_err(|_| self.is_compacting = false)
    }

    /// Adds some of the records that compaction must move to the frame for `changes`. They may double the
    /// frame's size, and may also fill the padding of its last block, which costs nothing. At least one
    /// record is added, so that compaction always makes progress.
    fn add_moved(&mut self, changes: &mut Changes) -> Result<(), StorageError> {
        if self.to_move.is_empty() {
            return Ok(());
        }
        let max_bytes = self.limit_with_moved(frame::filled_bytes(changes));
        let changed: HashSet<Key> = changes.keys().iter().map(|(key, _)| *key).collect();
        let mut has_moved = false;
        while let Some((group, slot)) = self.to_move.last().copied() {
            let key = Key::Slot(group, slot);
            let place = self.slots.get(&group).and_then(|slots| slots.get(slot)).copied();
            let oldest = self.segments.front().map(|segment| segment.number);
            if let Some(place) = place.filter(|place| Some(place.segment) == oldest)
                && !changed.contains(&key)
            {
                let filled = frame::filled_bytes(changes) + frame::ENTRY_BYTES + place.bytes;
                if has_moved && filled > max_bytes {
                    break;
                }
                changes.set(key, Some(&self.read_from_oldest(place)?));
                has_moved = true;
            }
            self.to_move.pop();
        }
        Ok(())
    }

    /// Reads a record from the oldest segment, with read-ahead.
    fn read_from_oldest(&mut self, place: Place) -> Result<Bytes, StorageError> {
        let within = |(from, read): &(u64, Bytes)| {
            let at = usize::try_from(place.at.checked_sub(*from)?).ok()?;
            let end = at.checked_add(place.bytes)?;
            (end <= read.len()).then(|| read.slice(at..end))
        };
        if let Some(record) = within(&self.read_to_move) {
            return Ok(record);
        }
        let oldest = self.segments.front().expect("the record is in the oldest segment");
        let behind = usize::try_from(oldest.end - place.at).unwrap_or(usize::MAX);
        let bytes = MOVE_READ_BYTES.min(behind).max(place.bytes);
        let read = match self.disk.read(&oldest.file, place.at, bytes) {
            // The read-ahead may have hit an unreadable region that holds only garbage.
            Err(_) if bytes > place.bytes => self.disk.read(&oldest.file, place.at, place.bytes)?,
            read => read?,
        };
        let record = read.slice(..place.bytes);
        self.read_to_move = (place.at, read);
        Ok(record)
    }

    /// Recycles segments, oldest first, up to the first one that has live records.
    fn recycle(&mut self) -> Result<(), StorageError> {
        let before = self.segments.len();
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.front()
            && oldest.live_records == 0
        {
            let wanted = self.wanted_bytes();
            let oldest = self.segments.pop_front().expect("checked by the loop condition");
            self.spares.recycle(&mut self.disk, &oldest.file.path, oldest.capacity, wanted)?;
        }
        if self.segments.len() < before {
            self.select_moves();
        }
        Ok(())
    }

    fn read_record(&mut self, group: GroupId, slot: Slot) -> Result<Option<Bytes>, StorageError> {
        if let Some(held) = self.held.get(&Key::Slot(group, slot)) {
            return Ok(held.clone());
        }
        let Some(place) = self.slots.get(&group).and_then(|slots| slots.get(slot)).copied() else {
            return Ok(None);
        };
        let at = self.place_of_segment(place.segment);
        let segment = at.and_then(|at| self.segments.get(at));
        let segment = segment.expect("a segment stays as long as a slot's record is in it");
        self.disk.read(&segment.file, place.at, place.bytes).map(Some)
    }
}

impl Engine for Log {
    const OPENING_BYTES: u64 = WORKING_BYTES;

    async fn load(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<Vec<Finding>, StorageError> {
        self.replay(opening, visit)
    }

    async fn scavenge(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.replay_all(opening, visit)
    }

    async fn start(&mut self, ledger: &Ledger) -> Result<(), StorageError> {
        self.clean_up()?;
        // Continues in a new segment, so that a copy can replace any of the existing ones.
        if let Some(last) = self.segments.back_mut().filter(|_| ledger.preserves_files()) {
            last.truncate(&mut self.disk, 0)?;
        }
        self.recycle_detached(ledger)
    }

    fn describe_files(&self) -> String {
        let path = self.path.display();
        match (self.detached.last(), self.segments.front().zip(self.segments.back())) {
            (Some((number, _)), _) => format!("{path}, which lacks segment-{:016x}", number + 1),
            (None, Some((first, last))) => {
                format!("{path}, which has segment-{:016x} to segment-{:016x}", first.number, last.number)
            }
            (None, None) => format!("{path}, which has no segment"),
        }
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        self.segments.iter().try_for_each(|segment| check_file(&segment.file.path, segment.end))
    }

    fn ensure_space(&mut self, extent: Extent, ledger: &Ledger) -> Result<(), StorageError> {
        let provided = self.provide(extent, ledger);
        if !matches!(provided, Err(StorageError::Full { .. })) || self.to_move.is_empty() {
            return provided;
        }
        // Postpone compaction to save space.
        self.to_move.clear();
        self.ensure_space(extent, ledger)
    }

    async fn commit(
        &mut self,
        changes: &mut Changes,
        ledger: &Ledger,
        sync: bool,
    ) -> Result<(), StorageError> {
        if sync && self.held.is_empty() {
            return self.append(changes, ledger);
        }
        for (key, record) in changes.iter() {
            self.held_bytes += record.map_or(0, <[u8]>::len) + size_of::<(Key, Option<Bytes>)>();
            self.held.insert(key, record.map(Bytes::copy_from_slice));
        }
        if !sync && self.held_bytes < MAX_HELD_BYTES {
            return Ok(());
        }
        self.append_held(ledger)
    }

    async fn read(&mut self, group: GroupId, slots: &[Slot]) -> Result<Vec<Option<Bytes>>, StorageError> {
        slots.iter().map(|slot| self.read_record(group, *slot)).collect()
    }

    /// Tries the cheapest remedy first. Those that need no free space come before those that do.
    fn shrink(&mut self, ledger: &Ledger) -> Result<Shrinking, StorageError> {
        let needed = self.total(Segment::needed_bytes);
        let slack = self.slack_bytes();
        let bytes = self.total(|segment| segment.capacity) + self.spares.bytes();
        if self.activity.is_busy(Instant::now()) || ledger.preserves_files() || bytes <= 3 * MIN_SLACK_BYTES {
            return Ok(Shrinking::Done);
        }
        let is_too_large = bytes > needed + 3 * slack;
        if is_too_large && self.spares.bytes() > slack {
            return self.spares.shrink(&mut self.disk, slack).map(|()| Shrinking::Freed);
        }
        for (age, segment) in self.segments.iter_mut().rev().enumerate() {
            if is_too_large && segment.truncate(&mut self.disk, if age == 0 { slack } else { 0 })? {
                return Ok(Shrinking::Freed);
            }
        }
        // Trimmed records count as needed until they are deleted.
        if ledger.is_unswept() {
            return Ok(Shrinking::Commit);
        }
        if !is_too_large {
            return Ok(Shrinking::Done);
        }
        match self.begin_compaction(ledger) {
            Err(StorageError::Full { .. }) => Ok(Shrinking::Done),
            begun => begun.map(|()| Shrinking::Commit),
        }
    }

    async fn close(&mut self, ledger: &Ledger) -> Result<(), StorageError> {
        if !self.held.is_empty() {
            self.append_held(ledger)?;
        }
        // Stops the thread that prepares spare files, and closes all files.
        self.spares = Spares::new(self.path.clone());
        self.segments.clear();
        Ok(())
    }
}
