//! Adapts the commands that Redis and Valkey write to an append-only file or send to a replica.
//!
//! Such a command has already succeeded, so its conditions can be dropped. A command that writes each of its
//! keys independently is split, because the keys may belong to different groups.

use kvstore_engine::ClusterVersion;

use crate::resp::{is, number};

/// A command name followed by its arguments.
type Words<'a> = Vec<&'a [u8]>;

/// The commands that have the same effect on the data as `command`. Those that need no change, including
/// unknown and malformed ones, are returned as they are.
pub(super) fn rewrite<'a>(command: &[&'a [u8]], target: ClusterVersion) -> Vec<Words<'a>> {
    let Some((name, args)) = command.split_first() else { return Vec::new() };
    let one = match (&name.to_ascii_uppercase()[..], args) {
        // These change no key.
        (b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT", _) => return Vec::new(),
        (b"XCFGSET" | b"XIDMPRECORD", _) if target < ClusterVersion::V7 => return Vec::new(),
        (b"DEL" | b"UNLINK", [_, ..]) => return args.iter().map(|key| vec![*name, *key]).collect(),
        (b"MSET" | b"MSETNX", [_, ..]) => return set_each(args, &[]),
        (b"MSETEX", [count, rest @ ..]) => {
            let count = number::integer(count).and_then(|count| usize::try_from(count).ok()?.checked_mul(2));
            match count.and_then(|count| rest.split_at_checked(count)) {
                Some((pairs, options)) => return set_each(pairs, &without(options, 0, SET_OPTIONS)),
                None => command.to_vec(),
            }
        }
        (b"SET", _) => without(command, 3, SET_OPTIONS),
        (b"HSETEX", _) => without(command, 2, HSETEX_OPTIONS),
        (b"XADD", [_, rest @ ..]) if is_duplicate(rest) => return Vec::new(),
        (b"XADD", _) if target >= ClusterVersion::V7 => without(command, 2, XADD_OPTIONS),
        (b"XADD" | b"XTRIM", _) => without(command, 2, TRIM_OPTIONS),
        _ => command.to_vec(),
    };
    vec![one]
}

/// Whether [`rewrite`] drops a stream's idempotent IDs or their limits, because `target` cannot import them.
pub(super) fn drops_idempotency(command: &[&[u8]], target: ClusterVersion) -> bool {
    let is_stream_command = matches!(command, [[b'X' | b'x', ..], ..]);
    is_stream_command
        && target < ClusterVersion::V7
        && rewrite(command, target) != rewrite(command, ClusterVersion::V7)
}

/// Whether a command stores a result that Redis leaves unspecified, so that the target may store another one.
///
/// `ANY` takes the first matches that a search comes across, and `SORT BY ALPHA` leaves ties in any order.
pub(super) fn depends_on_server(command: &[&[u8]]) -> bool {
    let Some((name, args)) = command.split_first() else { return false };
    let has = |start: usize, option: &str| args.iter().skip(start).any(|word| is(word, option));
    if ["GEOSEARCHSTORE", "GEORADIUS", "GEORADIUSBYMEMBER"].iter().any(|search| is(name, search)) {
        return has(2, "COUNT") && has(2, "ANY");
    }
    let has_weights = || args.windows(2).any(|pair| is(pair[0], "BY") && pair[1].contains(&b'*'));
    is(name, "SORT") && has(1, "ALPHA") && has_weights()
}

fn set_each<'a>(pairs: &[&'a [u8]], options: &[&'a [u8]]) -> Vec<Words<'a>> {
    pairs.chunks(2).map(|pair| [&[&b"SET"[..]], pair, options].concat()).collect()
}

/// The options of a command, each with the number of its arguments.
#[derive(Clone, Copy)]
struct Options {
    kept: &'static [(&'static str, usize)],
    dropped: &'static [(&'static str, usize)],
}

const TTL_OPTIONS: &[(&str, usize)] = &[("EX", 1), ("PX", 1), ("EXAT", 1), ("PXAT", 1), ("KEEPTTL", 0)];

const SET_OPTIONS: Options = Options {
    kept: TTL_OPTIONS,
    dropped: &[("NX", 0), ("XX", 0), ("GET", 0), ("IFEQ", 1), ("IFNE", 1), ("IFDEQ", 1), ("IFDNE", 1)],
};

const HSETEX_OPTIONS: Options =
    Options { kept: TTL_OPTIONS, dropped: &[("NX", 0), ("XX", 0), ("FNX", 0), ("FXX", 0)] };

/// Redis replaces `~` with `=` and the exact threshold. It leaves `LIMIT` in place, but ignores it on replay.
const TRIM_OPTIONS: Options = Options {
    kept: &[("MAXLEN", 1), ("MINID", 1), ("NOMKSTREAM", 0), ("DELREF", 0), ("ACKED", 0)],
    dropped: &[("LIMIT", 1), ("KEEPREF", 0), ("IDMP", 2), ("IDMPAUTO", 1)],
};

/// From cluster version 7 on, an import may combine an idempotent ID with an explicit entry ID.
const XADD_OPTIONS: Options = Options {
    kept: &[
        ("MAXLEN", 1),
        ("MINID", 1),
        ("NOMKSTREAM", 0),
        ("DELREF", 0),
        ("ACKED", 0),
        ("IDMP", 2),
        ("IDMPAUTO", 1),
    ],
    dropped: &[("LIMIT", 1), ("KEEPREF", 0)],
};

/// Whether the arguments after the key of an `XADD` are those of a repeated message. Redis replicates it with `*` in
/// place of an ID, although it has added nothing.
fn is_duplicate(mut rest: &[&[u8]]) -> bool {
    let is_idempotent = take_options(&mut rest, TRIM_OPTIONS)
        .iter()
        .any(|(option, _)| is(option[0], "IDMP") || is(option[0], "IDMPAUTO"));
    is_idempotent && matches!(rest, [b"*", ..])
}

/// Removes the dropped options, which begin at `start`.
fn without<'a>(words: &[&'a [u8]], start: usize, options: Options) -> Words<'a> {
    let (head, mut rest) = words.split_at(start.min(words.len()));
    let kept = take_options(&mut rest, options).into_iter().filter(|(_, is_kept)| *is_kept);
    head.iter().chain(kept.flat_map(|(option, _)| option)).chain(rest).copied().collect()
}

/// Consumes the leading options. Returns the words of each, and whether it is kept.
fn take_options<'w, 'a>(rest: &mut &'w [&'a [u8]], options: Options) -> Vec<(&'w [&'a [u8]], bool)> {
    let mut found = Vec::new();
    while let [word, after @ ..] = rest {
        let find = |list: &[(&str, usize)]| list.iter().find(|(name, _)| is(word, name)).map(|it| 1 + it.1);
        let has_operator = (is(word, "MAXLEN") || is(word, "MINID")) && matches!(after, [b"=" | b"~", ..]);
        let kept = find(options.kept).map(|length| length + usize::from(has_operator));
        let Some(option) = kept.or(find(options.dropped)).and_then(|length| rest.split_off(..length)) else {
            break;
        };
        found.push((option, kept.is_some()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_with_an_unspecified_result_are_recognized() {
        for (command, expected) in [
            ("GEOSEARCHSTORE to from FROMLONLAT 1 2 BYRADIUS 3 km COUNT 3 any", true),
            ("GEOSEARCHSTORE any from FROMLONLAT 1 2 BYRADIUS 3 km COUNT 3", false),
            ("georadius from 1 2 3 km COUNT 3 ANY STORE to", true),
            ("SORT from BY weight:* ALPHA STORE to", true),
            ("SORT from BY weight:* STORE to", false),
            ("SORT from BY nosort ALPHA STORE to", false),
            ("SADD set a COUNT ANY", false),
        ] {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            assert_eq!(depends_on_server(&words), expected, "{command}");
        }
    }

    #[test]
    fn idempotent_ids_are_dropped_only_below_cluster_version_7() {
        for (command, expected) in [
            ("XADD s IDMP p i 5-0 a 1", true),
            ("XIDMPRECORD s p i 5-0", true),
            ("XCFGSET s IDMP-MAXSIZE 5", true),
            ("XADD s KEEPREF 5-0 IDMP 1", false),
        ] {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            assert_eq!(drops_idempotency(&words, ClusterVersion::V6), expected, "{command}");
            assert!(!drops_idempotency(&words, ClusterVersion::V7), "{command}");
        }
    }

    #[test]
    fn conditions_and_hints_are_dropped_but_data_that_resembles_them_is_kept() {
        for (command, expected) in [
            ("PUBLISH c m", ""),
            ("unlink a b", "unlink a; unlink b"),
            ("MSETNX a 1 b 2", "SET a 1; SET b 2"),
            ("MSETEX 2 a NX b 2 NX PXAT 9", "SET a NX PXAT 9; SET b 2 PXAT 9"),
            ("MSETEX 2 a 1", "MSETEX 2 a 1"),
            ("SET NX XX IFDNE NX PXAT 9 GET", "SET NX XX PXAT 9"),
            ("SET a", "SET a"),
            ("HSETEX h FNX PXAT 9 FIELDS 1 NX FXX", "HSETEX h PXAT 9 FIELDS 1 NX FXX"),
            ("XADD s IDMP p i MAXLEN ~ 1 * a 1", ""),
            ("XADD s IDMPAUTO p * a 1", ""),
            ("XADD s IDMP * * 5-0 * *", "XADD s 5-0 * *"),
            ("XADD s IDMP p i MAXLEN = 1 LIMIT 10 5-0 LIMIT 3", "XADD s MAXLEN = 1 5-0 LIMIT 3"),
            ("XTRIM s DELREF MINID 5 LIMIT 1000", "XTRIM s DELREF MINID 5"),
            ("JSON.SET k $ 1", "JSON.SET k $ 1"),
        ] {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            let commands: Vec<_> =
                rewrite(&words, ClusterVersion::V6).iter().map(|words| words.join(&b' ')).collect();
            assert_eq!(String::from_utf8(commands.join(&b"; "[..])).unwrap(), expected);
        }
    }
}
