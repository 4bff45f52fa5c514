//! A replica for the tests of all operations, and what holds for values of all kinds.

mod budgets;

use bytes::Bytes;
use paxos::{ApplyCommand, Ballot, Chosen, ProposalId, StateMachine};
use proptest::prelude::*;

use super::{Action, MEMORY_USAGE, RAISE, TICK, named};
use crate::{
    machine::{
        Level, Machine,
        codec::{self, Facts},
    },
    resp::Parser,
};

/// A replica, and what time it is.
pub(super) struct Replica {
    pub(super) machine: Machine,
    pub(super) now: u64,
}

impl Replica {
    pub(super) fn new() -> Self {
        Self::at(Level::NEWEST)
    }

    fn at(level: Level) -> Self {
        let mut replica = Self { machine: Machine::default(), now: 1_000_000 };
        replica.apply(codec::encoded(0, RAISE.code, [level.to_string().as_bytes()]).freeze());
        replica
    }

    pub(super) fn apply(&mut self, payload: Bytes) -> Bytes {
        let slot = self.machine.applied().next();
        let command = ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload };
        let mut replies = Vec::new();
        self.machine.apply(Chosen { upto: slot, commands: &[command] }, &mut replies).unwrap();
        replies.remove(0)
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> Bytes {
        let operation = named(words[0]).unwrap();
        assert!(operation.command.takes(words.len()), "{:?}", words[0].escape_ascii().to_string());
        let facts = Facts { time: Some(self.now), ..Facts::default() };
        let payload = codec::encoded_with(facts, 0, operation.code, words[1..].iter().copied()).freeze();
        match operation.action {
            Action::Write(_) => self.apply(payload),
            Action::Read(_) => self.machine.query(payload),
        }
    }

    /// The reply in one line, with blanks for line breaks.
    pub(super) fn ask(&mut self, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let reply = self.call(&words);
        String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
    }

    pub(super) fn check(&mut self, asked: &[(&str, &str)]) {
        for (line, expected) in asked {
            assert_eq!(self.ask(line), *expected, "{line}");
        }
    }

    /// Removes what is gone at this time.
    pub(super) fn tick(&mut self) -> Bytes {
        let facts = Facts { time: Some(self.now), ..Facts::default() };
        self.apply(codec::encoded_with(facts, 0, TICK.code, []).freeze())
    }

    /// Another replica that gets a snapshot.
    fn restored(&self) -> Self {
        let mut bytes = Vec::new();
        self.machine.snapshot().unwrap().write_to(&mut bytes).unwrap();
        let mut machine = Machine::default();
        machine.restore(self.machine.applied(), &mut &bytes[..]).unwrap();
        Self { machine, now: self.now }
    }
}

/// A kind's name, how Redis stores a few members and many, and how they are made.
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
fn values_of_all_kinds_are_told_copied_carried_and_restored() {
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
fn what_stores_nothing_takes_no_entry_of_the_log() {
    for (line, is_write) in [
        ("SORT l", false),
        ("SORT l BY store", false),
        ("SORT l STORE k", true),
        ("GEORADIUS k 1 2 3 km", false),
        ("GEORADIUSBYMEMBER k a 3 km STOREDIST l", true),
    ] {
        let (mut buffer, mut parser) = (format!("{line}\r\n").into_bytes(), Parser::default());
        parser.parse(&mut buffer).unwrap();
        let args = parser.command(0, &buffer);
        assert_eq!(named(args.get(0)).unwrap().chosen(args).is_write(), is_write, "{line}");
    }
}

/// A command from three numbers.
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
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Whatever was written before, a replica that gets a snapshot has the same state, and goes on as the first one does.
    #[test]
    fn a_restored_replica_goes_on_like_the_others(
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
            let gone = ticks.then(|| first.tick());
            if let Some(second) = &mut second {
                second.now = first.now;
                prop_assert_eq!(second.call(&words), reply);
                prop_assert_eq!(ticks.then(|| second.tick()), gone);
                prop_assert_eq!(second.machine.digest(), first.machine.digest());
            }
        }
        prop_assert_eq!(first.restored().machine.digest(), first.machine.digest());
    }
}

#[test]
fn a_value_that_is_too_much_for_one_command_takes_nothing_away() {
    let mut replica = Replica::new();
    for thousand in 0..100_u32 {
        let members = (0..1_000).flat_map(|number| ["1".to_owned(), format!("{thousand}:{number}")]);
        let words: Vec<String> = ["ZADD".to_owned(), "many".to_owned()].into_iter().chain(members).collect();
        replica.call(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
    }
    replica.ask("RPUSH kept a b");
    let dumped = replica.call(&[b"DUMP", b"many"]);
    let start = dumped.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let payload = &dumped[start..dumped.len() - 2];
    let told = replica.call(&[b"RESTORE", b"kept", b"0", payload, b"REPLACE"]);
    assert_eq!(told.first(), Some(&b'-'), "{told:?}");
    assert_eq!(replica.ask("LRANGE kept 0 -1"), "*2 $1 a $1 b");
}
