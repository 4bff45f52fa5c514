//! Tests of field expiry, and of the scanning and sampling that hashes share with sets.

use std::collections::BTreeSet;

use paxos::StateMachine;

use crate::testing::Replica;

#[test]
fn fields_can_be_given_a_ttl_and_expire() {
    let mut replica = Replica::new();
    replica.check(&[
        ("HSET h a 1 b 2 c 3 d 4", ":4"),
        ("HEXPIRE h 10 FIELDS 3 a b missing", "*3 :1 :1 :-2"),
        ("HPEXPIRE h 5000 GT FIELDS 2 a c", "*2 :0 :0"),
        ("HPEXPIRE h 5000 lt FIELDS 2 a c", "*2 :1 :1"),
        ("HPEXPIRE h 7000 NX FIELDS 2 a d", "*2 :0 :1"),
        ("HPEXPIRE h 8000 XX FIELDS 1 d", "*1 :1"),
        ("HPTTL h FIELDS 5 a b c d e", "*5 :5000 :10000 :5000 :8000 :-2"),
        ("HTTL h FIELDS 1 a", "*1 :5"),
        ("HPEXPIRETIME h FIELDS 1 a", "*1 :1005000"),
        ("HEXPIRETIME h FIELDS 1 a", "*1 :1005"),
        ("HPERSIST h FIELDS 3 d d missing", "*3 :1 :-1 :-2"),
        ("HINCRBY h a 5", ":6"),
        ("HPTTL h FIELDS 1 a", "*1 :5000"),
        ("HSET h a 7", ":0"),
        ("HPTTL h FIELDS 1 a", "*1 :-1"),
        ("HTTL missing FIELDS 1 a", "*1 :-2"),
        ("HEXPIRE missing 10 FIELDS 1 a", "*1 :-2"),
    ]);
    replica.now += 5_000;
    // A field still exists during the millisecond of its expiry time.
    replica.check(&[("SET other x", "+OK"), ("HGET h c", "$1 3")]);
    replica.now += 1;
    replica.check(&[
        // Only writes advance the clock.
        ("SET other x", "+OK"),
        ("HGET h c", "_"),
        ("HLEN h", ":3"),
        ("HKEYS h", "*3 $1 a $1 b $1 d"),
        ("HSETNX h c 5", ":1"),
        ("HPTTL h FIELDS 2 b c", "*2 :4999 :-1"),
        ("HDEL h a c d", ":3"),
        ("EXISTS h", ":1"),
    ]);
    assert_eq!(replica.machine.store().next_expiry(), Some(1_010_000));
    replica.now += 5_000;
    assert_eq!(replica.tick()[..], *b":1\r\n");
    assert_eq!(replica.machine.store().next_expiry(), None);
    replica.check(&[
        ("EXISTS h", ":0"),
        ("HSET h a 1", ":1"),
        ("HPEXPIREAT h 5 FIELDS 2 a b", "*2 :2 :-2"),
        ("EXISTS h", ":0"),
    ]);
}

#[test]
fn invalid_field_expiry_commands_get_the_errors_of_redis() {
    let mut replica = Replica::new();
    let position = "-ERR Mandatory argument FIELDS is missing or not at the right position";
    let count = "-ERR The `numfields` parameter must match the number of arguments";
    replica.check(&[
        ("SET s x", "+OK"),
        ("HSET h a 1", ":1"),
        ("HTTL s FIELD x a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("HEXPIRE s x FIELDS 1 a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("HEXPIRE h x FIELDS 1 a", "-ERR value is not an integer or out of range"),
        ("HEXPIRE h -1 FIELDS 1 a", "-ERR invalid expire time, must be >= 0"),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 a", "-ERR invalid expire time in 'hpexpireat' command"),
        ("HPEXPIREAT h 70368744177663 FIELDS 1 a", "*1 :1"),
        ("HEXPIRE h 9223372036854775807 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
        ("HEXPIRE h 1 NX XX FIELDS 1 a", position),
        ("HEXPIRE h 1 FIELDS 0 a", "-ERR Parameter `numFields` should be greater than 0"),
        ("HEXPIRE h 1 FIELDS 2 a", count),
        ("HPERSIST h FIELDS x a", "-ERR Number of fields must be a positive integer"),
        ("HPERSIST h 1 a b", position),
        ("HTTL h FIELDS 1 a b", count),
    ]);
}

#[test]
fn scans_and_random_fields_have_the_options_of_redis_7_4() {
    let mut replica = Replica::new();
    replica.check(&[
        ("HSET h a 1 b 2", ":2"),
        ("HSCAN h 0 NOVALUES", "*2 $1 0 *2 $1 a $1 b"),
        ("HSCAN h 7 MATCH b COUNT 1", "*2 $1 0 *2 $1 b $1 2"),
        ("SADD s a", ":1"),
        ("SSCAN s 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
        ("HSCAN missing 0 NOPE", "*2 $1 0 *0"),
        ("HSCAN h x", "-ERR invalid cursor"),
        ("HRANDFIELD h 9 WITHVALUES", "&2 $1 a $1 1 $1 b $1 2"),
        ("SADD n 10 9 -1", ":3"),
        ("SMEMBERS n", "~3 $2 -1 $1 9 $2 10"),
    ]);
}

#[test]
fn a_scan_of_a_set_that_changes_returns_every_member_that_stays() {
    let mut replica = Replica::new();
    for member in 0..1_000 {
        replica.ask(&format!("SADD s stays{member}"));
    }
    let mut cursor = "0".to_owned();
    let mut seen = BTreeSet::new();
    let mut round = 0;
    loop {
        let page = replica.ask(&format!("SSCAN s {cursor} COUNT 50"));
        let words: Vec<_> = page.split(' ').collect();
        assert!(words.len() < 200, "{page}");
        seen.extend(words.iter().filter(|word| word.starts_with("stays")).map(|word| (*word).to_owned()));
        round += 1;
        for member in 0..50 {
            replica.ask(&format!("SADD s comes{round}-{member}"));
            replica.ask(&format!("SREM s comes{}-{member}", round - 1));
        }
        cursor = words[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), 1_000);
    assert!((15..40).contains(&round), "{round} pages");
}

#[test]
fn any_member_may_be_chosen() {
    let mut replica = Replica::new();
    for members in ["a b c d e".to_owned(), (0..200).map(|n| format!("m{n}")).collect::<Vec<_>>().join(" ")] {
        let size = members.split(' ').count();
        replica.ask("DEL s h");
        replica.ask(&format!("SADD s {members}"));
        let pairs = members.replace(' ', " x ");
        replica.ask(&format!("HSET h {pairs} x"));
        for question in ["SRANDMEMBER s", "HRANDFIELD h"] {
            let chosen: BTreeSet<_> = (0..size * 12).map(|_| replica.ask(question)).collect();
            assert_eq!(chosen.len(), size, "{question}");
        }
        assert_eq!(replica.ask("SRANDMEMBER s -300").split(' ').count(), 601);
        let some = replica.ask("SRANDMEMBER s 4");
        assert_eq!(some.split(' ').skip(2).step_by(2).collect::<BTreeSet<_>>().len(), 4);
        let popped: BTreeSet<_> = (0..size).map(|_| replica.ask("SPOP s")).collect();
        assert_eq!((popped.len(), replica.ask("SPOP s")), (size, "_".to_owned()));
    }
}

#[test]
fn reads_that_exceed_the_budget_or_the_reply_size_are_rejected() {
    let mut replica = Replica::new();
    replica.ask("SADD s a");
    for line in ["SRANDMEMBER s -1000000000", "HRANDFIELD h -1000000000"] {
        replica.ask("HSET h a 1");
        assert!(replica.ask(line).starts_with("-ERR so many members"), "{line}");
    }
    assert!(replica.ask(&format!("HSET h a {}", "x".repeat(1 << 20))).starts_with(':'));
    assert!(replica.ask("HRANDFIELD h -1025 WITHVALUES").starts_with("-ERR the result would have"));

    let mut replica = Replica::at(crate::ClusterVersion::V3);
    let value = vec![b'x'; 15 << 20];
    for field in [b"a", b"b", b"c", b"d", b"e"] {
        replica.call(&[b"HSET", b"h", field, &value]);
    }
    assert!(replica.ask("HGETALL h").starts_with("-ERR the result would have"));
    assert!(replica.ask("HKEYS h").starts_with("*5 "));
    assert!(replica.ask("HRANDFIELD h -5 WITHVALUES").starts_with("-ERR the result would have"));
}

#[test]
#[ignore = "slow"]
fn the_first_write_after_a_snapshot_copies_little_of_a_large_collection() {
    let mut replica = Replica::new();
    for first in (0..100_000).step_by(1_000) {
        let fields: Vec<_> =
            (first..first + 1_000).map(|field| format!("{} f{field}", field % 977)).collect();
        replica.ask(&format!("HSET h x {} x", fields.join(" ")));
        replica.ask(&format!("ZADD z {}", fields.join(" ")));
    }
    for line in ["HSET h f7 w", "HSET h new w", "HDEL h f8", "ZADD z 5000 f77", "ZREM z f78"] {
        let frozen = replica.machine.snapshot().unwrap();
        let copied = allocation_counter::measure(|| drop(replica.ask(line)));
        assert!(copied.bytes_total < 64 << 10, "{line}: {copied:?}");
        drop(frozen);
    }
}

#[test]
fn hsetex_sets_fields_with_a_condition_and_a_ttl() {
    Replica::new().check(&[
        ("HSETEX h FXX FIELDS 1 a 1", ":0"),
        ("HSETEX h FNX PX 500 FIELDS 2 a 1 b 2", ":1"),
        ("HSETEX h FNX FIELDS 2 c 3 a 4", ":0"),
        ("HSETEX h FIELDS 2 a 5 c 6 KEEPTTL", ":1"),
        ("HSETEX h FXX FIELDS 1 b 7", ":1"),
        ("HPTTL h FIELDS 3 a b c", "*3 :500 :-1 :-1"),
        ("HSETEX h PXAT 1 FIELDS 2 a 8 new 9", ":1"),
        ("HGETALL h", "%2 $1 b $1 7 $1 c $1 6"),
        (
            "HSETEX h EX 1 KEEPTTL FIELDS 1 a 1",
            "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
        ),
        ("HSETEX h FNX FXX FIELDS 1 a 1", "-ERR Only one of FXX or FNX arguments can be specified"),
        ("HSETEX h FIELDS 2 a 1", "-ERR wrong number of arguments"),
        ("HSETEX h FIELDS 0 a 1", "-ERR invalid number of fields"),
        ("HSETEX h FIELDS 1 a 1 b", "-ERR unknown argument: b"),
    ]);
}

#[test]
fn hgetex_and_hgetdel_return_the_values_before_they_change_the_fields() {
    Replica::new().check(&[
        ("HSET h a 1 b 2 c 3", ":3"),
        ("HGETEX h PX 500 FIELDS 3 a b missing", "*3 $1 1 $1 2 _"),
        ("HGETEX h FIELDS 1 a", "*1 $1 1"),
        ("HGETEX h FIELDS 2 b c PERSIST", "*2 $1 2 $1 3"),
        ("HPTTL h FIELDS 3 a b c", "*3 :500 :-1 :-1"),
        ("HGETEX h EX 0 FIELDS 2 a a", "*2 $1 1 _"),
        ("HGETEX h EX 1 FIELDS 1", "-ERR wrong number of arguments"),
        ("HGETEX h EX 1 FIELDS", "-ERR wrong number of arguments for 'hgetex' command"),
        ("HGETEX h EX -1 FIELDS 1 b", "-ERR invalid expire time, must be >= 0"),
        ("HGETDEL h FIELDS 2 b", "-ERR The `numfields` parameter must match the number of arguments"),
        ("HGETDEL h FIELDS 3 b b c", "*3 $1 2 _ $1 3"),
        ("HGETDEL h FIELDS 1 b", "*1 _"),
        ("EXISTS h", ":0"),
    ]);
}
