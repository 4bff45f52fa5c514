//! Starts the parts of the import, and performs the cutover.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use kvstore_engine::ClusterVersion;
use paxos::internal::tasks::spawn_blocking;
use paxos_server::{admin::Report, internal::ClientOptions};
use tokio::sync::mpsc;

use super::{
    applier::Applier,
    cache::Cache,
    event::Events,
    failover::Observations,
    monitor::Monitor,
    progress::Progress,
    source::{Source, watch_layout},
    spool,
    supervisor::Supervisor,
};
use crate::{
    admin::backup::keys,
    cli::{
        import::{
            input::Input,
            inspect, server,
            target::Target,
            url::Url,
            verify,
            verify::{Expected, Leniency},
        },
        lines::{eprint_line, print_line},
    },
};

/// Kept small, so that commands accumulate in the spool and form large batches.
const MAX_QUEUED_STEPS: usize = 2;
const MAX_QUEUED_EVENTS: usize = 256;
/// How long a failed import tries to resume expiry in the target.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Differences are final after this many comparisons, even if the source deleted keys during each.
const MAX_COMPARISONS: u32 = 3;

#[derive(Clone, Copy)]
pub(in crate::cli::import) struct Options<'a> {
    pub(in crate::cli::import) spool_dir: &'a Path,
    pub(in crate::cli::import) client: &'a ClientOptions,
    /// Whether the cutover compares the target with the source.
    pub(in crate::cli::import) verifies: bool,
}

/// Follows `url` until the operator cuts over. Succeeds only if the target then has all data of the source.
pub(in crate::cli::import) async fn run(url: Url, options: &Options<'_>) -> Result<()> {
    let name = url.to_string();
    let timeout = options.client.timeout;
    let mut applier = Applier::new(options.client);
    let cannot_start = || format!("cannot import {name}");
    let source = spawn_blocking(move || Source::discover(url, timeout)).await?;
    let source = Arc::new(source.with_context(cannot_start)?);
    if options.verifies {
        check_comparison(options.client).await.with_context(cannot_start)?;
    }
    applier.begin().await.with_context(cannot_start)?;
    let followed = Box::pin(follow(&source, options, &mut applier)).await;
    if followed.is_err() {
        // If this fails too, expiry resumes when the import's lease runs out.
        let _ = tokio::time::timeout(CLEANUP_TIMEOUT, applier.end()).await;
    }
    let (progress, has_skipped) = followed.with_context(|| format!("the import of {name} is incomplete"))?;
    applier.end().await?;
    print_line!("applied {} changes after the snapshot", progress.changes());
    for (index, shard) in source.shards.iter().enumerate() {
        print_line!("reached offset {} of {}", progress.offset(index), shard.url);
    }
    ensure!(!has_skipped, "the import of {name} is complete except for the items listed as 'not imported'");
    print_line!("the import is complete: point the clients at the cluster");
    Ok(())
}

/// Fails if [`run`] could not start, and prints its warnings. Changes nothing.
pub(in crate::cli::import) async fn rehearse(
    url: &Url,
    spool_dir: &Path,
    client: &ClientOptions,
) -> Result<()> {
    let url = url.clone();
    let timeout = client.timeout;
    let observe = move || {
        let mut observations = Observations::default();
        for shard in Source::discover(url, timeout)?.shards {
            observations.record(Monitor::new(&shard.url, timeout).sample()?.1, Instant::now());
        }
        anyhow::Ok(observations)
    };
    spawn_blocking(observe).await??.warnings().for_each(|warning| eprint_line!("warning: {warning}"));
    spool::create(spool_dir)?;
    let info = Target::new(client).try_info().await.map_err(|error| anyhow!("the target failed: {error}"))?;
    let Some(info) = info else { return Ok(()) };
    ensure!(info.numbered("db").next().is_none(), "the cluster must be empty; delete its keys with FLUSHALL");
    check_comparison(client).await
}

/// Fails early if the target would refuse the comparison at the end.
async fn check_comparison(client: &ClientOptions) -> Result<()> {
    inspect::size(&mut Target::new(client), 0, &[]).await.map(drop)
}

async fn cluster_version(client: &ClientOptions) -> Result<ClusterVersion> {
    let status = match Target::new(client).ask(&[b"KV.STATUS"]).await {
        Ok(status) => status,
        Err(error) => {
            eprint_line!(
                "warning: new idempotent IDs of streams are not followed, because KV.STATUS failed: {error}"
            );
            return Ok(ClusterVersion::FIRST);
        }
    };
    let report: Report =
        serde_json::from_slice(status.to_text().as_bytes()).context("malformed reply to KV.STATUS")?;
    Ok(ClusterVersion(report.level))
}

/// Returns the final progress, and whether the source had items that were skipped.
async fn follow(
    source: &Arc<Source>,
    options: &Options<'_>,
    applier: &mut Applier<'_>,
) -> Result<(Progress, bool)> {
    let version = cluster_version(options.client).await?;
    let (step_sender, mut steps) = mpsc::channel(MAX_QUEUED_STEPS);
    let (sender, events) = mpsc::channel(MAX_QUEUED_EVENTS);
    let mut supervisor = Supervisor::new(source, events)?;
    let cache = Cache::default();
    for (index, shard) in source.shards.iter().enumerate() {
        let events = Events { shard: index, sender: sender.clone() };
        shard.clone().start(options.spool_dir, source.timeout, version, step_sender.clone(), events)?;
    }
    eprint_line!(
        "following {}. To cut over, stop its writers, then press Ctrl-C or send SIGTERM to process {}",
        source.seed,
        std::process::id()
    );
    tokio::select! {
        Err(error) = applier.run(&mut steps, &sender, &cache) => return Err(error),
        error = watch_layout(source) => return Err(error),
        outcome = cut_over(source, options, &mut supervisor, &cache) => outcome?,
    }
    // While the source is idle, nothing else reveals that the target has lost or ended this import.
    applier.renew().await?;
    for warning in check_source(source, supervisor.observations).await? {
        eprint_line!("warning: {warning}");
    }
    if cache.evicted_keys() > 0 {
        eprint_line!(
            "warning: evicted {} to stay within the cluster's maxmemory",
            keys(cache.evicted_keys())
        );
    }
    Ok((supervisor.progress, supervisor.has_skipped))
}

/// Returns once the writes have stopped, and the target equals the source.
async fn cut_over(
    source: &Arc<Source>,
    options: &Options<'_>,
    supervisor: &mut Supervisor<'_>,
    cache: &Cache,
) -> Result<()> {
    let started = Instant::now();
    supervisor.wait_until_quiet().await?;
    if !(options.verifies || supervisor.is_uncertain || cache.needs_verification()) {
        return Ok(());
    }
    // Fail early, so that the operator can act before Sentinel does.
    let observations = supervisor.observations.clone();
    supervisor.during(check_source(source, observations)).await?;
    let is_evicted = |database, key: &Expected| cache.excuses(database, key);
    let mut failures = 0;
    loop {
        eprint_line!("comparing the cluster with the source");
        let changes = supervisor.progress.changes();
        let updates = supervisor.progress.updates();
        let input = Input::Server {
            url: source.seed.clone(),
            timeout: source.timeout,
            read: server::read_with_psync,
        };
        let leniency = Leniency { max_lag: started.elapsed(), is_evicted: Some(&is_evicted) };
        let comparison = supervisor.during(verify::compare(input, options.client, leniency)).await;
        let comparison = comparison.context("cannot compare the cluster with the source")?;
        // Only another quiet period shows whether the source has changed during the comparison.
        supervisor.progress.request_cutover(Instant::now());
        supervisor.wait_until_quiet().await?;
        if supervisor.progress.updates() == updates {
            failures += u32::from(!comparison.is_equal());
            if comparison.is_equal()
                || supervisor.progress.changes() == changes
                || failures == MAX_COMPARISONS
            {
                comparison.print();
                supervisor.has_skipped |= !comparison.report.is_complete();
                ensure!(
                    comparison.is_equal(),
                    "the cluster differs from the source. Keep the writes paused, and either correct these \
                     keys or import again without --follow; then run 'kvstore import --verify'"
                );
                return Ok(());
            }
        }
        eprint_line!("the source has changed during the comparison");
    }
}

/// Fails if some of the source's writes went to a server that was not followed, or are about to. Returns
/// warnings about what could not be checked.
async fn check_source(source: &Arc<Source>, observations: Vec<Observations>) -> Result<Vec<String>> {
    let source = source.clone();
    let check = move || {
        if let Some(gap) = source.find_gap().context("cannot check that no slot moved during the import")? {
            bail!(gap);
        }
        let mut warnings = Vec::new();
        for (shard, observations) in source.shards.iter().zip(observations) {
            warnings.extend(observations.check(&shard.url, source.timeout)?);
        }
        Ok(warnings)
    };
    spawn_blocking(check).await?
}
