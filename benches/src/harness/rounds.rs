//! Runs a comparison, one workload at a time.
//!
//! Criterion samples each subject in one piece, which serves baselines. The table comes from rounds that
//! follow on the same subjects and alternate among them, so that a change in the machine's speed affects all
//! alike.

use std::time::{Duration, Instant};

use criterion::{Criterion, SamplingMode, Throughput};

use super::{
    disk::{self, Disk},
    figures::{Round, Row, Section},
    plan::Plan,
    process::{Usage, wait_until_idle},
    report,
    subject::{Subject, Until, Workload},
};

type Start = Box<dyn Fn(Workload, Plan) -> Box<dyn Subject>>;

/// A row of the table, and the means to start its subject on empty stores.
pub(crate) struct Candidate {
    pub(crate) name: String,
    pub(crate) start: Start,
}

/// Measures what the command line selects, prints the table and writes the chart.
pub(crate) fn run(title: &str, workloads: &[Workload], candidates: &[Candidate]) {
    let plan = Plan::from_args();
    let mut criterion = Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(100))
        .measurement_time(plan.rounds().1.max(Duration::from_millis(100)) * 2)
        .nresamples(10_000)
        .without_plots()
        .configure_from_args();
    let mut sections = Vec::new();
    for &workload in workloads {
        let subjects = sample(&mut criterion, title, workload, plan, candidates);
        if !subjects.is_empty() {
            sections.push(measure(workload, plan, subjects));
        }
    }
    criterion.final_summary();
    if plan != Plan::Test && !sections.is_empty() {
        report::publish(title, plan, &sections);
    }
}

/// Lets criterion sample the candidates, and returns the subjects of those that its filter selects.
fn sample(
    criterion: &mut Criterion,
    title: &str,
    workload: Workload,
    plan: Plan,
    candidates: &[Candidate],
) -> Vec<(String, Box<dyn Subject>)> {
    let mut group = criterion.benchmark_group(format!("{title}: {}", workload.name));
    group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Elements(workload.clients));
    let mut subjects = Vec::new();
    for Candidate { name, start } in candidates {
        let mut started = None;
        group.bench_function(name, |bencher| {
            let subject = started.get_or_insert_with(|| {
                let mut subject = start(workload, plan);
                // With `--quick`, criterion would count aging against its time limit and take one sample.
                if plan == Plan::Full {
                    subject.age();
                    settle(name, &mut *subject);
                }
                subject
            });
            bencher.iter_custom(|commits| {
                let began = Instant::now();
                subject.commit(Until::Commits(commits));
                began.elapsed()
            });
        });
        if let Some(mut subject) = started {
            subject.age();
            settle(name, &mut *subject);
            subjects.push((name.clone(), subject));
        }
    }
    group.finish();
    subjects
}

/// Measures aged subjects and the reference in alternating rounds, and then inspects their files.
fn measure(workload: Workload, plan: Plan, mut subjects: Vec<(String, Box<dyn Subject>)>) -> Section {
    subjects.push((disk::NAME.into(), Box::new(Disk::new(workload, plan))));
    let (count, length) = plan.rounds();
    let mut rounds: Vec<Vec<Round>> = subjects.iter().map(|_| Vec::new()).collect();
    for _ in 0..count {
        for ((name, subject), rounds) in subjects.iter_mut().zip(&mut rounds) {
            let before = Usage::now();
            let began = Instant::now();
            let latencies = subject.commit(Until::Deadline(began + length));
            let took = began.elapsed();
            settle(name, &mut **subject);
            rounds.push(Round { latencies, took, usage: before.elapsed() });
        }
    }
    let rows = subjects.into_iter().zip(rounds).map(|((name, subject), rounds)| {
        Row::new(name, &rounds, workload.commit_bytes * subject.copies(), subject.finish())
    });
    Section { workload: workload.name, rows: rows.collect() }
}

/// Waits for a subject's background work, so that it neither slows the next subject nor is charged to it.
fn settle(name: &str, subject: &mut dyn Subject) {
    subject.flush();
    if !wait_until_idle() {
        eprintln!("warning: background work continues after {name}, and is charged to the rows that follow");
    }
}

/// Runs a test pass. Returns each row's name with the headings of its figures, except those that depend on
/// the platform.
#[cfg(test)]
pub(crate) fn measured_columns(workload: Workload, candidates: &[Candidate]) -> Vec<String> {
    let start = |Candidate { name, start }: &Candidate| {
        let mut subject = start(workload, Plan::Test);
        subject.age();
        (name.clone(), subject)
    };
    let describe = |row: Row| {
        let columns = super::figures::COLUMNS.iter().zip(row.figures);
        let headings = columns.filter_map(|(column, figure)| figure.and(Some(column.heading)));
        let portable: Vec<_> = headings.filter(|heading| !["CPU", "written"].contains(heading)).collect();
        format!("{}: {}", row.name, portable.join(" "))
    };
    measure(workload, Plan::Test, candidates.iter().map(start).collect())
        .rows
        .into_iter()
        .map(describe)
        .collect()
}
