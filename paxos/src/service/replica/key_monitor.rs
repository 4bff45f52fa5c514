//! Reports a replica's table of idempotency keys in the metrics and as an alarm.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;

use super::gate::Gate;
use crate::{
    alarm::AlarmKind,
    service::machine::idempotency::{Fullness, MAX_KEY_BYTES},
    support::unwind::lock,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns when the group has stopped.
pub(super) async fn run(gate: Gate) {
    tokio::select! {
        biased;
        _ = gate.group.wait_halted() => {}
        () = monitor(&gate) => {}
    }
    gate.group.alarms().set(AlarmKind::IdempotencyKeys, None);
}

async fn monitor(gate: &Gate) {
    let Gate { group, published, .. } = gate;
    let metrics = &group.metrics().keys;
    metrics.limit_bytes.set(MAX_KEY_BYTES as u64);
    let mut fullness = Fullness::Normal;
    loop {
        let time_ms = gate.approximate_time_ms().max(published.state().time_ms);
        let usage = lock(&published.key_usage).clone();
        let bytes = lock(&usage).bytes_at(time_ms);
        let refused = published.refused_keys.swap(0, Relaxed);
        metrics.bytes.set(bytes as u64);
        metrics.refused.add(refused);
        fullness = fullness.next(bytes, refused > 0);
        group.alarms().set(AlarmKind::IdempotencyKeys, fullness.alarm(bytes));
        sleep(INTERVAL).await;
    }
}
