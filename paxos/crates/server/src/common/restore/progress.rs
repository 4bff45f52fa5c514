//! Reports how much has been read: in a bar on a terminal, otherwise in the log, and to `/readyz`.

use std::{
    io::{self, Read},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};

use crate::common::{cli::terminal::progress_bar, platform::Startup};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Progress<'a> {
    startup: &'a Startup,
    bar: ProgressBar,
    logged: Instant,
}

impl<'a> Progress<'a> {
    /// `total_bytes` is 0 if unknown.
    pub fn begin(startup: &'a Startup, activity: impl Into<String>, total_bytes: u64) -> Self {
        startup.begin(activity, total_bytes);
        let bar = progress_bar(total_bytes);
        if total_bytes == 0 {
            bar.set_style(ProgressStyle::with_template("{bytes} read").expect("the template is valid"));
        }
        Self { startup, bar, logged: Instant::now() }
    }

    pub(super) fn advance_to(&mut self, bytes: u64) {
        let more = bytes.saturating_sub(self.bar.position());
        if more == 0 {
            return;
        }
        self.bar.inc(more);
        self.startup.advance(more);
        if self.bar.is_hidden() && self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
            tracing::info!("{}", self.startup.stage());
        }
    }

    /// Counts the bytes that are read from `from`.
    pub fn reading(self, from: impl Read) -> impl Read {
        Counted { from, progress: self }
    }
}

struct Counted<'a, R> {
    from: R,
    progress: Progress<'a>,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.from.read(buffer)?;
        self.progress.advance_to(self.progress.bar.position() + bytes as u64);
        Ok(bytes)
    }
}
