//! Writing replies, within the size limit.

use bytes::{BufMut, BytesMut};
use kvstore_resp::write;

use crate::{
    exec::{Context, cost},
    spec::{CommandError, MAX_REPLY_BYTES, Outcome},
};

/// The estimated RESP overhead of a string.
const FRAME_BYTES: usize = 8;

pub(crate) fn ok(reply: &mut BytesMut) -> Outcome {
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

/// Counts the strings of a reply and charges for them. Fails if they exceed the size limit or the budget.
pub(crate) fn check_reply_size<'a>(
    ctx: &Context<'_>,
    strings: impl Iterator<Item = &'a [u8]>,
) -> Result<usize, CommandError> {
    let (mut count, mut bytes) = (0, 0);
    for string in strings {
        (count, bytes) = (count + 1, bytes + string.len() + FRAME_BYTES);
    }
    if bytes > MAX_REPLY_BYTES {
        return Err(CommandError::invalid(format!(
            "the result would have {bytes} bytes, it may have {MAX_REPLY_BYTES}; ask for less at once"
        )));
    }
    ctx.try_charge(cost::MEMBER_VISIT, count)?;
    Ok(count)
}

/// Writes `header`, which receives the number of strings, and then the strings. See [`check_reply_size`].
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

pub(crate) fn write_help(reply: &mut BytesMut, lines: &[&str]) {
    write::array(reply, lines.len());
    lines.iter().for_each(|line| write::simple(reply, line));
}
