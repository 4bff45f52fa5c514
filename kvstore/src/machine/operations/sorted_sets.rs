//! Sorted sets: members in the order of their scores.

use bytes::BytesMut;

use super::{
    super::{
        Kind, Refused, State,
        codec::Operands,
        events::Class,
        values::{
            Tables,
            ranking::{Ranked, Ranking, scanned},
        },
    },
    Flags, Keys, Operation, Outcome, at_least, float,
    members::{STEPS_OF_A_SEARCH, Scan, expect, measured, positions, signed_count, write_page},
    reads, syntax_error, write_string, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Sets scores of members: NX of new ones only, XX of those that are there, GT or LT if they rise or fall; CH counts changes too, INCR adds.
    ZADD = writes(450, zadd).named("zadd", -4, Keys::ONE).group("sorted-set").stores().flags(Flags::FAST);
    /// Returns the number of members.
    ZCARD = reads(451, zcard).named("zcard", 2, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Adds to the score of a member.
    ZINCRBY = writes(452, zincrby).named("zincrby", 4, Keys::ONE).group("sorted-set").stores().flags(Flags::FAST);
    /// Removes members with the lowest or highest scores from the first sorted set that is there, and returns them.
    ZMPOP = writes(453, zmpop).named("zmpop", -4, Keys::counted(1)).group("sorted-set").flags(Flags::MOVABLEKEYS);
    /// Returns the scores of members.
    ZMSCORE = reads(454, zmscore).named("zmscore", -3, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Removes the members with the highest scores, and returns them.
    ZPOPMAX = writes(455, zpopmax).named("zpopmax", -2, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Removes the members with the lowest scores, and returns them.
    ZPOPMIN = writes(456, zpopmin).named("zpopmin", -2, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Returns members that are chosen at random.
    ZRANDMEMBER = reads(457, zrandmember).named("zrandmember", -2, Keys::ONE).group("sorted-set");
    /// Returns how many members come before one; WITHSCORE its score too.
    ZRANK = reads(458, zrank).named("zrank", -3, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Removes members.
    ZREM = writes(459, zrem).named("zrem", -3, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Returns how many members come behind one; WITHSCORE its score too.
    ZREVRANK = reads(460, zrevrank).named("zrevrank", -3, Keys::ONE).group("sorted-set").flags(Flags::FAST);
    /// Returns members and their scores page by page.
    ZSCAN = reads(461, zscan).named("zscan", -3, Keys::ONE).group("sorted-set");
    /// Returns the score of a member.
    ZSCORE = reads(462, zscore).named("zscore", 3, Keys::ONE).group("sorted-set").flags(Flags::FAST);
}

/// What it takes to change the score of a member, or to remove it.
pub(super) const STEPS_OF_A_WRITE: u64 = 100;
/// What it takes to store one of all members of a new sorted set.
const STEPS_OF_A_MEMBER_STORED: u64 = 20;

impl State {
    /// The members of the sorted set under a key; none if it is missing.
    pub(super) fn ranking(&self, key: &[u8]) -> Result<Ranking<'_>, Refused> {
        Ok(Ranking::of(self.value(key, Kind::Zset)?))
    }

    /// A new sorted set of `count` members, unless making it takes too long.
    pub(super) fn new_ranking<'a>(
        &self,
        count: usize,
        members: impl Iterator<Item = Ranked<'a>> + Clone,
    ) -> Result<Tables, Refused> {
        expect(self, count, STEPS_OF_A_MEMBER_STORED)?;
        self.afford_bytes(members.clone().map(|(member, _)| member.len()).sum())?;
        Ok(Tables::of_ranked(members))
    }

    /// Stores a sorted set in the place of whatever is there.
    pub(super) fn store_ranked(&mut self, key: &[u8], tables: Tables, event: &'static str) {
        self.store_and_tell(key, (Kind::Zset, Class::Zset), tables, event);
    }
}

/// Writes members, each with its score.
pub(super) fn write_ranked<'a>(reply: &mut BytesMut, members: impl Iterator<Item = Ranked<'a>>) {
    for (member, score) in members {
        write::bulk(reply, member);
        write::double(reply, score);
    }
}

fn zadd(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(state, operands, Vec::new(), reply)
}

fn zincrby(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    add(state, operands, vec!["INCR"], reply)
}

/// Takes those of the known options that come next; returns each once.
pub(super) fn take_options(operands: &mut Operands<'_>, known: &[&'static str]) -> Vec<&'static str> {
    let mut found = Vec::new();
    while let Some(next) = operands.clone().next()
        && let Some(option) = known.iter().find(|option| is(next, option))
    {
        operands.next();
        if !found.contains(option) {
            found.push(*option);
        }
    }
    found
}

/// Reads a key, options, and scores with members.
fn add(
    state: &mut State,
    mut operands: Operands<'_>,
    mut options: Vec<&'static str>,
    reply: &mut BytesMut,
) -> Outcome {
    let key = operands.required()?;
    options.extend(take_options(&mut operands, &["NX", "XX", "GT", "LT", "CH", "INCR"]));
    let has = |option| options.contains(&option);
    let count = operands.clone().count();
    if count == 0 || count % 2 == 1 {
        return Err(syntax_error());
    }
    if has("NX") && has("XX") {
        return Err(Refused::new("ERR XX and NX options at the same time are not compatible"));
    }
    if ["GT", "LT", "NX"].into_iter().filter(|option| has(option)).count() > 1 {
        return Err(Refused::new("ERR GT, LT, and/or NX options at the same time are not compatible"));
    }
    if has("INCR") && count > 2 {
        return Err(Refused::new("ERR INCR option supports a single increment-element pair"));
    }
    let mut members = Vec::new();
    while let (Some(score), Some(member)) = (operands.next(), operands.next()) {
        members.push((member, float::required(score)?));
    }
    set_scores(state, key, &members, &options, reply)
}

/// Gives members these scores, as far as the options allow it.
pub(super) fn set_scores(
    state: &mut State,
    key: &[u8],
    members: &[Ranked<'_>],
    options: &[&str],
    reply: &mut BytesMut,
) -> Outcome {
    let has = |option| options.contains(&option);
    let (mut added, mut changed, mut last) = (0, 0, None);
    expect(state, members.len(), STEPS_OF_A_WRITE)?;
    state.change(key, Kind::Zset, |tables| {
        for (member, score) in members {
            let present = tables.ranking().score(member);
            let score = if has("INCR") { present.unwrap_or_default() + score } else { *score };
            // Only of a sum, and there is one at the most.
            if score.is_nan() {
                return Err(Refused::new("ERR resulting score is not a number (NaN)"));
            }
            let is_allowed = match present {
                None => !has("XX"),
                Some(_) if has("NX") => false,
                Some(present) => !(has("GT") && score <= present || has("LT") && score >= present),
            };
            if is_allowed {
                let is_written = tables.set_score(member, score, present);
                added += u64::from(present.is_none());
                changed += u64::from(present.is_some() && is_written);
                last = Some(score);
            }
        }
        Ok(())
    })?;
    if added + changed > 0 {
        state.happened(Class::Zset, if has("INCR") { "zincr" } else { "zadd" }, key);
    }
    if has("INCR") {
        write_score(reply, last);
    } else {
        write::count(reply, added + if has("CH") { changed } else { 0 });
    }
    Ok(())
}

/// Replies with a score, or a null.
fn write_score(reply: &mut BytesMut, score: Option<f64>) {
    match score {
        Some(score) => write::double(reply, score),
        None => write::null(reply),
    }
}

fn zrem(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    expect(state, operands.clone().count(), STEPS_OF_A_WRITE)?;
    let removed = state.change(key, Kind::Zset, |tables| {
        let is_removed = |member: &&[u8]| match tables.ranking().rank(member) {
            Some((rank, _)) => {
                tables.remove_ranks(rank..rank + 1);
                true
            }
            None => false,
        };
        Ok(operands.filter(is_removed).count())
    })?;
    if removed > 0 {
        state.happened(Class::Zset, "zrem", key);
        state.tell_if_gone(key);
    }
    write::count(reply, removed as u64);
    Ok(())
}

fn zcard(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::count(reply, state.ranking(operands.required()?)?.len() as u64);
    Ok(())
}

fn zscore(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let ranking = state.ranking(operands.required()?)?;
    write_score(reply, ranking.score(operands.required()?));
    Ok(())
}

fn zmscore(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let ranking = state.ranking(operands.required()?)?;
    let count = operands.clone().count();
    expect(state, count, STEPS_OF_A_SEARCH)?;
    write::array(reply, count);
    operands.for_each(|member| write_score(reply, ranking.score(member)));
    Ok(())
}

fn zrank(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell_rank(state, operands, reply, "zrank", |rank, _| rank)
}

fn zrevrank(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell_rank(state, operands, reply, "zrevrank", |rank, members| members - 1 - rank)
}

fn tell_rank(
    state: &State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    command: &str,
    told: fn(usize, usize) -> usize,
) -> Outcome {
    let (key, member, option) = (operands.required()?, operands.required()?, operands.next());
    if operands.next().is_some() {
        return Err(Refused(format!("ERR wrong number of arguments for '{command}' command")));
    }
    if option.is_some_and(|option| !is(option, "WITHSCORE")) {
        return Err(syntax_error());
    }
    let ranking = state.ranking(key)?;
    match (ranking.rank(member), option) {
        (None, None) => write::null(reply),
        (None, Some(_)) => write::null_array(reply),
        (Some((rank, score)), option) => {
            if option.is_some() {
                write::array(reply, 2);
            }
            write::count(reply, told(rank, ranking.len()) as u64);
            if option.is_some() {
                write::double(reply, score);
            }
        }
    }
    Ok(())
}

fn zscan(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let scan = Scan::from(operands.required()?)?;
    let Some(record) = state.find(key, Kind::Zset)? else {
        return write_page(state, reply, 0, [].into_iter());
    };
    let scan = scan.with(operands, false)?;
    let (next, found) = scan.page(state, Ranking::of(record.tables()).walk(scan.place()))?;
    let told = |(member, score)| (member, number::decimal(score));
    let found: Vec<_> = found.into_iter().map(scanned).map(told).collect();
    write_page(state, reply, next, found.iter().flat_map(|(member, score)| [*member, score.as_bytes()]))
}

fn zrandmember(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, wanted, option) = (operands.required()?, operands.next(), operands.next());
    let Some(wanted) = wanted else {
        let ranking = state.ranking(key)?;
        write_string(reply, ranking.at(state.any_below(ranking.len())).map(|(member, _)| member));
        return Ok(());
    };
    let wanted = signed_count(wanted)?;
    if operands.next().is_some() || option.is_some_and(|option| !is(option, "WITHSCORES")) {
        return Err(syntax_error());
    }
    if option.is_some() && wanted.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(Refused::new("ERR value is out of range"));
    }
    let ranking = state.ranking(key)?;
    let chosen = positions(state, ranking.len(), wanted)?;
    let chosen: Vec<_> = chosen.into_iter().filter_map(|rank| ranking.at(rank)).collect();
    write_members(state, reply, chosen.into_iter(), option.is_some())
}

/// Replies with members, perhaps each with its score, unless they are too long for one reply.
pub(super) fn write_members<'a>(
    state: &State,
    reply: &mut BytesMut,
    members: impl Iterator<Item = Ranked<'a>> + Clone,
    with_scores: bool,
) -> Outcome {
    let names = members.clone().map(|(member, _)| member);
    let count = measured(state, names.clone())?;
    if with_scores {
        write::pairs(reply, count);
        write_ranked(reply, members);
    } else {
        write::array(reply, count);
        names.for_each(|member| write::bulk(reply, member));
    }
    Ok(())
}

/// From which end members are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Min,
    Max,
}

fn zpopmin(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop(state, operands, End::Min, reply)
}

fn zpopmax(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop(state, operands, End::Max, reply)
}

fn pop(state: &mut State, mut operands: Operands<'_>, end: End, reply: &mut BytesMut) -> Outcome {
    let (key, wanted) = (operands.required()?, operands.next());
    if operands.next().is_some() {
        return Err(syntax_error());
    }
    let count = match wanted {
        Some(wanted) => at_least(0, wanted, "ERR value is out of range, must be positive")?,
        None => 1,
    };
    let popped = popped(state, key, end, count)?;
    if wanted.is_some() {
        write::pairs(reply, popped.len());
    } else {
        write::array(reply, 2 * popped.len());
    }
    write_ranked(reply, popped.iter().map(|(member, score)| (&member[..], *score)));
    Ok(())
}

/// What `ZMPOP` is to remove: keys, end, number of members.
pub(super) fn request(mut operands: Operands<'_>) -> Result<(Vec<&[u8]>, End, usize), Refused> {
    let keys = at_least(1, operands.required()?, "ERR numkeys should be greater than 0")?;
    let keys = operands.by_ref().take(keys).collect();
    let end = match operands.next() {
        Some(end) if is(end, "MIN") => End::Min,
        Some(end) if is(end, "MAX") => End::Max,
        _ => return Err(syntax_error()),
    };
    let mut wanted = None;
    while let Some(option) = operands.next() {
        let count =
            operands.next().filter(|_| wanted.is_none() && is(option, "COUNT")).ok_or_else(syntax_error)?;
        wanted = Some(at_least(1, count, "ERR count should be greater than 0")?);
    }
    Ok((keys, end, wanted.unwrap_or(1)))
}

fn zmpop(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (keys, end, count) = request(operands)?;
    pop_first(state, &keys, end, count, reply)
}

/// Removes members from the first sorted set that is there, and replies with its key and them.
pub(super) fn pop_first(
    state: &mut State,
    keys: &[&[u8]],
    end: End,
    count: usize,
    reply: &mut BytesMut,
) -> Outcome {
    let Some(key) = keys.iter().find(|key| state.space.get(key).is_some()) else {
        write::null_array(reply);
        return Ok(());
    };
    let popped = popped(state, key, end, count)?;
    write::array(reply, 2);
    write::bulk(reply, key);
    write::array(reply, popped.len());
    for (member, score) in &popped {
        write::array(reply, 2);
        write_ranked(reply, [(&member[..], *score)].into_iter());
    }
    Ok(())
}

/// Removes up to so many members from an end; returns them, the outermost first.
pub(super) fn popped(
    state: &mut State,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<(Vec<u8>, f64)>, Refused> {
    let ranking = state.ranking(key)?;
    let len = ranking.len();
    let count = count.min(len);
    if count == 0 {
        return Ok(Vec::new());
    }
    expect(state, count, STEPS_OF_A_WRITE)?;
    let own = |(member, score): Ranked<'_>| (member.to_vec(), score);
    let (ranks, event, popped): (_, _, Vec<_>) = match end {
        End::Min => (0..count, "zpopmin", ranking.range(0..count).map(own).collect()),
        End::Max => (len - count..len, "zpopmax", ranking.back(len - count..len).map(own).collect()),
    };
    measured(state, popped.iter().map(|(member, _)| &member[..]))?;
    state.change(key, Kind::Zset, |tables| {
        tables.remove_ranks(ranks);
        Ok(())
    })?;
    state.happened(Class::Zset, event, key);
    state.tell_if_gone(key);
    Ok(popped)
}

#[cfg(test)]
mod tests;
