use alloc::{sync::Arc, vec, vec::Vec};
use core::time::Duration;

use super::*;
use crate::{
    core::{Config, DurableState, Input, Message, Output, Replica, Start, Tombstone},
    peers::{Beat, Echo, Peers},
    types::{
        Accepted, Ballot, ChosenMembership, Entry, GroupId, GroupIdentity, HardState, Identity, Incarnation,
        Member, Membership, NodeId, Slot, StorageId, Time,
    },
};

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u32) -> Time {
    Time::at(SECOND * seconds)
}

/// Voters 1 to 3 with these disks, where zero is an unrecorded disk.
fn members(disks: [u64; 3], identity: Option<u64>) -> Membership {
    let member = |(node, disk)| Member {
        storage: (disk > 0).then_some(StorageId(disk)),
        ..Member::voter(NodeId(node), "")
    };
    let mut membership = Membership::new((1..).zip(disks).map(member));
    identity.into_iter().for_each(|identity| membership.identify(GroupIdentity(identity)));
    membership
}

/// Node 3's screen and replica.
struct Node(Screen, Replica, Time);

impl Node {
    /// `membership` was chosen in `slot`, the last one.
    fn with(slot: u64, membership: Membership, is_strict: bool) -> Self {
        Self::sharing(Arc::default(), slot, membership, is_strict)
    }

    /// One of the groups of the node that has this `history`.
    fn sharing(history: Arc<DiskHistory>, slot: u64, membership: Membership, is_strict: bool) -> Self {
        let slot = Slot(slot);
        let identity = Identity { node: NodeId(3), storage: StorageId(30), ..Identity::default() };
        let first_election = FirstElection::new(identity, &membership, is_strict, SECOND, history, at(0));
        let start = Start {
            identity,
            membership: ChosenMembership { at: slot, ballot: Ballot::ZERO, membership },
            hard_state: HardState { chosen: slot, membership: slot, ..HardState::default() },
            group: GroupId(1),
            incarnation: Incarnation(1),
            seed: 1,
            trimmed: Slot::ZERO,
            snapshot: None,
            tail: vec![],
            damaged: vec![],
        };
        Self(Screen::new(first_election), Replica::new(Config::default(), start, at(0)), at(0))
    }

    /// An empty initial member that has reached nodes 1 and 2.
    fn empty(is_strict: bool) -> Self {
        Self::empty_sharing(Arc::default(), is_strict)
    }

    fn empty_sharing(history: Arc<DiskHistory>, is_strict: bool) -> Self {
        let mut node = Self::sharing(history, 0, members([0; 3], None), is_strict);
        for peer in [1, 2] {
            assert!(node.0.on_reached(&node.1, NodeId(peer), StorageId(peer * 10)));
            node.1.step(at(0), Input::PeerAlive(NodeId(peer)));
        }
        node
    }

    /// An empty initial member that has removed the groups with the identities 6 and 7, and has reached node 4 too.
    fn after_removal() -> Self {
        let mut node = Self::empty(false);
        let mut tombstone = Tombstone::default();
        for identity in [6, 7] {
            tombstone
                .add(Some(GroupIdentity(identity)), DurableState { slot: Slot(5), promised: Ballot::ZERO });
        }
        node.1.inherit(tombstone);
        node.0.on_reached(&node.1, NodeId(4), StorageId(40));
        node
    }

    /// The same after both other initial voters have reported an empty log.
    fn bootstrapping_again() -> Self {
        let mut node = Self::after_removal();
        node.hears_commit_index((1, 10), 0);
        node.hears_commit_index((2, 20), 0);
        node
    }

    fn receive(&mut self, (from, disk): (u64, u64), message: Message) -> Verdict {
        let from = NodeId(from);
        let storage = StorageId(disk);
        let verdict = self.0.check(&self.1, self.2, (from, storage), &message);
        if matches!(verdict, Verdict::Deliver | Verdict::Answer) {
            self.1.step(self.2, Input::Message { from, storage, message });
        }
        verdict
    }

    /// Runs the replica until `seconds`, as its host does. Returns whether it has campaigned.
    fn campaigns_by(&mut self, seconds: u32) -> bool {
        while self.2 < at(seconds) {
            self.2 = self.2.plus(SECOND / 10);
            let is_held = self.0.first_election.poll(&self.1, self.2);
            self.1.hold_elections(self.2, is_held);
            self.1.step(self.2, Input::Tick);
            while let Some(output) = self.1.poll() {
                if let Output::Persist { id, .. } = output {
                    self.1.step(self.2, Input::Persisted(id));
                }
            }
        }
        self.1.has_campaigned()
    }

    fn waits_for(&self) -> Vec<u64> {
        self.0.first_election.absent_members(&self.1, self.2).iter().map(|(node, _)| node.0).collect()
    }

    fn obeys(&mut self, from: (u64, u64)) -> bool {
        let ballot = Ballot { round: 1, node: NodeId(from.0) };
        self.receive(from, Message::Chosen { ballot, start: Slot(1), chosen: Slot::ZERO }) == Verdict::Deliver
    }

    fn calls_foreign(&mut self, from: (u64, u64), slot: u64, membership: Membership) -> bool {
        let verdict = self.receive(from, Message::Members { at: Slot(slot), membership });
        matches!(verdict, Verdict::Report(Sighting { foreign: Some(_), .. }))
    }

    fn hears_commit_index(&mut self, from: (u64, u64), chosen: u64) {
        self.receive(
            from,
            Message::Learned { from: Slot(chosen + 1), entries: vec![], chosen: Slot(chosen) },
        );
    }

    /// Whether it would vote for an empty node 2, and count that node's vote for itself.
    fn bootstraps(&mut self) -> (bool, bool) {
        let ballot = Ballot { round: 1, node: NodeId(2) };
        let chosen = Slot::ZERO;
        let request = self.receive((2, 20), Message::Canvass { ballot, chosen });
        let grant =
            self.receive((2, 20), Message::CanvassReply { ballot, granted: true, highest: ballot, chosen });
        (request == Verdict::Deliver, grant == Verdict::Deliver)
    }
}

#[test]
fn after_a_removal_no_entry_is_stored_until_the_group_is_known() {
    let ballot = Ballot { round: 1, node: NodeId(1) };
    let first = Slot(1);
    let chosen = Slot::ZERO;
    let accept = Message::Accept { ballot, first, entries: vec![Entry::NOOP], start: first, chosen };
    let entries = vec![Accepted { ballot, entry: Entry::NOOP }];
    for message in [accept, Message::Learned { from: first, entries, chosen: first }] {
        let mut node = Node::after_removal();
        assert!(node.obeys((1, 10)));
        assert_eq!(node.receive((1, 10), message.clone()), Verdict::Drop);
        assert!(!node.calls_foreign((1, 10), 4, members([10, 20, 30], Some(7))));
        assert_eq!(node.receive((1, 10), message.clone()), Verdict::Deliver);
        assert_eq!(Node::bootstrapping_again().receive((1, 10), message), Verdict::Deliver);
    }
}

#[test]
fn only_an_initial_voter_leads_back_to_a_removed_group() {
    let presentation =
        |identity| Message::Members { at: Slot(4), membership: members([10, 20, 30], Some(identity)) };
    let mut node = Node::after_removal();
    assert_eq!(node.receive((4, 40), presentation(7)), Verdict::Drop);
    assert!(!node.obeys((4, 40)));
    assert_eq!(node.receive((1, 10), presentation(7)), Verdict::Deliver);
    assert_eq!(node.receive((4, 40), presentation(7)), Verdict::Deliver);
    assert!(node.obeys((4, 40)));
    assert_eq!(Node::after_removal().receive((4, 40), presentation(8)), Verdict::Deliver);
}

#[test]
fn a_removed_group_is_foreign_once_all_initial_voters_are_empty() {
    let mut node = Node::bootstrapping_again();
    assert!(node.obeys((1, 10)) && !node.obeys((4, 40)));
    assert!(node.calls_foreign((4, 40), 4, members([10, 20, 30], Some(7))) && !node.obeys((4, 40)));
    assert!(!node.calls_foreign((1, 10), 2, members([10, 20, 30], Some(8))));

    let mut node = Node::bootstrapping_again();
    assert!(!node.calls_foreign((4, 40), 0, members([0; 3], None)) && node.obeys((4, 40)));
}

#[test]
fn an_unlisted_disk_is_obeyed_only_after_it_has_presented_the_identity() {
    let mut node = Node::with(5, members([10, 20, 30], Some(7)), false);
    assert!(node.obeys((1, 10)) && !node.obeys((1, 11)) && !node.obeys((4, 40)));
    assert!(node.calls_foreign((1, 11), 9, members([11, 21, 31], Some(8))));
    assert!(node.obeys((1, 10)) && !node.obeys((1, 11)));
    assert!(!node.calls_foreign((1, 12), 9, members([12, 22, 30], Some(7))));
    assert!(node.obeys((1, 12)) && node.obeys((2, 22)));
}

#[test]
fn a_listed_disk_that_was_bootstrapped_again_is_not_obeyed() {
    let mut node = Node::with(5, members([10, 20, 30], Some(7)), false);
    assert!(node.calls_foreign((1, 10), 1, members([10, 0, 0], Some(8))));
    assert!(!node.obeys((1, 10)));
}

#[test]
fn a_membership_without_an_identity_is_foreign_unless_it_is_older() {
    let mut node = Node::with(5, members([10, 20, 30], Some(7)), false);
    assert!(!node.calls_foreign((4, 40), 4, members([10, 20, 0], None)) && !node.obeys((4, 40)));
    assert!(node.calls_foreign((4, 40), 5, members([0; 3], None)));
}

#[test]
fn a_group_of_an_earlier_release_recognizes_a_second_bootstrap_by_its_disks() {
    let mut node = Node::with(5, members([10, 20, 30], None), false);
    assert!(node.calls_foreign((1, 11), 9, members([11, 0, 0], Some(8))) && !node.obeys((1, 11)));
    let mut readmitted = members([12, 20, 30], Some(7));
    readmitted.members[0].first_round = 1 << 20;
    assert!(!node.calls_foreign((1, 12), 9, readmitted) && node.obeys((1, 12)));
}

#[test]
fn an_empty_replica_adopts_only_the_identity_of_a_node_that_it_has_reached() {
    let mut node = Node::empty(false);
    let production = Message::Members { at: Slot(5), membership: members([11, 21, 31], Some(8)) };
    assert!(matches!(node.receive((1, 11), production), Verdict::Report(Sighting { foreign: None, .. })));
    assert!(!node.obeys((1, 11)));
    assert!(!node.calls_foreign((1, 10), 5, members([10, 20, 0], Some(7))) && node.obeys((1, 10)));
    assert!(node.calls_foreign((2, 20), 5, members([0, 20, 0], Some(9))) && !node.obeys((2, 20)));
}

#[test]
fn a_joining_replica_keeps_to_the_first_group_that_asks_unless_it_is_strict() {
    let mut node = Node::with(0, Membership::default(), false);
    assert!(!node.calls_foreign((1, 10), 5, members([10, 20, 0], Some(7))));
    assert!(node.obeys((2, 20)) && !node.obeys((2, 21)));
    assert!(!Node::with(0, Membership::default(), true).obeys((1, 10)));
}

#[test]
fn an_empty_replica_does_not_bootstrap_once_a_peer_has_reported_the_group() {
    for (reported, expected) in [(0, (true, true)), (5, (false, false))] {
        let mut node = Node::empty(false);
        assert_eq!(node.bootstraps(), (false, false), "node 1 has not answered");
        node.hears_commit_index((1, 10), reported);
        assert_eq!(node.bootstraps(), expected);
    }
}

#[test]
fn a_voter_that_has_not_answered_is_awaited_unless_the_disk_is_a_member_elsewhere() {
    // The disks that another group lists, whether the node is strict, whether node 1 is up, and whether it is awaited.
    let cases = [
        ([0; 3], false, true, true),
        ([0; 3], false, false, true),
        ([0; 3], true, false, true),
        ([10, 20, 31], false, false, true),
        ([10, 20, 30], false, true, false),
        ([10, 20, 30], false, false, false),
        ([10, 20, 30], true, true, true),
        ([10, 20, 30], true, false, false),
    ];
    for case @ (disks, is_strict, is_up, is_awaited) in cases {
        let history = Arc::<DiskHistory>::default();
        Node::sharing(history.clone(), 5, members(disks, Some(7)), is_strict).campaigns_by(1);
        let mut node = Node::empty_sharing(history, is_strict);
        node.hears_commit_index((2, 20), 0);
        assert_eq!(node.bootstraps(), (false, false));
        assert_eq!(node.waits_for(), [], "nodes that start together raise no alarm");
        node.2 = at(100);
        if !is_up {
            node.1.step(at(100), Input::PeerSilent(NodeId(1)));
        }
        assert_eq!(node.bootstraps(), (!is_awaited, !is_awaited), "{case:?}");
        assert_eq!(node.waits_for(), Vec::from_iter(is_awaited.then_some(1)), "{case:?}");
    }
}

#[test]
fn a_voter_that_is_down_is_not_awaited_once_a_leader_has_written_the_first_entry() {
    let ballot = Ballot { round: 1, node: NodeId(2) };
    let first = Slot(1);
    let chosen = Slot::ZERO;
    let entries = vec![crate::core::batch::encode(ballot, &[])];
    let here = Message::Accept { ballot, start: first, first, entries, chosen };
    let at_a_peer = Message::Learned { from: Slot(2), entries: vec![], chosen };
    for message in [here, at_a_peer] {
        let mut node = Node::empty(true);
        node.1.step(at(0), Input::PeerSilent(NodeId(1)));
        assert_eq!(node.bootstraps(), (false, false));
        node.receive((2, 20), message);
        assert_eq!(node.bootstraps(), (true, true));
    }
}

fn alone() -> Membership {
    Membership::new([Member::voter(NodeId(3), "")])
}

/// The membership of a cluster that lists node 3 with this disk and this address.
fn listing(disk: u64, address: &str) -> Message {
    let mut membership = members([10, 20, disk], Some(7));
    membership.members[2].address = address.into();
    Message::Members { at: Slot(50), membership }
}

#[test]
fn a_sole_initial_member_gives_way_to_former_peers_and_to_nobody_else() {
    for (disk, address, is_former) in [(31, "", true), (31, "production", false), (0, "", false)] {
        let mut early = Node::with(0, alone(), false);
        assert!(!early.campaigns_by(1));
        assert_eq!(early.receive((1, 10), listing(disk, address)) == Verdict::Deliver, is_former);
        assert_eq!(early.campaigns_by(3), !is_former);
        assert_eq!(early.campaigns_by(100), !is_former);
        assert_eq!(early.waits_for(), Vec::from_iter(is_former.then_some(1)));

        for has_identity in [false, true] {
            let mut late = Node::with(0, alone(), false);
            has_identity.then(|| late.1.propose_identity(GroupIdentity(8)));
            assert!(late.campaigns_by(if has_identity { 10 } else { 2 }));
            assert_eq!(matches!(late.receive((1, 10), listing(disk, address)), Verdict::Halt(_)), is_former);
        }
    }
}

#[test]
fn a_stray_node_delays_a_sole_initial_member_only_once() {
    let mut node = Node::with(0, alone(), false);
    for second in 1..=3 {
        assert_eq!(node.campaigns_by(second), second == 3);
        node.receive((1, 10), listing(31, "production"));
    }
}

#[test]
fn several_empty_initial_members_hold_no_election_if_a_later_member_lists_them() {
    for (disk, address, is_former) in [(31, "", true), (31, "production", false), (0, "", false)] {
        let mut node = Node::empty(true);
        node.hears_commit_index((1, 10), 0);
        node.hears_commit_index((2, 20), 0);
        assert!(node.0.first_election.poll(&node.1, at(1)));
        assert_eq!(node.bootstraps(), (false, false), "the wait is not over");
        assert!(matches!(node.receive((4, 40), listing(disk, address)), Verdict::Report(_)));
        assert_eq!(node.0.first_election.poll(&node.1, at(100)), is_former);
        assert_eq!(
            node.0.first_election.former_peer(&node.1, at(100)).map(|it| it.0),
            is_former.then_some(NodeId(4))
        );
        assert_eq!(node.bootstraps(), (!is_former, !is_former));
    }
}

#[test]
fn a_strict_replica_without_a_leader_introduces_itself_to_a_voter_that_connects() {
    let mut node = Node::with(5, members([10, 20, 30], Some(7)), true);
    assert!(node.0.on_connected(&node.1, NodeId(1)) && !node.0.on_connected(&node.1, NodeId(4)));
    assert!(node.obeys((2, 20)));
    assert!(!node.0.on_connected(&node.1, NodeId(1)));
}

#[test]
fn a_later_member_does_not_hold_up_a_cluster_that_exists() {
    let history = Arc::<DiskHistory>::default();
    let mut added = Node::empty_sharing(history.clone(), true);
    added.receive((4, 40), listing(31, ""));
    assert!(added.0.first_election.poll(&added.1, at(10)));

    let mut running = Node::sharing(history, 5, members([10, 20, 30], Some(8)), true);
    assert!(matches!(running.receive((4, 40), listing(31, "")), Verdict::Report(_)));
    assert!(!running.0.first_election.poll(&running.1, at(10)));
    assert!(!added.0.first_election.poll(&added.1, at(10)));
}

#[test]
fn former_peers_of_one_group_keep_the_others_from_bootstrapping_only_on_a_strict_node() {
    for is_strict in [false, true] {
        let history = Arc::<DiskHistory>::default();
        let [mut first, mut second] = [(); 2].map(|()| Node::sharing(history.clone(), 0, alone(), is_strict));
        first.receive((1, 10), listing(31, ""));
        assert_eq!(second.campaigns_by(10), !is_strict);
    }
}

fn echo_of(incarnation: u64) -> Beat {
    let echo = Echo { incarnation: Incarnation(incarnation), sent_micros: 0, held_micros: 0 };
    Beat { incarnation: Incarnation(1), sent_micros: 0, echo: Some(echo) }
}

#[test]
fn a_disk_is_a_peer_if_it_echoes_this_incarnation_and_is_not_in_a_foreign_group() {
    let mut contacts = Contacts::new(&Config::default(), Incarnation(5));
    let node = NodeId(2);
    let disk = StorageId(20);
    let heard =
        [4, 5, 5].map(|incarnation| contacts.heard((node, disk), echo_of(incarnation), at(0), || false));
    assert_eq!(
        heard.map(|heard| (heard.is_peer, heard.echo.is_some())),
        [(false, true), (true, true), (true, false)]
    );
    let foreign = Some(members([10, 20, 0], Some(8)));
    let leader = Sighting { node: NodeId(1), storage: StorageId(10), foreign };
    assert!(contacts.sighted(GroupId(1), leader, at(1)).is_some_and(|stranger| stranger.is_foreign));
    assert!(!contacts.is_peer((node, disk), at(2), || false));
    assert!(contacts.is_peer((node, disk), at(99), || false) && contacts.strangers(at(99)).is_empty());
}

#[test]
fn unlisted_nodes_reach_each_other_after_any_restarts_although_only_one_sends_beats() {
    let disks = [(NodeId(1), StorageId(10)), (NodeId(2), StorageId(20))];
    let mut incarnation = 0;
    let mut start = || {
        incarnation += 1;
        let peers = Peers::new(Incarnation(incarnation), SECOND, SECOND, at(0));
        (Contacts::new(&Config::default(), Incarnation(incarnation)), peers)
    };
    let mut nodes = [start(), start()];
    for restarted in [&[][..], &[0], &[1], &[0, 1], &[]] {
        restarted.iter().for_each(|node| nodes[*node] = start());
        // The first node is a former member, which the other does not monitor.
        nodes[0].1.watch([NodeId(2)], at(0));
        for _ in 0..2 {
            let mut in_flight = nodes[0].1.beats(at(0)).pop().map(|(_, beat)| beat);
            for to in [1, 0, 1, 0] {
                let Some(beat) = in_flight else { break };
                let (contacts, peers) = &mut nodes[to];
                let heard = contacts.heard(disks[1 - to], beat, at(0), || false);
                if heard.is_peer {
                    peers.heard(disks[1 - to].0, beat, at(0));
                }
                in_flight = heard.echo;
            }
            assert_eq!(in_flight, None, "the replies must end");
        }
        assert!(nodes[0].0.is_peer(disks[1], at(0), || false), "after restarting {restarted:?}");
        assert!(nodes[1].0.is_peer(disks[0], at(0), || false), "after restarting {restarted:?}");
    }
}

#[test]
fn an_unreached_node_is_reported_once_and_only_if_it_stays_unreached() {
    let mut contacts = Contacts::new(&Config::default(), Incarnation(5));
    let node = NodeId(2);
    let storage = StorageId(20);
    let mut sighted = |now| contacts.sighted(GroupId(1), Sighting { node, storage, foreign: None }, at(now));
    assert_eq!([0, 4, 5, 6].map(|now| sighted(now).is_some()), [false, false, true, false]);
    assert_eq!(contacts.strangers(at(7)).len(), 1);
    contacts.heard((node, storage), echo_of(5), at(7), || false);
    assert_eq!(contacts.strangers(at(7)), []);
}

#[test]
fn a_new_replica_that_has_accepted_the_chosen_entry_answers_a_pre_vote() {
    let mut node = Node::empty(false);
    let ballot = Ballot { round: 1, node: NodeId(1) };
    let entries = vec![];
    node.receive((1, 10), Message::Learned { from: Slot(2), entries, chosen: Slot(1) });
    node.receive((2, 20), Message::Learned { from: Slot(1), entries: vec![], chosen: Slot::ZERO });
    let pre_vote = Message::Canvass { ballot: Ballot { round: 2, node: NodeId(2) }, chosen: Slot::ZERO };
    assert_eq!(node.receive((2, 20), pre_vote.clone()), Verdict::Drop);
    let entries = vec![crate::core::batch::encode(ballot, &[])];
    node.receive(
        (1, 10),
        Message::Accept { ballot, start: Slot(1), first: Slot(1), entries, chosen: Slot::ZERO },
    );
    assert_eq!(node.receive((2, 20), pre_vote), Verdict::Deliver);
}

#[test]
fn only_admitted_disks_can_show_that_a_database_is_foreign() {
    for (disk, is_foreign) in [(20, true), (21, false)] {
        let Node(_, mut replica, _) = Node::with(1, members([10, 20, 30], Some(7)), false);
        replica.distrust_state(Slot(9));
        for second in 0..20 {
            replica.step(at(second), Input::Tick);
            while replica.poll().is_some() {}
            for (from, disk) in [(1, 10), (2, disk)] {
                let beyond_log =
                    Message::SnapshotChunk { upto: Slot(9), total: u64::MAX - 1, offset: 0, data: "".into() };
                replica.step(
                    at(second),
                    Input::Message { from: NodeId(from), storage: StorageId(disk), message: beyond_log },
                );
            }
        }
        assert_eq!(replica.is_state_foreign(), is_foreign);
    }
}

#[test]
fn an_unlisted_disk_presents_the_identity_to_a_peer_that_asks_for_entries() {
    let [mut donor, mut lagging] = [5, 1].map(|slot| Node::with(slot, members([10, 0, 0], Some(7)), false));
    assert!(!lagging.obeys((2, 20)));
    donor.receive((1, 10), Message::Learn { from: Slot(2), upto: Slot(5) });
    while let Some(output) = donor.1.poll() {
        if let Output::Send { message, .. } = output {
            lagging.receive((2, 20), message);
        }
    }
    assert!(lagging.obeys((2, 20)));
}

#[test]
fn without_a_removal_an_empty_replica_obeys_any_node_that_it_has_reached() {
    let mut node = Node::empty(false);
    node.0.on_reached(&node.1, NodeId(4), StorageId(40));
    assert!(node.obeys((4, 40)));
}
