//! Properties of values of all types.

use kvstore_resp::Parser;
use paxos::StateMachine;
use proptest::prelude::*;

use crate::{
    ClusterVersion, codec,
    op::{MEMORY_USAGE, named},
    testing::Replica,
};

/// A type's name, its small and large encodings, and the command and arguments that build such a value.
type Form = (&'static str, [&'static str; 2], &'static str, fn(u32) -> String);

const FORMS: [Form; 8] = [
    ("list", ["listpack", "quicklist"], "RPUSH k", |n| format!("element{n}")),
    ("set", ["listpack", "hashtable"], "SADD k", |n| format!("member{n}")),
    ("set", ["intset", "hashtable"], "SADD k", |n| n.to_string()),
    ("hash", ["listpack", "hashtable"], "HSET k", |n| format!("field{n} {n}")),
    ("zset", ["listpack", "skiplist"], "ZADD k", |n| format!("{n}.5 member{n}")),
    ("zset", ["listpack", "skiplist"], "GEOADD k", |n| format!("{}.5 {}.25 town{n}", n % 180, n % 80)),
    ("stream", ["stream"; 2], "XADD k 5-1", |n| format!("field{n} {n}")),
    ("string", ["embstr", "raw"], "PFADD k", |n| format!("element{n}")),
];

#[test]
#[ignore = "slow"]
fn values_of_all_types_survive_copy_dump_and_snapshot() {
    for (kind, encodings, begin, argument) in FORMS {
        let sizes = [3, 1_000].into_iter().zip(encodings).map(|(count, encoding)| {
            let mut replica = Replica::new();
            let arguments: Vec<_> = (0..count).map(argument).collect();
            let made = replica.ask(&format!("{begin} {}", arguments.join(" ")));
            assert!(!made.starts_with('-'), "{made}");
            replica.check(&[
                ("SET other x", "+OK"),
                ("TYPE k", &format!("+{kind}")),
                ("OBJECT ENCODING k", &format!("${} {encoding}", encoding.len())),
                ("COPY k copy", ":1"),
            ]);
            let dumped = replica.call(&[b"DUMP", b"k"]);
            let at = dumped.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            let payload = &dumped[at..dumped.len() - 2];
            assert_eq!(replica.call(&[b"RESTORE", b"carried", b"0", payload])[..], *b"+OK\r\n");

            let mut other = replica.restored();
            assert_eq!(other.machine.digest(), replica.machine.digest());
            for key in [&b"k"[..], b"copy", b"carried"] {
                assert!(other.call(&[b"DUMP", key]) == dumped, "{begin} {count}: {}", key.escape_ascii());
            }
            let found = other.ask(&format!("SCAN 0 COUNT 1000 TYPE {kind}"));
            let keys = if kind == "string" { 4 } else { 3 };
            assert!(found.starts_with(&format!("*2 $1 0 *{keys} ")), "{found}");
            let usage = codec::encoded(0, MEMORY_USAGE.code, [&b"k"[..]]).freeze();
            let usage = String::from_utf8_lossy(&other.machine.query(usage)).into_owned();
            usage[1..].trim_end().parse::<usize>().unwrap()
        });
        let sizes: Vec<_> = sizes.collect();
        assert!(sizes[0] > 20 && sizes[1] > 20 * sizes[0], "{begin}: {sizes:?}");
    }
}

#[test]
fn a_call_without_a_store_option_is_a_read() {
    for (line, is_write) in [
        ("SORT l", false),
        ("SORT l BY store", false),
        ("SORT l STORE k", true),
        ("GEORADIUS k 1 2 3 km", false),
        ("GEORADIUSBYMEMBER k a 3 km STOREDIST l", true),
    ] {
        let mut buffer = format!("{line}\r\n").into_bytes();
        let mut parser = Parser::default();
        parser.parse(&mut buffer).unwrap();
        let args = parser.command(0, &buffer);
        assert_eq!(named(args.get(0)).unwrap().resolve(args).is_write(), is_write, "{line}");
    }
}

/// Derives a command from three numbers.
fn command((kind, first, second): (usize, u16, u16)) -> Vec<String> {
    const TEMPLATES: [&str; 40] = [
        "HSET h MANY",
        "HSET h MANY",
        "HDEL h SOME",
        "HDEL h SOME",
        "HINCRBY h N 3",
        "HPEXPIRE h M FIELDS 2 N M",
        "HPEXPIRE h M LT FIELDS 1 N",
        "HPERSIST h FIELDS 1 N",
        "SADD s SOME",
        "SADD t SOME",
        "SREM s SOME",
        "SPOP s M",
        "SPOP s",
        "SUNIONSTORE t s t",
        "SINTERSTORE u s t",
        "SDIFFSTORE s t u",
        "SMOVE t s N",
        "ZADD z MANY",
        "ZADD y MANY",
        "ZINCRBY z 0.1 N",
        "ZREM z SOME",
        "ZPOPMIN z M",
        "ZREMRANGEBYRANK z M -M",
        "ZUNIONSTORE z 2 y z WEIGHTS 1 2",
        "ZRANGESTORE y z 1 130",
        "GEOADD z 1.5 2.5 N",
        "RPUSH l SOME",
        "LPOP l M",
        "LREM l 2 N",
        "SORT l BY nosort GET # STORE m",
        "XADD x * MANY",
        "XTRIM x MAXLEN M",
        "XGROUP CREATE x g 0 MKSTREAM",
        "XREADGROUP GROUP g c COUNT M STREAMS x >",
        "PFADD p SOME",
        "APPEND a N",
        "RENAME h i",
        "COPY i h REPLACE",
        "COPY z y REPLACE",
        "DEL t l",
    ];
    let mut words = Vec::new();
    for word in TEMPLATES[kind % TEMPLATES.len()].split(' ') {
        let some = first % 200..first % 200 + second % 150 + 1;
        match word {
            "N" => words.push((first % 300).to_string()),
            "M" => words.push((second % 200).to_string()),
            "SOME" => words.extend(some.map(|name| name.to_string())),
            "MANY" => words.extend(some.flat_map(|name| [name.to_string(), first.to_string()])),
            word => words.push(word.to_owned()),
        }
    }
    words
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(48))]

    /// After any writes, a replica restored from a snapshot has the same digest and gives the same replies.
    #[test]
    #[ignore = "slow"]
    fn a_restored_replica_stays_in_step_with_the_original(
        steps in prop::collection::vec((0..40_usize, any::<u16>(), any::<u16>()), 1..80),
        cut in 0..80_usize,
    ) {
        let mut first = Replica::new();
        let mut second = None;
        for (number, step) in steps.into_iter().enumerate() {
            if number == cut {
                second = Some(first.restored());
            }
            let words = command(step);
            let words: Vec<_> = words.iter().map(String::as_bytes).collect();
            first.now += u64::from(step.2 % 16);
            let ticks = step.1 % 4 == 0;
            let reply = first.call(&words);
            let expired = ticks.then(|| first.tick());
            if let Some(second) = &mut second {
                second.now = first.now;
                prop_assert_eq!(second.call(&words), reply);
                prop_assert_eq!(ticks.then(|| second.tick()), expired);
                prop_assert_eq!(second.machine.digest(), first.machine.digest());
            }
        }
        prop_assert_eq!(first.restored().machine.digest(), first.machine.digest());
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_that_exceeds_the_budget_keeps_the_old_value() {
    let mut replica = Replica::at(ClusterVersion::V3);
    for thousand in 0..41_u32 {
        let members = (0..1_000).flat_map(|number| ["1".to_owned(), format!("{thousand}:{number}")]);
        let words: Vec<String> = ["ZADD".to_owned(), "many".to_owned()].into_iter().chain(members).collect();
        replica.call(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
    }
    replica.ask("RPUSH kept a b");
    let dumped = replica.call(&[b"DUMP", b"many"]);
    let start = dumped.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let payload = &dumped[start..dumped.len() - 2];
    let reply = replica.call(&[b"RESTORE", b"kept", b"0", payload, b"REPLACE"]);
    assert_eq!(reply.first(), Some(&b'-'), "{reply:?}");
    assert_eq!(replica.ask("LRANGE kept 0 -1"), "*2 $1 a $1 b");
}
