//! Turns the measured rounds into the columns of the table.

use std::time::Duration;

use super::{inspection::Inspection, process::Usage};
use crate::table::{duration, number};

/// One subject's share of a round.
pub(super) struct Round {
    /// One per commit, and never empty.
    pub(super) latencies: Vec<Duration>,
    pub(super) took: Duration,
    /// Includes the background work that followed the last commit.
    pub(super) usage: Usage,
}

pub(super) struct Column {
    pub(super) heading: &'static str,
    pub(super) legend: &'static str,
    pub(super) format: fn(f64) -> String,
}

pub(super) const COLUMNS: [Column; 9] = [
    Column { heading: "commits/s", legend: "throughput over all rounds, including stalls", format: number },
    Column {
        heading: "spread",
        legend: "half the difference between the fastest and the slowest round",
        format: |fraction| format!("±{:.0}%", fraction * 100.0),
    },
    Column { heading: "p99", legend: "the 99th percentile of a commit's latency", format: seconds },
    Column { heading: "longest", legend: "the longest commit", format: seconds },
    Column { heading: "CPU", legend: "CPU time per commit, of all threads", format: seconds },
    Column {
        heading: "written",
        legend: "bytes written to the disk per byte stored",
        format: |ratio| format!("{ratio:.2}x"),
    },
    Column {
        heading: "catch-up",
        legend: "reading the retained log, as for a lagging peer, with a warm page cache",
        format: |rate| format!("{} MB/s", number(rate / 1e6)),
    },
    Column {
        heading: "recovery",
        legend: "opening and recovering the store, with a warm page cache",
        format: seconds,
    },
    Column {
        heading: "space",
        legend: "disk space in use after reopening the store and trimming every entry",
        format: |bytes| format!("{:.1} MiB", bytes / f64::from(1 << 20)),
    },
];

fn seconds(value: f64) -> String {
    duration(Duration::from_secs_f64(value))
}

/// The results of one workload.
pub(super) struct Section {
    pub(super) workload: &'static str,
    pub(super) rows: Vec<Row>,
}

pub(super) struct Row {
    pub(super) name: String,
    /// In the order of [`COLUMNS`]. `None` if the figure does not apply or the platform does not report it.
    pub(super) figures: [Option<f64>; COLUMNS.len()],
}

impl Row {
    /// `stored_bytes` is per commit, and `inspection` is `None` for a subject that keeps nothing on disk.
    pub(super) fn new(
        name: String,
        rounds: &[Round],
        stored_bytes: u64,
        inspection: Option<Inspection>,
    ) -> Self {
        let mut latencies: Vec<_> = rounds.iter().flat_map(|round| &round.latencies).collect();
        latencies.sort_unstable();
        let commits = latencies.len() as f64;
        let throughput = commits / rounds.iter().map(|round| round.took).sum::<Duration>().as_secs_f64();
        let rates = rounds.iter().map(|round| round.latencies.len() as f64 / round.took.as_secs_f64());
        let range = rates.clone().fold(0.0, f64::max) - rates.fold(f64::INFINITY, f64::min);
        let cpu: Option<Duration> = rounds.iter().map(|round| round.usage.cpu).sum();
        let written: Option<u64> = rounds.iter().map(|round| round.usage.written).sum();
        // The counter stays at 0 on a filesystem without a block device.
        let written = written.filter(|bytes| *bytes > 0 && inspection.is_some());
        let Inspection { recovery, read_bytes_per_second, trimmed_bytes } = inspection.unwrap_or_default();
        let figures = [
            Some(throughput),
            Some(range / 2.0 / throughput),
            latencies.get(latencies.len() * 99 / 100).map(|latency| latency.as_secs_f64()),
            latencies.last().map(|latency| latency.as_secs_f64()),
            cpu.map(|cpu| cpu.as_secs_f64() / commits),
            written.map(|bytes| bytes as f64 / commits / stored_bytes as f64),
            read_bytes_per_second,
            recovery.map(|took| took.as_secs_f64()),
            trimmed_bytes.map(|bytes| bytes as f64),
        ];
        Self { name, figures }
    }

    /// The figure in a column as text, which is `-` if it is absent.
    pub(super) fn cell(&self, column: usize) -> String {
        self.figures[column].map_or_else(|| "-".into(), COLUMNS[column].format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(commits: usize, millis: u64, usage: Usage) -> Round {
        let latency = Duration::from_millis(millis);
        Round { latencies: vec![latency; commits], took: latency * commits as u32, usage }
    }

    fn cells(row: Row) -> Vec<String> {
        (0..COLUMNS.len()).map(|column| row.cell(column)).collect()
    }

    #[test]
    fn a_stall_lowers_the_throughput_and_is_the_longest_commit() {
        let usage = Usage { cpu: Some(Duration::from_millis(10)), written: Some(150_000) };
        let inspection = Inspection {
            recovery: Some(Duration::from_millis(20)),
            read_bytes_per_second: Some(1.5e9),
            trimmed_bytes: Some(3 << 19),
        };
        let row =
            Row::new("a".into(), &[round(999, 1, usage), round(1, 1_001, usage)], 100, Some(inspection));
        let expected =
            ["500", "±100%", "1.00 ms", "1.00 s", "20.0 µs", "3.00x", "1,500 MB/s", "20.0 ms", "1.5 MiB"];
        assert_eq!(cells(row), expected);
    }

    #[test]
    fn a_figure_that_the_platform_does_not_report_is_absent() {
        for written in [None, Some(0)] {
            let rounds = [round(1, 2, Usage { cpu: None, written })];
            let row = Row::new("a".into(), &rounds, 100, Some(Inspection::default()));
            assert_eq!(cells(row), ["500", "±0%", "2.00 ms", "2.00 ms", "-", "-", "-", "-", "-"]);
        }
    }
}
