//! The CLI authenticates with a password from a file, a variable or the URL, and never prints it.

use kvstore_testkit::{Cluster, HOST, eventually, http, kvstore};

const PASSWORD: &str = "s3cret@";

/// Runs `kvstore put`. Returns whether it succeeded, and its output.
fn put(endpoint: &str, flags: &[&str], variables: &[(&str, &str)]) -> (bool, String) {
    let mut command = kvstore(&["put", "key", "value", "--endpoints", endpoint]);
    let output = command.args(flags).envs(variables.iter().copied()).output().expect("the program runs");
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    assert!(!text.contains("s3cret"), "{text}");
    (output.status.success(), text)
}

#[test]
fn the_cli_authenticates_and_never_prints_the_password() {
    let cluster = Cluster::start(1, &[]);
    let mut admin = cluster.connect(1);
    redis::cmd("CONFIG").arg(&["SET", "requirepass", PASSWORD]).exec(&mut admin).expect("a password is set");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), format!("{PASSWORD}\n")).expect("a password");
    let path = file.path().to_str().expect("a path");
    let address = format!("{HOST}:{}", cluster.resp[0]);

    let (succeeded, output) = put(&address, &[], &[]);
    assert!(!succeeded && output.contains("NOAUTH"), "{output}");
    let (succeeded, output) = put(&format!("redis://ann:s3cret@{address}"), &[], &[]);
    assert!(!succeeded && output.contains("WRONGPASS"), "{output}");
    for (endpoint, flags, variables) in [
        (address.clone(), vec!["--password-file", path], vec![]),
        (address.clone(), vec!["--user", "default", "--password-file", path], vec![]),
        (address.clone(), vec![], vec![("KVSTORE_PASSWORD", PASSWORD)]),
        (format!("redis://:s3cret%40@{address}"), vec![], vec![]),
    ] {
        let (succeeded, output) = put(&endpoint, &flags, &variables);
        assert!(succeeded, "{flags:?}: {output}");
    }
}

#[test]
fn a_node_reads_its_password_from_a_pipe_and_a_variable_gives_the_same_one() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.wrapper = vec!["bash", "-c", r#"exec "$@" --password-file <(printf 's3cret@\r\n')"#, "bash"];
    cluster.start_node(1);
    let address = format!("{HOST}:{}", cluster.resp[0]);
    let put_with = |value| put(&address, &[], &[("KVSTORE_PASSWORD", value)]);
    eventually("the node serves", || put_with(PASSWORD).0.then_some(()).ok_or_else(|| cluster.log(1)));
    for (value, expected) in [
        ("s3cret@\n", "OK"),
        ("s3cret@\r", "OK"),
        ("s3cret@ ", "WRONGPASS"),
        ("", "NOAUTH"),
        ("\n", "KVSTORE_PASSWORD has no password"),
        ("s3cret@\ns3cret@", "KVSTORE_PASSWORD has several lines"),
    ] {
        let (succeeded, output) = put_with(value);
        assert!(succeeded == (expected == "OK") && output.contains(expected), "{value:?}: {output}");
    }
}

#[test]
fn the_monitoring_password_only_monitors_and_needs_no_majority() {
    let directory = tempfile::tempdir().expect("a directory");
    let [admin, monitor] = ["admin", "look"].map(|password| {
        let path = directory.path().join(password);
        std::fs::write(&path, password).expect("a password");
        path.display().to_string()
    });
    let flags = ["--password-file", &admin, "--monitor-password-file", &monitor];
    let mut cluster = Cluster::start_without_waiting(2, &flags);
    let port = cluster.http[0];
    let get = |path, login: &str, expected| {
        eventually(path, || {
            let header = format!("Authorization: Basic {login}");
            let response = http::get_with(port, path, &[&header]).map_err(|error| error.to_string())?;
            if response.status == expected { Ok(response.body) } else { Err(response.body) }
        })
    };
    // The logins are any:look, default:look, default:admin and default:wrong.
    let [any, default, administrator, wrong] =
        ["YW55Omxvb2s=", "ZGVmYXVsdDpsb29r", "ZGVmYXVsdDphZG1pbg==", "ZGVmYXVsdDp3cm9uZw=="];
    get("/slowlog", administrator, 200);
    get("/metrics", wrong, 401);
    for login in [any, default] {
        for path in ["/", "/status", "/metrics"] {
            get(path, login, 200);
        }
        get("/slowlog", login, 403);
    }
    eventually("node 2 accepts it too", || {
        let page = get("/cluster", any, 200);
        if page.contains("2 of 2 voters are up") { Ok(()) } else { Err(page) }
    });

    let mut client = cluster.connect(1);
    redis::cmd("AUTH").arg("look").exec(&mut client).expect("a login");
    redis::cmd("INFO").exec(&mut client).expect("INFO is allowed");
    for line in ["GET key", "SET key value", "KV.BACKUP BEGIN", "SLOWLOG GET", "ACL LIST", "KV.MEMBER LIST"] {
        let words: Vec<_> = line.split(' ').collect();
        let error = redis::cmd(words[0]).arg(&words[1..]).exec(&mut client).expect_err(line);
        assert_eq!(error.code(), Some("NOPERM"), "{line}: {error}");
    }
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    let status = kvstore(&["status", "--endpoints", &endpoint, "--password-file", &monitor]).output();
    let status = String::from_utf8(status.expect("the program runs").stdout).expect("text");
    assert!(status.contains("2 of 2 voters are up"), "{status}");

    (1..=2).for_each(|node| cluster.kill(node));
    cluster.start_node(1);
    get("/metrics", any, 200);
    get("/metrics", wrong, 401);
}
