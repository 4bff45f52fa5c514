//! Distinguishes a replica that is stuck from one that is busy with the commands of other clients.

use crate::types::Slot;

const MAX_IDLE_CHECKS: u32 = 5;

#[derive(Default)]
pub(super) struct Progress {
    /// The applied slot and the last command at the previous check.
    position: (Slot, [u64; 3]),
    idle_checks: u32,
}

impl Progress {
    /// Call it at each check. A long run leaves `applied` unchanged, but not `last_command`.
    pub(super) fn is_stuck(&mut self, applied: Slot, known: Slot, last_command: [u64; 3]) -> bool {
        let position = (applied, last_command);
        let is_idle = applied < known && position == self.position;
        *self = Self { position, idle_checks: if is_idle { self.idle_checks.saturating_add(1) } else { 0 } };
        self.idle_checks >= MAX_IDLE_CHECKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_lags_and_begins_no_command_is_stuck() {
        for (known, commands_per_check, stuck_at) in [(1, 0, None), (2, 1, None), (2, 0, Some(5))] {
            let mut progress = Progress::default();
            let is_stuck =
                |check: &u64| progress.is_stuck(Slot(1), Slot(known), [1, 1, check * commands_per_check]);
            assert_eq!((0..100).find(is_stuck), stuck_at);
        }
    }
}
