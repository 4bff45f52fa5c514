//! Finds out when an outage began, which the log of an idle group does not show.
//!
//! A group's *uptime* is its time minus its downtime, so it stands still during an outage. The record of an outage carries the
//! uptime at its beginning, and therefore has the same effect however often it is repeated.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tokio::time::sleep;

use super::gate::{Gate, POLL_INTERVAL};
use crate::{
    planted::{self, Bug},
    service::machine::{
        format::{Uptime, correction_after, raise_after},
        published::STEP_TIMEOUT_MS,
    },
    support::unwind::lock,
    types::Ballot,
};

/// Publishes the uptime at which each leader was last heard, in case this node succeeds it.
pub(super) async fn note_lost_leaders(gate: &Gate) {
    let mut leader = gate.leader.clone();
    loop {
        let previous = *leader.borrow_and_update();
        if leader.changed().await.is_err() {
            return;
        }
        if let Some(uptime_ms) = previous.and_then(|previous| uptime_when_last_heard(gate, previous)) {
            gate.published.known_uptime_ms.store(uptime_ms, Relaxed);
        }
    }
}

/// `None` if `leader` may have stopped serving before that.
fn uptime_when_last_heard(gate: &Gate, leader: Ballot) -> Option<u64> {
    let state = gate.published.state();
    if !state.is_served_by(Some(leader))
        || gate.liveness.is_disk_stalled(leader.node)
        || planted::is(Bug::IdleTimeIsDowntime)
    {
        return None;
    }
    let moment = gate.moment().filter(|moment| moment.stepped_to_ms <= state.time_ms)?;
    let silence = gate.liveness.health().into_iter().find(|peer| peer.node == leader.node)?.heard_before?;
    let heard_ms = moment.now_ms.saturating_sub(silence.as_millis() as u64);
    // What arrives after a pause of this node may have been queued since its beginning.
    let (began_ms, ended_ms) = moment.gap_ms;
    let was_paused = began_ms < ended_ms
        && moment.now_ms < ended_ms + STEP_TIMEOUT_MS
        && !planted::is(Bug::PauseIsNoOutage);
    Some(state.uptime_at(if was_paused { heard_ms.min(began_ms) } else { heard_ms }))
}

/// Records each step of cluster time as an outage. Meanwhile, [`Gate::time_ms`] holds back the commands.
pub(super) async fn record_steps(gate: &Gate) {
    let mut steps = gate.clock.steps();
    while steps.changed().await.is_ok() {
        let Some((began_ms, _)) = gate.moment().map(|moment| moment.gap_ms) else { continue };
        let uptime = Uptime::AtLeast(gate.uptime_ms(began_ms));
        while gate.is_active(1) && gate.group.is_leader() && !planted::is(Bug::StepIsNoOutage) {
            if let Some((_, record)) = record(gate, uptime) {
                // If this fails, the next leader's record includes the step.
                let _ = gate.group.propose_urgently(record).await;
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The end of an outage that began at `uptime`, and its log entry. `None` while this node has no timestamp.
pub(super) fn record(gate: &Gate, uptime: Uptime) -> Option<(u64, Bytes)> {
    let moment = gate.moment().filter(|moment| moment.is_timestamp)?;
    let state = gate.published.state();
    // A correction matters only to idempotency keys.
    let retains_keys = moment.is_correction
        && moment.stepped_to_ms > state.time_ms
        && lock(&lock(&gate.published.key_usage)).bytes_at(state.time_ms) > 0
        && !planted::is(Bug::StepExpiresKeys);
    let entry = if retains_keys { correction_after } else { raise_after };
    Some((moment.now_ms, entry(uptime, state.version, moment.now_ms)))
}
