//! Runs the examples in the help of `serve`.

use std::{collections::BTreeMap, process::Command};

use crate::{HOST, Processes, eventually, free_ports, http};

/// The ports of the examples: for clients, for peers and for HTTP.
const PORTS: [u16; 9] = [7001, 7002, 7003, 7101, 7102, 7103, 7201, 7202, 7203];

/// Starts the single node, and then the cluster of three, on free ports, and waits until each node is ready.
/// `client_flag` is the flag of the listener for clients, without its dashes.
pub fn run_serve_examples(name: &str, client_flag: &str, program: impl Fn() -> Command) {
    let [short, long] = ["-h", "--help"].map(|flag| {
        let help = program().args(["serve", flag]).output().expect("the program runs").stdout;
        examples(name, &String::from_utf8_lossy(&help))
    });
    assert_eq!(short, long);
    let [single, first] = &long[..] else { panic!("expected two examples: {long:?}") };
    // What the example's comment asks for.
    let of_three = |node: u16| {
        first
            .replace("--id 1", &format!("--id {node}"))
            .replace("data/1", &format!("data/{node}"))
            .replace(":7001", &format!(":700{node}"))
            .replace(":7201", &format!(":720{node}"))
    };
    for lines in [vec![single.clone()], (1..=3).map(of_three).collect()] {
        let ports: BTreeMap<_, _> = PORTS.into_iter().zip(free_ports(PORTS.len())).collect();
        let address = |port: u16| format!("{HOST}:{}", ports[&port]);
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut nodes = Processes::new(directory.path());
        for (node, line) in (1..).zip(&lines) {
            let line = PORTS
                .iter()
                .fold(line.clone(), |line, port| line.replace(&format!("127.0.0.1:{port}"), &address(*port)));
            let mut command = program();
            command.args(line.split_whitespace()).current_dir(&directory);
            // Moves the listeners that an example leaves at their defaults.
            for (flag, port) in [(client_flag, 7001), ("http", 7201)] {
                command.env(format!("{name}_default_{flag}").to_uppercase(), address(port));
            }
            nodes.start(node, &mut command);
        }
        for port in (7201..).take(lines.len()) {
            eventually("the node is ready", || match http::get(ports[&port], "/readyz") {
                Ok(response) if response.status == 200 => Ok(()),
                other => Err(other),
            });
        }
    }
}

/// The arguments of each command under the heading "Examples".
fn examples(name: &str, help: &str) -> Vec<String> {
    let (_, section) = help.split_once("\nExamples:\n").expect("the help has examples");
    let joined = section.replace("\\\n", "");
    joined.lines().filter_map(|line| line.trim_start().strip_prefix(name)).map(Into::into).collect()
}
