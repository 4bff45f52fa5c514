//! Running the `kvstore` binary.

use std::{
    process::{Command, Output, Stdio},
    sync::LazyLock,
};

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
