//! Redis' key specifications: what a command does to each of its keys.
//!
//! From cluster version 4 on, the state machine checks the calls of scripts against these flags. Changing the
//! [`Permission`] that an existing command requires therefore needs a new cluster version.

use kvstore_resp::is;

use super::{command::Command, flags::Flags};

/// Access to a key, as a pattern grants it (`%R~`, `%W~`, `~`) or as a command requires it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// Reading the value.
    pub read: bool,
    /// Changing the key.
    pub write: bool,
}

impl Permission {
    /// Any matching pattern is enough. For commands that return only metadata, like `EXISTS` and `STRLEN`.
    const ANY: Self = Self { read: false, write: false };
    /// `%R~`
    pub const READ: Self = Self { read: true, write: false };
    /// `%W~`
    pub const WRITE: Self = Self { read: false, write: true };
    /// `~`
    pub const READ_WRITE: Self = Self { read: true, write: true };

    /// Whether this grants everything in `required`.
    pub const fn includes(self, required: Self) -> bool {
        (self.read || !required.read) && (self.write || !required.write)
    }
}

/// The flags of one key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFlags {
    /// As `COMMAND INFO` reports them.
    pub names: &'static [&'static str],
    /// `access` requires read permission; `insert`, `update` and `delete` require write permission.
    pub requires: Permission,
}

const fn flags(names: &'static [&'static str], requires: Permission) -> KeyFlags {
    KeyFlags { names, requires }
}

pub(crate) const METADATA: KeyFlags = flags(&["RO"], Permission::ANY);

pub(crate) const READ: KeyFlags = flags(&["RO", "access"], Permission::READ);

pub(crate) const READ_AND_CACHE: KeyFlags = flags(&["RW", "access"], Permission::READ);

pub(crate) const CREATE: KeyFlags = flags(&["OW", "insert"], Permission::WRITE);

pub(crate) const OVERWRITE: KeyFlags = flags(&["OW", "update"], Permission::WRITE);

pub(crate) const REMOVE: KeyFlags = flags(&["RM", "delete"], Permission::WRITE);

pub(crate) const INSERT: KeyFlags = flags(&["RW", "insert"], Permission::WRITE);

pub(crate) const UPDATE: KeyFlags = flags(&["RW", "update"], Permission::WRITE);

pub(crate) const DELETE: KeyFlags = flags(&["RW", "delete"], Permission::WRITE);

pub(crate) const READ_AND_INSERT: KeyFlags = flags(&["RW", "access", "insert"], Permission::READ_WRITE);

pub(crate) const READ_AND_UPDATE: KeyFlags = flags(&["RW", "access", "update"], Permission::READ_WRITE);

pub(crate) const READ_AND_DELETE: KeyFlags = flags(&["RW", "access", "delete"], Permission::READ_WRITE);

/// The command's options determine the actual flags.
pub(crate) const VARIABLE: KeyFlags =
    flags(&["RW", "access", "update", "variable_flags"], Permission::READ_WRITE);

pub(crate) const UPDATE_AND_DELETE: KeyFlags = flags(&["RW", "update", "delete"], Permission::WRITE);

/// Like [`VARIABLE`], for a command that can only delete.
pub(crate) const VARIABLE_DELETE: KeyFlags = flags(&["RW", "delete", "variable_flags"], Permission::WRITE);

/// A shard channel, which is routed like a key.
pub(crate) const NOT_KEY: KeyFlags = flags(&["not_key"], Permission::ANY);

/// What a command does to its keys. [`Keys`](super::Keys) says where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpecs {
    /// Applies to the first key, and to all keys if `others` is `None`.
    pub first: KeyFlags,
    /// Applies to the remaining keys.
    pub others: Option<KeyFlags>,
}

impl KeySpecs {
    pub(crate) const fn all(first: KeyFlags) -> Self {
        Self { first, others: None }
    }

    /// The default specifications, for a command that does not declare its own.
    pub(crate) const fn implied_by(flags: Flags) -> Self {
        Self::all(if flags.has(Flags::PUBSUB) {
            NOT_KEY
        } else if flags.has(Flags::READONLY) {
            READ
        } else {
            // The strictest flags, so that a write command without a declaration fails closed.
            READ_AND_UPDATE
        })
    }
}

/// A command with its arguments, whether a client sent it or a script calls it.
#[derive(Debug)]
pub struct Call<'c, A> {
    pub(crate) specs: KeySpecs,
    /// For a subcommand, this has the subcommand's keys and flags but the parent command's name.
    pub(crate) command: &'c Command,
    /// The number of arguments, including the name.
    pub(crate) len: usize,
    /// Returns the argument at a position below `len`.
    pub(crate) argument: A,
}

impl<'a, A: Fn(usize) -> &'a [u8]> Call<'_, A> {
    /// The argument at `position`; empty if there is none.
    pub fn get(&self, position: usize) -> &'a [u8] {
        if position < self.len { (self.argument)(position) } else { b"" }
    }

    /// The position and the flags of each key, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = (usize, KeyFlags)> {
        let keys = self.command.keys;
        let specs = self.specs;
        let flags = move |position| specs.others.filter(|_| position != keys.first).unwrap_or(specs.first);
        let positions = keys.positions(self.len, &self.argument);
        positions.map(move |position| (position, flags(position))).filter(|(_, flags)| *flags != NOT_KEY)
    }

    /// The first option of `SORT` that may read keys which the arguments do not name: `BY` or `GET`.
    pub(crate) fn sort_lookup(&self) -> Option<&'static str> {
        if !matches!(self.command.name, "sort" | "sort_ro") {
            return None;
        }
        let mut position = 2;
        while position + 1 < self.len {
            position += match self.get(position) {
                option if is(option, "GET") => return Some("GET"),
                option if is(option, "BY") && self.get(position + 1).contains(&b'*') => return Some("BY"),
                option if is(option, "BY") || is(option, "STORE") => 2,
                option if is(option, "LIMIT") => 3,
                _ => 1,
            };
        }
        None
    }
}
