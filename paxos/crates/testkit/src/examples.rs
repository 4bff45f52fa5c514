//! The example programs that tests run.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The path of the example `name` of `package`.
///
/// Cargo builds no examples if tests are selected by name, so this builds one that is missing or outdated.
pub fn example(package: &str, name: &str) -> PathBuf {
    let test = env::current_exe().expect("the path of the test binary");
    let output = test.ancestors().nth(5).expect("a test binary is in TARGET/PROFILE/build/PACKAGE/HASH/out");
    let program = output.join("examples").join(name);
    if !is_current(&program) {
        build(package, name, output);
    }
    program
}

/// Whether `program` is newer than all sources in the Makefile rule that cargo writes next to it.
fn is_current(program: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|file| file.modified());
    let Ok(built) = modified(program) else { return false };
    let Ok(rule) = fs::read_to_string(program.with_extension("d")) else { return false };
    // The rule escapes the spaces within a path.
    let rule = rule.replace("\\ ", "\0");
    let mut sources = rule.split_whitespace().skip(1).map(|path| path.replace('\0', " "));
    sources.all(|source| modified(source.as_ref()).is_ok_and(|time| time <= built))
}

fn build(package: &str, name: &str, output: &Path) {
    let directory = output.file_name().expect("the profile's directory");
    let profile = if directory == "debug" { "test".as_ref() } else { directory };
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--package", package, "--example", name, "--profile"]).arg(profile);
    cargo.arg("--target-dir").arg(output.parent().expect("the target directory"));
    // These describe the test's package. Build scripts that watch them would run again.
    for (variable, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|it| variable.to_string_lossy().starts_with(it)) {
            cargo.env_remove(variable);
        }
    }
    let built = cargo.output().expect("cargo runs");
    assert!(built.status.success(), "{cargo:?}: {}", String::from_utf8_lossy(&built.stderr));
}
