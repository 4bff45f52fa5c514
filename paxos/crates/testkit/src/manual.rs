//! Runs the commands in a section of the manual.

use std::{env, fs, path::Path};

use crate::{free_ports, with_timeout};

/// Exits on the first failure, and stops all background jobs.
const PRELUDE: &str = "set -euo pipefail; trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n";

const PORTS: [&str; 6] = ["7001", "7002", "7101", "7102", "7201", "7202"];

/// Runs the `sh` blocks under the second-level `heading` in an empty directory, with `program` in the path and
/// with free ports. Returns the standard output.
pub fn run_section(page: &str, heading: &str, program: &Path) -> String {
    let section =
        page.split("\n## ").find(|section| section.starts_with(heading)).expect("the section exists");
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let script = PORTS
        .iter()
        .fold(blocks.collect::<String>(), |all, port| all.replace(port, &format!("$PORT_{port}")));
    let ports = PORTS.iter().zip(free_ports(PORTS.len()));
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::write(directory.path().join("script"), [PRELUDE, &script].concat()).expect("the script is written");
    let programs = program.parent().expect("the program is in a directory");
    let output = with_timeout("bash")
        .arg("script")
        .current_dir(&directory)
        .env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default()))
        .env("no_proxy", "127.0.0.1")
        .envs(ports.map(|(port, free)| (format!("PORT_{port}"), free.to_string())))
        .output()
        .expect("bash runs");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{stdout}\n{stderr}");
    stdout.into()
}
