//! The flags that concern archives.

use std::{path::PathBuf, time::Duration};

use clap::Args;

use crate::{
    archive::{ArchiveAccess, ArchiveConfig, History, Store},
    cli::options::OutputFormat,
    duration::{duration, retention},
    failure::Result,
    program::Program,
    terminal::errors,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct ArchiveOptions {
    /// Back up continuously to s3://bucket/prefix or file:///directory. Use the same URL on every node
    #[arg(long, env = "PROGRAM_ARCHIVE", value_name = "URL")]
    archive: Option<String>,
    /// How long writes are collected before they are uploaded
    #[arg(long, env = "PROGRAM_ARCHIVE_INTERVAL", value_parser = duration, default_value = "1s")]
    archive_interval: Duration,
    /// How often a group that is written to uploads a base snapshot. Many writes cause one earlier
    #[arg(long, env = "PROGRAM_ARCHIVE_BASE_INTERVAL", value_parser = duration, default_value = "24h")]
    archive_base_interval: Duration,
    /// How far back restores must be possible; 0: delete nothing
    #[arg(long, env = "PROGRAM_ARCHIVE_RETENTION", value_parser = retention, default_value = "7d")]
    archive_retention: Duration,
    /// How many bytes of log the node retains for outages of the store [default: 512 MiB, at most 1/16 of the disk]
    #[arg(long, env = "PROGRAM_ARCHIVE_LOG_BYTES")]
    archive_log_bytes: Option<u64>,
    #[command(flatten)]
    access: AccessOptions,
}

impl ArchiveOptions {
    pub(crate) fn config(&self) -> ArchiveConfig {
        ArchiveConfig {
            url: self.archive.clone().filter(|url| !url.is_empty()),
            access: self.access.access(),
            interval: self.archive_interval,
            base_interval: self.archive_base_interval,
            retention: self.archive_retention,
            log_bytes: self.archive_log_bytes,
        }
    }
}

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub(crate) struct AccessOptions {
    /// The URL of an S3-compatible service [default: AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(id = "archive-endpoint", long, env = "PROGRAM_ARCHIVE_ENDPOINT", value_name = "URL")]
    endpoint: Option<String>,
    /// The bucket's region [default: AWS_REGION, or us-east-1]
    #[arg(id = "archive-region", long, env = "PROGRAM_ARCHIVE_REGION", value_name = "NAME")]
    region: Option<String>,
    /// The S3 access key ID [default: AWS_ACCESS_KEY_ID, or the role of the pod, task or instance]
    #[arg(id = "archive-access-key-id", long, env = "PROGRAM_ARCHIVE_ACCESS_KEY_ID", value_name = "ID")]
    access_key_id: Option<String>,
    /// A file with the S3 secret access key, or in the format of ~/.aws/credentials. It is read again for every request
    /// [default: the key in AWS_SECRET_ACCESS_KEY]
    #[arg(
        id = "archive-secret-key-file",
        long,
        env = "PROGRAM_ARCHIVE_SECRET_KEY_FILE",
        value_name = "FILE"
    )]
    secret_key_file: Option<PathBuf>,
    /// Encrypt objects with the key in this file, from 'openssl rand -hex 32'. Keys in further lines only decrypt
    #[arg(id = "archive-key-file", long, env = "PROGRAM_ARCHIVE_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl AccessOptions {
    pub(crate) fn access(&self) -> ArchiveAccess {
        let Self { endpoint, region, access_key_id, secret_key_file, key_file } = self.clone();
        ArchiveAccess { endpoint, region, access_key_id, secret_key_file, key_file }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SourceOptions {
    /// The archive: s3://bucket/prefix or file:///directory
    #[arg(env = "PROGRAM_ARCHIVE")]
    pub url: String,
    /// The history to read, if several clusters have written to this URL
    #[arg(long, value_name = "ID")]
    pub history: Option<String>,
    /// The output format
    #[arg(short, long, env = "PROGRAM_OUTPUT", value_enum, default_value_t)]
    pub output: OutputFormat,
    #[command(flatten)]
    pub access: AccessOptions,
}

impl SourceOptions {
    /// The first requests are not retried, so that a wrong endpoint fails at once. Later retries are shown.
    pub(crate) fn open(&self, program: Program) -> Result<History> {
        let retries = tracing_subscriber::fmt().with_env_filter("paxos_server::archive::store=warn");
        let _ = retries.with_writer(errors).with_ansi(false).with_target(false).try_init();
        let store = Store::open(&self.url, &self.access.access())?;
        Ok(History::select(&store, program, self.history.as_deref())?.retrying())
    }
}
