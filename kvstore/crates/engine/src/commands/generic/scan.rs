//! Commands that iterate over keys.

use crate::commands::prelude::*;
use crate::spec::HASH_SLOTS;
use crate::store::{Cursor, POSITION_BITS, cursor::page_boundary, mix};

operations! {
    group = "generic";

    /// Returns the keys that match a pattern.
    KEYS = reads(312, keys).named("keys", 2, Keys::NONE).slow();
    /// Returns a random key.
    RANDOMKEY = reads(313, randomkey).named("randomkey", 1, Keys::NONE);
    /// Returns a page of the keys in a range of hash slots: `cursor end-slot option*`.
    SCAN = reads(134, scan);
    /// Iterates over the keys.
    SCAN_ALL = reads(314, scan_all).named("scan", -2, Keys::NONE);
}

pub(crate) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    count: u64,
    kind: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(mut operands: Operands<'a>) -> Outcome<Self> {
        let mut found = Self { pattern: None, count: DEFAULT_SCAN_COUNT, kind: None };
        while let Some(option) = operands.next() {
            let argument = operands.next().ok_or(CommandError::Syntax)?;
            if is(option, "MATCH") {
                found.pattern = Some(argument);
            } else if is(option, "COUNT") {
                found.count = scan_count(argument)?;
            } else if is(option, "TYPE") {
                found.kind = Some(argument);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(found)
    }

    fn accepts(&self, ctx: &Context<'_>, record: &Record) -> Outcome<bool> {
        let is_other = self.kind.is_some_and(|kind| !is(kind, record.kind().name()));
        match self.pattern {
            _ if is_other || record.is_expired(ctx.clock()) => Ok(false),
            Some(pattern) => matches_pattern(ctx, pattern, record.key()),
            None => Ok(true),
        }
    }
}

/// The next cursor and the keys of one page. After the last page, the cursor is at the slot `end`.
///
/// A key that exists throughout the scan is returned exactly once, regardless of concurrent writes and of
/// which replica answers, because its position depends only on its name.
pub(crate) fn scan_page<'a>(
    ctx: &'a Context<'_>,
    mut next: Cursor,
    end: u16,
    options: &ScanOptions<'_>,
) -> Outcome<(Cursor, Vec<&'a [u8]>)> {
    let first_slot = next.slot;
    let mut seen = 0;
    let mut bytes = 0;
    let mut found = Vec::new();
    'page: while next.slot < end && seen < options.count && bytes < MAX_PAGE_BYTES {
        for record in ctx.keyspace().walk(next.slot, next.position) {
            // Records with the same position must be on the same page.
            let position = page_boundary(record.position(), ctx.behavior());
            if position > next.position {
                next.position = position;
                if seen >= options.count || bytes >= MAX_PAGE_BYTES {
                    break 'page;
                }
            }
            seen += 1;
            if options.accepts(ctx, record)? {
                bytes += record.key().len();
                found.push(record.key());
            }
        }
        next = Cursor::at(next.slot + 1);
    }
    // Skip empty hash slots, so that scanning few keys takes few pages.
    while next.slot < end && ctx.keyspace().is_empty_slot(next.slot) {
        next = Cursor::at(next.slot + 1);
    }
    ctx.charge(cost::KEY_SEEK, 1);
    ctx.charge(cost::SLOT_VISITS, (next.slot - first_slot).into());
    ctx.charge(cost::KEY_VISIT, seen as usize);
    check_reply_bytes(ctx, bytes, |max| {
        format!("the keys at one place have {bytes} bytes, one reply may have {max}")
    })?;
    Ok((next, found))
}

fn reply_keys(reply: &mut BytesMut, keys: &[&[u8]]) -> Outcome {
    write::array(reply, keys.len());
    keys.iter().for_each(|key| write::bulk(reply, key));
    Ok(())
}

fn scan(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let first = Cursor::parse(operands.required()?).ok_or(CommandError::InvalidCursor)?;
    let end = integer_in::<u16>(operands.required()?)
        .filter(|slot| *slot <= HASH_SLOTS)
        .ok_or(CommandError::InvalidCursor)?;
    let (next, found) = scan_page(ctx, first, end, &ScanOptions::parse(operands)?)?;
    write::array(reply, 2);
    write::count(reply, next.number());
    reply_keys(reply, &found)
}

/// The client-facing `SCAN`. The returned cursor is a string, and is 0 after the last page.
fn scan_all(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let first = match operands.required()? {
        b"" => Cursor::at(0),
        given => Cursor::parse(given).ok_or(CommandError::InvalidCursor)?.expanded(ctx.version()),
    };
    let (next, found) = scan_page(ctx, first, HASH_SLOTS, &ScanOptions::parse(operands)?)?;
    let next = if next == Cursor::at(HASH_SLOTS) { 0 } else { next.shortened(ctx.version()) };
    write::array(reply, 2);
    number::digits(next as i64, |digits| write::bulk(reply, digits));
    reply_keys(reply, &found)
}

fn keys(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let pattern = operands.required()?;
    ctx.charge(cost::SLOT_SWEEP, 1);
    ctx.charge(cost::KEY_VISIT, ctx.keyspace().len() as usize);
    let max = ctx.limits().keys_visited;
    if ctx.keyspace().len() > max {
        return Err(invalid(format!(
            "there are more than {max} keys; use SCAN, or KEYS outside of transactions and scripts"
        )));
    }
    let mut found = Vec::new();
    for record in ctx.keyspace().iter().filter(|record| !record.is_expired(ctx.clock())) {
        if matches_pattern(ctx, pattern, record.key())? {
            found.push(record.key());
        }
    }
    let bytes: usize = found.iter().map(|key| key.len()).sum();
    check_reply_bytes(ctx, bytes, |max| {
        format!("the keys that match have {bytes} bytes, one reply may have {max}; use SCAN")
    })?;
    reply_keys(reply, &found)
}

/// `RANDOMKEY` chooses among this many consecutive keys, so that a key after a large gap is not favored.
const CANDIDATES: usize = 16;

/// The most keys that `RANDOMKEY` visits in search of unexpired ones.
const MAX_KEYS_TRIED: usize = 1_000;

/// The seed is the optional operand. It defaults to the revision, so that all replicas choose the same key.
fn randomkey(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let seed = operands.next().map(integer).transpose()?;
    reply_optional(reply, random_key(ctx, seed.map_or(ctx.store().revision(), i64::cast_unsigned)))
}

/// A key that is selected by `seed`.
pub(crate) fn random_key<'a>(ctx: &'a Context<'_>, seed: u64) -> Option<&'a [u8]> {
    ctx.charge(cost::KEY_SEEK, 1);
    let first = mix(seed);
    let choice = mix(!seed) as usize;
    let slot = (first % u64::from(HASH_SLOTS)) as u16;
    let position = first >> (64 - POSITION_BITS);
    let keyspace = ctx.keyspace();
    let mut slots_visited = 0;
    let mut keys_visited = 0;
    let slots = (slot + 1..HASH_SLOTS).chain(0..=slot).inspect(|_| slots_visited += 1);
    let after = slots.flat_map(|slot| keyspace.walk(slot, 0));
    let keys = keyspace.walk(slot, position).chain(after).take(MAX_KEYS_TRIED.min(keyspace.len() as usize));
    let live = keys.inspect(|_| keys_visited += 1).filter(|record| !record.is_expired(ctx.clock()));
    let live: Vec<&Record> = live.take(CANDIDATES).collect();
    ctx.charge(cost::SLOT_VISITS, slots_visited);
    ctx.charge(cost::RANDOM_KEY_CANDIDATE, keys_visited);
    live.get(choice % live.len().max(1)).map(|record| record.key())
}
