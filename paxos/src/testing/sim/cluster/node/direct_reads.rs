//! A caller that repeats the last query through [`Host::try_read`], between any two other calls of the host.

use core::cell::Cell;

use bytes::Bytes;

use super::{event_loop::Context, probe::slot_of, requests::Caller};
use crate::{
    host::{Host, Query, Read, Request},
    testing::sim::{
        coverage::MachineEvent,
        faults::Fault,
        oracle::{Check, ensure},
    },
    types::{Slot, Time},
};

/// With [`Fault::Pause`], the query outlasts the lease in one of this many events.
const PAUSE_INTERVAL: u64 = 101;

#[derive(Default)]
pub(super) struct DirectReads(Option<Bytes>);

impl DirectReads {
    pub(super) fn note(&mut self, request: &Request) {
        if let Request::Read { query: Query::One(query), .. } = request {
            self.0 = Some(query.clone());
        }
    }

    pub(super) fn try_one(&self, cx: &mut Context<'_, '_>, host: &mut Host<Caller>) -> Check {
        let Some(query) = &self.0 else { return Ok(()) };
        let id = cx.hardware.id;
        if cx.world.is_altered(id) {
            // At this reading of the clock, the last read is always recent enough.
            let is_leaked = host.withholds_state()
                && host.try_read(Read::Stale { at_least: Slot::ZERO }, query, Time::default).is_some();
            ensure!(!is_leaked, "host", "{id} answers directly from a state that it withholds");
            return Ok(());
        }
        let at_least = cx.group.oracle.conformance.commit_index();
        let by_lease = cx.world.plan.config.lease.is_some();
        let read = if by_lease { Read::Lease } else { Read::Stale { at_least } };
        let lease_ends = host.replica().lease().map(|(_, until)| until);
        let pauses =
            cx.world.has(Fault::Pause) && !cx.world.is_calm && cx.world.events.is_multiple_of(PAUSE_INTERVAL);
        let began = cx.now();
        let ended = lease_ends.filter(|_| pauses).map_or(began, |end| end.max(began));
        let readings = Cell::new(0);
        let answer = host
            .try_read(read, query, || if readings.replace(readings.get() + 1) == 0 { began } else { ended });
        if readings.get() > 1 {
            cx.event_loop.blocked_until = cx.event_loop.blocked_until.max(cx.hardware.clock.when(ended));
        }
        let Some(seen) = answer.as_ref().map(slot_of) else { return Ok(()) };
        cx.world.coverage.record_machine(MachineEvent::ReadDirectly);
        ensure!(
            !by_lease || Some(ended) < lease_ends,
            "I12",
            "{id} answers directly by a lease that has ended"
        );
        ensure!(seen >= at_least, "I10", "{id} answers directly at slot {seen}, not {at_least} or later");
        Ok(())
    }
}
