//! The scrub: reads all logs of the node again and again, slowly, so that damage is found while the peers still hold what
//! was lost, and not only when somebody needs it.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, sleep_until};

use super::{Environment, event::Event, load::Range, shared::Shared, storage::Job};
use crate::{metrics::NodeMetrics, types::Slot};

/// How much is read at once, in bytes of entries. The store does one thing at a time: a write waits no longer than this
/// takes.
const PIECE_BYTES: usize = 64 << 10;

/// What a read costs at the least, in bytes: many small logs are not read all at once.
const MIN_COST_BYTES: usize = 4 << 10;

/// Reads all logs once in each [`scrub_interval`](super::Config::scrub_interval), until it is aborted. Nothing is read at
/// the start: the store has just verified everything.
pub(super) async fn run(environment: Arc<Environment>, metrics: Arc<NodeMetrics>) {
    let interval = environment.config.scrub_interval;
    let mut due = environment.clock.after(interval);
    loop {
        sleep_until(due).await;
        due = environment.clock.after(interval);
        for group in environment.routes.all() {
            read_log(&environment, &metrics, &group).await;
        }
        metrics.scrubs.increment();
    }
}

/// Reads a group's log up to where it ends now, and tells the group what is damaged.
async fn read_log(environment: &Environment, metrics: &NodeMetrics, group: &Arc<Shared>) {
    let first = || Slot(group.metrics.log_first_index.get());
    let last = Slot(group.metrics.log_last_index.get());
    let mut next = first();
    while next <= last {
        let range = Range { group: group.id, first: next, last, max_bytes: PIECE_BYTES };
        let Some(read) = environment.storage.read(Job::Scrub, range).await else { return };
        let upto = read.last();
        let bytes: usize = read.entries.iter().map(|(_, accepted)| accepted.entry.size()).sum();
        metrics.scrubbed_bytes.add(bytes as u64);
        if !read.damaged.is_empty() {
            metrics.scrub_damaged_slots.add(read.damaged.len() as u64);
            group.notify(Event::Damaged(read));
        }
        match upto {
            Some(upto) => next = upto.next().max(first()),
            // Trimmed meanwhile, perhaps not all of it.
            None if next < first() => next = first(),
            None => return,
        }
        let per_second = environment.config.scrub_bytes_per_second as f64;
        sleep(Duration::from_secs_f64(bytes.max(MIN_COST_BYTES) as f64 / per_second)).await;
    }
}
