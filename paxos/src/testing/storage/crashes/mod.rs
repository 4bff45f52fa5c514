//! Crash tests for a store: after a killed process or a power failure, no acknowledged batch is lost and no
//! batch is partially present.
//!
//! Add one line to a test file, naming the function that opens the store in a directory:
//!
//! ```
//! # struct MyStorage;
//! # impl MyStorage {
//! #     fn open(_: &std::path::Path, _: paxos::storage::Owner) -> Result<Box<dyn paxos::Storage>, paxos::StorageError> {
//! #         unimplemented!()
//! #     }
//! # }
//! paxos::storage_crash_conformance!(my_storage_crashes, MyStorage::open);
//! ```
//!
//! The test binary starts a second copy of itself to write the store. Outside the test harness, call
//! [`kills_lose_nothing`] and [`power_failures_lose_nothing`].
//!
//! # What each test detects
//!
//! | test | needs | detects | misses |
//! |---|---|---|---|
//! | kill the writer | nothing | batches acknowledged before they reached the kernel; partial batches | a missing sync, because the kernel still writes the data later |
//! | replay the writer's system calls with power failures | Linux, `strace` | a missing, late or misdirected sync of a file or directory; a rename that reaches the disk before the data | writes through a memory map or `io_uring`, which `strace` cannot see; a filesystem or disk that ignores syncs |
//! | cut off a real filesystem (the tests of `paxos-backends` do this) | root, a loop device | the same, however the store writes | a disk that ignores syncs |
//!
//! For the second test, `strace` records every system call that changes the directory, and the moment at
//! which each batch is acknowledged. The test then reconstructs the directory as a power failure would have
//! left it, at many points in the trace and in two ways: with only the synced data, and with a random subset
//! of the unsynced writes, of which the last may be torn. The store must open each reconstruction.

mod disk;
mod trace;
mod writer;

use std::{
    format, fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    string::{String, ToString},
    vec::Vec,
};

pub use self::writer::{act_as_writer, whole_batches, writer};
use self::{
    disk::{Disk, Kept},
    trace::Event,
    writer::acknowledged,
};
use super::{Failure, Outcome};
use crate::{
    storage::{Owner, Storage, StorageError},
    testing::random::Random,
};

/// How many times the writer is killed, unless `PAXOS_KILL_CYCLES` is set.
const KILLS: u64 = 4;
/// The number of batches in the traced run.
const BATCHES: u64 = 40;
/// The number of points in the trace at which a power failure is simulated.
const POWER_FAILURES: usize = 24;

/// The result of a test that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// The property holds.
    Holds,
    /// The test cannot run on this machine, for the given reason.
    Skipped(String),
}

/// Repeatedly kills a process that is writing a store, and checks that every acknowledged batch is intact.
///
/// The writer is this program, started again with `arguments`, which must lead it back to this call. Most
/// programs need none. In the writer, this function does not return.
pub fn kills_lose_nothing<S: Storage>(
    arguments: &[&str],
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) -> Result<(), Failure> {
    act_as_writer(&open);
    let directory = new_directory()?;
    let kills = std::env::var("PAXOS_KILL_CYCLES").ok().and_then(|text| text.parse().ok());
    let mut before = 0;
    for cycle in 0..kills.unwrap_or(KILLS) {
        let mut command = writer(Command::new(this_program()?), arguments, directory.path(), None);
        let mut child =
            command.spawn().map_err(|error| Failure(format!("cannot start the writer: {error}")))?;
        let wanted = before + 5 + Random::new(cycle).below(150);
        let last_acknowledged = kill_after(&mut child, wanted);
        child.wait().map_err(|error| Failure(format!("cannot wait for the writer: {error}")))?;
        let last_acknowledged = last_acknowledged?.max(before);
        let found = whole_batches(directory.path(), &open)?;
        ensure!(
            found == last_acknowledged || found == last_acknowledged + 1,
            "a process was killed after it had acknowledged batch {last_acknowledged}; {found} batches are left"
        );
        before = found;
    }
    Ok(())
}

/// Kills the writer once it has acknowledged batch `wanted`. Returns the last batch that it acknowledged.
fn kill_after(child: &mut Child, wanted: u64) -> Outcome<u64> {
    let mut last = 0;
    let mut is_killed = false;
    let mut error = String::new();
    let output = child.stdout.take().map(BufReader::new);
    for line in output.into_iter().flat_map(BufRead::lines).map_while(Result::ok) {
        last = acknowledged(&line).unwrap_or(last);
        if last >= wanted && !is_killed {
            child.kill().map_err(|error| Failure(format!("the writer cannot be killed: {error}")))?;
            is_killed = true;
        }
        error = line;
    }
    ensure!(is_killed, "the writer exited after batch {last}; its last output was: {error}");
    Ok(last)
}

/// Traces a process that writes a store, then opens the store as a power failure would have left it at many
/// points. Every batch acknowledged before the failure must be intact.
///
/// `arguments` is as for [`kills_lose_nothing`]. Needs Linux and `strace`, but no privileges.
pub fn power_failures_lose_nothing<S: Storage>(
    arguments: &[&str],
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) -> Result<Verdict, Failure> {
    act_as_writer(&open);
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
    strace.args(trace::OPTIONS).arg("-o").arg(&log).arg(this_program()?);
    let written = writer(strace, arguments, &store, Some(BATCHES)).output().map_err(setup_failed)?;
    ensure!(
        written.status.success(),
        "the writer failed: {}{}",
        String::from_utf8_lossy(&written.stdout),
        String::from_utf8_lossy(&written.stderr)
    );
    let events = trace::read(&log, &store).map_err(setup_failed)?;
    let acknowledgements = events.iter().filter(|event| matches!(event, Event::Acknowledged(_)));
    ensure!(
        acknowledgements.count() as u64 == BATCHES,
        "the writer's trace is incomplete; try a newer version of strace"
    );
    replay_with_power_failures(&store, &events, &root.join("left"), &open)?;
    Ok(Verdict::Holds)
}

/// Replays the events, and simulates a power failure after some of them.
fn replay_with_power_failures<S: Storage>(
    store: &Path,
    events: &[Event],
    left: &Path,
    open: &impl Fn(&Path, Owner) -> Result<S, StorageError>,
) -> Outcome {
    let mut random = Random::new(events.len() as u64);
    let mut moments: Vec<usize> = (0..POWER_FAILURES).map(|_| random.index(events.len())).collect();
    // Move half of the failures to just after an acknowledgement, where a missing sync is most likely to
    // show.
    let is_acknowledgement = |at: &usize| matches!(events.get(*at), Some(Event::Acknowledged(_)));
    for moment in moments.iter_mut().step_by(2) {
        *moment = (*moment..events.len()).find(is_acknowledgement).unwrap_or(*moment);
    }
    let mut disk = Disk::new(store);
    let mut last = 0;
    for (at, event) in events.iter().enumerate() {
        disk.apply(event);
        if let Event::Acknowledged(batch) = event {
            last = *batch;
        }
        if !moments.contains(&at) {
            continue;
        }
        for kept in [Kept::Synced, Kept::Some] {
            disk.leave(kept, &mut random, left).map_err(setup_failed)?;
            let found = whole_batches(left, open);
            let failure_with = |what: String| {
                Failure(format!(
                    "the power failed after batch {last} was acknowledged, {kept}: {what}{}",
                    disk.at_risk()
                ))
            };
            let found = found.map_err(|failure| failure_with(failure.to_string()))?;
            if found != last && found != last + 1 {
                return Err(failure_with(format!("{found} batches are left")));
            }
            fs::remove_dir_all(left).map_err(setup_failed)?;
        }
    }
    Ok(())
}

fn new_directory() -> Outcome<tempfile::TempDir> {
    tempfile::tempdir().map_err(setup_failed)
}

fn this_program() -> Outcome<PathBuf> {
    std::env::current_exe().map_err(setup_failed)
}

fn setup_failed(error: std::io::Error) -> Failure {
    Failure(format!("cannot set up the test: {error}"))
}

/// Used by [`storage_crash_conformance!`](crate::storage_crash_conformance). `test` is the test's full path,
/// including its crate. The second copy of the test binary is asked to run that test.
#[doc(hidden)]
pub fn run_check<S: Storage>(
    property: &str,
    test: &str,
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) {
    let test = test.split_once("::").map_or(test, |(_, path)| path);
    let arguments = [test, "--exact", "--nocapture", "--test-threads=1"];
    let verdict = match property {
        "kills" => kills_lose_nothing(&arguments, open).map(|()| Verdict::Holds),
        _ => power_failures_lose_nothing(&arguments, open),
    };
    match verdict {
        Ok(Verdict::Holds) => {}
        // Not `eprintln!`: the harness captures that and discards it when the test passes.
        Ok(Verdict::Skipped(why)) => {
            _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("\nSKIPPED {test}: {why}\n"));
        }
        Err(failure) => panic!("{failure}"),
    }
}

/// Tests a storage under kills and power failures: `storage_crash_conformance!(name, open)` expands to a
/// module with one test for each. `open` takes a directory and an [`Owner`](crate::storage::Owner). See
/// [`crashes`](crate::testing::storage::crashes) for what the tests need and detect.
#[macro_export]
macro_rules! storage_crash_conformance {
    ($module:ident, $open:expr) => {
        mod $module {
            #[allow(unused_imports, reason = "for the expression that opens the store")]
            use super::*;

            #[test]
            fn kills_lose_nothing() {
                let this = concat!(module_path!(), "::kills_lose_nothing");
                $crate::testing::storage::crashes::run_check("kills", this, $open);
            }

            #[test]
            fn power_failures_lose_nothing() {
                let this = concat!(module_path!(), "::power_failures_lose_nothing");
                $crate::testing::storage::crashes::run_check("power failures", this, $open);
            }
        }
    };
}
