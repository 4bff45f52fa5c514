//! The commands that the replicated state carries out, each one row beside its function.
//!
//! A row says how clients call the command, and under which code it stands in the log and in queries. Codes are written to
//! disks and sent to peers: a code never changes its meaning, and the code of an operation that is gone is never used again.
//!
//! | codes | |
//! |---|---|
//! | 1 to 13, 128 to 139 | level 1: the first release |
//! | 256 to 299 | [`strings`], [`keys`], [`expiry`], [`transactions`], [`databases`] |
//! | 300 to 349 | [`strings`], [`keys`], [`bits`], [`bitfield`], [`dump`], [`lcs`], [`object`], [`scan`], [`sort`] |
//! | 350 to 369 | [`scripts`] |
//! | 370 to 399, 400 to 419 | [`hashes`] and [`fields`], [`sets`] |
//! | 420 to 449 | [`lists`], [`queues`] and [`priority_queues`], [`blocking`] |
//! | 450 to 499 | [`sorted_sets`] with [`ranges`] and [`unions`], [`geo`] and [`geo_search`] |
//! | 500 to 539, 540 to 549 | [`streams`] and [`stream_facts`], [`consumer_groups`] and [`claims`], [`hyperloglog`] |
//! | 550 to 559 | [`publish`] |
//!
//! The next free code is the one behind the last of all files; two operations with one code do not compile.

#![allow(clippy::unnecessary_wraps, reason = "every operation has the same type")]

use std::sync::LazyLock;

use bytes::{BufMut, BytesMut};

use super::{
    Level, Refused, State,
    codec::{Code, Operands},
};
use crate::{
    commands::{Command, Flags, Keys, Names},
    resp::{Args, number, write},
};

/// A command that changes the state; writes its reply.
pub type Write = fn(&mut State, Operands<'_>, &mut BytesMut) -> Outcome;

/// A command that only reads; writes its reply.
pub type Read = fn(&State, Operands<'_>, &mut BytesMut) -> Outcome;

/// The reply is written, or the reason for a refusal is to be told instead.
pub type Outcome = Result<(), Refused>;

/// What an operation does to the state.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Changes it; must be proposed.
    Write(Write),
    /// Only reads it.
    Read(Read),
}

/// One operation.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// Its code, for ever.
    pub code: Code,
    /// What runs it.
    pub action: Action,
    /// The first level at which it is in use.
    pub since: Level,
    /// How clients call it; without a name if it is not theirs.
    pub command: Command,
    /// With so many operands, or more, it needs to know what time it is.
    timed_from: usize,
    /// Another row has the same code.
    is_alias: bool,
    /// What does the same if nothing is to be stored.
    reading: Option<&'static Self>,
}

impl Operation {
    const fn new(code: Code, action: Action, flags: Flags) -> Self {
        let command = Command { name: "", arity: 0, keys: Keys::NONE, flags, group: "string", summary: "" };
        let since = if code > 0xff { Level(2) } else { Level::FIRST };
        Self { code, action, since, command, timed_from: usize::MAX, is_alias: false, reading: None }
    }

    /// How clients call it: the name, how many arguments (itself included; negative: at least that many), where the keys are.
    const fn named(mut self, name: &'static str, arity: isize, keys: Keys) -> Self {
        (self.command.name, self.command.arity, self.command.keys) = (name, arity, keys);
        self
    }

    /// The same under another name.
    const fn alias(mut self, name: &'static str) -> Self {
        (self.command.name, self.is_alias) = (name, true);
        self
    }

    /// Redis' group of commands, if it is not that of the strings.
    const fn group(mut self, group: &'static str) -> Self {
        self.command.group = group;
        self
    }

    const fn flags(mut self, flags: Flags) -> Self {
        self.command.flags = self.command.flags.and(flags);
        self
    }

    /// It may store more than before.
    const fn stores(self) -> Self {
        self.flags(Flags::DENYOOM)
    }

    /// It writes only if a key stands behind the option `STORE`; this one does the same without it.
    const fn or_reads(mut self, reading: &'static Self) -> Self {
        self.reading = Some(reading);
        self.stores()
    }

    /// It gives a key a deadline, or asks for one, if it has so many operands.
    const fn timed_from(mut self, operands: usize) -> Self {
        self.timed_from = operands;
        self
    }

    const fn timed(self) -> Self {
        self.timed_from(0)
    }

    const fn summary(mut self, summary: &'static str) -> Self {
        self.command.summary = summary;
        self
    }

    /// The first level at which it is in use.
    pub const fn since(self) -> Level {
        self.since
    }

    /// What carries it out with these arguments: something that only reads, if that is enough.
    pub fn chosen(&'static self, args: Args<'_>) -> &'static Self {
        self.reading.filter(|_| self.command.keys.of(args).count() == 1).unwrap_or(self)
    }

    /// Whether it must say what time it is, with so many operands.
    pub const fn needs_time(&self, operands: usize) -> bool {
        operands >= self.timed_from
    }

    /// Whether it changes the state, and must be proposed.
    pub const fn is_write(&self) -> bool {
        matches!(self.action, Action::Write(_))
    }
}

const fn writes(code: Code, run: Write) -> Operation {
    Operation::new(code, Action::Write(run), Flags::WRITE)
}

const fn reads(code: Code, run: Read) -> Operation {
    Operation::new(code, Action::Read(run), Flags::READONLY)
}

/// The rows of a file: a constant for each, and the list of all. What is said of a row is also what `COMMAND DOCS` tells.
macro_rules! operations {
    ($($(#[doc = $line:literal])+ $name:ident = $operation:expr;)*) => {
        $($(#[doc = $line])+ pub const $name: Operation = $operation.summary(concat!($($line),+));)*

        /// All operations of this file.
        pub(super) const ROWS: &[Operation] = &[$($name),*];
    };
}

mod assembly;
pub mod bitfield;
pub mod bits;
pub mod blocking;
pub mod claims;
pub mod consumer_groups;
pub mod databases;
pub mod dump;
mod earth;
pub mod expiry;
pub mod fields;
mod float;
pub mod geo;
pub mod geo_search;
pub mod group;
pub mod hashes;
pub mod hyperloglog;
pub mod keys;
pub mod lcs;
pub mod lists;
mod long_double;
mod members;
pub mod object;
pub mod priority_queues;
pub mod publish;
pub mod queues;
pub mod ranges;
pub mod scan;
pub mod scripts;
pub mod sets;
pub mod sort;
pub mod sorted_sets;
pub mod stream_facts;
pub mod streams;
pub mod strings;
pub mod transactions;
pub mod unions;
pub mod users;

pub use self::{
    bitfield::*, bits::*, blocking::*, claims::*, consumer_groups::*, databases::*, dump::*, expiry::*,
    fields::*, geo::*, geo_search::*, group::*, hashes::*, hyperloglog::*, keys::*, lcs::*, lists::*,
    object::*, priority_queues::*, publish::*, queues::*, ranges::*, scan::*, scripts::*, sets::*, sort::*,
    sorted_sets::*, stream_facts::*, streams::*, strings::*, transactions::*, unions::*, users::*,
};

/// Removes all keys of the selected database.
#[deprecated = "it is `FLUSHDB`"]
pub const FLUSH: Operation = FLUSHDB;

/// The rows of all files.
#[allow(unused_qualifications, reason = "the names of all files are equal")]
const FILES: &[&[Operation]] = &[
    strings::ROWS,
    bits::ROWS,
    bitfield::ROWS,
    lcs::ROWS,
    keys::ROWS,
    scan::ROWS,
    object::ROWS,
    dump::ROWS,
    sort::ROWS,
    streams::ROWS,
    stream_facts::ROWS,
    consumer_groups::ROWS,
    claims::ROWS,
    hyperloglog::ROWS,
    expiry::ROWS,
    transactions::ROWS,
    scripts::ROWS,
    publish::ROWS,
    databases::ROWS,
    users::ROWS,
    group::ROWS,
    hashes::ROWS,
    fields::ROWS,
    sets::ROWS,
    lists::ROWS,
    queues::ROWS,
    blocking::ROWS,
    sorted_sets::ROWS,
    priority_queues::ROWS,
    ranges::ROWS,
    unions::ROWS,
    geo::ROWS,
    geo_search::ROWS,
];

const COUNT: usize = {
    let (mut count, mut file) = (0, 0);
    while file < FILES.len() {
        count += FILES[file].len();
        file += 1;
    }
    count
};

/// All operations.
pub static ALL: [Operation; COUNT] = {
    let mut all = [FILES[0][0]; COUNT];
    let (mut count, mut file) = (0, 0);
    while file < FILES.len() {
        let mut row = 0;
        while row < FILES[file].len() {
            all[count] = FILES[file][row];
            count += 1;
            row += 1;
        }
        file += 1;
    }
    all
};

/// An operation that this program knows.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    /// The first level at which it is in use.
    pub since: Level,
    /// What runs it.
    pub action: Action,
}

/// No code is as large.
const CODES: usize = 1024;

static BY_CODE: [Option<Known>; CODES] = {
    let mut table = [None; CODES];
    let mut at = 0;
    while at < COUNT {
        let Operation { code, action, since, is_alias, .. } = ALL[at];
        let code = code as usize;
        assert!(
            since.0 == Level::FIRST.0 || code > 0xff,
            "nodes of the first release know no such operation"
        );
        if !is_alias {
            assert!(table[code].is_none(), "two operations have one code");
            table[code] = Some(Known { since, action });
        }
        at += 1;
    }
    table
};

/// The operation with this code, if this program knows it.
pub fn known(code: Code) -> Option<&'static Known> {
    BY_CODE.get(code as usize)?.as_ref()
}

/// The operation that clients call so, in any case.
pub fn named(name: &[u8]) -> Option<&'static Operation> {
    static NAMES: LazyLock<Names> =
        LazyLock::new(|| Names::of(ALL.iter().map(|operation| &operation.command)));
    ALL.get(NAMES.find(name)?)
}

/// The least that a command takes.
const COMMAND_STEPS: u64 = 5;

impl State {
    /// Whether an operation is in use. Servers propose none before; it would be refused by every replica alike.
    pub(super) fn allow(&self, operation: &Known) -> Result<(), Refused> {
        if operation.since <= self.level {
            return Ok(());
        }
        let (since, level) = (operation.since, self.level);
        Err(Refused(format!(
            "ERR this operation is in use from level {since} on; the group is at level {level}"
        )))
    }

    pub(super) fn run(
        &mut self,
        operation: &Known,
        operands: Operands<'_>,
        reply: &mut BytesMut,
    ) -> Result<(), Refused> {
        self.allow(operation)?;
        self.work(COMMAND_STEPS);
        match operation.action {
            Action::Write(run) => run(self, operands, reply),
            Action::Read(run) => run(self, operands, reply),
        }
    }
}

/// The largest value, in bytes; a single command carries a little less, with all its arguments. It bounds the cost of every
/// operation on one key, the digest of an appended value too.
pub(super) const MAX_VALUE_BYTES: usize = 16 << 20;

/// How many bytes of values or keys one reply may hold.
pub const MAX_REPLY_BYTES: usize = 64 << 20;

/// A number that is not smaller than `least`; else the client is told this.
fn at_least(least: usize, text: &[u8], otherwise: &str) -> Result<usize, Refused> {
    let number = number::integer(text).and_then(|number| usize::try_from(number).ok());
    number.filter(|number| *number >= least).ok_or_else(|| Refused::new(otherwise))
}

/// Counts something that is done so many times and takes so many steps; an error says that it is too much for one command.
fn afford(state: &State, times: usize, steps: u64) -> Outcome {
    let steps = steps.saturating_mul(times as u64);
    if steps > state.steps() {
        return Err(Refused::new("ERR this would take too long; ask for less at once"));
    }
    state.work(steps);
    Ok(())
}

fn ok(reply: &mut BytesMut) -> Outcome {
    reply.put_slice(write::OK);
    Ok(())
}

/// Replies with a string, or a null.
fn write_string(reply: &mut BytesMut, string: Option<&[u8]>) {
    match string {
        Some(string) => write::bulk(reply, string),
        None => write::null(reply),
    }
}

pub(super) fn syntax_error() -> Refused {
    Refused::new("ERR syntax error")
}

pub(super) fn not_an_integer() -> Refused {
    Refused::new("ERR value is not an integer or out of range")
}

pub(super) fn too_long() -> Refused {
    Refused::new("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
}

#[cfg(test)]
mod tests;
