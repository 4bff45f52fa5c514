//! Bootstraps a cluster from a backup.
//!
//! All initial members may be started with the same settings. The one with the lowest id loads the backup and
//! starts alone, under a new random cluster id. The others join it and become voters once they have caught
//! up. Their copies of the file therefore cannot cause divergence, and nodes of the old cluster are rejected.

use paxos::ClusterId;

use super::{
    discovery::{RETRY_DELAY, member_of_other_cluster, probe},
    setup::{BackupIdentity, Setup},
};
use crate::{
    error::{ConfigError, PeerError, StartError},
    introduction::Introduction,
    manifest::Manifest,
    restore::{Location, Record},
};

/// Adapts the manifest of an initial member to a cluster that is restored from `file`.
pub(super) async fn new_manifest(
    setup: &Setup,
    file: &Location,
    manifest: Manifest,
) -> Result<Manifest, StartError> {
    if let Some((first, address)) =
        manifest.members.first_key_value().filter(|(id, _)| **id != setup.config.id)
    {
        let backup = setup.backup_id(file)?;
        let (cluster, introduction) = wait_for_first_member(setup, *first, address).await?;
        if introduction.backup.as_ref() != Some(&backup) {
            return Err(StartError::OtherBackup(*first, address.clone()));
        }
        introduction.check_groups(setup.groups)?;
        let join = vec![address.clone()];
        let backup = Some(Record::catching_up(backup));
        let manifest = manifest.sharded_if(introduction.is_sharded);
        return Ok(Manifest { cluster, groups: introduction.groups, join, backup, ..manifest });
    }
    if setup.is_witness {
        return Err(ConfigError::WitnessRestores(file.flag()).into());
    }
    let BackupIdentity { id, groups, .. } = setup.plan_restore(file).await?;
    let backup = Some(Record::loading(id, manifest.members.len()));
    let manifest = Manifest {
        cluster: ClusterId(fastrand::u64(1..)),
        groups,
        backup,
        ..manifest.sharded_if(setup.is_sharded)
    };
    // A first member that has lost its disk must not start a second cluster.
    if let Some((node, address)) = member_of_other_cluster(&setup.prober, &manifest).await {
        return Err(ConfigError::AlreadyRunning(node, address, file.flag()).into());
    }
    Ok(manifest)
}

async fn wait_for_first_member(
    setup: &Setup,
    node: u64,
    address: &str,
) -> Result<(ClusterId, Introduction), StartError> {
    let mut logged = None;
    loop {
        match probe(setup, address).await {
            Ok((owner, introduction)) => return Ok((owner.cluster, introduction)),
            Err(PeerError::Io(error)) if logged.replace(error.kind()) != Some(error.kind()) => {
                tracing::info!(why = %error, "waiting for node {node}, which restores the backup");
            }
            Err(PeerError::Io(_)) => {}
            Err(error) => return Err(StartError::Peer(node, address.into(), error)),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
