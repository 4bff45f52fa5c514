//! What `--restore` or `--import` names.

use std::{
    fmt,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use paxos::ClusterId;

use super::{archive::Archive, point::RestorePoint};
use crate::{
    archive::{self, ArchiveAccess, History, Store, open_backup},
    net::is_url,
    platform::Startup,
    program::Program,
    terminal::open_sized_input,
};

/// The data with which a cluster is bootstrapped.
#[non_exhaustive]
pub enum Source {
    /// A backup in the application's [format](crate::backup::BackupFormat). Reading it blocks.
    Backup(Box<dyn Read + Send>),
    /// The archive of an earlier cluster.
    Archive(Box<Archive>),
    /// The unreplicated database in [`Config::import`](crate::Config::import).
    Import(PathBuf),
}

/// A source that is open.
pub(crate) struct Unread {
    pub(crate) source: Source,
    /// The size of a backup; 0 if it is unknown.
    bytes: u64,
}

impl Unread {
    /// Makes the reading of a backup report to `startup`.
    pub(crate) fn start(self, startup: &Startup) -> Source {
        match self.source {
            Source::Backup(from) => {
                Source::Backup(Box::new(startup.track("restoring the backup", self.bytes, from)))
            }
            other => other,
        }
    }
}

/// Where the [`Source`] is.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    /// A path or a URL.
    pub(crate) name: PathBuf,
    pub(crate) is_import: bool,
    pub(crate) access: ArchiveAccess,
    pub(crate) point: RestorePoint,
    pub(crate) history: Option<String>,
}

impl Location {
    pub(crate) const fn flag(&self) -> &'static str {
        if self.is_import { "--import" } else { "--restore" }
    }

    /// Fails if the listing of an archive does not cover the point. The cluster that is being `restored` may already
    /// archive to the same URL. Blocks.
    pub(crate) fn open(&self, program: Program, restored: Option<ClusterId>) -> Result<Unread> {
        let backup = |from, bytes| Unread { source: Source::Backup(from), bytes };
        if self.is_import {
            self.name.metadata()?;
            return Ok(Unread { source: Source::Import(self.name.clone()), bytes: 0 });
        }
        if !is_url(&self.name) {
            ensure!(
                !self.name.is_dir(),
                "it is a directory; for an archive, write file:// and its absolute path"
            );
            ensure!(
                self.name != Path::new("-") && self.name.metadata()?.is_file(),
                "a node reads it more than once, so it cannot be a pipe or standard input; save it to a file first"
            );
            let (input, bytes) = open_sized_input(&self.name)?;
            return Ok(backup(Box::new(input), bytes));
        }
        let url = self.name.to_string_lossy();
        let store = Store::open(&url, &self.access)?.retrying();
        let selects_point = self.point != RestorePoint::default() || self.history.is_some();
        // Credentials for an archive may not cover the object at its prefix, and those for a backup may not list.
        let histories = History::candidates(&store, self.history.as_deref(), restored);
        if histories.as_ref().is_ok_and(|found| !found.is_empty()) {
            ensure!(
                selects_point || url.ends_with('/') || !matches!(open_backup(&store), Ok(Some(_))),
                "it names both an archive and a backup; for the archive write {url}/, and for the backup copy it to \
                 another name"
            );
        } else if !matches!(histories, Err(archive::Error::Unavailable(..))) {
            match open_backup(&store) {
                Ok(Some(_)) if selects_point => {
                    bail!("it is a single backup, not an archive; omit --restore-to and --restore-history")
                }
                Ok(Some(from)) if histories.is_ok() || !url.ends_with('/') => return Ok(backup(from, 0)),
                Err(error) if !url.ends_with('/') => return Err(error.into()),
                _ => {}
            }
        }
        let history = History::only(&store, program, &histories?)?;
        Ok(Unread { source: Source::Archive(Box::new(Archive::plan(history, &self.point)?)), bytes: 0 })
    }

    /// Stands in for the id of a backup at a URL. It depends only on the settings, so that a restored node recognizes
    /// its own restore while the store is down, and after the archive has grown or expired.
    pub(crate) fn url_id(&self) -> String {
        let url = self.name.to_string_lossy();
        let history = self.history.as_deref().unwrap_or_default();
        let hash = ClusterId::from_name(&format!("{} {history} {}", url.trim_end_matches('/'), self.point));
        format!("url-{hash}")
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup(_) => f.write_str("Backup"),
            Self::Archive(archive) => archive.fmt(f),
            Self::Import(file) => f.debug_tuple("Import").field(file).finish(),
        }
    }
}
