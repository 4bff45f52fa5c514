//! The first start of a node: it bootstraps a cluster, restores one from a backup, or joins a running one.

use std::{collections::BTreeMap, time::Duration};

use paxos::ClusterId;
use tokio::time::Instant;

use super::{discovery, discovery::RETRY_DELAY, restore, setup::Setup};
use crate::{
    error::{ConfigError, StartError},
    introduction::Introduction,
    manifest::{FORMAT, Manifest},
    net::is_wildcard,
    program::Program,
    restore::Location,
};

/// How long a joining node waits for a seed to answer. Nodes may be started in any order.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How a node with an empty data directory gets its cluster.
pub(super) enum Origin<'a> {
    /// As one of these initial members.
    Bootstrap(&'a BTreeMap<u64, String>),
    /// As one of these initial members, with the data in this backup.
    Restore(&'a BTreeMap<u64, String>, &'a Location),
    /// From a running cluster, with this advertised peer address.
    Join(&'a String),
}

impl<'a> Origin<'a> {
    pub(super) fn of(Setup { config, source, .. }: &'a Setup) -> Result<Self, ConfigError> {
        if let Some(members) = config.cluster.as_ref().filter(|members| members.len() > 1)
            && let Some((id, address)) = members.iter().find(|(_, address)| is_wildcard(address))
        {
            return Err(ConfigError::WildcardMember(*id, address.clone()));
        }
        match (&config.cluster, source) {
            (Some(members), None) => Ok(Self::Bootstrap(members)),
            (Some(members), Some(file)) => Ok(Self::Restore(members, file)),
            (None, Some(_)) => {
                Err(ConfigError::Requires("--restore", "--cluster 1=host:port,..., the new cluster's nodes"))
            }
            (None, None) if config.join.is_empty() => Err(ConfigError::NoCluster(config.data_dir.clone())),
            (None, None) => {
                let missing = ConfigError::Requires("--join", "--peer host:port, this node's peer address");
                config.advertised_peer().map(Self::Join).ok_or(missing)
            }
        }
    }
}

/// The manifest of a new node. May wait for other nodes.
pub(super) async fn new_manifest(setup: &Setup) -> Result<Manifest, StartError> {
    let Setup { config, prober, .. } = setup;
    match Origin::of(setup)? {
        Origin::Bootstrap(members) => {
            let manifest = initial_member(setup, members);
            // Whether a member with the same settings has data is checked by the library, before the first election.
            if let Some((id, address)) = discovery::member_of_other_cluster(prober, &manifest).await {
                return Err(ConfigError::ClusterExists(id, address).into());
            }
            Ok(manifest)
        }
        Origin::Restore(members, file) => {
            restore::new_manifest(setup, file, initial_member(setup, members)).await
        }
        Origin::Join(peer) => {
            let (cluster, Introduction { groups, name, .. }) = find_cluster(setup).await?;
            let peer = peer.clone();
            let join = config.join.clone();
            Ok(Manifest { cluster, name, groups, peer, join, ..initial_member(setup, &BTreeMap::new()) })
        }
    }
}

pub(super) fn initial_member(setup: &Setup, members: &BTreeMap<u64, String>) -> Manifest {
    let Setup { program, config, .. } = setup;
    let groups = setup.groups.unwrap_or(1);
    let peer = config.advertised_peer().or(members.get(&config.id));
    Manifest {
        format: FORMAT,
        storage: config.storage.name().to_owned(),
        cluster: cluster_id(*program, config.cluster_name.as_deref(), members, groups),
        name: config.cluster_name.clone(),
        node: config.id,
        groups,
        members: members.clone(),
        peer: peer.cloned().unwrap_or_default(),
        listen: config.peer_listener(),
        join: Vec::new(),
        backup: None,
        tokens: Vec::new(),
        witness: setup.is_witness,
    }
}

/// Asks the seeds which cluster they belong to, and checks the answer against `config`.
async fn find_cluster(setup: &Setup) -> Result<(ClusterId, Introduction), StartError> {
    let config = &setup.config;
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let (cluster, introduction) = loop {
        match discovery::first_suitable(setup, &config.join, |_, _, _| Ok(())).await {
            Ok(found) => break found,
            Err(errors) if Instant::now() + RETRY_DELAY >= deadline => return Err(StartError::Join(errors)),
            Err(errors) => tracing::warn!(why = %errors, "no node of the cluster answers yet"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    introduction.check_groups(setup.groups)?;
    if let Some(given) = config.cluster_name.clone().filter(|name| introduction.name.as_ref() != Some(name)) {
        let actual = introduction.name.unwrap_or_else(|| "none".into());
        return Err(ConfigError::OtherName { given, actual }.into());
    }
    Ok((cluster, introduction))
}

/// Derives a cluster's id from its name, member ids and number of groups, so that nodes with different
/// settings reject each other. Without a name, the members' addresses are included.
pub(super) fn cluster_id(
    program: Program,
    name: Option<&str>,
    members: &BTreeMap<u64, String>,
    groups: u16,
) -> ClusterId {
    let member = |(id, address)| if name.is_some() { format!("{id}") } else { format!("{id}={address}") };
    let members: Vec<String> = members.iter().map(member).collect();
    ClusterId::from_name(&format!("{}{name:?} {} {groups}", program.namespace, members.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_bootstrap_settings_give_different_cluster_ids() {
        let id = |name, addresses: &[&str], groups| {
            cluster_id(
                Program::new("test"),
                name,
                &(1..).zip(addresses.iter().map(ToString::to_string)).collect(),
                groups,
            )
            .0
        };
        assert_eq!(id(Some("x"), &["a:1", "b:2"], 1), id(Some("x"), &["c:1", "d:2"], 1));
        let ids = [
            id(None, &["a:1", "b:2"], 1),
            id(None, &["a:1", "b:3"], 1),
            id(None, &["a:1"], 1),
            id(None, &["a:1", "b:2"], 2),
            id(Some("x"), &["a:1", "b:2"], 1),
            id(Some("y"), &["a:1", "b:2"], 1),
            id(Some("x"), &["a:1"], 1),
            id(Some("x"), &["a:1", "b:2"], 2),
        ];
        assert_eq!(std::collections::BTreeSet::from(ids).len(), ids.len());
    }
}
