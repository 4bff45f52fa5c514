//! Settings, authentication and errors of a service's program.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    process::Stdio,
};

use paxos_testkit::{free_port_block, has_tool};

use crate::processes::{Cluster, eventually};

#[test]
fn invalid_settings_are_named_and_create_no_directory() {
    let cluster = Cluster::new("locks");
    let alone = format!("--cluster 1={}", cluster.peer(1));
    for (flags, expected) in [
        ("--idd 1", "a similar argument exists: '--id'"),
        ("--http 0.0.0.0:1", "set --password-file"),
        ("--peer 0.0.0.0:1", "the peer port 0.0.0.0:1 (unless --tls-peers require)"),
        ("--witness --peer 0.0.0.0:1", "--allow-unauthenticated-access"),
        ("--http off", "needs --tls-http"),
        ("--listen 7001", "--listen 7001 is not a valid address"),
        ("--tls-listen 127.0.0.1:1", "'locks certs'"),
        ("--tls-peers require", "needs --tls-cert"),
        ("--storage tape", "unknown storage backend"),
        ("--import a.db", "cannot --import"),
    ] {
        cluster.expect(&format!("serve --id 1 {alone} {flags}"), 2, expected);
    }
    cluster.expect("serve --id 1", 2, "the data directory locks-data is new");
    assert!(!cluster.path("locks-data").exists());
}

#[test]
fn only_the_nodes_own_ports_need_a_password_or_the_opt_out() {
    let cluster = Cluster::new("locks");
    fs::write(cluster.path("password"), "secret\n").unwrap();
    let open = "peer = '0.0.0.0:1'\nhttp = '0.0.0.0:2'";
    for (settings, code, expected) in [
        ("listen = '0.0.0.0:3'".to_owned(), 0, "is valid"),
        (open.to_owned(), 2, "--http 0.0.0.0:2, the peer port 0.0.0.0:1"),
        (format!("{open}\npassword-file = 'password'"), 0, "is valid"),
        (format!("{open}\npassword-file = 'locks.toml'"), 2, "locks.toml has several lines"),
        (format!("{open}\nallow-unauthenticated-access = true"), 0, "is valid"),
    ] {
        fs::write(cluster.path("locks.toml"), format!("id = 1\ncluster = '1=127.0.0.1:1'\n{settings}"))
            .unwrap();
        cluster.expect("config check", code, expected);
    }
}

#[test]
fn every_help_page_names_only_this_program() {
    let cluster = Cluster::new("ledger");
    cluster.ok("man");
    cluster.ok("config init");
    assert!(cluster.path("ledger-member-replace.1").exists());
    for file in fs::read_dir(cluster.path("")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap().to_lowercase();
        assert!(
            !["kvstore", "redis", "{program}", "program_"].iter().any(|word| text.contains(word)),
            "{text}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn the_examples_in_the_help_of_serve_start_one_node_and_three() {
    let cluster = Cluster::new("locks");
    paxos_testkit::help::run_serve_examples("locks", "listen", || cluster.command(""));
}

#[test]
#[ignore = "needs tools"]
fn a_flag_of_the_service_is_also_a_variable_and_a_setting_in_the_file() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("ledger");
    fs::write(cluster.path("ledger.toml"), format!("currency = 'CHF'\ncluster = '1={}'", cluster.peer(1)))
        .unwrap();
    cluster.expect("config check", 0, "is valid");
    let shown =
        cluster.command("config show ledger.toml").env("LEDGER_CURRENCY", "JPY").output().unwrap().stdout;
    assert!(String::from_utf8(shown).unwrap().contains("currency = \"JPY\" # from LEDGER_CURRENCY"));
    cluster.start(1, "--config ledger.toml --storage memory");
    eventually("CHF 0 200", || cluster.get(1, "/"));
    assert!(!cluster.path("1").exists());
    cluster.stop(1);
}

#[test]
#[ignore = "needs tools"]
fn only_the_probes_and_the_routes_of_the_service_need_no_password() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("ledger");
    fs::write(cluster.path("monitor"), "look").unwrap();
    cluster.start(1, &format!("--cluster 1={} --monitor-password-file monitor", cluster.peer(1)));
    let http = cluster.http(1);
    let login = "-uany:open: sesame";
    eventually("ready\n 200", || cluster.curl(&http, "/readyz", &[]));
    assert_eq!([cluster.curl(&http, "/livez", &[]), cluster.get(1, "/")], ["ok\n 200", "EUR 0 200"]);
    for (method, path, expected) in [
        ("-XGET", "/", "<title>ledger</title>"),
        ("-XGET", "/status", "\"ready\":true"),
        ("-XGET", "/cluster", "1 of 1 voters is up"),
        ("-XGET", "/metrics", "\nledger_release 1\n"),
        ("-XGET", "/metrics", "\npaxos_sqlite_damaged 0\n"),
        ("-XPOST", "/admin/ledger/backup", "PXBACKUP"),
        ("-XPOST", "/admin/ledger/request", " 415"),
        ("-XPOST", "/admin/ledger/sql/verify", "intact"),
    ] {
        assert!(cluster.curl(&http, path, &[method, login]).contains(expected), "{path}");
        let monitored = cluster.curl(&http, path, &[method, "-uany:look"]);
        assert!(monitored.ends_with(if method == "-XGET" { " 200" } else { " 403" }), "{path}: {monitored}");
        for flags in [&[method][..], &[method, "-uany:open"], &[method, "-uany:"]] {
            assert!(cluster.curl(&http, path, flags).ends_with(" 401"), "{path}");
        }
    }
    assert!(
        cluster.curl(&http, "/admin/ledger/backup", &["-XPOST", login, "-HOrigin: null"]).ends_with(" 403")
    );
    cluster.expect(&format!("leader --endpoints {http}"), 1, "speaks TLS only");
    cluster.expect(&format!("leader --endpoints {http} --tls-ca ca.crt"), 1, "LEDGER_PASSWORD");
    fs::write(cluster.path("wrong"), "open").unwrap();
    cluster.expect(
        &format!("status --endpoints {http} --tls-ca ca.crt --password-file wrong"),
        1,
        "wrong password",
    );
    cluster.ok(&format!("status --endpoints {http} --tls-ca ca.crt --password-file monitor"));
    cluster.expect(&cluster.remote("member remove 9"), 3, "see 'ledger member list'");
}

#[test]
fn a_node_is_protected_from_a_second_process_and_from_another_program() {
    let mut locks = Cluster::new("locks");
    let orders = Cluster::new("orders");
    locks.start(1, &format!("--cluster 1={}", locks.peer(1)));
    eventually("1 of 1 voters", || locks.run(&locks.remote("status")).1);
    let same_directory = format!(
        "serve --id 1 --listen off --http {} --data-dir {}",
        locks.http(2),
        locks.path("1").display()
    );
    locks.expect(&same_directory, 1, "in use by another process");
    orders.expect(&locks.remote("member demote 1"), 1, "does not know this request");
    orders.expect(
        &format!("{same_directory} --cluster 1={}", locks.peer(2)),
        2,
        "no orders.json; it has locks.json",
    );
}

#[test]
#[ignore = "needs tools"]
fn the_demo_runs_the_service_with_its_flags() {
    if !has_tool("curl") {
        return;
    }
    let cluster = Cluster::new("ledger");
    let port = free_port_block().start;
    let mut command = cluster.command(&format!("demo --nodes 1 --base-port {port} -- --currency NOK"));
    let mut demo = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    assert!(
        BufReader::new(demo.stdout.take().unwrap()).lines().any(|line| line.unwrap().starts_with("keys:"))
    );
    eventually("NOK 0 200", || cluster.curl(&format!("127.0.0.1:{port}"), "/", &[]));
    writeln!(demo.stdin.as_mut().unwrap(), "q").unwrap();
    assert!(demo.wait().unwrap().success());
}
