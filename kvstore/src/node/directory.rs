//! The data directory, whose manifest `paxos-server` reads and checks.

use std::path::Path;

use kvstore_engine::Shards;
use paxos::plugins::Plugins;
use paxos_server::common::node::{MAX_GROUPS, Manifest, Setup, check_data_directory, storage_engine};

use super::{
    config::Config,
    error::{Cause, Error},
    restore,
};
use crate::{
    backup::Source,
    platform::Prober,
    program::{KVSTORE, with_plugins},
};

// The number of groups in a manifest or from a peer is checked only against `MAX_GROUPS`.
const _: () = assert!(MAX_GROUPS == Shards::MAX_GROUPS);

pub(super) fn setup(config: &Config) -> Result<Setup, Error> {
    let prober =
        Prober { platform: config.platform.clone(), security: config.tls.security().map_err(Cause::Tls)? };
    Ok(Setup {
        program: config.program(),
        config: config.node(),
        groups: config.groups,
        is_witness: false,
        is_sharded: config.sharded,
        prober,
        restore_flag: "--restore",
        identify_backup: Some(restore::identify),
    })
}

pub(crate) fn check(config: &Config) -> Result<(), Error> {
    Ok(check_data_directory(&setup(config)?)?)
}

/// Describes the data directory of a stopped node, for an offline backup.
pub(crate) fn backup_source(directory: &Path, plugins: Plugins) -> Result<Source, Error> {
    let manifest = Manifest::read_existing(KVSTORE, directory)?;
    Ok(Source {
        directory: directory.to_owned(),
        backend: storage_engine(with_plugins(plugins), Some(&manifest.storage))?,
        owner: manifest.owner(),
        cluster: manifest.cluster_label(),
        groups: manifest.groups,
    })
}
