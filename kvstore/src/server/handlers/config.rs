//! `CONFIG`: this node's settings, under Redis' names.

use kvstore_engine::{DATABASES, Flags, glob::matches};

use super::reply::texts;
use crate::{
    coordinator::{RequestError, invalid},
    resp::{Args, excerpt, is, write},
    server::context::{ALWAYS, Context, Env, HandlerResult, Row, run_async},
    services::{acl::DEFAULT_USER, catalog::Subcommand, clients::PUSH_LIMITS},
    settings::{KeyspaceEvents, Tuned, size},
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "config",
    -2,
    ALWAYS.and(Flags::NOSCRIPT),
    run_async!(config),
    "Returns and changes settings",
)
.subcommands(&[
    Subcommand::new("get", -3, "<pattern> ...", "Return the settings whose names match").admin(),
    Subcommand::new("resetstat", 2, "", "Accepted, but has no effect: counters never decrease").admin(),
    Subcommand::new("rewrite", 2, "", "Not supported: settings are given at startup").admin(),
    Subcommand::new("set", -4, "<name> <value> ...", "Change this node's settings until it restarts").admin(),
])];

/// Parses the new value of a setting; the error is the reason.
type Parse = fn(&str) -> Result<u64, String>;

struct Setting<'a> {
    name: &'static str,
    value: String,
    /// `None` if it cannot be changed at run time.
    tuned: Option<(&'a Tuned, Parse)>,
}

/// All settings, sorted by name.
fn settings(env: Env<'_>) -> Vec<Setting<'_>> {
    let (settings, tuning) = (&env.cluster.settings, &env.services.tuning);
    let fixed = |name, value: &str| Setting { name, value: value.to_owned(), tuned: None };
    let tuned = |name, tuned, parse| {
        let value = if Tuned::get(tuned) == u64::MAX { "-1".into() } else { tuned.get().to_string() };
        Setting { name, value, tuned: Some((tuned, parse)) }
    };
    let (hard, soft, seconds) =
        (PUSH_LIMITS.hard_bytes, PUSH_LIMITS.soft_bytes, PUSH_LIMITS.soft_time.as_secs());
    let events: Parse = |text| Ok(text.parse::<KeyspaceEvents>()?.bits());
    // As in Redis, -1 disables the slow log.
    let threshold: Parse = |text| if text == "-1" { Ok(u64::MAX) } else { size::parse(text) };
    vec![
        fixed("appendfsync", "always"),
        fixed("appendonly", "yes"),
        fixed(
            "client-output-buffer-limit",
            &format!("normal 0 0 0 slave 0 0 0 pubsub {hard} {soft} {seconds}"),
        ),
        tuned("client-query-buffer-limit", &tuning.one_client, size::parse as Parse),
        fixed("cluster-enabled", if env.cluster.is_redis_cluster() { "yes" } else { "no" }),
        fixed("databases", &DATABASES.to_string()),
        tuned("maxclients", &tuning.max_clients, size::parse),
        tuned("maxmemory", &tuning.max_memory, size::parse),
        tuned("maxmemory-clients", &tuning.all_clients, size::parse),
        fixed("maxmemory-policy", "noeviction"),
        Setting {
            value: tuning.keyspace_events().to_string(),
            ..tuned("notify-keyspace-events", &tuning.events, events)
        },
        fixed("port", settings.addresses.host_and_port().1),
        fixed("proto-max-bulk-len", &settings.limits.max_command_bytes.to_string()),
        fixed("replica-read-only", "no"),
        fixed("requirepass", if env.services.auth.users.are_open() { "" } else { "(set)" }),
        fixed("save", ""),
        fixed("slave-read-only", "no"),
        tuned("slowlog-log-slower-than", &tuning.slow_micros, threshold),
        tuned("slowlog-max-len", &tuning.slow_entries, size::parse),
        fixed("timeout", "0"),
    ]
}

async fn config(cx: &mut Context<'_>) -> HandlerResult {
    let (env, args) = (cx.env, cx.args);
    match cx.subcommand {
        "get" => {
            let patterns: Vec<_> = args.from(2).map(<[u8]>::to_ascii_lowercase).collect();
            let mut found = settings(env);
            found.retain(|setting| patterns.iter().any(|pattern| matches(pattern, setting.name.as_bytes())));
            write::map(cx.reply, found.len());
            found.iter().for_each(|setting| texts(cx.reply, &[setting.name, &setting.value]));
            return Ok(());
        }
        // This is the password of the default user, which is replicated to all nodes.
        "set" if args.len() == 4 && is(args.get(2), "requirepass") => {
            let password = String::from_utf8_lossy(args.get(3));
            let rule = if password.is_empty() { "nopass".to_owned() } else { format!(">{password}") };
            env.services.auth.set_user(DEFAULT_USER, &["resetpass".to_owned(), rule]).await?;
        }
        "set" => {
            set(&settings(env), args)?;
            env.services.notifier.reconfigure();
        }
        "rewrite" => return Err(invalid!("The server is running without a config file")),
        _ => {}
    }
    cx.ok()
}

/// Changes all of the given settings, or none. Setting a read-only one to its current value succeeds, because
/// tools do that.
fn set(settings: &[Setting<'_>], args: Args<'_>) -> HandlerResult {
    if !args.len().is_multiple_of(2) {
        return Err(RequestError::wrong_arity("config|set"));
    }
    let mut changes = Vec::new();
    for (name, value) in args.from(2).step_by(2).zip(args.from(3).step_by(2)) {
        let unknown =
            || invalid!("Unknown option or number of arguments for CONFIG SET - '{}'", excerpt(name));
        let setting = settings.iter().find(|setting| is(name, setting.name)).ok_or_else(unknown)?;
        let failed = |reason| {
            invalid!("CONFIG SET failed (possibly related to argument '{}') - {reason}", setting.name)
        };
        match setting.tuned {
            Some((tuned, parse)) => {
                changes.push((tuned, parse(&String::from_utf8_lossy(value)).map_err(failed)?));
            }
            None if is(value, &setting.value) => {}
            None => {
                return Err(failed("it is set by 'kvstore serve' and cannot be changed at run time".into()));
            }
        }
    }
    changes.into_iter().for_each(|(tuned, value)| tuned.set(value));
    Ok(())
}
