//! The subcommands in scripts: each that reads or writes a file, against each kind of file and signal.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::{FileTypeExt as _, symlink},
    path::Path,
    process::{Command, Output, Stdio},
    thread,
    time::Duration,
};

use kvstore_testkit::{Cluster, HOST, eventually, kvstore, program, run, signal, wait_for_end};

/// `FILE` is the file under test.
const WRITERS: [&str; 3] =
    ["backup save FILE --endpoints NODE", "export FILE --endpoints NODE", "export FILE --backup saved"];
const READERS: [&str; 4] = [
    "backup verify FILE",
    "backup show FILE",
    "export exported --backup FILE",
    "import FILE --endpoints NODE",
];

struct Shell {
    cluster: Cluster,
    directory: tempfile::TempDir,
}

impl Shell {
    /// The directory has the backup `saved`, which is larger than a pipe's buffer.
    fn new() -> Self {
        let this = Self { cluster: Cluster::start(1, &[]), directory: tempfile::tempdir().unwrap() };
        for key in 0..8 {
            redis::cmd("SET").arg(key).arg(vec![b'x'; 400_000]).exec(&mut this.cluster.connect(1)).unwrap();
        }
        succeeds(this.command(WRITERS[0], "saved").output().unwrap());
        this
    }

    fn words(&self, line: &str, file: &str) -> Vec<String> {
        let node = format!("{HOST}:{}", self.cluster.resp[0]);
        line.split(' ').map(|word| word.replace("FILE", file).replace("NODE", &node)).collect()
    }

    fn command(&self, line: &str, file: &str) -> Command {
        let mut command = kvstore(&[]);
        command.args(self.words(line, file)).current_dir(&self.directory);
        command
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join(name)
    }

    fn pipe(&self) -> std::path::PathBuf {
        assert!(Command::new("mkfifo").arg(self.path("pipe")).status().unwrap().success());
        self.path("pipe")
    }

    fn has_temporary_files(&self) -> bool {
        fs::read_dir(&self.directory)
            .unwrap()
            .any(|it| it.unwrap().path().extension() == Some("part".as_ref()))
    }
}

fn succeeds(output: Output) -> Vec<u8> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn fails(output: Output, expected: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(expected), "expected {expected}: {error}");
}

fn is_whole(bytes: &[u8]) -> bool {
    bytes.len() > 3_200_000 && !bytes.ends_with(b"UTC\n")
}

#[test]
fn an_output_is_written_through_a_link_and_into_a_pipe_or_a_device() {
    let shell = Shell::new();
    let pipe = shell.pipe();
    for (link, target) in [("link", "target"), ("dangling", "missing"), ("device", "/dev/null")] {
        symlink(target, shell.path(link)).unwrap();
    }
    for line in WRITERS {
        let write = |file| shell.command(line, file).output().unwrap();
        fs::write(shell.path("target"), "old").unwrap();
        succeeds(write("link"));
        assert!(is_whole(&fs::read(shell.path("target")).unwrap()));
        assert!(["-", "/dev/stdout"].iter().all(|name| is_whole(&succeeds(write(name)))));
        let received = thread::scope(|scope| {
            let reader = scope.spawn(|| fs::read(&pipe).unwrap());
            succeeds(write("pipe"));
            reader.join().unwrap()
        });
        assert!(is_whole(&received) && pipe.metadata().unwrap().file_type().is_fifo());
        succeeds(write("device"));
        fails(write("dangling"), "symbolic link");
        fails(write("."), "directory");
        assert!(["link", "dangling", "device"].iter().all(|link| shell.path(link).is_symlink()));
    }
}

#[test]
fn an_input_may_be_a_pipe_and_a_compressed_or_cut_one_is_named() {
    let shell = Shell::new();
    let pipe = shell.pipe();
    let saved = fs::read(shell.path("saved")).unwrap();
    fs::write(shell.path("cut"), &saved[..30]).unwrap();
    fs::write(shell.path("gzip"), b"\x1f\x8b\x08\0").unwrap();
    fs::write(shell.path("zstd"), b"\x28\xb5\x2f\xfd").unwrap();
    for line in READERS {
        let read = |file| shell.command(line, file).output().unwrap();
        succeeds(
            shell.command(line, "-").stdin(fs::File::open(shell.path("saved")).unwrap()).output().unwrap(),
        );
        thread::scope(|scope| {
            scope.spawn(|| fs::write(&pipe, &saved).unwrap());
            succeeds(read("pipe"));
        });
        fails(read("gzip"), "compressed; decompress it with 'gzip -dc");
        fails(read("zstd"), "compressed; decompress it with 'zstd -dc");
        fails(read("cut"), "truncated");
    }
    fails(shell.command("export FILE --backup saved", "./saved").output().unwrap(), "is the backup itself");
    let mut restored = Cluster::new(1, &[]).arguments(1);
    restored.push("--restore".into());
    for (file, expected) in [("-", "cannot be a pipe"), ("pipe", "cannot be a pipe"), ("gzip", "compressed")]
    {
        fails(
            kvstore(&[]).args(&restored).arg(file).current_dir(&shell.directory).output().unwrap(),
            expected,
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_signal_ends_a_blocked_command_unless_it_is_ignored() {
    let shell = Shell::new();
    let begin = |command: &mut Command| {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0; 10]).unwrap();
        child
    };
    for line in WRITERS {
        let mut stalled = begin(&mut shell.command(line, "-"));
        signal(stalled.id(), "-TERM");
        assert_eq!(wait_for_end(&mut stalled).code(), Some(1));

        let detached = begin(
            Command::new("nohup").arg(program()).args(shell.words(line, "-")).current_dir(&shell.directory),
        );
        signal(detached.id(), "-HUP");
        assert!(is_whole(&succeeds(detached.wait_with_output().unwrap())));
    }
    let mut waiting =
        shell.command(READERS[2], "-").stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    eventually("the output has begun", || shell.has_temporary_files().then_some(()).ok_or(()));
    signal(waiting.id(), "-TERM");
    assert_eq!(wait_for_end(&mut waiting).code(), Some(1));
    assert!(!shell.has_temporary_files() && !Path::exists(&shell.path("exported")));
}

#[test]
fn wrong_turns_get_directions() {
    let cluster = Cluster::start(1, &[]);
    fails(run(&["backup", "restore", "file", "--force"]), "serve --restore FILE");
    let status = run(&["status", "--endpoints", &format!("{HOST}:{}", cluster.http[0])]);
    assert!(
        String::from_utf8_lossy(&[status.stdout, status.stderr].concat()).contains("that port speaks HTTP")
    );
    let refused =
        redis::cmd("CONFIG").arg(&["SET", "tls-cert-file", "new.crt"]).exec(&mut cluster.connect(1));
    assert!(refused.unwrap_err().to_string().contains("replace the files in --tls-cert"));
}

#[test]
#[ignore = "slow"]
fn a_client_that_reads_a_large_reply_slowly_gets_all_of_it_even_after_quit() {
    let cluster = Cluster::start(1, &[]);
    let mut client = cluster.connect(1);
    (0..4).for_each(|_| {
        redis::cmd("RPUSH").arg("list").arg(vec![b'x'; 8 << 20].as_slice()).exec(&mut client).unwrap();
    });
    redis::cmd("CONFIG").arg(&["SET", "timeout", "2"]).exec(&mut client).unwrap();
    let mut reader = TcpStream::connect(format!("{HOST}:{}", cluster.resp[0])).unwrap();
    reader.write_all(b"LRANGE list 0 -1\r\nQUIT\r\n").unwrap();
    let mut received = Vec::new();
    while (&mut reader).take(1 << 20).read_to_end(&mut received).unwrap() > 0 {
        thread::sleep(Duration::from_millis(250));
    }
    assert!(received.len() > 32 << 20 && received.ends_with(b"+OK\r\n"));
}

#[test]
fn certs_renews_its_certificates_and_adds_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let certs =
        |flags: &[&str]| kvstore(&["certs", "."]).args(flags).current_dir(&directory).output().unwrap();
    let load = |name: &str, ca: &str| {
        let [certificate, key] =
            ["crt", "key"].map(|extension| directory.path().join(format!("{name}.{extension}")));
        kvstore::net::Certificates::from_files(Some((certificate, key)), Some(directory.path().join(ca)))
            .unwrap()
    };
    fails(certs(&["--renew"]), "ca.crt");
    succeeds(certs(&["--nodes", "db1.example", "--days", "2"]));
    fs::copy(directory.path().join("ca.crt"), directory.path().join("old-ca.pem")).unwrap();
    let before = load("node-1", "ca.crt");
    succeeds(certs(&["--add", "4=10.0.0.4", "--days", "2"]));
    fails(certs(&["--add", "4=other"]), "node-4.crt");
    succeeds(certs(&["--renew"]));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (name, host) in [("node-1", "db1.example"), ("node-4", "10.0.0.4")] {
        let server = load(name, "ca.crt");
        assert!(server.expiry() > before.expiry() && server.authority_expiry() > before.authority_expiry());
        let client = load("client", "old-ca.pem");
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind(format!("{HOST}:0")).await.unwrap();
            let socket = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let accepted = listener.accept().await.unwrap().0;
            tokio::try_join!(server.accept(accepted, true), client.connect(socket, host)).unwrap();
        });
    }
}
