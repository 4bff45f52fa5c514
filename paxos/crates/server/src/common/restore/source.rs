//! What `--restore` names: a backup in a file or at a URL, or an archive.

use std::{
    fs::File,
    io::{BufReader, Read},
    path::Path,
};

use anyhow::{Result, ensure};
use paxos::ClusterId;

use super::groups::Restore;
use crate::common::{
    Program,
    archive::{History, Store, is_url, open_backup},
    node::NodeConfig,
};

pub enum Source {
    /// A backup in the program's own format, and its size; 0 if that is unknown.
    Backup(Box<dyn Read>, u64),
    Archive(Box<Restore>),
}

impl Source {
    /// Fails if the listing of an archive does not cover the configured point.
    pub fn open(program: Program, config: &NodeConfig, name: &Path) -> Result<Self> {
        if !is_url(name) {
            ensure!(!name.is_dir(), "it is a directory; for an archive, write file:// and its absolute path");
            let file = File::open(name)?;
            let bytes = file.metadata()?.len();
            return Ok(Self::Backup(Box::new(BufReader::with_capacity(256 << 10, file)), bytes));
        }
        let store = Store::open(&name.to_string_lossy(), &config.archive.access)?;
        if let Some(backup) = open_backup(&store)? {
            ensure!(
                !config.selects_point(),
                "it is a single backup, not an archive; omit --restore-to and --restore-history"
            );
            return Ok(Self::Backup(backup, 0));
        }
        let history = History::select(&store, program, config.restore_history.as_deref())?;
        Ok(Self::Archive(Box::new(Restore::plan(history, &config.restore_to)?)))
    }
}

/// Stands in for a backup's id. It depends only on the settings, so that a restored node recognizes its own
/// restore while the store is down, and after the archive has grown or expired.
pub(crate) fn identity(config: &NodeConfig, url: &Path) -> String {
    let (url, history) = (url.to_string_lossy(), config.restore_history.as_deref().unwrap_or_default());
    let hash =
        ClusterId::from_name(&format!("{} {history} {}", url.trim_end_matches('/'), config.restore_to));
    format!("url-{hash}")
}
