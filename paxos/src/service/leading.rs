//! What the leader does for its service: it records when the group has become available, and runs the timer.

use std::{
    convert::Infallible,
    format,
    string::{String, ToString as _},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use tokio::time::{sleep, timeout};

use super::{envelope, gate::Gate};
use crate::{
    error::{ProposeError, ReadError},
    node::Read,
    sessions::Command,
    typed::{TypedError, decode_reply, timer},
    types::Slot,
};

/// Commands cause the timer to be read at most this often.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// While a timer is set, the clock is read at least this often.
const CLOCK_INTERVAL: Duration = Duration::from_millis(500);
/// A longer gap between two readings of the clock is an outage.
const MAX_STALL_MS: u64 = 2_000;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often a command may leave its timer unchanged before that counts as a failure.
const MAX_REPEATS: u32 = 10_000;
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// Lets the operator remove the cause, since the same command is still due.
const SKIP_DELAY: Duration = Duration::from_mins(10);

/// Returns when the group has stopped.
pub(super) async fn run(gate: Gate) {
    gate.group.clone().while_leader(move |_| Term::new(gate.clone()).run()).await;
}

struct Term {
    gate: Gate,
    /// The last reading of the clock, while a timer is set.
    clock_ms: Option<u64>,
    /// The timer that was proposed last, and how often.
    last: (timer::Answer, u32),
    failures: u64,
}

impl Term {
    const fn new(gate: Gate) -> Self {
        Self { gate, clock_ms: None, last: (None, 0), failures: 0 }
    }

    async fn run(mut self) -> Result<(), Infallible> {
        if self.gate.is_active(1) {
            self.record_availability().await;
        }
        let _ = self.gate.active_version.wait_for(|version| *version > 0).await;
        loop {
            let answer =
                self.gate.group.query(Read::Stale { at_least: Slot::ZERO }, timer::QUERY.into()).await;
            let outcome = match answer.map(|answer| decode_reply(&answer)) {
                Ok(Ok(timer)) => self.follow(timer).await,
                // The service has no timer.
                Ok(Err(TypedError::Malformed(_))) => return Ok(()),
                Ok(Err(error)) => Err(format!("its command cannot be encoded: {error}")),
                Err(ReadError::Failed(why)) => Err(why),
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            match outcome {
                Ok(()) => self.failures = 0,
                Err(why) => self.fail(&why).await,
            }
        }
    }

    /// Repeats the raise, which has no other effect in any release.
    async fn record_availability(&self) {
        let version = *self.gate.active_version.borrow();
        loop {
            let raise = envelope::raise(version, self.clock().await);
            if self.gate.group.propose_within(raise, PROPOSAL_TIMEOUT).await.is_ok() {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn clock(&self) -> u64 {
        loop {
            match self.gate.time_ms() {
                Some(time_ms) => return time_ms,
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Proposes the timer's command when it is due, or returns earlier if the timer may have changed.
    async fn follow(&mut self, timer: timer::Answer) -> Result<(), String> {
        let gate = self.gate.clone();
        let is_active =
            |command: &[u8]| (gate.version_of)(command).is_ok_and(|version| gate.is_active(version));
        let Some((at_ms, command)) = timer.as_ref().filter(|(_, command)| is_active(command)) else {
            self.clock_ms = None;
            self.last = (None, 0);
            sleep(READ_INTERVAL).await;
            gate.published.applied.notified().await;
            return Ok(());
        };
        let Some(now_ms) = self.wait_until(*at_ms).await else { return Ok(()) };
        if gate.published.has_skipped_timer.swap(false, Relaxed) {
            self.alarm(&format!("its command was skipped, so it is paused for {SKIP_DELAY:?}"));
            sleep(SKIP_DELAY).await;
            return Ok(());
        }
        let command = Command::Bare([timer::PREFIX, command].concat().into()).encode();
        match gate
            .group
            .propose_within(envelope::stamp(now_ms, fastrand::u64(..), &command), PROPOSAL_TIMEOUT)
            .await
        {
            Ok(_) if self.last.0 == timer => self.last.1 = self.last.1.saturating_add(1),
            Ok(_) => self.last = (timer, 1),
            Err(error @ ProposeError::TooLarge { .. }) => return Err(error.to_string()),
            Err(_) => sleep(RETRY_DELAY).await,
        }
        if self.last.1 >= MAX_REPEATS {
            return Err(format!("its command has run {MAX_REPEATS} times without moving or clearing it"));
        }
        Ok(())
    }

    /// Returns the time once it is `at_ms`, or `None` if a command is applied first.
    async fn wait_until(&mut self, at_ms: u64) -> Option<u64> {
        loop {
            let now_ms = self.clock().await;
            if self
                .clock_ms
                .replace(now_ms)
                .is_some_and(|before| now_ms.saturating_sub(before) > MAX_STALL_MS)
            {
                self.record_availability().await;
            }
            if at_ms <= now_ms.max(self.gate.published.state().time_ms) {
                return Some(now_ms);
            }
            let applied = async {
                sleep(READ_INTERVAL).await;
                self.gate.published.applied.notified().await;
            };
            timeout(CLOCK_INTERVAL.min(Duration::from_millis(at_ms - now_ms)), applied).await.err()?;
        }
    }

    /// The first failures are expected while a migration creates the timer's table.
    async fn fail(&mut self, why: &str) {
        self.failures += 1;
        if self.failures % 60 == 3 {
            self.alarm(why);
        }
        sleep(FAILURE_DELAY).await;
    }

    fn alarm(&self, why: &str) {
        self.gate.group.metrics().alarms.increment();
        tracing::error!(group = %self.gate.group.id(), "alarm: the service's timer fails: {why}");
    }
}
