//! Determines which cluster a starting node belongs to, and records that in its manifest.

mod correction;

use std::{collections::BTreeMap, path::Path};

use paxos::ClusterId;
use paxos_transports::tcp::TcpConfig;

use super::{
    bootstrap, directory,
    discovery::{self, PEER_TIMEOUT, RETRY_DELAY},
    rebuild, rendezvous,
    requests::seed_endpoint,
    setup::Setup,
};
use crate::{
    admin::{Action, PlacementChange, PlacementReport, Protocol, from_json},
    error::{ConfigError, StartError},
    introduction::{Candidate, Introduction},
    manifest::{Manifest, begin_move, end_first_start, end_move, is_first_start, moving_from},
    net::is_url,
    platform::Startup,
    restore::Phase,
};

/// How a node gets its new address into the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    /// It asks the other members, which do not accept its connections until then.
    OwnFiles,
    /// It runs on a file copy, and all nodes have new addresses. It asks once every other voter has accepted
    /// the copy.
    CopiedCluster,
}

#[derive(Debug)]
pub(crate) struct Launch {
    pub setup: Setup,
    pub manifest: Manifest,
    /// What the data directory holds.
    stored: Option<Manifest>,
    /// The old address of a node that is moving, unless it may still run there.
    left_address: Option<String>,
    /// Set if the membership may still lack the node's new address, and the node may update it.
    pub(super) pending_move: Option<Move>,
    /// Whether the data directory had no manifest.
    is_new: bool,
}

impl Launch {
    /// Reads the manifest, or makes one for a new node, which may wait for other nodes. `log` is the log's
    /// directory, and `state` names the application's entries of the data directory.
    pub(crate) async fn new(
        setup: Setup,
        log: &Path,
        state: &[String],
        startup: &Startup,
    ) -> Result<Self, StartError> {
        let config = &setup.config;

        rebuild::set_data_aside(&setup)?;
        rebuild::prepare_join(&setup)?;
        Box::pin(correction::apply(&setup, log, state, startup)).await?;
        let Some(stored) = directory::load(&setup)? else {
            startup.begin("looking for its cluster", 0);
            if config.automatic.discovers() {
                let manifest = Box::pin(rendezvous::new_manifest(&setup, startup)).await?;
                return Ok(Self {
                    stored: Some(manifest.clone()),
                    is_new: true,
                    ..Self::of(setup, manifest)
                });
            }
            let manifest = bootstrap::new_manifest(&setup).await?;
            return Ok(Self { is_new: true, ..Self::of(setup, manifest) });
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
        let left_address = left_address(&setup, &stored, &manifest.peer).await;
        Ok(Self { stored: Some(stored), left_address, ..Self::of(setup, manifest) })
    }

    /// A member of `cluster` that has a log but no manifest.
    pub(crate) fn adopt(setup: Setup, cluster: ClusterId) -> Self {
        let manifest = Manifest { cluster, ..bootstrap::initial_member(&setup, &BTreeMap::new()) };
        Self::of(setup, manifest)
    }

    const fn of(setup: Setup, manifest: Manifest) -> Self {
        Self { setup, manifest, stored: None, left_address: None, pending_move: None, is_new: false }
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

    /// Decides whether the node updates its address in the membership. Call it after the library has opened
    /// the `log`, and before the groups start and the manifest is saved.
    ///
    /// No later start reverses a refusal. Otherwise a copy that its supervisor restarts would take over as soon
    /// as the original is down for a moment.
    pub(crate) fn decide_move(&mut self, log: &Path) -> Result<(), StartError> {
        let config = &self.setup.config;
        let new = &self.manifest.peer;
        // See `Storage::paths`.
        let kind = if log.join("copied").exists() { Move::CopiedCluster } else { Move::OwnFiles };
        let is_allowed = |stored: &Manifest| {
            let is_resumed = stored.peer == *new;
            kind == Move::OwnFiles || is_resumed || directory::has_cluster_moved(config, stored)
        };
        match &self.left_address {
            Some(old) if self.stored.as_ref().is_some_and(is_allowed) => {
                self.pending_move = Some(kind);
                begin_move(&config.data_dir, old, new)
            }
            _ => end_move(&config.data_dir),
        }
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

/// This process does not listen yet, so a node that answers at the old address is the original of a copy.
async fn left_address(Setup { config, prober, .. }: &Setup, stored: &Manifest, new: &str) -> Option<String> {
    let old = if stored.peer == new { moving_from(&config.data_dir, new)? } else { stored.peer.clone() };
    // With `--discover`, the node maintains its address whenever it runs.
    if config.automatic.discovers() || discovery::may_run_at(prober, stored.owner(), &old).await {
        return None;
    }
    Some(old)
}
