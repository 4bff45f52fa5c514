//! No node gets a vote before it has the state, however short the log is.

use paxos::{Change, ChangeRejection, NodeId, core::Standing};

use super::*;
use crate::scenarios::{changed, remove};

/// Lets time pass while no snapshot can be transferred.
fn pass_without_chunks(rig: &mut Rig, nodes: &[u64]) {
    rig.pass_for_where(nodes, 1_000, |packet| !is_chunk(packet));
}

/// n1 has trimmed its log, and n2 is a learner that is waiting for the snapshot.
fn with_empty_learner(config: Config) -> Rig {
    let mut rig = led_by(1, 1, config);
    write(&mut rig, 1, 3);
    take_snapshot(&mut rig, 1);
    rig.join(2);
    rig.change(1, &[Change::AddLearner { node: NodeId(2), address: "n2".into() }], false);
    pass_without_chunks(&mut rig, &[1, 2]);
    rig
}

#[track_caller]
fn assert_behind(rig: &mut Rig, change: &Change, node: u64) {
    let token = rig.change(1, std::slice::from_ref(change), false);
    let nodes = vec![NodeId(node)];
    assert_eq!(rig.ending(token), Some(Ending::Refused(ChangeRejection::Behind { nodes })));
}

#[test]
fn a_learner_is_promoted_or_replaces_a_voter_only_after_it_has_the_snapshot() {
    let replace = Change::Replace { node: NodeId(1), by: NodeId(2), address: String::new() };
    for change in [Change::Promote { node: NodeId(2) }, replace] {
        let mut rig = with_empty_learner(on_request());
        assert_behind(&mut rig, &change, 2);
        rig.pass(3_000);
        let token = rig.change(1, &[change], false);
        rig.pass(1_000);
        assert!(changed(&rig, token));
        assert_eq!(rig.applied(2).len(), 3);
    }
}

#[test]
fn automatic_promotion_waits_for_the_snapshot() {
    let mut rig = with_empty_learner(Config { promote_learners: true, ..on_request() });
    assert_eq!(rig.membership().voters().count(), 1);
    rig.pass(3_000);
    assert_eq!(rig.status(2).standing, Standing::Voter);
}

#[test]
fn a_new_disk_is_readmitted_only_after_it_has_the_snapshot() {
    let mut rig = Rig::with_storage_pinning(3, on_request());
    rig.elect(1);
    write(&mut rig, 1, 3);
    rig.pass(1_000);
    for node in [1, 2] {
        take_snapshot(&mut rig, node);
    }
    let version = rig.membership().version;
    rig.lose_disk(3);
    rig.restart(3);
    pass_without_chunks(&mut rig, &[1, 2, 3]);
    assert_eq!(rig.membership().version, version);
    rig.pass(3_000);
    assert_eq!(rig.membership().version, version + 1);
}

#[test]
fn a_voter_that_has_the_log_but_lost_its_state_does_not_count_for_a_new_quorum() {
    let mut rig = led_by(1, 3, on_request());
    write(&mut rig, 1, 3);
    rig.pass(200);
    for node in 1..=3 {
        take_snapshot(&mut rig, node);
    }
    rig.flush(3);
    rig.crash(3);
    rig.lose_snapshots(3, Slot::ZERO);
    rig.restart(3);
    pass_without_chunks(&mut rig, &[1, 2, 3]);
    assert_behind(&mut rig, &remove(2), 3);
}
