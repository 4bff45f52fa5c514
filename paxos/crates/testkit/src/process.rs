//! Signalling and waiting for a process.

use std::process::{Child, Command};

use crate::eventually;

pub fn signal(pid: u32, signal: &str) {
    let sent = Command::new("kill").args([signal, &pid.to_string()]).status();
    assert!(sent.expect("kill runs").success());
}

pub fn wait_for_end(child: &mut Child) -> std::process::ExitStatus {
    eventually("the process ends", || match child.try_wait() {
        Ok(Some(status)) => Ok(status),
        other => Err(other),
    })
}

/// Whether the process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    let state =
        Command::new("ps").args(["-o", "stat=", "-p", &pid.to_string()]).output().expect("ps runs").stdout;
    state.trim_ascii().first().is_some_and(|state| *state != b'Z')
}

/// A command that is ended after [`TIMEOUT`](crate::TIMEOUT), on systems that have the tool for that.
pub fn with_timeout(program: &str) -> Command {
    if cfg!(target_os = "macos") {
        return Command::new(program);
    }
    let mut command = Command::new("timeout");
    command.args([&crate::TIMEOUT.as_secs().to_string(), program]);
    command
}
