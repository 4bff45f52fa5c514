//! Finds other nodes by asking peer addresses for their introduction.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind::TimedOut,
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use paxos::{ClusterId, NodeId, storage::Owner, transport::Peer};
use serde::{Deserialize, Serialize};

use super::setup::Setup;
use crate::{
    error::{ConfigError, GroupCountError, PeerError, SeedErrors},
    manifest::Manifest,
    platform::Prober,
    program::Program,
};

/// How long another node may take to answer.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between two attempts to reach the cluster.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many resolved addresses are probed at once.
const MAX_PROBES: usize = 64;

/// What a node advertises on its peer port, in addition to its id and cluster id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) namespace: String,
    pub(super) groups: u16,
    /// The cluster's name, if it has one.
    pub(super) name: Option<String>,
    /// The node's endpoint for administrative requests. Empty on a witness.
    pub(crate) clients: String,
    /// The id of the backup that the cluster was restored from, if the node is an initial member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) backup: Option<String>,
    /// Whether the initial members restore that backup together.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_sharded: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) zone: String,
    /// Set while the node has no cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) waiting: Option<Candidate>,
    /// The initial members, if they have found each other with `--discover` and the node is one of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) initial: BTreeMap<u64, Candidate>,
}

/// An empty node that may become an initial member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidate {
    pub(super) address: String,
    /// Random, and lost together with the disk.
    pub(super) token: u64,
}

/// The result of probing one address.
pub(super) type Finding = (String, Result<(Owner, Introduction), PeerError>);

impl Introduction {
    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("strings and integers always serialize")
    }

    fn decode(text: &str) -> Result<Self, PeerError> {
        let introduction: Self = serde_json::from_str(text).map_err(|_| PeerError::Incompatible)?;
        GroupCountError::check(introduction.groups)?;
        Ok(introduction)
    }

    /// Fails if `--groups` is set and differs from the cluster's number of groups.
    pub(super) fn check_groups(&self, configured: Option<u16>) -> Result<(), ConfigError> {
        let Some(given) = configured.filter(|groups| *groups != self.groups) else { return Ok(()) };
        Err(ConfigError::OtherGroups { given, actual: self.groups })
    }
}

/// Whether an encoded introduction is that of a witness.
pub(crate) fn is_witness(introduction: &str) -> bool {
    Introduction::decode(introduction).is_ok_and(|it| it.clients.is_empty() && it.waiting.is_none())
}

/// The identity and the introduction of the node at `address`.
pub(crate) async fn probe(setup: &Setup, address: &str) -> Result<(Owner, Introduction), PeerError> {
    let (owner, introduction) = ask(setup.program, &setup.prober, address).await?;
    if introduction.waiting.is_some() { Err(PeerError::Waiting) } else { Ok((owner, introduction)) }
}

async fn ask(program: Program, prober: &Prober, address: &str) -> Result<(Owner, Introduction), PeerError> {
    let answer = prober.who_is_at(address, PEER_TIMEOUT).await?.introduction;
    let introduction = Introduction::decode(&answer.text)?;
    if introduction.namespace != program.namespace {
        return Err(PeerError::Incompatible);
    }
    Ok((Owner { cluster: answer.cluster, node: answer.node }, introduction))
}

/// The identity of the node at `address`, if one answers. Works with every version of the program.
pub(super) async fn identify(prober: &Prober, address: &str) -> Option<Owner> {
    let answer = prober.who_is_at(address, PEER_TIMEOUT).await.ok()?.introduction;
    Some(Owner { cluster: answer.cluster, node: answer.node })
}

/// The id and the address of an initial member that is running in another cluster than that of the `new` manifest.
pub(super) async fn member_of_other_cluster(prober: &Prober, new: &Manifest) -> Option<(u64, String)> {
    let others = new.members.iter().filter(|(id, _)| **id != new.node);
    try_join_all(others.map(|(id, address)| check_member(prober, new.cluster, *id, address))).await.err()
}

async fn check_member(prober: &Prober, ours: ClusterId, id: u64, address: &str) -> Result<(), (u64, String)> {
    loop {
        match prober.who_is_at(address, PEER_TIMEOUT).await {
            Ok(answer) if answer.introduction.cluster != ours => return Err((id, address.into())),
            // A node answers only after it has opened its data directory, which takes long if it has much data.
            Err(error)
                if error.kind() == TimedOut && prober.platform.is_listening(address, PEER_TIMEOUT).await =>
            {
                tracing::warn!(
                    "waiting for node {id} at {address}, which is starting and may hold the cluster's data"
                );
            }
            _ => return Ok(()),
        }
    }
}

/// Probes `seeds` in order, and returns the first other node that passes `check`.
pub(super) async fn first_suitable(
    setup: &Setup,
    seeds: &[String],
    check: impl Fn(&str, ClusterId, &Introduction) -> Result<(), PeerError>,
) -> Result<(ClusterId, Introduction), SeedErrors> {
    let (own_id, mut errors) = (setup.config.id, Vec::new());
    for seed in seeds {
        let error = match probe(setup, seed).await {
            Ok((Owner { node, .. }, _)) if node == NodeId(own_id) => PeerError::Itself(own_id),
            Ok((Owner { cluster, .. }, introduction)) => match check(seed, cluster, &introduction) {
                Ok(()) => return Ok((cluster, introduction)),
                Err(error) => error,
            },
            Err(error) => error,
        };
        errors.push((seed.clone(), error));
    }
    Err(SeedErrors(errors))
}

async fn resolve(seeds: &[String]) -> BTreeSet<String> {
    let resolve = |seed| async move {
        let resolved = tokio::net::lookup_host(seed).await;
        let resolved = resolved.inspect_err(|error| tracing::debug!(seed, %error, "cannot resolve a seed"));
        resolved.map(|addresses| addresses.map(|address| address.to_string()).collect::<Vec<_>>())
    };
    let resolved = join_all(seeds.iter().map(resolve)).await;
    resolved.into_iter().flatten().flatten().collect()
}

/// Probes every address behind `seeds`, and the seeds themselves: a certificate may be valid only for a name.
pub(super) async fn survey(program: Program, prober: &Prober, seeds: &[String]) -> Vec<Finding> {
    let addresses = resolve(seeds).await.into_iter().take(2 * MAX_PROBES).chain(seeds.iter().cloned());
    let ask = |address: String| async move {
        let answer = ask(program, prober, &address).await;
        (address, answer)
    };
    join_all(addresses.collect::<BTreeSet<_>>().into_iter().map(ask)).await
}

/// The other nodes of this cluster behind `seeds`. A name may resolve to many addresses, and to different
/// ones each time.
pub(crate) async fn find_peers(prober: &Prober, seeds: &[String], own: Owner) -> Vec<Peer> {
    let addresses = resolve(seeds).await;
    let peer_at = |address: String| async move {
        let Owner { cluster, node } = identify(prober, &address).await?;
        (cluster == own.cluster && node != own.node).then_some(Peer { node, address })
    };
    // A peer's certificate may be valid only for its name.
    for addresses in [addresses, seeds.iter().cloned().collect()] {
        let found = join_all(addresses.into_iter().take(MAX_PROBES).map(peer_at)).await;
        if found.iter().any(Option::is_some) {
            return found.into_iter().flatten().collect();
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::MAX_GROUPS;

    #[test]
    fn an_invalid_introduction_is_rejected() {
        let decode = |groups: u16| {
            Introduction::decode(&format!(r#"{{"groups":{groups},"name":null,"clients":"127.0.0.1:7001"}}"#))
        };
        assert_eq!(decode(3).unwrap().groups, 3);
        for groups in [0, MAX_GROUPS + 1] {
            assert!(matches!(decode(groups), Err(PeerError::Groups(_))), "{groups}");
        }
        assert!(matches!(Introduction::decode("hello"), Err(PeerError::Incompatible)));
    }
}
