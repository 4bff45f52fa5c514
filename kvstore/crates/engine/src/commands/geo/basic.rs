//! Commands that add and look up members of a geo index.

use super::shared::{parse_point, parse_unit, write_distance, write_point};
use crate::commands::prelude::*;
use crate::types::Point;

operations! {
    group = "geo";

    /// Adds members with their longitudes and latitudes to a geo index.
    GEOADD = writes(488, geoadd).named("geoadd", -5, Keys::ONE).deny_oom().access(key::UPDATE).light();
    /// Returns the distance between two members.
    GEODIST = reads(489, geodist).named("geodist", -4, Keys::ONE);
    /// Returns the geohashes of members.
    GEOHASH = reads(490, geohash).named("geohash", -2, Keys::ONE);
    /// Returns the longitudes and latitudes of members.
    GEOPOS = reads(491, geopos).named("geopos", -2, Keys::ONE);
}

fn geoadd(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let options = take_options(&mut operands, &["NX", "XX", "CH"]);
    let count = operands.clone().count();
    if count == 0 || !count.is_multiple_of(3) || options.contains(&"NX") && options.contains(&"XX") {
        return Err(CommandError::Syntax);
    }
    let mut positions = Vec::new();
    for _ in 0..count / 3 {
        let score = parse_point(&mut operands)?.score();
        positions.push((operands.required()?, score));
    }
    set_scores(ctx, key, &positions, &options, reply)
}

fn geodist(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let one = operands.required()?;
    let other = operands.required()?;
    let name = operands.next();
    if operands.next().is_some() {
        return Err(CommandError::Syntax);
    }
    let unit = name.map_or(Ok(1.0), parse_unit)?;
    let zset = ctx.zset(key)?;
    match (zset.score(one), zset.score(other)) {
        (Some(one), Some(other)) => write_distance(reply, Point::of(one).distance(Point::of(other)) / unit),
        _ => write::null(reply),
    }
    Ok(())
}

fn geohash(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let zset = ctx.zset(operands.required()?)?;
    let count = operands.clone().count();
    ctx.try_charge(cost::MEMBER_LOOKUP, count)?;
    write::array(reply, count);
    for member in operands {
        match zset.score(member) {
            Some(score) => write::bulk(reply, &Point::of(score).geohash()),
            None => write::null(reply),
        }
    }
    Ok(())
}

fn geopos(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let zset = ctx.zset(operands.required()?)?;
    let count = operands.clone().count();
    ctx.try_charge(cost::MEMBER_LOOKUP, count)?;
    write::gaps(reply, count);
    for member in operands {
        match zset.score(member) {
            Some(score) => write_point(reply, Point::of(score)),
            None => write::null_array(reply),
        }
    }
    Ok(())
}
