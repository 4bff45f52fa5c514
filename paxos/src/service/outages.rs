//! Finds out when an outage began, which the log of an idle group does not show.
//!
//! A group's *uptime* is its time minus its downtime, so it stands still during an outage. The record of an outage carries the
//! uptime at its beginning, and therefore has the same effect however often it is repeated.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::sleep;

use super::{
    format::{Uptime, raise_after},
    gate::{Gate, POLL_INTERVAL},
    published::STEP_TIMEOUT_MS,
};
use crate::{
    node::Moment,
    planted::{self, Bug},
    types::Ballot,
};

/// How long after a step a record waits for the peers. It must commit before the commands stop waiting for it.
const MAX_PEER_WAIT_MS: u64 = STEP_TIMEOUT_MS - 1_000;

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
    Some(state.uptime_at(moment.now_ms.saturating_sub(silence.as_millis() as u64)))
}

/// Records each step of cluster time as an outage. Meanwhile, [`Gate::time_ms`] holds back the commands.
pub(super) async fn record_steps(gate: &Gate) {
    let mut steps = gate.clock.steps();
    let mut skipped_ms = gate.moment().map_or(0, |moment| moment.skipped_ms);
    while steps.changed().await.is_ok() {
        let Some(moment) = gate.moment() else { continue };
        let state = gate.published.state();
        let began_ms = moment.now_ms.saturating_sub(moment.skipped_ms - skipped_ms);
        skipped_ms = moment.skipped_ms;
        if state.version > 0 && gate.group.is_leader() && !planted::is(Bug::StepIsNoOutage) {
            let uptime = Uptime::AtLeast(gate.uptime_ms(began_ms));
            if let Some(end_ms) = end_of_outage(gate).await.filter(|_| gate.group.is_leader()) {
                // If this fails, the next leader's record includes the step.
                let _ = gate.group.propose_urgently(raise_after(uptime, state.version, end_ms)).await;
            }
        }
    }
}

/// The time for the record of an outage, or `None` if cluster time is unknown.
///
/// Waits until the running peers have stepped. Otherwise they would stamp commands with the old time, and those would get the
/// time of the record, which precedes their arrival, so their leases would end early.
pub(super) async fn end_of_outage(gate: &Gate) -> Option<u64> {
    loop {
        let Moment { now_ms, stepped_to_ms, has_peer_before_step, .. } = gate.moment()?;
        if !has_peer_before_step
            || stepped_to_ms + MAX_PEER_WAIT_MS <= now_ms
            || planted::is(Bug::StepIsRecordedAtOnce)
        {
            return Some(now_ms);
        }
        sleep(POLL_INTERVAL).await;
    }
}
