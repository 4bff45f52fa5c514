//! The check for [`set_aside`](crate::SnapshotStore::set_aside). It passes for a store that does not implement it.

use std::{boxed::Box, format, vec::Vec};

use super::{
    failure::{Failure, Outcome},
    fixture::{A, B, Fixture, State, header, holds, holds_nothing, save, state},
};
use crate::{snapshot::SnapshotError, types::Slot};

pub(super) fn the_last_state_that_was_set_aside_is_kept_but_is_no_snapshot(
    fixture: &mut Fixture<'_>,
) -> Outcome {
    for upto in [9, 5] {
        match fixture.store().set_aside(&header(A, upto), Box::new(State(state(A, upto, 100)))) {
            Err(SnapshotError::Off(_)) => return Ok(()),
            result => result?,
        }
    }
    // A store may have no second place, but must not use the first one instead.
    let _ = fixture.store().set_aside_again(&header(A, 7), Box::new(State(state(A, 7, 100))));
    holds_nothing(fixture.store(), A)?;
    (5..10).try_for_each(|upto| save(fixture.store(), A, upto, 10))?;
    fixture.reopen()?;
    holds(fixture.store(), A, 9, 10)?;
    let (upto, mut reader) =
        fixture.store().open_aside(A)?.ok_or_else(|| Failure("the state is lost".into()))?;
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    ensure!(
        (upto, bytes) == (Slot(5), state(A, 5, 100)),
        "the state of slot {upto} is not the one that was set aside last"
    );
    ensure!(fixture.store().open_aside(B)?.is_none(), "another group has that state too");
    Ok(())
}
