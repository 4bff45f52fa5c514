//! `COMMAND` describes the commands that both servers have in the same way as Redis.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_testkit::wire::{Client, Reply, command};

/// The allowed differences: the command (`*` for all), the attribute, and the reason.
const ALLOWED: &[(&str, &str, &str)] = &[
    ("*", "allow_busy", "a script never keeps a node busy"),
    ("*", "no_async_loading", "nodes do not load data while they serve it"),
    ("*", "no_mandatory_keys", "internal to Redis"),
    ("*", "skip_monitor", "internal to Redis"),
    ("*", "skip_slowlog", "internal to Redis"),
    ("blmove", "noscript", "as in Redis 7.2, scripts may call blocking commands"),
    ("blmpop", "noscript", "the same"),
    ("blpop", "noscript", "the same"),
    ("brpop", "noscript", "the same"),
    ("brpoplpush", "noscript", "the same"),
    ("bzmpop", "noscript", "the same"),
    ("bzpopmax", "noscript", "the same"),
    ("bzpopmin", "noscript", "the same"),
    ("client|pause", "since", "Redis 7.4 reports the first stable version, 7.0 an earlier one"),
    ("cluster|shards", "loading", "nodes do not load data while they serve it"),
    ("cluster|slots", "loading", "the same"),
    ("asking", "loading", "it has no effect, so it always gets a reply"),
    ("asking", "stale", "the same"),
    ("command|getkeys", "arity", "as in Redis 7.2, the command need not have arguments"),
    ("command|getkeysandflags", "arity", "the same"),
    ("eval", "stale", "a script needs a leader"),
    ("eval_ro", "stale", "the same"),
    ("evalsha", "stale", "the same"),
    ("evalsha_ro", "stale", "the same"),
    ("eval", "write", "a script may write"),
    ("evalsha", "write", "the same"),
    ("fcall", "stale", "a function needs a leader"),
    ("fcall_ro", "stale", "the same"),
    ("fcall", "write", "a function may write"),
    ("ping", "loading", "PING always gets a reply"),
    ("ping", "stale", "the same"),
    ("script|load", "stale", "loading a script needs a leader"),
    ("wait", "@blocking", "as in Redis 7.4"),
    ("wait", "blocking", "the same"),
    ("wait", "noscript", "scripts cannot wait for replicas"),
    ("waitaof", "noscript", "the same"),
    ("zrank", "arity", "as in Redis 7.2, WITHSCORE"),
    ("zrevrank", "arity", "the same"),
];

/// Subcommands that only Redis has, and why.
const MISSING: &[(&str, &str)] =
    &[("cluster|", "KV.MEMBER reconfigures the cluster"), ("module|", "modules are not supported")];

/// The attributes of each command and subcommand: flags, ACL categories, and labeled values such as
/// `arity 2`.
type Described = BTreeMap<String, BTreeSet<String>>;

fn text(reply: &Reply) -> String {
    let bytes = if reply.text.is_empty() { &reply.line[1..] } else { &reply.text };
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

fn describe(all: &[Reply], described: &mut Described) {
    for one in all {
        let items = &one.items;
        let mut properties: BTreeSet<String> =
            items[2].items.iter().chain(&items[6].items).map(text).collect();
        properties.insert(format!("arity {}", text(&items[1])));
        properties.insert(format!("keys {}", items[3..6].iter().map(text).collect::<Vec<_>>().join(" ")));
        described.insert(text(&items[0]), properties);
        describe(&items[9].items, described);
    }
}

/// Adds each command's `group` and `since` from `COMMAND DOCS`.
fn document(all: &[Reply], described: &mut Described) {
    for pair in all.chunks(2) {
        for field in pair[1].items.chunks(2) {
            match &*text(&field[0]) {
                name @ ("group" | "since") => {
                    let properties = described.entry(text(&pair[0])).or_default();
                    properties.insert(format!("{name} {}", text(&field[1])));
                }
                "subcommands" => document(&field[1].items, described),
                _ => {}
            }
        }
    }
}

fn of(client: &mut Client) -> Described {
    let mut described = Described::new();
    client.ask(command("HELLO 3"));
    describe(&client.ask(command("COMMAND")).items, &mut described);
    document(&client.ask(command("COMMAND DOCS")).items, &mut described);
    described
}

/// One line for each attribute that differs between the servers.
pub(crate) fn differences(theirs: &mut Client, ours: &mut Client) -> Vec<String> {
    let mut found = Vec::new();
    // RESP2 has two kinds of null.
    if theirs.ask(command("COMMAND INFO nope")) != ours.ask(command("COMMAND INFO nope")) {
        found.push("COMMAND INFO returns a different null for an unknown command".to_owned());
    }
    let theirs = of(theirs);
    let ours = of(ours);
    for (name, properties) in &theirs {
        let container = name.split('|').next().unwrap_or_default();
        let Some(own) = ours.get(name) else {
            if ours.contains_key(container) && !MISSING.iter().any(|(missing, _)| name.starts_with(missing)) {
                found.push(format!("{name} is missing"));
            }
            continue;
        };
        let is_allowed = |difference: &&String| {
            let word = difference.split(' ').next().unwrap_or_default();
            ALLOWED.iter().any(|(of, what, _)| ["*", name].contains(of) && *what == word)
        };
        for difference in properties.symmetric_difference(own).filter(|difference| !is_allowed(difference)) {
            let who = if own.contains(difference) { "we say" } else { "Redis says" };
            found.push(format!("{name}: {who} {difference}"));
        }
    }
    found
}
