//! Logs how far cluster time is from the date. Commands need that to convert absolute expiry times, and the TTLs that they set
//! need it to survive a step.

use kvstore_engine::{CLOCK_TOLERANCE_MS, ClusterVersion, codec::Header, op};
use paxos::{Read, node::ClusterClock};

use super::{replica::Replica, writer::Proposal};
use crate::planted::{self, Bug};

/// Whether this node has seen the group's offset to be right, and no clock has jumped since.
pub(super) fn is_current(replica: &Replica, clock: &ClusterClock, version: ClusterVersion) -> bool {
    let seen = *replica.clock_offset.borrow();
    seen.is_some_and(|seen| correction(seen, clock, version).is_none()) && clock.settles_in().is_zero()
}

/// Makes the offset [current](is_current), unless that fails.
pub(super) async fn refresh(replica: &Replica, clock: &ClusterClock) {
    tokio::time::sleep(clock.settles_in()).await;
    replica.clock_offset.send_replace(update(replica, clock, Read::Linearizable).await);
}

/// Reports the group's time to `clock`, and corrects the group's offset. Returns that offset, or `None` on failure.
pub(super) async fn update(replica: &Replica, clock: &ClusterClock, read: Read) -> Option<i64> {
    let stored = replica.inspect(read, |machine| {
        let store = machine.store();
        (store.clock(), store.clock_offset(), store.version())
    });
    let (time, logged, version) = stored.await.ok()?;
    clock.advance_to(time);
    let Some(offset) = correction(logged, clock, version) else { return Some(logged) };
    // In this order, an entry that ends a lag after a step also takes that step.
    let header = Header { time: Some(clock.timestamp_ms()?), ..Header::default() };
    let operation =
        if version >= op::SET_CLOCK_OFFSET.since { op::SET_CLOCK_OFFSET } else { op::SET_CLOCK_LEAD };
    replica.write(Proposal::encode(header, operation.code, [offset.to_string().as_bytes()])).await.ok()?;
    Some(offset)
}

fn correction(logged: i64, clock: &ClusterClock, version: ClusterVersion) -> Option<i64> {
    let logs_lag = version >= op::SET_CLOCK_OFFSET.since && !planted::is(Bug::LagIsNotLogged);
    let offset = clock.lead_ms().filter(|_| version >= op::SET_CLOCK_LEAD.since)?;
    let is_logged = offset.unsigned_abs() >= CLOCK_TOLERANCE_MS && (offset > 0 || logs_lag);
    let offset = if is_logged { offset } else { 0 };
    (logged.abs_diff(offset) >= CLOCK_TOLERANCE_MS).then_some(offset)
}
