//! What the background scans have found.

use std::sync::Mutex;

use super::Fingerprint;

/// The results of the latest scans.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) damage: Mutex<Option<String>>,
    pub(super) fingerprint: Mutex<Progress>,
}

#[derive(Clone, Debug, Default)]
pub(super) enum Progress {
    #[default]
    NotRequested,
    Running,
    Done(Result<Fingerprint, String>),
}
