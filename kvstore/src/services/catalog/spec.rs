//! The metadata of a command.

use std::ops::Deref;

use kvstore_engine::{Command, Flags, Keys};

use super::subcommand::{HELP, Subcommand};
use crate::{
    coordinator::{RequestError, invalid},
    resp::{Args, excerpt, is},
};

/// How the state of a connection affects a command. Unlike [`Flags`], these are not shown to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Traits(u16);

impl Traits {
    pub(crate) const NONE: Self = Self(0);
    /// It is served on the Sentinel port.
    pub(crate) const SENTINEL: Self = Self(1);
    /// It is allowed for a RESP2 subscriber, who cannot tell other replies from messages.
    pub(crate) const WHILE_SUBSCRIBED: Self = Self(1 << 1);
    /// It is executed at once inside `MULTI`.
    pub(crate) const NOT_QUEUED: Self = Self(1 << 2);
    /// `CLIENT PAUSE` does not delay it, so that an operator can log in and unpause.
    pub(crate) const NOT_PAUSED: Self = Self(1 << 3);
    /// It is answered before the users are loaded, which needs a majority. It touches no data, and shows an
    /// operator why the node is stuck.
    pub(crate) const DIAGNOSTIC: Self = Self(1 << 4);
    /// It changes the meaning of the connection's later commands.
    pub(crate) const SETS_CONTEXT: Self = Self(1 << 5);
    /// It does not use up a preceding `CLIENT CACHING`, which then applies to the next command.
    pub(crate) const KEEPS_CACHING: Self = Self(1 << 6);
    /// It subscribes or unsubscribes.
    pub(crate) const SUBSCRIPTION: Self = Self(1 << 7);
    /// It publishes a message.
    pub(crate) const PUBLISHES: Self = Self(1 << 8);
    /// It executes the queued transaction.
    pub(crate) const EXECUTES_QUEUE: Self = Self(1 << 9);
    /// Its argument selects the database.
    pub(crate) const SELECTS_DATABASE: Self = Self(1 << 10);
    /// It can change the connection's user.
    pub(crate) const AUTHENTICATES: Self = Self(1 << 11);
    /// It runs a script.
    pub(crate) const SCRIPT: Self = Self(1 << 12);
    /// It neither depends on earlier commands of its pipeline nor affects them, so it need not wait for them.
    pub(crate) const INDEPENDENT: Self = Self(1 << 13);

    pub(crate) const fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Whether at least one trait of `any` is set.
    pub(crate) const fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandSpec {
    /// Its position in the catalog.
    pub(crate) index: usize,
    pub(crate) command: Command,
    pub(crate) traits: Traits,
    pub(crate) subcommands: &'static [Subcommand],
}

impl Deref for CommandSpec {
    type Target = Command;

    fn deref(&self) -> &Command {
        &self.command
    }
}

impl CommandSpec {
    /// The subcommands, `HELP` included, with their full names such as `client|list`.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (String, Command)> {
        let help = Command { flags: Flags::LOADING | Flags::STALE, ..HELP.command(self) };
        let parts = self.subcommands.iter().map(|part| part.command(self));
        let parts = parts.chain((!self.subcommands.is_empty()).then_some(help));
        parts.map(|part| (format!("{}|{}", self.name, part.name), part))
    }

    /// The command as `COMMAND INFO` lists it. As in Redis, a pure container has no flags and no keys.
    pub(crate) fn listed(&self) -> (String, Command) {
        let mut command = self.command;
        if !self.subcommands.is_empty() && !self.takes(1) {
            command.flags = Flags::NONE;
            command.keys = Keys::NONE;
            command.group = "";
        }
        (self.name.to_owned(), command)
    }

    /// The name of the subcommand that `args` call, after checking its arity; empty if none is expected.
    pub(crate) fn subcommand(&self, args: Args<'_>) -> Result<&'static str, RequestError> {
        if self.subcommands.is_empty() || args.len() == 1 {
            return Ok("");
        }
        match self.subcommands.iter().chain([&HELP]).find(|known| is(args.get(1), known.name)) {
            Some(found) if found.command(self).takes(args.len()) => Ok(found.name),
            Some(found) => Err(RequestError::wrong_arity(&format!("{}|{}", self.name, found.name))),
            None => Err(invalid!(
                "unknown subcommand '{}'. Try {} HELP.",
                excerpt(args.get(1)),
                self.name.to_uppercase()
            )),
        }
    }

    /// The position in `subcommands` of the one that `args` call.
    pub(crate) fn subcommand_position(&self, args: Args<'_>) -> Option<usize> {
        self.subcommands.iter().position(|part| is(args.get(1), part.name))
    }

    fn called(&self, args: Args<'_>) -> Option<&Subcommand> {
        self.subcommands.iter().find(|part| is(args.get(1), part.name))
    }

    /// The flags and keys of the subcommand that `args` call, if any, under the container's name.
    pub(crate) fn resolved(&self, args: Args<'_>) -> Command {
        Command { name: self.name, ..self.called(args).map_or(self.command, |part| part.command(self)) }
    }

    /// The name in errors and in `ACL LOG`: `get`, `config|set`.
    pub(crate) fn full_name(&self, args: Args<'_>) -> String {
        let part = self.parts().find(|(_, part)| is(args.get(1), part.name));
        part.map_or_else(|| self.name.to_owned(), |(name, _)| name)
    }

    /// Whether it is answered before the node has loaded its users. Client libraries send `CLIENT SETINFO` when they
    /// connect, and a `-LOADING` there would also reject the commands that follow at once.
    pub(crate) fn is_diagnostic(&self, args: Args<'_>) -> bool {
        self.traits.has(Traits::DIAGNOSTIC) || self.called(args).is_some_and(|part| part.name == "setinfo")
    }

    pub(crate) fn sets_context(&self, args: Args<'_>) -> bool {
        self.traits.has(Traits::SETS_CONTEXT) || self.called(args).is_some_and(|part| part.sets_context)
    }

    /// The keys that it may read. A script declares its keys, but not how it uses them.
    pub(crate) fn read_keys<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let reads = self.flags.has(Flags::READONLY) || self.traits.has(Traits::SCRIPT);
        if reads { self.keys } else { Keys::NONE }.of(args)
    }
}
