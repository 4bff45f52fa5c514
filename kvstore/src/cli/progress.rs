//! A bar that shows how far something has come, for whoever watches.

use std::{
    io::{self, IsTerminal as _, Write},
    time::{Duration, Instant},
};

use crate::output;

const WIDTH: u64 = 40;
const REDRAW: Duration = Duration::from_millis(200);

/// Drawn on standard error if that is a terminal, and wiped away at the end.
#[derive(Debug)]
pub(super) struct Progress {
    done: u64,
    total: u64,
    /// When it was drawn last; `None` if nobody watches.
    drawn: Option<Instant>,
}

impl Progress {
    /// Nothing of so many bytes is done.
    pub(super) fn new(total: u64) -> Self {
        Self { done: 0, total, drawn: io::stderr().is_terminal().then(Instant::now) }
    }

    /// Counts what is written to `to` as done.
    pub(super) fn of(self, to: impl Write) -> impl Write {
        Counted(self, to)
    }

    /// So many more bytes are done.
    pub(super) fn add(&mut self, bytes: u64) {
        self.done += bytes;
        if let Some(drawn) = &mut self.drawn
            && drawn.elapsed() >= REDRAW
        {
            *drawn = Instant::now();
            output::errors().write(format!("\r{}", bar(self.done, self.total)).as_bytes());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            output::errors().write(b"\r\x1b[K");
        }
    }
}

struct Counted<W>(Progress, W);

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.write(bytes).inspect(|written| self.0.add(*written as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}

fn bar(done: u64, total: u64) -> String {
    let total = total.max(done).max(1);
    let filled = (u128::from(done) * u128::from(WIDTH) / u128::from(total)) as usize;
    let percent = u128::from(done) * 100 / u128::from(total);
    format!("[{:<width$}] {percent:>3} %  {} MiB", "#".repeat(filled), done >> 20, width = WIDTH as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_full_at_the_end_and_never_longer() {
        assert_eq!(bar(0, 0), format!("[{}]   0 %  0 MiB", " ".repeat(40)));
        assert_eq!(bar(5 << 20, 10 << 20), format!("[{}{}]  50 %  5 MiB", "#".repeat(20), " ".repeat(20)));
        assert_eq!(bar(u64::MAX, 1), format!("[{}] 100 %  {} MiB", "#".repeat(40), u64::MAX >> 20));
    }
}
