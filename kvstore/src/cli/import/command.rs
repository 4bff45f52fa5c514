//! The flags of `import`, and the pipeline from the source to the target.

use std::{env, path::PathBuf};

use anyhow::{Context, anyhow};
use clap::Args;
use paxos::plugins::Plugins;
use paxos_server::{
    Exit, Failure,
    internal::{ClientOptions, Signals},
};
use tokio::sync::mpsc;

use super::{
    follow,
    input::Input,
    rehearsal::Rehearsal,
    report::Report,
    scratch::Scratch,
    server,
    sink::Sink,
    staging::Staging,
    target::{Batch, Target},
    url::Url,
    verify::{self, Leniency},
    writer::Writer,
};
use crate::{cli::lines::eprint_line, program::Result, settings::size};

/// The flags of `import`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value("1m")))]
pub(in crate::cli) struct ImportOptions {
    /// A running Redis or Valkey, or any node of a Redis Cluster: redis://[user:password@]host[:port] (with
    /// TLS: rediss:// and --tls-ca). Or a path, - for standard input: an RDB file, an append-only file or
    /// directory, a backup, or the output of 'kvstore export'
    #[arg(env = "KVSTORE_IMPORT_FROM", hide_env_values = true)]
    from: String,
    /// Read the whole source and check that the cluster can store it, without writing anything
    #[arg(long)]
    dry_run: bool,
    /// Compare every key, value and TTL of the source with the cluster, without writing anything. --follow
    /// does this at the cutover
    #[arg(long, conflicts_with = "dry_run")]
    verify: bool,
    /// Import only the keys and function libraries that the cluster lacks, instead of replacing those that it has
    #[arg(long, conflicts_with_all = ["dry_run", "verify", "follow"])]
    keep_existing: bool,
    /// Skip the comparison at the cutover of --follow, so that writes are paused only briefly
    #[arg(long, requires = "follow", conflicts_with = "verify")]
    no_verify: bool,
    /// Keep applying the changes of a running source to the cluster, which must be empty at the start. To cut
    /// over, stop the source's writers, then press Ctrl-C or send SIGTERM
    #[arg(long, group = "spooling")]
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

pub(in crate::cli) async fn run(options: &ImportOptions, plugins: Plugins) -> Result {
    let url = options.from.contains("://").then(|| Url::parse(&options.from)).transpose();
    let url = url.map_err(|error| Failure::error(format!("cannot import from this URL: {error}")))?;
    let spool_dir = options.spool_dir.clone().unwrap_or_else(env::temp_dir);
    let client = &options.client;
    // As for a node, 0 keeps all values in memory.
    let capacity = options.value_cache.filter(|capacity| *capacity > 0);
    match (url, capacity) {
        (None, _) if options.follow => {
            Err(Failure::usage("--follow needs the URL of a running server, not a file"))
        }
        (Some(url), _) if options.follow && options.dry_run => {
            follow::rehearse(&url, &spool_dir, client)
                .await
                .with_context(|| format!("cannot import {url}"))?;
            rehearse(Input::Server { url, timeout: client.timeout, read: server::read_with_psync }, client)
                .await
        }
        (Some(url), _) if options.follow => {
            let options = follow::Options { spool_dir: &spool_dir, client, verifies: !options.no_verify };
            Box::pin(follow::run(url, &options)).await?;
            Ok(Exit::Ok)
        }
        (Some(url), _) => {
            if capacity.is_some() {
                eprint_line!("warning: {}", Input::UNUSED_VALUE_CACHE);
            }
            read_once(Input::Server { url, timeout: client.timeout, read: server::read }, options).await
        }
        (None, None) => {
            read_once(Input::File { path: options.from.clone().into(), cache: None }, options).await
        }
        (None, Some(capacity)) => {
            // A signal must not end the process before the store is deleted.
            let mut signals = Signals::new()?;
            let scratch = Scratch::create(&spool_dir, capacity, plugins)?;
            let input = Input::File { path: options.from.clone().into(), cache: Some(scratch.cache()) };
            tokio::select! {
                outcome = read_once(input, options) => outcome,
                _ = signals.next() => {
                    Err(Failure::error(format!("the import of {} is incomplete: interrupted", options.from)))
                }
            }
        }
    }
}

async fn read_once(input: Input, options: &ImportOptions) -> Result {
    if options.dry_run {
        rehearse(input, &options.client).await
    } else if options.verify {
        compare(input, &options.client).await
    } else {
        import(input, &options.client, options.keep_existing.then(Staging::new)).await
    }
}

async fn import(input: Input, client: &ClientOptions, mut staging: Option<Staging>) -> Result {
    let name = input.to_string();
    let mut target = Target::new(client);
    let (sink, mut batches) = batches();
    let reader = input.spawn(sink);
    while let Some(batch) = batches.recv().await {
        let batches = match &mut staging {
            Some(staging) => staging.convert(batch)?.into(),
            None => vec![batch],
        };
        for batch in batches.into_iter().filter(|batch| !batch.keys.is_empty()) {
            // On failure the reader is not awaited: it may be blocked on a silent source.
            target.store(batch).await?;
        }
    }
    let (mut report, outcome) = reader.await.map_err(Failure::error)?;
    report.imported = report.imported.saturating_sub(target.kept);
    report.kept = target.kept;
    if report.imported > 0
        && let Ok(Some(info)) = target.try_info().await
        && info.memory().is_some_and(|memory| memory.policy.evicts() && memory.excess(0) > 0)
    {
        report.warn("the cluster is at its memory limit, so it may have evicted some of the keys");
    }
    conclude(&name, "imported", &report, outcome)
}

async fn rehearse(input: Input, client: &ClientOptions) -> Result {
    let name = input.to_string();
    let (sink, mut batches) = batches();
    let cannot_import = || format!("cannot import {name}");
    let mut rehearsal = Rehearsal::start(client).await.with_context(cannot_import)?;
    let reader = input.spawn(sink);
    while let Some(batch) = batches.recv().await {
        rehearsal.store(batch).await.with_context(cannot_import)?;
    }
    let (mut report, outcome) = reader.await.map_err(Failure::error)?;
    let fits = rehearsal.finish(&mut report);
    conclude(&name, "would import", &report, outcome.and(fits))
}

async fn compare(input: Input, client: &ClientOptions) -> Result {
    let name = input.to_string();
    let comparison = verify::compare(input, client, Leniency::default()).await;
    let comparison = comparison.with_context(|| format!("cannot compare the cluster with {name}"))?;
    comparison.print();
    if !comparison.is_equal() || !comparison.report.is_complete() {
        return Err(Failure::error(format!("the cluster differs from {name}")));
    }
    Ok(Exit::Ok)
}

/// A sink, and the commands that store its keys.
fn batches() -> (Sink, mpsc::Receiver<Batch>) {
    let (sender, batches) = mpsc::channel(MAX_QUEUED_BATCHES);
    let send = move |batch| sender.blocking_send(batch).map_err(|_| anyhow!("the target has failed"));
    (Sink::new(Writer::new(send)), batches)
}

fn conclude(name: &str, action: &str, report: &Report, outcome: anyhow::Result<()>) -> Result {
    if outcome.is_ok() || report.imported > 0 {
        report.print(action);
    }
    match outcome {
        Ok(()) if report.is_complete() => Ok(Exit::Ok),
        Ok(()) => Err(Failure::error(format!("the import of {name} is incomplete"))),
        Err(error) if report.imported == 0 => Err(Failure::error(format!("cannot import {name}: {error:#}"))),
        Err(error) => Err(Failure::error(format!("the import of {name} is incomplete: {error:#}"))),
    }
}
