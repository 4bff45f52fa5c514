//! What a [`Machine`](crate::service::Machine) observes of its timer's commands, for the leader's task. None of it is replicated.

use std::{
    boxed::Box,
    format,
    string::{String, ToString as _},
    sync::{Arc, Mutex, Weak},
    time::Duration,
    vec::Vec,
};

use bytes::Bytes;
use ciborium::Value;

use crate::{state_machine::DigestSource, support::unwind::lock, typed::error_of, types::Slot};

/// Runs that are further apart belong to different series. It covers an election.
const MAX_GAP_MS: u64 = 10_000;
const MAX_REFUSAL_CHARS: usize = 300;

#[derive(Default)]
pub(crate) struct TimerRuns {
    /// The times of the first and the last run of the latest series, whichever nodes have led.
    series_ms: Mutex<(u64, u64)>,
    /// Weak, so that no copy of the state outlives the leader's term.
    expected: Mutex<Weak<Expected>>,
}

/// A run that this node is about to append.
pub(crate) struct Expected {
    slot: Slot,
    pub(super) wants_digests: bool,
    pub(crate) observation: Mutex<Option<Observation>>,
}

pub(crate) struct Observation {
    pub(super) reply: Option<Bytes>,
    /// The state before and after the command, if that was wanted and possible.
    pub(crate) digests: Vec<Box<dyn DigestSource>>,
}

impl TimerRuns {
    pub(crate) fn expect(&self, slot: Slot, wants_digests: bool) -> Arc<Expected> {
        let expected = Arc::new(Expected { slot, wants_digests, observation: Mutex::default() });
        *lock(&self.expected) = Arc::downgrade(&expected);
        expected
    }

    /// A timer's command is about to be applied. Returns where to report it, if anybody waits for that.
    #[cold]
    pub(super) fn begin(&self, slot: Slot, time_ms: u64) -> Option<Arc<Expected>> {
        let mut series = lock(&self.series_ms);
        let (first_ms, last_ms) = *series;
        *series = (if time_ms.abs_diff(last_ms) > MAX_GAP_MS { time_ms } else { first_ms }, time_ms);
        lock(&self.expected).upgrade().filter(|expected| expected.slot == slot)
    }

    /// For how long the timer has been running again and again.
    pub(crate) fn series(&self) -> Duration {
        let (first_ms, last_ms) = *lock(&self.series_ms);
        Duration::from_millis(last_ms.saturating_sub(first_ms))
    }
}

impl Observation {
    /// One line, if the reply is an `Err`.
    pub(crate) fn refusal(&self) -> Option<String> {
        let text = describe(&error_of(self.reply.as_ref()?)?);
        Some(text.chars().take(MAX_REFUSAL_CHARS).map(|it| if it.is_control() { ' ' } else { it }).collect())
    }
}

/// A service's errors need not implement `Display` or `Debug`, so this reads their encoding.
fn describe(value: &Value) -> String {
    let list = |parts: Vec<String>| parts.join(", ");
    match value {
        Value::Text(text) => text.clone(),
        Value::Integer(number) => i128::from(*number).to_string(),
        Value::Float(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Bytes(bytes) => bytes.escape_ascii().to_string(),
        Value::Tag(_, value) => describe(value),
        Value::Array(values) => format!("[{}]", list(values.iter().map(describe).collect())),
        Value::Map(fields) => {
            list(fields.iter().map(|(name, it)| format!("{}: {}", describe(name), describe(it))).collect())
        }
        _ => "()".into(),
    }
}
