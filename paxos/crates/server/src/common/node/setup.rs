//! What a program provides to start a node.

use std::path::Path;

use super::{config::NodeConfig, error::StartError};
use crate::common::{Program, platform::Prober};

#[derive(Clone, Debug)]
pub struct Setup {
    pub program: Program,
    pub config: NodeConfig,
    /// The number of groups, if it is configured.
    pub groups: Option<u16>,
    pub prober: Prober,
    /// The flag that has set `config.restore`.
    pub restore_flag: &'static str,
    /// Reads the header of `config.restore`.
    pub identify_backup: fn(Program, &Path) -> Result<BackupIdentity, String>,
}

#[derive(Clone, Debug)]
pub struct BackupIdentity {
    pub id: String,
    pub groups: u16,
}

impl Setup {
    pub(super) fn backup(&self, file: &Path) -> Result<BackupIdentity, StartError> {
        (self.identify_backup)(self.program, file).map_err(|why| StartError::Backup(file.into(), why))
    }
}
