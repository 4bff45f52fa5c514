//! Reloads a node's certificates after it has tried them with its peers, and reports links that fail because of TLS.
//!
//! Only a handshake shows which CAs a peer trusts. Open links would hide a mismatch until the next restart.

use std::{io, time::Duration};

use paxos::{internal::tasks::join_all, node::PeerHealth};

use crate::{
    admin::LocalNode,
    config::Config,
    net::{Certificates, FailedProbe, PeerTls},
    node_context::NodeContext,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(local: &LocalNode, config: &Config) {
    let Some(current) = &config.certificates else { return };
    if config.peer_tls() == PeerTls::Off {
        return current.keep_current_with(|_| async { Vec::new() }, || async { None }, || ()).await;
    }
    let peers = Peers { node: &local.context, config, current };
    current.keep_current_with(|candidate| peers.probe(candidate), || peers.link_alarm(), || ()).await;
}

struct Peers<'a> {
    node: &'a NodeContext,
    config: &'a Config,
    current: &'a Certificates,
}

impl Peers<'_> {
    async fn probe(&self, candidate: Certificates) -> Vec<FailedProbe> {
        let candidate = &candidate;
        let probes = self.all().into_iter().map(|peer| async move {
            let error = self.connect(candidate, &peer).await.err()?;
            let accepts_current = self.connect(self.current, &peer).await.is_ok();
            Some(FailedProbe { node: peer.node, error, accepts_current })
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// A peer that was down during a renewal could not object to it.
    async fn link_alarm(&self) -> Option<String> {
        if self.config.peer_tls() != PeerTls::Require {
            return None;
        }
        let probes = self.all().into_iter().filter(|peer| !peer.connected).map(|peer| async move {
            let error = self.connect(self.current, &peer).await.err()?;
            // Any other kind means that the peer is down or unreachable.
            (error.kind() == io::ErrorKind::InvalidData).then(|| {
                format!(
                    "it cannot connect to node {} ({error}); compare the TLS files of both nodes",
                    peer.node
                )
            })
        });
        join_all(probes).await.into_iter().flatten().next()
    }

    fn all(&self) -> Vec<PeerHealth> {
        self.node.consensus.upgrade().map_or_default(|node| node.peers())
    }

    async fn connect(&self, certificates: &Certificates, peer: &PeerHealth) -> io::Result<()> {
        let name = self.config.peer_name(self.node.program);
        let security = certificates.security(Some(name), true).map_err(io::Error::other)?;
        self.node.prober.platform.who_is_at(&security, &peer.address, PROBE_TIMEOUT).await.map(drop)
    }
}
