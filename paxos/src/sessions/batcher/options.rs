//! The settings of a client.

use std::time::Duration;

/// The timeouts and limits of a [`SessionClient`](crate::sessions::SessionClient).
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// How long an idle session lives. Default one hour.
    pub ttl: Duration,
    /// The total time for a call, including retries. Default 10 s.
    pub deadline: Duration,
    /// How long to wait for one node before trying the next. Default 2 s. It doubles whenever an attempt
    /// has taken half of it, and each MiB of commands adds 4 s, so that a slow link is not filled with retries.
    pub attempt: Duration,
    /// The maximum number of commands in flight; further calls wait. Must not exceed the group's
    /// [`max_window`](crate::sessions::Limits::max_window). Default 4,096.
    pub window: u64,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_hours(1),
            deadline: Duration::from_secs(10),
            attempt: Duration::from_secs(2),
            window: 4_096,
        }
    }
}
