//! Redis' ACL categories.

use kvstore_engine::{Command, Flags};

/// All categories, as `ACL CAT` lists them.
pub(crate) const ALL: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// The membership test of a category, including `all`; `None` if there is no such category. The test takes
/// a command, or a subcommand with its full name.
pub(crate) fn member(category: &str) -> Option<impl Fn(&str, &Command) -> bool> {
    let category = *ALL.iter().chain(&["all"]).find(|known| **known == category)?;
    Some(move |name: &str, command: &Command| category == "all" || of(name, command).contains(&category))
}

/// The categories of a command, or of a subcommand with its full name.
pub(crate) fn of(name: &str, command: &Command) -> Vec<&'static str> {
    let flags = command.flags;
    // A script's reads and writes are checked call by call.
    let is_script = command.group == "scripting" && !name.starts_with("function|");
    let of_flags = [
        (flags.has(Flags::WRITE) && !is_script, "write"),
        (flags.has(Flags::READONLY) && !is_script, "read"),
        (flags.has(Flags::ADMIN), "admin"),
        (flags.has(Flags::ADMIN), "dangerous"),
        (flags.has(Flags::PUBSUB), "pubsub"),
        (flags.has(Flags::BLOCKING), "blocking"),
        (flags.has(Flags::FAST), "fast"),
        (!flags.has(Flags::FAST), "slow"),
    ];
    let of_flags = of_flags.into_iter().filter_map(|(is_in, category)| is_in.then_some(category));
    of_flags.chain(of_subject(name, command.group).iter().copied()).collect()
}

/// The categories that do not follow from a command's flags.
fn of_subject(name: &str, group: &str) -> &'static [&'static str] {
    match (name, group) {
        ("asking" | "readonly" | "readwrite" | "wait" | "waitaof", _) => &["connection"],
        (name, _) if name.split('|').next() == Some("command") => &["connection"],
        ("info", _) => &["dangerous"],
        ("lastsave" | "role", _) => &["admin", "dangerous"],
        ("clusterscan" | "dbsize", _) => &["keyspace"],
        ("flushall" | "flushdb" | "keys" | "restore" | "swapdb", _) => &["dangerous", "keyspace"],
        ("sort" | "sort_ro", _) => &["dangerous", "list", "set", "sortedset"],
        (_, "bitmap") => &["bitmap"],
        (_, "connection") => &["connection"],
        (_, "generic") => &["keyspace"],
        (_, "geo") => &["geo"],
        (_, "hash") => &["hash"],
        (_, "hyperloglog") => &["hyperloglog"],
        (_, "list") => &["list"],
        (_, "scripting") => &["scripting"],
        (_, "set") => &["set"],
        (_, "sorted-set") => &["sortedset"],
        (_, "stream") => &["stream"],
        (_, "string") => &["string"],
        (_, "transactions") => &["transaction"],
        _ => &[],
    }
}
