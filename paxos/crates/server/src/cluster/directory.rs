//! The data directory: checks its manifest against the configuration on every start.

use std::fmt::Display;

use super::{bootstrap, bootstrap::Origin, rebuild::KEPT, setup::Setup};
use crate::{
    config::{NodeConfig, PeerPort},
    error::{Mismatch, StartError},
    manifest::Manifest,
    net::is_url,
    program::Program,
    restore::Phase,
};

/// The stored manifest, if the directory has one. Fails if it contradicts the settings.
pub(super) fn load(setup: &Setup) -> Result<Option<Manifest>, StartError> {
    let config = &setup.config;
    if !config.storage.is_durable() {
        return Ok(None);
    }
    let Some(stored) = Manifest::read(setup.program, &config.data_dir)? else { return Ok(None) };
    if stored.storage != config.storage.name() {
        return Err(StartError::OtherBackend(config.data_dir.clone(), stored.storage, config.storage.name()));
    }
    let mismatch = |mismatch| StartError::Mismatch(config.data_dir.clone(), mismatch);
    check_settings(setup, &stored).map_err(mismatch)?;
    // Existing data is never overwritten. `--restore` may stay set after the restore, even without the file.
    let is_loading = stored.restore_phase() == Phase::Loading;
    match (&setup.source, &stored.backup) {
        (None, _) => {}
        // All nodes share their settings, including those that join later.
        _ if config.automatic.discovers() => {}
        // An initial member that was rebuilt may return to its usual settings.
        (Some(_), None) if stored.members.is_empty() && stored.is_sharded() => {}
        (Some(source), None) => return Err(mismatch(Mismatch::NotRestored(source.flag()))),
        // An unfinished restore has served nothing, and may have failed because of the point that it was given.
        (Some(source), Some(_)) if is_loading && is_url(&source.name) => setup.check_backup(source)?,
        (Some(source), Some(_)) if !is_loading && !is_url(&source.name) && !source.name.exists() => {}
        (Some(source), Some(backup)) if setup.backup_id(source)? == backup.id => {}
        (Some(source), Some(_)) => return Err(mismatch(Mismatch::OtherBackup(source.flag()))),
    }
    check_members(setup, &stored).map_err(mismatch)?;
    Ok(Some(stored))
}

/// Runs those startup checks of the data directory that write nothing and contact no other node.
pub(crate) fn check_data_directory(setup: &Setup) -> Result<(), StartError> {
    if load(setup)?.is_none()
        && !setup.config.automatic.discovers()
        && let Origin::Restore(_, file) = Origin::of(setup)?
    {
        setup.check_backup(file)?;
    }
    Ok(())
}

/// The addresses that the peer port will have. The settings change only some of those in the manifest. A manifest that
/// cannot be read is left to the start, which explains it.
pub(crate) fn peer_port(program: Program, config: &NodeConfig) -> Option<PeerPort> {
    if config.storage.is_durable()
        && let Ok(Some(stored)) = Manifest::read(program, &config.data_dir)
    {
        let Manifest { peer, listen, .. } = with_new_addresses(config, &stored);
        return Some(PeerPort { listener: listen.unwrap_or_else(|| peer.clone()), advertised: peer });
    }
    let advertised = config.own_address().or(config.peer.as_ref())?;
    Some(PeerPort {
        advertised: advertised.clone(),
        listener: config.peer.as_ref().unwrap_or(advertised).clone(),
    })
}

fn check_settings(setup: &Setup, stored: &Manifest) -> Result<(), Mismatch> {
    let config = &setup.config;
    let differs = |flag, stored: &dyn Display, given: &dyn Display| {
        Err(Mismatch::Setting { flag, stored: stored.to_string(), given: given.to_string() })
    };
    if stored.witness != setup.is_witness {
        return Err(if stored.witness { Mismatch::Witness } else { Mismatch::NotWitness });
    }
    if stored.node != config.id {
        return differs("--id", &stored.node, &config.id);
    }
    if let Some(given) = setup.groups.filter(|groups| *groups != stored.groups) {
        return Err(Mismatch::Groups { stored: stored.groups, given });
    }
    if let Some(name) = config.cluster_name.as_ref().filter(|name| stored.name.as_ref() != Some(name)) {
        return differs("--cluster-id", &stored.name.as_deref().unwrap_or("(none)"), name);
    }
    Ok(())
}

fn check_members(setup: &Setup, stored: &Manifest) -> Result<(), Mismatch> {
    let Some(members) = &setup.config.cluster else { return Ok(()) };
    if stored.members.is_empty() {
        // An initial member that was rebuilt with `--join` may return to its usual settings.
        let is_listed =
            members.get(&stored.node).is_some_and(|peer| *peer == stored.peer || stored.is_sharded());
        return if is_listed { Ok(()) } else { Err(Mismatch::Joined) };
    }
    if !members.keys().eq(stored.members.keys()) {
        let [stored, given] = [&stored.members, members].map(|members| members.keys().copied().collect());
        return Err(Mismatch::Members(stored, given));
    }
    let is_same_cluster = match stored.backup {
        // A restored cluster has a random id.
        Some(_) => stored.name.is_some() || *members == stored.members,
        None => {
            bootstrap::cluster_id(setup.program, stored.name.as_deref(), members, stored.groups)
                == stored.cluster
        }
    };
    if is_same_cluster { Ok(()) } else { Err(Mismatch::Addresses(stored.cluster)) }
}

/// `stored`, with the addresses that `config` changes.
pub(super) fn with_new_addresses(config: &NodeConfig, stored: &Manifest) -> Manifest {
    let mut manifest = stored.clone();
    // The addresses of an unnamed cluster are its identity, so `--cluster` cannot change them.
    let members = config.cluster.as_ref().filter(|_| stored.name.is_some());
    if let Some(peer) = config.advertised_peer().or(members.and_then(|members| members.get(&config.id))) {
        manifest.peer.clone_from(peer);
    }
    if let Some(members) = members.filter(|_| !stored.members.is_empty()) {
        manifest.members.clone_from(members);
    }
    if config.peer.is_some() || config.advertise_peer.is_some() {
        manifest.listen = config.peer_listener();
    }
    if config.automatic.discovers() {
        manifest.join.clone_from(&config.automatic.discover);
    } else if !config.join.is_empty() {
        manifest.join.clone_from(&config.join);
    } else if has_cluster_moved(config, stored) {
        let others = members.into_iter().flatten().filter(|(id, _)| **id != config.id);
        manifest.join = others.map(|(_, address)| address.clone()).collect();
    }
    // A rebuilt node has noted the present members, whereas its flags may be years old.
    if !config.automatic.discovers() && config.data_dir.join(KEPT).exists() {
        manifest.join.retain(|seed| !stored.join.contains(seed));
        manifest.join.splice(..0, stored.join.iter().cloned());
    }
    manifest
}

/// Whether `--cluster` lists other addresses for a named cluster than the manifest does.
pub(super) fn has_cluster_moved(config: &NodeConfig, stored: &Manifest) -> bool {
    stored.name.is_some() && config.cluster.as_ref().is_some_and(|members| *members != stored.members)
}
