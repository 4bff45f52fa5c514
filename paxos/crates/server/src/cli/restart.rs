//! Restarts this process in place, so that a node needs no supervisor to repair itself.

use std::{env, io, os::unix::process::CommandExt as _, process::Command, time::Duration};

use crate::terminal;

/// Set in the environment of a restarted process.
const MARKER: &str = "_PAXOS_RESTARTED";

/// Replaces this process with a new one that has the same ID, program and arguments. Returns only if that
/// fails.
pub(super) fn exec() -> io::Error {
    terminal::errors().flush(Duration::from_secs(1));
    // The link leads to the running program even if its file was replaced, so a repair is never an upgrade.
    let program = if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { env::current_exe() };
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    match program {
        Ok(program) => Command::new(program).arg0(name).args(arguments).env(MARKER, "1").exec(),
        Err(error) => error,
    }
}

/// Returns whether [`exec`] started this process, and if so restores its name. Call it on the main thread.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has renamed it"))]
pub(super) fn resume(name: &str) -> bool {
    let is_restarted = env::var_os(MARKER).is_some();
    // Linux names a process after the file that was executed, which was `exe`.
    #[cfg(target_os = "linux")]
    if is_restarted && let Ok(name) = std::ffi::CString::new(name) {
        let _ = rustix::thread::set_name(&name);
    }
    is_restarted
}
