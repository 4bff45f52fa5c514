//! `COMMAND`: introspection of the command table.

use bytes::BytesMut;

use super::{
    ALWAYS, COMMANDS, Context, Flags, Row, Run, Told, find, listed,
    since::since,
    subcommands::{Subcommand, named},
    users::categories_of as categories,
};
use crate::{
    commands::{
        Command, Keys,
        key_specs::{KeyFlags, KeySpecs},
    },
    machine::matches,
    resp::{Args, is, write},
    server::texts::{SYNTAX_ERROR, texts},
};

pub(super) const ROWS: &[Row] =
    &[Row::new("command", -1, ALWAYS, Run::Now(command), "Describes commands").subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
    Subcommand::new("count", 2, "", "Return the number of commands"),
    Subcommand::new("docs", -2, "[<command> ...]", "Return the documentation of these commands, or of all"),
    Subcommand::new("getkeys", -3, "<full command>", "Return the keys of a command"),
    Subcommand::new(
        "getkeysandflags",
        -3,
        "<full command>",
        "Return the keys of a command and their access flags",
    ),
    Subcommand::new("info", -2, "[<command> ...]", "Return details of these commands, or of all"),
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

/// Writes the `COMMAND INFO` entry of a command, with its subcommands.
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
    // No command tips.
    write::array(reply, 0);
    describe_key_specs(name, command, reply);
    write::array(reply, parts.len());
    parts.iter().for_each(|(name, command)| describe_one(name, command, &[], reply));
}

/// The `begin_search` or `find_keys` step of a key specification.
#[derive(Clone, Copy)]
enum Step {
    Index(usize),
    Keyword(&'static str, usize),
    Range {
        last: isize,
        step: usize,
        limit: i64,
    },
    /// `numkeys`, followed by the keys.
    KeyNum,
    Unknown,
}

/// Translates [`Keys`] into Redis' key specifications.
fn key_specs(name: &str, command: &Command) -> Vec<(KeyFlags, Step, Step)> {
    use Step::{Index, KeyNum, Keyword, Range, Unknown};
    let (name, subcommand) = name.split_once('|').unwrap_or((name, ""));
    let KeySpecs { first, others } =
        kvstore_engine::acl::key_specs(name, subcommand.as_bytes(), command.flags);
    let keys = command.keys;
    let one = Range { last: 0, step: 1, limit: 0 };
    let from = |flags, start: usize| {
        let last = if keys.last < 0 { keys.last } else { keys.last.saturating_sub_unsigned(start) };
        (flags, Index(start), Range { last, step: keys.step, limit: 0 })
    };
    let counted = |flags| (flags, Index(keys.count_at), KeyNum);
    let stored = |flags, keyword| (flags, Keyword(keyword, keys.options_at), one);
    let first_key = (first, Index(keys.first), one);
    match others {
        _ if keys.is_none() => Vec::new(),
        None if name == "sort_ro" => vec![first_key, (first, Unknown, Unknown)],
        None if keys.has_streams => {
            let start = if name == "xreadgroup" { 4 } else { 1 };
            vec![(first, Keyword("STREAMS", start), Range { last: -1, step: 1, limit: 2 })]
        }
        None if keys.count_at > 0 => vec![counted(first)],
        None => vec![from(first, keys.first)],
        Some(others) if name == "sort" => {
            vec![first_key, (first, Unknown, Unknown), (others, Unknown, Unknown)]
        }
        Some(others) if keys.options_at > 0 => {
            vec![first_key, stored(others, "STORE"), stored(others, "STOREDIST")]
        }
        Some(others) if keys.count_at > 0 => vec![first_key, counted(others)],
        Some(others) => vec![first_key, from(others, keys.first + 1)],
    }
}

fn describe_key_specs(name: &str, command: &Command, reply: &mut BytesMut) {
    let specs = key_specs(name, command);
    write::set(reply, specs.len());
    for (flags, begin_search, find_keys) in specs {
        write::map(reply, 3);
        texts(reply, &["flags"]);
        write_key_flags(flags, reply);
        describe_step("begin_search", begin_search, reply);
        describe_step("find_keys", find_keys, reply);
    }
}

fn describe_step(name: &str, step: Step, reply: &mut BytesMut) {
    let (kind, keyword, numbers): (_, _, &[(&str, i64)]) = match step {
        Step::Index(index) => ("index", None, &[("index", index as i64)]),
        Step::Keyword(keyword, start) => ("keyword", Some(keyword), &[("startfrom", start as i64)]),
        Step::Range { last, step, limit } => {
            ("range", None, &[("lastkey", last as i64), ("keystep", step as i64), ("limit", limit)])
        }
        Step::KeyNum => ("keynum", None, &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]),
        Step::Unknown => ("unknown", None, &[]),
    };
    texts(reply, &[name]);
    write::map(reply, 2);
    texts(reply, &["type", kind, "spec"]);
    write::map(reply, usize::from(keyword.is_some()) + numbers.len());
    if let Some(keyword) = keyword {
        texts(reply, &["keyword", keyword]);
    }
    for (name, number) in numbers {
        texts(reply, &[name]);
        write::integer(reply, *number);
    }
}

fn write_key_flags(flags: KeyFlags, reply: &mut BytesMut) {
    write::set(reply, flags.names.len());
    flags.names.iter().for_each(|name| write::simple(reply, name));
}

/// `COMMAND DOCS`: of the named commands, or of all.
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

/// Starts a command's `COMMAND DOCS` entry; the caller appends `more` fields.
fn document_one(name: &str, command: &Command, more: usize, reply: &mut BytesMut) {
    texts(reply, &[name]);
    write::map(reply, 3 + more);
    let summary = command.summary.trim().trim_end_matches('.');
    texts(reply, &["summary", summary, "since", since(name), "group", command.group]);
}

fn get_keys(args: Args<'_>, row: Option<&Row>, with_flags: bool, reply: &mut BytesMut) -> Told {
    let row = row.ok_or("ERR Invalid command specified")?;
    let inner = args.skip(2);
    let command = row.resolved(inner);
    if command.keys.is_none() || command.flags.has(Flags::PUBSUB) {
        return Err("ERR The command has no key arguments".into());
    }
    if !command.takes(inner.len()) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    let mut keys: Vec<_> = kvstore_engine::acl::call(&command, inner).keys().collect();
    keys.sort_unstable_by_key(|(position, _)| *position);
    write::array(reply, keys.len());
    for (position, flags) in keys {
        if with_flags {
            write::array(reply, 2);
        }
        write::bulk(reply, inner.get(position));
        if with_flags {
            write_key_flags(flags, reply);
        }
    }
    Ok(())
}
