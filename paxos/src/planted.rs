//! Deliberate bugs that prove the simulator can find them. They exist only in builds with
//! `--cfg paxos_planted`, where one is enabled by name. In any other build [`is`] is a constant and the bugs
//! compile to nothing.

#[cfg(paxos_planted)]
mod switch {
    use alloc::{format, string::String};
    use core::sync::atomic::{AtomicUsize, Ordering};

    /// Every bug that can be planted.
    pub const NAMES: &[&str] = &[
        "accepted_before_sync",
        "promise_before_sync",
        "accept_keeps_promise",
        "accept_below_promise",
        "own_ballot_not_durable",
        "wrong_ballot_adopted",
        "wrong_ballot_of_promises",
        "promise_entries_dropped",
        "commit_index_of_any_ballot",
        "hole_not_filled",
        "read_without_quorum",
        "read_before_inherited",
        "read_before_new_promises",
        "read_below_membership",
        "leader_skips_learned_slot",
        "reply_ends_later_reads",
        "endorsement_always_suffices",
        "quorum_too_small",
        "accepted_of_any_ballot",
        "old_quorum_after_change",
        "new_voters_not_asked",
        "barrier_skipped",
        "unadmitted_disk_counts",
        "first_round_ignored",
        "rounds_reused_after_move",
        "moved_voter_has_promised",
        "session_table_not_in_snapshot",
        "install_moves_back",
        "install_keeps_window",
        "trim_before_snapshot",
        "origins_not_in_snapshot",
        "quiesces_without_confirmation",
        "returning_peer_wakes_nobody",
        "unheard_peer_is_excused",
        "membership_sent_once",
        "lease_from_arrival",
        "take_over_keeps_lease",
        "promise_during_grant",
        "hash_mismatch_ignored",
        "majority_is_quarantined",
        "rolled_back_counts",
        "evidence_not_restored",
        "evidence_not_shared",
        "fork_ignored",
        "damaged_slot_reported_empty",
        "damaged_slot_counts",
        "freeze_overtakes_apply",
        "restore_ignores_readers",
        "distrusted_state_is_read",
        "digest_at_wrong_slot",
        "fresh_before_applied",
        "lease_not_checked_after_query",
        "removal_without_drain",
        "promotion_without_state",
        "identity_not_checked",
        "empty_nodes_bootstrap_again",
        "fixed_transfer_timeout",
        "stalled_leader_stays",
        "slow_leader_stays",
        "load_rotates_leaders",
        "flapping_is_forgiven",
        "witness_retains_nothing",
        "witness_sends_snapshots",
        "stored_before_sync",
        "lagging_progress_is_trusted",
        "rejoin_without_fence",
        "returning_replica_misses_skip",
        "prepare_waits_for_own_disk",
        "hung_donor_is_asked_again",
        "rival_ends_grant",
        "leader_waits_forever",
        "restarted_voter_is_ignored",
        "removal_leaves_no_tombstone",
        "change_answered_early",
        "placement_bootstraps_again",
        "placement_trusts_stale_map",
        "placement_without_fence",
        "placement_does_not_seal",
        "placement_promotes_first",
        "placement_forgets_moves",
        "placement_fills_target",
        "timer_runs_twice",
        "outage_goes_unnoticed",
        "watch_misses_change",
        "watch_resumes_stale",
        "replicas_ask_their_timer",
        "timer_does_not_hold_commands",
        "timer_trusts_idle_log",
        "time_follows_wall_clocks",
        "time_is_not_shared",
        "step_is_no_outage",
        "idle_time_is_downtime",
        "retry_loses_its_place",
        "call_in_doubt_is_not_cancelled",
        "invalid_call_blocks_batch",
        "overload_is_queued",
        "interrupted_watch_starts_again",
        "watches_share_nothing",
        "shutdown_without_checkpoint",
        "restart_forgets_wrong_state",
        "last_copy_is_withheld",
        "any_standby_takes_over",
    ];

    static PLANTED: AtomicUsize = AtomicUsize::new(usize::MAX);

    /// Enables one bug for the whole process.
    pub fn plant(name: &str) -> Result<(), String> {
        let index = NAMES.iter().position(|known| *known == name);
        let index =
            index.ok_or_else(|| format!("unknown bug {name:?}; expected one of {}", NAMES.join(", ")))?;
        PLANTED.store(index, Ordering::Relaxed);
        Ok(())
    }

    /// Enables the bug named by `PAXOS_PLANT`, if any. The scenario written for that bug must then fail.
    #[cfg(feature = "std")]
    pub fn plant_by_environment() {
        if let Ok(name) = std::env::var("PAXOS_PLANT")
            && !name.is_empty()
        {
            plant(&name).expect("PAXOS_PLANT names a bug");
        }
    }

    pub(crate) fn is(name: &str) -> bool {
        NAMES.get(PLANTED.load(Ordering::Relaxed)).is_some_and(|planted| *planted == name)
    }
}

#[cfg(paxos_planted)]
pub(crate) use self::switch::is;
#[cfg(all(paxos_planted, feature = "std"))]
pub use self::switch::plant_by_environment;
#[cfg(paxos_planted)]
pub use self::switch::{NAMES, plant};

/// No bug is planted in a normal build.
#[cfg(not(paxos_planted))]
pub(crate) const fn is(_name: &str) -> bool {
    false
}
