//! `FUNCTION`, which manages the function libraries.

use std::{collections::BTreeSet, sync::Arc};

use kvstore_lua::{FunctionLibrary, NoScript};
use kvstore_rdb::functions as payload;
use kvstore_resp::excerpt;

use super::prelude::*;
use crate::exec::ScriptLog;
use crate::spec::{Flags, glob};
use crate::store::{Functions, MAX_LIBRARY_SOURCE_BYTES};

operations! {
    group = "scripting";

    /// Manages function libraries.
    FUNCTION = writes(564, function::<false>).named("function", -2, Keys::NONE).flags(Flags::NOSCRIPT).slow()
        .amplifying();
    /// Like FUNCTION, but adding an identical library again or deleting a missing one succeeds. Cluster
    /// clients send the same command to every master, and fail if any of them returns an error.
    FUNCTION_IDEMPOTENT = writes(566, function::<true>).slow().amplifying();
    /// The read-only subcommands of FUNCTION.
    FUNCTION_READ = reads(565, inspect).slow();
    /// Installs a copy of the first group's libraries if its revision is higher: `revision source*`.
    FUNCTION_SYNC = writes(567, sync).slow();
}

const SUBCOMMANDS: &[(&str, isize)] = &[
    ("delete", 2),
    ("dump", 1),
    ("flush", -1),
    ("help", 1),
    ("kill", 1),
    ("list", -1),
    ("load", -2),
    ("restore", -2),
    ("stats", 1),
];

const HELP: &[&str] = &[
    "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DELETE <library>",
    "DUMP",
    "FLUSH [ASYNC|SYNC]",
    "KILL",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "LOAD [REPLACE] <source>",
    "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
    "STATS",
    "HELP",
];

/// What happens to the existing libraries when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    /// All are kept, and a name that is in use is an error.
    Append,
    /// Those with the name of a new library are deleted.
    Replace,
    /// All are deleted.
    Flush,
}

fn function<const IS_IDEMPOTENT: bool>(
    ctx: &mut Context<'_>,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let name = subcommand("function", SUBCOMMANDS, &operands)?;
    let functions = ctx.store().functions.clone();
    let words: Vec<_> = operands.clone().collect();
    let changed = match (name, &words[..]) {
        ("load", [_, options @ .., source]) => {
            if let Some(option) = options.iter().find(|option| !is(option, "REPLACE")) {
                return Err(invalid(format!("Unknown option given: {}", excerpt(option))));
            }
            let name = FunctionLibrary::name_of(source).map_err(|error| verbatim(&error))?;
            let is_repeated = IS_IDEMPOTENT && functions.find_by_source(source).is_some();
            if options.is_empty() && functions.has_library(&name) && !is_repeated {
                return Err(invalid(format!("Library '{name}' already exists")));
            }
            ctx.store_mut().functions = add(ctx, &functions, &[source], Policy::Replace)?;
            return reply_bulk(reply, name.as_bytes());
        }
        ("restore", [_, payload, options @ ..]) if options.len() <= 1 => {
            restore(ctx, &functions, payload, options.first().copied(), IS_IDEMPOTENT)?
        }
        ("delete", [_, name]) => {
            if !IS_IDEMPOTENT && !functions.has_library(&String::from_utf8_lossy(name)) {
                return Err(invalid("Library not found"));
            }
            let kept = functions.libraries().filter(|library| library.name().as_bytes() != *name);
            next_revision(ctx, &functions, kept.cloned().map(Ok))?
        }
        ("flush", [_, mode]) if !is(mode, "SYNC") && !is(mode, "ASYNC") => {
            return Err(invalid("FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        ("flush", [_] | [_, _]) => next_revision(ctx, &functions, [])?,
        ("flush" | "restore", [given, ..]) => return Err(wrong_operands("FUNCTION", &excerpt(given))),
        _ => return inspect(ctx, operands, reply),
    };
    ctx.store_mut().functions = changed;
    reply_ok(reply)
}

fn restore(
    ctx: &Context<'_>,
    functions: &Functions,
    payload: &[u8],
    policy: Option<&[u8]>,
    is_idempotent: bool,
) -> Outcome<Functions> {
    let policies = [("APPEND", Policy::Append), ("REPLACE", Policy::Replace), ("FLUSH", Policy::Flush)];
    let policy = keyword(policy.unwrap_or(b"APPEND"), policies).ok_or_else(|| {
        invalid("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    })?;
    // The decoder also counts an overhead for each library, so its limit must be higher than ours.
    let sources = payload::decode(payload, 2 * MAX_LIBRARY_SOURCE_BYTES);
    ctx.try_charge(cost::ALLOCATED_BYTES, sources.iter().flatten().map(Vec::len).sum())?;
    let sources = sources.map_err(|error| invalid(error.to_string()))?;
    for source in sources.iter().filter(|_| policy == Policy::Append) {
        let name = FunctionLibrary::name_of(source).map_err(|error| verbatim(&error))?;
        if functions.has_library(&name) && !(is_idempotent && functions.find_by_source(source).is_some()) {
            return Err(invalid(format!("Library {name} already exists")));
        }
    }
    add(ctx, functions, &sources, policy)
}

/// Loads `sources`, which replace any libraries with the same names.
fn add(
    ctx: &Context<'_>,
    functions: &Functions,
    sources: &[impl AsRef<[u8]>],
    policy: Policy,
) -> Outcome<Functions> {
    let names: BTreeSet<_> =
        sources.iter().filter_map(|source| FunctionLibrary::name_of(source.as_ref()).ok()).collect();
    let kept =
        functions.libraries().filter(|library| policy != Policy::Flush && !names.contains(library.name()));
    let mut log = ScriptLog::default();
    let added = sources.iter().map(|source| load(ctx, source.as_ref(), &mut log));
    next_revision(ctx, functions, kept.cloned().map(Ok).chain(added))
}

fn load(ctx: &Context<'_>, source: &[u8], log: &mut ScriptLog) -> Outcome<Arc<FunctionLibrary>> {
    ctx.try_charge(cost::SCRIPT_COMPILATION, 10)?;
    ctx.try_charge(cost::SCRIPT_SOURCE_BYTE, source.len())?;
    let loaded = FunctionLibrary::load_as(source, ctx.behavior().script_dialect, &mut |level, message| {
        log.write(level, message);
    });
    let steps = loaded.as_ref().map_or(FunctionLibrary::LOAD_LIMITS.steps, FunctionLibrary::load_steps);
    ctx.charge(cost::SCRIPT_STEPS, steps as usize);
    loaded.map(Arc::new).map_err(|error| verbatim(&error))
}

/// Builds the next revision of `functions` from `libraries`.
fn next_revision(
    ctx: &Context<'_>,
    functions: &Functions,
    libraries: impl IntoIterator<Item = Outcome<Arc<FunctionLibrary>>>,
) -> Outcome<Functions> {
    ctx.try_charge(cost::FUNCTION_INDEXING, functions.function_count())?;
    ctx.try_charge(cost::MEMBER_BYTES, functions.sources().map(<[u8]>::len).sum())?;
    Functions::new(functions.revision() + 1, libraries)
}

fn verbatim(error: &NoScript) -> CommandError {
    CommandError::Verbatim(error.to_string())
}

/// Not metered: the first group has accepted these libraries, so no other group may reject them.
fn sync(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let revision = integer_in::<u64>(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    if revision > ctx.store().functions.revision() {
        ctx.store_mut().functions = ctx.store().functions.reload(revision, operands)?;
    }
    reply_ok(reply)
}

fn inspect(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let name = subcommand("function", SUBCOMMANDS, &operands)?;
    let functions = &ctx.store().functions;
    operands.next();
    match name {
        "dump" => {
            ctx.try_charge(cost::ALLOCATED_BYTES, functions.sources().map(<[u8]>::len).sum())?;
            reply_bulk(reply, &payload::encode(functions.sources()))
        }
        "help" => reply_help(reply, HELP),
        // A group executes one command at a time, so no function is running now.
        "kill" => Err(CommandError::Verbatim("NOTBUSY No scripts in execution right now.".into())),
        "list" => list(ctx, operands, reply),
        "stats" => stats(functions, reply),
        _ => Err(CommandError::WriteInQuery),
    }
}

fn write_words(reply: &mut BytesMut, words: &[&str]) {
    words.iter().for_each(|word| write::bulk(reply, word.as_bytes()));
}

fn list(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut pattern = None;
    let mut with_code = false;
    while let Some(option) = operands.next() {
        if is(option, "WITHCODE") && !with_code {
            with_code = true;
        } else if is(option, "LIBRARYNAME") && pattern.is_none() {
            let given = operands.next().ok_or_else(|| invalid("library name argument was not given"))?;
            pattern = Some(given.to_ascii_lowercase());
        } else {
            return Err(invalid(format!("Unknown argument {}", excerpt(option))));
        }
    }
    let mut libraries = Vec::new();
    for library in ctx.store().functions.libraries() {
        let name = library.name().to_ascii_lowercase();
        let steps = name.len().saturating_mul(pattern.as_ref().map_or(1, Vec::len));
        ctx.try_charge(cost::GLOB_STEPS, steps)?;
        if pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name.as_bytes())) {
            libraries.push(library);
        }
    }
    write::array(reply, libraries.len());
    for library in libraries {
        write::map(reply, 3 + usize::from(with_code));
        write_words(reply, &["library_name", library.name(), "engine", "LUA", "functions"]);
        write::array(reply, library.functions().len());
        for function in library.functions() {
            write::map(reply, 3);
            write_words(reply, &["name", function.name(), "description"]);
            write_optional(reply, function.description());
            write_words(reply, &["flags"]);
            write::set(reply, function.flags().names().count());
            function.flags().names().for_each(|flag| write::simple(reply, flag));
        }
        if with_code {
            write_words(reply, &["library_code"]);
            write::bulk(reply, library.source());
        }
    }
    Ok(())
}

fn stats(functions: &Functions, reply: &mut BytesMut) -> Outcome {
    write::map(reply, 2);
    write_words(reply, &["running_script"]);
    write::null(reply);
    write_words(reply, &["engines"]);
    write::map(reply, 1);
    write_words(reply, &["LUA"]);
    write::map(reply, 2);
    write_words(reply, &["libraries_count"]);
    write::count(reply, functions.libraries().len() as u64);
    write_words(reply, &["functions_count"]);
    reply_count(reply, functions.function_count() as u64)
}
