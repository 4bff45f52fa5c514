//! The progress of a node that is starting, for `/readyz`.

use std::{
    fmt,
    io::{self, Read},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep_until};

use crate::terminal::progress_bar;

/// For this long after the start, requests for data wait, so that a quick restart causes no errors.
const GRACE: Duration = Duration::from_secs(2);

/// What a starting node is doing. Clones share their state.
#[derive(Clone, Debug)]
pub struct Startup {
    began: Instant,
    stage: Arc<Mutex<Stage>>,
}

/// One step of a start. Displays as a sentence.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Stage {
    /// Such as "opening the log".
    pub activity: String,
    /// How much it has read.
    pub loaded_bytes: u64,
    /// 0 if unknown.
    pub total_bytes: u64,
}

impl Default for Startup {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            stage: Arc::new(Mutex::new(Stage { activity: "starting".into(), ..Stage::default() })),
        }
    }
}

impl Startup {
    /// Begins a step, which completes the sentence "this node is". `total_bytes` is 0 if unknown.
    pub fn begin(&self, activity: impl Into<String>, total_bytes: u64) {
        *self.lock() = Stage { activity: activity.into(), loaded_bytes: 0, total_bytes };
    }

    /// Begins a step that consists of reading `from`, and reports its progress.
    pub fn track<R: Read>(&self, activity: &str, total_bytes: u64, from: R) -> impl Read + use<R> {
        Counted { from, progress: Progress::begin(self, activity, total_bytes) }
    }

    pub(super) fn advance(&self, bytes: u64) {
        self.lock().loaded_bytes += bytes;
    }

    /// The current step.
    pub fn stage(&self) -> Stage {
        self.lock().clone()
    }

    /// Completes when requests should be rejected instead of waiting for the node.
    pub async fn grace_ended(&self) {
        sleep_until(self.began + GRACE).await;
    }

    fn lock(&self) -> MutexGuard<'_, Stage> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { activity, loaded_bytes, total_bytes } = self;
        write!(f, "this node is {activity}")?;
        if *total_bytes > 0 { write!(f, ": {loaded_bytes} of {total_bytes} bytes") } else { Ok(()) }
    }
}

const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Reports how much has been read: in a bar on a terminal, otherwise in the log, and to `/readyz`.
#[derive(Debug)]
pub(crate) struct Progress {
    startup: Startup,
    bar: ProgressBar,
    logged: std::time::Instant,
}

impl Progress {
    /// `total_bytes` is 0 if unknown.
    pub(crate) fn begin(startup: &Startup, activity: impl Into<String>, total_bytes: u64) -> Self {
        startup.begin(activity, total_bytes);
        let bar = progress_bar(total_bytes);
        if total_bytes == 0 {
            bar.set_style(ProgressStyle::with_template("{bytes} read").expect("the template is valid"));
        }
        Self { startup: startup.clone(), bar, logged: std::time::Instant::now() }
    }

    pub(crate) fn advance_to(&mut self, bytes: u64) {
        let more = bytes.saturating_sub(self.bar.position());
        if more == 0 {
            return;
        }
        self.bar.inc(more);
        self.startup.advance(more);
        if self.bar.is_hidden() && self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = std::time::Instant::now();
            tracing::info!("{}", self.startup.stage());
        }
    }
}

struct Counted<R> {
    from: R,
    progress: Progress,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.from.read(buffer)?;
        self.progress.advance_to(self.progress.bar.position() + bytes as u64);
        Ok(bytes)
    }
}
