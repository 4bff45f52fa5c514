//! The metadata of a subcommand.

use kvstore_engine::{Command, Flags, Keys};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Subcommand {
    /// In lower case.
    pub(crate) name: &'static str,
    /// The number of arguments, including the command and subcommand names. `-n` means at least `n`.
    pub(crate) arity: isize,
    /// The syntax of its other arguments, for `HELP`.
    pub(crate) usage: &'static str,
    pub(crate) summary: &'static str,
    /// Whether it changes the meaning of the connection's later commands.
    pub(crate) sets_context: bool,
    /// The flags that it has in addition to its container's.
    flags: Flags,
    keys: Keys,
}

/// Every command with subcommands has this one.
pub(crate) const HELP: Subcommand = Subcommand::new("help", 2, "", "Print this help");

impl Subcommand {
    pub(crate) const fn new(
        name: &'static str,
        arity: isize,
        usage: &'static str,
        summary: &'static str,
    ) -> Self {
        Self { name, arity, usage, summary, sets_context: false, flags: Flags::NONE, keys: Keys::NONE }
    }

    pub(crate) const fn flags(mut self, flags: Flags) -> Self {
        self.flags = flags;
        self
    }

    pub(crate) const fn admin(self) -> Self {
        self.flags(Flags::ADMIN)
    }

    pub(crate) const fn sets_context(mut self) -> Self {
        self.sets_context = true;
        self
    }

    /// Declares the argument after its name as a key.
    pub(crate) const fn of_key(mut self, flags: Flags) -> Self {
        self.flags = flags;
        self.keys = Keys::between(2, 2, 1);
        self
    }

    /// The subcommand as a standalone command. It inherits its container's flags, except those that differ
    /// between subcommands.
    pub(crate) fn command(self, container: &Command) -> Command {
        let inherited =
            container.flags.without(Flags::WRITE | Flags::READONLY | Flags::DENYOOM | Flags::ADMIN);
        let Self { name, arity, keys, summary, .. } = self;
        Command { name, arity, keys, flags: inherited.and(self.flags), group: container.group, summary }
    }
}
