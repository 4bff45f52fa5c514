//! Helpers shared by the sorted set and geo commands, since a geo index is a sorted set.

use bytes::BytesMut;
use kvstore_resp::write;

use crate::exec::{Classes, Context, cost};
use crate::spec::Outcome;
use crate::store::Tables;
use crate::types::{AddOptions, Added, Scored, zset};

/// Executes `ZADD` with the given options and writes its reply.
pub(crate) fn set_scores(
    ctx: &mut Context<'_>,
    key: &[u8],
    members: &[Scored<'_>],
    options: &[&str],
    reply: &mut BytesMut,
) -> Outcome {
    let has = |option| options.contains(&option);
    let options = AddOptions {
        only_new: has("NX"),
        only_existing: has("XX"),
        only_greater: has("GT"),
        only_less: has("LT"),
        increment: has("INCR"),
    };
    ctx.try_charge(cost::ZSET_WRITE, members.len())?;
    let Added { new, updated, last_score } = ctx.update_zset(key, |zset| zset.add(members, options))??;
    if new + updated > 0 {
        ctx.notify(Classes::ZSET, if has("INCR") { "zincr" } else { "zadd" }, key);
    }
    if has("INCR") {
        write_score(reply, last_score);
    } else {
        write::count(reply, new + if has("CH") { updated } else { 0 });
    }
    Ok(())
}

/// Writes a score or a null.
pub(crate) fn write_score(reply: &mut BytesMut, score: Option<f64>) {
    match score {
        Some(score) => write::double(reply, score),
        None => write::null(reply),
    }
}

/// Builds a sorted set of `count` members, if the budget allows it.
pub(crate) fn build_zset<'a>(
    ctx: &Context<'_>,
    count: usize,
    members: impl Iterator<Item = Scored<'a>> + Clone,
) -> Outcome<Tables> {
    ctx.try_charge(cost::ZSET_BUILD_MEMBER, count)?;
    ctx.try_charge(cost::MEMBER_BYTES, members.clone().map(|(member, _)| member.len()).sum())?;
    Ok(zset::build(members))
}
