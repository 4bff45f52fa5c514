//! Kills a node after a file operation of its first start. Started again with the same flags, it must serve all data.
//!
//! A run tries a sample of the operations, or each one if `PAXOS_SEARCH` is at least 100.

use std::{fs, path::Path, process::Command};

use super::nodes::{Nodes, Origin, Program};
use crate::{eventually, has_tool, search, skip};

/// A sample has one in this many operations.
const STRIDE: usize = 16;

/// How the node gets its cluster.
#[derive(Clone, Copy, Debug)]
pub enum FirstStart<'a> {
    Bootstrap,
    Join,
    /// From a file in which every counter is 1.
    Import(&'a Path),
    /// As the member that reads the backup.
    Restore,
    /// As another member of the restored cluster.
    FollowRestore,
}

pub fn kill_first_starts(program: &Program, how: FirstStart<'_>, backend: &str) {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        return skip("only glibc's file operations can be intercepted");
    }
    if !has_tool("cc") {
        return;
    }
    let shared = tempfile::tempdir().expect("a temporary directory");
    let library = compile(shared.path());
    let backup = shared.path().join("backup");
    if matches!(how, FirstStart::Restore | FirstStart::FollowRestore) {
        let mut source = Nodes::empty(program, Origin::Alone, backend);
        source.start(1, format!("--cluster 1={}", source.address(1, 1)));
        source.verify();
        source.administer(1, &format!("backup save {}", backup.display()));
    }
    let stride = if search::factor() >= 100 { 1 } else { STRIDE };
    let mut kills = 0;
    for operation in (1 + search::seed(0) as usize % stride..).step_by(stride) {
        println!("{how:?} on {backend}: killed after operation {operation}");
        let mut nodes = Nodes::empty(program, Origin::Grown, backend);
        let flags = prepare(&mut nodes, how, &backup);
        let environment = [("LD_PRELOAD", &*library), ("KILL_AFTER", &operation.to_string())];
        nodes.start_with(nodes.victim, flags, &environment);
        let is_killed = eventually("a kill, or the end of the start", || {
            let has_exited = nodes.has_exited();
            (has_exited || nodes.serves()).then_some(has_exited).ok_or("neither")
        });
        if !is_killed {
            break;
        }
        kills += 1;
        nodes.restart();
        nodes.verify();
    }
    assert!(kills * stride >= STRIDE, "a start has more file operations than that");
}

/// Starts the other node, if there is one, and returns the flags of the victim.
fn prepare(nodes: &mut Nodes<'_>, how: FirstStart<'_>, backup: &Path) -> String {
    let [first, second] = [1, 2].map(|node| nodes.address(node, 1));
    let alone = format!("--cluster 1={first}");
    if !matches!(how, FirstStart::Bootstrap | FirstStart::Join) {
        nodes.counters.fill(1..=1);
    }
    match how {
        FirstStart::Bootstrap => alone,
        FirstStart::Import(file) => format!("{alone} --import {}", file.display()),
        FirstStart::Restore => format!("{alone} --restore {}", backup.display()),
        FirstStart::Join => {
            nodes.start(1, alone);
            nodes.verify();
            nodes.victim = 2;
            format!("--join {first} --peer {second}")
        }
        FirstStart::FollowRestore => {
            let flags = format!("{alone},2={second} --restore {}", backup.display());
            nodes.start(1, flags.clone());
            nodes.victim = 2;
            flags
        }
    }
}

/// Returns the path of the library that kills a process.
fn compile(directory: &Path) -> String {
    fs::write(directory.join("kill.c"), include_str!("kill.c")).expect("the directory is writable");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", "kill.so", "kill.c"])
        .current_dir(directory)
        .status();
    assert!(compiled.expect("cc runs").success());
    directory.join("kill.so").display().to_string()
}
