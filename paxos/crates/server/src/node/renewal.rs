//! Reloads a node's certificates, and tries new ones with its peers.

use std::{io::ErrorKind, time::Duration};

use futures_util::future::join_all;

use crate::admin::LocalNode;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(local: &LocalNode) {
    if let Some(certificates) = &local.0.certificates {
        certificates.keep_current_with(|| failed_handshakes(local)).await;
    }
}

async fn failed_handshakes(LocalNode(local): &LocalNode) -> Vec<String> {
    let peers = local.consensus.upgrade().map(|node| node.peers()).unwrap_or_default();
    let probes = peers.into_iter().map(|peer| async move {
        let error = local.prober.who_is_at(&peer.address, PROBE_TIMEOUT).await.err()?;
        // A peer that rejects the certificate may reset the connection before its alert is read.
        let is_rejection = matches!(
            error.kind(),
            ErrorKind::InvalidData | ErrorKind::PermissionDenied | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        );
        is_rejection.then(|| {
            format!(
                "with its new TLS certificates, it cannot connect to node {} again ({error}): restart no node until \
                 --tls-ca has the old and the new CA on all of them",
                peer.node
            )
        })
    });
    join_all(probes).await.into_iter().flatten().collect()
}
