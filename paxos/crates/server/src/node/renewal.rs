//! Reloads a node's certificates, after it has tried them with its peers.
//!
//! Only a handshake shows which CAs a peer trusts. Open links would hide a mismatch until the next restart.

use std::{io, time::Duration};

use futures_util::future::join_all;

use crate::{
    admin::LocalNode,
    config::Config,
    net::{Certificates, FailedProbe, PeerTls},
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(local: &LocalNode, config: &Config) {
    let Some(current) = &config.certificates else { return };
    if config.peer_tls() == PeerTls::Off {
        return current.keep_current().await;
    }
    current.keep_current_with(|candidate| probe(local, config, current, candidate)).await;
}

async fn probe(
    LocalNode { context: local, .. }: &LocalNode,
    config: &Config,
    current: &Certificates,
    candidate: Certificates,
) -> Vec<FailedProbe> {
    let connect = |certificates: &Certificates, address: String| {
        let security = certificates.security(config.tls_peer_name.clone(), true).map_err(io::Error::other);
        async move { local.prober.platform.who_is_at(&security?, &address, PROBE_TIMEOUT).await }
    };
    let candidate = &candidate;
    let peers = local.consensus.upgrade().map(|node| node.peers()).unwrap_or_default();
    let probes = peers.into_iter().map(|peer| async move {
        let error = connect(candidate, peer.address.clone()).await.err()?;
        let accepts_current = connect(current, peer.address).await.is_ok();
        Some(FailedProbe { node: peer.node, error, accepts_current })
    });
    join_all(probes).await.into_iter().flatten().collect()
}
