//! Certificates made with `openssl` either work, or the error has a command that fixes them.

use std::process::{Command, Output};

use kvstore_testkit::{Cluster, HOST, clock, eventually, free_ports, has_tool, http, kvstore, signal};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// A directory with `ca.crt`, which is self-signed, names the host, and has 20 of its 365 days left.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Option<Self> {
        let files =
            (has_tool("openssl") && clock::can_be_set()).then(|| Self(tempfile::tempdir().unwrap()))?;
        let past = files.0.path().join("clock");
        clock::set(&past, -345 * 86_400);
        files.run(
            clock::follow(&mut Command::new("sh"), &past),
            &format!(
                "openssl req -x509 {NEW_KEY} -keyout ca.key -out ca.crt -days 365 -subj /CN=ca \
             -addext subjectAltName=IP:{HOST}"
            ),
        );
        Some(files)
    }

    fn shell(&self, script: &str) {
        self.run(&mut Command::new("sh"), script);
    }

    fn run(&self, shell: &mut Command, script: &str) {
        let output = shell.args(["-ec", script]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{script}: {}", text(&output));
    }

    /// Issues `old.crt` with these options of `openssl x509` and these extensions.
    fn issue(&self, options: &str, extensions: &str) {
        let extfile = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.shell(&format!(
            "echo '{extensions}' > extensions
             openssl req {NEW_KEY} -keyout old.key -subj /CN={HOST} |
             openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial -out old.crt {options} {extfile}"
        ));
    }

    /// Runs the command in `advice`, and replaces `old.crt` with its result.
    fn follow(&self, advice: &str) {
        let command = advice.split('`').nth(1).unwrap_or_else(|| panic!("{advice}"));
        self.shell(&format!("{command} && mv new.crt old.crt"));
    }

    /// The flags that present the certificate `name`.
    fn flags(&self, name: &str) -> Vec<String> {
        [("cert", name, "crt"), ("key", name, "key"), ("ca", "ca", "crt")]
            .map(|(flag, name, suffix)| format!("--tls-{flag}={}/{name}.{suffix}", self.0.path().display()))
            .into()
    }

    /// Starts nodes with the certificate `name`.
    fn start(&self, nodes: usize, name: &str, more: &[&str]) -> Cluster {
        let flags = self.flags(name);
        Cluster::start(
            nodes,
            &flags.iter().map(String::as_str).chain(more.iter().copied()).collect::<Vec<_>>(),
        )
    }

    /// Writes a key with the client certificate `name`.
    fn put(&self, address: &str, name: &str) -> Result<(), String> {
        let mut put =
            kvstore(&["put", "key", "value", "--timeout=1s", &format!("--endpoints=rediss://{address}")]);
        let output = put.args(self.flags(name)).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(text(&output)) }
    }
}

fn free_address() -> String {
    format!("{HOST}:{}", free_ports(1)[0])
}

#[test]
fn one_self_signed_certificate_serves_all_nodes_and_its_expiry_is_watched() {
    let Some(files) = Files::new() else { return };
    let cluster = files.start(2, "ca", &[&format!("--tls-peer-name={HOST}")]);
    let warning = "the CA certificate in --tls-ca expires in 19 days";
    assert!(cluster.status(1).unwrap()["alarms"].to_string().contains(warning));
    eventually("the warning is logged", || cluster.log(1).contains(warning).then_some(()).ok_or("not yet"));
    assert!(http::metrics(cluster.http[0]).unwrap().contains("\nkvstore_tls_ca_expiry_seconds "));
}

#[test]
fn a_certificate_without_the_name_of_the_nodes_is_refused_with_the_steps_to_take() {
    let Some(files) = Files::new() else { return };
    let cluster = Cluster::new(1, &[]);
    for mode in [None, Some("--tls-peers=prefer"), Some("--tls-peers=require")] {
        let output =
            kvstore(&[]).args(cluster.arguments(1)).args(files.flags("ca")).args(mode).output().unwrap();
        let error = text(&output);
        let parts = ["not valid for 'kvstore-node'", "--tls-peer-name", "--tls-peers off"];
        assert!(output.status.code() == Some(2) && parts.iter().all(|part| error.contains(part)), "{error}");
        assert!(!cluster.data_dir(1).exists());
    }
}

#[test]
fn the_printed_command_fixes_a_server_certificate() {
    let Some(files) = Files::new() else { return };
    // OpenSSL 3.2 and later never issue version 1, so the first defect may be the missing name.
    for (options, extensions) in [
        ("", ""),
        ("", "basicConstraints=CA:FALSE"),
        ("-sha1", &format!("subjectAltName=IP:{HOST}")),
        ("", &format!("subjectAltName=IP:{HOST}\nextendedKeyUsage=clientAuth")),
    ] {
        files.issue(options, extensions);
        let address = free_address();
        let cluster = files.start(1, "old", &["--storage=memory", "--tls-peers=off", "--tls-resp", &address]);
        assert_eq!(cluster.log(1).contains("reissue it with"), options != "-sha1");
        files.follow(&files.put(&address, "ca").unwrap_err());
        signal(cluster.pid(1), "-HUP");
        eventually("the new certificate is accepted", || files.put(&address, "ca"));
    }
}

#[test]
fn the_logged_command_fixes_a_client_certificate() {
    let Some(files) = Files::new() else { return };
    for extensions in ["", "extendedKeyUsage=serverAuth"] {
        files.issue("", extensions);
        let address = free_address();
        let cluster = files.start(
            1,
            "ca",
            &["--storage=memory", "--tls-peers=off", "--tls-client-auth", "--tls-resp", &address],
        );
        if let Err(error) = files.put(&address, "old") {
            assert!(error.contains("its log has the reason"), "{error}");
            let advice = || Some(cluster.log(1)).filter(|log| log.contains("reissue")).ok_or("not yet");
            files.follow(&eventually("the reason is logged", advice));
        }
        assert_eq!(files.put(&address, "old"), Ok(()));
    }
}

#[test]
fn unusable_files_are_rejected_with_a_command_that_converts_or_replaces_them() {
    let Some(files) = Files::new() else { return };
    for (script, expected) in [
        (
            "openssl pkey -in ca.key -aes256 -passout pass:secret -out old.key",
            "decrypt it with `openssl pkey",
        ),
        ("openssl x509 -in ca.crt -outform DER -out old.crt", "convert it with `openssl x509 -inform DER"),
        ("openssl genrsa -out old.key 1024", "with `openssl genpkey"),
        ("cp ca.key old.key", "the key does not match the certificate"),
    ] {
        files.issue("", "");
        files.shell(script);
        let error = files.put("127.0.0.1:1", "old").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_revocation_of_a_running_node_is_reported_on_both_sides() {
    let Some(files) = Files::new() else { return };
    let mut cluster = Cluster::new(2, &[]);
    for (node, name) in [(1, "kept"), (2, "revoked")] {
        files.issue("", &format!("subjectAltName=IP:{HOST}"));
        files.shell(&format!("mv old.crt {name}.crt && mv old.key {name}.key"));
        cluster.flags = [files.flags(name), vec![format!("--tls-peer-name={HOST}")]].concat();
        cluster.start_node(node);
    }
    (1..=2).for_each(|node| cluster.wait_until_it_reads(node));
    files.shell(
        "printf '[ca]\\ndefault_ca=own\\n[own]\\ndatabase=index\\ncrlnumber=number\\ndefault_md=sha256\\n' >config
         touch index && echo 01 >number
         ca='openssl ca -config config -cert ca.crt -keyfile ca.key'
         $ca -revoke revoked.crt && $ca -gencrl -crldays 9 -out list && cat list >>ca.crt",
    );
    for (node, expected) in [
        (
            1,
            "still trusted: the new files fail with node 2 (TLS handshake failed: the other side's certificate is on a revocation",
        ),
        (2, "revoked.crt is on a revocation list in the CA file, or its CA is; issue a new certificate"),
    ] {
        eventually("the alarm", || {
            signal(cluster.pid(node), "-HUP");
            let alarms = cluster.status(node).map_err(|error| error.to_string())?["alarms"].to_string();
            if alarms.contains(expected) { Ok(()) } else { Err(alarms) }
        });
    }
}

#[test]
fn an_unreadable_ca_file_is_the_same_error_for_a_renewal_a_check_and_a_start() {
    let Some(files) = Files::new() else { return };
    let cluster =
        files.start(1, "ca", &["--storage=memory", "--tls-peers=off", "--tls-resp", &free_address()]);
    files.shell(
        "openssl x509 -in ca.crt -outform DER -out ca.der && cat ca.der >>ca.crt
         printf 'id = 1\ncluster = \"1=127.0.0.1:1\"\ntls-ca = \"ca.crt\"\n' >kvstore.toml",
    );
    let expected = "ca.crt contains DER, not only PEM; remove that part";
    eventually("the alarm", || {
        signal(cluster.pid(1), "-HUP");
        let alarms = cluster.status(1).map_err(|error| error.to_string())?["alarms"].to_string();
        if alarms.contains(expected) { Ok(()) } else { Err(alarms) }
    });
    for command in [&["config", "check"][..], &["serve", "--config", "kvstore.toml"]] {
        let output = kvstore(command).current_dir(&files.0).output().unwrap();
        assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    }
}
