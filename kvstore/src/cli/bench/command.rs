//! The subcommands: a single run, a sweep over several loads, and the comparison of two results.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use paxos_server::{
    Exit, Failure,
    internal::{ClientOptions, OutputFormat, Table, print, print_json},
};

use super::{
    cache::{self, CacheOptions},
    generator::{self, Progress},
    options::{BenchOptions, rate},
    plot,
    report::{Comparison, Results, Summary},
    target::Target,
};
use crate::{
    cli::{
        lines::{cannot_write, eprint_line, print_line},
        request,
    },
    net::{redact, with_host, without_default_login},
    program::Result,
};

#[derive(Debug, Args)]
pub(in crate::cli) struct BenchCommand {
    #[command(subcommand)]
    action: Option<BenchAction>,
    #[command(flatten)]
    bench: BenchOptions,
    /// Also measure this server, as in redis://user:password@host:6379, and print how the two compare. They
    /// are measured in alternating one-second rounds, so that background load affects both equally
    #[arg(long, value_name = "URL")]
    against: Option<String>,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum BenchAction {
    /// Measure several loads in sequence
    #[command(group(clap::ArgGroup::new("loads").required(true).args(["rates", "client_counts"])))]
    Sweep {
        /// Open loop: the rates, in commands per second
        #[arg(long, value_delimiter = ',', value_parser = rate, conflicts_with = "rate")]
        rates: Vec<f64>,
        /// The numbers of clients
        #[arg(long, value_delimiter = ',', conflicts_with = "clients",
              value_parser = clap::value_parser!(u32).range(1..=10_000))]
        client_counts: Vec<u32>,
        /// Plot latency against throughput in this SVG file
        #[arg(long)]
        plot: Option<PathBuf>,
        #[command(flatten)]
        bench: Box<BenchOptions>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Measure the hit rate of a cache: read keys of skewed popularity, and write those that are missing
    Cache {
        #[command(flatten)]
        options: CacheOptions,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Compare two results that were written with -o json
    Compare {
        /// The earlier result
        before: PathBuf,
        /// The later result
        after: PathBuf,
        /// The output format
        #[arg(short, long, env = "KVSTORE_OUTPUT", value_enum, default_value_t)]
        output: OutputFormat,
    },
}

pub(in crate::cli) async fn run(command: BenchCommand) -> Result {
    match command.action {
        None => match &command.against {
            Some(other) => alternate(&command.bench, other, &command.client).await,
            None => one(&command.bench, &command.client).await,
        },
        Some(BenchAction::Sweep { rates, client_counts, plot, bench, client }) => {
            let with_rate = |rate| BenchOptions { rate: Some(rate), ..(*bench).clone() };
            let with_clients = |clients| BenchOptions { clients, ..(*bench).clone() };
            let rates = rates.into_iter().map(with_rate);
            let loads: Vec<_> = rates.chain(client_counts.into_iter().map(with_clients)).collect();
            sweep(&loads, plot.as_deref(), &client).await
        }
        Some(BenchAction::Cache { options, client }) => cache::run(&options, &client).await,
        Some(BenchAction::Compare { before, after, output }) => compare(&before, &after, output),
    }
}

async fn one(options: &BenchOptions, client: &ClientOptions) -> Result {
    ping(client).await?;
    let summary = measure(options, client).await?;
    match client.output {
        OutputFormat::Table => print_line!("{summary}"),
        OutputFormat::Json => print_json(&summary),
    }
    Ok(exit(&[summary]))
}

/// The duration of one round of `--against`, and of its warm-up.
const ROUND: Duration = Duration::from_secs(1);
const ROUND_WARM_UP: Duration = Duration::from_millis(200);

/// The result of `--against`. The JSON field names are a stable interface.
#[derive(Debug, serde::Serialize)]
struct SideBySide {
    #[serde(rename = "turns")]
    rounds: usize,
    /// Medians over all rounds: this cluster's throughput, the other server's, and their ratio.
    commands_per_second: [f64; 3],
    /// The corresponding medians of the 99th percentile latency, in microseconds.
    p99_us: [f64; 3],
    /// The lower and upper quartiles of the throughput ratio.
    quartiles: [f64; 2],
}

async fn alternate(options: &BenchOptions, other: &str, client: &ClientOptions) -> Result {
    let mut there = client.clone();
    there.endpoints = vec![without_default_login(other)];
    let round = BenchOptions { duration: ROUND, warm_up: ROUND_WARM_UP, ..options.clone() };
    let rounds = options.duration.as_secs().max(3) as usize;
    ping(client).await?;
    ping(&there).await?;
    let mut pairs = Vec::new();
    for _ in 0..rounds {
        pairs.push([measure(&round, client).await?, measure(&round, &there).await?]);
    }
    let rate = |summary: &Summary| summary.writes_per_second + summary.reads_per_second;
    let median = |of: &dyn Fn(&[Summary; 2]) -> f64| quantile(pairs.iter().map(of).collect(), 0.5);
    let ratio = |pair: &[Summary; 2]| rate(&pair[0]) / rate(&pair[1]).max(1.0);
    let slower = |pair: &[Summary; 2]| pair[0].latency_us.p99 as f64 / pair[1].latency_us.p99.max(1) as f64;
    let result = SideBySide {
        rounds,
        commands_per_second: [median(&|pair| rate(&pair[0])), median(&|pair| rate(&pair[1])), median(&ratio)],
        p99_us: [
            median(&|pair| pair[0].latency_us.p99 as f64),
            median(&|pair| pair[1].latency_us.p99 as f64),
            median(&slower),
        ],
        quartiles: [0.25, 0.75].map(|share| quantile(pairs.iter().map(ratio).collect(), share)),
    };
    if client.output == OutputFormat::Json {
        print_json(&result);
    } else {
        let mut table = Table::new(&["measure", "here", &redact(other), "ratio"]);
        let [here, there, ratio] = result.commands_per_second;
        let [low, high] = result.quartiles;
        let ratio = format!("{ratio:.2} ({low:.2} to {high:.2})");
        table.row(vec!["commands per second".into(), format!("{here:.0}"), format!("{there:.0}"), ratio]);
        let [here, there, ratio] = result.p99_us;
        table.row(vec!["p99, us".into(), format!("{here:.0}"), format!("{there:.0}"), format!("{ratio:.2}")]);
        print_line!("{table}medians of {rounds} rounds; in parentheses, the interquartile range");
    }
    let runs: Vec<Summary> = pairs.into_iter().flatten().collect();
    if let Some(run) = runs.iter().find(|run| run.errors > 0 || run.commands == 0) {
        eprint_line!(
            "The comparison is unreliable: in at least one round, commands failed or none completed: {run}"
        );
    }
    Ok(exit(&runs))
}

/// The value below which `share` of `values` lie.
fn quantile(mut values: Vec<f64>, share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let at = (values.len().saturating_sub(1) as f64 * share).round() as usize;
    values.get(at).copied().unwrap_or_default()
}

async fn sweep(loads: &[BenchOptions], plot: Option<&Path>, client: &ClientOptions) -> Result {
    ping(client).await?;
    let mut runs = Vec::new();
    for load in loads {
        let summary = measure(load, client).await?;
        if client.output == OutputFormat::Table {
            let rate = load.rate.map(|rate| format!(", {rate} due per second"));
            print_line!("{} clients{}: {summary}", load.clients, rate.unwrap_or_default());
        }
        runs.push(summary);
    }
    if let Some(path) = plot {
        std::fs::write(path, plot::svg("kvstore bench", &runs)).context(cannot_write(path))?;
    }
    let exit = exit(&runs);
    if client.output == OutputFormat::Json {
        print_json(&Results::Many { runs });
    }
    Ok(exit)
}

/// Fails early if the cluster is unreachable.
async fn ping(client: &ClientOptions) -> Result<()> {
    request::call(client, &[b"PING"]).await.map(drop)
}

async fn measure(options: &BenchOptions, client: &ClientOptions) -> Result<Summary> {
    let targets = if options.cluster {
        let slots = match request::call(client, &[b"CLUSTER", b"LEADERS"]).await {
            Ok(leaders) => leaders,
            // On an older node or on Redis, the masters are the leaders.
            Err(_) => request::call(client, &[b"CLUSTER", b"SLOTS"]).await?,
        };
        let mut masters = Target::masters(&slots).map_err(Failure::error)?;
        if let Some(endpoint) = client.endpoints.first() {
            for master in &mut masters {
                master.address = with_host(endpoint, &master.address);
            }
        }
        masters
    } else {
        client.endpoints.iter().map(|address| Target::any(address)).collect()
    };
    let line = ProgressBar::no_length()
        .with_style(ProgressStyle::with_template("{msg}").expect("the template is valid"));
    let total = (options.warm_up + options.duration).as_secs();
    let show = |Progress { elapsed, commands, errors }| {
        line.set_message(format!(
            "{:3} s of {total} s: {commands} commands/s, {errors} errors/s",
            elapsed.as_secs()
        ));
    };
    let summary = generator::run(options, &targets, client.timeout, show).await;
    line.finish_and_clear();
    summary.map_err(|error| Failure::error(format!("cannot generate the load: {error}")))
}

fn exit(runs: &[Summary]) -> Exit {
    if runs.iter().any(|run| run.commands == 0) { Exit::Error } else { Exit::Ok }
}

fn compare(before: &Path, after: &Path, output: OutputFormat) -> Result {
    let rows = Comparison::of(&results(before)?, &results(after)?).map_err(Failure::error)?;
    match output {
        OutputFormat::Json => print_json(&rows),
        OutputFormat::Table => {
            let mut table = Table::new(&["run", "measure", "before", "after", "after/before"]);
            for row in rows {
                table.row(vec![
                    row.run.to_string(),
                    row.measure.to_owned(),
                    format!("{:.0}", row.before),
                    format!("{:.0}", row.after),
                    row.ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
                ]);
            }
            print(table);
        }
    }
    Ok(Exit::Ok)
}

fn results(path: &Path) -> anyhow::Result<Results> {
    let name = path.display();
    let advice = "write one with 'kvstore bench -o json > FILE'";
    let json = std::fs::read(path).context(format!("cannot read {name}"))?;
    serde_json::from_slice(&json).ok().context(format!("{name} is not a benchmark result; {advice}"))
}
