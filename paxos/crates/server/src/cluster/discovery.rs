//! Finds other nodes by asking peer addresses for their introduction.

use std::{
    io::ErrorKind::{PermissionDenied, TimedOut},
    net::SocketAddr,
    time::Duration,
};

use futures_util::future::try_join_all;
use paxos::{
    ClusterId, NodeId,
    internal::{SmallSet, tasks::join_all},
    storage::Owner,
    transport::Peer,
};

use super::setup::Setup;
use crate::{
    error::{PeerError, SeedErrors},
    introduction::Introduction,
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

/// The result of probing one address.
pub(super) type Finding = (String, Result<(Owner, Introduction), PeerError>);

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

/// Whether `node` answers at `address`, or a process listens there that does not say who it is, such as a
/// paused one.
pub(super) async fn may_run_at(prober: &Prober, node: Owner, address: &str) -> bool {
    match prober.who_is_at(address, PEER_TIMEOUT).await {
        Ok(answer) => (answer.introduction.cluster, answer.introduction.node) == (node.cluster, node.node),
        Err(error) if error.kind() == TimedOut => prober.platform.is_listening(address, PEER_TIMEOUT).await,
        Err(error) => error.kind() == PermissionDenied,
    }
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
    let own_id = setup.config.id;
    let mut errors = Vec::new();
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

async fn resolve(seeds: &[String]) -> SmallSet<String> {
    let resolve = |seed| async move {
        let resolved = tokio::net::lookup_host(seed).await;
        let resolved = resolved.inspect_err(|error| tracing::debug!(seed, %error, "cannot resolve a seed"));
        resolved.map(|addresses| targets(String::as_str(seed), &addresses.collect()))
    };
    let resolved = join_all(seeds.iter().map(resolve)).await;
    resolved.into_iter().flatten().flatten().collect()
}

/// The name of a single address stays a name, for which its certificate may be valid.
fn targets(seed: &str, addresses: &SmallSet<SocketAddr>) -> Vec<String> {
    if addresses.len() == 1 { vec![seed.into()] } else { addresses.iter().map(ToString::to_string).collect() }
}

/// Probes every address behind `seeds`, and the seeds themselves: a certificate may be valid only for a name.
pub(super) async fn survey(program: Program, prober: &Prober, seeds: &[String]) -> Vec<Finding> {
    let addresses = resolve(seeds).await.into_iter().take(2 * MAX_PROBES).chain(seeds.iter().cloned());
    let ask = |address: String| async move {
        let answer = ask(program, prober, &address).await;
        (address, answer)
    };
    join_all(addresses.collect::<SmallSet<_>>().into_iter().map(ask)).await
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

    #[test]
    fn only_a_name_with_several_addresses_is_replaced_by_them() {
        let of =
            |addresses: &[&str]| targets("db:1", &addresses.iter().map(|it| it.parse().unwrap()).collect());
        assert_eq!(of(&["10.0.0.1:1"]), ["db:1"]);
        assert_eq!(of(&["10.0.0.1:1", "10.0.0.2:1"]), ["10.0.0.1:1", "10.0.0.2:1"]);
    }
}
