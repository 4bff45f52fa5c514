//! The flags of `import`, and the pipeline from the source to the target.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::anyhow;
use clap::Args;
use kvstore_engine::ValueCache;
use tokio::sync::mpsc;

use super::{
    cluster, file, follow, report::Report, scratch::Scratch, server, sink::Sink, target::Target, url::Url,
};
use crate::{
    cli::{
        failure::{Exit, Failure, Result},
        options::ClientOptions,
        runtime::Signals,
    },
    settings::size,
};

/// The flags of `import`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value("1m")))]
pub(in crate::cli) struct ImportOptions {
    /// A running Redis or Valkey, or any node of a Redis Cluster: redis://[user:password@]host[:port] (with
    /// TLS: rediss:// and --tls-ca). Or a path, - for standard input: an RDB file, an append-only file or
    /// directory, a backup, or the output of 'kvstore export'
    #[arg(env = "KVSTORE_IMPORT_FROM", hide_env_values = true)]
    from: String,
    /// Read the whole source and report what would be imported, without connecting to the target
    #[arg(long)]
    dry_run: bool,
    /// Keep applying the changes of a running source to the cluster, which must be empty at the start. To cut
    /// over, stop the source's writers, then press Ctrl-C or send SIGTERM
    #[arg(long, conflicts_with = "dry_run", group = "spooling")]
    follow: bool,
    /// While replaying an append-only file, keep at most this much value data in memory, such as 1gb, and the
    /// rest in --spool-dir [default: keep all in memory]
    #[arg(long, value_parser = size::parse, value_name = "SIZE", group = "spooling")]
    value_cache: Option<u64>,
    /// Where --value-cache keeps values, and where --follow keeps the snapshot and the changes that the
    /// cluster has not applied yet [default: the temporary directory]
    #[arg(long, value_name = "DIR", requires = "spooling")]
    spool_dir: Option<PathBuf>,
    #[command(flatten)]
    client: ClientOptions,
}

/// How many batches the reader may be ahead of the target.
const MAX_QUEUED_BATCHES: usize = 4;

pub(in crate::cli) async fn run(options: &ImportOptions) -> Result {
    let url = options.from.contains("://").then(|| Url::parse(&options.from)).transpose();
    let url = url.map_err(|error| Failure::error(format!("cannot import from this URL: {error}")))?;
    let name = url.as_ref().map_or_else(|| options.from.clone(), Url::to_string);
    let spool_dir = options.spool_dir.clone().unwrap_or_else(env::temp_dir);
    if options.follow {
        let url =
            url.ok_or_else(|| Failure::usage("--follow needs the URL of a running server, not a file"))?;
        follow::run(url, &spool_dir, &options.client).await?;
        return Ok(Exit::Ok);
    }
    // As for a node, 0 keeps all values in memory.
    let Some(capacity) = options.value_cache.filter(|capacity| *capacity > 0) else {
        return import(options, &name, url, None).await;
    };
    // A signal must not end the process before the store is deleted.
    let mut signals = Signals::new()?;
    let scratch = Scratch::create(&spool_dir, capacity)?;
    tokio::select! {
        outcome = import(options, &name, url, Some(scratch.cache())) => outcome,
        _ = signals.next() => Err(Failure::error(format!("the import of {name} is incomplete: interrupted"))),
    }
}

/// Imports a source once. `name` is the source without its password.
async fn import(options: &ImportOptions, name: &str, url: Option<Url>, cache: Option<ValueCache>) -> Result {
    let (sender, mut batches) = mpsc::channel(MAX_QUEUED_BATCHES);
    let (from, timeout) = (options.from.clone(), options.client.timeout);
    let sink =
        Sink::new(move |batch| sender.blocking_send(batch).map_err(|_| anyhow!("the target has failed")));
    let reader =
        tokio::task::spawn_blocking(move || read(&from, url.as_ref(), timeout, cache.as_ref(), sink));
    let mut target = Target::new(&options.client);
    while let Some(batch) = batches.recv().await {
        if !options.dry_run {
            // On failure the reader is not awaited: it may be blocked on a silent source.
            target.store(batch).await?;
        }
    }
    let (report, outcome) = reader.await.map_err(|error| Failure::error(error.to_string()))?;

    if outcome.is_ok() || report.imported > 0 {
        report.print(if options.dry_run { "would import" } else { "imported" });
    }
    match outcome {
        Ok(()) if report.is_complete() => Ok(Exit::Ok),
        Ok(()) => Err(Failure::error(format!("the import of {name} is incomplete"))),
        Err(error) if report.imported == 0 => Err(Failure::error(format!("cannot import {name}: {error:#}"))),
        Err(error) => Err(Failure::error(format!("the import of {name} is incomplete: {error:#}"))),
    }
}

fn read(
    from: &str,
    url: Option<&Url>,
    timeout: Duration,
    cache: Option<&ValueCache>,
    mut sink: Sink,
) -> (Report, anyhow::Result<()>) {
    let outcome = match url {
        Some(url) => read_url(url, timeout, &mut sink),
        None => file::read(Path::new(from), cache, &mut sink),
    };
    // Flush even after an error, so that every key that the report counts is stored.
    let flushed = sink.flush();
    (sink.report, outcome.and(flushed))
}

fn read_url(url: &Url, timeout: Duration, sink: &mut Sink) -> anyhow::Result<()> {
    if url.has_database {
        sink.report.warn("the database number in the URL is ignored: all databases are imported");
    }
    if server::is_cluster(url, timeout)? {
        cluster::read(url, timeout, sink)
    } else {
        server::read(url, timeout, sink)
    }
}
