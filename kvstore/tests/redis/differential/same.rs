//! Decides which replies count as equal although their bytes differ.

use kvstore_testkit::wire::{Command, Reply};

/// The tolerance for TTLs: far above the time that a command takes to reach both servers, and below the
/// spacing of the generated TTLs.
const TTL_TOLERANCE_SECONDS: u64 = 500;

/// Errors that echo a client's argument, which `kvstore` converts to UTF-8.
const ECHOING_ERRORS: [&[u8]; 3] = [b"-NOGROUP", b"-ERR Unsupported option", b"-ERR unknown subcommand"];

/// Whether the two replies to `command` are equivalent. For `EXEC`, `queued` holds the commands that it
/// executed.
pub(crate) fn are_equivalent(command: &Command, queued: &[Command], theirs: &Reply, ours: &Reply) -> bool {
    if theirs == ours {
        return true;
    }
    let name = command[0].to_ascii_uppercase();
    let kinds = (theirs.kind(), ours.kind());
    let are_errors = theirs.is_error() && ours.is_error();
    let are_strings = kinds == (b'$', b'$') && !theirs.is_null() && !ours.is_null();
    let subcommand = command.get(1).map_or_default(|word| word.to_ascii_uppercase());
    let are_both = |error: &[u8]| [theirs, ours].iter().all(|reply| reply.line.starts_with(error));
    match &name[..] {
        // `kvstore` has its own help texts.
        b"XGROUP" | b"XINFO" | b"OBJECT" if subcommand == b"HELP" && kinds == (b'*', b'*') => true,
        // `kvstore` gives a script the same error for an unknown subcommand as it gives a client.
        b"XGROUP" | b"XINFO" if are_errors && theirs.line.ends_with(b" from script\r\n") => true,
        // Redis 7.0 prints more digits than necessary.
        name if (name.starts_with(b"Z") || name.starts_with(b"BZ")) && are_alike(theirs, ours) => true,
        b"EXEC" => {
            !queued.is_empty()
                && theirs.items.len() == queued.len()
                && ours.items.len() == queued.len()
                && queued.iter().zip(theirs.items.iter().zip(&ours.items)).all(|(command, (theirs, ours))| {
                    are_equivalent(command, &[], theirs, ours) || are_with_any_null(theirs, ours)
                })
        }
        // The order is unspecified.
        b"KEYS" | b"HGETALL" | b"HKEYS" | b"HVALS" | b"SMEMBERS" | b"SDIFF" | b"SINTER" | b"SUNION" => {
            sorted(theirs) == sorted(ours)
        }
        // Before 7.4, Redis parsed a cursor only up to a zero byte, and accepted negative cursors.
        b"HSCAN" | b"SSCAN" | b"ZSCAN" if ours.line == b"-ERR invalid cursor\r\n" => {
            command.get(2).is_some_and(|cursor| cursor.contains(&0) || cursor.starts_with(b"-"))
        }
        // Before 7.4, Redis also accepted an empty cursor, as `kvstore` still does.
        b"SCAN" | b"HSCAN" | b"SSCAN" | b"ZSCAN" if theirs.line == b"-ERR invalid cursor\r\n" => {
            command.get(if name == b"SCAN" { 1 } else { 2 }).is_some_and(Vec::is_empty)
        }
        b"SCAN" | b"HSCAN" | b"SSCAN" | b"ZSCAN" => {
            let theirs = &theirs.items;
            let ours = &ours.items;
            // Cursors are specific to a server.
            let cursor = command.get(if name == b"SCAN" { 1 } else { 2 });
            let is_first = cursor.is_some_and(|cursor| matches!(&cursor[..], b"0" | b""));
            theirs.len() == 2
                && ours.len() == 2
                && (!is_first
                    || theirs[0] == ours[0]
                        && (sorted(&theirs[1]) == sorted(&ours[1])
                            || name == b"ZSCAN" && are_alike(&by_member(&theirs[1]), &by_member(&ours[1]))))
        }
        // Sets have no stable order, and ties are unordered. Redis compares strings only up to a zero byte.
        b"SORT" | b"SORT_RO" => {
            let has = |option: &[u8]| command[1..].iter().any(|word| word.eq_ignore_ascii_case(option));
            let may_be_equal = theirs.items.iter().any(|item| item.text.contains(&0));
            (has(b"BY") || may_be_equal)
                && kinds == (b'*', b'*')
                && (sorted(theirs) == sorted(ours) || has(b"LIMIT") && theirs.items.len() == ours.items.len())
        }
        // An expired key counts until it is removed. `KEYS` checks that it is no longer visible.
        b"DBSIZE" => kinds == (b':', b':'),
        b"TTL" | b"EXPIRETIME" => are_near(theirs, ours, TTL_TOLERANCE_SECONDS),
        b"PTTL" | b"PEXPIRETIME" => are_near(theirs, ours, TTL_TOLERANCE_SECONDS * 1_000),
        b"HTTL" | b"HEXPIRETIME" => are_all_near(theirs, ours, TTL_TOLERANCE_SECONDS),
        b"HPTTL" | b"HPEXPIRETIME" => are_all_near(theirs, ours, TTL_TOLERANCE_SECONDS * 1_000),
        // `RANDOMKEY` is random. `DUMP` differs in RDB version, checksum and compression, and is tested in
        // `payloads`.
        b"RANDOMKEY" | b"DUMP" => are_strings,
        b"HRANDFIELD" | b"SRANDMEMBER" | b"SPOP" | b"ZRANDMEMBER" => {
            are_strings || kinds.0 == kinds.1 && !are_errors && theirs.items.len() == ours.items.len()
        }
        b"OBJECT" => match &subcommand[..] {
            // Redis' encoding depends on the history of a value.
            b"ENCODING" => are_strings,
            b"REFCOUNT" => kinds == (b':', b':'),
            // `kvstore` tracks it only under an eviction policy.
            b"IDLETIME" => kinds.0 == b':' && String::from_utf8_lossy(&ours.line).contains("idle time"),
            b"FREQ" => are_errors && theirs.line.starts_with(ours.line.trim_ascii_end()),
            // The subcommand name is echoed as UTF-8.
            _ => are_errors,
        },
        // Redis echoes the command name in the client's case.
        b"GEOSEARCH" | b"GEOSEARCHSTORE" if are_errors => theirs.line.eq_ignore_ascii_case(&ours.line),
        // The order is unspecified unless the client requests one, and distances can tie.
        name if name.starts_with(b"GEO") => sorted(theirs) == sorted(ours),
        // The error echoes the arguments as UTF-8.
        b"NOPE" => are_errors,
        // Redis caches the cardinality in the HyperLogLog header.
        b"GET" | b"SET" | b"GETSET" | b"GETDEL" | b"GETEX" => {
            let count = 8..16;
            let rest = |reply: &Reply| [&reply.text[..count.start], &reply.text[count.end..]].concat();
            are_strings
                && theirs.text.starts_with(b"HYLL")
                && theirs.text.len() == ours.text.len()
                && ours.text.len() >= count.end
                && rest(theirs) == rest(ours)
        }
        _ if ECHOING_ERRORS.into_iter().any(are_both) => true,
        b"XINFO" => {
            let is_whole = command.get(2).is_some_and(|key| key.starts_with(b"w"));
            stable_part(theirs, is_whole) == stable_part(ours, is_whole)
        }
        // Since Redis 7.2, a claim that returns nothing still creates the consumer.
        b"XGROUP" => subcommand == b"CREATECONSUMER" && kinds == (b':', b':'),
        // Ignore the idle time that follows each ID and consumer.
        b"XPENDING" => {
            let stable_part = |reply: &Reply| {
                let mut reply = reply.clone();
                reply
                    .items
                    .iter_mut()
                    .filter(|item| item.items.len() == 4)
                    .for_each(|item| _ = item.items.remove(2));
                reply
            };
            stable_part(theirs) == stable_part(ours)
        }
        // With `CLAIM`, idle times differ, as does the order of entries that were delivered in the same millisecond.
        b"XREADGROUP" if !are_errors && command.iter().any(|word| word.eq_ignore_ascii_case(b"CLAIM")) => {
            without_idle_times(theirs) == without_idle_times(ours)
        }
        // Redis 7.2 changed the quotes in the error, and 7.4 added the ID `+`.
        b"XREAD" | b"XREADGROUP" => {
            are_errors && theirs.line.starts_with(b"-ERR Unbalanced")
                || theirs.line.starts_with(b"-ERR Invalid stream ID") && command.contains(&b"+".to_vec())
        }
        // Redis needs more memory for `LCS`.
        b"LCS" => theirs.line.starts_with(b"-ERR Insufficient memory"),
        // Before Redis 7.2, these commands checked the key first, and validated the other arguments only if
        // the key existed.
        b"BITCOUNT" | b"BITPOS" => {
            kinds == (b':', b'-')
                || are_errors && [theirs, ours].iter().any(|reply| reply.line.starts_with(b"-WRONGTYPE"))
        }
        _ => false,
    }
}

/// Whether the replies differ by design, in which case the stored data diverges from here on.
pub(crate) fn must_differ(command: &Command, queued: &[Command], theirs: &Reply, ours: &Reply) -> bool {
    match &command[0].to_ascii_uppercase()[..] {
        b"EXEC" => queued
            .iter()
            .zip(theirs.items.iter().zip(&ours.items))
            .any(|(command, (theirs, ours))| must_differ(command, &[], theirs, ours)),
        // `kvstore` treats numbers of 2^128 or more as infinite.
        b"INCRBYFLOAT" | b"HINCRBYFLOAT" => theirs.text.len() > 38 && ours.is_error(),
        // Redis 8 accepts a repeated condition, and has other errors for a malformed list of fields.
        b"HEXPIRE" | b"HPEXPIRE" | b"HEXPIREAT" | b"HPEXPIREAT" => {
            let error = String::from_utf8_lossy(&ours.line).to_lowercase();
            ours.is_error()
                && error.contains("fields")
                && (theirs.is_error()
                    || command.iter().filter(|word| word.len() == 2 && word[0].is_ascii_alphabetic()).count()
                        > 1)
        }
        // Valkey rejects hexadecimal coordinates.
        b"GEOADD" | b"GEOSEARCH" => theirs.is_error() && command.iter().any(|word| word.starts_with(b"0x")),
        // After one score has overflowed, Redis rejects all later ones.
        b"SORT" | b"SORT_RO" => theirs.line.starts_with(b"-ERR One or more scores") && !ours.is_error(),
        // The generated IDs depend on each server's clock.
        b"XADD" if command.iter().any(|word| word == b"*") => !theirs.is_error() && !ours.is_error(),
        // Redis parses an ID only up to a zero byte.
        name if name.starts_with(b"X") && ours.line.starts_with(b"-ERR Invalid stream ID") => {
            command.iter().any(|word| word.contains(&0))
        }
        // Later Redis versions also reject `i64::MIN`, which cannot be negated.
        b"LREM" | b"LPOS" => ours.line.starts_with(b"-ERR value is out of range"),
        // Redis 7.4 truncates the index to 32 bits.
        b"LSET" => ours.is_error() && !theirs.is_error() && command[2].len() > 10,
        // Redis 7.2 added the `WITHSCORE` option.
        b"ZRANK" | b"ZREVRANK" => command.len() > 3 && theirs.is_error(),
        _ => false,
    }
}

/// Removes the parts of an `XINFO` reply that depend on the time, on Redis' internal representation, or on
/// its version. Redis versions account for deleted entries differently, so the affected fields are kept only
/// if `is_whole`, which means that `XDEL` is never called on the stream.
fn stable_part(reply: &Reply, is_whole: bool) -> Reply {
    const OTHERS: [&[u8]; 9] = [
        b"radix-tree-keys",
        b"radix-tree-nodes",
        b"seen-time",
        b"active-time",
        b"idle",
        b"inactive",
        b"max-deleted-entry-id",
        b"entries-read",
        b"lag",
    ];
    /// Only timestamps are this large.
    const MIN_TIMESTAMP: i64 = 1 << 40;
    let mut stable = Reply { text: reply.text.clone(), ..Reply::default() };
    if !matches!(reply.kind(), b'*' | b'%') && reply.number().is_none_or(|number| number < MIN_TIMESTAMP) {
        stable.line.clone_from(&reply.line);
    }
    let mut items = reply.items.iter().filter(|item| !is_idle_consumer(item));
    while let Some(item) = items.next() {
        let names_other = OTHERS[..if is_whole { 6 } else { 9 }].contains(&&item.text[..]);
        // `kvstore` reports these only for streams that use the feature.
        let is_optional =
            ["idmp-", "pids-", "iids-", "nacked-"].iter().any(|it| item.text.starts_with(it.as_bytes()));
        if names_other || is_optional || item.text == b"consumers" {
            items.next();
        } else {
            stable.items.push(stable_part(item, is_whole));
        }
    }
    stable
}

fn without_idle_times(reply: &Reply) -> Reply {
    let mut items: Vec<_> = reply.items.iter().map(without_idle_times).collect();
    if items.len() == 4 && items[2].kind() == b':' {
        items.remove(2);
    }
    sorted(&Reply { items, ..reply.clone() })
}

/// Sorts the entries of all maps, because maps returned by a script are unordered.
pub(crate) fn sort_maps(reply: &mut Reply) {
    if reply.kind() == b'%' {
        *reply = by_member(reply);
    }
    reply.items.iter_mut().for_each(sort_maps);
}

/// Masks the `lag` of each consumer group, and the `entries-read` that it is derived from.
pub(crate) fn forget_lag(reply: &mut Reply) {
    for name in ["lag", "entries-read"] {
        if let Some(at) = reply.items.iter().position(|item| item.text == name.as_bytes()) {
            reply.items[at + 1] = reply.items[at].clone();
        }
    }
    reply.items.iter_mut().for_each(forget_lag);
}

/// A consumer without pending entries, which older Redis versions may not have created.
fn is_idle_consumer(reply: &Reply) -> bool {
    let value = |name: &[u8]| {
        let at = reply.items.iter().position(|item| item.text == name)?;
        reply.items.get(at + 1)?.number()
    };
    let is_consumer = reply.items.iter().any(|item| item.text == b"name")
        && !reply.items.iter().any(|item| item.text == b"last-delivered-id");
    is_consumer && (value(b"pending") == Some(0) || value(b"pel-count") == Some(0))
}

/// Whether two replies differ only in number formatting.
fn are_alike(theirs: &Reply, ours: &Reply) -> bool {
    let number = |reply: &Reply| {
        let text = if reply.kind() == b',' { reply.line[1..].trim_ascii_end() } else { &reply.text };
        std::str::from_utf8(text).ok()?.parse::<f64>().ok()
    };
    theirs.kind() == ours.kind()
        && theirs.items.len() == ours.items.len()
        && (theirs.line == ours.line && theirs.text == ours.text
            || !theirs.items.is_empty()
            || number(theirs).is_some() && number(theirs) == number(ours))
        && theirs.items.iter().zip(&ours.items).all(|(theirs, ours)| are_alike(theirs, ours))
}

/// Whether two arrays differ only in their kind of null. RESP2 has two kinds, but a write transaction returns
/// only one.
fn are_with_any_null(theirs: &Reply, ours: &Reply) -> bool {
    let are_alike = |(theirs, ours): (&Reply, &Reply)| theirs == ours || theirs.is_null() && ours.is_null();
    theirs.kind() == b'*' && theirs.line == ours.line && theirs.items.iter().zip(&ours.items).all(are_alike)
}

fn are_near(theirs: &Reply, ours: &Reply, most: u64) -> bool {
    match (theirs.number(), ours.number()) {
        (Some(theirs), Some(ours)) => theirs > 0 && ours > 0 && theirs.abs_diff(ours) < most,
        _ => false,
    }
}

fn are_all_near(theirs: &Reply, ours: &Reply, most: u64) -> bool {
    let mut pairs = theirs.items.iter().zip(&ours.items);
    theirs.line == ours.line && pairs.all(|(theirs, ours)| theirs == ours || are_near(theirs, ours, most))
}

/// Sorts member and score pairs by member.
fn by_member(reply: &Reply) -> Reply {
    let mut pairs: Vec<&[Reply]> = reply.items.chunks(2).collect();
    pairs.sort();
    Reply { items: pairs.concat(), ..reply.clone() }
}

fn sorted(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    reply.items.sort();
    reply
}
