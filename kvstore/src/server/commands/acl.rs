//! `ACL`: lists and changes the users of the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::BytesMut;

use super::{
    ALWAYS, COMMANDS, Context, Flags, Row, Run, Told, find, listed,
    subcommands::{Subcommand, named},
    users::{CATEGORIES, DEFAULT, Selector, User, category, command_name, join_selectors},
};
use crate::{
    machine::{Denied, Level, operations as op},
    resp::{Args, Value, is, number, write},
    server::{
        Shared,
        groups::value,
        texts::{ok, shown, texts, wrong_arity},
    },
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "acl",
    -2,
    ALWAYS.and(Flags::NOSCRIPT).and(Flags::ADMIN),
    Run::Later(|cx| Box::pin(acl(cx))),
    "Lists and changes users and their permissions",
)
.subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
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

async fn acl(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, session, .. } = cx;
    let Some(name) = named("acl", KNOWN, *args, reply) else {
        return Ok(());
    };
    let users = || shared.users.snapshot().users;
    match name {
        "cat" if args.len() == 2 => {
            write::array(reply, CATEGORIES.len());
            texts(reply, &CATEGORIES);
        }
        "cat" => {
            let name = args.get(2).to_ascii_lowercase();
            let is_in = std::str::from_utf8(&name).ok().and_then(category);
            let is_in = is_in.ok_or_else(|| format!("ERR Unknown category '{}'", shown(args.get(2))))?;
            let found: Vec<String> =
                listed().filter(|(name, part)| is_in(name, part)).map(|(name, _)| name).collect();
            write::array(reply, found.len());
            found.iter().for_each(|name| write::bulk(reply, name.as_bytes()));
        }
        "deluser" => delete(shared, *args, reply).await?,
        "dryrun" => dry_run(&users(), args.skip(2), reply)?,
        "genpass" => write::bulk(reply, generated(*args)?.as_bytes()),
        "getuser" => match users().get(&text(args.get(2))?) {
            Some(user) => describe(user, reply),
            None => write::null(reply),
        },
        "list" => {
            let users = users();
            write::array(reply, users.len());
            for (name, user) in &users {
                write::bulk(reply, format!("user {name} {user}").as_bytes());
            }
        }
        "log" => log(shared, *args, reply)?,
        "setuser" => {
            let rules: Vec<String> = args.from(3).map(text).collect::<Result<_, _>>()?;
            shared.set_user(&text(args.get(2))?, &rules).await?;
            ok(reply);
        }
        "users" => {
            let users = users();
            write::array(reply, users.len());
            for name in users.keys() {
                write::bulk(reply, name.as_bytes());
            }
        }
        "whoami" => write::bulk(reply, session.access.name().as_bytes()),
        _ => return Err("ERR there is no ACL file: ACL SETUSER stores users durably on all nodes".into()),
    }
    Ok(())
}

fn text(arg: &[u8]) -> Result<String, String> {
    String::from_utf8(arg.to_vec()).map_err(|_| "ERR usernames and ACL rules must be valid UTF-8".to_owned())
}

impl Shared {
    /// Creates or changes a user, for all nodes.
    pub(in crate::server) async fn set_user(&self, name: &str, rules: &[String]) -> Told {
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c == '\0') {
            return Err("ERR Usernames can't contain spaces or null characters".into());
        }
        let rules = join_selectors(rules.iter().map(String::as_str));
        if let Some(open) = rules.iter().find(|rule| rule.starts_with('(') && !rule.ends_with(')')) {
            return Err(format!(
                "ERR Unmatched parenthesis in acl selector starting at '{}'.",
                shown(open.as_bytes())
            ));
        }
        self.change_users(|users| {
            let mut user = match users.get(name) {
                Some(user) => User::clone(user),
                // Older nodes would drop the ID when they change the user.
                None if self.gate.level() < Level::V4 => User::default(),
                None => User::with_id(fastrand::u64(1..)),
            };
            for rule in &rules {
                // A password is not repeated in the error.
                let rule_shown = if rule.starts_with(['>', '<']) { &rule[..1] } else { rule };
                let failed = |reason| {
                    format!("ERR Error in ACL SETUSER modifier '{}': {reason}", shown(rule_shown.as_bytes()))
                };
                user.apply(rule).map_err(failed)?;
            }
            Ok(vec![(name.to_owned(), user.to_stored())])
        })
        .await
        .map(drop)
    }

    /// Stores the names and rules that `change` derives from the current users, where empty rules delete a
    /// user, and reloads this node's copy. Returns how many users `change` returned.
    async fn change_users(
        &self,
        change: impl Fn(&BTreeMap<String, Arc<User>>) -> Result<Vec<(String, String)>, String>,
    ) -> Result<usize, String> {
        self.gate.wait_for(&op::CHANGE_USERS, self.settings.request_timeout).await;
        if let Some(refusal) = self.gate.refusal("acl", &op::CHANGE_USERS) {
            return Err(refusal);
        }
        // Compare-and-swap on the revision: other clients may change users concurrently.
        for _ in 0..10 {
            self.refresh_users(true).await;
            let known = self.users.snapshot();
            let mut changes = change(&known.users)?;
            let count = changes.len();
            if count == 0 {
                return Ok(0);
            }
            // `--password-file` applies only until a user is stored, so its password is stored with the first.
            if known.revision == 0
                && changes.iter().all(|(name, _)| name != DEFAULT)
                && let Some(user) = known.users.get(DEFAULT)
            {
                changes.push((DEFAULT.to_owned(), user.to_stored()));
            }
            let revision = known.revision.to_string();
            let mut operands = vec![revision.as_bytes()];
            operands.extend(changes.iter().flat_map(|(name, rules)| [name.as_bytes(), rules.as_bytes()]));
            let draft = self.draft(&op::CHANGE_USERS, 0, operands);
            let written = self.writers[0].write_one(draft, self.settings.request_timeout).await;
            let reply = written.map_err(|error| self.write_error(&error))?;
            if value(&reply)? == Value::Integer(1) {
                self.refresh_users(true).await;
                return Ok(count);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err("ERR the users are being changed concurrently; try again".into())
    }
}

async fn delete(shared: &Shared, args: Args<'_>, reply: &mut BytesMut) -> Told {
    let names: BTreeSet<String> = args.from(2).map(text).collect::<Result<_, _>>()?;
    if names.contains(DEFAULT) {
        return Err("ERR The 'default' user cannot be removed".into());
    }
    let removed = shared
        .change_users(|users| {
            let existing = users.keys().filter(|name| names.contains(*name));
            Ok(existing.map(|name| (name.clone(), String::new())).collect())
        })
        .await?;
    // The reload disconnects these clients too, unless it failed.
    shared.clients.kill(|session| names.contains(session.access.name()));
    write::count(reply, removed as u64);
    Ok(())
}

/// `args` are the username, then the command.
fn dry_run(users: &BTreeMap<String, Arc<User>>, args: Args<'_>, reply: &mut BytesMut) -> Told {
    let (name, command) = (text(args.get(0))?, args.skip(1));
    let user = users.get(&name).ok_or_else(|| format!("ERR User '{}' not found", shown(args.get(0))))?;
    let not_found = || format!("ERR Command '{}' not found", shown(command.get(0)));
    let index = find(command.get(0)).ok_or_else(not_found)?;
    let (row, full_name) = (&COMMANDS[index], command_name(index, command));
    if !row.subcommands.is_empty() && command.len() > 1 && full_name == row.name {
        return Err(not_found());
    }
    if !row.takes(command.len()) {
        return Err(wrong_arity(&full_name));
    }
    row.check_subcommand(command)?;
    let action = match user.check(index, command) {
        // Redis checks the options of `SORT` only when it executes the command.
        Ok(()) | Err(Denied::SortOption(_)) => {
            ok(reply);
            return Ok(());
        }
        Err(Denied::Command) => format!("run the '{full_name}' command"),
        Err(Denied::Key(position)) => format!("access the '{}' key", shown(command.get(position))),
        Err(Denied::Channel(position)) => format!("access the '{}' channel", shown(command.get(position))),
    };
    write::bulk(reply, format!("User {name} has no permissions to {action}").as_bytes());
    Ok(())
}

/// `ACL GENPASS`: random bits in hexadecimal.
fn generated(args: Args<'_>) -> Result<String, String> {
    let bits = match args.len() {
        2 => 256,
        3 => number::integer(args.get(2)).ok_or("ERR value is not an integer or out of range")?,
        _ => return Err(wrong_arity("acl|genpass")),
    };
    let bits = usize::try_from(bits).ok().filter(|bits| (1..=4096).contains(bits)).ok_or(
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
    )?;
    let mut random = vec![0; bits.div_ceil(8)];
    getrandom::fill(&mut random)
        .map_err(|error| format!("ERR cannot read the system's random number generator: {error}"))?;
    let mut text = number::hexadecimal(&random);
    text.truncate(bits.div_ceil(4));
    Ok(text)
}

fn describe(user: &User, reply: &mut BytesMut) {
    write::map(reply, 6);
    let list = |reply: &mut BytesMut, name: &str, values: &[String]| {
        texts(reply, &[name]);
        write::array(reply, values.len());
        for value in values {
            write::bulk(reply, value.as_bytes());
        }
    };
    let flags: Vec<String> = user.flags().into_iter().map(str::to_owned).collect();
    list(reply, "flags", &flags);
    list(reply, "passwords", &user.password_hashes());
    let rules = |reply: &mut BytesMut, selector: &Selector| {
        let (commands, keys, channels) = (selector.commands(), selector.keys(), selector.channels());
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

fn log(shared: &Shared, args: Args<'_>, reply: &mut BytesMut) -> Told {
    if is(args.get(2), "RESET") {
        shared.users.log.clear();
        ok(reply);
        return Ok(());
    }
    let count = if args.len() == 2 { Some(10) } else { number::integer(args.get(2)) };
    let count = count.ok_or("ERR value is not an integer or out of range")?;
    let entries = shared.users.log.newest(usize::try_from(count).unwrap_or_default());
    write::array(reply, entries.len());
    for entry in entries {
        write::map(reply, 10);
        texts(reply, &["count"]);
        write::count(reply, entry.count);
        texts(reply, &["reason", entry.reason, "context", "toplevel"]);
        texts(reply, &["object", &entry.object, "username", &entry.username]);
        texts(reply, &["age-seconds", &format!("{:.3}", entry.last_seen.elapsed().as_secs_f64())]);
        texts(reply, &["client-info", &entry.client, "entry-id"]);
        write::count(reply, entry.id);
        texts(reply, &["timestamp-created"]);
        write::count(reply, millis(entry.created));
        texts(reply, &["timestamp-last-updated"]);
        write::count(reply, millis(entry.updated));
    }
    Ok(())
}

/// Unix time in milliseconds.
fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
