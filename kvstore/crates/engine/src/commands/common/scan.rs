//! Cursor iteration over the members of a collection, and the limits that `SCAN` shares with it.

use bytes::BytesMut;
use kvstore_resp::{is, number, write};

use super::{
    args::{integer, integer_in},
    reply::write_strings,
};
use crate::exec::{Context, cost};
use crate::spec::{CommandError, Operands, Outcome, glob, invalid};
use crate::store::{
    Choice,
    cursor::{cursor_at, page_boundary, position_of},
};

/// The default `COUNT` of a scan.
pub(crate) const DEFAULT_SCAN_COUNT: u64 = 10;

/// The maximum effective `COUNT`, which bounds the latency of a page.
const MAX_SCAN_COUNT: u64 = 4096;

/// A page ends once its items reach this size.
pub(crate) const MAX_PAGE_BYTES: usize = 1 << 20;

/// Parses the argument of `COUNT`.
pub(crate) fn scan_count(text: &[u8]) -> Outcome<u64> {
    let count = integer(text)?;
    if count > 0 { Ok(MAX_SCAN_COUNT.min(count as u64)) } else { Err(CommandError::Syntax) }
}

/// Matches a key or member against a glob pattern. Fails if that exceeds the budget.
pub(crate) fn matches_pattern(ctx: &Context<'_>, pattern: &[u8], key: &[u8]) -> Outcome<bool> {
    // In Redis, an empty key matches only these patterns.
    if key.is_empty() {
        return Ok(matches!(pattern, b"" | b"*"));
    }
    let steps_per_unit = cost::GLOB_STEPS.items_per_unit(ctx.version());
    let max = ctx.budget() * steps_per_unit;
    let mut left = max;
    let found = glob::matches_within(pattern, key, &mut left);
    ctx.charge(cost::GLOB_STEPS, (max - left).next_multiple_of(steps_per_unit) as usize);
    found.ok_or_else(|| invalid("the pattern takes too long; name fewer keys with it, or use fewer stars"))
}

/// The cursor and options of `HSCAN`, `SSCAN` or `ZSCAN`.
pub(crate) struct MemberScan<'a> {
    from: u64,
    pattern: Option<&'a [u8]>,
    count: u64,
    /// `NOVALUES` or `NOSCORES`
    pub(crate) without_values: bool,
}

impl<'a> MemberScan<'a> {
    /// Parses the cursor. As in Redis, the options are only parsed once the key is known to exist.
    pub(crate) fn from(ctx: &Context<'_>, cursor: &[u8]) -> Outcome<Self> {
        let from = match cursor {
            b"" => Some(0),
            cursor => integer_in::<u64>(cursor),
        };
        let from = position_of(from.ok_or(CommandError::InvalidCursor)?, ctx.version());
        Ok(Self { from, pattern: None, count: DEFAULT_SCAN_COUNT, without_values: false })
    }

    pub(crate) fn with(
        mut self,
        ctx: &Context<'_>,
        mut options: Operands<'a>,
        command: &str,
    ) -> Outcome<Self> {
        while let Some(option) = options.next() {
            let mut known = [("NOVALUES", "HSCAN")]
                .into_iter()
                .chain(ctx.behavior().has_redis_8_options.then_some(("NOSCORES", "ZSCAN")));
            if let Some((name, owner)) = known.find(|(name, _)| is(option, name)) {
                if owner != command {
                    return Err(invalid(format!("{name} option can only be used in {owner}")));
                }
                self.without_values = true;
                continue;
            }
            let is_count = is(option, "COUNT");
            let argument =
                options.next().filter(|_| is_count || is(option, "MATCH")).ok_or(CommandError::Syntax)?;
            if is_count {
                self.count = scan_count(argument)?;
            } else {
                self.pattern = Some(argument);
            }
        }
        Ok(self)
    }

    pub(crate) const fn position(&self) -> u64 {
        self.from
    }

    pub(crate) const fn page<'p>(&'p self, ctx: &'p Context<'p>) -> MemberPage<'p> {
        MemberPage { ctx, scan: self, position: self.from, seen: 0, bytes: 0, next: Ok(0) }
    }
}

/// Chooses the members of one page. A member that exists throughout the scan is returned, regardless of
/// concurrent writes.
pub(crate) struct MemberPage<'a> {
    ctx: &'a Context<'a>,
    scan: &'a MemberScan<'a>,
    /// The scan position of the last member seen.
    position: u64,
    seen: u64,
    bytes: usize,
    next: Outcome<u64>,
}

impl MemberPage<'_> {
    /// Decides about the next member in scan order.
    pub(crate) fn choose(&mut self, position: u64, name: &[u8], value_bytes: usize) -> Choice<()> {
        let position = page_boundary(position, self.ctx.behavior());
        // The cursor cannot distinguish members with the same position, so they share a page.
        if position > self.position {
            self.position = position;
            if self.seen >= self.scan.count || self.bytes >= MAX_PAGE_BYTES {
                self.next = Ok(cursor_at(position, self.ctx.version()));
                return Choice::Stop;
            }
        }
        self.seen += 1;
        self.ctx.charge(cost::MEMBER_VISIT, 1);
        match self.scan.pattern.map_or(Ok(true), |pattern| matches_pattern(self.ctx, pattern, name)) {
            Ok(true) => {
                self.bytes += name.len() + value_bytes;
                Choice::Take(())
            }
            Ok(false) => Choice::Skip,
            Err(error) => {
                self.next = Err(error);
                Choice::Stop
            }
        }
    }

    /// The next cursor, which is 0 after the last page.
    pub(crate) fn finish(self) -> Outcome<u64> {
        self.next
    }
}

/// Writes the next cursor and the items of a page.
pub(crate) fn write_page<'a>(
    ctx: &Context<'_>,
    reply: &mut BytesMut,
    next: u64,
    strings: impl Iterator<Item = &'a [u8]> + Clone,
) -> Outcome {
    write::array(reply, 2);
    number::digits(next as i64, |digits| write::bulk(reply, digits));
    write_strings(ctx, reply, write::array, strings)
}
