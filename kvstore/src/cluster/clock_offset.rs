//! Logs how far cluster time is from the date, and the step with which it catches up. Commands need the offset to convert absolute
//! expiry times, and the TTLs that they set need it to survive the step.
//!
//! The step must precede every timestamp from after it in the log. So once its time has jumped, a node gives a group no timestamp
//! until it has read the group's offset again.

use kvstore_engine::{CLOCK_TOLERANCE_MS, ClusterVersion, codec::Header, op};
use paxos::{Read, ReadError, node::ClusterClock};

use super::{
    exemptions::{Seen, may_be_stale},
    replica::{LOCAL, Replica},
    writer::Proposal,
};
use crate::planted::{self, Bug};

/// The clock of a group.
#[derive(Clone, Copy, Debug)]
struct Logged {
    time: u64,
    offset: i64,
    version: ClusterVersion,
}

/// The clock of this node.
#[derive(Clone, Copy, Debug)]
struct Actual {
    time: u64,
    /// `None` without the clocks of a majority.
    offset: Option<i64>,
    jumped_to: u64,
}

impl Actual {
    /// `None` without a timestamp, or if the time jumps during the call.
    fn read(clock: &ClusterClock) -> Option<Self> {
        let jumped_to = clock.jumped_to_ms();
        let actual = Self { time: clock.timestamp_ms()?, offset: clock.lead_ms(), jumped_to };
        (clock.jumped_to_ms() == jumped_to).then_some(actual)
    }

    /// The longest step that this node may have taken, and that the log lacks. A lag also ends if the date returns.
    fn unlogged_step(self, logged: Logged) -> Option<u64> {
        let lag = |offset: i64| offset.min(0).unsigned_abs();
        let left = match self.offset {
            Some(offset) => lag(correction(logged.offset, Some(offset), logged.version)?),
            None => 0,
        };
        let has_jumped = self.jumped_to > logged.time && !planted::is(Bug::StepIsNotLogged);
        (has_jumped && left < lag(logged.offset)).then(|| lag(logged.offset) - left + CLOCK_TOLERANCE_MS)
    }
}

/// Cluster time, unless it has jumped since this node has read the group's offset.
pub(super) fn timestamp(replica: &Replica, clock: &ClusterClock) -> Option<u64> {
    let seen = (*replica.clock_offset.borrow())?;
    let time = clock.timestamp_ms()?;
    (clock.jumped_to_ms() == seen.jumped_to).then_some(time)
}

/// Like [`timestamp`], but reads the offset if it must. While the log lacks a step, the result is from before that step.
pub(super) async fn read_timestamp(
    replica: &Replica,
    clock: &ClusterClock,
    read: Read,
) -> Result<Option<u64>, ReadError> {
    if let Some(time) = timestamp(replica, clock).filter(|_| !may_be_stale(read)) {
        return Ok(Some(time));
    }
    let read = if may_be_stale(read) { LOCAL } else { read };
    Ok(compare(replica, clock, read).await?.map(|(logged, actual)| {
        actual.unlogged_step(logged).map_or(actual.time, |step| actual.jumped_to.saturating_sub(step))
    }))
}

/// Whether this node has seen the group's offset to be right, and no wall clock has jumped since.
pub(super) fn is_current(replica: &Replica, clock: &ClusterClock, version: ClusterVersion) -> bool {
    let seen = *replica.clock_offset.borrow();
    seen.is_some_and(|seen| correction(seen.offset, clock.lead_ms(), version).is_none())
        && clock.settles_in().is_zero()
}

/// Corrects the group's offset if the local replica shows it to be wrong. Returns whether the group infers a pending step.
pub(super) async fn check(replica: &Replica, clock: &ClusterClock) -> bool {
    let Ok(Some((logged, actual))) = compare(replica, clock, LOCAL).await else { return false };
    if correction(logged.offset, actual.offset, logged.version).is_some() {
        correct(replica, clock).await;
    }
    logged.offset < 0 && logged.version < op::SET_CLOCK.since
}

/// Makes the offset [current](is_current), unless that fails.
pub(super) async fn correct(replica: &Replica, clock: &ClusterClock) {
    let Ok(Some((logged, actual))) = compare(replica, clock, Read::Linearizable).await else { return };
    let Some(offset) = correction(logged.offset, actual.offset, logged.version) else { return };
    let time = actual.time.to_string();
    let offset = offset.to_string();
    let proposal = if logged.version >= op::SET_CLOCK.since {
        let is_step: &[u8] = if actual.unlogged_step(logged).is_some() { b"1" } else { b"0" };
        Proposal::encode(Header::default(), op::SET_CLOCK.code, [time.as_bytes(), offset.as_bytes(), is_step])
    } else {
        let logs_lag = logged.version >= op::SET_CLOCK_OFFSET.since;
        let operation = if logs_lag { op::SET_CLOCK_OFFSET } else { op::SET_CLOCK_LEAD };
        Proposal::encode(
            Header { time: Some(actual.time), ..Header::default() },
            operation.code,
            [offset.as_bytes()],
        )
    };
    if replica.write(proposal).await.is_ok() {
        // The entry may have been overtaken, so only a read shows the result.
        let _ = compare(replica, clock, Read::Linearizable).await;
    }
}

/// Reads both clocks, reports the group's time to `clock`, and notes what it has [`Seen`]. `None` without a timestamp.
async fn compare(
    replica: &Replica,
    clock: &ClusterClock,
    read: Read,
) -> Result<Option<(Logged, Actual)>, ReadError> {
    // A node has a timestamp once its peers have stepped too. The read then sees every lag under which they have written.
    let before = Actual::read(clock);
    let read = if before.is_some() { read } else { LOCAL };
    let logged = replica.inspect(read, |machine| {
        let store = machine.store();
        Logged { time: store.clock(), offset: store.clock_offset(), version: store.version() }
    });
    let logged = logged.await?;
    clock.advance_to(logged.time);
    let actual =
        Actual::read(clock).filter(|actual| before.is_some_and(|it| it.jumped_to == actual.jumped_to));
    let Some(actual) = actual else { return Ok(None) };
    if !may_be_stale(read) && actual.unlogged_step(logged).is_none() {
        replica.clock_offset.send_replace(Some(Seen { offset: logged.offset, jumped_to: actual.jumped_to }));
    }
    Ok(Some((logged, actual)))
}

fn correction(logged: i64, actual: Option<i64>, version: ClusterVersion) -> Option<i64> {
    let logs_lag = version >= op::SET_CLOCK_OFFSET.since && !planted::is(Bug::LagIsNotLogged);
    let offset = actual.filter(|_| version >= op::SET_CLOCK_LEAD.since)?;
    let is_logged = offset.unsigned_abs() >= CLOCK_TOLERANCE_MS && (offset > 0 || logs_lag);
    let offset = if is_logged { offset } else { 0 };
    (logged.abs_diff(offset) >= CLOCK_TOLERANCE_MS).then_some(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_jump_of_the_time_that_shortens_the_lag_is_a_step() {
        let logged = Logged { time: 100_000, offset: -2_000, version: ClusterVersion::NEWEST };
        for (case, offset, jumped_to, step) in [
            ("a pause or an idle minute", Some(-2_000), 50_000, None),
            ("the date returns", Some(0), 50_000, None),
            ("the node has just started", Some(-2_000), 159_000, None),
            ("a step", Some(0), 159_000, Some(2_500)),
            ("a step, and the date returns", Some(2_000), 159_000, Some(2_500)),
            ("a step to a time in another group", Some(-1_200), 159_000, Some(1_300)),
            ("a jump while the date is unknown", None, 159_000, Some(2_500)),
        ] {
            assert_eq!(Actual { time: 160_000, offset, jumped_to }.unlogged_step(logged), step, "{case}");
        }
    }
}
