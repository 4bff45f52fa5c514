//! What a program provides to start a node.

use std::{io::Read, path::Path};

use anyhow::Context as _;

use super::{
    config::NodeConfig,
    error::{ConfigError, GroupCountError, StartError},
    manifest::Manifest,
};
use crate::common::{
    Program,
    archive::{Store, is_url},
    platform::Prober,
    restore::{self, Source},
};

/// Reads the header of a backup.
type Identify = fn(Program, &mut dyn Read) -> anyhow::Result<BackupIdentity>;

#[derive(Clone, Debug)]
pub struct Setup {
    pub program: Program,
    pub config: NodeConfig,
    /// The number of groups, if it is configured.
    pub groups: Option<u16>,
    pub is_witness: bool,
    /// Whether a restore divides the groups among the initial members.
    pub is_sharded: bool,
    pub prober: Prober,
    /// The flag that has set `config.restore`.
    pub restore_flag: &'static str,
    /// `None` if `config.restore` is a database to import.
    pub identify_backup: Option<Identify>,
}

#[derive(Clone, Debug)]
pub struct BackupIdentity {
    pub id: String,
    pub groups: u16,
}

impl Setup {
    /// Stores the manifest, unless the node keeps nothing on disk.
    pub(super) fn save(&self, manifest: &Manifest) -> Result<(), StartError> {
        if self.config.storage.is_durable() {
            manifest.write(self.program, &self.config.data_dir)
        } else {
            Ok(())
        }
    }

    /// The id of what is restored. Reads a file, but makes no request for a URL.
    pub(super) fn backup_id(&self, name: &Path) -> Result<String, StartError> {
        if is_url(name) { Ok(restore::identity(&self.config, name)) } else { Ok(self.read_backup(name)?.id) }
    }

    /// Checks what can be checked without a request.
    pub(super) fn check_backup(&self, name: &Path) -> Result<(), StartError> {
        if is_url(name) {
            Store::open(&name.to_string_lossy(), &self.config.archive.access)
                .map_err(ConfigError::Archive)?;
        }
        self.backup_id(name).map(drop)
    }

    /// The id of what is restored, and the number of groups in the restored cluster. Opens a file only once. Fails
    /// if an archive does not cover the requested point.
    pub(super) async fn plan_restore(&self, name: &Path) -> Result<BackupIdentity, StartError> {
        if is_url(name) {
            self.check_backup(name)?;
        }
        let (setup, name) = (self.clone(), name.to_owned());
        let read = self.prober.platform.blocking(move || setup.read_backup(&name));
        let backup = read.await.map_err(StartError::StartupAborted)??;
        Ok(BackupIdentity { groups: self.groups.unwrap_or(backup.groups), ..backup })
    }

    fn read_backup(&self, name: &Path) -> Result<BackupIdentity, StartError> {
        let read = || {
            let Some(identify) = self.identify_backup else {
                // Only the first member needs the file, so its name identifies it.
                let file = name.file_name().context("it has no name")?;
                return Ok(BackupIdentity { id: format!("import of {}", file.display()), groups: 1 });
            };
            let groups = match Source::open(self.program, &self.config, name)? {
                Source::Backup(mut from, _) if !is_url(name) => return identify(self.program, &mut from),
                Source::Backup(mut from, _) => identify(self.program, &mut from)?.groups,
                Source::Archive(archive) => {
                    let groups = archive.groups().try_into().unwrap_or(u16::MAX);
                    GroupCountError::check(groups)?;
                    groups
                }
            };
            Ok(BackupIdentity { id: restore::identity(&self.config, name), groups })
        };
        read().map_err(|error| StartError::restoring(name, &error))
    }
}
