//! The typed calls that a server uses instead of parsing replies.

use std::time::Duration;

use bytes::Bytes;
use kvstore_resp::Parser;

use crate::{
    Awaited, CommandError, Cursor, HASH_SLOTS, Ready, Reply, Wait, codec, op,
    testing::{Replica, encoded},
};

#[test]
fn a_probe_reports_the_keys_that_are_ready_and_takes_nothing() {
    let mut replica = Replica::new();
    replica.check(&[
        ("RPUSH b 1", ":1"),
        ("RPUSH c 1 2", ":2"),
        ("XADD s 1 f v", "$3 1-0"),
        ("XGROUP CREATE s g 0", "+OK"),
    ]);
    let before = replica.machine.store().digest();
    let ready = |keys: &[(usize, usize)]| {
        Ok(keys.iter().map(|&(position, elements)| Ready { position, elements }).collect())
    };
    for (line, expected) in [
        ("blpop a 0", ready(&[])),
        ("blpop a b c 0", ready(&[(2, 1), (3, 2)])),
        ("BLMPOP 0 1 b left", ready(&[(3, 1)])),
        ("blmove a b left right 0", ready(&[])),
        ("xreadgroup group g c block 0 streams s >", ready(&[(7, 1)])),
        ("bzpopmin a 0", ready(&[])),
        ("bzpopmin b 0", Err(CommandError::WrongType)),
        ("blpop a x", Err(CommandError::invalid("timeout is not a float or out of range"))),
        ("del b", ready(&[])),
    ] {
        assert_eq!(
            replica.machine.database(0, None).probe(&line.split(' ').collect::<Vec<_>>()),
            expected,
            "{line}"
        );
    }
    assert_eq!(replica.machine.store().digest(), before);
}

#[test]
fn a_blocking_command_reports_its_timeout_its_keys_and_what_it_waits_for() {
    let wait = |millis: Option<u64>, keys: &[usize], awaits| {
        Some(Wait { timeout: millis.map(Duration::from_millis), keys: keys.into(), awaits })
    };
    for (line, expected) in [
        ("blpop a b 1.5", wait(Some(1_500), &[1, 2], Awaited::List)),
        ("blmove a b left left x", wait(None, &[1], Awaited::List)),
        ("blmpop 2 1 a left", wait(Some(2_000), &[3], Awaited::List)),
        ("bzpopmin a 0", wait(None, &[1], Awaited::SortedSet)),
        ("lpop a", None),
        ("xread streams block 0", None),
        ("xread count block block 7 streams a $", wait(Some(7), &[6], Awaited::Stream)),
        ("xread block", wait(None, &[], Awaited::Stream)),
        ("xreadgroup group block c streams a >", None),
        (
            "xreadgroup block 5 group g c block 6 streams a >",
            wait(Some(6), &[9], Awaited::ConsumerGroup("g".into())),
        ),
    ] {
        let mut buffer = format!("{line}\r\n").into_bytes();
        let mut parser = Parser::default();
        parser.parse(&mut buffer).unwrap();
        let args = parser.command(0, &buffer);
        assert_eq!(Wait::of(op::named(args.get(0)).unwrap(), args), expected, "{line}");
    }
}

#[test]
fn a_database_answers_typed_reads() {
    let mut replica = Replica::new();
    replica.check(&[("SET k v", "+OK"), ("XADD s 5-1 f v", "$3 5-1"), ("MOVE s 3", ":1")]);
    let [first, third, unused] = [0, 3, 7].map(|number| replica.machine.database(number, None));
    assert_eq!([first, third, unused].map(|database| database.key_count()), [1, 1, 0]);
    assert_eq!(first.watch(b"k"), crate::Watch::Present(first.store.revision()));
    assert_eq!(third.watch(b"k"), crate::Watch::Missing(first.store.revision()));
    assert_eq!((first.random_key(), unused.random_key()), (Some(Bytes::from("k")), None));
    assert_eq!((first.memory_usage(b"k"), first.memory_usage(b"s")), (Some(64), None));
    assert_eq!(third.last_stream_id(b"s"), Ok("5-1".into()));
    assert_eq!(first.last_stream_id(b"k"), Err(CommandError::WrongType));
    let page = third.scan(Cursor::at(0), HASH_SLOTS, [&b"TYPE"[..], b"stream"]).unwrap();
    assert_eq!((page.next, page.keys), (Cursor::at(HASH_SLOTS), vec![Bytes::from("s")]));
    assert_eq!(first.query(&op::EVALSHA_RO, [&[b'0'; 40][..], b"0"]), Err(CommandError::NoScript));
    assert_eq!(first.query(&op::DEL, [&b"k"[..]]), Err(CommandError::WriteInQuery));
}

#[test]
fn the_result_of_a_proposal_is_decoded() {
    let mut replica = Replica::new();
    assert_eq!(Reply::of(&replica.call(&[b"BLPOP", b"l", b"0"])), Reply::Null);
    assert_eq!(Reply::of(&replica.call(&[b"INCR", b"n"])), Reply::Integer(1));
    assert_eq!(
        Reply::of(&replica.apply(encoded(op::EXPIRE, &["n", "1"]))),
        Reply::Error(CommandError::ClockNotSet)
    );
    let incr = encoded(op::INCR, &["n"]);
    let get = encoded(op::MGET, &["n"]);
    let mut exec = |operands: &[&[u8]]| {
        replica.apply(codec::encoded(0, op::EXEC.code, operands.iter().copied()).freeze())
    };
    assert_eq!(Reply::of(&exec(&[b"1", b"0", b"n", b"0", &incr])), Reply::Null);
    let reply = exec(&[b"0", &incr, &get]);
    let Reply::Array(replies) = Reply::of(&reply) else { panic!("{reply:?}") };
    assert!(replies.eq([&b":2\r\n"[..], b"*1\r\n$1\r\n2\r\n"]));
}
