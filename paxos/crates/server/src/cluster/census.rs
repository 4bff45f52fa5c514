//! Decides whether an empty node with `--discover` joins a cluster, bootstraps one or waits.
//!
//! Only node 1 bootstraps, and only with the nodes 1 to N, all of which must answer that they are empty. An
//! incomplete list of peers can therefore delay a bootstrap, but cannot cause a second one.

use std::collections::BTreeMap;

use paxos::{ClusterId, internal::SmallSet, storage::Owner};

use crate::introduction::{Candidate, Introduction};

/// What the nodes with this cluster's name have answered.
#[derive(Debug, Default)]
pub(super) struct Census {
    pub(super) answers: Vec<(Owner, Introduction)>,
    /// Describes a process that listens but gives no usable answer, as a node does while it loads its data.
    pub(super) silent: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision<'a> {
    Bootstrap(BTreeMap<u64, Candidate>),
    /// Node 1 has counted this very disk among the initial members.
    Follow(ClusterId, &'a Introduction),
    Join(ClusterId, &'a Introduction),
    /// Completes "waiting for".
    Wait(String),
}

impl Census {
    pub(super) fn running(&self) -> impl Iterator<Item = (ClusterId, &Introduction)> {
        self.answers.iter().filter(|(_, it)| it.waiting.is_none()).map(|(owner, it)| (owner.cluster, it))
    }

    /// `expected` is the number of initial members, if a bootstrap is permitted.
    pub(super) fn decide(&self, id: u64, token: u64, expected: Option<u8>) -> Decision<'_> {
        if self.running().map(|(cluster, _)| cluster.0).collect::<SmallSet<_>>().len() > 1 {
            return Decision::Wait("one of several clusters with this name to be stopped".into());
        }
        let is_counted = |by: &Introduction| by.initial.get(&id).is_some_and(|own| own.token == token);
        match (
            self.running().max_by_key(|(_, it)| is_counted(it)),
            expected.map(|count| self.initial_members(count)),
        ) {
            (Some((cluster, found)), _) if is_counted(found) => Decision::Follow(cluster, found),
            (Some((cluster, found)), _) => Decision::Join(cluster, found),
            (None, None) => Decision::Wait(
                "a node that has data or, if the cluster is new, the subcommand 'bootstrap'".into(),
            ),
            (None, Some(Err(why))) => Decision::Wait(why),
            (None, Some(Ok(members))) if id == 1 => Decision::Bootstrap(members),
            (None, Some(Ok(_))) => Decision::Wait("node 1 to bootstrap the cluster".into()),
        }
    }

    /// The nodes 1 to `count`. The error completes "waiting for".
    pub(super) fn initial_members(&self, count: u8) -> Result<BTreeMap<u64, Candidate>, String> {
        if let Some(node) = &self.silent {
            return Err(format!("the node at {node} and may hold the cluster's data"));
        }
        if self.answers.iter().map(|(_, it)| it.groups).collect::<SmallSet<_>>().len() > 1 {
            return Err("all nodes to have the same --groups".into());
        }
        let candidate = |id: u64| {
            let mut found = self
                .answers
                .iter()
                .filter(|(owner, _)| owner.node.0 == id)
                .filter_map(|(_, it)| it.waiting.as_ref());
            let first =
                found.next().ok_or_else(|| format!("node {id}, one of the {count} initial members"))?;
            match found.find(|other| *other != first) {
                Some(other) => {
                    Err(format!("{} or {} to get another id than {id}", first.address, other.address))
                }
                None => Ok((id, first.clone())),
            }
        };
        (1..=count.into()).map(candidate).collect()
    }
}

#[cfg(test)]
mod tests {
    use paxos::NodeId;

    use super::*;

    fn waiting(ids: &[u64]) -> Census {
        let answer = |&id: &u64| {
            let waiting = Some(Candidate { address: format!("db{id}:1"), token: id });
            (
                Owner { cluster: ClusterId(0), node: NodeId(id) },
                Introduction { waiting, ..Introduction::default() },
            )
        };
        Census { answers: ids.iter().map(answer).collect(), silent: None }
    }

    fn with_running(mut census: Census, cluster: u64) -> Census {
        let initial = waiting(&[1, 2, 3]).initial_members(3).unwrap();
        census.answers.push((
            Owner { cluster: ClusterId(cluster), node: NodeId(9) },
            Introduction { initial, ..Introduction::default() },
        ));
        census
    }

    #[test]
    fn whatever_each_of_six_empty_nodes_sees_only_one_membership_can_be_bootstrapped() {
        for visible in 0..64 {
            let ids: Vec<u64> = (1..=6).filter(|id| visible >> (id - 1) & 1 == 1).collect();
            for &id in &ids {
                assert!(matches!(waiting(&ids).decide(id, id, None), Decision::Wait(_)));
                match waiting(&ids).decide(id, id, Some(3)) {
                    Decision::Bootstrap(members) => assert!(id == 1 && members.keys().eq(&[1, 2, 3])),
                    _ => assert!(id != 1 || !ids.starts_with(&[1, 2, 3])),
                }
            }
        }
    }

    #[test]
    fn an_initial_member_with_another_disk_joins() {
        let census = with_running(waiting(&[1, 2, 3]), 7);
        assert!(matches!(census.decide(2, 2, None), Decision::Follow(ClusterId(7), _)));
        assert!(matches!(census.decide(1, 99, Some(3)), Decision::Join(ClusterId(7), _)));
    }

    #[test]
    fn any_ambiguity_makes_the_node_wait() {
        let mut twice = waiting(&[1, 2, 3, 3]);
        let mut groups = waiting(&[1, 2, 3]);
        assert!(
            matches!(twice.decide(1, 1, Some(3)), Decision::Bootstrap(_)),
            "one node may have two addresses"
        );
        twice.answers[3].1.waiting.as_mut().unwrap().token = 4;
        groups.answers[1].1.groups = 2;
        let loading = Census { silent: Some("db4:1".into()), ..waiting(&[1, 2, 3]) };
        for census in [twice, groups, loading, with_running(with_running(waiting(&[1]), 7), 8)] {
            assert!(matches!(census.decide(1, 1, Some(3)), Decision::Wait(_)), "{census:?}");
        }
    }
}
