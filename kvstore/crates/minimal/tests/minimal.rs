//! Runs the program as a person would: on every backend and both transports.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    ops::Range,
    path::Path,
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
};

use paxos_testkit::{HOST, Processes, TIMEOUT, eventually, free_ports, has_tool, signal, with_timeout};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_kvstore-minimal");
const NODES: [usize; 3] = [1, 2, 3];
const NOT_FOUND: &str = "(not found)";
const RESTORED: &str = "restored a snapshot of ";
/// More writes than the program's `snapshot_entries` and `keep_entries` together.
const PAST_A_SNAPSHOT: usize = 130;

#[derive(Debug)]
struct Ended {
    status: Option<i32>,
    answers: Vec<String>,
    log: String,
}

/// Runs the program in `directory` with `input` piped in, until it exits.
fn run(directory: &Path, arguments: &str, input: impl Into<Vec<u8>>) -> Ended {
    let mut command = with_timeout(PROGRAM);
    command.args(arguments.split_whitespace()).current_dir(directory);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.into();
    thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().unwrap();
    Ended {
        status: output.status.code(),
        answers: String::from_utf8(output.stdout).unwrap().lines().map(Into::into).collect(),
        log: String::from_utf8(output.stderr).unwrap(),
    }
}

/// The standard input and output of a running process.
struct Console {
    input: ChildStdin,
    answers: Receiver<String>,
}

impl Console {
    fn of(child: &mut Child) -> Self {
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let (sender, answers) = mpsc::channel();
        thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Self { input: child.stdin.take().unwrap(), answers }
    }

    fn ask(&mut self, line: &str) -> String {
        writeln!(self.input, "{line}").unwrap();
        self.answers.recv_timeout(TIMEOUT).expect("an answer")
    }

    /// The first answer that is not an error, since an election may be under way.
    fn insist(&mut self, line: &str) -> String {
        eventually(line, || {
            let answer = self.ask(line);
            if answer.starts_with("error: ") { Err(answer) } else { Ok(answer) }
        })
    }

    fn write(&mut self, keys: Range<usize>) {
        keys.for_each(|key| assert_eq!(self.insist(&format!("put key-{key} value-{key}")), "OK"));
    }

    fn verify(&mut self, keys: Range<usize>) {
        keys.for_each(|key| assert_eq!(self.insist(&format!("get key-{key}")), format!("value-{key}")));
    }
}

/// Three nodes on TCP, none of which runs at first.
struct Cluster {
    backend: &'static str,
    peers: String,
    consoles: BTreeMap<usize, Console>,
    processes: Processes,
    directory: TempDir,
}

impl Cluster {
    fn new(backend: &'static str) -> Self {
        let directory = TempDir::new().unwrap();
        let peers: Vec<_> = free_ports(NODES.len()).iter().map(|port| format!("{HOST}:{port}")).collect();
        let processes = Processes::new(directory.path());
        Self { backend, peers: peers.join(","), consoles: BTreeMap::new(), processes, directory }
    }

    fn running(backend: &'static str) -> Self {
        let mut cluster = Self::new(backend);
        NODES.into_iter().for_each(|node| cluster.start(node));
        cluster
    }

    fn arguments(&self, node: usize) -> String {
        format!("--storage {} --id {node} --peers {}", self.backend, self.peers)
    }

    fn start(&mut self, node: usize) {
        let mut command = Command::new(PROGRAM);
        command.args(self.arguments(node).split(' ')).current_dir(&self.directory);
        let child = self.processes.start(node, command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        self.consoles.insert(node, Console::of(child));
    }

    /// Starts nodes 2 and 3, and kills the latter after the first election, so that any write needs node 1.
    fn create_without_node_3(&mut self) {
        [2, 3].into_iter().for_each(|node| self.start(node));
        self.node(2).insist("leader");
        self.processes.kill(3);
    }

    fn node(&mut self, node: usize) -> &mut Console {
        self.consoles.get_mut(&node).unwrap()
    }

    /// The leader, followed by the other nodes.
    fn leader_first(&mut self) -> [usize; 3] {
        let leader = self.node(1).insist("leader");
        let mut nodes = NODES;
        nodes.sort_by_key(|node| format!("node {node}") != leader);
        assert_eq!(format!("node {}", nodes[0]), leader);
        nodes
    }

    fn wait_for_log(&self, node: usize, text: &str) {
        eventually(text, || self.processes.log(node).contains(text).then_some(()).ok_or(node));
    }
}

/// Waits until the node with this directory has saved a snapshot.
fn wait_for_snapshot(node: &Path) {
    eventually("a snapshot", || {
        let files = node.join("snapshots/group-1").read_dir().into_iter().flatten().flatten();
        let paths: Vec<_> = files.map(|file| file.path()).collect();
        let is_complete = |path: &Path| path.extension().is_some_and(|extension| extension == "snapshot");
        if paths.iter().any(|path| is_complete(path)) { Ok(()) } else { Err(paths) }
    });
}

#[test]
fn the_program_has_at_most_300_lines() {
    let lines = include_str!("../src/main.rs").lines().count();
    assert!(lines <= 300, "{lines} lines");
}

#[test]
fn the_pages_that_the_header_names_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let pages: Vec<_> =
        include_str!("../src/main.rs").split('`').filter(|code| code.starts_with("paxos/book/")).collect();
    assert!(!pages.is_empty() && pages.iter().all(|page| root.join(page).exists()), "{pages:?}");
}

#[test]
fn piped_lines_are_answered_in_order_and_memory_leaves_no_files() {
    let directory = TempDir::new().unwrap();
    let input = "get a\nput a 1\nget a\n  put\ta  grün \r\nget a\ndelete a\n\ndelete a\nget a";
    let ended = run(directory.path(), "--storage memory", input);
    assert_eq!(ended.answers, [NOT_FOUND, "OK", "1", "OK", "grün", "OK", NOT_FOUND, NOT_FOUND]);
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert!(ended.log.contains("node 3: memory"), "{ended:?}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn leader_waits_for_the_election_and_quit_ends_the_program() {
    let ended = run(TempDir::new().unwrap().path(), "--storage memory", "leader\nquit\nget a\n");
    assert!(matches!(&ended.answers[..], [leader] if leader.starts_with("node ")), "{ended:?}");
    assert_eq!(ended.status, Some(0), "{ended:?}");
}

#[test]
fn the_features_pick_the_backend() {
    let features = [
        ("sqlite", cfg!(feature = "sqlite")),
        ("leveldb", cfg!(feature = "leveldb")),
        ("wal", cfg!(feature = "wal")),
    ];
    let expected = features.iter().find(|(_, is_enabled)| *is_enabled).map_or("memory", |(name, _)| name);
    let ended = run(TempDir::new().unwrap().path(), "", "");
    assert!(ended.status == Some(0) && ended.log.contains(&format!("node 1: {expected}")), "{ended:?}");
}

#[test]
fn a_wrong_line_gets_a_message_and_changes_nothing() {
    let huge = format!("put a {} put a 2", "x".repeat(1 << 20));
    let lines: [(&[u8], &str); 8] = [
        (b"set a 2", "expected put KEY VALUE"),
        (b"put a", "expected put KEY VALUE"),
        (b"get", "expected put KEY VALUE"),
        (b"delete a b", "expected put KEY VALUE"),
        (b"put a two words", "single words"),
        (b"put a \xff", "not valid UTF-8"),
        (huge.as_bytes(), "longer than 65536 bytes"),
        (&huge.as_bytes()[..65_537], "longer than 65536 bytes"),
    ];
    let input = [&b"put a 1\n"[..], &lines.map(|(line, _)| line).join(&b'\n'), b"\nget a\n"].concat();
    let ended = run(TempDir::new().unwrap().path(), "--storage memory", input);
    assert_eq!(ended.answers.len(), lines.len() + 2, "{ended:?}");
    for (answer, (_, expected)) in ended.answers[1..].iter().zip(lines) {
        assert!(answer.starts_with("error: ") && answer.contains(expected), "{answer}");
    }
    assert_eq!(ended.answers.last().unwrap(), "1");
    assert!(ended.status == Some(1) && ended.log.contains("8 of the lines failed"), "{ended:?}");
}

#[test]
fn the_longest_line_is_accepted() {
    let value = "x".repeat(65_536 - "put a ".len());
    let ended = run(TempDir::new().unwrap().path(), "--storage memory", format!("put a {value}\nget a\n"));
    assert_eq!(ended.answers, ["OK", &value]);
}

#[test]
fn wrong_arguments_print_the_usage_and_create_nothing() {
    let directory = TempDir::new().unwrap();
    let peer = format!("{HOST}:{}", free_ports(1)[0]);
    for (arguments, expected) in [
        ("--verbose 1".into(), "--verbose: unknown flag"),
        ("--storage".into(), "--storage: unknown flag, or invalid value"),
        ("--storage tape".into(), "expected one of: memory, wal, leveldb, sqlite"),
        ("--id one".into(), "--id must be a number"),
        ("--id 1".into(), "--id must be the position"),
        (format!("--peers {peer}"), "--id must be the position"),
        (format!("--id 0 --peers {peer}"), "--id must be the position"),
        (format!("--id 2 --peers {peer}"), "--id must be the position"),
        (format!("--id 1 --peers {HOST}"), "a different IP:PORT"),
        (format!("--id 1 --peers {peer},{peer}"), "a different IP:PORT"),
    ] {
        let ended = run(directory.path(), &arguments, "");
        assert_eq!(ended.status, Some(2), "{arguments}: {ended:?}");
        assert!(ended.log.contains(expected) && ended.log.contains("\nusage: "), "{arguments}: {ended:?}");
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn help_prints_the_usage() {
    let ended = run(TempDir::new().unwrap().path(), "--help", "");
    assert!(ended.status == Some(0) && ended.answers[0].starts_with("usage: "), "{ended:?}");
}

#[test]
fn the_data_of_another_backend_or_cluster_is_refused() {
    let cluster = Cluster::new("wal");
    let directory = cluster.directory.path();
    assert_eq!(run(directory, "--storage wal --data-dir data", "").status, Some(0));
    for (arguments, expected) in [("--storage leveldb".into(), "wal"), (cluster.arguments(1), "cluster")] {
        let ended = run(directory, &format!("{arguments} --data-dir data"), "");
        let error = ended.log.lines().last().unwrap();
        assert!(ended.status == Some(1) && error.contains(expected), "{ended:?}");
    }
}

fn a_restart_in_one_process_keeps_the_data(backend: &str) {
    let directory = TempDir::new().unwrap();
    let mut processes = Processes::new(directory.path());
    let mut command = Command::new(PROGRAM);
    command.args(["--storage", backend, "--data-dir", "data"]).current_dir(&directory);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());

    let mut console = Console::of(processes.start(1, &mut command));
    console.write(0..PAST_A_SNAPSHOT);
    console.insist("delete key-0");
    wait_for_snapshot(&directory.path().join("data/node-1"));
    drop(console);
    processes.wait(1);

    let mut console = Console::of(processes.start(2, &mut command));
    console.verify(1..PAST_A_SNAPSHOT);
    assert_eq!(console.insist("get key-0"), NOT_FOUND);
    let log = processes.log(2);
    assert!(log.contains(RESTORED) && log.contains(&format!("node 1: {backend} in data/node-1")), "{log}");
}

#[test]
fn wal_keeps_the_data_in_one_process() {
    a_restart_in_one_process_keeps_the_data("wal");
}

#[test]
#[ignore = "slow"]
fn leveldb_keeps_the_data_in_one_process() {
    a_restart_in_one_process_keeps_the_data("leveldb");
}

#[test]
#[ignore = "slow"]
fn sqlite_keeps_the_data_in_one_process() {
    a_restart_in_one_process_keeps_the_data("sqlite");
}

fn acknowledged_writes_survive_kills(backend: &'static str) {
    let mut cluster = Cluster::running(backend);
    cluster.node(1).write(0..10);
    let [leader, second, third] = cluster.leader_first();
    cluster.processes.kill(leader);
    cluster.node(second).verify(0..10);
    cluster.node(third).write(10..PAST_A_SNAPSHOT);
    let data = cluster.directory.path().join(format!("minimal-data/{backend}-tcp"));
    wait_for_snapshot(&data.join(format!("node-{third}")));

    cluster.processes.kill_all();
    NODES.into_iter().for_each(|node| cluster.start(node));
    NODES.into_iter().for_each(|node| cluster.node(node).verify(0..PAST_A_SNAPSHOT));
    cluster.wait_for_log(third, RESTORED);
    cluster.node(leader).write(0..1);
}

#[test]
fn wal_survives_a_kill_of_the_leader_and_then_of_all_nodes() {
    acknowledged_writes_survive_kills("wal");
}

#[test]
#[ignore = "slow"]
fn leveldb_survives_a_kill_of_the_leader_and_then_of_all_nodes() {
    acknowledged_writes_survive_kills("leveldb");
}

#[test]
#[ignore = "slow"]
fn sqlite_survives_a_kill_of_the_leader_and_then_of_all_nodes() {
    acknowledged_writes_survive_kills("sqlite");
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_down_catches_up_from_the_snapshot_of_a_peer() {
    let mut cluster = Cluster::running("wal");
    cluster.node(3).write(0..1);
    let mut written = 1;
    // The leader keeps the log for node 3 until it notices the failure, so a short outage needs no snapshot.
    eventually("a snapshot with keys that node 3 never had", || {
        cluster.processes.kill(3);
        let missed = written..2 * written + PAST_A_SNAPSHOT;
        written = missed.end;
        cluster.node(1).write(missed.clone());
        cluster.start(3);
        cluster.node(3).verify(0..written);
        let log = cluster.processes.log(3);
        let mut sizes = log.lines().filter_map(|line| line.strip_prefix(RESTORED)?.split(' ').next());
        if sizes.any(|keys| keys.parse::<usize>().unwrap() > missed.start) { Ok(()) } else { Err(written) }
    });
}

#[test]
fn a_node_in_memory_gets_the_data_from_its_peers_after_a_kill() {
    let mut cluster = Cluster::running("memory");
    NODES.into_iter().for_each(|node| cluster.node(node).write(node..node + 1));
    let [leader, survivor, _] = cluster.leader_first();
    cluster.processes.kill(leader);
    cluster.node(survivor).write(4..5);
    cluster.start(leader);
    cluster.node(leader).verify(1..5);
}

#[test]
#[ignore = "slow"]
fn a_node_with_an_older_copy_of_its_data_says_so_and_exits() {
    let mut cluster = Cluster::running("wal");
    cluster.node(3).write(0..1);
    cluster.processes.kill(3);
    let data = cluster.directory.path().join("minimal-data/wal-tcp/node-3");
    let copy = cluster.directory.path().join("copy");
    assert!(Command::new("cp").arg("-R").args([&data, &copy]).status().unwrap().success());
    cluster.start(3);
    cluster.node(3).write(1..PAST_A_SNAPSHOT);
    // The writes may take less than a heartbeat interval. A node that starts reports what it holds at once.
    cluster.processes.kill(3);
    cluster.start(3);
    cluster.node(3).verify(0..PAST_A_SNAPSHOT);
    cluster.processes.kill(3);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(copy, data).unwrap();
    cluster.start(3);
    cluster.wait_for_log(3, "error: node 3 has halted: this replica is quarantined");
    assert_eq!(cluster.processes.wait(3).code(), Some(1));
}

#[test]
fn a_node_keeps_serving_after_its_input_ends() {
    let mut cluster = Cluster::new("memory");
    cluster.start(1);
    cluster.consoles.clear();
    cluster.wait_for_log(1, "node 1 keeps serving");
    cluster.create_without_node_3();
    cluster.node(2).write(0..1);
}

#[test]
#[ignore = "needs tools"]
fn a_node_keeps_serving_in_the_background_of_a_terminal() {
    if !cfg!(target_os = "linux") {
        return paxos_testkit::skip("`script` has other flags on this system");
    }
    if !has_tool("script") {
        return;
    }
    let mut cluster = Cluster::new("memory");
    let log = cluster.processes.log_path(1);
    // The shell ends its job when the test closes its input or kills `script`.
    let job = format!("'{PROGRAM}' {} 2>>'{}'", cluster.arguments(1), log.display());
    let shell = format!("set -m; trap 'kill -9 $!' EXIT; {job} & read -r");
    let mut script = Command::new("script");
    script.args(["-qc", &shell, "/dev/null"]).env("SHELL", "/bin/bash").current_dir(&cluster.directory);
    cluster.processes.start(1, script.stdin(Stdio::piped()).stdout(File::create(log).unwrap()));
    cluster.wait_for_log(1, "no more input");
    cluster.create_without_node_3();
    cluster.node(2).write(0..1);
    cluster.processes.wait(1);
}

#[test]
fn without_a_leader_a_write_does_not_happen_and_a_read_fails() {
    let mut cluster = Cluster::new("memory");
    cluster.start(1);
    let answer = cluster.node(1).ask("put a 1");
    assert!(answer.starts_with("error: the write did not happen: "), "{answer}");
    let answer = cluster.node(1).ask("get a");
    assert!(
        answer.starts_with("error: the read was not confirmed") && answer.contains("majority"),
        "{answer}"
    );
    cluster.start(2);
    let answer = cluster.node(1).ask("put a 1");
    assert!(answer.contains("all at the first start"), "{answer}");
    cluster.start(3);
    cluster.node(1).write(0..1);
    assert_eq!(cluster.node(1).insist("get a"), NOT_FOUND);
}

#[test]
fn a_write_that_loses_its_majority_may_have_happened() {
    let mut cluster = Cluster::running("memory");
    // If the leader notices the loss before the write arrives, the write does not happen.
    eventually("an unknown outcome", || {
        cluster.node(1).write(0..1);
        let [leader, followers @ ..] = cluster.leader_first();
        let pids = followers.map(|node| cluster.processes.pid(node));
        pids.into_iter().for_each(|pid| signal(pid, "-STOP"));
        let answer = cluster.node(leader).ask("put a 1");
        pids.into_iter().for_each(|pid| signal(pid, "-CONT"));
        if answer.starts_with("error: the write may have happened: ") { Ok(()) } else { Err(answer) }
    });
}
