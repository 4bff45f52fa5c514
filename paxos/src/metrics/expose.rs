//! The Prometheus names, labels and help texts of node and group metrics.

use std::{sync::Arc, vec::Vec};

use super::{Exposition, GroupMetrics, Histogram, Kind, NodeMetrics};
use crate::{support::SmallMap, types::GroupId};

type Groups<'a> = &'a SmallMap<GroupId, Arc<GroupMetrics>>;

/// Writes all metrics of a node and its groups.
pub(crate) fn expose(to: &mut Exposition, node: &NodeMetrics, groups: Groups<'_>) {
    for (name, kind, help, number) in NUMBERS {
        to.family(name, *kind, help);
        for (group, metrics) in groups {
            to.value(&[("group", group)], number(metrics));
        }
    }
    to.family("paxos_proposals_rejected_total", Kind::Counter, "Commands and reads rejected");
    for (group, metrics) in groups {
        for (reason, counter) in metrics.rejected.by_reason() {
            to.value(&[("group", group), ("reason", &reason)], counter.get());
        }
    }
    for (name, help, histogram) in HISTOGRAMS {
        to.family(name, Kind::Histogram, help);
        for (group, metrics) in groups {
            to.histogram(&[("group", group)], &histogram(metrics).snapshot());
        }
    }
    expose_keys(to, groups);
    expose_peers(to, groups);
    expose_node(to, node);
}

type Number = (&'static str, Kind, &'static str, fn(&GroupMetrics) -> u64);

const NUMBERS: &[Number] = &[
    ("paxos_has_leader", Kind::Gauge, "1 if a leader is known", |m| m.has_leader.get()),
    ("paxos_is_leader", Kind::Gauge, "1 if this node leads", |m| m.is_leader.get()),
    ("paxos_leader_changes_total", Kind::Counter, "Changes of the known leader", |m| m.leader_changes.get()),
    ("paxos_group_resting", Kind::Gauge, "1 while the group is quiesced", |m| m.resting.get()),
    ("paxos_lease_reads_total", Kind::Counter, "Reads served under a lease", |m| m.lease_reads.get()),
    ("paxos_lease_fallbacks_total", Kind::Counter, "Lease reads that fell back to a read index", |m| {
        m.lease_fallbacks.get()
    }),
    ("paxos_bounded_reads_total", Kind::Counter, "Bounded-staleness reads served locally", |m| {
        m.bounded_reads.get()
    }),
    (
        "paxos_bounded_fallbacks_total",
        Kind::Counter,
        "Bounded-staleness reads that fell back to a read index",
        |m| m.bounded_fallbacks.get(),
    ),
    ("paxos_ballot_round", Kind::Gauge, "Round of the highest ballot promised", |m| m.ballot_round.get()),
    ("paxos_proposals_pending", Kind::Gauge, "Local commands that are queued or in flight", |m| {
        m.proposals_pending.get()
    }),
    ("paxos_proposals_committed_total", Kind::Counter, "Local commands applied", |m| {
        m.proposals_committed.get()
    }),
    ("paxos_proposals_applied_total", Kind::Counter, "Commands applied, from any node", |m| {
        m.proposals_applied.get()
    }),
    ("paxos_proposals_failed_total", Kind::Counter, "Commands whose outcome is unknown", |m| {
        m.proposals_failed.get()
    }),
    (
        "paxos_proposals_limit",
        Kind::Gauge,
        "Limit on pending local commands, derived from recent throughput",
        |m| m.proposals_limit.get(),
    ),
    ("paxos_inflight_bytes", Kind::Gauge, "Bytes of commands waiting or in flight", |m| {
        m.inflight_bytes.get()
    }),
    ("paxos_commit_index", Kind::Gauge, "Commit index", |m| m.commit_index.get()),
    ("paxos_applied_index", Kind::Gauge, "Last slot applied", |m| m.applied_index.get()),
    ("paxos_apply_lag", Kind::Gauge, "Slots chosen and not yet applied", |m| {
        m.commit_index.get().saturating_sub(m.applied_index.get())
    }),
    ("paxos_log_first_index", Kind::Gauge, "First slot that the log holds", |m| m.log_first_index.get()),
    ("paxos_log_last_index", Kind::Gauge, "Last slot that holds an entry", |m| m.log_last_index.get()),
    ("paxos_snapshot_index", Kind::Gauge, "Slot of the newest durable snapshot", |m| m.snapshot_index.get()),
    ("paxos_snapshot_sent_bytes_total", Kind::Counter, "Bytes of snapshots sent to peers", |m| {
        m.snapshot_sent_bytes.get()
    }),
    ("paxos_snapshot_received_bytes_total", Kind::Counter, "Bytes of snapshots received from peers", |m| {
        m.snapshot_received_bytes.get()
    }),
    (
        "paxos_snapshot_failures_total",
        Kind::Counter,
        "Snapshots that could not be saved, read or stored, or were damaged",
        |m| m.snapshot_failures.get(),
    ),
    (
        "paxos_dropped_messages_total",
        Kind::Counter,
        "Incoming messages dropped by an overloaded group",
        |m| m.dropped_messages.get(),
    ),
    ("paxos_refused_sends_total", Kind::Counter, "Messages that the transport refused", |m| {
        m.refused_sends.get()
    }),
    ("paxos_damaged_reads_total", Kind::Counter, "Storage reads that found damaged records", |m| {
        m.damaged_reads.get()
    }),
    (
        "paxos_damaged_slots",
        Kind::Gauge,
        "Slots of the log that are damaged on disk and not repaired yet",
        |m| m.damaged_slots.get(),
    ),
    ("paxos_repaired_slots_total", Kind::Counter, "Damaged slots of the log that were repaired", |m| {
        m.repaired_slots.get()
    }),
    ("paxos_disk_stalled", Kind::Gauge, "1 while log writes are pending and none completes", |m| {
        m.disk_stalled.get()
    }),
    ("paxos_uncovered_voters", Kind::Gauge, "Voters that may be unable to catch up from this witness", |m| {
        m.uncovered_voters.get()
    }),
    ("paxos_alarms_total", Kind::Counter, "Alarms raised for conditions that should never occur", |m| {
        m.alarms.get()
    }),
    (
        "paxos_group_quarantined",
        Kind::Gauge,
        "1 if this replica is quarantined after a divergence or a disk rollback",
        |m| m.quarantined.get(),
    ),
    ("paxos_digests_total", Kind::Counter, "State digests computed for comparison", |m| m.digests.get()),
    ("paxos_digest_mismatches", Kind::Gauge, "Peers whose state digest differed when last compared", |m| {
        m.digest_mismatches.get()
    }),
    ("paxos_state_withheld", Kind::Gauge, "1 while this replica's state is wrong and awaits a repair", |m| {
        m.state_withheld.get()
    }),
    ("paxos_state_repairs_total", Kind::Counter, "Wrong states that were replaced by a peer's", |m| {
        m.state_repairs.get()
    }),
    ("paxos_group_halted", Kind::Gauge, "1 if the group has halted", |m| m.halted.get()),
];

const KEY_NUMBERS: &[Number] = &[
    (
        "paxos_idempotency_keys_bytes",
        Kind::Gauge,
        "Size of the idempotency keys that have not expired",
        |m| m.keys.bytes.get(),
    ),
    (
        "paxos_idempotency_keys_limit_bytes",
        Kind::Gauge,
        "Size at which new idempotency keys are refused",
        |m| m.keys.limit_bytes.get(),
    ),
    (
        "paxos_idempotency_keys_refused_total",
        Kind::Counter,
        "Commands refused because the table of keys was full",
        |m| m.keys.refused.get(),
    ),
];

type NamedHistogram = (&'static str, &'static str, fn(&GroupMetrics) -> &Histogram);

const HISTOGRAMS: &[NamedHistogram] = &[
    ("paxos_queue_delay_seconds", "Time a command or read waits before the group processes it", |m| {
        &m.queue_delay
    }),
    ("paxos_commit_duration_seconds", "Latency of a proposal, from call to reply", |m| &m.commit_duration),
    ("paxos_apply_duration_seconds", "Duration of one call to the state machine's apply", |m| {
        &m.apply_duration
    }),
    ("paxos_read_index_duration_seconds", "Latency of a linearizable read", |m| &m.read_index_duration),
    ("paxos_snapshot_save_duration_seconds", "Time from freezing the state to a durable snapshot", |m| {
        &m.snapshot_save_duration
    }),
    ("paxos_snapshot_install_duration_seconds", "Time to restore the state from a peer's snapshot", |m| {
        &m.snapshot_install_duration
    }),
    ("paxos_batch_entries", "Commands in each applied entry", |m| &m.batch_entries),
];

fn expose_keys(to: &mut Exposition, groups: Groups<'_>) {
    let services: Vec<_> = groups.iter().filter(|(_, metrics)| metrics.keys.limit_bytes.get() > 0).collect();
    if services.is_empty() {
        return;
    }
    for (name, kind, help, number) in KEY_NUMBERS {
        to.family(name, *kind, help);
        for (group, metrics) in &services {
            to.value(&[("group", group)], number(metrics));
        }
    }
}

fn expose_peers(to: &mut Exposition, groups: Groups<'_>) {
    let peers: Vec<_> = groups.iter().map(|(group, metrics)| (group, metrics.peers())).collect();
    to.family("paxos_peer_active", Kind::Gauge, "1 if the peer is responding (leader only)");
    for (group, peers) in &peers {
        for (peer, status) in peers {
            to.value(&[("group", group), ("peer", peer)], u8::from(status.alive));
        }
    }
    to.family("paxos_peer_match_index", Kind::Gauge, "Last slot the peer holds durably (leader only)");
    for (group, peers) in &peers {
        for (peer, status) in peers {
            to.value(&[("group", group), ("peer", peer)], status.matched);
        }
    }
}

fn expose_node(to: &mut Exposition, node: &NodeMetrics) {
    to.family("paxos_log_sync_duration_seconds", Kind::Histogram, "Duration of one synced storage write");
    to.histogram(&[], &node.log_sync_duration.snapshot());
    to.family("paxos_log_sync_writes", Kind::Histogram, "Group writes merged into each synced storage write");
    to.histogram(&[], &node.log_sync_writes.snapshot());
    to.family("paxos_log_written_bytes_total", Kind::Counter, "Bytes of entries written to the store");
    to.value(&[], node.log_written_bytes.get());
    let scrub = [
        (
            "paxos_scrubbed_bytes_total",
            "Bytes of entries and states read by the scrubber",
            &node.scrubbed_bytes,
        ),
        ("paxos_scrub_damaged_slots_total", "Damaged slots found by the scrubber", &node.scrub_damaged_slots),
        ("paxos_scrubs_total", "Completed scrubs of all logs", &node.scrubs),
    ];
    for (name, help, counter) in scrub {
        to.family(name, Kind::Counter, help);
        to.value(&[], counter.get());
    }
    to.family("paxos_dropped_frames_total", Kind::Counter, "Frames received and dropped");
    to.value(&[("reason", &"malformed")], node.malformed_frames.get());
    to.value(&[("reason", &"stranger")], node.stranger_frames.get());
    to.value(&[("reason", &"unknown_group")], node.unknown_group_frames.get());
    to.family("paxos_log_waits_for_room", Kind::Gauge, "1 while writes wait for free disk space");
    to.value(&[], node.log_waits_for_room.get());
    to.family("paxos_node_halted", Kind::Gauge, "1 if the node has halted");
    to.value(&[], node.halted.get());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_appears_once() {
        let groups = SmallMap::from([
            (GroupId(1), Arc::new(GroupMetrics::default())),
            (GroupId(2), Arc::new(GroupMetrics::default())),
        ]);
        let mut to = Exposition::default();
        expose(&mut to, &NodeMetrics::default(), &groups);
        let text = to.into_text();
        let mut families: Vec<_> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
        let all = families.len();
        families.sort_unstable();
        families.dedup();
        assert_eq!(families.len(), all);
        assert!(text.contains("paxos_commit_index{group=\"2\"} 0"), "{text}");
    }
}
