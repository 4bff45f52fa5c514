//! What is known about a node before it starts.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use paxos::ClusterId;

use crate::{
    archive::Store,
    backup::{BackupFormat, rescue::warn_of_caveats},
    config::NodeConfig,
    error::{ConfigError, GroupCountError, StartError},
    last_start::LastStart,
    manifest::{Manifest, begin_first_start},
    net::is_url,
    platform::Prober,
    program::Program,
    restore::{Location, Source, Unread},
};

#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) program: Program,
    pub(crate) config: NodeConfig,
    /// The number of groups, if it is configured.
    pub(crate) groups: Option<u16>,
    pub(crate) is_witness: bool,
    /// Whether a restore divides the groups among the initial members.
    pub(crate) is_sharded: bool,
    pub(crate) prober: Prober,
    pub(crate) last_start: LastStart,
    /// What is restored or imported.
    pub(crate) source: Option<Location>,
    pub(crate) backups: Arc<dyn BackupFormat>,
}

#[derive(Clone, Debug)]
pub(super) struct BackupIdentity {
    pub(super) id: String,
    pub(super) groups: u16,
    caveats: Vec<String>,
}

impl Setup {
    /// Stores the manifest, unless the node keeps nothing on disk.
    pub(super) fn save(&self, manifest: &Manifest) -> Result<(), StartError> {
        let directory = &self.config.data_dir;
        if !self.config.storage.is_durable() {
            return Ok(());
        }
        if Manifest::path(self.program, directory).exists() {
            return manifest.write(self.program, directory);
        }
        begin_first_start(directory)?;
        manifest.write(self.program, directory)?;
        self.last_start.save().map_err(|error| StartError::DirectoryIo("write to", directory.clone(), error))
    }

    /// Opens what this node of `cluster` has to load, and names it. Blocks.
    pub(crate) fn open_source(&self, cluster: ClusterId) -> Result<(&Location, Unread), StartError> {
        let interrupted = || ConfigError::RestoreInterrupted(self.config.data_dir.clone());
        let location = self.source.as_ref().ok_or_else(interrupted)?;
        tracing::info!(to = %location.point, "restoring {}", location.name.display());
        let source = location.open(self.program, Some(cluster));
        Ok((location, source.map_err(|error| StartError::restoring(location, error))?))
    }

    /// The id of what is restored. Reads a file, but makes no request for a URL.
    pub(super) fn backup_id(&self, source: &Location) -> Result<String, StartError> {
        if is_url(&source.name) { Ok(source.url_id()) } else { Ok(self.read_backup(source)?.id) }
    }

    /// Checks what can be checked without a request.
    pub(super) fn check_backup(&self, source: &Location) -> Result<(), StartError> {
        if is_url(&source.name) {
            Store::open(&source.name.to_string_lossy(), &source.access).map_err(ConfigError::Archive)?;
        }
        self.backup_id(source).map(drop)
    }

    /// The id of what is restored, and the number of groups in the restored cluster. Opens a file only once. Fails
    /// if an archive does not cover the requested point.
    pub(super) async fn plan_restore(&self, source: &Location) -> Result<BackupIdentity, StartError> {
        if is_url(&source.name) {
            self.check_backup(source)?;
        }
        let setup = self.clone();
        let source = source.clone();
        let read = self.prober.platform.blocking(move || setup.read_backup(&source));
        let backup = read.await.map_err(StartError::StartupAborted)??;
        warn_of_caveats(&backup.caveats);
        Ok(BackupIdentity { groups: self.groups.unwrap_or(backup.groups), ..backup })
    }

    fn read_backup(&self, source: &Location) -> Result<BackupIdentity, StartError> {
        let read = || {
            // Only the first member needs the file, so its name identifies it.
            if source.is_import {
                let file = source.name.file_name().context("it has no name")?;
                return Ok(BackupIdentity {
                    id: format!("import of {}", file.display()),
                    groups: 1,
                    caveats: Vec::new(),
                });
            }
            let (id, groups, caveats) = match source.open(self.program, None)?.source {
                Source::Backup(mut from) => {
                    let summary = self.backups.describe(&mut from)?;
                    ((!is_url(&source.name)).then_some(summary.id), summary.groups, summary.caveats)
                }
                Source::Archive(archive) => {
                    (None, archive.groups().try_into().unwrap_or(u16::MAX), Vec::new())
                }
                Source::Import(_) => bail!("it is not a backup"),
            };
            GroupCountError::check(groups)?;
            Ok(BackupIdentity { id: id.unwrap_or_else(|| source.url_id()), groups, caveats })
        };
        read().map_err(|error| StartError::restoring(source, error))
    }
}
