//! The flags that describe a load.

use std::time::Duration;

use clap::Args;

/// The load to generate.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchOptions {
    /// The number of clients, each with its own connection
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// The length of values, in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=8_388_608))]
    pub value_size: u32,
    /// How long to measure
    #[arg(long, value_parser = paxos_server::internal::duration, default_value = "10s")]
    pub duration: Duration,
    /// How long the load runs before measuring starts
    #[arg(long, value_parser = paxos_server::internal::duration, default_value = "1s")]
    pub warm_up: Duration,
    /// The fraction of commands that are reads, from 0 to 1
    #[arg(long, default_value_t = 0.0, value_parser = fraction)]
    pub read_ratio: f64,
    /// Commands to send instead of SET, separated by ' ; ', with the placeholders {key} and {value}, as in
    /// 'SET {key} {value} EX 60' or 'MULTI ; INCR {key} ; EXPIRE {key} 60 ; EXEC'
    #[arg(long)]
    pub command: Option<String>,
    /// The pipeline depth of each client
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub pipeline: u32,
    /// The number of distinct keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=999_999_999_999))]
    pub keys: u64,
    /// Open loop: send this many commands per second in total, however slow the replies are, and measure
    /// latency from the scheduled time [default: closed loop, where each client waits for its reply]
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Open loop: the total number of unanswered commands above which further ones are counted as not sent
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub max_in_flight: u32,
    /// The number of threads that generate the load
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub threads: u32,
    /// Send each command to the leader of its key's hash slot, as cluster clients do. The slot map is fetched
    /// once, before the load starts
    #[arg(long)]
    pub cluster: bool,
}

fn fraction(text: &str) -> Result<f64, String> {
    let fraction = text.parse().ok().filter(|fraction| (0.0..=1.0).contains(fraction));
    fraction.ok_or_else(|| "write a number from 0 to 1, such as 0.5".into())
}

/// Parses a number of commands per second.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.001..=1e9).contains(rate));
    rate.ok_or_else(|| "write a number of commands per second from 0.001 to 1000000000".into())
}
