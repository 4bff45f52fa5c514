//! A pipe whose buffer is on disk, so that its writer never waits for its reader.
//!
//! The buffer is a queue of unlinked temporary files. Each is freed once it has been read, or when the
//! process ends.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, BufReader, Read},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
};

use anyhow::{Context, Result};

/// The size at which the writer starts a new file.
const SEGMENT_BYTES: u64 = if cfg!(test) { 16 } else { 64 << 20 };
const READ_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
struct Segment {
    file: Arc<File>,
    len: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// The reader is in the first segment, and the writer in the last.
    segments: VecDeque<Segment>,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates a spool in `directory`.
pub(super) fn create(directory: &Path) -> Result<(Writer, BufReader<Reader>)> {
    let shared = Arc::new(Shared::default());
    let mut writer = Writer { shared: shared.clone(), directory: directory.to_owned() };
    // Create the first file now, so that an unusable directory is reported before the source forks.
    writer.write(&[])?;
    Ok((writer, BufReader::with_capacity(READ_BYTES, Reader { shared, position: 0 })))
}

/// Dropping the writer ends the reader's input.
#[derive(Debug)]
pub(super) struct Writer {
    shared: Arc<Shared>,
    directory: PathBuf,
}

impl Writer {
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.append(bytes).with_context(|| {
            format!("cannot write to {}; choose another directory with --spool-dir", self.directory.display())
        })
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let last = self.shared.lock().segments.back().filter(|last| last.len < SEGMENT_BYTES).cloned();
        let Segment { file, len } = if let Some(last) = last {
            last
        } else {
            let new = Segment { file: Arc::new(tempfile::tempfile_in(&self.directory)?), len: 0 };
            self.shared.lock().segments.push_back(new.clone());
            new
        };
        file.write_all_at(bytes, len)?;
        if let Some(last) = self.shared.lock().segments.back_mut() {
            last.len += bytes.len() as u64;
        }
        self.shared.changed.notify_one();
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_one();
    }
}

/// Blocks until the writer has written more.
#[derive(Debug)]
pub(super) struct Reader {
    shared: Arc<Shared>,
    /// The position in the first segment.
    position: u64,
}

impl Reader {
    /// Whether everything that was written so far has been read.
    pub(super) fn is_drained(&self) -> bool {
        self.shared.lock().segments.iter().map(|segment| segment.len).sum::<u64>() == self.position
    }
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut queue = self.shared.lock();
        let Segment { file, len } = loop {
            match queue.segments.front() {
                Some(first) if self.position < first.len => break first.clone(),
                Some(_) if queue.segments.len() > 1 => {
                    queue.segments.pop_front();
                    self.position = 0;
                }
                _ if queue.is_closed => return Ok(0),
                _ => queue = self.shared.changed.wait(queue).unwrap_or_else(PoisonError::into_inner),
            }
        };
        drop(queue);
        let count = into.len().min((len - self.position) as usize);
        file.read_exact_at(&mut into[..count], self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_in_order_and_files_that_were_read_are_freed() {
        let (mut writer, mut reader) = create(&std::env::temp_dir()).unwrap();
        let bytes: Vec<u8> = (0..=255).cycle().take(1_000).collect();
        let sent = bytes.clone();
        let thread = std::thread::spawn(move || sent.chunks(7).for_each(|it| writer.write(it).unwrap()));
        let mut received = Vec::new();
        reader.read_to_end(&mut received).unwrap();
        thread.join().unwrap();
        assert_eq!(received, bytes);
        assert!(reader.get_ref().is_drained());
        assert_eq!(reader.get_ref().shared.lock().segments.len(), 1);
    }
}
