//! Traces a process that writes any kind of store, and checks what each power failure would have left.

use std::{
    env, format, fs,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Command, Stdio},
    string::String,
    vec::Vec,
};

use super::{
    super::{Failure, Outcome},
    disk::{Disk, Kept},
    process::{exit, new_directory, print_line, setup_failed, this_program},
    trace::{self, Event},
};
use crate::testing::random::Random;

const DIRECTORY: &str = "PAXOS_POWER_DIRECTORY";
/// The power fails before at most this many syncs of one step.
const SYNCS_PER_STEP: usize = 4;

/// The result of a test that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// The property holds.
    Holds,
    /// The test cannot run on this machine, for the given reason.
    Skipped(String),
}

/// A fixed sequence of calls to a store.
pub trait Script {
    /// What each step does, for error messages.
    fn steps(&self) -> Vec<&'static str>;

    /// Runs in the traced process, and calls `done` after each step, with a line for [`verify`](Self::verify).
    fn write(&self, directory: &Path, done: &mut dyn FnMut(&str)) -> Result<(), String>;

    /// Checks a store for which one step had returned for each of `notes`. The next one may have begun.
    fn verify(&self, directory: &Path, notes: &[&str]) -> Result<(), String>;

    /// Before how many evenly spaced system calls of each step the power also fails.
    fn further_moments(&self) -> usize {
        0
    }

    /// How many syncs a step may take.
    fn max_syncs(&self, _step: usize) -> usize {
        usize::MAX
    }
}

/// Returns at once, unless this is the traced process.
pub(super) fn act_as_traced<S: Script>(script: impl FnOnce() -> S) {
    let Some(directory) = env::var_os(DIRECTORY) else { return };
    let mut count = 0;
    exit(script().write(directory.as_ref(), &mut |note| {
        count += 1;
        print_line(&format!("batch {count}\nnote {note}"));
    }));
}

/// Runs `script` in a second copy of this program, which `arguments` must lead back to this call.
pub fn run_script<S: Script>(arguments: &[&str], script: impl Fn() -> S) -> Result<Verdict, Failure> {
    act_as_traced(&script);
    let traces = Command::new("strace").args(["-o", "/dev/null", "true"]).stderr(Stdio::null()).status();
    if !traces.is_ok_and(|status| status.success()) {
        return Ok(Verdict::Skipped("strace is not installed, or is not permitted to trace".into()));
    }
    let directory = new_directory()?;
    let root = directory.path().canonicalize().map_err(setup_failed)?;
    let store = root.join("store");
    let log = root.join("trace");
    fs::create_dir(&store).map_err(setup_failed)?;
    let mut strace = Command::new("strace");
    strace
        .args(trace::OPTIONS)
        .arg("-o")
        .arg(&log)
        .arg(this_program()?)
        .args(arguments)
        .env(DIRECTORY, &store);
    let written = strace.output().map_err(setup_failed)?;
    let printed = String::from_utf8_lossy(&written.stdout);
    ensure!(
        written.status.success(),
        "the writer failed: {printed}{}",
        String::from_utf8_lossy(&written.stderr)
    );
    let notes: Vec<_> = printed.lines().filter_map(|line| line.strip_prefix("note ")).collect();
    replay(&script(), &store, &trace::read(&log, &store).map_err(setup_failed)?, &notes)
        .map(|()| Verdict::Holds)
}

/// Kills a second copy of this program in each step of `script`. `arguments` must lead it to [`run_script`].
pub(crate) fn kill_script(arguments: &[&str], script: &dyn Script) -> Outcome {
    let mut random = Random::new(0);
    for step in 1..script.steps().len() {
        let directory = new_directory()?;
        let mut writer = Command::new(this_program()?);
        let mut writer = writer
            .args(arguments)
            .env(DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(setup_failed)?;
        let mut notes = Vec::new();
        let mut output = BufReader::new(writer.stdout.take().expect("it is piped"));
        let mut line = String::new();
        while output.read_line(&mut line).is_ok()
            && let Some(whole) = std::mem::take(&mut line).strip_suffix('\n')
        {
            notes.extend(whole.strip_prefix("note ").map(String::from));
            if notes.len() == step {
                std::thread::sleep(std::time::Duration::from_micros(1 << random.below(12)));
                writer.kill().map_err(setup_failed)?;
            }
        }
        writer.wait().map_err(setup_failed)?;
        ensure!(notes.len() >= step, "the writer has failed, or the test's path is wrong");
        let notes: Vec<_> = notes.iter().map(String::as_str).collect();
        let last = script.steps()[notes.len() - 1];
        script
            .verify(directory.path(), &notes)
            .map_err(|why| Failure(format!("the process was killed after {last}: {why}")))?;
    }
    Ok(())
}

/// The power fails at the end of each step, before its syncs, and at one random moment in it.
fn replay(script: &dyn Script, store: &Path, events: &[Event], notes: &[&str]) -> Outcome {
    let is_end = |event: &Event| matches!(event, Event::Acknowledged(_));
    let steps = script.steps();
    ensure!(
        events.iter().filter(|event| is_end(event)).count() == steps.len() && notes.len() == steps.len(),
        "the writer's trace is incomplete; try a newer version of strace"
    );
    let mut disk = Disk::new(store);
    let mut random = Random::new(0);
    let left = store.with_file_name("left");
    for (step, (name, events)) in steps.into_iter().zip(events.split_inclusive(is_end)).enumerate() {
        let mut syncs: Vec<_> =
            (0..events.len()).filter(|at| matches!(events[*at], Event::Sync(_))).collect();
        ensure!(syncs.len() <= script.max_syncs(step), "{name} takes {} syncs", syncs.len());
        while syncs.len() > SYNCS_PER_STEP {
            syncs.swap_remove(random.index(syncs.len()));
        }
        let moment = random.index(events.len());
        for (at, event) in events.iter().enumerate() {
            let (when, done, losses): (_, _, &[_]) = match event {
                Event::Acknowledged(_) => ("after", step + 1, &[Kept::Synced, Kept::Some]),
                _ if syncs.contains(&at) || at == moment => ("during", step, &[Kept::All, Kept::Some]),
                _ if at * script.further_moments() % events.len() < script.further_moments() => {
                    ("during", step, &[Kept::All])
                }
                _ => ("", step, &[]),
            };
            for kept in losses {
                disk.leave(*kept, &mut random, &left).map_err(setup_failed)?;
                let failure =
                    |why| Failure(format!("the power failed {when} {name}, {kept}: {why}{}", disk.at_risk()));
                script.verify(&left, &notes[..done]).map_err(failure)?;
                fs::remove_dir_all(&left).map_err(setup_failed)?;
            }
            disk.apply(event);
        }
    }
    Ok(())
}

/// Runs `check` with the arguments that select the test with the path `test`, and panics if it fails.
pub fn run_as_test(test: &str, check: impl FnOnce(&[&str]) -> Result<Verdict, Failure>) {
    match check(&[test, "--exact", "--include-ignored", "--nocapture", "--test-threads=1"]) {
        Ok(Verdict::Holds) => {}
        // Not `eprintln!`: the harness captures that and discards it when the test passes.
        Ok(Verdict::Skipped(why)) => _ = write!(std::io::stderr(), "\nSKIPPED {test}: {why}\n"),
        Err(failure) => panic!("{failure}"),
    }
}
