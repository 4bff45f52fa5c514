//! `config check`, `status`, help and aliases.

use std::{io::Write as _, net::TcpStream, process::Output};

use kvstore_testkit::{Cluster, HOST, eventually, http, kvstore, run};

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs `kvstore` in a new directory that holds `settings` as `kvstore.toml`, and the file `password`.
fn with_file(settings: &str, args: &[&str]) -> Output {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("kvstore.toml"), settings).expect("a file");
    std::fs::write(directory.path().join("password"), "secret\n").expect("a file");
    let output = kvstore(args).current_dir(&directory).output().expect("the program runs");
    assert!(!directory.path().join("kvstore-data").exists());
    output
}

const NODE: &str = "id = 1\ncluster = '1=127.0.0.1:1'\n";

#[test]
fn config_check_rejects_what_serve_rejects_with_the_same_message() {
    for mistake in [
        "resp = 6379",
        "resp = 'off'",
        "election-timeout = 1000",
        "advertise-resp = '0.0.0.0:6379'",
        "storage = 'floppy'",
        "log = 'in[valid'",
        "tls-peers = 'require'",
        "tls-ca = 'missing.crt'",
        "tls-cert = 'kvstore.toml'\ntls-key = 'kvstore.toml'",
        "password-file = 'missing'",
        "password-file = 'kvstore.toml'",
        "resp = '0.0.0.0:2'",
        "sentinel = '0.0.0.0:2'",
        "http = '0.0.0.0:2'",
        "peer = '0.0.0.0:1'",
        "peer = '0.0.0.0:1'\nprotected-mode = true",
        "witness = true\nhttp = '0.0.0.0:2'\nprotected-mode = true",
    ] {
        let settings = format!("{NODE}{mistake}");
        let checked = with_file(&settings, &["config", "check"]);
        assert_eq!(checked.status.code(), Some(2), "{mistake}");
        let served = with_file(&settings, &["serve", "--config", "kvstore.toml"]);
        // Warnings may come first, and `serve` logs them.
        let error = |output| stderr(output).split_once("kvstore: ").expect(mistake).1.to_owned();
        assert_eq!(error(&checked).replacen("kvstore.toml: ", "", 1), error(&served), "{mistake}");
    }
}

#[test]
fn config_check_accepts_open_ports_that_are_guarded_or_allowed() {
    let ports = "resp = '0.0.0.0:2'\nsentinel = '0.0.0.0:3'\nhttp = '0.0.0.0:4'";
    for settings in [
        "protected-mode = true",
        "peer = '0.0.0.0:1'\npassword-file = 'password'",
        "peer = '0.0.0.0:1'\nallow-unauthenticated-access = true",
    ] {
        let checked = with_file(&format!("{NODE}{ports}\n{settings}"), &["config", "check"]);
        assert!(checked.status.success() && stderr(&checked).is_empty(), "{settings}: {}", stderr(&checked));
    }
}

#[test]
fn config_check_accepts_a_file_that_all_nodes_share() {
    assert!(with_file(NODE, &["config", "check"]).status.success());
    let shared = with_file("cluster = '2=127.0.0.1:1,3=127.0.0.1:2'", &["config", "check"]);
    assert!(shared.status.success() && stderr(&shared).contains("'id' is not set"), "{}", stderr(&shared));
}

#[cfg(feature = "wal")]
#[test]
fn config_check_compares_the_file_with_the_data_directory_of_a_running_node() {
    let cluster = Cluster::start(1, &[]);
    let node =
        format!("data-dir = '{}'\nresp = '{HOST}:{}'\n", cluster.data_dir(1).display(), cluster.resp[0]);
    let check = |settings: &str| with_file(settings, &["config", "check"]);
    assert!(check(&format!("{node}id = 1")).status.success());
    for (settings, expected) in [
        (format!("{node}id = 2"), "was created with --id 1, not 2"),
        (format!("{NODE}restore = 'missing'"), "the backup missing cannot be used"),
        ("id = 1".to_owned(), "is new: pass --cluster"),
    ] {
        let checked = check(&settings);
        assert!(!checked.status.success() && stderr(&checked).contains(expected), "{}", stderr(&checked));
    }
}

#[test]
fn the_files_of_redis_are_recognized_and_the_template_keeps_the_defaults() {
    for (text, expected) in [
        ("port 6379", "a Redis configuration file, not TOML; convert it with: kvstore config convert"),
        ("user ann on", "a Redis ACL file"),
    ] {
        let error = stderr(&with_file(text, &["config", "check"]));
        assert!(error.contains(expected), "{error}");
    }
    let directory = tempfile::tempdir().unwrap();
    let config = |args: &[&str]| kvstore(args).current_dir(&directory).output().unwrap().stdout;
    config(&["config", "init"]);
    let shown = String::from_utf8(config(&["config", "show", "kvstore.toml"])).unwrap();
    assert!(!shown.contains("# from the file"), "{shown}");
    assert!(shown.contains("election-timeout = \"500ms\" # built in"), "{shown}");
}

#[test]
fn status_fits_100_columns_and_reports_login_errors() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kill(3);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    let status = |flags: &[&str], password: &str| {
        let mut command = kvstore(&["status", "--endpoints", &endpoint]);
        let text = stdout(&command.args(flags).env("KVSTORE_PASSWORD", password).output().unwrap());
        assert!(!flags.is_empty() || text.lines().all(|line| line.len() <= 100), "{text}");
        text
    };
    let text = status(&[], "");
    assert!(text.contains("IN SYNC") && !text.contains("DIGEST"), "{text}");
    assert!(status(&["--wide"], "").contains("DIGEST"));

    cluster.wait_until_it_reads(1);
    redis::cmd("CONFIG").arg(&["SET", "requirepass", "right"]).exec(&mut cluster.connect(1)).unwrap();
    for (password, state) in [("", "password required"), ("wrong", "wrong password")] {
        let text = status(&[], password);
        assert!(text.starts_with(state) && !text.contains("reach"), "{text}");
    }
    assert!(status(&[], "right").contains("IN SYNC"));
}

#[test]
fn set_works_like_put() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    assert_eq!(stdout(&run(&["set", "key", "value", "--endpoints", &endpoint])), "OK\n");
    assert_eq!(stdout(&run(&["get", "key", "--endpoints", &endpoint])), "value\n");
}

#[test]
fn short_help_has_a_dozen_flags_and_long_help_groups_the_rest() {
    let short = stdout(&run(&["serve", "-h"]));
    assert_eq!(short.lines().filter(|line| line.starts_with("      --")).count(), 12, "{short}");
    let long = stdout(&run(&["serve", "--help"]));
    for heading in ["Advertised addresses", "Replication", "Storage", "TLS", "Clients"] {
        assert!(long.contains(&format!("\n{heading}:\n")), "{heading}: {long}");
    }
}

#[test]
fn the_examples_in_the_help_of_serve_start_one_node_and_three() {
    kvstore_testkit::help::run_serve_examples("kvstore", "resp", || kvstore(&[]));
}

#[cfg(feature = "tls")]
#[test]
fn generated_certificates_pass_strict_verification() {
    if !kvstore_testkit::has_tool("openssl") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    assert!(kvstore(&["certs", "."]).current_dir(&directory).output().unwrap().status.success());
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(["verify", "-x509_strict", "-CAfile", "ca.crt", "node-1.crt", "client.crt"]);
    let verified = openssl.current_dir(&directory).output().unwrap();
    assert!(verified.status.success(), "{}", stderr(&verified));
}

#[test]
fn a_converted_redis_configuration_starts_a_node_with_its_limits_password_and_users() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let config = "maxmemory 2gb\ntimeout 600\nrequirepass 'a b'\nloadmodule json.so\naclfile users.acl";
    std::fs::write(path("redis.conf"), config).unwrap();
    std::fs::write(path("users.acl"), "user shop on >s3cret ~it's:* +get (~b +set)").unwrap();
    let convert = || kvstore(&["config", "convert", "redis.conf"]).current_dir(&directory).output().unwrap();
    assert!(stdout(&convert()).contains("Not carried over:\n  redis.conf:4: loadmodule json.so: "));
    assert!(stderr(&convert()).contains("kvstore.toml exists"));

    let cluster = Cluster::start_without_waiting(1, &["--config", path("kvstore.toml").to_str().unwrap()]);
    eventually("the node is ready", || match http::get(cluster.http[0], "/readyz") {
        Ok(response) if response.status == 200 => Ok(()),
        other => Err(other),
    });
    let setup = std::fs::read_to_string(path("setup.redis")).unwrap();
    assert!(!setup.contains("s3cret"));
    let checks =
        "CONFIG GET maxmemory\nCONFIG GET timeout\nAUTH shop s3cret\nGET \"it's:1\"\nSET b 1\nGET b\nQUIT\n";
    let mut stream = TcpStream::connect((HOST.ip(), cluster.resp[0])).unwrap();
    stream.write_all(format!("PING\nAUTH 'a b'\n{setup}{checks}").as_bytes()).unwrap();
    let replies = std::io::read_to_string(stream).unwrap();
    let errors: Vec<_> =
        replies.lines().filter_map(|line| line.strip_prefix('-')?.split(' ').next()).collect();
    assert_eq!(errors, ["NOAUTH", "NOPERM"], "{replies}");
    assert!(replies.contains("\n2147483648\r") && replies.contains("\n600\r"), "{replies}");
}
