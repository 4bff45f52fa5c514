//! Proptest strategies for arbitrary messages.

use alloc::vec;
use core::time::Duration;

use bytes::Bytes;
use proptest::{collection::vec as many, prelude::*};

use super::super::INLINE_BYTES;
use crate::{
    core::{DurableState, HeartbeatState, IncarnationState, LogHash, Message, Reported, TransferRejection},
    types::{
        Accepted, Ballot, Change, ChangeRejection, Entry, EntryKind, Incarnation, Member, Membership, NodeId,
        Role, Slot, StorageId,
    },
};

fn any_ballot() -> impl Strategy<Value = Ballot> {
    (any::<u64>(), any::<u64>()).prop_map(|(round, node)| Ballot { round, node: NodeId(node) })
}

fn any_slot() -> impl Strategy<Value = Slot> {
    prop_oneof![0..1_000_u64, any::<u64>()].prop_map(Slot)
}

/// A slot low enough that a run of entries starting there does not overflow.
fn low_slot() -> impl Strategy<Value = Slot> {
    (0..u64::MAX - 1_000).prop_map(Slot)
}

fn any_value() -> impl Strategy<Value = Bytes> {
    // Cover both sides of the threshold above which values are not copied.
    prop_oneof![0..64_usize, INLINE_BYTES - 2..INLINE_BYTES + 3]
        .prop_flat_map(|length| many(any::<u8>(), length).prop_map(Bytes::from))
}

fn any_entry() -> impl Strategy<Value = Entry> {
    let kind = prop_oneof![Just(EntryKind::Noop), Just(EntryKind::Commands), Just(EntryKind::Membership)];
    (kind, any_value()).prop_map(|(kind, payload)| Entry { kind, payload })
}

fn any_accepted() -> impl Strategy<Value = Accepted> {
    (any_ballot(), any_entry()).prop_map(|(ballot, entry)| Accepted { ballot, entry })
}

/// Messages of all kinds.
pub(super) fn any_message() -> impl Strategy<Value = Message> {
    prop_oneof![
        message_of_elections(),
        message_of_the_log(),
        message_of_snapshots(),
        message_of_users(),
        message_of_members(),
    ]
}

fn message_of_snapshots() -> impl Strategy<Value = Message> {
    prop_oneof![
        any_slot().prop_map(|snapshot| Message::Trimmed { snapshot }),
        (any_slot(), any::<u64>()).prop_map(|(upto, offset)| Message::FetchSnapshot { upto, offset }),
        (any_slot(), any::<u64>(), 0..u64::MAX - 10_000, any_value())
            .prop_map(|(upto, total, offset, data)| { Message::SnapshotChunk { upto, total, offset, data } }),
    ]
}

fn message_of_elections() -> impl Strategy<Value = Message> {
    let slot_entries = many((any_slot(), any_accepted()), 0..6);
    prop_oneof![
        (any_ballot(), any_slot()).prop_map(|(ballot, chosen)| Message::Canvass { ballot, chosen }),
        (any_ballot(), any::<bool>(), any_ballot(), any_slot()).prop_map(
            |(ballot, granted, highest, chosen)| {
                Message::CanvassReply { ballot, granted, highest, chosen }
            }
        ),
        (any_ballot(), any_slot(), proptest::option::of(any_ballot()))
            .prop_map(|(ballot, from, released)| Message::Prepare { ballot, from, released }),
        (
            any_ballot(),
            any_slot(),
            any_slot(),
            any_slot(),
            slot_entries,
            proptest::collection::vec(any_slot(), 0..4)
        )
            .prop_map(|(ballot, chosen, first, last, entries, damaged)| {
                let reported = Reported { first, last, entries, damaged };
                Message::Promise { ballot, chosen, reported }
            }),
        (any_ballot(), any_ballot()).prop_map(|(ballot, promised)| Message::Refuse { ballot, promised }),
        (any_ballot(), any_slot(), any_slot(), any::<u64>(), any::<u64>(), any_log_hash()).prop_map(
            |(ballot, start, chosen, round, lease, checkpoint)| Message::Heartbeat {
                ballot,
                start,
                chosen,
                round,
                lease: Duration::from_nanos(lease),
                checkpoint,
            }
        ),
        (
            any_ballot(),
            any::<u64>(),
            any_slot(),
            any_slot(),
            any_slot(),
            any::<(bool, bool)>(),
            (any_log_hash(), any_incarnation_state())
        )
            .prop_map(
                |(ballot, round, received, accepted, chosen, (ready, leased), (checkpoint, life))| {
                    let pulse =
                        HeartbeatState { round, received, accepted, chosen, ready, leased, checkpoint, life };
                    Message::HeartbeatReply { ballot, pulse }
                }
            ),
        (any_ballot(), any_incarnation_state()).prop_map(|(ballot, life)| Message::RolledBack {
            ballot,
            incarnation: life.incarnation,
            lost: life.holds,
        }),
        (any_ballot(), any_slot(), any_slot(), any::<u64>(), any_log_hash()).prop_map(
            |(ballot, start, chosen, round, checkpoint)| Message::Rest {
                ballot,
                start,
                chosen,
                round,
                checkpoint,
            }
        ),
        (any_ballot(), any::<u64>()).prop_map(|(ballot, round)| Message::Rests { ballot, round }),
        (any_ballot(), any_log_hash()).prop_map(|(ballot, right)| Message::Diverged { ballot, right }),
        (any_ballot(), any_slot(), any_slot(), any::<bool>()).prop_map(|(ballot, start, chosen, by_hand)| {
            Message::TakeOver { ballot, start, chosen, by_hand }
        }),
        any::<u64>().prop_map(|request| Message::LeadsOn { request }),
        (any_ballot(), any::<u64>()).prop_map(|(ballot, number)| Message::Drain { ballot, number }),
        (any_ballot(), any::<u64>()).prop_map(|(ballot, number)| Message::Drained { ballot, number }),
        (any::<u64>(), any::<u64>())
            .prop_map(|(request, to)| Message::TransferLeadership { request, to: NodeId(to) }),
        (any::<u64>(), any_transfer_rejection())
            .prop_map(|(request, reason)| Message::TransferRefused { request, reason }),
    ]
}

fn any_durable_state() -> impl Strategy<Value = DurableState> {
    (any_slot(), any_ballot()).prop_map(|(slot, promised)| DurableState { slot, promised })
}

fn any_incarnation_state() -> impl Strategy<Value = IncarnationState> {
    (any::<u64>(), any_durable_state(), any_durable_state()).prop_map(|(incarnation, began, holds)| {
        IncarnationState { incarnation: Incarnation(incarnation), began, holds }
    })
}

fn any_log_hash() -> impl Strategy<Value = LogHash> {
    (any_slot(), any::<u64>()).prop_map(|(slot, hash)| LogHash { slot, hash })
}

fn any_transfer_rejection() -> impl Strategy<Value = TransferRejection> {
    prop_oneof![
        Just(TransferRejection::NoLeader),
        Just(TransferRejection::TooMany),
        any::<u64>().prop_map(|node| TransferRejection::NotVoter { node: NodeId(node) }),
        any::<u64>().prop_map(|node| TransferRejection::UnderWay { to: NodeId(node) }),
    ]
}

fn message_of_the_log() -> impl Strategy<Value = Message> {
    prop_oneof![
        (any_ballot(), any_slot(), low_slot(), many(any_entry(), 0..6), any_slot()).prop_map(
            |(ballot, start, first, entries, chosen)| Message::Accept {
                ballot,
                start,
                first,
                entries,
                chosen
            }
        ),
        (any_ballot(), any_slot(), any_slot()).prop_map(|(ballot, upto, chosen)| Message::Accepted {
            ballot,
            upto,
            chosen
        }),
        (any_slot(), any_slot()).prop_map(|(from, upto)| Message::Learn { from, upto }),
        (low_slot(), many(any_accepted(), 0..6), any_slot())
            .prop_map(|(from, entries, chosen)| { Message::Learned { from, entries, chosen } }),
    ]
}

fn message_of_users() -> impl Strategy<Value = Message> {
    prop_oneof![
        (any_ballot(), any::<u64>(), 0..u64::MAX - 10, many(any_value(), 0..6)).prop_map(
            |(ballot, life, first, commands)| {
                Message::Forward { ballot, incarnation: Incarnation(life), first, commands }
            }
        ),
        (any_ballot(), any::<u64>(), any::<u64>()).prop_map(|(ballot, life, expected)| Message::Forwarded {
            ballot,
            incarnation: Incarnation(life),
            expected
        }),
        any::<u64>().prop_map(|token| Message::ReadIndex { token }),
        (any::<u64>(), proptest::option::of(any_slot()))
            .prop_map(|(token, slot)| Message::ReadIndexReply { token, slot }),
        (any_ballot(), any_slot(), any_slot()).prop_map(|(ballot, start, chosen)| Message::Chosen {
            ballot,
            start,
            chosen
        }),
    ]
}

fn message_of_members() -> impl Strategy<Value = Message> {
    prop_oneof![
        (any::<u64>(), any::<u64>(), many(any_change(), 0..4), any::<bool>()).prop_map(
            |(token, expected, changes, force)| Message::ChangeMembership { token, expected, changes, force }
        ),
        (any::<u64>(), proptest::result::maybe_ok(any_membership(), any_change_rejection()))
            .prop_map(|(token, result)| Message::MembershipChanged { token, result }),
        (any_slot(), any_membership()).prop_map(|(at, membership)| Message::NotAdmitted { at, membership }),
        (any_slot(), any_membership()).prop_map(|(at, membership)| Message::Members { at, membership }),
    ]
}

fn any_node() -> impl Strategy<Value = NodeId> {
    any::<u64>().prop_map(NodeId)
}

fn any_membership() -> impl Strategy<Value = Membership> {
    let member = (any_node(), "[a-z]{0,200}", proptest::option::of(any::<u64>())).prop_map(
        |(node, address, storage)| Member { storage: storage.map(StorageId), ..Member::voter(node, address) },
    );
    many(member, 0..4).prop_map(Membership::new)
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        (any_node(), "[a-z]{0,200}").prop_map(|(node, address)| Change::AddLearner { node, address }),
        any_node().prop_map(|node| Change::Remove { node }),
    ]
}

fn any_change_rejection() -> impl Strategy<Value = ChangeRejection> {
    prop_oneof![
        Just(ChangeRejection::UnderWay),
        any_node().prop_map(|node| ChangeRejection::WrongRole { node, role: Role::Learner }),
        many(any_node(), 0..4).prop_map(|nodes| ChangeRejection::Unreachable { nodes }),
    ]
}
