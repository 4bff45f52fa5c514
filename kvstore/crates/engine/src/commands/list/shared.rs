//! Helpers shared by the list commands.

use std::ops::Range;

use crate::commands::prelude::*;
use crate::types::{End, List, Work};

/// The estimated RESP overhead of an element.
const FRAME_BYTES: usize = 6;

/// Charges for visiting `elements` and comparing up to `bytes` of each.
pub(super) fn charge_search(ctx: &Context<'_>, elements: usize, bytes: usize) {
    ctx.charge(cost::LIST_VISITS, elements);
    ctx.charge(cost::LIST_COMPARED_BYTES.times(elements), bytes);
}

/// Writes a range of elements as an array, starting at the end `from`.
pub(super) fn write_elements(
    ctx: &Context<'_>,
    reply: &mut BytesMut,
    list: List<'_>,
    positions: Range<usize>,
    from: End,
) -> Outcome {
    charge_search(ctx, positions.len(), 0);
    if list.bytes() + positions.len() * FRAME_BYTES > ctx.limits().reply_bytes {
        let bytes: usize = list.scan(positions.clone(), |element| element.len() + FRAME_BYTES).sum();
        check_reply_bytes(ctx, bytes, |max| {
            format!("the elements have {bytes} bytes, one reply may have {max}; ask for fewer at once")
        })?;
    }
    write::array(reply, positions.len());
    let write = |element: &[u8]| write::bulk(reply, element);
    match from {
        End::Left => list.scan(positions, write).for_each(drop),
        End::Right => list.scan_back(positions, write).for_each(drop),
    }
    Ok(())
}

/// Removes sorted ranges of elements and emits `event`. Deletes the key if the list becomes empty.
pub(super) fn remove_elements(
    ctx: &mut Context<'_>,
    key: &[u8],
    positions: &[Range<usize>],
    event: &'static str,
) -> Outcome {
    let work = ctx.update_list(key, |list| list.remove(positions))?;
    charge_work(ctx, work);
    ctx.notify(Classes::LIST, event, key);
    ctx.notify_if_deleted(key);
    Ok(())
}

pub(super) fn charge_work(ctx: &Context<'_>, work: Work) {
    match work {
        Work::Edited(changes) => ctx.charge(cost::LIST_WRITE, changes),
        Work::Rebuilt(elements) => ctx.charge(cost::LIST_BUILD_ELEMENT, elements),
    }
}
