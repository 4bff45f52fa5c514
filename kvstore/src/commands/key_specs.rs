//! Redis' key specifications: what a command does to each of its keys.
//!
//! From cluster version 4 on, the state machine checks the calls of scripts against these flags. Changing the
//! [`Permission`] that an existing command requires therefore needs a new cluster version.

use super::{Command, Flags};
use crate::resp::is;

/// Access to a key, as a pattern grants it (`%R~`, `%W~`, `~`) or as a command requires it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permission {
    pub(crate) read: bool,
    pub(crate) write: bool,
}

impl Permission {
    /// Any matching pattern is enough: `EXISTS` and `STRLEN` return metadata only.
    const ANY: Self = Self { read: false, write: false };
    pub(crate) const READ: Self = Self { read: true, write: false };
    pub(crate) const WRITE: Self = Self { read: false, write: true };
    pub(crate) const READ_WRITE: Self = Self { read: true, write: true };

    pub(crate) const fn includes(self, required: Self) -> bool {
        (self.read || !required.read) && (self.write || !required.write)
    }
}

/// The flags of one key specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyFlags {
    /// As `COMMAND INFO` reports them.
    pub(crate) names: &'static [&'static str],
    /// `access` requires read permission; `insert`, `update` and `delete` require write permission.
    pub(crate) requires: Permission,
}

const fn flags(names: &'static [&'static str], requires: Permission) -> KeyFlags {
    KeyFlags { names, requires }
}

const METADATA: KeyFlags = flags(&["RO"], Permission::ANY);
const READ: KeyFlags = flags(&["RO", "access"], Permission::READ);
const READ_AND_CACHE: KeyFlags = flags(&["RW", "access"], Permission::READ);
const CREATE: KeyFlags = flags(&["OW", "insert"], Permission::WRITE);
const OVERWRITE: KeyFlags = flags(&["OW", "update"], Permission::WRITE);
const REMOVE: KeyFlags = flags(&["RM", "delete"], Permission::WRITE);
const INSERT: KeyFlags = flags(&["RW", "insert"], Permission::WRITE);
const UPDATE: KeyFlags = flags(&["RW", "update"], Permission::WRITE);
const DELETE: KeyFlags = flags(&["RW", "delete"], Permission::WRITE);
const READ_AND_INSERT: KeyFlags = flags(&["RW", "access", "insert"], Permission::READ_WRITE);
const READ_AND_UPDATE: KeyFlags = flags(&["RW", "access", "update"], Permission::READ_WRITE);
const READ_AND_DELETE: KeyFlags = flags(&["RW", "access", "delete"], Permission::READ_WRITE);
/// The options decide, see [`Call::key_specs`].
const VARIABLE: KeyFlags = flags(&["RW", "access", "update", "variable_flags"], Permission::READ_WRITE);
/// A shard channel, which is routed like a key.
const NOT_KEY: KeyFlags = flags(&["not_key"], Permission::ANY);

/// What a command does to its keys. [`Keys`](super::Keys) says where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeySpecs {
    /// Applies to the first key, and to all keys if `others` is `None`.
    pub(crate) first: KeyFlags,
    pub(crate) others: Option<KeyFlags>,
}

impl KeySpecs {
    /// The specifications of the command `name`. `subcommand` is ignored if it has no subcommands.
    pub(crate) fn of(name: &str, subcommand: &[u8], command_flags: Flags) -> Self {
        let all = |first| Self { first, others: None };
        let two = |first, others| Self { first, others: Some(others) };
        match name {
            "exists" | "hexists" | "hlen" | "hstrlen" | "llen" | "memory" | "object" | "scard"
            | "sismember" | "strlen" | "touch" | "type" | "watch" | "xlen" | "zcard" => all(METADATA),
            "xreadgroup" => all(READ),
            "pfcount" => all(READ_AND_CACHE),
            "msetnx" | "setnx" => all(CREATE),
            "mset" | "psetex" | "restore" | "setex" => all(OVERWRITE),
            "del" | "unlink" => all(REMOVE),
            "append" | "hsetnx" | "linsert" | "lpush" | "lpushx" | "pfadd" | "rpush" | "rpushx" | "sadd" => {
                all(INSERT)
            }
            "xgroup" if is(subcommand, "CREATE") || is(subcommand, "CREATECONSUMER") => all(INSERT),
            "xgroup" if is(subcommand, "DESTROY") || is(subcommand, "DELCONSUMER") => all(DELETE),
            "expire" | "expireat" | "geoadd" | "hexpire" | "hexpireat" | "hmset" | "hpersist"
            | "hpexpire" | "hpexpireat" | "hset" | "lset" | "persist" | "pexpire" | "pexpireat"
            | "setrange" | "xack" | "xadd" | "xclaim" | "xgroup" | "xsetid" | "zadd" => all(UPDATE),
            "hdel" | "lrem" | "ltrim" | "srem" | "xautoclaim" | "xdel" | "xtrim" | "zrem"
            | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore" => all(DELETE),
            "blmpop" | "blpop" | "brpop" | "bzmpop" | "bzpopmax" | "bzpopmin" | "getdel" | "lmpop"
            | "lpop" | "rpop" | "spop" | "zmpop" | "zpopmax" | "zpopmin" => all(READ_AND_DELETE),
            "bitfield" | "set" => all(VARIABLE),
            "bitop" | "geosearchstore" | "sdiffstore" | "sinterstore" | "sunionstore" | "zdiffstore"
            | "zinterstore" | "zrangestore" | "zunionstore" => two(OVERWRITE, READ),
            "copy" | "georadius" | "georadiusbymember" | "sort" => two(READ, OVERWRITE),
            "blmove" | "brpoplpush" | "lmove" | "rpoplpush" | "smove" => two(READ_AND_DELETE, INSERT),
            "rename" => two(READ_AND_DELETE, OVERWRITE),
            "renamenx" => two(READ_AND_DELETE, CREATE),
            "pfmerge" => two(READ_AND_INSERT, READ),
            _ if command_flags.has(Flags::PUBSUB) => all(NOT_KEY),
            _ if command_flags.has(Flags::READONLY) => all(READ),
            // The strictest flags, so that a write command that is missing above fails closed.
            _ => all(READ_AND_UPDATE),
        }
    }
}

/// A command with its arguments, whether a client sent it or a script calls it.
pub(crate) struct Call<'c, A> {
    /// For a subcommand: its keys and flags under the name of its container.
    pub(crate) command: &'c Command,
    /// The number of arguments, including the name.
    pub(crate) len: usize,
    /// Returns the argument at a position below `len`.
    pub(crate) argument: A,
}

impl<'a, A: Fn(usize) -> &'a [u8]> Call<'_, A> {
    /// The argument at `position`; empty if there is none.
    pub(crate) fn get(&self, position: usize) -> &'a [u8] {
        if position < self.len { (self.argument)(position) } else { b"" }
    }

    /// The position and the flags of each key, in no particular order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (usize, KeyFlags)> {
        let (keys, specs) = (self.command.keys, self.key_specs());
        let flags = move |position| specs.others.filter(|_| position != keys.first).unwrap_or(specs.first);
        let positions = keys.places(self.len, &self.argument);
        positions.map(move |position| (position, flags(position))).filter(|(_, flags)| *flags != NOT_KEY)
    }

    /// The specifications, with variable flags resolved.
    fn key_specs(&self) -> KeySpecs {
        let first = match self.command.name {
            "set" if (3..self.len).any(|position| is(self.get(position), "GET")) => READ_AND_UPDATE,
            "set" => OVERWRITE,
            "bitfield" if self.is_read_only_bitfield() => READ,
            "bitfield" => READ_AND_UPDATE,
            name => return KeySpecs::of(name, self.get(1), self.command.flags),
        };
        KeySpecs { first, others: None }
    }

    fn is_read_only_bitfield(&self) -> bool {
        let mut position = 2;
        while position < self.len {
            position += match self.get(position) {
                operation if is(operation, "GET") => 3,
                operation if is(operation, "OVERFLOW") => 2,
                _ => return false,
            };
        }
        position == self.len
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
