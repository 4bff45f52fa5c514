//! The CLI authenticates with a password from a file, a variable or the URL, and never prints it.

use kvstore_testkit::{Cluster, HOST, kvstore};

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
