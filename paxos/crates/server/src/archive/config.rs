//! The settings of the archive.

use std::{path::PathBuf, time::Duration};

/// Continuous backup. Each field corresponds to a flag of `serve` that starts with `--archive`. Requires the cargo
/// feature `archive`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ArchiveConfig {
    /// `s3://bucket/prefix` or `file:///directory`. Without it, nothing is archived.
    pub url: Option<String>,
    /// Also applies to a URL in [`restore`](crate::NodeConfig::restore).
    pub access: ArchiveAccess,
    /// How long entries are collected before they are uploaded.
    pub interval: Duration,
    /// The age of the newest base snapshot at which a write causes a new one.
    pub base_interval: Duration,
    /// How far back restores must be possible. Zero keeps everything.
    pub retention: Duration,
    /// The bytes of log that the node retains for outages of the store.
    pub log_bytes: Option<u64>,
}

/// How to reach and decrypt an archive. These settings override the `AWS_*` environment variables.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ArchiveAccess {
    /// The URL of an S3-compatible service.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// The access key ID.
    pub access_key_id: Option<String>,
    /// A file with the secret access key, or in the format of `~/.aws/credentials`. It is read for every request.
    pub secret_key_file: Option<PathBuf>,
    /// A file with one encryption key of 64 hexadecimal digits per line. The first key encrypts.
    pub key_file: Option<PathBuf>,
}

impl Default for ArchiveConfig {
    fn default() -> Self {
        Self {
            url: None,
            access: ArchiveAccess::default(),
            interval: Duration::from_secs(1),
            base_interval: Duration::from_hours(24),
            retention: Duration::from_hours(7 * 24),
            log_bytes: None,
        }
    }
}
