use std::collections::BTreeMap;

use super::{
    error::Result,
    part::{Field, Part, StreamId},
    *,
};

/// Written by Redis 7.0, with a value of each type.
const REDIS_7: &[u8] = include_bytes!("../fixtures/redis-7.rdb");

fn read(mut snapshot: Snapshot<&[u8]>) -> Result<(Vec<Key>, Option<&'static str>)> {
    let mut keys = Vec::new();
    while let Some(key) = snapshot.key()? {
        keys.push(key);
    }
    Ok((keys, snapshot.take_skipped()))
}

#[test]
fn values_are_read_in_all_their_encodings() {
    let (keys, skipped) = read(Snapshot::open(REDIS_7).unwrap()).unwrap();
    let strings = keys.iter().filter_map(|key| match &key.value {
        Value::String(value) => Some(((key.database, &key.name[..]), (&value[..], key.deadline))),
        Value::Parts(_) | Value::Other(_) => None,
    });
    let compressible = b"abc".repeat(150);
    /// The database and key, and the value and expiry time.
    type Stored<'a> = ((u64, &'a [u8]), (&'a [u8], Option<u64>));
    let expected: [Stored<'_>; 8] = [
        ((0, b"small"), (b"abc", None)),
        ((0, b"number"), (b"12345", None)),
        ((0, b"big"), (b"-1234567", None)),
        ((0, b"byte"), (b"7", None)),
        ((0, b"wordy"), (&compressible, None)),
        ((0, b"binary"), (b"a\0b\r\n\xff", None)),
        ((0, b"until"), (b"x", Some(4_000_000_000_000))),
        ((3, b"small"), (b"other", None)),
    ];
    assert_eq!(strings.collect::<BTreeMap<_, _>>(), BTreeMap::from(expected));
    let collections = keys.iter().filter_map(|key| match &key.value {
        Value::Parts(parts) => Some((String::from_utf8_lossy(&key.name), parts)),
        Value::String(_) | Value::Other(_) => None,
    });
    let commands = collections.map(|(name, parts)| {
        let commands = parts.iter().flat_map(|part| part.commands(b"k"));
        let lines: Vec<_> =
            commands.map(|words| String::from_utf8_lossy(&words.join(&b' ')).into_owned()).collect();
        (name.into_owned(), lines.join("; "))
    });
    let commands: BTreeMap<_, _> = commands.collect();
    let stream = "XADD k 1797738320761-0 f v; XADD k 1797738320779-0 f v; \
        XSETID k 1797738320779-0 ENTRIESADDED 2 MAXDELETEDID 0-0; \
        XGROUP CREATE k g 1797738320761-0 MKSTREAM ENTRIESREAD 1; XGROUP CREATECONSUMER k g c; \
        XCLAIM k g c 0 1797738320761-0 TIME 1797738320841 RETRYCOUNT 1 FORCE JUSTID";
    let expected = [
        ("bigh", "HSET k f v g w"),
        ("bigs", "SADD k y x"),
        ("bigz", "ZADD k 1e0 a"),
        ("h", "HSET k f v"),
        ("ints", "SADD k 1 2 3"),
        ("list", "RPUSH k a b c"),
        (
            "longlist",
            "RPUSH k item1 item2; RPUSH k item3 item4; RPUSH k item5 item6; RPUSH k item7 item8; RPUSH k item9",
        ),
        ("s", stream),
        ("set", "SADD k b a c"),
        ("z", "ZADD k 1e0 a 2.5e0 b"),
    ];
    assert_eq!(commands, expected.map(|(name, commands)| (name.to_owned(), commands.to_owned())).into());
    assert_eq!(skipped, Some("function library"));
}

#[test]
fn a_truncated_or_corrupt_file_is_rejected() {
    for length in 0..REDIS_7.len() {
        let refused = Snapshot::open(&REDIS_7[..length]).and_then(read).unwrap_err();
        assert!(matches!(refused, RdbError::Cut { .. } | RdbError::Foreign), "{length}: {refused}");
    }
    for at in 9..REDIS_7.len() {
        let mut changed = REDIS_7.to_vec();
        changed[at] ^= 0x10;
        assert!(Snapshot::open(&changed[..]).and_then(read).is_err(), "byte {at}");
    }
    assert!(matches!(Snapshot::open(&b"kvbackup and so on"[..]), Err(RdbError::Foreign)));
}

/// Covers newer features: hash field TTLs, hash slot metadata, and streams with idempotent producers.
#[test]
fn values_of_redis_8_and_valkey_are_read() {
    let of = |magic: &[u8], value: &[u8]| {
        let file = [magic, b"\xfe\x00\xf4\x01\x01\x00", value, b"\x00\x04last\x01x\xff", &[0; 8]].concat();
        let (mut keys, _) = read(Snapshot::open(&file[..]).unwrap()).unwrap();
        assert_eq!(keys[1].value, Value::String(b"x".to_vec()));
        keys.remove(0).value
    };
    let field = |deadline| {
        Value::Parts(vec![Part::Fields(vec![Field { name: b"f".into(), value: b"v".into(), deadline }])])
    };
    let time = 7_u64.to_le_bytes();
    let counted = [&b"\x18\x01k"[..], &time, b"\x01\x05\x01f\x01v"].concat();
    assert_eq!(of(b"REDIS0012", &counted), field(Some(11)));
    let pack = b"\x0f\0\0\0\0\0\0\x81f\x02\x81v\x02\x09\x01\xff";
    assert_eq!(of(b"REDIS0012", &[&b"\x19\x01k"[..], &time, pack].concat()), field(Some(9)));
    assert_eq!(of(b"VALKEY080", &[&b"\x16\x01k\x01\x01f\x01v"[..], &time].concat()), field(Some(7)));
    let stream = [&b"\x1a\x01k\x00"[..], &[1; 8], b"\x00\x05\x05\x01\x01p\x01\x01i\x01\x02\x01\x01"].concat();
    let metadata = Part::Stream { last: StreamId(1, 1), added: 1, deleted: StreamId(1, 1) };
    assert_eq!(of(b"REDIS0013", &stream), Value::Parts(vec![metadata]));
}

#[test]
fn a_checksum_is_expected_from_version_5_on() {
    let file = |version: &[u8]| [b"REDIS", version, b"\xfe\x00\x00\x03key\x05value\xff"].concat();
    let (keys, _) = read(Snapshot::open(&file(b"0004")[..]).unwrap()).unwrap();
    let value = Value::String(b"value".into());
    assert_eq!(keys, [Key { database: 0, name: b"key".into(), deadline: None, value }]);
    assert!(matches!(read(Snapshot::open(&file(b"0005")[..]).unwrap()), Err(RdbError::Cut { .. })));
}

#[test]
fn what_cannot_be_read_is_named() {
    let file = |magic: &[u8], content: &[u8]| [magic, content, b"\x00\x01k\x01v\xff", &[0; 8]].concat();
    let error = |file: Vec<u8>| read(Snapshot::open(&file[..]).unwrap()).unwrap_err().to_string();
    assert!(error(file(b"REDIS0099", b"\x63\x04cart")).ends_with("a value of type 99 (key 'cart')"));
    assert!(error(file(b"VALKEY081", b"\x17\x04cart")).ends_with("a value of type 23 (key 'cart')"));
    assert!(error(file(b"VALKEY080", b"\xf3")).contains("an unfinished hash slot migration"));

    // One class of metadata, whose value is the unsigned integer 7.
    let (keys, skipped) =
        read(Snapshot::open(&file(b"REDIS0013", b"\xf3\x01KMT1\x02\x07\x00")[..]).unwrap()).unwrap();
    assert_eq!((keys.len(), skipped), (1, Some("modules' metadata on keys")));
}
