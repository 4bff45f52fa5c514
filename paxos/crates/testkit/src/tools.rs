//! External tools that tests need. If a tool is missing, the test is reported as skipped, or fails in CI.

use std::{env, fmt::Display, io::Write, path::Path};

/// Whether `name` is on the `PATH`. If it is not, reports it as [`missing`].
pub fn has_tool(name: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = Path::new(name).is_file() || env::split_paths(&path).any(|each| each.join(name).is_file());
    if !found {
        missing(name, remedy(name));
    }
    found
}

fn remedy(tool: &str) -> String {
    let package = match tool {
        "redis-server-8" | "valkey-server-9" => {
            return "run .ci/helpers/tools, which installs it from conda-forge".into();
        }
        "prlimit" => "util-linux",
        "promtool" => "prometheus",
        "redis-cli" => "redis-tools",
        "script" => "bsdutils",
        "xz" => "xz-utils",
        other => other,
    };
    format!("install the Debian package {package}")
}

/// Reports that the current test is skipped for lack of `what`. With `CI=true` it fails instead.
pub fn missing(what: &str, remedy: impl Display) {
    let reason = format!("{what} is missing: {remedy}");
    assert!(env::var_os("CI").is_none_or(|ci| ci != "true"), "{reason}");
    skip(reason);
}

/// Reports that the current test, or a part of it, cannot run on this machine.
pub fn skip(reason: impl Display) {
    let line = format!("\nSKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("test"));
    // Not `eprintln!`: the harness captures that and discards it when the test passes.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}
