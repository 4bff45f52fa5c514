//! What this node's clients have done in the last minute, second by second.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use paxos::metrics::HistogramSnapshot;
use serde::{Deserialize, Serialize};

use super::Shared;
use crate::commands::Flags;

/// So many seconds are kept.
const KEPT: usize = 60;

/// One second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Commands that only read.
    pub reads: f64,
    /// Commands that may write.
    pub writes: f64,
    /// Half of the calls of the most used command took less, in milliseconds.
    pub p50_ms: f64,
    /// 99 of 100 calls of it took less.
    pub p99_ms: f64,
}

/// The last minute, the newest second last.
#[derive(Debug, Default)]
pub(super) struct Traffic(Mutex<VecDeque<Second>>);

impl Traffic {
    pub(super) fn recent(&self) -> Vec<Second> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }
}

/// Looks every second at what has been counted of the commands, which have these flags. Never ends.
pub(super) async fn watch(shared: &Shared, flags: Vec<Flags>) {
    let counts = || -> Vec<u64> {
        shared.metrics.commands.iter().map(|counted| counted.done.get() + counted.failed.get()).collect()
    };
    let (mut before, mut at) = (counts(), Instant::now());
    let mut busiest: Option<(usize, HistogramSnapshot)> = None;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (now, elapsed) = (counts(), at.elapsed().as_secs_f64());
        let calls: Vec<u64> = now.iter().zip(&before).map(|(now, before)| now - before).collect();
        let sum = |flag: Flags| {
            let wanted = flags.iter().zip(&calls).filter(|(flags, _)| flags.has(flag));
            wanted.map(|(_, calls)| *calls).sum::<u64>() as f64 / elapsed
        };
        let mut second =
            Second { reads: sum(Flags::READONLY), writes: sum(Flags::WRITE), ..Second::default() };
        let most = calls.iter().enumerate().max_by_key(|(_, calls)| **calls).map_or(0, |(index, _)| index);
        let taken = shared.metrics.commands[most].duration.snapshot();
        if let Some((index, earlier)) = &busiest
            && *index == most
            && calls[most] > 0
        {
            let recent = taken.since(earlier);
            (second.p50_ms, second.p99_ms) = (recent.quantile(0.5) * 1e3, recent.quantile(0.99) * 1e3);
        }
        busiest = Some((most, taken));
        (before, at) = (now, Instant::now());
        let mut kept = shared.traffic.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.push_back(second);
        if kept.len() > KEPT {
            kept.pop_front();
        }
    }
}
