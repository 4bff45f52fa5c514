//! The positions of keys among a command's arguments.

use std::{
    iter::{Chain, StepBy},
    ops::Range,
};

use kvstore_resp::{Args, is, number};

/// Where the keys are among a command's arguments: the first and last position and the step from one to the
/// next. A negative last position counts from the end; all zeros mean that there are no keys.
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
    /// For a command like `SORT`, whose `STORE` option names another key, where the options start; else 0.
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

    /// `numkeys` at this position, followed by that many key-value pairs.
    pub(crate) const fn counted_pairs(count_at: usize) -> Self {
        Self { step: 2, ..Self::counted(count_at) }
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
    #[inline]
    pub const fn is_none(self) -> bool {
        self.step == 0 && self.count_at == 0 && !self.has_streams
    }

    /// The keys among `args`.
    #[inline]
    pub fn of(self, args: Args<'_>) -> impl Iterator<Item = &[u8]> + use<'_> {
        self.positions(args.len(), |at| args.get(at)).map(move |at| args.get(at))
    }

    /// The positions of the keys among `len` arguments.
    pub fn positions<'a>(self, len: usize, argument: impl Fn(usize) -> &'a [u8]) -> Positions {
        let (first, end, step) = if self.count_at > 0 {
            let count = (self.count_at < len).then(|| argument(self.count_at)).and_then(number::integer);
            let count = count.and_then(|count| usize::try_from(count).ok());
            let first = self.count_at + 1;
            let step = self.step.max(1);
            (first, first.saturating_add(count.unwrap_or_default().saturating_mul(step)).min(len), step)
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
            Self { count_at: 1.., first: 1.., .. } => Some(self.first).filter(|at| *at < len),
            Self { options_at: 0, .. } => None,
            Self { options_at, .. } => stored(options_at, len, argument),
        };
        (first..end).step_by(step).chain(stored)
    }
}

/// The position of the destination key of `SORT` or `GEORADIUS`. Skips the values of other options, which
/// could be mistaken for `STORE`.
fn stored<'a>(options_at: usize, len: usize, argument: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
    let mut at = options_at;
    let mut found = None;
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

/// The position of the first key of `XREAD`. Skips option values, which could be mistaken for `STREAMS`.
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
pub(crate) type Positions = Chain<StepBy<Range<usize>>, std::option::IntoIter<usize>>;

#[cfg(test)]
mod tests {
    use super::*;
    use kvstore_resp::Parser;

    #[test]
    fn keys_are_found_wherever_a_command_has_them() {
        let keys = |keys: Keys, line: &str| {
            let mut buffer = format!("{line}\r\n").into_bytes();
            let mut parser = Parser::default();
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
            (Keys::counted_pairs(1), "msetex 2 a 1 b 2 ex 9", "a b"),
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
