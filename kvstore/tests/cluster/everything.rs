//! Commands that write values of every type, and queries that dump them.

use std::fmt::Write as _;

use redis::{Connection, Value};

pub(crate) type Words = Vec<Vec<u8>>;

/// Splits a command line into arguments. Single quotes group an argument, and `FAR` expands to a Unix time in
/// milliseconds in the distant future.
pub(crate) fn words(line: &str) -> Words {
    let mut words = Words::new();
    for (at, part) in line.split('\'').enumerate() {
        if at % 2 == 1 {
            words.push(part.into());
        } else {
            words.extend(
                part.split_ascii_whitespace().map(|word| word.replace("FAR", "4000000000000").into()),
            );
        }
    }
    words
}

/// Builds one command with `count` elements, numbered from 0.
fn many(line: &str, count: usize, element: impl Fn(usize) -> String) -> Words {
    words(&[line.to_owned()].into_iter().chain((0..count).map(element)).collect::<Vec<_>>().join(" "))
}

const BEFORE: &str = "
    SET text hello
    SET empty ''
    SET number 12345
    INCRBYFLOAT float 3.0625
    SETBIT bits 1000 1
    SETRANGE sparse 20 end
    BITFIELD fields SET u8 0 200 INCRBY i16 8 -300
    SET until x PXAT FAR
    SET gone x
    SET moves x
    SET renamed x

    HSET hash f 1 g 2 h 3
    HPEXPIREAT hash FAR FIELDS 2 f g
    HINCRBYFLOAT hash price 10.5
    HSET hash-until f v
    PEXPIREAT hash-until FAR

    RPUSH list a b c d e
    LPUSH list z
    RPUSH jobs 1 2 3

    SADD set a b c
    SADD mixed 1 2 three
    ZADD zset 1 a 2.5 b -inf c +inf d 1 aa
    GEOADD places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania

    XADD stream 1-1 f v
    XADD stream 2-1 f v g w
    XADD stream 3-1 f v
    XADD stream 4-1 f v
    XGROUP CREATE stream workers 0
    XGROUP CREATE stream idle $
    XGROUP CREATECONSUMER stream workers nobody
    XREADGROUP GROUP workers ann COUNT 2 STREAMS stream >
    XREADGROUP GROUP workers bob COUNT 1 STREAMS stream >
    XACK stream workers 1-1
    XDEL stream 4-1
    XGROUP CREATE made workers $ MKSTREAM

    PFADD visitors ann bob carol
    SCRIPT LOAD 'return 42'
    EVAL 'return redis.call(\"SET\", KEYS[1], ARGV[1])' 1 scripted yes

    ACL SETUSER reader on >secret ~read:* %W~written:* &news +@read -@dangerous
    ACL SETUSER idle off nopass +get ~*

    SELECT 3
    SET text other
    HSET hash f 3
    SELECT 15
    RPUSH list last
    SELECT 0
";

const AFTER: &str = "
    APPEND text ' world'
    INCRBY number -45
    GETEX until PERSIST
    PEXPIREAT text FAR
    DEL gone
    MOVE moves 4
    RENAME renamed new-name
    COPY list copied

    HSET hash i 4
    HDEL hash h
    HPERSIST hash FIELDS 1 f
    HINCRBY hash g 40
    HPEXPIREAT large-hash FAR FIELDS 2 1 2

    LPOP list
    LINSERT list BEFORE c bb
    LSET list 0 first
    LMOVE jobs done LEFT RIGHT
    LTRIM large-list 50 449

    SREM set a
    SMOVE set moved b
    SUNIONSTORE all set mixed
    SADD numbers word
    ZINCRBY zset 0.25 a
    ZADD zset GT CH 0 b
    ZRANGESTORE best zset 0 1 REV
    ZPOPMIN large-zset 10

    XADD stream MAXLEN 3 5-1 f later
    XCLAIM stream workers carol 0 2-1 JUSTID
    XREADGROUP GROUP workers ann COUNT 1 STREAMS stream >
    XGROUP SETID stream idle 3-1
    XTRIM large-stream MAXLEN 200
    XSETID made 9-9

    PFADD visitors dave
    PFMERGE together visitors dense
    EVAL 'return redis.call(\"INCR\", KEYS[1])' 1 counted

    ACL SETUSER reader +set
    ACL SETUSER writer on >other allkeys +@write
    ACL DELUSER idle

    MULTI
    SET first 1
    INCR first
    LPUSH list in-transaction
    EXEC

    SELECT 3
    FLUSHDB
    SET text again
    SELECT 0
    SWAPDB 5 15
";

fn commands(text: &str) -> impl Iterator<Item = Words> + '_ {
    text.lines().map(words).filter(|words| !words.is_empty())
}

/// Commands that write values of every type.
pub(crate) fn before() -> Vec<Words> {
    let mut all: Vec<Words> = commands(BEFORE).collect();
    all.push(vec![b"SET".into(), b"bin\x00\xff\r\n".into(), (0..=u8::MAX).collect()]);
    all.push(vec![b"SET".into(), b"big".into(), b"0123456789".repeat(8_000)]);
    all.extend(
        (0..500).map(|key| words(&format!("SET key:{key} '{}'", format!("value {key} ").repeat(key % 7)))),
    );
    all.push(many("RPUSH large-list", 600, |at| format!("'item {at}'")));
    all.push(many("HSET large-hash", 600, |at| format!("{at} {}", at * at)));
    all.push(many("SADD large-set", 600, |at| format!("'member {at}'")));
    all.push(many("SADD numbers", 600, |at| (at * 3).to_string()));
    all.push(many("ZADD large-zset", 600, |at| format!("{} 'member {at}'", at % 50)));
    all.push(many("PFADD dense", 2_000, |at| at.to_string()));
    all.extend((0..300).map(|at| words(&format!("XADD large-stream {}-{} f {at}", 1 + at / 7, at % 7))));
    all
}

/// Commands that modify the values written by `before`.
pub(crate) fn after() -> Vec<Words> {
    let mut all: Vec<Words> = commands(AFTER).collect();
    all.push(many("DEL", 100, |key| format!("key:{key}")));
    all.extend((450..550).map(|key| words(&format!("SET key:{key} later"))));
    all.push(many("HDEL large-hash", 100, |at| (at * 5).to_string()));
    all.push(many("SREM large-set", 100, |at| format!("'member {}'", at * 5)));
    all.push(many("ZREM large-zset", 100, |at| format!("'member {}'", at * 5)));
    all
}

/// Sends a command that must not fail.
pub(crate) fn ask(client: &mut Connection, words: &[Vec<u8>]) -> Value {
    let mut command = redis::Cmd::new();
    words.iter().for_each(|word| _ = command.arg(word));
    let answer = command.query(client);
    answer.unwrap_or_else(|error| panic!("{}: {error}", line(words)))
}

fn line(words: &[Vec<u8>]) -> String {
    words.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
}

/// Formats a reply on one line.
pub(crate) fn text(reply: &Value) -> String {
    match reply {
        Value::Nil => "-".into(),
        Value::Int(number) => number.to_string(),
        Value::BulkString(bytes) => format!("'{}'", bytes.escape_ascii()),
        Value::SimpleString(text) => text.clone(),
        Value::Okay => "OK".into(),
        Value::Array(items) => format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        other => panic!("{other:?}"),
    }
}

/// The queries that read a whole value. `K` stands for the key, and `F` for the sorted fields of a hash.
fn questions(kind: &str) -> &'static [&'static str] {
    match kind {
        "string" => &["GET K"],
        "list" => &["LRANGE K 0 -1"],
        "set" => &["SORT K ALPHA"],
        "zset" => &["ZRANGE K 0 -1 WITHSCORES"],
        "hash" => &["HMGET K F", "HPEXPIRETIME K FIELDS F"],
        "stream" => &["XRANGE K - +", "XINFO GROUPS K"],
        other => panic!("unexpected key type {other}"),
    }
}

/// Dumps everything that a backup preserves: one line per value and expiry time, and one for the ACL users.
pub(crate) fn values(client: &mut Connection) -> String {
    let mut dump = String::new();
    for database in 0..16 {
        ask(client, &words(&format!("SELECT {database}")));
        let mut keys: Vec<Vec<u8>> = redis::cmd("KEYS").arg("*").query(client).expect("keys");
        keys.sort();
        for key in keys {
            let kind: String = redis::cmd("TYPE").arg(&key).query(client).expect("a type");
            for question in [&["PEXPIRETIME K"][..], questions(&kind)].concat() {
                let words: Words = words(question)
                    .into_iter()
                    .flat_map(|word| match &word[..] {
                        b"K" => vec![key.clone()],
                        b"F" => fields(client, &key, question.contains("FIELDS")),
                        _ => vec![word],
                    })
                    .collect();
                writeln!(dump, "{database} {}: {}", line(&words), text(&ask(client, &words)))
                    .expect("writing to a string cannot fail");
            }
        }
    }
    dump + &text(&ask(client, &words("ACL LIST"))) + "\n"
}

/// The sorted fields of a hash, preceded by their number if `are_counted`.
fn fields(client: &mut Connection, key: &[u8], are_counted: bool) -> Words {
    let mut fields: Words = redis::cmd("HKEYS").arg(key).query(client).expect("fields");
    fields.sort();
    let count = are_counted.then(|| fields.len().to_string().into_bytes());
    count.into_iter().chain(fields).collect()
}
