//! Generates random commands from templates.
//!
//! | template | expands to |
//! |---|---|
//! | `SET` | the word, in random case |
//! | `key` | an argument of that kind, see [`Random::argument`] |
//! | `[ NX \| XX ]` | zero or one of these |
//! | `[ NX \| XX ]*` | zero to three of these |
//! | `[ key ]+` | one to four of these |
//! | `[ key ]++` | one to 200 of these |

use std::time::SystemTime;

use fastrand::Rng;
use kvstore_testkit::wire::Command;

const KEYS: &[&[u8]] = &[
    b"a",
    b"b",
    b"c",
    b"k1",
    b"k2",
    b"{t}x",
    b"{t}y",
    b"",
    b"\x00\xff\r\n\x80",
    b"with space",
    b"*",
    b"[a-z]",
    b"\\",
    b"user:1",
    b"user:2",
    b"USER:1",
    b"h?llo",
];

const VALUES: &[&[u8]] = &[
    b"",
    b"0",
    b"1",
    b"-1",
    b"10",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"9223372036854775808",
    b"007",
    b" 1",
    b"1 ",
    b"+1",
    b"-0",
    b"1.5",
    b"1e3",
    b"0x10",
    b"1\x00",
    b"nan",
    b"hello",
    b"hallo welt",
    b"\x00\x01\xff",
    b"\r\n",
    b"OK",
    b"$-1\r\n",
    b"123456789012345678901234567890",
    b"\xff\xff\xff",
    b"\x0f\xf0\x00\x00\x00\x00\x00\x00\x00\x80",
    b"the quick brown fox jumps over the lazy dog, twice: the quick brown fox jumps",
];

const INTEGERS: &[&str] = &[
    "0",
    "1",
    "-1",
    "2",
    "7",
    "-7",
    "100",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775806",
    "x",
    "",
    "1.5",
    "18446744073709551616",
    " 1",
    "00",
];

const FLOATS: &[&str] = &[
    "0",
    "1",
    "-1",
    "0.1",
    "-0.1",
    "1.5",
    "3.14159",
    "1e3",
    "1e-3",
    "1.5e-10",
    "100000000000000000000",
    "0.00000000000000001",
    "9007199254740993",
    "-9223372036854775808",
    "0x1F",
    ".5",
    "5.",
    "inf",
    "-inf",
    "nan",
    "1e5000",
    "x",
    "",
    " 1",
    "1 ",
    "123456789.123456789",
    "2.2250738585072014e-308",
    "99999999999999999999.99999999999999999",
];

const PATTERNS: &[&[u8]] = &[
    b"*",
    b"a",
    b"?",
    b"user:*",
    b"*1",
    b"[ab]",
    b"[a-c]",
    b"[^a]",
    b"\\*",
    b"h?llo",
    b"**",
    b"",
    b"[",
    b"[a",
    b"\\",
    b"[c-a]",
    b"*:?",
    b"[\\]]",
    b"u[s-t]er:*",
    b"[^",
    b"*\x80*",
    b"{t}*",
];

/// A deterministic command generator.
pub(crate) struct Random(Rng);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Rng::with_seed(seed))
    }

    /// Returns `true` with probability `1 / times`.
    pub(crate) fn one_in(&mut self, times: u32) -> bool {
        self.0.u32(..times) == 0
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.usize(..end)
    }

    pub(crate) fn pick<'a, T: ?Sized>(&mut self, from: &[&'a T]) -> &'a T {
        from[self.0.usize(..from.len())]
    }

    /// Expands `template`, and occasionally inserts, replaces or removes an argument. `ZADD index` is never
    /// mutated, so that all members of an index keep the same score.
    pub(crate) fn command(&mut self, template: &str) -> Command {
        let mut command = self.whole_command(template);
        if self.one_in(25) && !template.starts_with("ZADD index") {
            let at = 1 + self.below(command.len());
            let argument = self.argument("any");
            match self.below(3) {
                0 => command.insert(at.min(command.len()), argument),
                1 if at < command.len() => command[at] = argument,
                _ if at < command.len() => _ = command.remove(at),
                _ => command.push(argument),
            }
        }
        command
    }

    /// Expands `template` without mutations.
    pub(crate) fn whole_command(&mut self, template: &str) -> Command {
        let mut command = Vec::new();
        let parts: Vec<&str> = template.split_whitespace().collect();
        self.write(&parts, &mut command);
        command
    }

    fn write(&mut self, parts: &[&str], command: &mut Command) {
        let mut at = 0;
        while at < parts.len() {
            if parts[at] != "[" {
                command.push(self.argument(parts[at]));
                at += 1;
                continue;
            }
            let rest = &parts[at + 1..];
            let end = rest.iter().position(|part| part.starts_with(']')).expect("every bracket is closed");
            let times = match rest[end] {
                "]+" => 1 + self.below(4),
                "]++" => 1 + self.below(200),
                "]*" => self.below(4),
                _ => self.below(2),
            };
            let choices: Vec<&[&str]> = rest[..end].split(|part| *part == "|").collect();
            for _ in 0..times {
                let choice = self.pick(&choices);
                self.write(choice, command);
            }
            at += end + 2;
        }
    }

    fn argument(&mut self, kind: &str) -> Vec<u8> {
        match kind {
            "key" => self.pick(KEYS).to_vec(),
            // A sorted set whose members all have the same score.
            "index" => self.pick(&["{t}i", "{t}j"]).into(),
            // A field or member name.
            "name" if self.one_in(4) => self.argument("key"),
            "name" => self.0.u32(..300).to_string().into(),
            // Few list keys, so that most of them exist.
            "list" if self.one_in(20) => self.argument("key"),
            "list" => self.pick(&["l1", "l2", "l3"]).into(),
            "element" if self.one_in(3) => self.argument("value"),
            "element" => self.pick(&["x", "y", "z"]).into(),
            "value" if self.one_in(40) => vec![b'v'; self.below(5_000)],
            "value" | "short" => self.pick(VALUES).to_vec(),
            // The XXH3 hashes of the values "hello" and "", and an invalid hash.
            "digest" => self.pick(&["9555e8555c62dcfd", "9555E8555C62DCFD", "2d06800538d394c2", "2d"]).into(),
            "integer" if self.one_in(2) => self.0.i16(..).to_string().into(),
            "integer" => self.pick(INTEGERS).into(),
            "small" => self.0.i32(-12..60).to_string().into(),
            "float" if self.one_in(3) => format!("{}.{}", self.0.i16(..), self.0.u32(..)).into(),
            "float" => self.pick(FLOATS).into(),
            "score" if self.one_in(6) => self.argument("float"),
            "score" if self.one_in(2) => self.0.i8(-9..10).to_string().into(),
            "score" => format!("{}.{}", self.0.i8(..), self.0.u8(..)).into(),
            "weight" => self.pick(&["1", "2", "0.5", "-1", "0", "inf", "x", "1e300"]).into(),
            // `end` bounds a score range, and `edge` a lexicographical range.
            "end" if self.one_in(3) => {
                self.pick(&["-inf", "+inf", "(1", "(-2.5", "(x", "", "(", " 1", "x"]).into()
            }
            "end" => self.argument("score"),
            "edge" if self.one_in(3) => self.pick(&["-", "+", "[", "(", "", "x", "[-", "(1"]).into(),
            "edge" => [self.pick(&["[", "("]).as_bytes(), &self.argument("name")[..]].concat(),
            "longitude" => self.coordinate(180.0),
            "latitude" => self.coordinate(85.0),
            "town" => format!("t{}", self.0.u32(..60)).into(),
            "distance" if self.one_in(9) => self.argument("float"),
            "distance" => format!("{:.2}", 10_f64.powf(self.0.f64() * 4.0)).into(),
            "unit" if self.one_in(20) => self.pick(&["", "M", "Km", "yd"]).into(),
            "unit" => self.pick(&["m", "km", "km", "km", "ft", "mi"]).into(),
            "pattern" => self.pick(PATTERNS).to_vec(),
            // A `BY` or `GET` pattern of `SORT`.
            "about" if self.one_in(6) => self.argument("pattern"),
            "about" => self.pick(&["user:*", "k*", "*", "#", "*->1", "user:*->7", "*->", "nosort"]).into(),
            "type" => self.pick(&["string", "STRING", "hash", "set", "zset", "nonsense", ""]).into(),
            "bit" if self.one_in(20) => {
                self.pick(&["131071", "131072", "4294967296", "#1", "-1", "x"]).into()
            }
            "bit" => self.0.u32(..200).to_string().into(),
            "field" if self.one_in(10) => {
                self.pick(&["u64", "i65", "u0", "i", "x8", "U8", "8", "u-1"]).into()
            }
            "field" => format!("{}{}", self.pick(&["u", "i"]), self.0.u32(1..64)).into(),
            "place" if self.one_in(3) => format!("#{}", self.0.u32(..9)).into(),
            "place" => self.argument("bit"),
            // Times are far apart, so that it does not matter exactly when a server receives a command.
            "seconds" => self.time(1, 0),
            "millis" => self.time(1_000, 0),
            "moment" => self.time(1, now()),
            "moment-ms" => self.time(1_000, now()),
            // Streams use separate keys, because otherwise nearly every command would fail with `WRONGTYPE`.
            "stream" => self.pick(&["s1", "s2", "s3"]).into(),
            // Streams on which `XDEL` is never called.
            "whole" => self.pick(&["w1", "w2"]).into(),
            "group" => self.pick(&["g1", "g1", "g2", ""]).into(),
            "consumer" => self.pick(&["alice", "bob", "carol", ""]).into(),
            "sketch" => self.pick(&["p1", "p2", "p3", "p4"]).into(),
            // The millisecond part rarely increases, so that most `XADD` calls succeed.
            "next" => {
                self.pick(&["3-*", "3-*", "3-*", "3-*", "3-*", "3-*", "3-*", "3-*", "4-*", "id"]).into()
            }
            "id" if self.one_in(12) => self
                .pick(&[
                    "0",
                    "3",
                    "4",
                    "5-*",
                    "x",
                    "",
                    "-",
                    "+",
                    "3-",
                    " 3-+4",
                    "3-1-1",
                    "0-0",
                    "18446744073709551615-1",
                ])
                .into(),
            "id" => {
                format!("{}-{}", self.pick(&["0", "3", "3", "3", "3", "3", "4"]), self.0.u32(..25)).into()
            }
            "bound" if self.one_in(3) => self.pick(&["-", "+", "(", "(-", "(0", "(3-2", "(3-9"]).into(),
            "bound" => self.argument("id"),
            "any" => {
                // No small numbers: a TTL of a few seconds would expire in the middle of the test.
                let kind = self.pick(&["key", "pattern", "seconds", "NX", "GET", "DB"]);
                self.argument(kind)
            }
            word if word.starts_with(|first: char| first.is_ascii_lowercase()) => {
                panic!("unknown argument kind {word}")
            }
            word if self.one_in(5) => {
                let mut in_any_case = |byte: u8| if self.0.bool() { byte.to_ascii_lowercase() } else { byte };
                word.bytes().map(&mut in_any_case).collect()
            }
            word => word.into(),
        }
    }

    /// Most coordinates are close together.
    fn coordinate(&mut self, end: f64) -> Vec<u8> {
        if self.one_in(40) {
            return self.argument("float");
        }
        let most = if self.one_in(4) { end } else { 2.0 };
        format!("{:.6}", (self.0.f64() * 2.0 - 1.0) * most).into()
    }

    fn time(&mut self, unit: u64, from: u64) -> Vec<u8> {
        if self.one_in(6) {
            let others =
                ["0", "-1", "1", "x", "", "9223372036854775807", "9223372036854775", "-9223372036854775808"];
            // A TTL of one second or millisecond would expire in the middle of the test.
            return self
                .pick(if from == 0 { &["0", "-1", "x", "", "9223372036854775807"][..] } else { &others[..] })
                .into();
        }
        ((from + 10_000 + self.0.u64(..1_000_000) * 1_000) * unit).to_string().into()
    }
}

/// The Unix time in seconds.
fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("the clock is after 1970").as_secs()
}
