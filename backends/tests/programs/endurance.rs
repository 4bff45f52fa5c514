//! `endurance GIB [BACKEND [GROUPS ENTRY_BYTES]]`: writes that much to each durable backend, with a live log of
//! 256 MiB, and prints what it consumes. Fails if that exceeds the limits below. Needs Linux.

use std::{cell::Cell, fs, process::Command};

use paxos::testing::storage::{Endurance, directory_bytes};
use paxos_backends::Backend;

const MIB: u64 = 1 << 20;
const LIVE_BYTES: u64 = 256 * MIB;
/// What a log counts per entry in addition to its payload.
const OVERHEAD: u64 = paxos::Entry::OVERHEAD as u64;

fn counter(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/self/{file}")).expect("the process's counters");
    let value =
        text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    value.expect("a counter")
}

#[tokio::main(flavor = "current_thread")]
async fn measure(gibibytes: u64, backend: Backend, groups: u32, entry_bytes: u64) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut endurance = Endurance::default();
    (endurance.groups, endurance.entry_bytes) = (groups, entry_bytes as usize);
    // A server also trims after this many entries.
    let entries = (LIVE_BYTES / (entry_bytes + OVERHEAD))
        .min(100_000.max(10_000 * u64::from(groups)))
        .max(groups.into());
    (endurance.live_bytes, endurance.total_bytes) = (entries * entry_bytes, gibibytes << 30);
    let last = Cell::new([0, 0]);
    let mut most = [0, 0];
    let mut files = 0;
    let open = |owner| paxos_backends::open(backend, directory.path(), owner);
    let consumed = || {
        let now = ["rchar:", "wchar:"].map(|name| counter("io", name));
        let before = last.replace(now);
        most = [0, 1].map(|at| most[at].max(now[at] - before[at]));
        files = files.max(fs::read_dir("/proc/self/fd").expect("the open files").count());
        directory_bytes(directory.path())
    };
    let disk = endurance.run(open, consumed).await.unwrap_or_else(|failure| panic!("{backend}: {failure}"));
    let restart = counter("io", "rchar:") - last.get()[0];
    let memory = counter("status", "VmHWM:") << 10;
    let live = entries * (entry_bytes + OVERHEAD);
    let sizes = [live, disk, memory, restart, most[0], most[1]].map(|bytes| format!("{:9}", bytes / MIB));
    println!("{:8}{groups:7}{entry_bytes:9}{}{files:7}", backend.name(), sizes.concat());
    assert!(memory <= 160 * MIB + 200 * entries, "too much memory");
    // The WAL preallocates its segments, on another thread.
    if backend != Backend::Wal {
        assert!(disk <= 2 * live + 128 * MIB, "too much disk space");
        assert!(most.iter().all(|bytes| *bytes <= 64 * MIB + entry_bytes), "too much work in one commit");
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |text: &str| text.parse::<u64>().expect("a number");
    let (gibibytes, backends) = match &arguments[..] {
        [gibibytes] => (gibibytes, vec!["wal", "leveldb", "sqlite"]),
        [gibibytes, backend] => (gibibytes, vec![backend.as_str()]),
        [gibibytes, backend, groups, bytes] => {
            return measure(
                number(gibibytes),
                backend.parse().expect("a backend"),
                number(groups) as u32,
                number(bytes),
            );
        }
        _ => panic!("expected GIB [BACKEND [GROUPS ENTRY_BYTES]]"),
    };
    println!(
        "Peaks in MiB. `restart` is what a restart reads; `read` and `written` are those of one commit."
    );
    println!("backend  groups    entry     live     disk   memory  restart     read  written  files");
    for backend in backends {
        // Each case gets a process, whose peak memory is its own.
        for case in [["1", "8000000"], ["64", "6000"]] {
            let mut command = Command::new(std::env::current_exe().expect("this program"));
            assert!(command.args([gibibytes, backend]).args(case).status().expect("it starts").success());
        }
    }
}
