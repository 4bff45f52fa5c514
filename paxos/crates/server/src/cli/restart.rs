//! Restarts this process in place, so that a node needs no supervisor to repair itself.

use std::{
    convert::Infallible,
    env,
    io::{self, Write as _},
    os::{fd::AsRawFd as _, unix::process::CommandExt as _},
    path::PathBuf,
    process::{self, Command},
    time::Duration,
};

use rustix::io::{FdFlags, fcntl_setfd};

use crate::{net::Secret, terminal};

/// Set in the environment of a restarted process.
const MARKER: &str = "_PAXOS_RESTARTED";

/// Replaces this process with a new one that has the same ID, program and arguments. Returns only if that
/// fails.
///
/// The new process inherits the `passwords`, each named by the flag of its file. That file may be a drained
/// pipe, or may have been edited, and a repair must not change a password.
pub(super) fn exec(passwords: &[(&str, Option<Secret>)]) -> io::Result<Infallible> {
    terminal::errors().flush(Duration::from_secs(1));
    // The link leads to the running program even if its file was replaced, so a repair is never an upgrade.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe()? };
    let mut arguments = env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).env(MARKER, "1");
    // Unlike a variable, a pipe does not show the password in `ps`, or pass it to child processes.
    let mut pipes = Vec::new();
    for (flag, password) in passwords {
        let Some(password) = password else { continue };
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(password.0.as_bytes())?;
        fcntl_setfd(&reader, FdFlags::empty())?;
        command.env(pipe_variable(flag), format!("/dev/fd/{}", reader.as_raw_fd()));
        pipes.push(reader);
    }
    Err(command.exec())
}

/// The pipe in which [`exec`] has left the password of `flag` for this process.
pub(super) fn inherited_file(flag: &str) -> Option<PathBuf> {
    env::var_os(pipe_variable(flag)).map(PathBuf::from)
}

/// The name includes the process ID, so that child processes ignore the variable.
fn pipe_variable(flag: &str) -> String {
    format!("{MARKER}_{}{flag}", process::id())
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
