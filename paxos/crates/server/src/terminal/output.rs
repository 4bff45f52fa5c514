//! Non-blocking standard output and error. If the disk is full or the reader is stuck or gone, lines are
//! dropped instead of stalling the program.

use std::{
    io,
    os::fd::AsFd,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::metrics::Counter;
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};

/// The size of the queue. Lines that do not fit are dropped.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// The delay before retrying a non-blocking file descriptor that is full.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A queue of lines that a dedicated thread writes to a file descriptor.
#[derive(Clone, Debug)]
pub struct Output(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    queue: Mutex<Queue>,
    changed: Condvar,
    dropped: Counter,
    reader_is_gone: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    /// Whether the thread is still writing the previous batch.
    is_writing: bool,
    /// The number of lines dropped before `bytes`.
    missing: u64,
    /// The number of lines dropped after `bytes`. While it is not zero, new lines are dropped too, so that
    /// the notice appears exactly at the gap.
    missing_after: u64,
}

/// Standard error, which also receives the log.
pub fn errors() -> &'static Output {
    static ERRORS: OnceLock<Output> = OnceLock::new();
    ERRORS.get_or_init(|| Output::start(rustix::stdio::stderr()))
}

/// Installs a panic hook that writes to standard error without blocking.
pub(crate) fn report_panics(program: &'static str) {
    std::panic::set_hook(Box::new(move |panic| {
        let mut line = String::new();
        let _ = SystemTime.format_time(&mut Writer::new(&mut line));
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("unnamed");
        line += &format!(" ERROR {program}: thread {name} {panic}\n").replacen(":\n", ": ", 1);
        let trace = std::backtrace::Backtrace::capture();
        if trace.status() == std::backtrace::BacktraceStatus::Captured {
            line += &trace.to_string();
        }
        errors().write(line.as_bytes());
    }));
}

impl Output {
    /// Starts the thread that writes to `to`.
    pub fn start(to: impl AsFd + Send + 'static) -> Self {
        let shared = Arc::new(Inner::default());
        let writer = Arc::clone(&shared);
        // If the thread cannot start, lines are counted as dropped once the queue is full.
        let _ = std::thread::Builder::new().name("output".into()).spawn(move || writer.run(&to));
        Self(shared)
    }

    /// Queues complete lines, or drops and counts them if the queue is full.
    pub fn write(&self, lines: &[u8]) {
        let mut queue = self.0.lock();
        if queue.missing_after > 0 || queue.bytes.len() + lines.len() > MAX_QUEUED_BYTES {
            queue.missing_after += self.0.count_dropped(lines);
        } else {
            queue.bytes.extend_from_slice(lines);
        }
        drop(queue);
        self.0.changed.notify_all();
    }

    /// The number of lines dropped so far.
    pub fn dropped(&self) -> u64 {
        self.0.dropped.get()
    }

    /// Whether the output is a pipe whose reader has exited, as with `| head`.
    pub fn reader_is_gone(&self) -> bool {
        self.0.reader_is_gone.load(Relaxed)
    }

    /// Waits up to `limit` for the queue to drain.
    pub fn flush(&self, limit: Duration) {
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.bytes.is_empty();
        let _ = self.0.changed.wait_timeout_while(self.0.lock(), limit, is_busy);
    }
}

impl io::Write for &Output {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        Output::write(self, lines);
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_dropped(&self, lines: &[u8]) -> u64 {
        let count = (lines.split(|byte| *byte == b'\n').count() - 1).max(1) as u64;
        self.dropped.add(count);
        count
    }

    /// Writes queued lines until the process exits.
    fn run(&self, to: &impl AsFd) {
        // Whether the last failed write ended in the middle of a line.
        let mut is_mid_line = false;
        loop {
            let (bytes, missing) = self.take();
            let notice = match missing {
                0 => String::new(),
                _ => {
                    format!("{}({missing} lines could not be written)\n", if is_mid_line { "\n" } else { "" })
                }
            };
            let is_reported = self.write_all(to, notice.as_bytes()) == notice.len();
            let written = if is_reported { self.write_all(to, &bytes) } else { 0 };
            let (done, rest) = bytes.split_at(written);
            is_mid_line = done.last().map_or(is_mid_line && !is_reported, |last| *last != b'\n');
            let mut queue = self.lock();
            if !is_reported {
                queue.missing += missing;
            }
            if !rest.is_empty() {
                queue.missing += self.count_dropped(rest);
            }
            queue.is_writing = false;
            drop(queue);
            self.changed.notify_all();
        }
    }

    fn take(&self) -> (Vec<u8>, u64) {
        let is_idle = |queue: &mut Queue| queue.bytes.is_empty();
        let waited = self.changed.wait_while(self.lock(), is_idle);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        queue.is_writing = true;
        let after = std::mem::take(&mut queue.missing_after);
        (std::mem::take(&mut queue.bytes), std::mem::replace(&mut queue.missing, after))
    }

    /// Returns the number of bytes written before the first error.
    fn write_all(&self, to: &impl AsFd, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            match rustix::io::write(to, &bytes[written..]) {
                Ok(0) => break,
                Ok(more) => {
                    written += more;
                    self.reader_is_gone.store(false, Relaxed);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => std::thread::sleep(RETRY_DELAY),
                Err(error) => {
                    self.reader_is_gone.store(error == rustix::io::Errno::PIPE, Relaxed);
                    break;
                }
            }
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::BufRead as _};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn lines_dropped_for_a_stuck_reader_are_reported() {
        let (reader, writer) = io::pipe().unwrap();
        let output = Output::start(writer);
        let line = [b"x".repeat(999), b"\n".to_vec()].concat();
        // The pipe holds 64 KiB, the thread its first batch, and the queue 1 MiB.
        for _ in 0..4_000 {
            output.write(&line);
        }
        let dropped = output.dropped();
        assert!((1_000..4_000).contains(&dropped), "{dropped}");
        let reading = std::thread::spawn(move || {
            let lines = io::BufReader::new(reader).lines().map(Result::unwrap);
            lines.take_while(|line| line != "end").collect::<Vec<_>>()
        });
        output.flush(TIMEOUT);
        output.write(b"end\n");
        // There is one notice per gap, and there are several gaps if the thread started late.
        let (whole, notices): (Vec<_>, Vec<_>) =
            reading.join().unwrap().into_iter().partition(|read| read.as_bytes() == &line[..999]);
        let missing = notices.iter().map(|notice| {
            let count =
                notice.strip_prefix('(').and_then(|rest| rest.strip_suffix(" lines could not be written)"));
            count.and_then(|count| count.parse::<u64>().ok()).unwrap_or_else(|| panic!("{notice}"))
        });
        assert_eq!((missing.sum::<u64>(), whole.len() as u64), (dropped, 4_000 - dropped));
        assert_eq!(output.dropped(), dropped);
    }

    #[test]
    fn lines_are_dropped_on_a_closed_pipe_or_a_file_that_cannot_be_written() {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        for (output, is_gone) in
            [(Output::start(writer), true), (Output::start(File::open("/dev/null").unwrap()), false)]
        {
            output.write(b"one\ntwo\n");
            output.flush(TIMEOUT);
            output.write(b"three\n");
            output.flush(TIMEOUT);
            assert_eq!((output.dropped(), output.reader_is_gone()), (3, is_gone));
        }
    }
}
