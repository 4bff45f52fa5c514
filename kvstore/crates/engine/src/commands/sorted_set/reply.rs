//! Replies with members and scores.

use crate::commands::prelude::*;
use crate::types::Scored;

/// Writes members, each with its score.
pub(super) fn write_scored<'a>(reply: &mut BytesMut, members: impl Iterator<Item = Scored<'a>>) {
    for (member, score) in members {
        write::bulk(reply, member);
        write::double(reply, score);
    }
}

/// Writes members, optionally with their scores. Fails if they exceed the reply size limit.
pub(super) fn write_members<'a>(
    ctx: &Context<'_>,
    reply: &mut BytesMut,
    members: impl Iterator<Item = Scored<'a>> + Clone,
    with_scores: bool,
) -> Outcome {
    let names = members.clone().map(|(member, _)| member);
    let count = check_reply_size(ctx, names.clone())?;
    if with_scores {
        write::pairs(reply, count);
        write_scored(reply, members);
    } else {
        write::array(reply, count);
        names.for_each(|member| write::bulk(reply, member));
    }
    Ok(())
}
