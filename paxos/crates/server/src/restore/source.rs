//! What `--restore` or `--import` names.

use std::{
    fmt,
    fs::File,
    io::{BufReader, Read},
    path::PathBuf,
};

use anyhow::{Result, ensure};
use paxos::ClusterId;

use super::{archive::Archive, point::RestorePoint};
use crate::{
    archive::{ArchiveAccess, History, Store, open_backup},
    net::is_url,
    platform::Startup,
    program::Program,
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

    /// Fails if the listing of an archive does not cover the point. Blocks.
    pub(crate) fn open(&self, program: Program) -> Result<Unread> {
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
            let file = File::open(&self.name)?;
            let bytes = file.metadata()?.len();
            return Ok(backup(Box::new(BufReader::with_capacity(256 << 10, file)), bytes));
        }
        let store = Store::open(&self.name.to_string_lossy(), &self.access)?;
        if let Some(from) = open_backup(&store)? {
            ensure!(
                self.point == RestorePoint::default() && self.history.is_none(),
                "it is a single backup, not an archive; omit --restore-to and --restore-history"
            );
            return Ok(backup(from, 0));
        }
        let history = History::select(&store, program, self.history.as_deref())?;
        Ok(Unread { source: Source::Archive(Box::new(Archive::plan(history, &self.point)?)), bytes: 0 })
    }

    /// Stands in for the id of a backup at a URL. It depends only on the settings, so that a restored node recognizes
    /// its own restore while the store is down, and after the archive has grown or expired.
    pub(crate) fn url_id(&self) -> String {
        let (url, history) = (self.name.to_string_lossy(), self.history.as_deref().unwrap_or_default());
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
