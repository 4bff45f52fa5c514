//! ACL rules mean what they mean in Redis: `ACL SETUSER`, `ACL DRYRUN` and the key specs are compared for
//! every command that both servers have.

use std::collections::BTreeMap;

use kvstore_testkit::wire::{Client, Command, Reply, command};

/// Calls with options or key counts, which `shortest_calls` cannot generate. `r`, `w`, `rw` and `no` are the
/// names of keys and channels; `K` stands for each of them in turn.
const CALLS: &str = "set K v GET, bitfield K GET u8 0, bitfield K OVERFLOW SAT SET u8 0 1, sort K STORE K, \
    sort K BY w* GET x*, georadius K 0 0 1 km STORE K, georadiusbymember K m 1 km STOREDIST K, eval s 2 K K, \
    evalsha s 1 K, eval_ro s 2 K K, evalsha_ro s 1 K, xread COUNT 1 STREAMS K K 0 0, \
    xreadgroup GROUP g c STREAMS K 0, lmpop 2 K K LEFT, zmpop 1 K MIN, blmpop 0 1 K LEFT, bzmpop 0 2 K K MIN, \
    sintercard 2 K K, zintercard 1 K, zdiff 2 K K, zinter 1 K, zunion 2 K K, zdiffstore K 1 K, \
    zinterstore K 1 K, zunionstore K 2 r K, bitop AND K K, mset K v K v, blpop K K 0, pfmerge K K, select 0, \
    subscribe K K, psubscribe r*, config nope, fcall f 2 K K, fcall_ro f 1 K, \
    msetex 2 K v K v, set K v IFEQ v, delex K IFEQ v";

const USERS: &[&str] = &[
    "+@all %R~r %W~w ~rw &r &w*",
    "ALLCOMMANDS %R~r* %W~*w %r~w AllChannels",
    "+@read %R~r (+@write %W~w) (+@all ~rw &rw)",
    "+@all -@dangerous -client|id +config|get -xgroup +xgroup|create ~* &*",
    "+select|0 +@stream -@write ~*",
];

/// Commands whose categories or arity changed between Redis 7.0 and 7.4.
const CHANGED_SINCE_7_0: [&str; 4] = ["command|getkeys", "command|getkeysandflags", "wait", "waitaof"];

fn text(reply: &Reply) -> String {
    let bytes = if reply.text.is_empty() { &reply.line } else { &reply.text };
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

/// The `COMMAND INFO` entry of each command and subcommand.
fn entries(client: &mut Client) -> BTreeMap<String, Reply> {
    let commands = client.ask(command("COMMAND")).items;
    let all = commands.iter().flat_map(|entry| [entry].into_iter().chain(&entry.items[9].items));
    all.map(|entry| (text(&entry.items[0]), entry.clone())).collect()
}

/// Replaces each `K` with each key.
fn expand(call: &str) -> Vec<String> {
    if !call.contains(" K") {
        return vec![call.to_owned()];
    }
    [" r", " w", " rw", " no"].iter().flat_map(|key| expand(&call.replacen(" K", key, 1))).collect()
}

/// The shortest calls of a command, with every combination of keys in its first two arguments.
fn shortest_calls(name: &str, entry: &Reply) -> Vec<String> {
    let words = name.split('|').count();
    let count = usize::try_from(entry.items[1].number().unwrap().abs()).unwrap().saturating_sub(words);
    let arguments: String = (0..count).map(|position| if position < 2 { " K" } else { " rw" }).collect();
    expand(&(name.replace('|', " ") + &arguments))
}

fn ask_all(client: &mut Client, lines: &[String]) -> Vec<String> {
    let mut replies = Vec::new();
    for batch in lines.chunks(200) {
        client.send(&batch.iter().map(|line| command(line)).collect::<Vec<Command>>());
        // Redis 7.0 does not name the user.
        replies.extend(batch.iter().map(|_| text(&client.reply()).replace("This user", "User u")));
    }
    replies
}

/// The words of the key specs, without Redis' notes.
fn key_specs(entry: &Reply) -> Vec<String> {
    fn words(reply: &Reply) -> Vec<String> {
        if reply.kind() == b'*' { reply.items.iter().flat_map(words).collect() } else { vec![text(reply)] }
    }
    let fields = entry.items[8].items.iter().flat_map(|spec| spec.items.chunks(2));
    fields.filter(|field| field[0].text != b"notes").flatten().flat_map(words).collect()
}

/// One line for each difference.
pub(crate) fn differences(theirs: &mut Client, ours: &mut Client) -> Vec<String> {
    let their_entries = entries(theirs);
    let our_entries = entries(ours);
    let is_7_4 = their_entries.contains_key("hexpire");
    let mut found = Vec::new();
    let mut calls: Vec<String> = CALLS.split(", ").flat_map(expand).collect();
    if !their_entries.contains_key("digest") {
        calls.retain(|call| !call.starts_with("msetex") && !call.contains("IFEQ"));
    }
    let mut lines = Vec::new();
    for (name, entry) in &their_entries {
        let Some(own) = our_entries.get(name) else {
            lines.push(format!("ACL SETUSER u +{name} -{name}"));
            continue;
        };
        // Redis 7.0 flags the destination of `SINTERSTORE` as `RW`; the permission that it needs is the same.
        if key_specs(entry) != key_specs(own) && (is_7_4 || name != "sinterstore") {
            found.push(format!("{name}: Redis has {:?}, we have {:?}", key_specs(entry), key_specs(own)));
        }
        let has_movable_keys = entry.items[2].items.iter().any(|flag| text(flag) == "+movablekeys");
        if has_movable_keys && !name.starts_with("sort") {
            assert!(calls.iter().any(|call| call.starts_with(&format!("{name} "))), "add {name} to CALLS");
        } else if name == "pfmerge" {
            // If `PFMERGE` has no source key, Redis checks no key at all, which is a bug. `CALLS` covers the
            // form with a source key.
        } else if is_7_4 || !CHANGED_SINCE_7_0.contains(&name.as_str()) {
            calls.extend(shortest_calls(name, entry));
        }
    }
    let rules =
        "ON NoPass RESETKEYS -config|sett +config|sett -get|a +get|a +config|get|a +select| -@nope %X~a !1";
    lines.extend(rules.split(' ').map(|rule| format!("ACL SETUSER u {rule}")));
    for rules in USERS {
        lines.push(format!("ACL SETUSER u reset {rules}"));
        lines.extend(calls.iter().map(|call| format!("ACL DRYRUN u {call}")));
    }
    // For categories, one call of each command is enough.
    calls.dedup_by_key(|call| call.split(' ').filter(|word| word.len() > 2).collect::<String>());
    for category in theirs.ask(command("ACL CAT")).items {
        lines.push(format!("ACL SETUSER u reset ~* &* +@{}", text(&category)));
        lines.extend(calls.iter().map(|call| format!("ACL DRYRUN u {call}")));
    }
    let mut user = "";
    for ((line, expected), actual) in lines.iter().zip(ask_all(theirs, &lines)).zip(ask_all(ours, &lines)) {
        user = line.strip_prefix("ACL SETUSER u ").unwrap_or(user);
        if expected != actual {
            found.push(format!("[{user}] {line}: Redis replies {expected}, we reply {actual}"));
        }
    }
    found
}
