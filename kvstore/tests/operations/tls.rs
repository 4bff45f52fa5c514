//! TLS with real nodes and certificates, including a cluster's migration to TLS under load.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use kvstore::net::{Certificates, Client, install_certificates};
use kvstore_testkit::{
    Cluster, HOST, TIMEOUT, clock, eventually, free_ports, has_tool, http, kvstore, run, signal, throughout,
};
use paxos_transports::tcp::introduction;

/// Generates certificates for nodes on [`HOST`].
fn certificates(directory: &Path) {
    let made = run(&["certs", &directory.display().to_string(), "--nodes", &HOST.to_string()]);
    assert!(made.status.success(), "{}", output_text(&made));
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// The TLS flags for the certificate `name` in `directory`.
fn flags(directory: &Path, name: &str) -> Vec<String> {
    let file = |name: String| directory.join(name).display().to_string();
    let files = [
        ("--tls-cert", format!("{name}.crt")),
        ("--tls-key", format!("{name}.key")),
        ("--tls-ca", "ca.crt".into()),
    ];
    files.into_iter().flat_map(|(flag, name)| [flag.to_owned(), file(name)]).collect()
}

/// A node with both plaintext and TLS listeners, and its certificates.
struct Served {
    cluster: Cluster,
    certificates: tempfile::TempDir,
    resp: u16,
    http: u16,
}

impl Served {
    fn start(more: &[&str]) -> Self {
        let certificates = tempfile::tempdir().expect("a directory");
        self::certificates(&certificates.path().join("set"));
        let ports = free_ports(2);
        let resp = ports[0];
        let http = ports[1];
        let mut given = flags(&certificates.path().join("set"), "node-1");
        given.extend([
            "--tls-peers=off".into(),
            "--tls-resp".into(),
            format!("{HOST}:{resp}"),
            "--tls-http".into(),
            format!("{HOST}:{http}"),
        ]);
        given.extend(more.iter().map(|flag| (*flag).to_owned()));
        let given: Vec<&str> = given.iter().map(String::as_str).collect();
        Self { cluster: Cluster::start(1, &given), certificates, resp, http }
    }

    fn set(&self) -> std::path::PathBuf {
        self.certificates.path().join("set")
    }

    fn authority(&self) -> [String; 2] {
        ["--tls-ca".into(), self.set().join("ca.crt").display().to_string()]
    }
}

/// Runs a CLI subcommand against `port` over TLS.
fn over_tls(port: u16, subcommand: &[&str], trust: &[String]) -> Output {
    let endpoint = format!("rediss://{HOST}:{port}");
    let trust = trust.iter().map(String::as_str);
    let args: Vec<&str> = subcommand.iter().copied().chain(["--endpoints", &endpoint]).chain(trust).collect();
    run(&args)
}

/// Runs an external tool. Returns `None` if it is not installed.
fn tool(name: &str, args: &[&str]) -> Option<Output> {
    has_tool(name).then(|| Command::new(name).args(args).output().expect("the tool runs"))
}

#[test]
fn operators_are_served_over_tls_at_the_limit_of_clients() {
    let served = Served::start(&[]);
    let [flag, authority] = served.authority();
    let mut holder = served.cluster.connect(1);
    for (setting, login) in [(["maxclients", "1"], ""), (["requirepass", "secret"], ":secret@")] {
        redis::cmd("CONFIG").arg("SET").arg(&setting).exec(&mut holder).expect("a setting");
        let endpoint = format!("rediss://{login}{HOST}:{}", served.resp);
        crate::client_limit::only_operators_are_served(&["--endpoints", &endpoint, &flag, &authority]);
    }
}

#[test]
fn clients_connect_with_and_without_tls_and_the_wrong_port_gives_a_clear_error() {
    let served = Served::start(&[]);
    let trust = served.authority();
    let ca = served.authority()[1].clone();
    let put = over_tls(served.resp, &["put", "key", "value"], &trust);
    assert!(put.status.success(), "{}", output_text(&put));
    let value: String = redis::cmd("GET").arg("key").query(&mut served.cluster.connect(1)).expect("a value");
    assert_eq!(value, "value");

    let host = HOST.to_string();
    let port = served.resp.to_string();
    if let Some(got) = tool("redis-cli", &["--tls", "--cacert", &ca, "-h", &host, "-p", &port, "get", "key"])
    {
        assert_eq!(output_text(&got).trim(), "value");
    }
    let page = format!("https://{HOST}:{}/livez", served.http);
    if let Some(got) = tool("curl", &["--silent", "--show-error", "--cacert", &ca, &page]) {
        assert_eq!(output_text(&got), "ok\n");
    }
    let load = over_tls(
        served.resp,
        &["bench", "--duration", "4s", "--warm-up", "100ms", "--clients", "2", "--pipeline", "50"],
        &trust,
    );
    assert!(load.status.success(), "{}", output_text(&load));

    // A TLS client on the plaintext port.
    let refused = output_text(&over_tls(served.cluster.resp[0], &["get", "key"], &trust));
    assert!(refused.contains("does not speak TLS"), "{refused}");
    // Plaintext clients on the TLS ports.
    for (port, words, expected) in [
        (served.resp, &b"*1\r\n$4\r\nPING\r\n"[..], "-ERR this port speaks TLS only: connect with rediss://"),
        (served.http, b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n", "use https://"),
    ] {
        let mut stream = TcpStream::connect((HOST.ip(), port)).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.write_all(words).expect("the request is sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("a reply followed by EOF");
        assert!(answer.contains(expected), "{answer}");
    }
    // No CA, then the wrong CA.
    let refused = output_text(&over_tls(served.resp, &["get", "key"], &[]));
    assert!(refused.contains("--tls-ca"), "{refused}");
    let other = served.certificates.path().join("other");
    certificates(&other);
    let trust = ["--tls-ca".to_owned(), other.join("ca.crt").display().to_string()];
    let refused = output_text(&over_tls(served.resp, &["get", "key"], &trust));
    assert!(refused.contains("not signed by a trusted CA"), "{refused}");
}

#[test]
fn client_certificates_can_be_required() {
    let served = Served::start(&["--tls-client-auth"]);
    let put = over_tls(served.resp, &["put", "key", "value"], &flags(&served.set(), "client"));
    assert!(put.status.success(), "{}", output_text(&put));
    (0..300).for_each(|_| drop(TcpStream::connect((HOST.ip(), served.resp))));
    let refused = over_tls(served.resp, &["put", "key", "other"], &served.authority());
    eventually("the probes do not hide the reason", || {
        let log = served.cluster.log(1);
        if log.contains("presented no certificate") { Ok(()) } else { Err(log) }
    });
    assert!(
        !refused.status.success() && !output_text(&refused).contains("may have been executed"),
        "{}",
        output_text(&refused)
    );
}

#[test]
fn client_certificates_leave_no_plaintext_port_unless_it_is_set() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("kvstore.toml").display().to_string();
    for (settings, variable, expected) in [
        ("", None, "127.0.0.1:6379"),
        ("", Some("false"), "127.0.0.1:6379"),
        ("", Some("true"), "off"),
        ("tls-client-auth = true", None, "off"),
        ("tls-client-auth = true\nresp = '127.0.0.1:6379'", None, "127.0.0.1:6379"),
    ] {
        std::fs::write(&file, settings).expect("a file");
        let mut show = kvstore(&["config", "show", &file]);
        show.envs(variable.map(|value| ("KVSTORE_TLS_CLIENT_AUTH", value)));
        let shown = output_text(&show.output().expect("the program runs"));
        assert!(shown.lines().any(|line| line.starts_with(&format!("resp = \"{expected}\""))), "{shown}");
    }
}

#[test]
fn a_certificate_that_no_port_would_use_is_an_error() {
    let directory = tempfile::tempdir().expect("a directory");
    certificates(directory.path());
    let cluster = Cluster::new(1, &["--tls-peers=off"]);
    let served = kvstore(&[]).args(cluster.arguments(1)).args(flags(directory.path(), "node-1")).output();
    let error = output_text(&served.expect("the program runs"));
    assert!(error.contains("no port would use --tls-cert"), "{error}");
}

#[test]
fn certificates_close_the_peer_port_to_plaintext_and_to_clients_also_after_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let set = directory.path();
    certificates(set);
    let mut cluster = Cluster::new(2, &[]);
    cluster.flags = flags(set, "node-1");
    [1, 2].into_iter().for_each(|node| cluster.start_node(node));
    [1, 2].into_iter().for_each(|node| cluster.wait_until_it_reads(node));
    cluster.kill(1);
    cluster.start_node(1);
    cluster.wait_until_it_reads(1);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let refused =
        runtime.block_on(introduction(&cluster.peer(1), TIMEOUT)).expect_err("plaintext").to_string();
    assert!(refused.contains("does not speak TLS, which this node requires"), "{refused}");
    let pair = (set.join("client.crt"), set.join("client.key"));
    let client = Certificates::from_files(Some(pair), Some(set.join("ca.crt"))).expect("certificates");
    let security = paxos_server::internal::peer_security(&client, None).expect("mutual TLS");
    let refused = runtime.block_on(security.introduction(&cluster.peer(1), TIMEOUT)).expect_err("a client");
    assert!(refused.to_string().contains("is not for 'kvstore-node'"), "{refused}");
}

#[cfg(feature = "wal")]
#[test]
fn certificates_do_not_cut_a_node_off_from_plaintext_peers() {
    let directory = tempfile::tempdir().expect("a directory");
    certificates(directory.path());
    let mut cluster = Cluster::start(2, &[]);
    let given = [flags(directory.path(), "node-1"), vec![format!("--tls-resp={HOST}:0")]].concat();
    // The node has never used TLS, and then has turned it off again.
    for modes in [&["prefer", "off"][..], &[]] {
        cluster.kill(1);
        cluster.flags.clone_from(&given);
        let output = kvstore(&[]).args(cluster.arguments(1)).output().expect("the program runs");
        let error = output_text(&output);
        assert!(output.status.code() == Some(2) && error.contains("set --tls-peers off"), "{error}");
        for (index, mode) in modes.iter().enumerate() {
            if index > 0 {
                cluster.kill(1);
            }
            cluster.flags = [&given[..], &[format!("--tls-peers={mode}")]].concat();
            cluster.start_node(1);
            cluster.wait_until_it_reads(1);
        }
    }
}

#[test]
fn a_subcommand_with_a_ca_begins_with_a_tls_handshake() {
    let directory = tempfile::tempdir().expect("a directory");
    certificates(directory.path());
    std::fs::write(directory.path().join("keys"), "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n")
        .expect("a file");
    for line in
        ["status", "get a", "member list", "backup save b", "export e", "import keys", "bench", "bench cache"]
    {
        let listener = TcpListener::bind((HOST.ip(), 0)).expect("a port");
        listener.set_nonblocking(true).expect("a mode");
        let endpoint = listener.local_addr().expect("an address").to_string();
        let mut command = kvstore(&line.split(' ').collect::<Vec<_>>());
        command.args(["--endpoints", &endpoint, "--tls-ca", "ca.crt"]).env("KVSTORE_PASSWORD", "secret");
        let mut child =
            command.current_dir(&directory).stdout(Stdio::null()).spawn().expect("the program runs");
        let (mut stream, _) = eventually(line, || listener.accept());
        stream.set_nonblocking(false).and_then(|()| stream.set_read_timeout(Some(TIMEOUT))).expect("a mode");
        let mut first = [0; 2];
        let read = stream.read_exact(&mut first);
        child.kill().and_then(|()| child.wait()).expect("the program exits");
        assert_eq!(read.ok().map(|()| first), Some([0x16, 3]), "{line}");
    }
}

#[test]
fn a_subcommand_with_a_ca_uses_plaintext_only_if_the_address_says_so() {
    let served = Served::start(&[]);
    let [flag, authority] = served.authority();
    let plain = served.cluster.resp[0];
    for (endpoint, expected) in [
        (format!("{HOST}:{}", served.resp), "OK"),
        (format!("redis://{HOST}:{plain}"), "OK"),
        (format!("{HOST}:{plain}"), "and redis://host:port plaintext"),
    ] {
        let put = run(&["put", "key", "value", "--endpoints", &endpoint, &flag, &authority]);
        assert!(output_text(&put).contains(expected), "{endpoint}: {}", output_text(&put));
    }
}

#[test]
fn a_joining_node_sends_its_password_over_tls() {
    let directory = tempfile::tempdir().expect("a directory");
    certificates(directory.path());
    let password = directory.path().join("password");
    std::fs::write(&password, "secret").expect("a file");
    let mut cluster = Cluster::new(1, &[]);
    let ports = free_ports(3);
    // Nothing listens on the advertised plaintext address.
    let with_tls = |node: usize| {
        let own = [
            format!("--tls-resp={HOST}:{}", ports[node]),
            format!("--advertise-resp={HOST}:{}", ports[0]),
            format!("--password-file={}", password.display()),
        ];
        [&flags(directory.path(), "node-1")[..], &own].concat()
    };
    cluster.flags = with_tls(1);
    cluster.start_node(1);
    cluster.flags = with_tls(2);
    let joined = cluster.join_node();
    eventually("the node has been added", || {
        let ready = http::get(cluster.http[joined - 1], "/readyz").map_err(|error| error.to_string())?;
        if ready.status == 200 { Ok(()) } else { Err(cluster.log(joined)) }
    });
}

#[test]
fn valid_certificates_are_reloaded_without_a_restart_and_invalid_ones_are_rejected() {
    let served = Served::start(&[]);
    let set = served.set();
    let new = served.certificates.path().join("new");
    let old_ca = served.certificates.path().join("old.crt");
    std::fs::copy(set.join("ca.crt"), &old_ca).expect("a copy");
    let trusts = |ca: &Path| {
        let trust = ["--tls-ca".to_owned(), ca.display().to_string()];
        over_tls(served.resp, &["put", "key", "value"], &trust).status.success()
    };
    let reload = || {
        let node = served.cluster.pid(1);
        signal(node, "-HUP");
    };
    certificates(&new);

    // Replace the certificate but not its key.
    std::fs::copy(new.join("node-1.crt"), set.join("node-1.crt")).expect("a copy");
    reload();
    eventually("the node raises an alarm", || {
        let status = served.cluster.status(1).map_err(|error| error.to_string())?;
        let alarms = status["alarms"].to_string();
        if alarms.contains("the key does not match the certificate") { Ok(()) } else { Err(alarms) }
    });
    assert!(trusts(&old_ca));

    std::fs::copy(new.join("node-1.key"), set.join("node-1.key")).expect("a copy");
    reload();
    eventually("the new certificate is in use", || {
        if trusts(&new.join("ca.crt")) { Ok(()) } else { Err("not yet") }
    });
    assert!(!trusts(&old_ca));
}

#[test]
fn a_node_adopts_only_as_much_of_a_new_ca_as_its_peer_accepts() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name);
    let install = |node: usize, issuer: &str, trusted: &[&str]| {
        let own = at(&node.to_string());
        std::fs::create_dir_all(&own).expect("a directory");
        let bundle = trusted.iter().flat_map(|set| std::fs::read(at(set).join("ca.crt")).expect("a CA"));
        std::fs::write(own.join("ca.crt"), bundle.collect::<Vec<_>>()).expect("a bundle");
        for file in ["node-1.crt", "node-1.key"] {
            std::fs::copy(at(issuer).join(file), own.join(file)).expect("a copy");
        }
        [flags(&own, "node-1"), vec!["--tls-peers=require".into()]].concat()
    };
    certificates(&at("old"));
    certificates(&at("new"));
    let mut cluster = Cluster::new(2, &[]);
    for node in [1, 2] {
        cluster.flags = install(node, "old", &["old"]);
        cluster.start_node(node);
    }
    [1, 2].into_iter().for_each(|node| cluster.wait_until_it_reads(node));
    for (node, issuer, trusted, expected) in [
        (1, "new", &["old"][..], Some("not signed by a trusted CA")),
        (1, "new", &["old", "new"], Some("certificate is not in use: the new files fail with node 2")),
        (2, "old", &["old", "new"], None),
        (1, "new", &["new"], Some("CAs are still trusted: the new files fail with node 2")),
        (2, "new", &["new"], None),
        // All three files at once.
        (1, "old", &["old"], Some("certificate is not in use: the new files fail with node 2")),
        (2, "old", &["old"], None),
    ] {
        install(node, issuer, trusted);
        eventually("the alarms of node 1 are current", || {
            [1, 2].into_iter().for_each(|node| signal(cluster.pid(node), "-HUP"));
            let alarms = cluster.status(1).map_err(|error| error.to_string())?["alarms"].to_string();
            if expected.map_or(!alarms.contains("TLS"), |it| alarms.contains(it)) {
                Ok(())
            } else {
                Err(alarms)
            }
        });
        cluster.kill(2);
        throughout(Duration::from_millis(200), || {
            signal(cluster.pid(1), "-HUP");
            let alarms = cluster.status(1).expect("a status")["alarms"].to_string();
            assert!(!alarms.contains("node 2 (Connection refused"), "the reason is lost: {alarms}");
        });
        cluster.start_node(2);
        cluster.wait_until_it_reads(2);
    }
}

#[test]
fn a_peer_that_returns_with_another_ca_raises_an_alarm() {
    let directory = tempfile::tempdir().expect("a directory");
    let sets = ["old", "new"].map(|name| directory.path().join(name));
    let mut cluster = Cluster::new(2, &[]);
    let start = |cluster: &mut Cluster, node, set: &Path| {
        cluster.flags = [flags(set, "node-1"), vec!["--tls-peers=require".into()]].concat();
        cluster.start_node(node);
    };
    let expect = |cluster: &Cluster, is_raised| {
        eventually("the alarm of node 2 is current", || {
            signal(cluster.pid(2), "-HUP");
            let alarms = cluster.status(2).map_err(|error| error.to_string())?["alarms"].to_string();
            let is_named = alarms.contains("cannot connect to node 1 (TLS handshake failed");
            if is_named == is_raised { Ok(()) } else { Err(alarms) }
        });
    };
    sets.iter().for_each(|set| certificates(set));
    [1, 2].into_iter().for_each(|node| start(&mut cluster, node, &sets[0]));
    [1, 2].into_iter().for_each(|node| cluster.wait_until_it_reads(node));
    for (set, is_raised) in [(&sets[1], true), (&sets[0], false)] {
        cluster.kill(1);
        start(&mut cluster, 1, set);
        expect(&cluster, is_raised);
    }
}

#[test]
fn a_tls_fault_precedes_the_alarm_for_the_link_that_it_breaks() {
    let directory = tempfile::tempdir().expect("a directory");
    let [old, new] = ["old", "new"].map(|name| directory.path().join(name));
    [&old, &new].into_iter().for_each(|set| certificates(set));
    let both = [&old, &new].map(|set| std::fs::read(set.join("ca.crt")).expect("a CA")).concat();
    let mut cluster = Cluster::new(3, &[]);
    let start = |cluster: &mut Cluster, node, set: &Path| {
        cluster.flags = [flags(set, "node-1"), vec!["--tls-peers=require".into()]].concat();
        cluster.start_node(node);
    };
    // Node 3 trusts only the old CA, so it reaches node 1 through node 2.
    let relay = directory.path().join("relay");
    std::fs::create_dir(&relay).expect("a directory");
    for file in ["node-1.crt", "node-1.key"] {
        std::fs::copy(old.join(file), relay.join(file)).expect("a copy");
    }
    [&new, &relay].into_iter().for_each(|set| std::fs::write(set.join("ca.crt"), &both).expect("a file"));
    [(1, &relay), (2, &relay), (3, &old)].into_iter().for_each(|(node, set)| start(&mut cluster, node, set));
    (1..=3).for_each(|node| cluster.wait_until_it_reads(node));
    cluster.kill(1);
    start(&mut cluster, 1, &new);
    eventually("node 3 names the cause first", || {
        signal(cluster.pid(3), "-HUP");
        let alarms = cluster.status(3).map_err(|error| error.to_string())?["alarms"].to_string();
        match (alarms.find("cannot connect to node 1 (TLS"), alarms.find("link to node 1 is broken")) {
            (Some(cause), Some(effect)) if cause < effect => Ok(()),
            _ => Err(alarms),
        }
    });
}

#[test]
fn config_check_warns_of_a_certificate_or_ca_that_expires_soon() {
    if !clock::can_be_set() {
        return;
    }
    for (days, age_in_days, expected) in [
        ("1", 0, [false, false]),
        ("365", 275, [false, false]),
        ("365", 345, [false, true]),
        ("365", 362, [true, true]),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let set = directory.path().join("set").display().to_string();
        let file = directory.path().join("kvstore.toml");
        let past = directory.path().join("clock");
        clock::set(&past, -age_in_days * 86_400);
        let mut certs = Command::new(kvstore_testkit::program());
        certs.args(["certs", &set, "--nodes", &HOST.to_string(), "--days", days]);
        let made = clock::follow(&mut certs, &past).output().expect("the program runs");
        assert!(made.status.success(), "{}", output_text(&made));
        let settings = format!(
            "id = 1\ncluster = '1={HOST}:1'\ntls-peers = 'require'\ntls-ca = '{set}/ca.crt'\n\
             tls-cert = '{set}/node-1.crt'\ntls-key = '{set}/node-1.key'"
        );
        std::fs::write(&file, settings).expect("a file");
        let text = output_text(&run(&["config", "check", &file.display().to_string()]));
        let warned = ["--tls-cert expires", "--tls-ca expires"].map(|it| text.contains(it));
        assert!(text.contains("is valid") && warned == expected, "{text}");
    }
}

#[test]
fn config_check_warns_of_a_certificate_that_clients_reject_on_a_loopback_address() {
    let directory = tempfile::tempdir().expect("a directory");
    let set = directory.path().join("set");
    let file = directory.path().join("kvstore.toml");
    certificates(&set);
    for (host, is_rejected) in [(HOST.to_string(), false), ("127.9.9.9".into(), true)] {
        let set = set.display();
        let settings = format!(
            "id = 1\ncluster = '1={HOST}:1'\ntls-resp = '{host}:2'\ntls-peers = 'off'\n\
             tls-cert = '{set}/node-1.crt'\ntls-key = '{set}/node-1.key'"
        );
        std::fs::write(&file, settings).expect("a file");
        let text = output_text(&run(&["config", "check", &file.display().to_string()]));
        assert!(text.contains("is valid") && text.contains("will reject") == is_rejected, "{text}");
    }
}

/// Sends a command to a plaintext or TLS endpoint and formats the reply.
fn answer(endpoint: &str, words: &str) -> Result<String, String> {
    let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let asked = runtime.block_on(async {
        let mut client = Client::connect(endpoint, TIMEOUT).await?;
        client.call(&words).await
    });
    asked.map(|answer| format!("{answer:?}")).map_err(|error| error.to_string())
}

#[tokio::test]
async fn an_embedded_node_with_certificates_has_no_plaintext_port_for_peers_or_certified_clients() {
    const NAME: &str =
        "tls::an_embedded_node_with_certificates_has_no_plaintext_port_for_peers_or_certified_clients";
    const VARIABLE: &str = "KVSTORE_TEST_CERTIFICATES";
    // Certificates belong to a process, so the node needs its own.
    let Some(set) = std::env::var_os(VARIABLE).map(std::path::PathBuf::from) else {
        let directory = tempfile::tempdir().expect("a directory");
        let set = directory.path().join("set");
        certificates(&set);
        let mut child = Command::new(std::env::current_exe().expect("the test binary"));
        let text =
            output_text(&child.args(["--exact", NAME]).env(VARIABLE, set).output().expect("a process"));
        assert!(text.contains("1 passed"), "{text}");
        return;
    };
    let pair = (set.join("node-1.crt"), set.join("node-1.key"));
    install_certificates(
        Certificates::from_files(Some(pair), Some(set.join("ca.crt"))).expect("certificates"),
    );
    let mut config = kvstore::node::Config::new(1, set.join("data"));
    config.cluster = Some([(1, format!("{HOST}:{}", free_ports(1)[0]))].into());
    config.http = Some(format!("{HOST}:0"));
    config.tls.resp = Some(format!("{HOST}:0"));
    config.tls.client_auth = true;
    let node = kvstore::node::Node::start(config).await.expect("the node starts");
    let addresses = node.addresses();
    assert_eq!(addresses.tls_resp.as_ref(), Some(&addresses.resp));
    let refused = introduction(&addresses.peer, TIMEOUT).await.expect_err("plaintext").to_string();
    assert!(refused.contains("does not speak TLS, which this node requires"), "{refused}");
    node.shutdown().await;
}

#[test]
fn clients_are_redirected_to_a_port_with_the_same_scheme() {
    let directory = tempfile::tempdir().expect("a directory");
    let set = directory.path().join("set");
    certificates(&set);
    install_certificates(Certificates::from_files(None, Some(set.join("ca.crt"))).expect("certificates"));
    let redirects = ["--route", "redirect"];
    let mut cluster = Cluster::start(3, &redirects);
    let with_tls = free_ports(3);
    for node in 1..=3 {
        assert!(cluster.terminate(node).success());
        cluster.flags = flags(&set, "node-1");
        cluster.flags.extend(redirects.map(str::to_owned));
        cluster.flags.push("--tls-peers=prefer".into());
        cluster.flags.extend(["--tls-resp".into(), format!("{HOST}:{}", with_tls[node - 1])]);
        cluster.start_node(node);
        cluster.wait_until_it_reads(node);
        if node == 1 {
            // The leader has no TLS listener yet, so this node serves its keys instead of redirecting.
            let endpoint = format!("rediss://{HOST}:{}", with_tls[0]);
            for (words, right) in
                [("SET key value", "OK"), ("DBSIZE", "(1)"), ("KEYS *", "key"), ("ROLE", "master")]
            {
                eventually("the only node with TLS serves all keys", || {
                    let reply = answer(&endpoint, words)?;
                    if reply.contains(right) { Ok(()) } else { Err(reply) }
                });
            }
        }
    }
    let leader = cluster.leader();
    let follower = leader % 3;
    for (scheme, right, wrong) in [("redis", &cluster.resp, &with_tls), ("rediss", &with_tls, &cluster.resp)]
    {
        let endpoint = format!("{scheme}://{HOST}:{}", right[follower]);
        for words in [
            "GET key",
            "CLUSTER SLOTS",
            "CLUSTER SHARDS",
            "CLUSTER NODES",
            "SENTINEL get-master-addr-by-name mymaster",
            "ROLE",
            "INFO replication",
            "KV.STATUS",
        ] {
            eventually(&format!("{scheme} {words}"), || {
                let reply = answer(&endpoint, words)?;
                let names = |port: &u16| reply.contains(&port.to_string());
                // 16383 is also the last hash slot.
                let is_right = names(&right[leader - 1]) && !wrong.iter().any(|it| *it != 16383 && names(it));
                if is_right { Ok(()) } else { Err(reply) }
            });
        }
    }
}

#[test]
fn a_browsers_password_is_forwarded_to_other_nodes_over_tls() {
    let directory = tempfile::tempdir().expect("a directory");
    let set = directory.path().join("set");
    certificates(&set);
    let mut cluster = Cluster::start(2, &[]);
    let ports = free_ports(3);
    redis::cmd("CONFIG")
        .arg(&["SET", "requirepass", "secret"])
        .exec(&mut cluster.connect(1))
        .expect("a password");
    for node in 1..=2 {
        cluster.kill(node);
        cluster.flags = flags(&set, "node-1");
        // Nothing listens on the advertised plaintext address.
        let [with_tls, nobody] = [ports[node], ports[0]].map(|port| format!("{HOST}:{port}"));
        cluster.flags.extend(["--tls-resp".into(), with_tls, "--advertise-resp".into(), nobody]);
        cluster.flags.push("--tls-peers=off".into());
        cluster.start_node(node);
    }
    eventually("the other node's report", || {
        // Base64 of `default:secret`.
        let login = ["Authorization: Basic ZGVmYXVsdDpzZWNyZXQ="];
        let page = http::get_with(cluster.http[0], "/cluster", &login)?.body;
        if page.contains(r#"{"id":2,"report":"#) { Ok(()) } else { Err(std::io::Error::other(page)) }
    });
}

#[test]
fn keys_are_imported_from_redis_over_tls_without_sending_it_the_clusters_password() {
    if !has_tool("redis-server") {
        return;
    }
    let served = Served::start(&[]);
    let set = served.set();
    let port = free_ports(1)[0];
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| set.join(name).display().to_string();
    let mut redis = Command::new("redis-server")
        .args(["--port", "0", "--tls-port", &port.to_string(), "--tls-cert-file", &file("node-1.crt")])
        .args(["--tls-key-file", &file("node-1.key"), "--tls-ca-cert-file", &file("ca.crt")])
        .args(["--bind", &HOST.to_string(), "--save", "", "--repl-diskless-sync-delay", "0", "--dir"])
        .arg(directory.path())
        .stdout(Stdio::null())
        .spawn()
        .expect("redis-server starts");
    let from = format!("rediss://{HOST}:{port}");
    let client = flags(&set, "client");
    let client: Vec<&str> = client.iter().map(String::as_str).collect();
    eventually("Redis has a key", || {
        let put = run(&[&["put", "moved", "here", "--endpoints", &from], &client[..]].concat());
        if put.status.success() { Ok(()) } else { Err(output_text(&put)) }
    });
    // This password is for the cluster. Redis has none, and would reject it.
    let to = format!("redis://{HOST}:{}", served.cluster.resp[0]);
    redis::cmd("ACL")
        .arg(&["SETUSER", "default", ">secret"])
        .exec(&mut served.cluster.connect(1))
        .expect("a password");
    let with_password = |words: &[&str]| {
        let mut command = kvstore(&[words, &["--endpoints", &to], &client[..]].concat());
        command.env("KVSTORE_PASSWORD", "secret").output().expect("the program runs")
    };
    let imported = with_password(&["import", &from]);
    let got = with_password(&["get", "moved"]);
    let comparison = with_password(&["bench", "--against", &from, "--clients", "2", "--duration", "4s"]);
    redis.kill().and_then(|()| redis.wait()).expect("Redis exits");
    assert!(imported.status.success(), "{}", output_text(&imported));
    assert_eq!(output_text(&got).trim(), "here");
    assert!(comparison.status.success(), "{}", output_text(&comparison));
}

#[test]
fn a_cluster_migrates_to_tls_node_by_node_under_load() {
    let directory = tempfile::tempdir().expect("a directory");
    let set = directory.path().join("set");
    certificates(&set);
    let mut cluster = Cluster::start(3, &[]);
    let counted = AtomicU64::new(0);
    let unknown = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let endpoints: Vec<String> = cluster.resp.iter().map(|port| format!("redis://{HOST}:{port}/")).collect();
    let count = |at: usize| {
        let client = redis::Client::open(endpoints[at % 3].as_str()).expect("an address");
        let Ok(mut connection) = client.get_connection() else { return };
        while !is_over.load(Relaxed) {
            if redis::cmd("INCR").arg("counter").exec(&mut connection).is_err() {
                unknown.fetch_add(1, Relaxed);
                return;
            }
            counted.fetch_add(1, Relaxed);
        }
    };
    std::thread::scope(|threads| {
        let _end = StopOnDrop(&is_over);
        threads.spawn(|| {
            for at in 0.. {
                if is_over.load(Relaxed) {
                    return;
                }
                count(at);
            }
        });
        for mode in ["prefer", "require"] {
            for node in 1..=3 {
                assert!(cluster.terminate(node).success());
                let before = counted.load(Relaxed);
                eventually("the other nodes keep serving", || {
                    if counted.load(Relaxed) > before + 10 { Ok(()) } else { Err("no") }
                });
                cluster.flags = flags(&set, "node-1");
                cluster.flags.extend(["--tls-peers", mode].map(str::to_owned));
                cluster.start_node(node);
                cluster.wait_until_it_reads(node);
                eventually("the node is ready", || {
                    let status = cluster.status(node).map_err(|error| error.to_string())?;
                    if status["ready"] == true { Ok(()) } else { Err(status.to_string()) }
                });
            }
            if mode == "prefer" {
                for node in 1..=3 {
                    eventually("no peer connection is plaintext", || no_plaintext_peers(&cluster, node));
                }
            }
        }
    });
    let value: u64 = redis::cmd("GET").arg("counter").query(&mut cluster.connect(1)).expect("a value");
    let counted = counted.into_inner();
    let unknown = unknown.into_inner();
    assert!(
        (counted..=counted + unknown).contains(&value),
        "{value}, {counted} were acknowledged, {unknown} unknown"
    );

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let asked = runtime.block_on(introduction(&cluster.peer(1), TIMEOUT));
    let refused = asked.expect_err("a plaintext peer is rejected").to_string();
    assert!(refused.contains("does not speak TLS, which this node requires"), "{refused}");
    let four = cluster.join_node();
    cluster.wait_until_it_reads(four);
}

/// Stops the load on drop, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Succeeds if the node has no plaintext peer connections.
fn no_plaintext_peers(cluster: &Cluster, node: usize) -> Result<(), String> {
    let page = http::metrics(cluster.http[node - 1]).map_err(|error| error.to_string())?;
    let line = page.lines().find(|line| line.starts_with("kvstore_tls_peers_in_the_clear "));
    if line == Some("kvstore_tls_peers_in_the_clear 0") { Ok(()) } else { Err(format!("{line:?}")) }
}
