//! Subcommands: their metadata, lookup, and `HELP`.

use bytes::BytesMut;

use crate::{
    commands::{Command, Flags, Keys},
    resp::{Args, is, write},
    server::texts::{shown, wrong_arity},
};

/// One subcommand.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subcommand {
    /// Its name, in lower case.
    pub(super) name: &'static str,
    /// How many arguments it takes, both names included; negative: at least that many.
    pub(super) arity: isize,
    /// The syntax of its other arguments, for `HELP`.
    pub(super) usage: &'static str,
    /// A one-line description.
    pub(super) summary: &'static str,
    /// The flags that it has in addition to its container's.
    flags: Flags,
    keys: Keys,
}

impl Subcommand {
    pub(super) const fn new(
        name: &'static str,
        arity: isize,
        usage: &'static str,
        summary: &'static str,
    ) -> Self {
        Self { name, arity, usage, summary, flags: Flags::NONE, keys: Keys::NONE }
    }

    pub(super) const fn flags(mut self, flags: Flags) -> Self {
        self.flags = flags;
        self
    }

    /// Marks it as administrative.
    pub(super) const fn admin(self) -> Self {
        self.flags(Flags::ADMIN)
    }

    /// Declares the argument after its name as a key.
    pub(super) const fn of_key(mut self, flags: Flags) -> Self {
        (self.flags, self.keys) = (flags, Keys::between(2, 2, 1));
        self
    }

    /// The subcommand as a standalone command. It inherits its container's flags, except those that differ
    /// between subcommands.
    pub(super) fn command(self, container: &Command) -> Command {
        let of_all = container.flags.without(WRITE | READ | Flags::DENYOOM | Flags::ADMIN);
        let flags = of_all.and(self.flags);
        let Self { name, arity, keys, summary, .. } = self;
        Command { name, arity, keys, flags, group: container.group, summary }
    }

    fn takes(&self, args: usize) -> bool {
        if self.arity < 0 { args >= self.arity.unsigned_abs() } else { args == self.arity.unsigned_abs() }
    }
}

/// Every command with subcommands has this one.
pub(super) const HELP: Subcommand = Subcommand::new("help", 2, "", "Print this help");

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const STORE: Flags = WRITE.and(Flags::DENYOOM);

const OBJECT: &[Subcommand] = &[
    Subcommand::new("encoding", 3, "<key>", "Return how Redis would store the value").of_key(READ),
    Subcommand::new("freq", 3, "<key>", "Not supported: accesses are not counted").of_key(READ),
    Subcommand::new("idletime", 3, "<key>", "Return 0: access times are not recorded").of_key(READ),
    Subcommand::new("refcount", 3, "<key>", "Return 1").of_key(READ),
];

const XGROUP: &[Subcommand] = &[
    Subcommand::new("create", -5, "<key> <group> <id|$> ...", "Create a group").of_key(STORE),
    Subcommand::new("createconsumer", 5, "<key> <group> <consumer>", "Create a consumer").of_key(STORE),
    Subcommand::new("delconsumer", 5, "<key> <group> <consumer>", "Remove a consumer").of_key(WRITE),
    Subcommand::new("destroy", 4, "<key> <group>", "Remove a group").of_key(WRITE),
    Subcommand::new("setid", -5, "<key> <group> <id|$> ...", "Set a group's last delivered ID").of_key(WRITE),
];

const XINFO: &[Subcommand] = &[
    Subcommand::new("consumers", 4, "<key> <group>", "Return the consumers of a group").of_key(READ),
    Subcommand::new("groups", 3, "<key>", "Return the groups of a stream").of_key(READ),
    Subcommand::new("stream", -3, "<key> [FULL [COUNT <count>]]", "Return information about a stream")
        .of_key(READ),
];

/// The subcommands of a command that the state machine executes.
pub(super) fn of_operation(name: &str) -> &'static [Subcommand] {
    match name {
        "object" => OBJECT,
        "xgroup" => XGROUP,
        "xinfo" => XINFO,
        _ => &[],
    }
}

/// The subcommand that `args` name; the error is the reply.
pub(super) fn find<'a>(
    command: &str,
    known: &'a [Subcommand],
    args: Args<'_>,
) -> Result<&'a Subcommand, String> {
    let given = args.get(1);
    match known.iter().chain([&HELP]).find(|known| is(given, known.name)) {
        Some(found) if found.takes(args.len()) => Ok(found),
        Some(found) => Err(wrong_arity(&format!("{command}|{}", found.name))),
        None => {
            let command = command.to_uppercase();
            Err(format!("ERR unknown subcommand '{}'. Try {command} HELP.", shown(given)))
        }
    }
}

/// The name of the subcommand to execute; `None` if the reply, an error or the help text, is already written.
pub(super) fn named(
    command: &str,
    known: &[Subcommand],
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Option<&'static str> {
    match find(command, known, args) {
        Ok(found) if found.name == HELP.name => help(command, known, reply),
        Ok(found) => return Some(found.name),
        Err(error) => write::error(reply, &error),
    }
    None
}

fn help(command: &str, known: &[Subcommand], reply: &mut BytesMut) {
    write::array(reply, 3 + 2 * known.len());
    let command = command.to_uppercase();
    write::simple(reply, &format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for Subcommand { name, usage, summary, .. } in known {
        let name = name.to_uppercase();
        write::simple(reply, format!("{name} {usage}").trim_end());
        write::simple(reply, &format!("    {summary}."));
    }
    write::simple(reply, "HELP");
    write::simple(reply, "    Prints this help.");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Parser;

    #[test]
    fn errors_point_to_help_which_lists_every_subcommand() {
        const KNOWN: &[Subcommand] = &[
            Subcommand::new("get", -3, "<name> ...", "Return settings"),
            Subcommand::new("list", 2, "", "Return all"),
        ];
        let asked = |line: &str| {
            let (mut buffer, mut parser) = (line.as_bytes().to_vec(), Parser::default());
            parser.parse(&mut buffer).unwrap();
            let mut reply = BytesMut::new();
            let name = named("config", KNOWN, parser.command(0, &buffer), &mut reply);
            (name, String::from_utf8(reply.to_vec()).unwrap())
        };
        assert_eq!(asked("CONFIG Get a b\r\n"), (Some("get"), String::new()));
        for (line, error) in [
            ("CONFIG LIST x\r\n", "-ERR wrong number of arguments for 'config|list' command\r\n"),
            ("CONFIG nope\r\n", "-ERR unknown subcommand 'nope'. Try CONFIG HELP.\r\n"),
        ] {
            assert_eq!(asked(line), (None, error.to_owned()));
        }
        let (_, help) = asked("CONFIG help\r\n");
        assert!(help.starts_with("*7\r\n+CONFIG <subcommand>"), "{help}");
        assert!(help.contains("+GET <name> ...\r\n+    Return settings.\r\n+LIST\r\n"), "{help}");
        assert_eq!(help.matches("\r\n+").count(), 7);
    }
}
