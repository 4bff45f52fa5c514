//! `kvstore import` and `kvstore export`.

mod follow;
mod from_redis;
mod streams;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::Output,
};

use kvstore_testkit::{Cluster, HOST, eventually, run};

/// Written by Redis 7.0, with a value of each type.
const SNAPSHOT: &[u8] = include_bytes!("../../crates/rdb/fixtures/redis-7.rdb");

fn kvstore(cluster: &Cluster, words: &[&str]) -> Output {
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    run(&[words, &["--endpoints", &endpoint]].concat())
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, message: &str) {
    let text = output_text(output);
    assert!(output.status.code() == Some(code) && text.contains(message), "{}: {text}", output.status);
}

/// Runs commands that are separated by semicolons.
fn run_commands(client: &mut redis::Connection, commands: &str) {
    for command in commands.split(';') {
        let words: Vec<_> = command.split_whitespace().collect();
        redis::cmd(words[0]).arg(&words[1..]).exec(client).expect(command);
    }
}

/// The type, value and expiry time of each key, by database and name.
type Contents = BTreeMap<(u8, Vec<u8>), (String, Vec<u8>, i64)>;

/// The strings and numbers in a reply, separated by spaces.
fn words(reply: &redis::Value) -> Vec<u8> {
    match reply {
        redis::Value::BulkString(bytes) => bytes.clone(),
        redis::Value::Array(items) => items.iter().map(words).collect::<Vec<_>>().join(&b' '),
        redis::Value::Int(number) => number.to_string().into_bytes(),
        other => format!("{other:?}").into_bytes(),
    }
}

/// The commands that read a whole value of type `kind`. Hashes are read by [`fields`].
fn questions(kind: &str) -> &'static [&'static str] {
    match kind {
        "string" => &["GET k"],
        "list" => &["LRANGE k 0 -1"],
        "set" => &["SORT_RO k ALPHA"],
        "zset" => &["ZRANGE k 0 -1 WITHSCORES"],
        "hash" => &[],
        "stream" => &["XRANGE k - +", "XINFO GROUPS k", "XPENDING k g"],
        other => panic!("unexpected key type {other}"),
    }
}

/// The fields of a hash in order, each with its value and with its expiry time if it has one.
fn fields(client: &mut redis::Connection, key: &[u8]) -> Vec<u8> {
    let fields: BTreeMap<String, String> = redis::cmd("HGETALL").arg(key).query(client).expect("a hash");
    let describe = |(name, value)| {
        // Redis 7.0 does not know this command.
        match redis::cmd("HPEXPIRETIME").arg(key).arg("FIELDS").arg(1).arg(&name).query::<[i64; 1]>(client) {
            Ok([time]) if time >= 0 => format!("{name} {value} until {time}"),
            _ => format!("{name} {value}"),
        }
    };
    fields.into_iter().map(describe).collect::<Vec<_>>().join(" ").into_bytes()
}

fn contents(cluster: &Cluster) -> Contents {
    contents_of(cluster.connect(1), 16)
}

fn contents_of(mut client: redis::Connection, databases: u8) -> Contents {
    let mut contents = Contents::new();
    for database in 0..databases {
        redis::cmd("SELECT").arg(database).exec(&mut client).expect("a database");
        let keys: Vec<Vec<u8>> = redis::cmd("KEYS").arg("*").query(&mut client).expect("keys");
        for key in keys {
            let kind: String = redis::cmd("TYPE").arg(&key).query(&mut client).expect("a type");
            let answers = questions(&kind).iter().map(|question| {
                let mut command = redis::Cmd::new();
                question.split(' ').for_each(|word| match word {
                    "k" => _ = command.arg(&key),
                    word => _ = command.arg(word),
                });
                words(&command.query(&mut client).expect("a value"))
            });
            let answers = answers.collect::<Vec<_>>().join(&b'\n');
            let value = if kind == "hash" { fields(&mut client, &key) } else { answers };
            let deadline = redis::cmd("PEXPIRETIME").arg(&key).query(&mut client).expect("an expiry time");
            contents.insert((database, key), (kind, value, deadline));
        }
    }
    contents
}

/// The contents of `SNAPSHOT`.
fn expected() -> Contents {
    let stream = "1797738320761-0 f v 1797738320779-0 f v\n\
        name g consumers 1 pending 1 last-delivered-id 1797738320761-0 entries-read 1 lag 1\n\
        1 1797738320761-0 1797738320761-0 c 1";
    let long_list: Vec<String> = (1..10).map(|number| format!("item{number}")).collect();
    let long_list = long_list.join(" ");
    let values: [(u8, &str, &str, &[u8], i64); 18] = [
        (0, "string", "small", b"abc", -1),
        (0, "string", "number", b"12345", -1),
        (0, "string", "big", b"-1234567", -1),
        (0, "string", "byte", b"7", -1),
        (0, "string", "wordy", &b"abc".repeat(150), -1),
        (0, "string", "binary", b"a\0b\r\n\xff", -1),
        (0, "string", "until", b"x", 4_000_000_000_000),
        (3, "string", "small", b"other", -1),
        (0, "list", "list", b"a b c", -1),
        (0, "list", "longlist", long_list.as_bytes(), -1),
        (0, "set", "set", b"a b c", -1),
        (0, "set", "ints", b"1 2 3", -1),
        (0, "set", "bigs", b"x y", -1),
        (0, "zset", "z", b"a 1 b 2.5", -1),
        (0, "zset", "bigz", b"a 1", -1),
        (0, "hash", "h", b"f v", -1),
        (0, "hash", "bigh", b"f v g w", -1),
        (0, "stream", "s", stream.as_bytes(), -1),
    ];
    let of = |(database, kind, key, value, deadline): (u8, &str, &str, &[u8], i64)| {
        ((database, key.as_bytes().to_vec()), (kind.to_owned(), value.to_vec(), deadline))
    };
    values.map(of).into()
}

/// The description and source of each function library.
fn libraries(mut client: redis::Connection) -> BTreeSet<String> {
    let list: Vec<redis::Value> =
        redis::cmd("FUNCTION").arg(&["LIST", "WITHCODE"]).query(&mut client).expect("a list");
    list.iter().map(|library| format!("{library:?}")).collect()
}

fn flush(cluster: &Cluster) {
    redis::cmd("FUNCTION").arg("FLUSH").exec(&mut cluster.connect(1)).expect("FUNCTION FLUSH succeeds");
    redis::cmd("FLUSHALL").exec(&mut cluster.connect(1)).expect("FLUSHALL succeeds");
    assert_eq!(contents(cluster), Contents::new());
}

/// Starts a cluster and waits until its cluster version supports databases and TTLs.
fn cluster() -> Cluster {
    cluster_with(&[])
}

fn cluster_with(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(1, &[&["--groups", "2"], flags].concat());
    for key in ["a", "b", "c", "d"] {
        let set = || {
            redis::cmd("SET")
                .arg(key)
                .arg("")
                .arg("PXAT")
                .arg(4_000_000_000_000_u64)
                .exec(&mut cluster.client(1)?)
        };
        eventually("a key with a TTL", set);
    }
    flush(&cluster);
    cluster
}

#[test]
fn keys_and_functions_are_imported_from_redis() {
    let cluster = cluster();
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/rdb/fixtures/redis-7.rdb").display().to_string();
    let check = |output: Output| {
        let text = output_text(&output);
        assert!(output.status.success(), "{text}");
        assert!(text.contains("imported 18 keys; 0 had expired"), "{text}");
        assert!(text.contains("imported 1 function library"), "{text}");
        assert_eq!(contents(&cluster), expected());
    };
    check(kvstore(&cluster, &["import", &file]));
    flush(&cluster);

    // Mimic Redis 5, which sends keepalives while it writes the snapshot, then the snapshot's length and
    // contents, then any later commands.
    let listener = TcpListener::bind("127.0.0.1:0").expect("an address");
    let url = format!("redis://:secret@{}", listener.local_addr().expect("an address"));
    let snapshot =
        [format!("\n\n${}\r\n", SNAPSHOT.len()).as_bytes(), SNAPSHOT, b"*1\r\n$4\r\nPING\r\n"].concat();
    let server = std::thread::spawn(move || {
        let login: [(&str, &[u8]); 2] =
            [("AUTH default secret", b"-ERR wrong number of arguments\r\n"), ("AUTH secret", b"+OK\r\n")];
        let probe: &[(&str, &[u8])] =
            &[("HELLO 2", b"-ERR unknown command\r\n"), ("INFO server", b"$21\r\nredis_mode:standalone\r\n")];
        let sync: &[(&str, &[u8])] = &[
            ("REPLCONF capa eof", b"+OK\r\n"),
            ("REPLCONF rdb-only 1", b"-ERR Unrecognized REPLCONF option\r\n"),
            ("REPLCONF version 9.0.0", b"-ERR Unrecognized REPLCONF option\r\n"),
            ("SYNC", &snapshot),
        ];
        for exchanges in [probe, sync] {
            let (mut stream, _) = listener.accept().expect("a client");
            for (expected, reply) in login.iter().chain(exchanges) {
                let command = redis::Parser::new().parse_value(&mut stream).expect("a command");
                assert_eq!(words(&command), expected.as_bytes());
                stream.write_all(reply).expect("the client reads");
            }
        }
    });
    check(kvstore(&cluster, &["import", &url]));
    server.join().expect("the expected commands");

    let refused = output_text(&kvstore(&cluster, &["import", "/dev/null"]));
    assert!(refused.contains("cannot import /dev/null: it is empty"), "{refused}");
}

#[test]
fn exported_data_can_be_imported_again() {
    let cluster = cluster();
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/rdb/fixtures/redis-7.rdb").display().to_string();
    kvstore(&cluster, &["import", &file]);
    let at = |name: &str| cluster.directory.path().join(name).display().to_string();
    let done = |words: &[&str]| {
        let output = kvstore(&cluster, words);
        assert!(output.status.success(), "{words:?}: {}", output_text(&output));
        output.stdout
    };
    let functions = libraries(cluster.connect(1));
    assert_eq!(functions.len(), 1);
    done(&["backup", "save", &at("backup")]);
    done(&["export", &at("lines"), "--format", "json"]);
    let commands = done(&["export", "-"]);
    assert_eq!(done(&["export", "-", "--backup", &at("backup")]), commands);
    for from in ["lines", "backup"] {
        flush(&cluster);
        done(&["import", &at(from)]);
        assert_eq!(contents(&cluster), expected(), "{from}");
        assert_eq!(libraries(cluster.connect(1)), functions, "{from}");
    }

    // Send the export as `redis-cli --pipe` does.
    flush(&cluster);
    let mut stream = TcpStream::connect((HOST.ip(), cluster.resp[0])).expect("a connection");
    stream.write_all(&commands).expect("the node reads");
    stream.write_all(b"QUIT\r\n").expect("the node reads");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("replies");
    assert!(replies.lines().all(|reply| !reply.starts_with('-')), "{replies}");
    assert_eq!(contents(&cluster), expected());
    assert_eq!(libraries(cluster.connect(1)), functions);
}

fn import(cluster: &Cluster, bytes: &[u8]) -> String {
    let file = cluster.directory.path().join("imported");
    std::fs::write(&file, bytes).expect("a file");
    output_text(&kvstore(cluster, &["import", &file.display().to_string()]))
}

#[test]
fn a_large_collection_is_imported_and_an_oversized_element_is_reported() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let list = |name: u8, elements: u8, bytes: u32| {
        let element = [&[0x80][..], &bytes.to_be_bytes(), &vec![b'x'; bytes as usize]].concat();
        [vec![1, 1, name, elements], element.repeat(elements.into())].concat()
    };
    let snapshot = [&b"REDIS0009"[..], &list(b'a', 1, 17 << 20), &list(b'b', 17, 1 << 20), &[0xff], &[0; 8]];
    let output = import(&cluster, &snapshot.concat());
    assert!(output.contains("1 x collection with a part longer than 16711680 bytes (a)"), "{output}");
    assert_eq!(redis::cmd("LLEN").arg("b").query(&mut cluster.connect(1)), Ok(17));
}

#[test]
fn an_append_only_file_is_replayed_through_a_value_cache() {
    let cluster = Cluster::start(1, &["--value-cache", "1mb"]);
    let value = |key: usize| key.to_string().repeat(4_000);
    let mut aof = redis::pipe();
    (0..300).for_each(|key| _ = aof.set(key, value(key)).rpush("list", value(key)));
    (0..300).for_each(|key| _ = aof.append(key, "end"));
    let [file, spool] =
        ["aof", "spool"].map(|name| cluster.directory.path().join(name).display().to_string());
    std::fs::write(&file, aof.get_packed_pipeline()).expect("a file");
    let import = || kvstore(&cluster, &["import", &file, "--value-cache", "64kb", "--spool-dir", &spool]);
    let refused = output_text(&import());
    assert!(refused.contains("choose another --spool-dir"), "{refused}");

    std::fs::create_dir(&spool).expect("a directory");
    let imported = import();
    assert!(imported.status.success(), "{}", output_text(&imported));
    assert_eq!(std::fs::read_dir(&spool).expect("the directory").count(), 0);
    let mut client = cluster.connect(1);
    for key in 0..300 {
        assert!(redis::cmd("GET").arg(key).query(&mut client) == Ok(value(key) + "end"), "key {key}");
    }
    let list: Vec<String> =
        redis::cmd("LRANGE").arg(&["list", "0", "-1"]).query(&mut client).expect("a list");
    assert!(list.into_iter().eq((0..300).map(value)));
}

/// Too long to fit in one command or in one backup record.
const LONG_BYTES: usize = 20 << 20;

fn long_string() -> Vec<u8> {
    let mut value = vec![0; LONG_BYTES];
    value[..5].copy_from_slice(b"start");
    value[(5 << 20) - 3..][..6].copy_from_slice(b"\xffacros");
    value
}

fn assert_has_long_string(cluster: &Cluster, source: &str) {
    let mut client = cluster.connect(1);
    let value: Vec<u8> = redis::cmd("GET").arg("l").query(&mut client).expect("a string");
    assert!(value == long_string(), "{source}: {} bytes", value.len());
    assert_eq!(redis::cmd("PEXPIRETIME").arg("l").query(&mut client), Ok(4_000_000_000_000_u64), "{source}");
}

#[test]
fn a_long_string_survives_import_backup_restore_and_export() {
    let cluster = cluster();
    let head = [&b"REDIS0009\xfc"[..], &4_000_000_000_000_u64.to_le_bytes(), b"\0\x01l\x80"].concat();
    import(
        &cluster,
        &[&head[..], &(LONG_BYTES as u32).to_be_bytes(), &long_string(), &[0xff], &[0; 8]].concat(),
    );
    assert_has_long_string(&cluster, "an RDB file");

    let at = |name: &str| cluster.directory.path().join(name).display().to_string();
    let done = |words: &[&str]| {
        let output = kvstore(&cluster, words);
        assert!(output.status.success(), "{words:?}: {}", output_text(&output));
    };
    done(&["backup", "save", &at("backup")]);
    done(&["export", &at("lines"), "--format", "json"]);
    done(&["export", &at("commands")]);
    for from in ["backup", "lines", "commands"] {
        redis::cmd("SETRANGE")
            .arg("l")
            .arg(10 << 20)
            .arg("stale")
            .exec(&mut cluster.connect(1))
            .expect("a write");
        done(&["import", &at(from)]);
        assert_has_long_string(&cluster, from);
    }
    assert_has_long_string(&Cluster::start(1, &["--restore", &at("backup")]), "a restore");
}

#[test]
fn restored_functions_run_in_every_group() {
    let cluster = cluster();
    let source = "#!lua name=l\nredis.register_function('first', function(keys) return keys[1] end)";
    redis::cmd("FUNCTION").arg(&["LOAD", source]).exec(&mut cluster.connect(1)).expect("a library");
    let backup = cluster.directory.path().join("backup").display().to_string();
    assert!(kvstore(&cluster, &["backup", "save", &backup]).status.success());
    let restored = Cluster::start(1, &["--restore", &backup, "--groups", "4"]);
    for key in ["a", "b", "c", "d"] {
        let call = || redis::cmd("FCALL").arg(&["first", "1", key]).query::<String>(&mut restored.client(1)?);
        assert_eq!(eventually("a call", call), key);
    }
}

#[test]
fn import_follows_redirects() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--groups", "6", "--route", "redirect"]);
    let lines: Vec<_> = (0..100).map(|key| format!(r#"{{"key":"{key}","value":"v"}}"#)).collect();
    // With a byte order mark and CRLF, as Windows editors write them.
    let output = import(&cluster, format!("\u{feff}{}", lines.join("\r\n")).as_bytes());
    assert!(output.contains("imported 100 keys"), "{output}");
    eventually("the leaders have all keys", || {
        let count = |node| redis::cmd("DBSIZE").query::<u64>(&mut cluster.client(node)?);
        match (1..=3).map(count).sum::<Result<u64, _>>() {
            Ok(100) => Ok(()),
            other => Err(other),
        }
    });
}

/// Each fixture was written by the server version in its name.
#[test]
fn rdb_files_of_newer_versions_are_imported() {
    let cluster = cluster();
    let stream = |pending: &str| format!("1-1 f v 2-1 f {}\n{pending}", "v".repeat(16_378));
    let field = |bytes| format!("f {} until 4000000000000", "v".repeat(bytes));
    let plain = "name g consumers 1 pending 2 last-delivered-id 2-1 entries-read 2 lag 0\n2 1-1 2-1 c 2";
    let returned = "name g consumers 1 pending 2 last-delivered-id 2-1 entries-read 2 lag 0\n2 1-1 2-1 c 1";
    for (snapshot, pending, summary) in [
        (&include_bytes!("../../crates/rdb/fixtures/redis-7.4.rdb")[..], plain, "imported 3 keys"),
        (include_bytes!("../../crates/rdb/fixtures/valkey-9.1.rdb"), plain, "imported 3 keys"),
        (
            include_bytes!("../../crates/rdb/fixtures/redis-8.8.rdb"),
            returned,
            "not imported: 2 x sparse array",
        ),
    ] {
        flush(&cluster);
        let output = import(&cluster, snapshot);
        assert!(output.contains(summary), "{output}");
        let values = contents(&cluster).into_values().map(|(_, value, _)| String::from_utf8(value).unwrap());
        assert_eq!(values.collect::<Vec<_>>(), [field(100), field(1), stream(pending)]);
    }
}

/// Each server ran the commands in `every-type.txt`, with its compact encodings limited to four elements, and
/// saved the fixture. Redis 8.8 also has a vector set. The importing node keeps every value on disk.
#[test]
fn every_type_and_encoding_of_current_servers_is_imported_or_named() {
    let cluster = cluster_with(if cfg!(feature = "fjall") { &["--value-cache", "1"] } else { &[] });
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/rdb/fixtures");
    let commands = std::fs::read_to_string(fixtures.join("every-type.txt")).expect("a file");
    run_commands(&mut cluster.connect(1), &commands.trim().replace('\n', ";"));
    let expected = contents(&cluster);
    for (server, code, message) in [
        ("redis-7.4", 0, "imported 21 keys"),
        ("redis-8.8", 1, "not imported: 1 x vector set (vectors)"),
        ("valkey-9.1", 0, "imported 21 keys"),
    ] {
        flush(&cluster);
        let file = fixtures.join(format!("every-type-{server}.rdb"));
        let output = kvstore(&cluster, &["import", &file.to_string_lossy()]);
        let text = output_text(&output);
        assert!(output.status.code() == Some(code) && text.contains(message), "{server}: {text}");
        assert_eq!(contents(&cluster), expected, "{server}");
    }
}
