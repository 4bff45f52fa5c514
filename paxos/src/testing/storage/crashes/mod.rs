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
//! left it, during and after each kind of batch: with only
//! the synced data, with everything, and with a random subset of the unsynced writes, of which the last may be torn. The
//! largest batch has 2 MiB. The store must open each reconstruction.

mod batches;
pub(crate) mod check;
mod disk;
pub(crate) mod power;
mod process;
mod trace;
mod writer;

use std::{
    format, fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command},
    string::String,
};

pub(crate) use self::power::{Script, kill_script, run_as_test, run_script};
use self::{
    batches::Batches,
    process::{acknowledged, new_directory, setup_failed, this_program},
};
pub use self::{
    power::Verdict,
    writer::{act_as_writer, whole_batches, writer},
};
use super::{Failure, Outcome};
use crate::{
    storage::{Owner, Storage, StorageError},
    testing::{random::Random, search},
};

/// How many times the writer is killed by default.
const KILLS: u64 = 4;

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
    let mut before = 0;
    for cycle in 0..search::length(KILLS) {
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
    let verdict = run_script(arguments, || Batches::new(&open))?;
    if verdict == Verdict::Holds {
        a_failed_sync_is_fatal(arguments)?;
    }
    Ok(verdict)
}

/// Has the 30th sync of each thread fail. The writer itself checks that the store is poisoned.
fn a_failed_sync_is_fatal(arguments: &[&str]) -> Outcome {
    let store = new_directory()?;
    let other = new_directory()?;
    let mut strace = Command::new("strace");
    let log = other.path().join("trace");
    strace.args([
        "-f",
        "-e",
        "trace=fdatasync,fsync",
        "-e",
        "inject=fdatasync,fsync:error=EIO:when=30",
        "-o",
    ]);
    strace.arg(&log).arg(this_program()?);
    let written = writer(strace, arguments, store.path(), Some(60)).output().map_err(setup_failed)?;
    let printed = String::from_utf8_lossy(&written.stdout);
    let has_failed = fs::read_to_string(log).map_err(setup_failed)?.contains("(INJECTED)");
    ensure!(
        !has_failed || printed.contains("\nerror "),
        "a sync has failed, and the store has ignored or retried it"
    );
    ensure!(!printed.contains("not `Poisoned`"), "{}", printed.trim_end().lines().last().unwrap_or_default());
    Ok(())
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
                $crate::internal::testing::run_crash_check("kills", this, $open);
            }

            #[test]
            fn power_failures_lose_nothing() {
                let this = concat!(module_path!(), "::power_failures_lose_nothing");
                $crate::internal::testing::run_crash_check("power failures", this, $open);
            }
        }
    };
}
