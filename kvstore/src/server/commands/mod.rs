//! The commands that the server itself answers, each one row beside its function, and the table of all commands.
//!
//! What belongs to one group of keys is carried out by that group's [state machine](crate::machine::operations). A command of
//! the same name here comes first: it asks all groups, and the state machine's own is what transactions and scripts call.

#![allow(clippy::unnecessary_wraps, reason = "every command has the same type")]

mod absent;
mod acl;
mod admin;
pub(super) mod backup;
pub(super) mod blocking;
mod client;
mod cluster;
mod command;
mod config;
mod connection;
mod databases;
mod diagnosis;
mod info;
mod keyspace;
mod members;
pub(super) mod pubsub;
pub(super) mod scripts;
mod sentinel;
mod since;
mod subcommands;
mod tracking;
pub(super) mod transaction;
pub(super) mod users;
mod wait;

use std::{ops::Deref, pin::Pin, sync::LazyLock};

use bytes::{Bytes, BytesMut};
use tokio::net::TcpStream;

pub use self::admin::{Outcome, Reason};
use self::{
    subcommands::{HELP, Subcommand},
    transaction::Transaction,
};
use super::{
    Session, Shared,
    repeats::Progress,
    writer::{Draft, WriteError},
};
use crate::{
    commands::{Command, Flags, Keys, Names},
    machine::operations::{self, Operation},
    resp::{Args, is},
};

/// What a command works with that the server answers.
pub struct Context<'a> {
    pub(super) shared: &'a Shared,
    pub(super) session: &'a mut Session,
    /// The command's, its name first.
    pub(super) args: Args<'a>,
    pub(super) transaction: &'a mut Transaction,
    /// Of the pipeline that the command is part of.
    pub(super) progress: &'a mut Progress,
    /// What the client is connected by, to see whether it is there.
    pub(super) client: &'a TcpStream,
    /// Where the reply goes, in version 3 of the protocol.
    pub(super) reply: &'a mut BytesMut,
    /// Where that goes which the client must have before any of it, in the same version.
    pub(super) ahead: &'a mut BytesMut,
}

impl Context<'_> {
    /// Has a group carry a command out for this client.
    async fn write(&mut self, group: usize, key: &[u8], draft: Draft) -> Result<Bytes, String> {
        self.propose(group, draft)
            .await
            .map_err(|error| self.shared.told(&error, group, key, self.session.door))
    }

    /// As [`write`](Self::write), for who tells the client himself what became of it.
    async fn propose(&mut self, group: usize, draft: Draft) -> Result<Bytes, WriteError> {
        let shared = self.shared;
        let written = shared.writers[group].write_one(draft, shared.settings.request_timeout).await;
        if written.as_ref().err().is_none_or(|error| !error.is_definite()) {
            self.progress.change();
        }
        written
    }
}

/// The reply is written, or this is the error for the client.
pub type Told = Result<(), String>;

/// What carries a command out.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// The group that its keys belong to: it is proposed if it writes, else read linearizably.
    Group(&'static Operation),
    /// This node, at once.
    Now(fn(&mut Context<'_>) -> Told),
    /// This node, after it has asked others.
    Later(for<'a> fn(&'a mut Context<'_>) -> Pin<Box<dyn Future<Output = Told> + Send + 'a>>),
    /// One of the others: this says which for these arguments.
    Chosen(fn(&Shared, Args<'_>) -> Run),
}

impl Run {
    /// What carries the command out with these arguments.
    pub(super) fn chosen(self, shared: &Shared, args: Args<'_>) -> Self {
        match self {
            Self::Chosen(choose) => choose(shared, args),
            Self::Group(operation) => Self::Group(operation.chosen(args)),
            run => run,
        }
    }
}

/// One command, and what carries it out.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// As clients see it.
    pub command: Command,
    /// What carries it out.
    pub run: Run,
    /// What its first argument can be, if that says what it does.
    subcommands: &'static [Subcommand],
}

impl Deref for Row {
    type Target = Command;

    fn deref(&self) -> &Command {
        &self.command
    }
}

impl Row {
    const fn new(name: &'static str, arity: isize, flags: Flags, run: Run, summary: &'static str) -> Self {
        Self::of(Command { name, arity, keys: Keys::NONE, flags, group: "server", summary }, run)
    }

    const fn of(command: Command, run: Run) -> Self {
        Self { command, run, subcommands: &[] }
    }

    const fn subcommands(mut self, subcommands: &'static [Subcommand]) -> Self {
        self.subcommands = subcommands;
        self
    }

    const fn group(mut self, group: &'static str) -> Self {
        self.command.group = group;
        self
    }

    const fn flags(mut self, flags: Flags) -> Self {
        self.command.flags = self.command.flags.and(flags);
        self
    }

    const fn keys(mut self, keys: Keys) -> Self {
        self.command.keys = keys;
        self
    }
}

impl Row {
    /// The subcommands as commands, with their full names, such as `client|list`.
    fn parts(&self) -> impl Iterator<Item = (String, Command)> {
        let full = |part: &Subcommand, command| (format!("{}|{}", self.name, part.name), command);
        let help = Command { flags: ALWAYS, ..HELP.command(&self.command) };
        let help = (!self.subcommands.is_empty()).then(|| full(&HELP, help));
        self.subcommands.iter().map(move |part| full(part, part.command(&self.command))).chain(help)
    }

    /// As Redis lists the command itself: of one that only has subcommands it says next to nothing.
    fn listed(&self) -> (String, Command) {
        let mut command = self.command;
        if !self.subcommands.is_empty() && !self.takes(1) {
            (command.flags, command.keys, command.group) = (Flags::NONE, Keys::NONE, "");
        }
        (self.name.to_owned(), command)
    }

    /// Whether the first argument is a subcommand, if it has to be one; else the error for the client.
    fn check_subcommand(&self, args: Args<'_>) -> Told {
        if self.subcommands.is_empty() || args.len() == 1 {
            return Ok(());
        }
        subcommands::find(self.name, self.subcommands, args).map(drop)
    }

    /// What is to be done: the subcommand that is named, or the command if it has none.
    pub(super) fn part(&self, args: Args<'_>) -> Command {
        let named = self.subcommands.iter().find(|part| is(args.get(1), part.name));
        named.map_or(self.command, |part| part.command(&self.command))
    }

    /// Like [`part`](Self::part), but under the container's name, by which key specs are looked up.
    fn resolved(&self, args: Args<'_>) -> Command {
        Command { name: self.name, ..self.part(args) }
    }
}

/// The flags of what a node answers whatever state its groups are in.
const ALWAYS: Flags = Flags::LOADING.and(Flags::STALE);

/// All commands: the server's own, and behind them those of the state machine that it does not answer itself.
pub static COMMANDS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let own = [
        absent::ROWS,
        acl::ROWS,
        admin::ROWS,
        backup::ROWS,
        client::ROWS,
        cluster::ROWS,
        command::ROWS,
        config::ROWS,
        connection::ROWS,
        databases::ROWS,
        diagnosis::ROWS,
        info::ROWS,
        keyspace::ROWS,
        members::ROWS,
        pubsub::ROWS,
        scripts::ROWS,
        sentinel::ROWS,
        transaction::ROWS,
        wait::ROWS,
    ];
    let mut rows = own.concat();
    let names = Names::of(rows.iter().map(|row| &row.command));
    let of_groups = operations::ALL.iter().filter(|operation| {
        !operation.command.name.is_empty() && names.find(operation.command.name.as_bytes()).is_none()
    });
    rows.extend(of_groups.map(|operation| {
        let may_wait = operation.command.flags.has(Flags::BLOCKING);
        let run = if may_wait { Run::Chosen(blocking::run) } else { Run::Group(operation) };
        Row::of(operation.command, run).subcommands(subcommands::of_operation(operation.command.name))
    }));
    rows
});

/// All commands and subcommands with their full names, as Redis lists them.
fn listed() -> impl Iterator<Item = (String, Command)> {
    COMMANDS.iter().flat_map(|row| [row.listed()].into_iter().chain(row.parts()))
}

/// The position in [`COMMANDS`] of the command with this name, in any case.
pub fn find(name: &[u8]) -> Option<usize> {
    static NAMES: LazyLock<Names> = LazyLock::new(|| Names::of(COMMANDS.iter().map(|row| &row.command)));
    NAMES.find(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        for (index, command) in COMMANDS.iter().enumerate() {
            assert_eq!(find(command.name.as_bytes()), Some(index), "{} is there twice", command.name);
            assert_eq!(find(command.name.to_uppercase().as_bytes()), Some(index));
            assert!(!command.summary.trim().is_empty() && command.arity != 0, "{}", command.name);
        }
        for name in ["", "ge", "gett", "a name that is much too long"] {
            assert_eq!(find(name.as_bytes()), None);
        }
        let names: BTreeSet<_> =
            operations::ALL.iter().map(|row| row.command.name).filter(|name| !name.is_empty()).collect();
        assert!(names.iter().all(|name| find(name.as_bytes()).is_some()));
    }
}
