//! A node serves other machines without authentication only if its operator has said so.

use std::{fs, path::Path, process::Command};

use kvstore_testkit::{Cluster, has_tool, kvstore, missing, program, skip};

/// The names and contents of the files in `directory`.
#[cfg(feature = "wal")]
fn files(directory: &Path) -> std::collections::BTreeMap<std::path::PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: std::path::PathBuf| {
        if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() }
    };
    paths.flat_map(read).collect()
}

#[cfg(feature = "wal")]
#[test]
fn an_open_peer_port_that_only_the_manifest_has_is_refused_before_any_file_changes() {
    let mut cluster = Cluster::new(1, &["--allow-unauthenticated-access"]);
    let listener = format!("0.0.0.0:{}", cluster.peers[0]);
    cluster.flags.push(format!("--peer={listener}"));
    cluster.start_node(1);
    cluster.wait_until_it_reads(1);
    cluster.kill(1);
    cluster.flags.clear();
    let data = cluster.data_dir(1);
    let before = files(&data);
    let file = cluster.directory.path().join("kvstore.toml");
    // With `--cluster`, the settings seem to have a loopback address.
    for members in [None, Some(cluster.members())] {
        let line = members.iter().map(|members| format!("cluster = '{members}'")).next().unwrap_or_default();
        fs::write(&file, format!("id = 1\ndata-dir = '{}'\n{line}", data.display())).unwrap();
        let checked = kvstore(&["config", "check"]).arg(&file).output().unwrap();
        let served = kvstore(&[]).args(cluster.arguments(1)).arg("--config").arg(&file).output().unwrap();
        for output in [checked, served] {
            let error = String::from_utf8_lossy(&output.stderr);
            let is_explained = error.contains(&format!("the peer port {listener}"));
            assert!(output.status.code() == Some(2) && is_explained, "{error}");
        }
    }
    assert!(files(&data) == before);
}

/// Starts a node on the host `$1` with the other arguments. Prints what each of its ports tells another address.
const VISIT: &str = r#"set -e
ip link set lo up && ip address add 192.0.2.9 dev lo
host=$1 && shift
"$PROGRAM" serve --id 1 --cluster 1=127.0.0.1:7101 --storage memory --resp $host:6379 --sentinel $host:26379 \
  --http $host:7201 "$@" >&2 &
trap "kill $!" EXIT
timeout 60 sh -c 'until curl --noproxy "*" -fs 127.0.0.1:7201/readyz; do sleep 0.1; done' >&2
visit() { curl --noproxy '*' --interface 192.0.2.9 -s -m 30 "$@" || true; }
for port in 6379 26379; do
  printf 'PING\r\nQUIT\r\n' | visit telnet://127.0.0.1:$port | sed -n '1s/^.\([A-Z]*\).*/\1/p'
done
for path in metrics livez; do visit -o /dev/null -w '%{http_code}\n' 127.0.0.1:7201/$path; done
"#;

#[test]
fn protected_mode_guards_every_port_but_the_probes_until_the_opt_out() {
    if !cfg!(target_os = "linux") {
        return skip("only Linux has network namespaces");
    }
    let isolated = |program| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", program]);
        command
    };
    if !isolated("ip").arg("link").output().is_ok_and(|it| it.status.success()) {
        return missing("a network namespace", "install iproute2, and allow user namespaces");
    }
    if !has_tool("curl") {
        return;
    }
    for (arguments, password, expected) in [
        ("127.0.0.1", "", "DENIED DENIED 403 200"),
        ("0.0.0.0 --protected-mode", "", "DENIED DENIED 403 200"),
        ("0.0.0.0 --protected-mode --allow-unauthenticated-access", "", "DENIED DENIED 403 200"),
        ("0.0.0.0 --allow-unauthenticated-access", "", "PONG PONG 200 200"),
        ("0.0.0.0", "secret", "NOAUTH NOAUTH 401 200"),
        ("0.0.0.0 --allow-unauthenticated-access", "secret", "NOAUTH NOAUTH 401 200"),
        ("0.0.0.0 --sentinel-without-password", "secret", "NOAUTH PONG 401 200"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut shell = isolated("bash");
        shell.args(["-c", VISIT, "visit"]).args(arguments.split(' ')).current_dir(&directory);
        let output = shell.env("PROGRAM", program()).env("KVSTORE_PASSWORD", password).output().unwrap();
        let replies =
            String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(replies, expected, "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
