//! Running and signalling the `kvstore` binary.

use std::{
    process::{Child, Command, Output, Stdio},
    sync::LazyLock,
};

use crate::eventually;

/// The path of the binary under test.
pub fn program() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        std::env::var("CARGO_BIN_EXE_kvstore")
            .expect("CARGO_BIN_EXE_kvstore names the binary under test: run the test through `cargo test`")
    });
    &PATH
}

/// A `kvstore` command that inherits no `KVSTORE_*` variable.
pub fn kvstore(args: &[&str]) -> Command {
    wrapped(&[], args)
}

/// Like [`kvstore`], but started through the program and arguments in `wrapper`.
pub(crate) fn wrapped(wrapper: &[&str], args: &[&str]) -> Command {
    let words = [wrapper, &[program()], args].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("KVSTORE_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs `kvstore` to completion.
pub fn run(args: &[&str]) -> Output {
    kvstore(args).output().expect("the program runs")
}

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
