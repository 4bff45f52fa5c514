//! The instances that are checked exhaustively. Nodes are numbered from 0.

use super::{explore::Instance, language::PROTOCOL};

const THREE: &[(u64, u64)] = &[(0, 0), (1, 0), (2, 0)];
const REPLACED: &[(u64, u64)] = &[(0, 0), (1, 0), (3, 0)];
const READMITTED: &[(u64, u64)] = &[(0, 0), (1, 0), (2, 1)];

/// Each ballot proposes its own command, or adopts a vote.
fn writes(action: &str, arguments: &[u64]) -> bool {
    match (action, arguments) {
        ("propose", &[ballot, _, entry, _, adopted]) => adopted > 0 || entry == ballot,
        _ => ["promise", "vote", "choose"].contains(&action),
    }
}

/// Each ballot may also propose the second membership, in slot 1.
fn changes(action: &str, arguments: &[u64]) -> bool {
    match (action, arguments) {
        ("propose", &[ballot, slot, entry, _, adopted]) => {
            adopted > 0 || entry == ballot + 1 || [slot, entry] == [1, 1]
        }
        ("lead", [2, 1, 1]) | ("leader_learns", [1, 1, 2]) => true,
        _ => writes(action, arguments),
    }
}

const WRITES: Instance = Instance {
    memberships: &[THREE],
    ballots: 2,
    slots: 1,
    includes: writes,
    goal: "exists s b c: b < c and chosen(s, b) and chosen(s, c)",
};

const REMOVAL: Instance = Instance {
    includes: |action, arguments| {
        writes(action, arguments) || ["remove", "fence", "commit"].contains(&action) && arguments[0] == 0
    },
    goal: "exists n: 0 < tombstone(n) and 0 < trimmed(n)",
    ..WRITES
};

/// Node 0 leads at ballot 1, replaces node 2 by node 3, and takes a lease. It never hears of ballot 2.
const LEASE_AFTER_REPLACEMENT: Instance = Instance {
    memberships: &[THREE, REPLACED],
    ballots: 2,
    slots: 2,
    includes: |action, arguments| match (action, arguments) {
        ("promise", [0, 2]) | ("grant", [2, _]) | ("vote", [2, _, 1] | [2, 2, _]) => false,
        ("propose", [1, slot, entry, ..]) => [*slot, *entry] == [1, 1],
        ("tick", [1, 0]) | ("grant", [_, 1]) | ("hold_lease", [1, 2, 1]) => true,
        _ => changes(action, arguments),
    },
    goal: "exists b: has_lease(b) and epoch(top) != 0",
};

#[test]
#[ignore = "slow"]
fn damage_and_trimming_lose_no_chosen_entry() {
    let includes = |action: &str, arguments: &[u64]| {
        let is_local = ["damage", "commit", "save_snapshot", "trim"].contains(&action);
        writes(action, arguments) || is_local && arguments[..2] == [0, 1]
    };
    Instance { includes, goal: "exists n s: damaged(n, s) and s <= trimmed(n)", ..WRITES }.check();
}

#[test]
#[ignore = "slow"]
fn a_removed_replica_forks_nothing() {
    REMOVAL.check();
}

#[test]
#[ignore = "slow"]
fn without_a_tombstone_the_log_forks_as_in_0_2_3() {
    let protocol = PROTOCOL.replace("votes\": last(n) <= t\n", "votes\": true\n");
    let run = REMOVAL.counterexample(&protocol, "agreement");
    assert!(run.iter().any(|step| step.starts_with("remove")), "{run:?}");
}

#[test]
#[ignore = "slow"]
fn if_following_a_rival_ends_a_grant_a_lease_read_is_stale_as_in_0_2_3() {
    let protocol =
        PROTOCOL.replace("binds the node\":", "binds the node\": (exists s: voted(n, disk(n), s, b)) or");
    let run = LEASE_AFTER_REPLACEMENT.counterexample(&protocol, "leases_are_current");
    assert!(run.contains(&"vote[3, 1, 2]".into()), "{run:?}");
}

#[test]
#[ignore = ".ci/full specification"]
fn every_way_of_learning_finds_the_chosen_entry() {
    let includes = |action: &str, arguments: &[u64]| {
        writes(action, arguments)
            || ["campaign", "leader_learns", "leader_recalls", "learn_from_peer", "repair"].contains(&action)
    };
    Instance {
        includes,
        goal: "exists s b: s <= chosen_earlier(b) and learned(s, b) and not chosen(s, b)",
        ..WRITES
    }
    .check();
}

#[test]
#[ignore = ".ci/full specification"]
fn a_restart_and_a_handover_respect_a_lease() {
    let includes = |action: &str, arguments: &[u64]| match (action, arguments) {
        ("propose", [1, ..]) => false,
        ("tick", [1, _])
        | ("grant" | "release", [0 | 1, 1])
        | ("hold_lease", [1, 1, 1])
        | ("restart" | "give_up_lease", [1]) => true,
        _ => writes(action, arguments),
    };
    Instance { includes, goal: "exists b: elapsed < lease_since(b) and 0 < top", ..WRITES }.check();
}

#[test]
#[ignore = ".ci/full specification"]
fn three_ballots_agree() {
    Instance { ballots: 3, ..WRITES }.check();
}

#[test]
#[ignore = ".ci/full specification"]
fn a_voter_is_replaced_by_a_fourth_node() {
    let goal = "exists s b c: chosen(s, c) and basis(s, c) != 0 and b < c and chosen(previous(s), b)";
    let includes = |action: &str, arguments: &[u64]| {
        // Node 3 has no vote in slot 1.
        changes(action, arguments) && !(action == "vote" && arguments[..2] == [3, 1])
    };
    Instance { memberships: &[THREE, REPLACED], ballots: 2, slots: 2, includes, goal }.check();
}

#[test]
#[ignore = ".ci/full specification"]
fn a_voter_with_a_new_disk_is_readmitted_safely() {
    let goal = "exists s b: chosen(s, b) and not quorum n of log(0): voted(n, 0, s, b)";
    let includes = |action: &str, arguments: &[u64]| match (action, arguments) {
        // Node 0 never hears of ballot 2, so every quorum of that ballot includes node 2.
        ("promise", [0, 2]) => false,
        ("replace_disk", [2, _]) => true,
        _ => changes(action, arguments),
    };
    Instance { memberships: &[THREE, READMITTED], ballots: 2, slots: 2, includes, goal }.check();
}

#[test]
#[ignore = ".ci/full specification"]
fn a_read_index_is_current() {
    let includes = |action: &str, arguments: &[u64]| match (action, arguments) {
        ("propose", [_, 2, ..]) | ("confirm", [_, 0]) | ("answer_read", [0, ..]) => false,
        _ => writes(action, arguments) || ["begin_read", "confirm", "answer_read"].contains(&action),
    };
    let goal = "exists r s: answered(r, s) and 0 < previous(s) and was_chosen_before(previous(s), r)";
    Instance { slots: 2, includes, goal, ..WRITES }.check();
}

#[test]
#[ignore = ".ci/full specification"]
fn a_replacement_respects_a_lease() {
    LEASE_AFTER_REPLACEMENT.check();
}
