//! Benchmark results, and their comparison.

use std::{collections::BTreeMap, fmt};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::{options::BenchOptions, tally::Tally};

/// The load of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// The number of clients.
    pub clients: u32,
    /// The length of values, in bytes.
    pub value_size: u32,
    /// The fraction of reads.
    pub read_ratio: f64,
    /// The pipeline depth.
    pub pipeline: u32,
    /// The number of distinct keys.
    pub keys: u64,
    /// The scheduled commands per second; `None` in a closed loop.
    pub rate: Option<f64>,
    /// The warm-up, in seconds.
    pub warm_up: f64,
    /// The number of threads.
    pub threads: u32,
    /// Whether commands were sent to the leaders of their keys' hash slots.
    #[serde(default)]
    pub cluster: bool,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Percentiles {
    /// The minimum.
    pub min: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p999: u64,
    /// The maximum.
    pub max: u64,
}

impl Percentiles {
    fn of(histogram: &Histogram<u64>) -> Self {
        let quantile = |quantile| histogram.value_at_quantile(quantile);
        Self {
            min: histogram.min(),
            p50: quantile(0.5),
            p90: quantile(0.9),
            p99: quantile(0.99),
            p999: quantile(0.999),
            max: histogram.max(),
        }
    }
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The load.
    pub load: Load,
    /// Commands that succeeded during the measurement.
    pub commands: u64,
    /// Commands that were due during the measurement and got an error or no reply.
    pub errors: u64,
    /// `errors` by error prefix. `TIMEOUT`, `DISCONNECTED` and `CONNECT` come from the load generator.
    pub errors_by_kind: BTreeMap<String, u64>,
    /// The first of those errors.
    pub first_error: Option<String>,
    /// Commands that were due during the measurement.
    pub due: u64,
    /// Due commands that were not sent because too many others were unanswered.
    pub unsent: u64,
    /// The duration of the measurement, in seconds.
    pub seconds: f64,
    /// Successful writes per second.
    pub writes_per_second: f64,
    /// Successful reads per second.
    pub reads_per_second: f64,
    /// The latency of successful commands, from when they were due (open loop) or sent (closed loop).
    pub latency_us: Percentiles,
    /// The latency of failed commands.
    pub error_latency_us: Percentiles,
    /// The number of successful commands in each second.
    pub timeline: Vec<u64>,
}

impl Summary {
    pub(super) fn new(options: &BenchOptions, tally: &Tally) -> Self {
        let seconds = options.duration.as_secs_f64();
        Self {
            load: Load {
                clients: options.clients,
                value_size: options.value_size,
                read_ratio: options.read_ratio,
                pipeline: options.pipeline,
                keys: options.keys,
                rate: options.rate,
                warm_up: options.warm_up.as_secs_f64(),
                threads: options.threads,
                cluster: options.cluster,
            },
            commands: tally.writes + tally.reads,
            errors: tally.errors.values().sum(),
            errors_by_kind: tally.errors.clone(),
            first_error: tally.first_error.clone(),
            due: tally.due,
            unsent: tally.unsent,
            seconds,
            writes_per_second: tally.writes as f64 / seconds,
            reads_per_second: tally.reads as f64 / seconds,
            latency_us: Percentiles::of(&tally.latency),
            error_latency_us: Percentiles::of(&tally.error_latency),
            timeline: tally.timeline.clone(),
        }
    }

    /// Successful commands per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.writes_per_second + self.reads_per_second
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let latency = &self.latency_us;
        write!(
            f,
            "{:.0} writes/s, {:.0} reads/s; p50 {} us, p99 {} us, p999 {} us, max {} us; {} commands in {:.1} s, {} errors",
            self.writes_per_second,
            self.reads_per_second,
            latency.p50,
            latency.p99,
            latency.p999,
            latency.max,
            self.commands,
            self.seconds,
            self.errors
        )?;
        let kinds: Vec<_> =
            self.errors_by_kind.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        if !kinds.is_empty() {
            write!(f, " ({}; p99 {} us)", kinds.join(", "), self.error_latency_us.p99)?;
        }
        if self.unsent > 0 {
            write!(f, ", {} of {} due were not sent", self.unsent, self.due)?;
        }
        if let Some(error) = &self.first_error {
            write!(f, "; the first error: {error}")?;
        }
        Ok(())
    }
}

/// The contents of a result file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Results {
    /// From `kvstore bench`.
    One(Box<Summary>),
    /// From `kvstore bench sweep`.
    Many {
        /// In the order in which they were run.
        runs: Vec<Summary>,
    },
}

impl Results {
    /// The runs.
    pub(crate) fn runs(&self) -> &[Summary] {
        match self {
            Self::One(run) => std::slice::from_ref(run),
            Self::Many { runs } => runs,
        }
    }
}

/// One metric of two runs.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Comparison {
    /// The run's position in the sweep, starting at 1.
    pub run: usize,
    /// The name of the metric.
    pub measure: &'static str,
    /// The figure in the first file.
    pub before: f64,
    /// The figure in the second file.
    pub after: f64,
    /// `after / before`; `None` if `before` is 0.
    pub ratio: Option<f64>,
}

impl Comparison {
    /// Compares the runs of two files in their order.
    ///
    /// # Errors
    ///
    /// The files differ in their number of runs, or in a run's load.
    pub(crate) fn of(before: &Results, after: &Results) -> Result<Vec<Self>, String> {
        let before = before.runs();
        let after = after.runs();
        if before.len() != after.len() {
            return Err(format!(
                "the first file holds {} runs, the second {}: compare files of the same sweep",
                before.len(),
                after.len()
            ));
        }
        let mut rows = Vec::new();
        for (run, (before, after)) in (1..).zip(before.iter().zip(after)) {
            if before.load != after.load {
                return Err(format!(
                    "run {run} had a different load: {:?} in the first file, {:?} in the second",
                    before.load, after.load
                ));
            }
            let measures = measures(before).into_iter().zip(measures(after));
            rows.extend(measures.map(|((measure, before), (_, after))| Self {
                run,
                measure,
                before,
                after,
                ratio: (before > 0.0).then(|| after / before),
            }));
        }
        Ok(rows)
    }
}

fn measures(run: &Summary) -> [(&'static str, f64); 8] {
    [
        ("writes/s", run.writes_per_second),
        ("reads/s", run.reads_per_second),
        ("p50 us", run.latency_us.p50 as f64),
        ("p90 us", run.latency_us.p90 as f64),
        ("p99 us", run.latency_us.p99 as f64),
        ("p999 us", run.latency_us.p999 as f64),
        ("errors", run.errors as f64),
        ("not sent", run.unsent as f64),
    ]
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn summary(writes_per_second: f64, p99: u64) -> Summary {
        Summary {
            load: Load {
                clients: 64,
                value_size: 256,
                read_ratio: 0.0,
                pipeline: 1,
                keys: 100,
                rate: None,
                warm_up: 1.0,
                threads: 1,
                cluster: false,
            },
            commands: 10,
            errors: 0,
            errors_by_kind: BTreeMap::new(),
            first_error: None,
            due: 10,
            unsent: 0,
            seconds: 1.0,
            writes_per_second,
            reads_per_second: 0.0,
            latency_us: Percentiles { p50: p99 / 2, p99, max: p99, ..Percentiles::default() },
            error_latency_us: Percentiles::default(),
            timeline: vec![10],
        }
    }

    #[test]
    fn results_are_read_as_they_were_written() {
        for results in [
            Results::One(Box::new(summary(1.5, 10))),
            Results::Many { runs: vec![summary(1.0, 10), summary(2.0, 20)] },
        ] {
            let text = serde_json::to_string(&results).unwrap();
            assert_eq!(serde_json::from_str::<Results>(&text).unwrap(), results);
        }
    }

    #[test]
    fn two_results_compare_figure_by_figure_if_the_load_was_the_same() {
        let one = |writes, p99| Results::One(Box::new(summary(writes, p99)));
        let rows = Comparison::of(&one(100.0, 500), &one(150.0, 250)).unwrap();
        let ratio = |measure| rows.iter().find(|row| row.measure == measure).unwrap().ratio;
        assert_eq!(ratio("writes/s"), Some(1.5));
        assert_eq!(ratio("p99 us"), Some(0.5));
        assert_eq!(ratio("errors"), None);

        let mut other = summary(1.0, 1);
        other.load.clients = 1;
        let error = Comparison::of(&one(1.0, 1), &Results::One(Box::new(other))).unwrap_err();
        assert!(error.contains("a different load"), "{error}");
        let many = Results::Many { runs: vec![summary(1.0, 1); 2] };
        assert!(Comparison::of(&one(1.0, 1), &many).unwrap_err().contains("1 runs"));
    }
}
