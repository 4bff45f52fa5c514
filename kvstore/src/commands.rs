//! Command metadata: name, arity, flags and key positions. The implementations are in the tables of the
//! [state machine](crate::machine::operations) and of the [server](crate::server::commands).

pub(crate) mod key_specs;

use std::{
    iter::{Chain, StepBy},
    ops::{BitOr, Range},
};

use self::key_specs::Call;
use crate::resp::{Args, is, number};

/// Where the keys are among a command's arguments: the first and last position and the step from one to the next. A
/// negative last position counts from the end; all zeros mean that there are no keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The first key's position; the command's name is at 0.
    pub first: usize,
    /// The last key's position; -1 is the last argument.
    pub last: isize,
    /// The distance between two keys.
    pub step: usize,
    /// The position of the `numkeys` argument, which the keys follow; 0 if there is none.
    pub count_at: usize,
    /// Where the options start if `STORE` can name another key, as in `SORT`; otherwise 0.
    pub options_at: usize,
    /// Whether the keys follow the `STREAMS` option, and are followed by as many IDs.
    pub has_streams: bool,
}

impl Keys {
    /// No keys.
    pub const NONE: Self = Self::between(0, 0, 0);
    /// One key, the first argument.
    pub const ONE: Self = Self::between(1, 1, 1);
    /// Two keys, the first arguments.
    pub const TWO: Self = Self::between(1, 2, 1);
    /// All arguments are keys.
    pub const ALL: Self = Self::between(1, -1, 1);
    /// All arguments but the last one are keys.
    pub const ALL_BUT_LAST: Self = Self::between(1, -2, 1);
    /// Alternating keys and values.
    pub const PAIRS: Self = Self::between(1, -1, 2);

    /// Keys after the `STREAMS` option, as in `XREAD`.
    pub const STREAMS: Self = Self { has_streams: true, ..Self::NONE };

    /// The keys from one position to another.
    pub const fn between(first: usize, last: isize, step: usize) -> Self {
        Self { first, last, step, count_at: 0, options_at: 0, has_streams: false }
    }

    /// `numkeys` at this position, followed by that many keys.
    pub const fn counted(count_at: usize) -> Self {
        Self { first: 0, last: 0, step: 0, count_at, options_at: 0, has_streams: false }
    }

    /// A destination key, then `numkeys` and that many source keys.
    pub const fn one_and_counted() -> Self {
        Self { count_at: 2, ..Self::ONE }
    }

    /// Adds the key after the `STORE` option; the options start at this position.
    #[must_use]
    pub const fn and_stored(mut self, options_at: usize) -> Self {
        self.options_at = options_at;
        self
    }

    /// Whether the command takes no keys.
    pub const fn is_none(self) -> bool {
        self.step == 0 && self.count_at == 0 && !self.has_streams
    }

    /// The keys among `args`.
    pub fn of(self, args: Args<'_>) -> impl Iterator<Item = &[u8]> + use<'_> {
        self.places(args.len(), |at| args.get(at)).map(move |at| args.get(at))
    }

    /// The positions of the keys among `len` arguments.
    pub fn places<'a>(self, len: usize, argument: impl Fn(usize) -> &'a [u8]) -> Places {
        let (first, end, step) = if self.count_at > 0 {
            let count = (self.count_at < len).then(|| argument(self.count_at)).and_then(number::integer);
            let count = count.and_then(|count| usize::try_from(count).ok());
            let first = self.count_at + 1;
            (first, first.saturating_add(count.unwrap_or_default()).min(len), 1)
        } else if self.has_streams {
            let first = streams(len, &argument);
            (first, first + (len - first) / 2, 1)
        } else if self.step == 0 {
            (0, 0, 1)
        } else if self.last < 0 {
            (self.first, (len + 1).saturating_sub(self.last.unsigned_abs()), self.step)
        } else {
            (self.first, (self.last.unsigned_abs() + 1).min(len), self.step)
        };
        let stored = match self {
            Self { count_at: 1.., step: 1.., .. } => Some(self.first).filter(|at| *at < len),
            Self { options_at: 0, .. } => None,
            Self { options_at, .. } => stored(options_at, len, argument),
        };
        (first..end).step_by(step).chain(stored)
    }
}

/// The position of the destination of `SORT` or `GEORADIUS`. Arguments of other options may look like `STORE`.
fn stored<'a>(options_at: usize, len: usize, argument: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
    let (mut at, mut found) = (options_at, None);
    while at < len {
        let option = argument(at);
        if is(option, "STORE") || is(option, "STOREDIST") {
            found = Some(at + 1);
        }
        let arguments = [("LIMIT", 2), ("BY", 1), ("GET", 1), ("STORE", 1), ("STOREDIST", 1)];
        let arguments = arguments.iter().find(|(word, _)| is(option, word)).map_or(0, |(_, count)| *count);
        at += 1 + arguments;
    }
    found.filter(|at| *at < len)
}

/// The position of the first key of `XREAD`. Arguments of other options may look like `STREAMS`.
fn streams<'a>(len: usize, argument: impl Fn(usize) -> &'a [u8]) -> usize {
    let mut at = 1;
    while at < len && !is(argument(at), "STREAMS") {
        let arguments = [("GROUP", 2), ("COUNT", 1), ("BLOCK", 1)];
        let arguments = arguments.iter().find(|(word, _)| is(argument(at), word));
        at += 1 + arguments.map_or(0, |(_, count)| *count);
    }
    len.min(at + 1)
}

/// A range of key positions, and possibly one more.
type Places = Chain<StepBy<Range<usize>>, std::option::IntoIter<usize>>;

/// Redis' command flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u16);

impl Flags {
    /// No flags.
    pub const NONE: Self = Self(0);
    /// It may change data.
    pub const WRITE: Self = Self(1);
    /// It reads data and changes none.
    pub const READONLY: Self = Self(1 << 1);
    /// It may add data, so it is rejected when memory or disk is full.
    pub const DENYOOM: Self = Self(1 << 2);
    /// It is an administrative command.
    pub const ADMIN: Self = Self(1 << 3);
    /// Scripts may not call it.
    pub const NOSCRIPT: Self = Self(1 << 4);
    /// It is allowed while the node is starting.
    pub const LOADING: Self = Self(1 << 5);
    /// It is allowed while the node's data may be stale.
    pub const STALE: Self = Self(1 << 6);
    /// It runs in constant or logarithmic time.
    pub const FAST: Self = Self(1 << 7);
    /// It cannot be part of a transaction.
    pub const NO_MULTI: Self = Self(1 << 8);
    /// The positions of its keys depend on its arguments.
    pub const MOVABLEKEYS: Self = Self(1 << 9);
    /// It is a Pub/Sub command.
    pub const PUBSUB: Self = Self(1 << 10);
    /// It may block the client.
    pub const BLOCKING: Self = Self(1 << 11);
    /// It is allowed before authentication.
    pub const NO_AUTH: Self = Self(1 << 12);

    const NAMES: [(Self, &str); 13] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::NO_AUTH, "no_auth"),
        (Self::FAST, "fast"),
        (Self::NO_MULTI, "no_multi"),
        (Self::MOVABLEKEYS, "movablekeys"),
    ];

    /// The union with `others`.
    #[must_use]
    pub const fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// These flags with `others` cleared.
    #[must_use]
    pub const fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// Whether at least one flag of `any` is set.
    pub const fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }

    /// The names that `COMMAND INFO` reports.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.into_iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

impl BitOr for Flags {
    type Output = Self;

    fn bitor(self, others: Self) -> Self {
        self.and(others)
    }
}

/// One command, as clients see it.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Its name, in lower case.
    pub name: &'static str,
    /// How many arguments it takes, the name included; negative: at least that many.
    pub arity: isize,
    /// Where the keys are.
    pub keys: Keys,
    /// Its flags.
    pub flags: Flags,
    /// Its group in Redis' documentation, for `COMMAND DOCS`.
    pub group: &'static str,
    /// One line for `COMMAND DOCS`.
    pub summary: &'static str,
}

impl Command {
    /// Whether it takes this many arguments, the name included.
    pub const fn takes(&self, args: usize) -> bool {
        if self.arity < 0 { args >= self.arity.unsigned_abs() } else { args == self.arity.unsigned_abs() }
    }

    /// Whether it may change anything.
    pub const fn changes(&self) -> bool {
        self.flags.has(Flags::WRITE.and(Flags::ADMIN))
    }

    /// Whether it reads keys that its arguments do not name, as `SORT` does for patterns after `BY` and `GET`.
    pub fn reads_by_pattern<'a>(&self, arguments: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
        let is_pattern = |(option, argument): (&[u8], &[u8])| {
            (is(option, "BY") || is(option, "GET")) && argument.contains(&b'*')
        };
        self.name.starts_with("sort") && arguments.clone().zip(arguments.skip(1)).any(is_pattern)
    }

    /// The command, called with `args`.
    pub(crate) fn call<'a>(&self, args: Args<'a>) -> Call<'_, impl Fn(usize) -> &'a [u8]> {
        Call { command: self, len: args.len(), argument: move |position| args.get(position) }
    }

    /// The names of its flags.
    pub fn flags(&self) -> Vec<&'static str> {
        self.flags.names().collect()
    }

    /// Redis' group of the command, for its documentation.
    pub const fn documentation_group(&self) -> &'static str {
        self.group
    }
}

/// Finds commands by their names, in any case.
#[derive(Debug)]
pub struct Names(Vec<(Number, usize)>);

/// A name of at most 24 bytes, packed into integers for fast comparison.
type Number = (u128, u64);

impl Names {
    /// Indexes these commands. If two have the same name, the first one is found.
    pub fn of<'a>(commands: impl IntoIterator<Item = &'a Command>) -> Self {
        let numbered = commands.into_iter().enumerate();
        let mut names: Vec<(Number, usize)> = numbered
            .filter(|(_, command)| !command.name.is_empty())
            .filter_map(|(index, command)| Some((as_number(command.name.as_bytes())?, index)))
            .collect();
        names.sort_unstable();
        names.dedup_by_key(|(name, _)| *name);
        Self(names)
    }

    /// The position of the command with this name.
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        let number = as_number(name)?;
        let at = self.0.binary_search_by_key(&number, |(name, _)| *name).ok()?;
        self.0.get(at).map(|(_, index)| *index)
    }
}

/// Packs a name in lower case; `None` if it is too long.
fn as_number(name: &[u8]) -> Option<Number> {
    let mut padded = [[0; 8]; 3];
    let bytes = padded.as_flattened_mut();
    bytes.get_mut(..name.len())?.copy_from_slice(name);
    bytes.make_ascii_lowercase();
    let [first, second, third] = padded.map(u64::from_be_bytes);
    Some((u128::from(first) << 64 | u128::from(second), third))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Parser;

    #[test]
    fn keys_are_found_wherever_a_command_has_them() {
        let keys = |keys: Keys, line: &str| {
            let (mut buffer, mut parser) = (format!("{line}\r\n").into_bytes(), Parser::default());
            parser.parse(&mut buffer).unwrap();
            let found = keys.of(parser.command(0, &buffer));
            found.map(|key| String::from_utf8_lossy(key).into_owned()).collect::<Vec<_>>().join(" ")
        };
        for (of, line, expected) in [
            (Keys::NONE, "ping a", ""),
            (Keys::ONE, "set a b c", "a"),
            (Keys::TWO, "copy a b replace", "a b"),
            (Keys::TWO, "copy a", "a"),
            (Keys::ALL, "del a b", "a b"),
            (Keys::ALL, "del", ""),
            (Keys::PAIRS, "mset a 1 b 2", "a b"),
            (Keys::between(2, -1, 1), "bitop and a b", "a b"),
            (Keys::counted(2), "eval x 2 a b c", "a b"),
            (Keys::counted(2), "eval x 9 a b", "a b"),
            (Keys::counted(2), "eval x -1 a", ""),
            (Keys::counted(2), "eval x", ""),
            (Keys::one_and_counted(), "zunionstore a 2 b c weights 1 2", "b c a"),
            (Keys::one_and_counted(), "zunionstore", ""),
            (Keys::ONE.and_stored(2), "sort a by store limit 0 1 Store b", "a b"),
            (Keys::ONE.and_stored(2), "sort a get b store", "a"),
            (Keys::ONE.and_stored(5), "georadiusbymember a store 1 km storedist b", "a b"),
            (Keys::STREAMS, "xread count 2 Streams a b 0 0", "a b"),
            (Keys::STREAMS, "xreadgroup group streams c noack streams a 0", "a"),
            (Keys::STREAMS, "xread streams a b 0", "a"),
            (Keys::STREAMS, "xread block streams", ""),
        ] {
            assert_eq!(keys(of, line), expected, "{line}");
        }
    }
}
