//! `ACL`: lists and changes the users of the cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use kvstore_engine::{CommandError::NotAnInteger, Flags, acl::Denied};

use super::reply::{list, number_field, texts};
use crate::{
    coordinator::{RequestError, invalid},
    resp::{Args, excerpt, is, number, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, run_async},
    services::{
        acl::{Selector, User, categories, random_password},
        catalog::Subcommand,
    },
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "acl",
    -2,
    ALWAYS.and(Flags::NOSCRIPT).and(Flags::ADMIN),
    run_async!(acl),
    "Lists and changes users and their permissions",
)
.subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand::new("cat", -2, "[<category>]", "Return the categories, or the commands of one"),
    Subcommand::new("deluser", -3, "<username> ...", "Remove users, and disconnect their clients").admin(),
    Subcommand::new(
        "dryrun",
        -4,
        "<username> <command> [<arg> ...]",
        "Return whether a user may run a command",
    )
    .admin(),
    Subcommand::new("genpass", -2, "[<bits>]", "Return a new password"),
    Subcommand::new("getuser", 3, "<username>", "Return a user's rules").admin(),
    Subcommand::new("list", 2, "", "Return all users with their rules").admin(),
    Subcommand::new("load", 2, "", "Not supported: users are replicated, not kept in a file").admin(),
    Subcommand::new("log", -2, "[<count> | RESET]", "Return the commands and logins that this node denied")
        .admin(),
    Subcommand::new("save", 2, "", "Not supported: users are replicated, not kept in a file").admin(),
    Subcommand::new("setuser", -3, "<username> [<rule> ...]", "Create or change a user").admin(),
    Subcommand::new("users", 2, "", "Return the names of the users").admin(),
    Subcommand::new("whoami", 2, "", "Return the name of this connection's user"),
];

async fn acl(cx: &mut Context<'_>) -> HandlerResult {
    let auth = &cx.env.services.auth;
    let args = cx.args;
    let reply = &mut *cx.reply;
    let users = || auth.users.snapshot().users.into_iter();
    match cx.subcommand {
        "cat" if args.len() == 2 => list(reply, &categories::ALL),
        "cat" => {
            let name = args.get(2).to_ascii_lowercase();
            let is_member = str::from_utf8(&name).ok().and_then(categories::member);
            let is_member =
                is_member.ok_or_else(|| invalid!("Unknown category '{}'", excerpt(args.get(2))))?;
            let members = cx.env.table.catalog.listed().filter(|(name, command)| is_member(name, command));
            list(reply, &members.map(|(name, _)| name).collect::<Vec<_>>());
        }
        "deluser" => {
            let names = args.from(2).map(text).collect::<Result<_, _>>()?;
            write::count(reply, auth.delete_users(&names).await? as u64);
        }
        "dryrun" => return dry_run(cx),
        "genpass" => write::bulk(reply, generated(args)?.as_bytes()),
        "getuser" => match auth.users.find(&text(args.get(2))?) {
            Some(user) => describe(&user, reply),
            None => write::null(reply),
        },
        "list" => list(reply, &users().map(|(name, user)| format!("user {name} {user}")).collect::<Vec<_>>()),
        "log" => return log(cx),
        "setuser" => {
            let rules: Vec<String> = args.from(3).map(text).collect::<Result<_, _>>()?;
            auth.set_user(&text(args.get(2))?, &rules).await?;
            return cx.ok();
        }
        "users" => list(reply, &users().map(|(name, _)| name).collect::<Vec<_>>()),
        "whoami" => write::bulk(reply, cx.session.access.name().as_bytes()),
        _ => return Err(invalid!("there is no ACL file: ACL SETUSER stores users durably on all nodes")),
    }
    Ok(())
}

fn text(arg: &[u8]) -> Result<String, RequestError> {
    String::from_utf8(arg.to_vec()).map_err(|_| invalid!("usernames and ACL rules must be valid UTF-8"))
}

/// `ACL DRYRUN username command [argument ...]`
fn dry_run(cx: &mut Context<'_>) -> HandlerResult {
    let name = text(cx.args.get(2))?;
    let command = cx.args.skip(3);
    let user = cx.env.services.auth.users.find(&name);
    let user = user.ok_or_else(|| invalid!("User '{}' not found", excerpt(name.as_bytes())))?;
    let not_found = || invalid!("Command '{}' not found", excerpt(command.get(0)));
    let spec = cx.env.table.catalog.find(command.get(0)).ok_or_else(not_found)?;
    let full_name = spec.full_name(command);
    if !spec.subcommands.is_empty() && command.len() > 1 && full_name == spec.name {
        return Err(not_found());
    }
    if !spec.takes(command.len()) {
        return Err(RequestError::wrong_arity(&full_name));
    }
    spec.subcommand(command)?;
    let action = match user.check(spec, command) {
        // Redis checks the options of `SORT` only when it executes the command.
        Ok(()) | Err(Denied::SortOption(_)) => return cx.ok(),
        Err(Denied::Command) => format!("run the '{full_name}' command"),
        Err(Denied::AllKeys) => "read all keys".into(),
        Err(Denied::Key(position)) => format!("access the '{}' key", excerpt(command.get(position))),
        Err(Denied::Channel(position)) => format!("access the '{}' channel", excerpt(command.get(position))),
    };
    texts(cx.reply, &[&format!("User {name} has no permissions to {action}")]);
    Ok(())
}

/// `ACL GENPASS`: random bits in hexadecimal.
fn generated(args: Args<'_>) -> Result<String, RequestError> {
    let bits = match args.len() {
        2 => 256,
        3 => number::integer(args.get(2)).ok_or(NotAnInteger)?,
        _ => return Err(RequestError::wrong_arity("acl|genpass")),
    };
    let bits = usize::try_from(bits).ok().filter(|bits| (1..=4096).contains(bits)).ok_or_else(|| invalid!("ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096"))?;
    random_password(bits).map_err(|why| invalid!("{why}"))
}

fn describe(user: &User, reply: &mut BytesMut) {
    write::map(reply, 6);
    texts(reply, &["flags"]);
    list(reply, &user.flags());
    texts(reply, &["passwords"]);
    list(reply, &user.password_hashes());
    let rules = |reply: &mut BytesMut, selector: &Selector| {
        let commands = selector.commands();
        let keys = selector.keys();
        let channels = selector.channels();
        texts(reply, &["commands", &commands, "keys", &keys, "channels", &channels]);
    };
    rules(reply, user.root());
    texts(reply, &["selectors"]);
    write::array(reply, user.selectors().len());
    for selector in user.selectors() {
        write::map(reply, 3);
        rules(reply, selector);
    }
}

fn log(cx: &mut Context<'_>) -> HandlerResult {
    let log = &cx.env.services.auth.users.log;
    let args = cx.args;
    let reply = &mut *cx.reply;
    if is(args.get(2), "RESET") {
        log.clear();
        return cx.ok();
    }
    let count = if args.len() == 2 { 10 } else { number::integer(args.get(2)).ok_or(NotAnInteger)? };
    let entries = log.newest(usize::try_from(count).unwrap_or_default());
    write::array(reply, entries.len());
    for entry in entries {
        write::map(reply, 10);
        number_field(reply, "count", entry.count);
        texts(reply, &["reason", entry.reason, "context", "toplevel"]);
        texts(reply, &["object", &entry.object, "username", &entry.username]);
        texts(reply, &["age-seconds", &format!("{:.3}", entry.last_seen.elapsed().as_secs_f64())]);
        texts(reply, &["client-info", &entry.client]);
        number_field(reply, "entry-id", entry.id);
        number_field(reply, "timestamp-created", millis(entry.created));
        number_field(reply, "timestamp-last-updated", millis(entry.updated));
    }
    Ok(())
}

/// Unix time in milliseconds.
fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
