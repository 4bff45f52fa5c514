//! Runs seeds of the cluster simulator: see `--help`.

use std::{env, process::ExitCode};

use paxos::testing::sim::{Checking, HELP, OnDisk, Retrying, command_line_with};

const MORE_HELP: &str = "
Additional options:

    --sessions       clients use sessions and retry their commands at other nodes
    --on-disk        the state machine keeps its state in a simulated database
    --plant NAME     plant a bug (needs a build with --cfg paxos_planted)";

/// The command that starts this program.
const PROGRAM: &str = "cargo run --release -p paxos --features testing --example simulate --";

fn main() -> ExitCode {
    let mut program = String::from(PROGRAM);
    let mut arguments = Vec::new();
    let mut sessions = false;
    let mut on_disk = false;
    let mut words = env::args().skip(1);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--help" | "-h" => {
                println!("{HELP}\n{MORE_HELP}");
                return ExitCode::SUCCESS;
            }
            "--sessions" | "--on-disk" => {
                sessions |= word == "--sessions";
                on_disk |= word == "--on-disk";
                program.extend([" ", &word]);
            }
            "--plant" => {
                let name = words.next().unwrap_or_default();
                if let Err(problem) = plant(&name) {
                    eprintln!("{problem}");
                    return ExitCode::from(2);
                }
                program.extend([" --plant ", &name]);
            }
            _ => arguments.push(word),
        }
    }
    let arguments = arguments.into_iter();
    match (sessions, on_disk) {
        (false, false) => command_line_with(&program, arguments, &Checking),
        (true, false) => command_line_with(&program, arguments, &Retrying),
        (false, true) => command_line_with(&program, arguments, &OnDisk(Checking)),
        (true, true) => command_line_with(&program, arguments, &OnDisk(Retrying)),
    }
}

#[cfg(paxos_planted)]
fn plant(name: &str) -> Result<(), String> {
    paxos::planted::plant(name)
}

#[cfg(not(paxos_planted))]
fn plant(_: &str) -> Result<(), String> {
    Err("--plant needs a build with RUSTFLAGS=\"--cfg paxos_planted\"".into())
}
