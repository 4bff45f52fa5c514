//! A source that is read once, from start to end.

use std::{fmt, path::PathBuf, time::Duration};

use anyhow::Result;
use kvstore_engine::ValueCache;
use tokio::task::{JoinHandle, spawn_blocking};

use super::{
    cluster, file,
    report::Report,
    server::{self, ReadServer},
    sink::Sink,
    url::Url,
};

/// `Display` omits any password.
pub(super) enum Input {
    /// A server, or any node of a Redis Cluster.
    Server { url: Url, timeout: Duration, read: ReadServer },
    /// `cache` holds the values of an append-only file while it is replayed.
    File { path: PathBuf, cache: Option<ValueCache> },
}

impl Input {
    pub(super) const UNUSED_VALUE_CACHE: &str = "--value-cache has no effect: only an append-only file is \
        replayed in this process, and this source is read key by key. To keep the cluster's values on disk, \
        pass the flag to 'kvstore serve'";

    /// Reads all keys into `sink` on a blocking thread.
    pub(super) fn spawn(self, mut sink: Sink) -> JoinHandle<(Report, Result<()>)> {
        spawn_blocking(move || {
            let outcome = self.read(&mut sink);
            // Flush even after an error, so that every key that the report counts is stored.
            let flushed = sink.flush();
            (sink.report, outcome.and(flushed))
        })
    }

    fn read(&self, sink: &mut Sink) -> Result<()> {
        match self {
            Self::Server { url, timeout, read } => {
                if url.has_database {
                    sink.report.warn("the database number in the URL is ignored: all databases are imported");
                }
                if server::is_cluster(url, *timeout)? {
                    cluster::read(url, *timeout, *read, sink)
                } else {
                    read(url, *timeout, sink)
                }
            }
            Self::File { path, cache } => {
                file::read(path, cache.as_ref(), sink)?;
                if cache.is_some() && !sink.report.is_replayed {
                    sink.report.warn(Self::UNUSED_VALUE_CACHE);
                }
                Ok(())
            }
        }
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server { url, .. } => url.fmt(f),
            Self::File { path, .. } => path.display().fmt(f),
        }
    }
}
