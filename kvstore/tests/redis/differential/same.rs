//! Which replies count as equal, though their bytes are not.

use kvstore_testkit::wire::{Command, Reply};

/// A command takes far less time than this to get to both servers; deadlines are further from each other.
const MOST_SECONDS: u64 = 500;

/// Errors that tell what the client has named, here in UTF-8.
const NAMING: [&[u8]; 3] = [b"-NOGROUP", b"-ERR Unsupported option", b"-ERR unknown subcommand"];

/// Whether both servers have answered a command alike; `queued` are those that an `EXEC` has carried out.
pub(crate) fn are(command: &Command, queued: &[Command], theirs: &Reply, ours: &Reply) -> bool {
    if theirs == ours {
        return true;
    }
    let name = command[0].to_ascii_uppercase();
    let (kinds, are_errors) = ((theirs.kind(), ours.kind()), theirs.is_error() && ours.is_error());
    let are_strings = kinds == (b'$', b'$') && !theirs.is_null() && !ours.is_null();
    let subcommand = command.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    let are_both = |error: &[u8]| [theirs, ours].iter().all(|reply| reply.line.starts_with(error));
    match &name[..] {
        // The texts are this project's own.
        b"XGROUP" | b"XINFO" | b"OBJECT" if subcommand == b"HELP" && kinds == (b'*', b'*') => true,
        // A script is told of a wrong subcommand what a client is told.
        b"XGROUP" | b"XINFO" if are_errors && theirs.line.ends_with(b" from script\r\n") => true,
        // Version 7.0 tells more digits than it needs.
        name if (name.starts_with(b"Z") || name.starts_with(b"BZ")) && are_alike(theirs, ours) => true,
        b"EXEC" => {
            !queued.is_empty()
                && theirs.items.len() == queued.len()
                && ours.items.len() == queued.len()
                && queued.iter().zip(theirs.items.iter().zip(&ours.items)).all(|(command, (theirs, ours))| {
                    are(command, &[], theirs, ours) || are_with_any_null(theirs, ours)
                })
        }
        // In any order.
        b"KEYS" | b"HGETALL" | b"HKEYS" | b"HVALS" | b"SMEMBERS" | b"SDIFF" | b"SINTER" | b"SUNION" => {
            sorted(theirs) == sorted(ours)
        }
        // Before version 7.4 a cursor ended at a zero byte, and could be negative.
        b"HSCAN" | b"SSCAN" | b"ZSCAN" if ours.line == b"-ERR invalid cursor\r\n" => {
            command.get(2).is_some_and(|cursor| cursor.contains(&0) || cursor.starts_with(b"-"))
        }
        // And it could be empty, as here.
        b"SCAN" | b"HSCAN" | b"SSCAN" | b"ZSCAN" if theirs.line == b"-ERR invalid cursor\r\n" => {
            command.get(if name == b"SCAN" { 1 } else { 2 }).is_some_and(Vec::is_empty)
        }
        b"SCAN" | b"HSCAN" | b"SSCAN" | b"ZSCAN" => {
            let (theirs, ours) = (&theirs.items, &ours.items);
            // A cursor means nothing to another server.
            let cursor = command.get(if name == b"SCAN" { 1 } else { 2 });
            let is_first = cursor.is_some_and(|cursor| matches!(&cursor[..], b"0" | b""));
            theirs.len() == 2
                && ours.len() == 2
                && (!is_first
                    || theirs[0] == ours[0]
                        && (sorted(&theirs[1]) == sorted(&ours[1])
                            || name == b"ZSCAN" && are_alike(&by_member(&theirs[1]), &by_member(&ours[1]))))
        }
        // Sets have no order that could stay, and equal texts come in any: to Redis a text ends at a zero byte.
        b"SORT" | b"SORT_RO" => {
            let has = |option: &[u8]| command[1..].iter().any(|word| word.eq_ignore_ascii_case(option));
            let may_be_equal = theirs.items.iter().any(|item| item.text.contains(&0));
            (has(b"BY") || may_be_equal)
                && kinds == (b'*', b'*')
                && (sorted(theirs) == sorted(ours) || has(b"LIMIT") && theirs.items.len() == ours.items.len())
        }
        // A key whose time is over counts until it is removed; `KEYS` tells whether it is gone.
        b"DBSIZE" => kinds == (b':', b':'),
        b"TTL" | b"EXPIRETIME" => are_near(theirs, ours, MOST_SECONDS),
        b"PTTL" | b"PEXPIRETIME" => are_near(theirs, ours, MOST_SECONDS * 1_000),
        b"HTTL" | b"HEXPIRETIME" => are_all_near(theirs, ours, MOST_SECONDS),
        b"HPTTL" | b"HPEXPIRETIME" => are_all_near(theirs, ours, MOST_SECONDS * 1_000),
        // One of many; the version of the format and the checksum, and strings that are packed: see `payloads`.
        b"RANDOMKEY" | b"DUMP" => are_strings,
        b"HRANDFIELD" | b"SRANDMEMBER" | b"SPOP" | b"ZRANDMEMBER" => {
            are_strings || kinds.0 == kinds.1 && !are_errors && theirs.items.len() == ours.items.len()
        }
        b"OBJECT" => match &subcommand[..] {
            // Redis remembers how a value was made.
            b"ENCODING" => are_strings,
            b"REFCOUNT" | b"IDLETIME" => kinds == (b':', b':'),
            b"FREQ" => are_errors && theirs.line.starts_with(ours.line.trim_ascii_end()),
            // The name is told in UTF-8.
            _ => are_errors,
        },
        // It tells the name as the client has spelt it.
        b"GEOSEARCH" | b"GEOSEARCHSTORE" if are_errors => theirs.line.eq_ignore_ascii_case(&ours.line),
        // In any order, unless the client wants one; some places are as far as others.
        name if name.starts_with(b"GEO") => sorted(theirs) == sorted(ours),
        // Errors are in UTF-8.
        b"NOPE" => are_errors,
        // Redis writes down what it has counted.
        b"GET" | b"SET" | b"GETSET" | b"GETDEL" | b"GETEX" => {
            let count = 8..16;
            let rest = |reply: &Reply| [&reply.text[..count.start], &reply.text[count.end..]].concat();
            are_strings
                && theirs.text.starts_with(b"HYLL")
                && theirs.text.len() == ours.text.len()
                && ours.text.len() >= count.end
                && rest(theirs) == rest(ours)
        }
        _ if NAMING.into_iter().any(are_both) => true,
        b"XINFO" => {
            let is_whole = command.get(2).is_some_and(|key| key.starts_with(b"w"));
            lasting(theirs, is_whole) == lasting(ours, is_whole)
        }
        // Since version 7.2 those are consumers too who wanted to claim something and got nothing.
        b"XGROUP" => subcommand == b"CREATECONSUMER" && kinds == (b':', b':'),
        // Behind each id and consumer it is told how long ago that was.
        b"XPENDING" => {
            let lasting = |reply: &Reply| {
                let mut reply = reply.clone();
                reply
                    .items
                    .iter_mut()
                    .filter(|item| item.items.len() == 4)
                    .for_each(|item| _ = item.items.remove(2));
                reply
            };
            lasting(theirs) == lasting(ours)
        }
        // Version 7.2 has other quotes, version 7.4 the id `+`.
        b"XREAD" | b"XREADGROUP" => {
            are_errors && theirs.line.starts_with(b"-ERR Unbalanced")
                || theirs.line.starts_with(b"-ERR Invalid stream ID") && command.contains(&b"+".to_vec())
        }
        // Redis takes more memory for it.
        b"LCS" => theirs.line.starts_with(b"-ERR Insufficient memory"),
        // Before version 7.2 they looked at the key first, and at the other arguments only if there was something to count.
        b"BITCOUNT" | b"BITPOS" => {
            kinds == (b':', b'-')
                || are_errors && [theirs, ours].iter().any(|reply| reply.line.starts_with(b"-WRONGTYPE"))
        }
        _ => false,
    }
}

/// Whether they differ on purpose, so that what is stored differs from there on.
pub(crate) fn must_differ(command: &Command, queued: &[Command], theirs: &Reply, ours: &Reply) -> bool {
    match &command[0].to_ascii_uppercase()[..] {
        b"EXEC" => queued
            .iter()
            .zip(theirs.items.iter().zip(&ours.items))
            .any(|(command, (theirs, ours))| must_differ(command, &[], theirs, ours)),
        // Numbers from 2^128 on are infinite.
        b"INCRBYFLOAT" | b"HINCRBYFLOAT" => theirs.text.len() > 38 && ours.is_error(),
        // After some other number that was too large, Redis refuses all.
        b"SORT" | b"SORT_RO" => theirs.line.starts_with(b"-ERR One or more scores") && !ours.is_error(),
        // Clocks never agree.
        b"XADD" if command.iter().any(|word| word == b"*") => !theirs.is_error() && !ours.is_error(),
        // Redis reads ids up to a zero byte.
        name if name.starts_with(b"X") && ours.line.starts_with(b"-ERR Invalid stream ID") => {
            command.iter().any(|word| word.contains(&0))
        }
        // Later versions refuse the one number that cannot be negated.
        b"LREM" | b"LPOS" => ours.line.starts_with(b"-ERR value is out of range"),
        // Redis 7.4 cuts the position down to 32 bits.
        b"LSET" => ours.is_error() && !theirs.is_error() && command[2].len() > 10,
        // Since version 7.2 there may be an option.
        b"ZRANK" | b"ZREVRANK" => command.len() > 3 && theirs.is_error(),
        _ => false,
    }
}

/// What does not depend on when it was asked, on how Redis keeps streams, and on its version: the later ones count otherwise what
/// was deleted from a stream, if it is not whole.
fn lasting(reply: &Reply, is_whole: bool) -> Reply {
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
    /// No other number is as large.
    const A_TIME: i64 = 1 << 40;
    let mut lasting = Reply { text: reply.text.clone(), ..Reply::default() };
    if !matches!(reply.kind(), b'*' | b'%') && reply.number().is_none_or(|number| number < A_TIME) {
        lasting.line.clone_from(&reply.line);
    }
    let mut items = reply.items.iter().filter(|item| !is_idle_consumer(item));
    while let Some(item) = items.next() {
        let names_other = OTHERS[..if is_whole { 6 } else { 9 }].contains(&&item.text[..]);
        if names_other || item.text == b"consumers" {
            items.next();
        } else {
            lasting.items.push(self::lasting(item, is_whole));
        }
    }
    lasting
}

/// Puts the entries of all maps in order: those that come from a script have none.
pub(crate) fn sort_maps(reply: &mut Reply) {
    if reply.kind() == b'%' {
        *reply = by_member(reply);
    }
    reply.items.iter_mut().for_each(sort_maps);
}

/// Blanks the lag of each group of consumers that a reply tells of, and the count of entries that it follows from.
pub(crate) fn forget_lag(reply: &mut Reply) {
    for name in ["lag", "entries-read"] {
        if let Some(at) = reply.items.iter().position(|item| item.text == name.as_bytes()) {
            reply.items[at + 1] = reply.items[at].clone();
        }
    }
    reply.items.iter_mut().for_each(forget_lag);
}

/// One that may be missing in older versions.
fn is_idle_consumer(reply: &Reply) -> bool {
    let value = |name: &[u8]| {
        let at = reply.items.iter().position(|item| item.text == name)?;
        reply.items.get(at + 1)?.number()
    };
    let is_consumer = reply.items.iter().any(|item| item.text == b"name")
        && !reply.items.iter().any(|item| item.text == b"last-delivered-id");
    is_consumer && (value(b"pending") == Some(0) || value(b"pel-count") == Some(0))
}

/// Whether two replies differ in no more than how numbers are written.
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

/// Whether two arrays differ in no more than their nulls: in version 2 there are two, in a transaction that writes one.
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

/// Members and their scores, in the order of the members.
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
