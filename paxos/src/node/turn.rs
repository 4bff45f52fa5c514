//! A turn: one round of work of the groups that share a worker.

use std::vec::Vec;

use tokio::time::Instant;

use super::{outbox::Outbox, storage};
use crate::types::Time;

/// What the groups that have a turn together share.
pub(super) struct Turn {
    /// When it began: after everything that it takes in had arrived.
    pub(super) now: Time,
    /// The last look at the clock.
    pub(super) looked: Instant,
    /// Since when chosen commands are applied in this turn, or reads answered.
    pub(super) applying_since: Option<Instant>,
    pub(super) answering_since: Option<Instant>,
    /// The senders are numbered as the busy groups.
    pub(super) outbox: Outbox<usize>,
    pub(super) writes: Vec<storage::Write>,
}

impl Turn {
    pub(super) fn new(now: Time) -> Self {
        Self {
            now,
            looked: Instant::now(),
            applying_since: None,
            answering_since: None,
            outbox: Outbox::default(),
            writes: Vec::new(),
        }
    }
}
