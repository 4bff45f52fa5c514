//! Replays the log when it is opened.

use bytes::Bytes;
use paxos::storage::{Finding, StorageError};

use super::{
    blocks::BLOCK_BYTES,
    disk::Disk,
    frame::{self, Change, Frame, Frames},
    log::{Cleanup, Log, Place, Segment},
    spares,
};
use crate::log::durable::{Key, Ledger, Opening, Visit, is_lost_data};

const SEGMENT_PREFIX: &str = "segment-";

/// The most recently found frame. It is applied only once a later frame proves that it was durable.
struct Last {
    at: u64,
    /// An index into `Log::segments`.
    segment: usize,
    frame: Frame,
}

impl Log {
    /// Passes all records to `visit` in log order, and finds the end of the log.
    ///
    /// If a crash tore the last frame, the whole frame is dropped. Even an intact last frame may exist only
    /// in the page cache, so it is rewritten and synced before anything relies on it.
    pub(super) fn replay(
        &mut self,
        opening: Opening,
        visit: &mut Visit<'_>,
    ) -> Result<Vec<Finding>, StorageError> {
        self.open_files(opening)?;
        self.replay_segments(opening, visit)
    }

    /// Like [`replay`](Self::replay), and then also for the segments before each gap in the numbers.
    pub(super) fn replay_all(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.replay(opening, visit)?;
        let mut detached = std::mem::take(&mut self.detached);
        while !detached.is_empty() {
            let mut earlier = Self::new(self.path.clone(), self.wanted_bytes(), Disk::failing_at(u64::MAX));
            earlier.open_last_run(detached)?;
            earlier.replay_segments(opening, visit)?;
            detached = std::mem::take(&mut earlier.detached);
        }
        Ok(())
    }

    fn replay_segments(
        &mut self,
        opening: Opening,
        visit: &mut Visit<'_>,
    ) -> Result<Vec<Finding>, StorageError> {
        let frames = Frames::new(opening.identity);
        self.frames = Some(frames);
        let mut last: Option<Last> = None;
        // Set if a partially written frame follows the last one.
        let mut begun = None;
        for segment in 0..self.segments.len() {
            let Segment { file, capacity, .. } = &self.segments[segment];
            let contents = match self.disk.read_all(file) {
                // In the last segment, a lost frame could be mistaken for a torn one.
                Err(error) if is_lost_data(&error) && segment + 1 < self.segments.len() => {
                    self.disk.read_blocks(file, *capacity)?
                }
                contents => contents?,
            };
            let mut at = 0;
            while at < contents.len() {
                let number = self.segments[segment].number;
                let found = frames.parse(number, &contents, at);
                let Some(frame) = found.filter(|frame| frame.position.sequence > self.sequence) else {
                    at += BLOCK_BYTES;
                    continue;
                };
                self.sequence = frame.position.sequence;
                let next = at + frame::padded(frame.bytes.len());
                let found = Last { at: at as u64, segment, frame };
                if let Some(durable) = last.replace(found) {
                    self.replay_frame(durable, visit);
                }
                at = next;
            }
            let begins_here = match &last {
                Some(last) if last.segment == segment => {
                    begun = None;
                    self.partial_frame(
                        segment,
                        &contents,
                        last.at as usize + frame::padded(last.frame.bytes.len()),
                    )
                }
                _ => self.partial_frame(segment, &contents, 0),
            };
            begun = begun.or(begins_here);
        }
        let is_torn = last.as_ref().is_some_and(|last| {
            last.frame.position.commit > opening.last_synced && !frames.is_complete(&last.frame)
        });
        let torn = if is_torn {
            self.drop_torn(last)
        } else {
            self.keep_last(last, visit);
            begun
        };
        let finding = torn.map(|detail| Finding::TornTail { detail });
        Ok(finding.into_iter().collect())
    }

    pub(super) fn clean_up(&mut self) -> Result<(), StorageError> {
        let Cleanup { spares, rewrite } = std::mem::take(&mut self.cleanup);
        let wanted = self.wanted_bytes();
        for (number, bytes) in spares {
            self.spares.found(&mut self.disk, number, bytes, wanted)?;
        }

        if let Some((segment, at, bytes)) = rewrite {
            let file = &mut self.segments[segment].file;
            self.disk.write(file, &bytes, at)?;
            self.disk.sync(file)?;
        }
        self.drop_unused()?;
        let finished = self.segments.len().saturating_sub(1);
        self.segments.iter_mut().take(finished).for_each(|segment| segment.file.finish());
        if !self.segments.is_empty() {
            self.spares.prepare(self.wanted_bytes());
        }
        self.select_moves();
        Ok(())
    }

    /// Segments before a gap are usually recycled ones that a crash has brought back. If entries are missing, however,
    /// the gap may be a lost file, and they may be needed again.
    pub(super) fn recycle_detached(&mut self, ledger: &Ledger) -> Result<(), StorageError> {
        while let Some((number, bytes)) = self.detached.pop_if(|_| !ledger.is_damaged()) {
            let path = self.segment_path(number);
            let wanted = self.wanted_bytes();
            if path.exists() {
                self.spares.recycle(&mut self.disk, &path, bytes, wanted)?;
            }
        }
        Ok(())
    }

    fn open_files(&mut self, opening: Opening) -> Result<(), StorageError> {
        if opening.is_new() {
            self.disk.create_directory(&self.path)?;
        } else if !self.path.is_dir() {
            let at = self.path.display();
            return Err(StorageError::Corrupt(format!("{at}: the log is missing")));
        }
        let mut numbers = Vec::new();
        let mut spare = Vec::new();
        for (name, bytes) in self.disk.list(&self.path)? {
            let number = |prefix| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok();
            if let Some(number) = number(SEGMENT_PREFIX) {
                numbers.push((number, bytes));
            } else if let Some(number) = number(spares::PREFIX) {
                spare.push((number, bytes));
            }
        }
        self.cleanup.spares = spare;
        self.open_last_run(numbers)
    }

    /// Opens the run of consecutively numbered segments that ends with the newest. `numbers` has each with its size.
    fn open_last_run(&mut self, mut numbers: Vec<(u64, u64)>) -> Result<(), StorageError> {
        numbers.sort_unstable();
        let run = numbers
            .windows(2)
            .rposition(|pair| pair[0].0.checked_add(1) != Some(pair[1].0))
            .map_or(0, |gap| gap + 1);
        for (number, bytes) in numbers.drain(run..) {
            let file = self.disk.open(self.segment_path(number))?;
            self.segments.push_back(Segment::new(number, file, bytes));
        }
        self.detached = numbers;
        Ok(())
    }

    fn replay_frame(&mut self, found: Last, visit: &mut Visit<'_>) {
        let Last { at, segment, frame } = found;
        let segment = &mut self.segments[segment];
        segment.end = at + frame::padded(frame.bytes.len()) as u64;
        let number = segment.number;
        for change in frame.changes {
            match change {
                Change::Put(key, range) => {
                    let place = Place { segment: number, at: at + range.start as u64, bytes: range.len() };
                    // Records that are retained must be copied: a slice would keep the whole segment in
                    // memory.
                    let copied = || Bytes::copy_from_slice(&frame.bytes[range.clone()]);
                    match key {
                        Key::Store | Key::Group(_) => visit(key, Some(copied())),
                        Key::Slot(group, slot) => {
                            self.put(group, slot, place);
                            visit(key, Some(frame.bytes.slice(range)));
                        }
                    }
                }
                Change::RemoveGroup(group) => visit(Key::Group(group), None),
                Change::RemoveSlots(group, slots) => {
                    for slot in self.held_slots(group, *slots.start(), *slots.end()) {
                        self.remove_slot(group, slot);
                        visit(Key::Slot(group, slot), None);
                    }
                }
            }
        }
    }

    /// Keeps a last frame that is intact or was acknowledged, and ensures that it is durable.
    fn keep_last(&mut self, last: Option<Last>, visit: &mut Visit<'_>) {
        if let Some(last) = last {
            self.cleanup.rewrite = Some((last.segment, last.at, last.frame.bytes.clone()));
            self.replay_frame(last, visit);
        }
    }

    /// Erases a torn last frame, so that no later replay finds it.
    fn drop_torn(&mut self, last: Option<Last>) -> Option<String> {
        let Last { at, segment, frame } = last?;
        self.cleanup.rewrite = Some((segment, at, Bytes::from_static(&[0; BLOCK_BYTES])));
        self.sequence -= 1;
        let path = self.segments[segment].file.path.display();
        Some(format!("{path}: the frame at byte {at} is missing some of its {} bytes", frame.bytes.len()))
    }

    /// Describes the partially written frame at offset `at`, if it is the successor of the last frame.
    fn partial_frame(&self, segment: usize, contents: &[u8], at: usize) -> Option<String> {
        let segment = &self.segments[segment];
        let path = segment.file.path.display();
        let is_started = frame::is_started(contents, at, segment.number, self.sequence + 1);
        is_started.then(|| format!("{path}: the frame at byte {at} is cut off"))
    }

    /// Recycles the empty segments after the last frame. Their numbers will be reused.
    fn drop_unused(&mut self) -> Result<(), StorageError> {
        while let Some(unused) = self.segments.pop_back_if(|segment| segment.end == 0) {
            let wanted = self.wanted_bytes();
            self.spares.recycle(&mut self.disk, &unused.file.path, unused.capacity, wanted)?;
        }
        Ok(())
    }
}
