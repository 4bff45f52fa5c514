//! Command metadata, and lookup by name.

use kvstore_resp::is;

use super::{flags::Flags, keys::Keys};

/// One command, as clients see it.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Its name, in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative arity `-n` means at least `n`.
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
    #[inline]
    pub const fn takes(&self, args: usize) -> bool {
        if self.arity < 0 { args >= self.arity.unsigned_abs() } else { args == self.arity.unsigned_abs() }
    }

    /// Whether it may change anything.
    #[inline]
    pub const fn changes(&self) -> bool {
        self.flags.has(Flags::WRITE.and(Flags::ADMIN))
    }

    /// Whether it reads keys that its arguments do not name, as `SORT` does for patterns after `BY` and
    /// `GET`.
    pub(crate) fn reads_by_pattern<'a>(&self, arguments: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
        let is_pattern = |(option, argument): (&[u8], &[u8])| {
            (is(option, "BY") || is(option, "GET")) && argument.contains(&b'*')
        };
        self.name.starts_with("sort") && arguments.clone().zip(arguments.skip(1)).any(is_pattern)
    }

    /// The names of its flags.
    pub fn flags(&self) -> Vec<&'static str> {
        self.flags.names().collect()
    }
}

/// Finds commands by name, ignoring case.
#[derive(Debug)]
pub struct Names(Vec<(Number, usize)>);

/// A name of at most 24 bytes, packed into integers for fast comparison.
type Number = [u64; 3];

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
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        let number = as_number(name)?;
        // Few names share their first eight bytes, so the search compares only those.
        let first = self.0.partition_point(|(name, _)| name[0] < number[0]);
        let mut similar = self.0.iter().skip(first).take_while(|(name, _)| name[0] == number[0]);
        similar.find(|(name, _)| *name == number).map(|(_, index)| *index)
    }
}

/// Packs a name in lower case; `None` if it is too long.
fn as_number(name: &[u8]) -> Option<Number> {
    let mut padded = [[0; 8]; 3];
    let bytes = padded.as_flattened_mut();
    bytes.get_mut(..name.len())?.copy_from_slice(name);
    bytes.make_ascii_lowercase();
    Some(padded.map(u64::from_be_bytes))
}
