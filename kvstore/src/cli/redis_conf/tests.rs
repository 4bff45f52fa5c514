use super::{Format, command::inline, conversion::Conversion, parse::Source};
use crate::cli::program::KvStore;

/// Converts the first of `files`. The error has the directory removed.
fn convert_files(files: &[(&str, &[u8])]) -> Result<Conversion, String> {
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        std::fs::write(directory.path().join(name), bytes).unwrap();
    }
    let command = paxos_server::cli::command(&KvStore::default());
    let source = Source::read(&directory.path().join(files[0].0));
    let conversion =
        source.and_then(|source| Conversion::new(&source, command.find_subcommand("serve").unwrap()));
    conversion.map_err(|error| format!("{error:#}").replace(&format!("{}/", directory.path().display()), ""))
}

fn convert(text: &str) -> Conversion {
    convert_files(&[("redis.conf", text.as_bytes())]).unwrap()
}

fn settings(conversion: &Conversion) -> String {
    conversion.settings.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

fn commands(conversion: &Conversion) -> Vec<String> {
    conversion.commands.iter().map(|command| inline(command)).collect()
}

#[test]
fn redis_files_are_told_apart_from_mistyped_toml() {
    for (text, expected) in [
        ("# comment\nBIND\t127.0.0.1\r\nnew-directive 1", Some(Format::Config)),
        ("requirepass a=b", Some(Format::Config)),
        ("user ann on\n\nuser bob off", Some(Format::Acl)),
        ("port = 6379", None),
        ("id = 1\nprotected-mode true", None),
        ("id 1", None),
        ("", None),
    ] {
        assert_eq!(Format::of(text.as_bytes()), expected, "{text}");
    }
}

#[test]
fn listeners_keep_their_addresses_and_their_protection() {
    for (text, expected) in [
        ("port 1\nport 7000", r#"protected-mode=true resp="0.0.0.0:7000""#),
        (
            "bind 127.0.0.1 -::1\nprotected-mode no",
            r#"allow-unauthenticated-access=true resp="127.0.0.1:6379""#,
        ),
        ("protected-mode no\nrequirepass s3cret", r#"resp="0.0.0.0:6379""#),
        ("protected-mode no\nrename-command KEYS ''", r#"protected-mode=true resp="0.0.0.0:6379""#),
        ("tls-cert-file /a.crt", r#"protected-mode=true resp="0.0.0.0:6379""#),
        (
            "requirepass s3cret\nport 0\ntls-port 6380\ntls-cert-file /a.crt",
            r#"resp="off" tls-cert="/a.crt" tls-client-auth=true tls-peers="off" tls-resp="0.0.0.0:6380""#,
        ),
        ("bind ::1 fd00::1", r#"protected-mode=true resp="[fd00::1]:6379""#),
        ("protected-mode no\nuser default off", r#"protected-mode=true resp="0.0.0.0:6379""#),
        (
            "bind *\nport 0\ntls-port 6380\ntls-replication yes",
            r#"protected-mode=true resp="off" tls-client-auth=true tls-peer-name="kvstore-node" tls-peers="require" tls-resp="0.0.0.0:6380""#,
        ),
    ] {
        assert_eq!(settings(&convert(text)), expected, "{text}");
    }
}

#[test]
fn every_directive_is_converted_omitted_or_listed() {
    let conversion = convert(
        "maxmemory 2gb\nmaxmemory-clients 10%\ntimeout 60\nrequirepass \"a \\\"b\\x21\"\nhz 50\nsave 60 1\n\
         databases 16\nunixsocket /run/redis.sock\nrename-command CONFIG s3cret\nmystery s3cret",
    );
    assert_eq!(conversion.settings["max-memory"].as_integer(), Some(2 << 30));
    assert_eq!(
        commands(&conversion),
        ["CONFIG SET maxmemory-clients 10%", "CONFIG SET timeout 60", "ACL SETUSER default -config"]
    );
    assert_eq!(conversion.password.unwrap().0, "a \"b!");
    assert_eq!(Vec::from_iter(conversion.omitted), ["databases", "hz", "save"]);
    assert_eq!(conversion.losses.len(), 3);
    for (loss, expected) in
        conversion.losses.iter().zip([":8: unixsocket: ", ":10: mystery: ", ":9: rename-command CONFIG: "])
    {
        assert!(loss.contains(expected) && !loss.contains("s3cret"), "{loss}");
    }
}

#[test]
fn users_never_gain_permissions() {
    let conversion = convert(
        "user default on nopass ~* &* alldbs +@all\nuser ann on nopass ~it's:* +get +graph.query (~b alldbs +set)\n\
         user bob on nopass ~* +@all db=1",
    );
    assert_eq!(
        commands(&conversion),
        [
            r#"ACL SETUSER ann reset on nopass "~it\'s:*" resetchannels -@all +get "(~b resetchannels -@all +set)""#,
            "ACL SETUSER bob reset off nopass ~* resetchannels +@all",
            "ACL SETUSER default resetkeys resetchannels clearselectors -@all on ~* &* +@all",
        ]
    );
    assert!(conversion.losses[0].contains("user ann: the rule '+graph.query' is dropped"));
    assert!(conversion.losses[1].contains("user bob: the user is disabled"));
}

#[test]
fn a_default_user_without_a_login_is_turned_off_and_keeps_the_password_of_the_nodes() {
    for rules in ["off", "off nopass", "on"] {
        assert_eq!(
            commands(&convert(&format!("user default {rules}"))),
            ["ACL SETUSER default resetkeys resetchannels clearselectors -@all off resetchannels -@all"]
        );
    }
}

#[test]
fn hidden_commands_are_denied_to_every_user_and_selector() {
    let hidden = "rename-command FLUSHALL ''\nrename-command debug ''\nrename-command SYNC s3cret\n";
    assert_eq!(
        commands(&convert(&format!("{hidden}user ann on nopass +@all (+@write)"))),
        [
            "ACL SETUSER ann reset on nopass resetchannels +@all -flushall -kv.backup \
             \"(resetchannels -@all +@write -flushall -kv.backup)\"",
            "ACL SETUSER default -flushall -kv.backup",
        ]
    );
    let [default] = &commands(&convert(&format!("{hidden}requirepass a\nuser default on nopass +@all")))[..]
    else {
        panic!("expected one command");
    };
    assert!(default.contains(" on #") && default.ends_with("-flushall -kv.backup"));
}

#[test]
fn included_files_and_the_acl_file_are_read_in_any_encoding() {
    let conversion = convert_files(&[
        (
            "redis.conf",
            b"# caf\xe9\r\nport 1\r\ninclude *.part\r\naclfile users\r\nacl-pubsub-default allchannels",
        ),
        ("b.part", b"\xef\xbb\xbfport 3"),
        ("a.part", b"port 2"),
        ("users", b"user ann on nopass"),
    ]);
    let conversion = conversion.unwrap();
    assert_eq!(conversion.settings["resp"].as_str(), Some("0.0.0.0:3"));
    assert_eq!(commands(&conversion), ["ACL SETUSER ann reset on nopass &* -@all"]);
}

#[test]
fn an_invalid_file_is_rejected_with_the_line_number() {
    for (text, expected) in [
        (&b"port 1\nrequirepass \"s3cret"[..], "redis.conf:2: "),
        (b"requirepass s3cret\xe9", "redis.conf:1: the line is not valid UTF-8"),
        (b"requirepass s3cret # comment", "redis.conf:1: expected one password"),
        (b"port\xc2\xa06379", "redis.conf:1: the line has a non-breaking space"),
        (b"port 70000", "redis.conf:1: 'port' must be a number"),
        (b"protected-mode maybe", "redis.conf:1: 'protected-mode' must be yes or no"),
        (b"rename-command AUTH s3cret", "redis.conf:1: rename-command AUTH: no ACL rule can deny"),
        (b"rename-command FLUSHALL", "redis.conf:1: 'rename-command' needs"),
        (b"aclfile missing", "redis.conf:1: cannot read missing"),
        (b"include redis.conf", "is there a cycle?"),
        (b"sentinel monitor primary db 6379 2", "a Sentinel's configuration"),
        (b"id = 1", "is not a redis.conf"),
    ] {
        let error = convert_files(&[("redis.conf", text)]).unwrap_err();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
    }
}
