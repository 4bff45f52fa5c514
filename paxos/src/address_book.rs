//! The addresses of a node's peers, across all of its groups.
//!
//! Pure, like the [`core`](crate::core). A driver owns one [`AddressBook`] per node, feeds it every
//! [`Output::Membership`](crate::core::Output::Membership) and [`Output::Peers`](crate::core::Output::Peers)
//! of its replicas, and passes the resulting addresses to its transport. A replica can send only to those
//! addresses, so a joining node cannot send anything until it has learned who the members are.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use crate::{
    support::SmallMap,
    types::{GroupId, Member, Membership, NodeId},
};

/// How many former members stay reachable.
const MAX_DEPARTED: usize = 16;

/// The members of a node's groups, and their addresses.
///
/// Every update returns whether [`members`](Self::members) or [`reached`](Self::reached) changed. A node may
/// have many groups with the same few members, so adding such a group only costs a lookup per member.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    in_force: SmallMap<GroupId, Membership>,
    /// Newer memberships that may still take effect.
    pending: SmallMap<GroupId, Membership>,
    /// Former members and their last addresses, oldest first: those that have left since this node started,
    /// and those that have contacted it after leaving. They stay reachable so that they can learn of their
    /// removal.
    departed: Vec<(NodeId, String)>,
    /// Addresses that override those in the memberships.
    hints: BTreeMap<NodeId, String>,
    /// The old and the new address of each member's last move, which the groups record one after another.
    moves: SmallMap<NodeId, (String, String)>,
    /// Derived from the fields above by `refresh`.
    members: BTreeMap<NodeId, String>,
    reached: BTreeMap<NodeId, String>,
}

impl AddressBook {
    /// Records the membership that is now in effect for `group` on this node.
    pub fn put_in_force(&mut self, group: GroupId, membership: Membership) -> bool {
        // A node that is catching up replays old memberships, whose addresses may be out of date.
        let is_over = |heard: &Membership| heard.version <= membership.version;
        if self.pending.get(&group).is_some_and(is_over) {
            self.pending.remove(&group);
        } else if !self.in_force.contains_key(&group) && self.has_all_of(&membership) {
            self.in_force.insert(group, membership);
            return false;
        }
        if let Some(before) = self.in_force.insert(group, membership.clone()) {
            self.replace(before, &membership);
        }
        self.refresh()
    }

    fn replace(&mut self, before: Membership, membership: &Membership) {
        let address = |of: &Membership, node| of.member(node).map(|member| member.address.clone());
        // An address change in the membership is newer than any hint for that node.
        self.hints.retain(|node, _| address(&before, *node) == address(membership, *node));
        for member in before.members {
            match address(membership, member.node) {
                None => self.depart(member.node, member.address),
                Some(new) if new == member.address => {}
                Some(new) => _ = self.moves.insert(member.node, (member.address, new)),
            }
        }
    }

    /// Records that the former member `node` has contacted this node from `address`.
    pub fn note_departed(&mut self, node: NodeId, address: String) -> bool {
        self.depart(node, address);
        self.refresh()
    }

    fn depart(&mut self, node: NodeId, address: String) {
        let departed = (node, address);
        if self.departed.contains(&departed) {
            return;
        }
        self.departed.retain(|(known, _)| *known != node);
        self.departed.push(departed);
        let surplus = self.departed.len().saturating_sub(MAX_DEPARTED);
        self.departed.drain(..surplus);
    }

    /// Sets addresses that override those in the memberships. Replaces all earlier hints.
    pub fn set_hints(&mut self, hints: BTreeMap<NodeId, String>) -> bool {
        self.hints = hints;
        self.refresh()
    }

    #[cfg(feature = "runtime")]
    pub(crate) const fn hints(&self) -> &BTreeMap<NodeId, String> {
        &self.hints
    }

    /// Keeps only the hints for the nodes that match the predicate.
    pub fn keep_hints(&mut self, of: impl Fn(NodeId) -> bool) -> bool {
        self.hints.retain(|node, _| of(*node));
        self.refresh()
    }

    /// Whether node `own` is in a group that has other members, or whose members it does not know yet.
    pub fn needs_peers(&self, own: NodeId) -> bool {
        let has_others = |membership: &Membership| {
            let mut members = membership.members.iter();
            membership.version == 0 || members.any(|member| member.node != own)
        };
        self.in_force.values().any(has_others)
    }

    /// Records the latest known membership of `group` that is not yet in effect on this node.
    pub fn hear_of(&mut self, group: GroupId, membership: Membership) -> bool {
        self.pending.insert(group, membership);
        self.refresh()
    }

    /// Forgets a group that this node no longer hosts.
    pub fn forget(&mut self, group: GroupId) -> bool {
        self.pending.remove(&group);
        self.in_force.remove(&group);
        self.refresh()
    }

    /// Like [`forget`](Self::forget), but the group's members stay reachable as former members. If this node joins the
    /// group again, it must speak first: a quiesced leader does not notice a new replica in an old process.
    #[cfg(feature = "runtime")]
    pub(crate) fn leave(&mut self, group: GroupId) -> bool {
        let before = self.members.clone();
        let has_changed = self.forget(group);
        for (node, address) in before {
            if !self.members.contains_key(&node) {
                self.depart(node, address);
            }
        }
        self.refresh() || has_changed
    }

    /// The members of all groups, possibly including this node, with their addresses. These are the nodes
    /// that the failure detector monitors.
    pub const fn members(&self) -> &BTreeMap<NodeId, String> {
        &self.members
    }

    /// The nodes that the transport connects to: all members, nodes with a hint, and recently removed
    /// members, which may still send requests or hold entries that this node needs.
    pub const fn reached(&self) -> &BTreeMap<NodeId, String> {
        &self.reached
    }

    /// Whether all current and former members are already known at the same addresses. If so, adding the
    /// membership changes nothing, regardless of which group's address takes precedence.
    fn has_all_of(&self, membership: &Membership) -> bool {
        let is_in = |all: &BTreeMap<NodeId, String>, member: &Member| {
            all.get(&member.node).is_some_and(|address| *address == member.address)
        };
        let mut members = membership.members.iter();
        let mut left = membership.left.iter();
        members.all(|member| is_in(&self.members, member)) && left.all(|member| is_in(&self.reached, member))
    }

    /// Recomputes `members` and `reached`, and returns whether either changed.
    fn refresh(&mut self) -> bool {
        let all = || self.in_force.values().chain(self.pending.values());
        let entry = |member: &Member| (member.node, member.address.clone());
        // A member may have moved before a pending membership removed it.
        let current = self.in_force.iter().flat_map(|(group, of)| {
            let left = self.pending.get(group).map_or(&[][..], |next| &next.left);
            of.members.iter().map(|member| left.iter().find(|it| it.node == member.node).unwrap_or(member))
        });
        let mut members = BTreeMap::new();
        members.extend(current.chain(self.pending.values().flat_map(|of| &of.members)).map(entry));
        self.moves.retain(|node, (_, new)| {
            let mut latest = self.in_force.iter().map(|(group, of)| self.pending.get(group).unwrap_or(of));
            latest.any(|of| of.member(*node).is_some_and(|member| member.address == *new))
        });
        for (node, (old, new)) in &self.moves {
            if members.get(node) == Some(old) {
                members.insert(*node, new.clone());
            }
        }
        let left = all().flat_map(|of| &of.left).map(entry);
        let mut reached = BTreeMap::new();
        reached.extend(left.chain(self.departed.iter().cloned()));
        reached.extend(members.clone());
        reached.extend(self.hints.clone());
        let is_changed = members != self.members || reached != self.reached;
        self.members = members;
        self.reached = reached;
        is_changed
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn membership(version: u64, members: &[(u64, &str)]) -> Membership {
        let member = |(node, address): &(u64, &str)| Member::voter(NodeId(*node), *address);
        Membership { version, ..Membership::new(members.iter().map(member)) }
    }

    fn book(in_force: Membership) -> AddressBook {
        let mut book = AddressBook::default();
        book.put_in_force(GROUP, in_force);
        book
    }

    fn address(book: &AddressBook, node: u64) -> Option<String> {
        book.reached().get(&NodeId(node)).cloned()
    }

    #[test]
    fn a_pending_membership_overrides_addresses_until_it_or_a_later_one_takes_effect() {
        let mut book = book(membership(1, &[(1, "old")]));
        book.hear_of(GROUP, membership(3, &[(1, "new")]));
        book.put_in_force(GROUP, membership(2, &[(1, "older")]));
        assert_eq!(address(&book, 1).as_deref(), Some("new"));
        book.put_in_force(GROUP, membership(3, &[(1, "other")]));
        assert_eq!(address(&book, 1).as_deref(), Some("other"));
    }

    #[test]
    fn a_move_holds_from_the_first_group_that_records_it() {
        for groups in [[1, 2, 3], [2, 3, 1], [3, 1, 2]].map(|order| order.map(GroupId)) {
            let mut book = AddressBook::default();
            for (version, now) in (1..).zip(["a", "b", "a", "c"]) {
                for group in groups {
                    book.put_in_force(group, membership(version, &[(1, now)]));
                    assert_eq!(address(&book, 1).as_deref(), Some(now), "group {group}");
                }
            }
        }
    }

    #[test]
    fn a_replayed_move_does_not_override_the_other_groups() {
        let mut book = book(membership(3, &[(1, "a")]));
        book.hear_of(GroupId(0), membership(3, &[(1, "a")]));
        book.put_in_force(GroupId(0), membership(1, &[(1, "a")]));
        book.put_in_force(GroupId(0), membership(2, &[(1, "b")]));
        assert_eq!(address(&book, 1).as_deref(), Some("a"));
    }

    #[test]
    fn a_removed_member_is_reachable_but_not_monitored() {
        let mut book = book(membership(1, &[(1, "a"), (2, "b")]));
        book.put_in_force(GROUP, membership(2, &[(1, "a")]));
        assert_eq!(address(&book, 2).as_deref(), Some("b"));
        assert_eq!(book.members().len(), 1);
        book.put_in_force(GROUP, membership(3, &[(1, "a"), (2, "c")]));
        assert_eq!(address(&book, 2).as_deref(), Some("c"), "it rejoined at another address");
    }

    #[test]
    fn members_removed_before_this_node_joined_are_reachable() {
        let mut next = membership(2, &[(2, "b")]);
        next.left = membership(1, &[(1, "a")]).members;
        let book = book(next);
        assert_eq!(address(&book, 1).as_deref(), Some("a"));
        assert_eq!(book.members().len(), 1);
    }

    #[test]
    fn a_node_that_replays_old_memberships_reaches_a_removed_member_at_its_last_address() {
        let mut book = AddressBook::default();
        book.hear_of(
            GROUP,
            Membership { left: membership(2, &[(1, "new")]).members, ..membership(3, &[(2, "b")]) },
        );
        book.put_in_force(GROUP, membership(1, &[(1, "old")]));
        assert_eq!(address(&book, 1).as_deref(), Some("new"));
    }

    #[test]
    fn the_number_of_former_members_is_bounded() {
        let mut book = AddressBook::default();
        for node in 1..=100 {
            let address = format!("n{node}");
            book.put_in_force(GROUP, membership(node, &[(node, &address)]));
        }
        assert_eq!(book.reached().len(), MAX_DEPARTED + 1);
        assert_eq!(address(&book, 99).as_deref(), Some("n99"));
    }

    #[test]
    fn an_update_reports_a_change_only_if_an_address_changed() {
        let mut book = book(membership(1, &[(1, "a"), (2, "b")]));
        assert!(!book.put_in_force(GroupId(2), membership(1, &[(1, "a"), (2, "b")])));
        assert!(!book.put_in_force(GroupId(2), membership(2, &[(1, "a"), (2, "b")])));
        assert!(book.put_in_force(GroupId(3), membership(1, &[(1, "a"), (2, "moved")])));
        assert!(!book.forget(GroupId(2)));
        assert!(book.forget(GroupId(3)));
        assert!(!book.set_hints(BTreeMap::from([(NodeId(1), "a".into())])));
        assert!(book.set_hints(BTreeMap::from([(NodeId(1), "found".into())])));
        assert!(book.keep_hints(|_| false));
    }

    #[test]
    fn derived_addresses_are_current_after_any_sequence_of_updates() {
        let other = GroupId(2);
        let mut departing = membership(3, &[(1, "a")]);
        departing.left = membership(1, &[(2, "c")]).members;
        let updates: [&dyn Fn(&mut AddressBook) -> bool; 8] = [
            &|book| book.put_in_force(GROUP, membership(1, &[(1, "a"), (2, "b")])),
            &|book| book.put_in_force(GROUP, departing.clone()),
            &|book| book.put_in_force(other, membership(2, &[(1, "a"), (2, "c")])),
            &|book| book.put_in_force(other, departing.clone()),
            &|book| book.hear_of(GROUP, membership(2, &[(2, "c")])),
            &|book| book.set_hints(BTreeMap::from([(NodeId(2), "hint".into())])),
            &|book| book.note_departed(NodeId(2), "c".into()),
            &|book| book.forget(GROUP),
        ];
        for sequence in 0..updates.len().pow(4) {
            let mut book = AddressBook::default();
            for at in 0..4 {
                let before = (book.members.clone(), book.reached.clone());
                let reported = updates[sequence / updates.len().pow(at) % updates.len()](&mut book);
                let after = (book.members.clone(), book.reached.clone());
                assert_eq!(reported, before != after, "update {at} of {sequence}");
                assert!(!book.refresh(), "update {at} of {sequence} left stale addresses");
            }
        }
    }
}
