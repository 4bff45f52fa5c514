//! Reloads a node's certificates, after it has tried them with its peers.
//!
//! Only a handshake shows which CAs a peer trusts. Open links would hide a mismatch until the next restart.

use std::time::Duration;

use futures_util::future::join_all;

use crate::{
    admin::LocalNode,
    config::Config,
    net::{Certificates, PeerTls},
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(local: &LocalNode, config: &Config) {
    let Some(current) = &config.certificates else { return };
    if config.peer_tls() == PeerTls::Off {
        return current.keep_current().await;
    }
    current.keep_current_with(|candidate| probe(local, config, current, candidate)).await;
}

/// Fails if a peer can be reached with the `current` certificates, but not with the `candidate`.
async fn probe(
    LocalNode(local): &LocalNode,
    config: &Config,
    current: &Certificates,
    candidate: Certificates,
) -> Result<(), String> {
    let security =
        |of: &Certificates| of.security(config.tls_peer_name.clone(), true).map_err(|it| it.to_string());
    let old = &security(current)?;
    let new = &security(&candidate)?;
    let platform = &local.prober.platform;
    let peers = local.consensus.upgrade().map(|node| node.peers()).unwrap_or_default();
    let probes = peers.into_iter().map(|peer| async move {
        let error = platform.who_is_at(new, &peer.address, PROBE_TIMEOUT).await.err()?;
        platform.who_is_at(old, &peer.address, PROBE_TIMEOUT).await.ok()?;
        Some(format!(
            "the new files fail with node {} ({error}); update that node's files before this one restarts",
            peer.node
        ))
    });
    join_all(probes).await.into_iter().flatten().next().map_or(Ok(()), Err)
}
