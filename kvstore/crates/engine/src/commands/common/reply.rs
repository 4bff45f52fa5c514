//! Writing replies, within the size limit.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use kvstore_resp::write;

use crate::exec::{Context, cost};
use crate::spec::{Outcome, invalid};
use crate::store::StringRef;

/// The estimated RESP overhead of a string.
const FRAME_BYTES: usize = 8;

pub(crate) fn reply_ok(reply: &mut BytesMut) -> Outcome {
    reply.put_slice(write::OK);
    Ok(())
}

/// Writes a bulk string or a null.
pub(crate) fn write_optional(reply: &mut BytesMut, string: Option<&[u8]>) {
    match string {
        Some(string) => write::bulk(reply, string),
        None => write::null(reply),
    }
}

/// Writes a stored string or a null. Every string fits the size limit of a reply.
#[inline]
pub(crate) fn write_stored(reply: &mut BytesMut, string: Option<StringRef<'_>>) -> Outcome {
    match string {
        Some(string) => write_range(reply, string, 0..string.len()),
        None => reply_null(reply),
    }
}

/// Writes a range that lies within a stored string.
#[inline]
pub(crate) fn write_range(reply: &mut BytesMut, string: StringRef<'_>, range: Range<usize>) -> Outcome {
    let len = range.len();
    match string.as_flat() {
        Some(bytes) => write::bulk(reply, &bytes[range]),
        None => write::bulk_of_pieces(reply, len, string.pieces(range).map(|(_, piece)| piece.keep())),
    }
    Ok(())
}

/// Fails if a reply of `bytes` exceeds the size limit. `message` builds the error text from that limit.
pub(crate) fn check_reply_bytes(
    ctx: &Context<'_>,
    bytes: usize,
    message: impl FnOnce(usize) -> String,
) -> Outcome {
    let max = ctx.limits().reply_bytes;
    if bytes <= max {
        return Ok(());
    }
    ctx.charge(cost::REJECTED_REPLY, 1);
    Err(invalid(message(max)))
}

/// Counts the strings of a reply and charges for them. Fails if they exceed the size limit or the budget.
pub(crate) fn check_reply_size<'a>(
    ctx: &Context<'_>,
    strings: impl Iterator<Item = &'a [u8]>,
) -> Outcome<usize> {
    check_reply_lengths(ctx, strings.map(<[u8]>::len))
}

/// Like [`check_reply_size`], given the lengths of the strings.
pub(crate) fn check_reply_lengths(ctx: &Context<'_>, lengths: impl Iterator<Item = usize>) -> Outcome<usize> {
    let count = check_limit(ctx, lengths)?;
    ctx.try_charge(cost::MEMBER_VISIT, count)?;
    Ok(count)
}

/// Counts the strings of a reply, given their lengths. Fails if they exceed the size limit.
fn check_limit(ctx: &Context<'_>, lengths: impl Iterator<Item = usize>) -> Outcome<usize> {
    let mut count = 0;
    let mut bytes = 0;
    for len in lengths {
        count += 1;
        bytes += len + FRAME_BYTES;
    }
    check_reply_bytes(ctx, bytes, |max| {
        format!("the result would have {bytes} bytes, it may have {max}; ask for less at once")
    })?;
    Ok(count)
}

/// Fails like [`check_reply_size`] if `count` strings from a collection of `stored_bytes` exceed the size
/// limit. Call this before reading them into memory. It measures them only if the collection is that large,
/// so it is not sufficient for a reply that can repeat a string.
pub(crate) fn check_selection<I: Iterator<Item = usize>>(
    ctx: &Context<'_>,
    count: usize,
    stored_bytes: usize,
    lengths: impl FnOnce() -> I,
) -> Outcome {
    if stored_bytes + count * FRAME_BYTES > ctx.limits().reply_bytes {
        check_limit(ctx, lengths())?;
    }
    Ok(())
}

/// Like [`check_reply_size`], for a [selection](check_selection) that repeats no string.
pub(crate) fn charge_selection<I: Iterator<Item = usize>>(
    ctx: &Context<'_>,
    count: usize,
    stored_bytes: usize,
    lengths: impl FnOnce() -> I,
) -> Outcome {
    check_selection(ctx, count, stored_bytes, lengths)?;
    ctx.try_charge(cost::MEMBER_VISIT, count)
}

/// Calls `header` with the number of strings, then writes the strings. See [`check_reply_size`].
pub(crate) fn write_strings<'a>(
    ctx: &Context<'_>,
    reply: &mut BytesMut,
    header: impl FnOnce(&mut BytesMut, usize),
    strings: impl Iterator<Item = &'a [u8]> + Clone,
) -> Outcome {
    let count = check_reply_size(ctx, strings.clone())?;
    header(reply, count);
    strings.for_each(|string| write::bulk(reply, string));
    Ok(())
}

pub(crate) fn reply_help(reply: &mut BytesMut, lines: &[&str]) -> Outcome {
    write::array(reply, lines.len());
    lines.iter().for_each(|line| write::simple(reply, line));
    Ok(())
}

/// Writes an integer as the whole reply. Like the other `reply_` functions, it is a handler's last step.
pub(crate) fn reply_integer(reply: &mut BytesMut, value: impl Into<i64>) -> Outcome {
    write::integer(reply, value.into());
    Ok(())
}

pub(crate) fn reply_count(reply: &mut BytesMut, count: u64) -> Outcome {
    write::count(reply, count);
    Ok(())
}

pub(crate) fn reply_optional(reply: &mut BytesMut, string: Option<&[u8]>) -> Outcome {
    write_optional(reply, string);
    Ok(())
}

pub(crate) fn reply_bulk(reply: &mut BytesMut, string: &[u8]) -> Outcome {
    reply_optional(reply, Some(string))
}

pub(crate) fn reply_null(reply: &mut BytesMut) -> Outcome {
    reply_optional(reply, None)
}

pub(crate) fn reply_null_array(reply: &mut BytesMut) -> Outcome {
    write::null_array(reply);
    Ok(())
}
