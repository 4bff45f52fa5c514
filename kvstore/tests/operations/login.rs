//! The CLI authenticates with a password from a file, a variable or the URL, and never prints it.

use kvstore_testkit::{Cluster, kvstore};

const PASSWORD: &str = "s3cret@";

/// Runs `kvstore put`. Returns whether it succeeded, and its output.
fn put(endpoint: &str, flags: &[&str], variables: &[(&str, &str)]) -> (bool, String) {
    let mut command = kvstore(&["put", "key", "value", "--endpoints", endpoint]);
    let output = command.args(flags).envs(variables.iter().copied()).output().expect("the program runs");
    let said = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
    assert!(!said.contains("s3cret"), "{said}");
    (output.status.success(), said)
}

#[test]
fn the_cli_authenticates_and_never_prints_the_password() {
    let cluster = Cluster::start(1, &[]);
    let mut admin = cluster.connect(1);
    redis::cmd("CONFIG").arg(&["SET", "requirepass", PASSWORD]).exec(&mut admin).expect("a password is set");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), format!("{PASSWORD}\n")).expect("a password");
    let path = file.path().to_str().expect("a path");
    let place = format!("127.0.0.1:{}", cluster.resp[0]);

    let (is_done, said) = put(&place, &[], &[]);
    assert!(!is_done && said.contains("NOAUTH"), "{said}");
    let (is_done, said) = put(&format!("redis://ann:s3cret@{place}"), &[], &[]);
    assert!(!is_done && said.contains("WRONGPASS"), "{said}");
    for (endpoint, flags, variables) in [
        (place.clone(), vec!["--password-file", path], vec![]),
        (place.clone(), vec!["--user", "default", "--password-file", path], vec![]),
        (place.clone(), vec![], vec![("KVSTORE_PASSWORD", PASSWORD)]),
        (format!("redis://:s3cret%40@{place}"), vec![], vec![]),
    ] {
        let (is_done, said) = put(&endpoint, &flags, &variables);
        assert!(is_done, "{flags:?}: {said}");
    }
}
