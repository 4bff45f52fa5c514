//! A command-line runner for any workload.

use std::{
    env, eprint, eprintln, format,
    io::{IsTerminal, Write, stderr, stdout},
    process::ExitCode,
    string::String,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Instant,
    vec::Vec,
};

use super::{
    coverage::Coverage,
    faults::{Fault, FaultSet},
    machine::Workload,
    oracle::Violation,
    paths::is_required,
    phases::run_in,
    plan::{Mode, Options},
    report::{Failure, Report},
    shrink::{Progress, shrink_with_progress},
    sweep::{Case, Schedule, Search},
};

/// Like the standard macro, but exits instead of panicking if the reader has closed the pipe, as `head` does.
macro_rules! println {
    ($($argument:tt)*) => {
        if writeln!(stdout(), $($argument)*).is_err() {
            std::process::exit(1);
        }
    };
}

/// The help text of [`command_line`].
pub const HELP: &str = "\
Runs simulated clusters under faults and checks the protocol's invariants.

    [--seeds N] [--from S]    run N seeds (default 100), starting at S (default 1)
    --seed S [--trace]        run one seed; --trace prints every event
    --seed S --shrink         find a smaller run that fails in the same way as seed S; exit with 1 if S passes
    --sweep NAME [--sample N] try faults and a death at the messages of the operations whose names start
                              with NAME, or of `all`; --sample tries only about one of N pairs of faults
    --schedule S [--trace]    run one schedule of the sweep, such as remove-2of5+leases+witness5,7:hold,9:split2+3,kill1:
                              an operation on the first, second or last voter, faults before the messages that
                              --trace numbers, and a death. Neither of these two uses --nodes, --faults or the like

    --nodes N        always N nodes instead of 1 to 5
    --groups N       always N groups on the nodes' disks instead of 1 to 3
    --clients N      always N clients instead of 1 to 6
    --storms N       always N periods of faults, each followed by a calm period, instead of 1 or 2
    --faults A,B,..  inject only these fault classes, or `none` (default: all)
    --safety-only    exceed the fault tolerance: a group may stop, but must not fork
    --threads N      default: one per core
    --first          stop at the first failure
    --coverage       count rare events; exit with 1 if a protocol event occurred fewer than 10 times
    --paths          count the kinds of input, output, message and job; exit with 1 if one never occurred
    --actions        count the steps of the specification; exit with 1 if an action never occurred
    --help           this text

Except with --shrink, the last line is `N passed, M failed`; the exit code is 1 if a seed failed.";

/// The number of seeds that must pass without a fault class before `--shrink` considers it necessary.
const SHRINK_TRIES: u64 = 300;

/// The `main` function of a program that simulates your workload. Runs the seeds selected by the arguments
/// (see `--help`), and prints each failure with the command that reproduces it.
///
/// ```no_run
/// use paxos::testing::sim::{Checking, command_line};
///
/// fn main() -> std::process::ExitCode {
///     command_line(&Checking)
/// }
/// ```
pub fn command_line<W: Workload>(workload: &W) -> ExitCode {
    let mut arguments = env::args();
    let program = arguments.next().unwrap_or_default();
    command_line_with(&program, arguments, workload)
}

/// Like [`command_line`], for a program with arguments of its own. Remove those from `arguments` and include
/// them in `program`, the command that starts the program.
pub fn command_line_with<W: Workload>(
    program: &str,
    arguments: impl Iterator<Item = String>,
    workload: &W,
) -> ExitCode {
    match parse(arguments) {
        Ok(Some(args)) if args.sweep.is_some() || args.schedule.is_some() => sweep(program, &args, workload),
        Ok(Some(args)) if args.shrink => shrink(program, &args, workload),
        Ok(Some(args)) => simulate(program, &args, workload),
        Ok(None) => {
            println!("{HELP}");
            ExitCode::SUCCESS
        }
        Err(problem) => {
            eprintln!("{problem}; see --help");
            ExitCode::from(2)
        }
    }
}

struct Arguments {
    seeds: u64,
    from: u64,
    threads: usize,
    first: bool,
    coverage: bool,
    paths: bool,
    actions: bool,
    shrink: bool,
    mode: Mode,
    sweep: Option<Vec<Case>>,
    sample: u64,
    schedule: Option<Schedule>,
    options: Options,
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Option<Arguments>, String> {
    let mut args = Arguments {
        seeds: 100,
        from: 1,
        threads: thread::available_parallelism().map_or(1, usize::from),
        first: false,
        coverage: false,
        paths: false,
        actions: false,
        shrink: false,
        mode: Mode::Tolerable,
        sweep: None,
        sample: 1,
        schedule: None,
        options: Options::default(),
    };
    let mut has_seed = false;
    let mut has_range = false;
    while let Some(word) = words.next() {
        has_seed |= word == "--seed";
        has_range |= word == "--seeds" || word == "--from";
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
        match word.as_str() {
            "--help" | "-h" => return Ok(None),
            "--seeds" => args.seeds = number(&word, &value()?)?,
            "--from" => args.from = number(&word, &value()?)?,
            "--seed" => {
                args.from = number(&word, &value()?)?;
                args.seeds = 1;
            }
            "--threads" => args.threads = number(&word, &value()?)?.clamp(1, 256) as usize,
            "--nodes" => args.options.nodes = Some(within(&word, &value()?, 9)?),
            "--groups" => args.options.groups = Some(within(&word, &value()?, 9)?),
            "--clients" => args.options.clients = Some(within(&word, &value()?, 99)?),
            "--storms" => args.options.storms = Some(within(&word, &value()?, 99)? as u32),
            "--shrink" => args.shrink = true,
            "--safety-only" => args.mode = Mode::SafetyOnly,
            "--sweep" => args.sweep = Some(Case::select(&value()?)?),
            "--sample" => args.sample = within(&word, &value()?, 1_000_000)? as u64,
            "--schedule" => {
                args.schedule = Some(value()?.parse()?);
                args.seeds = 1;
            }
            "--faults" => args.options.faults = fault_set(&value()?)?,
            "--trace" => args.options.trace = Some(|line| println!("{line}")),
            "--first" => args.first = true,
            "--coverage" => args.coverage = true,
            "--paths" => args.paths = true,
            "--actions" => args.actions = true,
            _ => return Err(format!("unknown argument {word}")),
        }
    }
    if has_seed && has_range {
        return Err("--seed selects one seed, and --from and --seeds a range; use one or the other".into());
    }
    if (args.options.trace.is_some() || args.shrink) && args.seeds != 1 {
        return Err("--trace and --shrink need one --seed".into());
    }
    let is_sweep = args.sweep.is_some() || args.schedule.is_some();
    if !is_sweep && args.seeds == 0 {
        return Err("no seed would run: --seeds must be at least 1".into());
    }
    if !is_sweep && args.from.checked_add(args.seeds).is_none() {
        return Err(format!("every seed must be below {}; lower --seed, --from or --seeds", u64::MAX));
    }
    if args.sample > 1 && args.sweep.is_none() {
        return Err("--sample needs --sweep; use --seeds to shorten a random search".into());
    }
    if args.shrink && args.mode == Mode::SafetyOnly {
        return Err(
            "--shrink does not support --safety-only; narrow the run with --faults and --nodes".into()
        );
    }
    Ok(Some(args))
}

fn number(option: &str, text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{option} needs a whole number, not {text:?}"))
}

fn within(option: &str, text: &str, most: u64) -> Result<usize, String> {
    let number = number(option, text)?;
    if (1..=most).contains(&number) {
        Ok(number as usize)
    } else {
        Err(format!("{option} is from 1 to {most}, not {number}"))
    }
}

fn fault_set(text: &str) -> Result<FaultSet, String> {
    let mut set = FaultSet::NONE;
    for name in text.split(',').filter(|name| *name != "none") {
        let fault = Fault::ALL.iter().find(|fault| fault.name().eq_ignore_ascii_case(name));
        let names: Vec<&str> = Fault::ALL.iter().map(|fault| fault.name()).collect();
        let fault =
            fault.ok_or_else(|| format!("unknown fault {name:?}; known are none, {}", names.join(", ")))?;
        set = set.with(*fault);
    }
    Ok(set)
}

/// The command that reproduces a run.
fn replay_command(program: &str, seed: u64, options: &Options) -> String {
    format!("{program} --seed {seed}{}", options.flags())
}

fn shrink<W: Workload>(program: &str, args: &Arguments, workload: &W) -> ExitCode {
    let mut shown = String::new();
    let is_terminal = stderr().is_terminal();
    let on_progress = |Progress { runs, smallest, failure }: Progress<'_>| {
        let flags = format!("--seed {}{}", failure.seed, smallest.flags());
        if flags != shown {
            eprintln!("{}after {runs} runs: {flags}", if is_terminal { "\r" } else { "" });
            shown = flags;
        } else if is_terminal && runs.is_multiple_of(10) {
            eprint!("\r{runs} runs");
        } else if runs.is_multiple_of(500) {
            eprintln!("{runs} runs");
        }
    };
    let Some(shrunk) = shrink_with_progress(args.from, &args.options, workload, SHRINK_TRIES, on_progress)
    else {
        println!("seed {} passes: there is nothing to shrink", args.from);
        return ExitCode::FAILURE;
    };
    eprintln!();
    println!("{}", shrunk.failure);
    println!("    replay: {} --trace", replay_command(program, shrunk.failure.seed, &shrunk.options));
    println!("found in {} runs", shrunk.runs);
    ExitCode::SUCCESS
}

fn sweep<W: Workload>(program: &str, args: &Arguments, workload: &W) -> ExitCode {
    let search = Search { workload, seed: args.from, sample: args.sample, threads: args.threads };
    let replayed =
        args.schedule.iter().map(|schedule| (schedule.case, search.replay(schedule, args.options.trace)));
    let swept = args.sweep.iter().flatten().map(|case| (*case, search.sweep(*case)));
    let mut passed = 0;
    let mut failed = 0;
    for (case, outcome) in replayed.chain(swept) {
        println!("{:>8} {case}", outcome.passed);
        passed += outcome.passed;
        if let Some((schedule, Violation { oracle, detail })) = outcome.failure {
            println!("{schedule} failed: {oracle}: {detail}");
            println!("    replay: {program} --seed {} --schedule {schedule} --trace", args.from);
            failed += 1;
            if args.first {
                break;
            }
        }
    }
    println!("{passed} passed, {failed} failed");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[derive(Default)]
struct Totals {
    passed: u64,
    failed: Vec<Failure>,
    coverage: Coverage,
    messages: u64,
    answered: u64,
    virtual_seconds: u64,
    hash: u64,
}

fn simulate<W: Workload>(program: &str, args: &Arguments, workload: &W) -> ExitCode {
    let begin = Instant::now();
    let next = AtomicU64::new(args.from);
    let end = args.from + args.seeds;
    let stop = AtomicBool::new(false);
    let totals = Mutex::new(Totals::default());
    thread::scope(|scope| {
        for _ in 0..args.threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let report = run_in(args.mode, seed, &args.options, workload);
                    if report.failure.is_some() && args.first {
                        stop.store(true, Ordering::Relaxed);
                    }
                    let mut totals = totals.lock().expect("no thread panics while it holds the totals");
                    count(program, args, &mut totals, report);
                }
            });
        }
    });
    let totals = totals.into_inner().expect("no thread panics while it holds the totals");
    summary(args, totals, begin, workload.database().is_some())
}

fn count(program: &str, args: &Arguments, totals: &mut Totals, report: Report) {
    totals.coverage.add(&report.coverage);
    totals.hash ^= report.hash;
    totals.messages += report.messages;
    totals.answered += report.answered;
    totals.virtual_seconds += report.virtual_micros / 1_000_000;
    if let Some(failure) = report.failure {
        let command = replay_command(program, failure.seed, &args.options);
        if args.mode == Mode::SafetyOnly {
            println!("{failure}\n    replay: {command} --safety-only --trace");
        } else {
            println!("{failure}\n    replay: {command} --trace\n    smaller: {command} --shrink");
        }
        totals.failed.push(failure);
    } else {
        totals.passed += 1;
    }
}

fn summary(args: &Arguments, mut totals: Totals, begin: Instant, is_on_disk: bool) -> ExitCode {
    let seconds = begin.elapsed().as_secs_f64().max(0.001);
    let runs = totals.passed + totals.failed.len() as u64;
    println!(
        "{runs} runs in {seconds:.1} s ({:.0} per minute): {} messages, {} commands, {} s of virtual time, fingerprint {:016x}",
        60.0 * runs as f64 / seconds,
        totals.messages,
        totals.answered,
        totals.virtual_seconds,
        totals.hash,
    );
    let mut good = totals.failed.is_empty();
    if args.coverage {
        println!("{}", totals.coverage.table().trim_end());
        for event in totals.coverage.below(10) {
            good = false;
            println!("reached fewer than 10 times: {}", event.name());
        }
    }
    if args.paths {
        for (path, count) in totals.coverage.paths.counts() {
            let is_missing = count == 0 && is_required(&path, is_on_disk);
            good &= !is_missing;
            println!("{count:>12}  {path}{}", if is_missing { ": never reached" } else { "" });
        }
    }
    if args.actions {
        for (action, count) in totals.coverage.steps.by_name() {
            good &= count > 0;
            println!("{count:>12}  {action}{}", if count == 0 { ": never reached" } else { "" });
        }
    }
    totals.failed.sort_by_key(|failure| failure.seed);
    if let Some(failure) = totals.failed.first() {
        println!("first failing seed: {}", failure.seed);
    }
    println!("{} passed, {} failed", totals.passed, totals.failed.len());
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use std::string::ToString;

    use super::*;

    fn parse_line(words: &str) -> Result<Option<Arguments>, String> {
        parse(words.split_whitespace().map(ToString::to_string))
    }

    #[test]
    fn a_replay_command_parses_to_the_same_options() {
        let args = parse_line("--nodes 3 --faults Loss,Crash --storms 2 --seed 7").unwrap().unwrap();
        let command = replay_command("simulate", args.from, &args.options);
        assert_eq!(command, "simulate --seed 7 --nodes 3 --storms 2 --faults Loss,Crash");
        let words = command.split_once(' ').unwrap().1;
        assert_eq!(parse_line(words).unwrap().unwrap().options.flags(), args.options.flags());
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        for (words, expected) in [
            ("--seed", "--seed needs a value"),
            ("--seeds many", "--seeds needs a whole number"),
            ("--seeds 0", "no seed would run"),
            ("--seed 18446744073709551615", "every seed must be below"),
            ("--from 18446744073709551600", "every seed must be below"),
            ("--seed 1 --from 5", "use one or the other"),
            ("--sample 10", "--sample needs --sweep"),
            ("--nodes 12", "--nodes is from 1 to 9"),
            ("--faults Rain", "unknown fault \"Rain\""),
            ("--shrink", "need one --seed"),
            ("--sweep rain", "unknown operation \"rain\""),
            ("--schedule write-2of3,3:restart9", "invalid step \"3:restart9\""),
        ] {
            let problem = parse_line(words).err().unwrap();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
