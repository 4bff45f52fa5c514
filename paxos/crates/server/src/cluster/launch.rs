//! Determines which cluster a starting node belongs to, and records that in its manifest.

use std::collections::BTreeMap;

use paxos::ClusterId;
use paxos_transports::tcp::TcpConfig;

use super::{
    bootstrap, directory,
    discovery::{PEER_TIMEOUT, RETRY_DELAY},
    rebuild, rendezvous,
    requests::seed_endpoint,
    setup::Setup,
};
use crate::{
    admin::{Action, PlacementChange, PlacementReport, Protocol, from_json},
    error::{ConfigError, StartError},
    introduction::{Candidate, Introduction},
    manifest::{Manifest, end_first_start, is_first_start},
    net::is_url,
    platform::Startup,
    restore::Phase,
};

#[derive(Debug)]
pub(crate) struct Launch {
    pub setup: Setup,
    pub manifest: Manifest,
    /// What the data directory holds.
    stored: Option<Manifest>,
    /// Whether `--cluster` gave all nodes new addresses, which allows this node to update its own.
    pub(super) has_cluster_moved: bool,
    /// Whether the data directory had no manifest.
    is_new: bool,
}

impl Launch {
    /// Reads the manifest, or makes one for a new node, which may wait for other nodes.
    pub(crate) async fn new(setup: Setup, startup: &Startup) -> Result<Self, StartError> {
        let config = &setup.config;

        rebuild::set_data_aside(&setup)?;
        rebuild::prepare_join(&setup)?;
        let Some(stored) = directory::load(&setup)? else {
            startup.begin("looking for its cluster", 0);
            if config.automatic.discovers() {
                let manifest = Box::pin(rendezvous::new_manifest(&setup, startup)).await?;
                return Ok(Self {
                    setup,
                    stored: Some(manifest.clone()),
                    manifest,
                    has_cluster_moved: false,
                    is_new: true,
                });
            }
            let manifest = bootstrap::new_manifest(&setup).await?;
            return Ok(Self { setup, manifest, stored: None, has_cluster_moved: false, is_new: true });
        };
        let mut manifest = directory::with_new_addresses(config, &stored);
        match (&setup.source, stored.restore_phase(), &mut manifest.backup) {
            (Some(url), Phase::Loading, Some(backup)) if is_url(&url.name) => backup.id = url.url_id(),
            // A sharded restore continues while the node runs, and may still need its source.
            (Some(source), phase, _) if phase != Phase::Loading && !stored.is_sharded() => tracing::warn!(
                "{} is ignored, because this data directory already belongs to the restored cluster",
                source.flag()
            ),
            _ => {}
        }
        let has_cluster_moved = directory::has_cluster_moved(config, &stored);
        Ok(Self { setup, manifest, stored: Some(stored), has_cluster_moved, is_new: false })
    }

    /// A member of `cluster` that has a log but no manifest.
    pub(crate) fn adopt(setup: Setup, cluster: ClusterId) -> Self {
        let manifest = Manifest { cluster, ..bootstrap::initial_member(&setup, &BTreeMap::new()) };
        Self { setup, manifest, stored: None, has_cluster_moved: false, is_new: false }
    }

    /// Marks a new node that joins a sharded cluster, which would otherwise fetch the logs of all groups until it has
    /// read the placement map. Fails if the node is a witness.
    pub(crate) async fn detect_sharding(&mut self, protocol: &dyn Protocol) -> Result<(), StartError> {
        let Self { setup, manifest, is_new, .. } = &*self;
        if !is_new || manifest.groups == 1 || manifest.join.is_empty() || !manifest.members.is_empty() {
            return Ok(());
        }
        let show = Action::Placement(PlacementChange::default()).into();
        // The node that answers may be joining too.
        for _ in 0..3 {
            if let Ok(endpoint) = seed_endpoint(setup, manifest, &manifest.join).await
                && let Ok(json) = protocol.send(&endpoint, &show, PEER_TIMEOUT).await
                && let Ok(PlacementReport { sharded, .. }) = from_json(&json)
            {
                if sharded && setup.is_witness {
                    return Err(ConfigError::ShardedWitness.into());
                }
                self.manifest = manifest.clone().sharded_if(sharded);
                return Ok(());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        tracing::warn!("no member says whether the cluster is sharded, so this node opens all groups");
        Ok(())
    }

    /// The settings of the peer port, which advertises `endpoint` for administrative requests, and `listeners` for clients.
    pub(crate) fn tcp_config(&self, endpoint: &str, listeners: BTreeMap<String, String>) -> TcpConfig {
        let manifest = &self.manifest;
        let introduction = Introduction {
            namespace: self.setup.program.namespace.into(),
            groups: manifest.groups,
            name: manifest.name.clone(),
            zone: self.setup.config.automatic.zone.clone(),
            waiting: None,
            initial: manifest
                .members
                .clone()
                .into_iter()
                .zip(&manifest.tokens)
                .map(|((id, address), &token)| (id, Candidate { address, token }))
                .collect(),
            clients: endpoint.into(),
            listeners,
            backup: manifest.backup.as_ref().map(|backup| backup.id.clone()),
            is_sharded: manifest.backup.is_some() && manifest.is_sharded(),
        };
        TcpConfig {
            introduction: introduction.encode(),
            ..TcpConfig::new(manifest.listen.as_deref().unwrap_or(&manifest.peer))
        }
    }

    /// Whether this node may bootstrap a cluster: it has `--cluster`, and has never finished a start.
    pub(crate) fn is_new_initial_member(&self) -> bool {
        let Self { setup, manifest, .. } = self;
        let is_new = self.is_new || is_first_start(&setup.config.data_dir);
        is_new && manifest.backup.is_none() && setup.config.cluster.is_some()
    }

    /// Stores the manifest, if it has changed.
    pub(crate) fn save(&mut self) -> Result<(), StartError> {
        if self.stored.as_ref() != Some(&self.manifest) {
            self.setup.save(&self.manifest)?;
            self.stored = Some(self.manifest.clone());
        }
        Ok(())
    }

    /// Records that the node has a log, and that any backup that it had to load is durable.
    pub(crate) fn finish_loading(&mut self) -> Result<(), StartError> {
        if self.manifest.restore_phase() == Phase::Loading {
            self.manifest = self.manifest.clone().after(Phase::Loading);
        }
        self.save()?;
        if self.setup.config.storage.is_durable() {
            end_first_start(&self.setup.config.data_dir)?;
        }
        Ok(())
    }
}
