//! The oracle's checks of a replica's status, and of its disk after a restart.

use super::{super::disk::DiskState, Acceptor, Check, Oracle, ensure};
use crate::{
    core::{Config, LogHash, Phase, Status},
    types::{NodeId, Slot},
};

impl Oracle {
    /// Checks a restarted node. I7: its newest snapshot covers the trimmed log, and is at least as new as any that
    /// it has reported.
    pub(in super::super) fn restarted(
        &mut self,
        acceptor: Acceptor,
        disk: &DiskState,
        snapshot: Slot,
    ) -> Check {
        self.conformance.started(acceptor, disk)?;
        let node = acceptor.0;
        let claims = self.claims.get(&acceptor);
        ensure!(
            disk.trimmed <= snapshot || claims.is_some_and(|claims| claims.lost_snapshots),
            "I7",
            "{node} restarted with a log trimmed up to {} and a snapshot of {snapshot}",
            disk.trimmed
        );
        let Some(claims) = claims else {
            return Ok(());
        };
        // A checkpoint that does not reach the log is of no use, and is not reopened.
        ensure!(
            snapshot >= claims.snapshot || claims.snapshot < disk.trimmed,
            "I7",
            "{node} restarted with a snapshot of {snapshot}, it had one of {}",
            claims.snapshot
        );
        Ok(())
    }

    /// I14: every replica knows its log hash, and hashes at equal slots are equal.
    pub(in super::super) fn hashed(&mut self, node: NodeId, checkpoint: LogHash) -> Check {
        let LogHash { slot, hash } = checkpoint;
        ensure!(hash != 0, "I14", "{node} does not know its hash at slot {slot}");
        let known = *self.hashes.entry(slot).or_insert(hash);
        ensure!(
            known == hash,
            "I14",
            "{node} has hash {hash:016x} at slot {slot}, another replica has {known:016x}"
        );
        Ok(())
    }

    /// Records that a stopped node lost its snapshots above `newest`.
    pub(in super::super) fn lost_snapshots(&mut self, acceptor: Acceptor, newest: Slot) {
        let claims = self.claims.entry(acceptor).or_default();
        claims.snapshot = claims.snapshot.min(newest);
        claims.lost_snapshots = true;
    }

    /// Checks a replica's status, and that nothing has moved backwards since `before`.
    pub(in super::super) fn status(&self, node: NodeId, now: &Status, before: Option<&Status>) -> Check {
        let in_force = &self.in_force(now.chosen.next()).membership;
        ensure!(
            now.membership == *in_force || now.membership.version == 0,
            "membership",
            "{node} reports the membership {:?} after slot {}, but it is {in_force:?}",
            now.membership,
            now.chosen
        );
        ensure!(
            now.applied <= now.chosen,
            "I4",
            "{node} applied {} but knows only {} chosen",
            now.applied,
            now.chosen
        );
        if let Some(before) = before {
            let forward = now.promised >= before.promised
                && now.chosen >= before.chosen
                && now.applied >= before.applied
                && now.snapshot >= before.snapshot
                && now.trimmed >= before.trimmed;
            ensure!(forward, "I6", "{node} went back: {before:?} to {now:?}");
        }
        Ok(())
    }

    /// I7: trimmed <= durable snapshot <= applied <= chosen. `newest` is the newest snapshot on the replica's
    /// disk.
    pub(in super::super) fn snapshots(&mut self, acceptor: Acceptor, now: &Status, newest: Slot) -> Check {
        let node = acceptor.0;
        let claims = self.claims.entry(acceptor).or_default();
        let reaches = now.trimmed <= now.snapshot;
        claims.lost_snapshots &= !reaches;
        ensure!(
            (reaches || claims.lost_snapshots) && now.snapshot <= newest && now.snapshot <= now.applied,
            "I7",
            "{node} reports trimmed {}, snapshot {}, applied {}; its newest snapshot is of {newest}",
            now.trimmed,
            now.snapshot,
            now.applied
        );
        claims.snapshot = claims.snapshot.max(now.snapshot);
        Ok(())
    }
}

/// I13: a replica respects its configured limits. A new leader may inherit more entries than its window
/// allows, but must not add to them.
pub(in super::super) fn within_bounds(node: NodeId, now: &Status, before: &Status, config: &Config) -> Check {
    let inherited = before.phase != Phase::Leader
        || before.undecided.is_some()
        || now.window_entries <= before.window_entries;
    let within = now.pending_commands <= config.max_pending_commands
        && now.pending_bytes <= config.max_pending_bytes
        // A membership change is proposed even when the window is full.
        && (now.window_entries <= config.max_window_entries + 1 || inherited);
    ensure!(
        within,
        "I13",
        "{node} exceeds a bound: {} commands, {} bytes pending, {} entries in flight",
        now.pending_commands,
        now.pending_bytes,
        now.window_entries
    );
    Ok(())
}
