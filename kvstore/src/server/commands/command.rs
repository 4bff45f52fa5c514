//! `COMMAND`: what the server tells of its commands.

use bytes::BytesMut;

use super::{
    ALWAYS, COMMANDS, Context, Row, Run, Told, find, listed,
    since::since,
    subcommands::{Subcommand, named},
    users::categories_of as categories,
};
use crate::{
    commands::{Command, Keys},
    machine::matches,
    resp::{Args, is, write},
    server::texts::{SYNTAX_ERROR, texts},
};

pub(super) const ROWS: &[Row] =
    &[Row::new("command", -1, ALWAYS, Run::Now(command), "Describes commands").subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
    Subcommand::new("count", 2, "", "Return how many commands there are"),
    Subcommand::new("docs", -2, "[<command> ...]", "Return what commands do; of all if none is named"),
    Subcommand::new("getkeys", -3, "<full command>", "Return the keys that a command names"),
    Subcommand::new(
        "getkeysandflags",
        -3,
        "<full command>",
        "Return the keys that a command names, and what it does to them",
    ),
    Subcommand::new("info", -2, "[<command> ...]", "Return facts about commands; about all if none is named"),
    Subcommand::new(
        "list",
        -2,
        "[FILTERBY (MODULE|ACLCAT|PATTERN) <value>]",
        "Return the names of the commands",
    ),
];

fn command(cx: &mut Context<'_>) -> Told {
    let Context { args, reply, .. } = cx;
    if args.len() == 1 {
        describe_all(reply);
        return Ok(());
    }
    let Some(name) = named("command", KNOWN, *args, reply) else {
        return Ok(());
    };
    match name {
        "count" => write::count(reply, COMMANDS.len() as u64),
        "list" => list(*args, reply)?,
        "info" if args.len() == 2 => describe_all(reply),
        "info" => {
            write::array(reply, args.len() - 2);
            args.from(2).for_each(|name| match find(name) {
                Some(index) => describe(&COMMANDS[index], reply),
                None => match subcommand(name) {
                    Some((name, command)) => describe_one(&name, &command, &[], reply),
                    None => write::null(reply),
                },
            });
        }
        "docs" => document(*args, reply),
        with_flags => {
            let command = find(args.get(2)).map(|index| &COMMANDS[index]);
            get_keys(*args, command, with_flags == "getkeysandflags", reply)?;
        }
    }
    Ok(())
}

/// A subcommand by its full name, such as `client|list`.
fn subcommand(name: &[u8]) -> Option<(String, Command)> {
    let container = find(name.split(|byte| *byte == b'|').next()?)?;
    COMMANDS[container].parts().find(|(known, _)| is(name, known))
}

fn list(args: Args<'_>, reply: &mut BytesMut) -> Told {
    let (filter, value) = (args.get(3), String::from_utf8_lossy(args.get(4)).to_lowercase());
    let is_known = ["ACLCAT", "MODULE", "PATTERN"].iter().any(|known| is(filter, known));
    if args.len() > 2 && !(args.len() == 5 && is(args.get(2), "FILTERBY") && is_known) {
        return Err(SYNTAX_ERROR.into());
    }
    let is_wanted = |(name, command): &(String, Command)| {
        if is(filter, "PATTERN") {
            matches(value.as_bytes(), name.as_bytes())
        } else if is(filter, "ACLCAT") {
            categories(name, command).contains(&&*value)
        } else {
            // There are no modules.
            args.len() == 2
        }
    };
    let wanted: Vec<_> = listed().filter(is_wanted).collect();
    write::array(reply, wanted.len());
    wanted.iter().for_each(|(name, _)| write::bulk(reply, name.as_bytes()));
    Ok(())
}

fn describe_all(reply: &mut BytesMut) {
    write::array(reply, COMMANDS.len());
    COMMANDS.iter().for_each(|row| describe(row, reply));
}

/// A command as `COMMAND` tells of it, with its subcommands.
fn describe(row: &Row, reply: &mut BytesMut) {
    let ((name, command), parts) = (row.listed(), row.parts().collect::<Vec<_>>());
    describe_one(&name, &command, &parts, reply);
}

fn describe_one(name: &str, command: &Command, parts: &[(String, Command)], reply: &mut BytesMut) {
    let Keys { first, last, step, .. } = command.keys;
    write::array(reply, 10);
    texts(reply, &[name]);
    write::integer(reply, command.arity as i64);
    let flags = command.flags();
    write::set(reply, flags.len());
    flags.iter().for_each(|flag| write::simple(reply, flag));
    [first as i64, last as i64, step as i64].iter().for_each(|number| write::integer(reply, *number));
    let categories = categories(name, command);
    write::set(reply, categories.len());
    categories.iter().for_each(|category| write::simple(reply, &format!("@{category}")));
    // No tips for proxies, and keys are told by GETKEYS.
    (0..2).for_each(|_| write::array(reply, 0));
    write::array(reply, parts.len());
    parts.iter().for_each(|(name, command)| describe_one(name, command, &[], reply));
}

/// What the commands do that are named, or all.
fn document(args: Args<'_>, reply: &mut BytesMut) {
    let all = COMMANDS.iter().map(|row| (row.name.to_owned(), row.command, row.parts().collect()));
    let wanted: Vec<(String, Command, Vec<_>)> = if args.len() == 2 {
        all.collect()
    } else {
        let one = |name| match find(name).map(|index| &COMMANDS[index]) {
            Some(row) => Some((row.name.to_owned(), row.command, row.parts().collect())),
            None => subcommand(name).map(|(name, command)| (name, command, Vec::new())),
        };
        args.from(2).filter_map(one).collect()
    };
    write::map(reply, wanted.len());
    for (name, command, parts) in wanted {
        document_one(&name, &command, usize::from(!parts.is_empty()), reply);
        if !parts.is_empty() {
            texts(reply, &["subcommands"]);
            write::map(reply, parts.len());
            parts.iter().for_each(|(name, command)| document_one(name, command, 0, reply));
        }
    }
}

/// Says what a command does; so many facts follow.
fn document_one(name: &str, command: &Command, more: usize, reply: &mut BytesMut) {
    texts(reply, &[name]);
    write::map(reply, 3 + more);
    let summary = command.summary.trim().trim_end_matches('.');
    texts(reply, &["summary", summary, "since", since(name), "group", command.group]);
}

fn get_keys(args: Args<'_>, row: Option<&Row>, with_flags: bool, reply: &mut BytesMut) -> Told {
    let row = row.ok_or("ERR Invalid command specified")?;
    let inner = args.skip(2);
    let command = row.part(inner);
    if command.keys == Keys::NONE {
        return Err("ERR The command has no key arguments".into());
    }
    if !command.takes(inner.len()) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    // What may be done to a key, at the most.
    let access: &[&str] = if command.changes() { &["RW", "access", "update"] } else { &["RO", "access"] };
    write::array(reply, command.keys.of(inner).count());
    for key in command.keys.of(inner) {
        if with_flags {
            write::array(reply, 2);
            write::bulk(reply, key);
            write::set(reply, access.len());
            access.iter().for_each(|word| write::simple(reply, word));
        } else {
            write::bulk(reply, key);
        }
    }
    Ok(())
}
