//! `bench`: one run, a sweep over several loads, and the comparison of two results.

use std::{
    io::IsTerminal as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};

use super::{
    ClientOptions, Exit, Failure, Output,
    terminal::{Table, say},
    verbs,
};
use crate::{
    bench::{self, BenchOptions, Comparison, Progress, Results, Summary, Target},
    client::{beside, shown, stranger},
    output,
};

#[derive(Debug, Args)]
pub(super) struct BenchCommand {
    #[command(subcommand)]
    verb: Option<BenchVerb>,
    #[command(flatten)]
    bench: BenchOptions,
    /// Measure another server too, as in redis://127.0.0.1:6379 or redis://user:secret@host:6379: both by turns of a second, so
    /// that whatever else the machine does hits both alike, and print how they compare
    #[arg(long)]
    beside: Option<String>,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum BenchVerb {
    /// Measure under one load after another
    #[command(group(clap::ArgGroup::new("loads").required(true).args(["rates", "client_counts"])))]
    Sweep {
        /// Open loop: the rates, in commands per second
        #[arg(long, value_delimiter = ',', value_parser = bench::rate, conflicts_with = "rate")]
        rates: Vec<f64>,
        /// How many clients
        #[arg(long, value_delimiter = ',', conflicts_with = "clients",
              value_parser = clap::value_parser!(u32).range(1..=10_000))]
        client_counts: Vec<u32>,
        /// Draw latency over throughput into this SVG file
        #[arg(long)]
        plot: Option<PathBuf>,
        #[command(flatten)]
        bench: Box<BenchOptions>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Compare two results that were written with -o json
    Compare {
        /// The earlier result
        before: PathBuf,
        /// The later result
        after: PathBuf,
        /// How to print the comparison
        #[arg(short, long, env = "KVSTORE_OUTPUT", value_enum, default_value_t)]
        output: Output,
    },
}

pub(super) async fn run(command: BenchCommand) -> Result<Exit, Failure> {
    match command.verb {
        None => match &command.beside {
            Some(other) => by_turns(&command.bench, other, &command.client).await,
            None => one(&command.bench, &command.client).await,
        },
        Some(BenchVerb::Sweep { rates, client_counts, plot, bench, client }) => {
            let with_rate = |rate| BenchOptions { rate: Some(rate), ..(*bench).clone() };
            let with_clients = |clients| BenchOptions { clients, ..(*bench).clone() };
            let rates = rates.into_iter().map(with_rate);
            let loads: Vec<_> = rates.chain(client_counts.into_iter().map(with_clients)).collect();
            sweep(&loads, plot.as_deref(), &client).await
        }
        Some(BenchVerb::Compare { before, after, output }) => compare(&before, &after, output),
    }
}

async fn one(options: &BenchOptions, client: &ClientOptions) -> Result<Exit, Failure> {
    greet(client).await?;
    let summary = measure(options, client).await?;
    match client.output {
        Output::Table => say!("{summary}"),
        Output::Json => say!("{}", json(&summary)?),
    }
    Ok(exit(&[summary]))
}

/// How long a turn is measured, and how long its load runs before.
const TURN: Duration = Duration::from_secs(1);
const TURN_WARM_UP: Duration = Duration::from_millis(200);

/// What came out for two servers that were measured by turns. The fields' names are an interface.
#[derive(Debug, serde::Serialize)]
struct Beside {
    turns: usize,
    /// The middle of all turns: commands a second, here and there, and what this is of that.
    commands_per_second: [f64; 3],
    /// The same of the time that 99 of 100 commands took at the most, in microseconds.
    p99_us: [f64; 3],
    /// A quarter of all turns had a lower ratio of commands a second, and a quarter a higher one.
    quartiles: [f64; 2],
}

async fn by_turns(options: &BenchOptions, other: &str, client: &ClientOptions) -> Result<Exit, Failure> {
    let there = ClientOptions { endpoints: vec![stranger(other)], ..client.clone() };
    let turn = BenchOptions { duration: TURN, warm_up: TURN_WARM_UP, ..options.clone() };
    let turns = options.duration.as_secs().max(3) as usize;
    greet(client).await?;
    greet(&there).await?;
    let mut pairs = Vec::new();
    for _ in 0..turns {
        pairs.push([measure(&turn, client).await?, measure(&turn, &there).await?]);
    }
    let rate = |summary: &Summary| summary.writes_per_second + summary.reads_per_second;
    let middle = |of: &dyn Fn(&[Summary; 2]) -> f64| quantile(pairs.iter().map(of).collect(), 0.5);
    let ratio = |pair: &[Summary; 2]| rate(&pair[0]) / rate(&pair[1]).max(1.0);
    let slower = |pair: &[Summary; 2]| pair[0].latency_us.p99 as f64 / pair[1].latency_us.p99.max(1) as f64;
    let result = Beside {
        turns,
        commands_per_second: [middle(&|pair| rate(&pair[0])), middle(&|pair| rate(&pair[1])), middle(&ratio)],
        p99_us: [
            middle(&|pair| pair[0].latency_us.p99 as f64),
            middle(&|pair| pair[1].latency_us.p99 as f64),
            middle(&slower),
        ],
        quartiles: [0.25, 0.75].map(|share| quantile(pairs.iter().map(ratio).collect(), share)),
    };
    if client.output == Output::Json {
        say!("{}", json(&result)?);
    } else {
        let mut table = Table::new(&["measure", "here", &shown(other), "ratio"]);
        let [here, there, ratio] = result.commands_per_second;
        let [low, high] = result.quartiles;
        let ratio = format!("{ratio:.2} ({low:.2} to {high:.2})");
        table.row(vec!["commands a second".into(), format!("{here:.0}"), format!("{there:.0}"), ratio]);
        let [here, there, ratio] = result.p99_us;
        table.row(vec!["p99, us".into(), format!("{here:.0}"), format!("{there:.0}"), format!("{ratio:.2}")]);
        say!("{}\nmedians of {turns} turns; in brackets, what half of them had", table.render().trim_end());
    }
    Ok(exit(&pairs.into_iter().flatten().collect::<Vec<_>>()))
}

/// The value below which this share of all lies.
fn quantile(mut values: Vec<f64>, share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let at = (values.len().saturating_sub(1) as f64 * share).round() as usize;
    values.get(at).copied().unwrap_or_default()
}

async fn sweep(loads: &[BenchOptions], plot: Option<&Path>, client: &ClientOptions) -> Result<Exit, Failure> {
    greet(client).await?;
    let mut runs = Vec::new();
    for load in loads {
        let summary = measure(load, client).await?;
        if client.output == Output::Table {
            let rate = load.rate.map(|rate| format!(", {rate} due per second"));
            say!("{} clients{}: {summary}", load.clients, rate.unwrap_or_default());
        }
        runs.push(summary);
    }
    if let Some(path) = plot {
        let picture = bench::svg("kvstore bench", &runs);
        std::fs::write(path, picture)
            .map_err(|error| Failure::error(format!("cannot write {}: {error}", path.display())))?;
    }
    let exit = exit(&runs);
    if client.output == Output::Json {
        say!("{}", json(&Results::Many { runs })?);
    }
    Ok(exit)
}

/// One command first: a cluster that cannot be reached should say so at once.
async fn greet(client: &ClientOptions) -> Result<(), Failure> {
    verbs::call(client, &[b"PING"]).await.map(drop)
}

async fn measure(options: &BenchOptions, client: &ClientOptions) -> Result<Summary, Failure> {
    let targets = if options.cluster {
        let slots = match verbs::call(client, &[b"CLUSTER", b"LEADERS"]).await {
            Ok(leaders) => leaders,
            // An older node, or a Redis: there the masters are the leaders.
            Err(_) => verbs::call(client, &[b"CLUSTER", b"SLOTS"]).await?,
        };
        let mut masters = Target::masters(&slots).map_err(Failure::error)?;
        if let Some(endpoint) = client.endpoints.first() {
            for master in &mut masters {
                master.address = beside(endpoint, &master.address);
            }
        }
        masters
    } else {
        client.endpoints.iter().map(|address| Target::any(address)).collect()
    };
    let is_watched = std::io::stderr().is_terminal();
    let total = options.warm_up + options.duration;
    let progress = |progress: Progress| {
        if is_watched {
            let Progress { elapsed, commands, errors } = progress;
            let line = format!(
                "\r{:3.0} s of {:.0} s: {commands} commands/s, {errors} errors/s        ",
                elapsed.as_secs_f64(),
                total.as_secs_f64()
            );
            output::errors().write(line.as_bytes());
        }
    };
    let summary = bench::run(options, &targets, client.timeout, progress).await;
    if is_watched {
        output::errors().write(b"\r\x1b[K");
    }
    summary.map_err(|error| Failure::error(format!("cannot make the load: {error}")))
}

fn exit(runs: &[Summary]) -> Exit {
    if runs.iter().any(|run| run.commands == 0) { Exit::Error } else { Exit::Ok }
}

fn json(value: &impl serde::Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::error(error.to_string()))
}

fn compare(before: &Path, after: &Path, output: Output) -> Result<Exit, Failure> {
    let rows = Comparison::of(&results(before)?, &results(after)?).map_err(Failure::error)?;
    match output {
        Output::Json => say!("{}", json(&rows)?),
        Output::Table => {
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
            say!("{}", table.render().trim_end());
        }
    }
    Ok(Exit::Ok)
}

fn results(path: &Path) -> Result<Results, Failure> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::error(format!("cannot read {}: {error}", path.display())))?;
    serde_json::from_str(&text).map_err(|_| {
        Failure::error(format!(
            "{} holds no result; write one with 'kvstore bench -o json > FILE'",
            path.display()
        ))
    })
}
