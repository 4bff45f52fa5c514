//! Running and signalling the `kvstore` binary.

use std::{
    path::Path,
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
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}
