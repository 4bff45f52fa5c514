//! What a follower does for the archive: it checks that its entries arrive there, and fills the leader's gaps.

use std::{convert::Infallible, time::Duration};

use anyhow::{Result, anyhow};
use paxos::Slot;
use tokio::time::sleep;

use super::{log, source::Source};
use crate::archive::{History, object::Kind};

/// Short, so that a gap is filled before this node trims its entries too.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Makes requests only when an entry that it has not seen in the archive is overdue.
pub(super) async fn run(source: &Source, history: &History) -> Infallible {
    let mut delay = RETRY_DELAY;
    loop {
        let seen = source.progress.borrow().audited;
        let next = seen.unwrap_or_default().next();
        source.wait_applied(next).await;
        sleep(source.shared.max_lag().saturating_sub(source.age(next))).await;
        let error = match advance(source, history, seen).await {
            Ok(end) if Some(end) != seen => {
                source.progress.send_modify(|it| (it.audited, it.audit_error) = (Some(end), None));
                delay = RETRY_DELAY;
                continue;
            }
            Ok(_) => {
                delay = MAX_RETRY_DELAY.min(delay + RETRY_DELAY);
                let url = history.store.url("");
                anyhow!("slot {next} has not arrived in {url}; check that its leader has the same --archive")
            }
            Err(error) => {
                delay = RETRY_DELAY;
                error
            }
        };
        source.fail(|progress| &mut progress.audit_error, &error);
        sleep(delay).await;
    }
}

/// Returns the slot up to which nothing is left for this node to do.
async fn advance(source: &Source, history: &History, seen: Option<Slot>) -> Result<Slot> {
    let Some(seen) = seen else {
        return Ok(log::last_segment(source, history).await?.map_or(Slot::ZERO, |last| last.last));
    };
    let segments = source.list(history, Kind::Segment, seen.next()).await?;
    let end = segments.iter().fold(seen, |end, it| if it.first <= end.next() { it.last } else { end });
    if end > seen {
        return Ok(end);
    }
    let gaps = source.list(history, Kind::Gap, seen.next()).await?;
    if let Some(gap) = gaps.iter().rfind(|gap| gap.contains(seen.next())) {
        log::fill(source, history, seen, gap.last).await?;
        return Ok(gap.last);
    }
    // The archive begins later, or objects have expired or are lost. That is for the leader to notice.
    if let Some(first) = segments.iter().map(|segment| segment.first).min() {
        return Ok(first.previous());
    }
    if let Some(base) = source.list(history, Kind::Base, seen.next()).await?.first() {
        return Ok(base.last);
    }
    // Replicas that are stuck at a poison command elect no leader. The next listing shows what has arrived.
    let is_stuck = source.group.poison().borrow().is_some();
    if is_stuck {
        log::fill(source, history, seen, source.applied().await?).await?;
    }
    Ok(seen)
}
