//! `CONFIG`: this node's settings, under the names that tools ask for.

use super::{
    ALWAYS, Context, Flags, Row, Run, Told,
    subcommands::{Subcommand, named},
    users::DEFAULT,
};
use crate::{
    machine::{DATABASES, matches},
    resp::{Args, is, write},
    server::{
        KeyspaceEvents, Shared, Tuned, Tuning,
        outbox::{MAX_BYTES, MAX_LASTING, MAX_LASTING_BYTES},
        room::bytes,
        texts::{ok, shown, texts, wrong_arity},
    },
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "config",
    -2,
    ALWAYS.and(Flags::NOSCRIPT),
    Run::Later(|cx| Box::pin(config(cx))),
    "Returns and changes settings",
)
.subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
    Subcommand::new("get", -3, "<pattern> ...", "Return the settings whose names match").admin(),
    Subcommand::new("resetstat", 2, "", "Accepted, and has no effect: metrics only ever grow").admin(),
    Subcommand::new("rewrite", 2, "", "Refused: settings are given when the node is started").admin(),
    Subcommand::new("set", -4, "<name> <value> ...", "Change settings of this node until its end").admin(),
];

const EVENTS: &str = "notify-keyspace-events";

/// What may wait for subscribers, as Redis tells it.
fn subscribers_limit() -> String {
    let [most, lasting, seconds] = [MAX_BYTES, MAX_LASTING_BYTES, MAX_LASTING.as_secs() as usize];
    format!("normal 0 0 0 slave 0 0 0 pubsub {most} {lasting} {seconds}")
}

/// Name and value of each setting, and where the value is if it can change.
fn settings(shared: &Shared) -> Vec<(&'static str, String, Option<&Tuned>)> {
    let text = |text: &str| text.to_owned();
    let fixed = [
        ("appendfsync", text("always")),
        ("appendonly", text("yes")),
        ("client-output-buffer-limit", subscribers_limit()),
        ("cluster-enabled", text(if shared.is_cluster() { "yes" } else { "no" })),
        ("databases", DATABASES.to_string()),
        ("maxmemory-policy", text("noeviction")),
        ("port", text(shared.settings.addresses.host_and_port().1)),
        ("proto-max-bulk-len", shared.settings.limits.max_command_bytes.to_string()),
        ("replica-read-only", text("no")),
        ("requirepass", text(if shared.users.are_open() { "" } else { "(set)" })),
        ("save", text("")),
        ("slave-read-only", text("no")),
        ("timeout", text("0")),
    ];
    let Tuning { max_clients, max_memory, one_client, all_clients, slow_micros, slow_entries, events } =
        &shared.tuning;
    let tuned = [
        ("client-query-buffer-limit", one_client),
        ("maxclients", max_clients),
        ("maxmemory", max_memory),
        ("maxmemory-clients", all_clients),
        ("slowlog-log-slower-than", slow_micros),
        ("slowlog-max-len", slow_entries),
    ];
    let tuned = tuned.into_iter().map(|(name, value)| (name, value.shown(), Some(value)));
    let mut all: Vec<_> = fixed.into_iter().map(|(name, value)| (name, value, None)).chain(tuned).collect();
    all.push((EVENTS, shared.tuning.keyspace_events().to_string(), Some(events)));
    all.sort_unstable_by_key(|(name, ..)| *name);
    all
}

async fn config(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, .. } = cx;
    match named("config", KNOWN, *args, reply) {
        Some("get") => {
            let patterns: Vec<_> = args.from(2).map(<[u8]>::to_ascii_lowercase).collect();
            let mut wanted = settings(shared);
            wanted.retain(|(name, ..)| patterns.iter().any(|pattern| matches(pattern, name.as_bytes())));
            write::map(reply, wanted.len());
            for (name, value, _) in &wanted {
                texts(reply, &[name, value]);
            }
        }
        Some("set") => {
            if let [name, password] = args.from(2).collect::<Vec<_>>()[..]
                && is(name, "requirepass")
            {
                // The cluster's users have it, so that it is set for all nodes.
                let password = String::from_utf8_lossy(password);
                let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
                shared.set_user(DEFAULT, &["resetpass".to_owned(), rule]).await?;
            } else {
                set(&settings(shared), *args)?;
                shared.choose_events();
            }
            ok(reply);
        }
        Some("resetstat") => ok(reply),
        Some(_) => return Err("ERR The server is running without a config file".into()),
        None => {}
    }
    Ok(())
}

/// Changes all of the settings, or none. Tools also set what is so already.
fn set(settings: &[(&str, String, Option<&Tuned>)], args: Args<'_>) -> Told {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("config|set"));
    }
    let mut rest = args.from(2);
    let mut changes = Vec::new();
    while let (Some(name), Some(value)) = (rest.next(), rest.next()) {
        let Some((name, now, tuned)) = settings.iter().find(|(known, ..)| is(name, known)) else {
            let name = shown(name);
            return Err(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"));
        };
        let failed =
            |why: &str| Err(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"));
        match tuned {
            _ if is(value, now) => {}
            None => return failed("it is given to 'kvstore serve' and cannot be changed here"),
            // As Redis turns the slow log off.
            Some(tuned) if value == b"-1" && *name == "slowlog-log-slower-than" => {
                changes.push((*tuned, u64::MAX));
            }
            Some(tuned) if *name == EVENTS => {
                match String::from_utf8_lossy(value).parse::<KeyspaceEvents>() {
                    Ok(events) => changes.push((*tuned, events.bits())),
                    Err(why) => return failed(why),
                }
            }
            Some(tuned) => match bytes::parse(&String::from_utf8_lossy(value)) {
                Ok(value) => changes.push((*tuned, value)),
                Err(why) => return failed(&why),
            },
        }
    }
    for (tuned, value) in changes {
        tuned.set(value);
    }
    Ok(())
}
