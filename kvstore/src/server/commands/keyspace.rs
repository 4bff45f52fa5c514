//! Commands over all keys, whichever groups they belong to.

use bytes::BytesMut;

use super::{Context, Flags, Row, Run, Told};
use crate::{
    machine::{Cursor, MAX_REPLY_BYTES, operations as op},
    resp::{Value, number, write},
    server::groups::value,
    shards::HASH_SLOTS,
};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "dbsize",
        1,
        Flags::READONLY.and(Flags::FAST),
        Run::Later(|cx| Box::pin(dbsize(cx))),
        "Returns the number of keys",
    ),
    Row::new(
        "keys",
        2,
        Flags::READONLY,
        Run::Later(|cx| Box::pin(keys(cx))),
        "Returns the keys that match a pattern",
    )
    .group("generic"),
    Row::new(
        "randomkey",
        1,
        Flags::READONLY,
        Run::Later(|cx| Box::pin(randomkey(cx))),
        "Returns a key that is chosen at random",
    )
    .group("generic"),
    Row::new("scan", -2, Flags::READONLY, Run::Later(|cx| Box::pin(scan(cx))), "Returns keys page by page")
        .group("generic"),
];

async fn dbsize(cx: &mut Context<'_>) -> Told {
    let sizes = sizes(cx).await?;
    write::count(cx.reply, sizes.iter().map(|(_, size)| size).sum());
    Ok(())
}

/// The groups that this node tells of, and how many keys each of them has.
async fn sizes(cx: &Context<'_>) -> Result<Vec<(usize, u64)>, String> {
    let shared = cx.shared;
    let query = shared.query(&op::DBSIZE, cx.session.database, []);
    // A read takes its place at the call, so all groups work at once.
    let ask = |group: usize| (group, shared.groups[group].query(shared.settings.read, query.clone()));
    let asked: Vec<_> = shared.told_groups(cx.session.door).into_iter().map(ask).collect();
    let mut sizes = Vec::new();
    for (group, answer) in asked {
        let answer = answer.await.map_err(|error| shared.read_error(&error))?;
        if let Value::Integer(size) = value(&answer)? {
            sizes.push((group, size.unsigned_abs()));
        }
    }
    Ok(sizes)
}

/// A key of any group, of a large one more often than of a small one.
async fn randomkey(cx: &mut Context<'_>) -> Told {
    let shared = cx.shared;
    let mut sizes = sizes(cx).await?;
    sizes.retain(|(_, size)| *size > 0);
    while !sizes.is_empty() {
        let all: u64 = sizes.iter().map(|(_, size)| size).sum();
        let mut chosen = fastrand::u64(..all);
        let is_it = |(_, size): &(usize, u64)| {
            let is_here = chosen < *size;
            chosen = chosen.saturating_sub(*size);
            is_here
        };
        let (group, _) = sizes.remove(sizes.iter().position(is_it).unwrap_or_default());
        let number = fastrand::i64(..).to_string();
        let query = shared.query(&op::RANDOMKEY, cx.session.database, [number.as_bytes()]);
        let answer = shared.ask(group, shared.settings.read, query).await?;
        // The time of all its keys may be over.
        if answer != write::NULL {
            value(&answer)?;
            cx.reply.extend_from_slice(&answer);
            return Ok(());
        }
    }
    write::null(cx.reply);
    Ok(())
}

/// One page. The cursor means the same on every node and after a failover.
async fn scan(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, session, .. } = cx;
    // An empty cursor is 0 to Redis, and any number is one: those that nobody was given stand at the end.
    let first = match args.get(1) {
        b"" => Some(Cursor::at(0)),
        given => Cursor::parse(given).filter(|cursor| cursor.slot() < HASH_SLOTS).or_else(|| {
            let number = std::str::from_utf8(given).ok()?.parse::<u64>();
            number.is_ok().then(|| Cursor::at(HASH_SLOTS - 1))
        }),
    };
    let first = first.ok_or("ERR invalid cursor")?;
    let told: Vec<_> =
        shared.told_groups(session.door).into_iter().map(|group| shared.shards.slots(group)).collect();
    // From 0 the walk begins, and behind one group it goes on with the next one of which this node tells.
    let following = |slot: u16| told.iter().map(|slots| slots.start).find(|start| *start >= slot);
    let first = match following(0) {
        Some(start) if first == Cursor::at(0) => Cursor::at(start),
        _ => first,
    };
    let group = shared.shards.group_of_slot(first.slot());
    let end = shared.shards.slots(group).end;
    let (from, upto) = (first.number().to_string(), end.to_string());
    let mut operands = vec![from.as_bytes(), upto.as_bytes()];
    operands.extend(args.from(2));
    let query = shared.query(&op::SCAN, session.database, operands);
    let answer = shared.ask(group, shared.settings.read, query).await?;
    let page = Page::read(&answer)?;
    let next = if page.next == Cursor::at(end) {
        following(end).map_or(0, |start| Cursor::at(start).number())
    } else {
        page.next.number()
    };
    write::array(reply, 2);
    write::bulk(reply, next.to_string().as_bytes());
    write::array(reply, page.count);
    reply.extend_from_slice(page.keys);
    Ok(())
}

/// The reply to `op::SCAN`.
struct Page<'a> {
    next: Cursor,
    count: usize,
    /// As they are sent to clients, of either version of the protocol.
    keys: &'a [u8],
}

impl<'a> Page<'a> {
    fn read(reply: &'a [u8]) -> Result<Self, String> {
        Self::parse(reply).ok_or_else(|| match value(reply) {
            Err(error) => error,
            Ok(_) => "ERR unexpected page".into(),
        })
    }

    fn parse(reply: &'a [u8]) -> Option<Self> {
        let (_, rest) = line(b"*2", reply)?;
        let (next, rest) = line(b":", rest)?;
        let (count, keys) = line(b"*", rest)?;
        Some(Self { next: Cursor::parse(next)?, count: usize::try_from(number::integer(count)?).ok()?, keys })
    }
}

/// What the first line says behind this beginning, and the rest.
fn line<'a>(beginning: &[u8], text: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let end = text.windows(2).position(|pair| pair == b"\r\n")?;
    let (line, rest) = text.split_at_checked(end)?;
    Some((line.strip_prefix(beginning)?, rest.get(2..)?))
}

/// How many keys `KEYS` has a group look at before it lets others have a turn.
const KEYS_PAGE: &str = "4096";

/// Writes all keys that match, page by page and from all groups at once: no group is kept from its work for long. A key
/// that is there all the while is found exactly once.
async fn keys(cx: &mut Context<'_>) -> Told {
    let (shared, pattern) = (cx.shared, cx.args.get(1));
    let (mut found, mut count) = (BytesMut::new(), 0);
    let mut open: Vec<_> = shared
        .told_groups(cx.session.door)
        .into_iter()
        .map(|group| (group, shared.shards.slots(group)))
        .map(|(group, slots)| (group, Cursor::at(slots.start), slots.end))
        .collect();
    while !open.is_empty() {
        let asked: Vec<_> = open
            .iter()
            .map(|(group, next, end)| {
                let (next, end) = (next.number().to_string(), end.to_string());
                let operands: [&[u8]; 6] =
                    [next.as_bytes(), end.as_bytes(), b"MATCH", pattern, b"COUNT", KEYS_PAGE.as_bytes()];
                let query = shared.query(&op::SCAN, cx.session.database, operands);
                shared.groups[*group].query(shared.settings.read, query)
            })
            .collect();
        for ((_, next, _), answer) in open.iter_mut().zip(asked) {
            let answer = answer.await.map_err(|error| shared.read_error(&error))?;
            let page = Page::read(&answer)?;
            *next = page.next;
            count += page.count;
            found.extend_from_slice(page.keys);
            if found.len() > MAX_REPLY_BYTES {
                return Err(format!(
                    "ERR more than {MAX_REPLY_BYTES} bytes of keys match, one reply may not have more; use SCAN"
                ));
            }
        }
        open.retain(|(_, next, end)| *next != Cursor::at(*end));
    }
    write::array(cx.reply, count);
    cx.reply.unsplit(found);
    Ok(())
}
