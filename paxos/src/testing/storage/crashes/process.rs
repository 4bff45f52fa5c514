//! The second copy of the test program, which writes a store and reports its progress.

use std::{format, io::Write as _, path::PathBuf, process};

use super::super::{Failure, Outcome};

pub(super) fn print_line(line: &str) {
    // Use a single write, so that the line appears in one system call of the trace.
    let mut out = std::io::stdout().lock();
    let printed = out.write_all(format!("\n{line}\n").as_bytes()).and_then(|()| out.flush());
    if printed.is_err() {
        // The parent process is gone.
        process::exit(1);
    }
}

pub(super) fn exit(outcome: Result<(), impl std::fmt::Display>) -> ! {
    process::exit(outcome.map_err(|why| print_line(&format!("error {why}"))).is_err().into())
}

/// Parses the batch number from a line of the writer's output.
pub(super) fn acknowledged(line: &str) -> Option<u64> {
    line.trim().strip_prefix("batch ")?.parse().ok()
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be built").block_on(future)
}

pub(super) fn new_directory() -> Outcome<tempfile::TempDir> {
    tempfile::tempdir().map_err(setup_failed)
}

pub(super) fn this_program() -> Outcome<PathBuf> {
    std::env::current_exe().map_err(setup_failed)
}

pub(super) fn setup_failed(error: std::io::Error) -> Failure {
    Failure(format!("cannot set up the test: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_lines_are_acknowledgements() {
        let lines = ["batch 12", "\nbatch 7\n", "batch", "batch x", "error batch 3"];
        assert_eq!(lines.map(acknowledged), [Some(12), Some(7), None, None, None]);
    }
}
