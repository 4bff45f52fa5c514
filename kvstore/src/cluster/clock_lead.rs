//! Logs how far cluster time is ahead of the date, which commands need to convert absolute expiry times.

use kvstore_engine::{codec::Header, op};
use paxos::{Read, node::ClusterClock};

use super::{replica::Replica, writer::Proposal};

/// A smaller lead is not logged, nor a smaller change of it.
const TOLERANCE_MS: u64 = 500;

/// Whether this node has seen the group's lead to be right, and no clock has jumped since.
pub(super) fn is_current(replica: &Replica, clock: &ClusterClock) -> bool {
    let seen = *replica.clock_lead.borrow();
    seen.is_some_and(|seen| correction(seen, clock).is_none()) && clock.settles_in().is_zero()
}

/// Makes the lead [current](is_current), and returns whether that has succeeded.
pub(super) async fn refresh(replica: &Replica, clock: &ClusterClock) -> bool {
    tokio::time::sleep(clock.settles_in()).await;
    let lead = update(replica, clock, Read::Linearizable).await;
    replica.clock_lead.send_replace(lead);
    lead.is_some()
}

/// Reports the group's time to `clock`, and corrects the group's lead. Returns that lead, or `None` on failure.
pub(super) async fn update(replica: &Replica, clock: &ClusterClock, read: Read) -> Option<u64> {
    let stored = replica.inspect(read, |machine| {
        let store = machine.store();
        (store.clock(), store.clock_lead(), store.version())
    });
    let (time, logged, version) = stored.await.ok()?;
    clock.advance_to(time);
    let Some(lead) = correction(logged, clock).filter(|_| version >= op::SET_CLOCK_LEAD.since) else {
        return Some(logged);
    };
    let proposal =
        Proposal::encode(Header::default(), op::SET_CLOCK_LEAD.code, [lead.to_string().as_bytes()]);
    replica.write(proposal).await.ok().map(|_| lead)
}

fn correction(logged: u64, clock: &ClusterClock) -> Option<u64> {
    let lead = u64::try_from(clock.lead_ms()?).ok().filter(|lead| *lead >= TOLERANCE_MS).unwrap_or(0);
    (logged.abs_diff(lead) >= TOLERANCE_MS).then_some(lead)
}
