//! The progress of a node that is starting, for `/readyz`.

use std::{
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep_until};

/// For this long after the start, requests for data wait, so that a quick restart causes no errors.
const GRACE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Startup {
    began: Instant,
    stage: Mutex<Stage>,
}

#[derive(Clone, Debug, Default)]
pub struct Stage {
    /// Such as "opening the log".
    pub activity: String,
    pub loaded_bytes: u64,
    /// 0 if unknown.
    pub total_bytes: u64,
}

impl Default for Startup {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            stage: Mutex::new(Stage { activity: "starting".into(), ..Stage::default() }),
        }
    }
}

impl Startup {
    pub fn begin(&self, activity: impl Into<String>, total_bytes: u64) {
        *self.lock() = Stage { activity: activity.into(), loaded_bytes: 0, total_bytes };
    }

    pub fn advance(&self, bytes: u64) {
        self.lock().loaded_bytes += bytes;
    }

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
