//! `COMMAND`: introspection of the command table.

use bytes::BytesMut;
use kvstore_engine::{
    Command,
    CommandError::Syntax,
    Flags, Keys,
    acl::{self, KeyFlags, KeySpecs},
    glob::matches,
};

use super::reply::{list, texts};
use crate::{
    coordinator::invalid,
    resp::{Args, is, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, Run},
    services::{
        acl::categories::of as categories,
        catalog::{Argument, Catalog, CommandSpec, Form, Subcommand, Traits, arguments, since, tips},
    },
};

pub(super) const ROWS: &[Row] = &[Row::new("command", -1, ALWAYS, Run::Sync(command), "Describes commands")
    .traits(Traits::SENTINEL.and(Traits::DIAGNOSTIC))
    .subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[Subcommand] = &[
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

/// A command or subcommand, with its full name.
type Named = (String, Command);

fn command(cx: &mut Context<'_>) -> HandlerResult {
    let catalog = &cx.env.table.catalog;
    let args = cx.args;
    let reply = &mut *cx.reply;
    match cx.subcommand {
        "count" => write::count(reply, catalog.len() as u64),
        "list" => list_names(catalog, args, reply)?,
        "info" | "" => {
            let found = select(catalog, args, CommandSpec::listed);
            write::array(reply, found.len());
            for entry in found {
                match entry {
                    Some(((name, command), parts)) => describe(&name, &command, &parts, reply),
                    None => write::null(reply),
                }
            }
        }
        "docs" => document(catalog, args, reply),
        name => get_keys(catalog, args, name == "getkeysandflags", reply)?,
    }
    Ok(())
}

/// The commands that `args` name, or all, each with its subcommands. `view` presents a top-level command.
fn select(
    catalog: &Catalog,
    args: Args<'_>,
    view: fn(&CommandSpec) -> Named,
) -> Vec<Option<(Named, Vec<Named>)>> {
    let whole = |spec: &CommandSpec| (view(spec), spec.parts().collect());
    let subcommand = |name: &[u8]| {
        let container = catalog.find(name.split(|byte| *byte == b'|').next()?)?;
        Some((container.parts().find(|(known, _)| is(name, known))?, Vec::new()))
    };
    if args.len() <= 2 {
        return catalog.iter().map(whole).map(Some).collect();
    }
    args.from(2).map(|name| catalog.find(name).map(whole).or_else(|| subcommand(name))).collect()
}

fn list_names(catalog: &Catalog, args: Args<'_>, reply: &mut BytesMut) -> HandlerResult {
    let filter = args.get(3);
    let value = String::from_utf8_lossy(args.get(4)).to_lowercase();
    let is_known = ["ACLCAT", "MODULE", "PATTERN"].iter().any(|known| is(filter, known));
    if args.len() > 2 && !(args.len() == 5 && is(args.get(2), "FILTERBY") && is_known) {
        return Err(Syntax.into());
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
    list(reply, &catalog.listed().filter(is_wanted).map(|(name, _)| name).collect::<Vec<_>>());
    Ok(())
}

/// Writes an entry of `COMMAND INFO`.
fn describe(name: &str, command: &Command, parts: &[Named], reply: &mut BytesMut) {
    let Keys { first, last, step, .. } = if command.keys.first == 0 { Keys::NONE } else { command.keys };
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
    let tips = tips(name);
    write::set(reply, tips.len());
    texts(reply, &tips);
    describe_key_specs(name, command, reply);
    write::array(reply, parts.len());
    parts.iter().for_each(|(name, command)| describe(name, command, &[], reply));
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
    /// `numkeys`, followed by the keys at this distance from each other.
    KeyNum(usize),
    Unknown,
}

/// Translates [`Keys`] into Redis' key specifications.
fn key_specs(name: &str, command: &Command) -> Vec<(KeyFlags, Step, Step)> {
    use Step::{Index, KeyNum, Keyword, Range, Unknown};
    let (name, subcommand) = name.split_once('|').unwrap_or((name, ""));
    let KeySpecs { first, others } = acl::key_specs(name, subcommand.as_bytes(), command.flags);
    let keys = command.keys;
    let one = Range { last: 0, step: 1, limit: 0 };
    let from = |flags, start: usize| {
        let last = if keys.last < 0 { keys.last } else { keys.last.saturating_sub_unsigned(start) };
        (flags, Index(start), Range { last, step: keys.step, limit: 0 })
    };
    let counted = |flags| (flags, Index(keys.count_at), KeyNum(keys.step.max(1)));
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
        Step::KeyNum(step) => {
            ("keynum", None, &[("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)])
        }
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
fn document(catalog: &Catalog, args: Args<'_>, reply: &mut BytesMut) {
    let found = select(catalog, args, |spec| (spec.name.to_owned(), spec.command));
    write::map(reply, found.iter().flatten().count());
    for ((name, command), parts) in found.into_iter().flatten() {
        document_one(catalog, &name, &command, usize::from(!parts.is_empty()), reply);
        if !parts.is_empty() {
            texts(reply, &["subcommands"]);
            write::map(reply, parts.len());
            parts.iter().for_each(|(name, command)| document_one(catalog, name, command, 0, reply));
        }
    }
}

/// Starts a command's `COMMAND DOCS` entry; the caller appends `more` fields.
fn document_one(catalog: &Catalog, name: &str, command: &Command, more: usize, reply: &mut BytesMut) {
    texts(reply, &[name]);
    let arguments = arguments(catalog, name);
    write::map(reply, 3 + usize::from(!arguments.is_empty()) + more);
    let summary = command.summary.trim().trim_end_matches('.');
    texts(reply, &["summary", summary, "since", since(name), "group", command.group]);
    if !arguments.is_empty() {
        document_arguments(&arguments, reply);
    }
}

fn document_arguments(arguments: &[Argument], reply: &mut BytesMut) {
    texts(reply, &["arguments"]);
    write::array(reply, arguments.len());
    for Argument { form, token, is_optional, is_repeated } in arguments {
        let (name, kind, parts) = match form {
            Form::Word => (token.unwrap_or_default(), "pure-token", None),
            Form::Value(name) => (*name, if name.ends_with("key") { "key" } else { "string" }, None),
            Form::Sequence(parts) => ("sequence", "block", Some(parts)),
            Form::Choice(parts) => ("choice", "oneof", Some(parts)),
        };
        write::map(reply, 3 + usize::from(token.is_some()) + usize::from(parts.is_some()));
        texts(reply, &["name", name, "type", kind]);
        token.iter().for_each(|token| texts(reply, &["token", token]));
        texts(reply, &["flags"]);
        let flags = [is_optional.then_some("optional"), is_repeated.then_some("multiple")];
        write::set(reply, flags.iter().flatten().count());
        flags.iter().flatten().for_each(|flag| write::simple(reply, flag));
        parts.iter().for_each(|parts| document_arguments(parts, reply));
    }
}

fn get_keys(catalog: &Catalog, args: Args<'_>, with_flags: bool, reply: &mut BytesMut) -> HandlerResult {
    let spec = catalog.find(args.get(2)).ok_or_else(|| invalid!("Invalid command specified"))?;
    let inner = args.skip(2);
    let command = spec.resolved(inner);
    if command.keys.is_none() || command.flags.has(Flags::PUBSUB) {
        return Err(invalid!("The command has no key arguments"));
    }
    if !command.takes(inner.len()) {
        return Err(invalid!("Invalid number of arguments specified for command"));
    }
    let mut keys: Vec<_> = acl::call(&command, inner).keys().collect();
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
