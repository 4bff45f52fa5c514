//! Set commands.

use std::collections::HashSet;

use super::prelude::*;
use crate::exec::Price;
use crate::types::{Set, fits_intset, set};

operations! {
    group = "set";

    /// Adds members and returns how many are new.
    SADD = writes(400, sadd).named("sadd", -3, Keys::ONE).deny_oom().fast().access(key::INSERT).light();
    /// Returns the number of members.
    SCARD = reads(401, scard).named("scard", 2, Keys::ONE).fast().access(key::METADATA);
    /// Returns the difference between the first set and the others.
    SDIFF = reads(402, sdiff).named("sdiff", -2, Keys::ALL).slow();
    /// Stores the difference of sets.
    SDIFFSTORE = writes(403, sdiffstore).named("sdiffstore", -3, Keys::ALL).deny_oom()
        .access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
    /// Returns the intersection of sets.
    SINTER = reads(404, sinter).named("sinter", -2, Keys::ALL).slow();
    /// Returns the size of the intersection of sets.
    SINTERCARD = reads(405, sintercard).named("sintercard", -3, Keys::counted(1)).movable_keys().slow();
    /// Stores the intersection of sets.
    SINTERSTORE = writes(406, sinterstore).named("sinterstore", -3, Keys::ALL).deny_oom()
        .access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
    /// Returns whether a set contains a member.
    SISMEMBER = reads(407, sismember).named("sismember", 3, Keys::ONE).fast().access(key::METADATA);
    /// Returns all members.
    SMEMBERS = reads(408, smembers).named("smembers", 2, Keys::ONE);
    /// Returns for each member whether a set contains it.
    SMISMEMBER = reads(409, smismember).named("smismember", -3, Keys::ONE).fast();
    /// Moves a member from one set to another.
    SMOVE = writes(410, smove).named("smove", 4, Keys::TWO).fast()
        .access_first_and_rest(key::READ_AND_DELETE, key::INSERT);
    /// Removes and returns random members.
    SPOP = writes(411, spop).named("spop", -2, Keys::ONE).fast().access(key::READ_AND_DELETE);
    /// Returns random members.
    SRANDMEMBER = reads(412, srandmember).named("srandmember", -2, Keys::ONE).loads(Loads::Anywhere);
    /// Removes members.
    SREM = writes(413, srem).named("srem", -3, Keys::ONE).fast().access(key::DELETE).light();
    /// Iterates over the members.
    SSCAN = reads(414, sscan).named("sscan", -3, Keys::ONE);
    /// Returns the union of sets.
    SUNION = reads(415, sunion).named("sunion", -2, Keys::ALL).slow();
    /// Stores the union of sets.
    SUNIONSTORE = writes(416, sunionstore).named("sunionstore", -3, Keys::ALL).deny_oom()
        .access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
}

fn sadd(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.charge(cost::SET_ADD, operands.clone().count());
    let added = ctx.update_set(key, |set| operands.filter(|name| set.insert(name)).count())?;
    if added > 0 {
        ctx.notify(Classes::SET, "sadd", key);
    }
    reply_count(reply, added as u64)
}

/// Removes members and returns how many existed.
fn remove<'a>(ctx: &mut Context<'_>, key: &[u8], names: impl Iterator<Item = &'a [u8]>) -> Outcome<usize> {
    let removed = ctx.update_set(key, |set| names.filter(|name| set.remove(name)).count())?;
    if removed > 0 {
        ctx.notify(Classes::SET, "srem", key);
        ctx.notify_if_deleted(key);
    }
    Ok(removed)
}

fn srem(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.try_charge(cost::MEMBER_WRITE, operands.clone().count())?;
    let removed = remove(ctx, key, operands)?;
    reply_count(reply, removed as u64)
}

fn smove(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let from = operands.required()?;
    let to = operands.required()?;
    let name = operands.required()?;
    let is_member = ctx.set_members(from)?.contains(name);
    // Redis checks the type of the destination only if the source exists.
    if ctx.get(from).is_some() {
        ctx.set_members(to)?;
    }
    if is_member && from != to {
        ctx.charge(cost::MEMBER_WRITE, 2);
        remove(ctx, from, [name].into_iter())?;
        if ctx.update_set(to, |set| set.insert(name))? {
            ctx.notify(Classes::SET, "sadd", to);
        }
    }
    reply_integer(reply, is_member)
}

fn scard(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, ctx.set_members(operands.required()?)?.len() as u64)
}

fn sismember(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let members = ctx.set_members(operands.required()?)?;
    reply_integer(reply, members.contains(operands.required()?))
}

fn smismember(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let members = ctx.set_members(operands.required()?)?;
    let count = operands.clone().count();
    ctx.try_charge(cost::MEMBER_LOOKUP, count)?;
    write::array(reply, count);
    operands.for_each(|name| write::integer(reply, members.contains(name).into()));
    Ok(())
}

/// Writes distinct members, in ascending order if Redis would store them as an `intset`.
fn write_set(ctx: &Context<'_>, reply: &mut BytesMut, mut names: Vec<&[u8]>) -> Outcome {
    if fits_intset(names.len(), names.iter().copied()) {
        names.sort_by_key(|name| number::integer(name));
    }
    write_strings(ctx, reply, write::set, names.into_iter())
}

fn smembers(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let members = ctx.set_members(operands.required()?)?;
    ctx.try_charge(cost::MEMBER_VISIT, members.len())?;
    if members.is_intset() {
        return write_set(ctx, reply, members.iter().collect());
    }
    charge_selection(ctx, members.len(), members.bytes(), || members.scan(<[u8]>::len))?;
    write::set(reply, members.len());
    members.scan(|name| write::bulk(reply, name)).for_each(drop);
    Ok(())
}

fn sscan(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let scan = MemberScan::from(ctx, operands.required()?)?;
    let Some(record) = ctx.find(key, Kind::Set)? else {
        return write_page(ctx, reply, 0, [].into_iter());
    };
    let scan = scan.with(ctx, operands, "SSCAN")?;
    let members = Set::of(record.tables(ctx.pins()));
    let mut page = scan.page(ctx);
    let found: Vec<_> = members.walk(scan.position(), |at, name| page.choose(at, name, 0)).collect();
    write_page(ctx, reply, page.finish()?, found.into_iter())
}

fn spop(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let wanted = operands.next();
    if operands.next().is_some() {
        return Err(CommandError::Syntax);
    }
    let count = wanted.map_or(Ok(1), pop_count)?;
    let members = ctx.set_members(key)?;
    let count = count.min(members.len());
    // Members are either removed one by one, or the set is rebuilt without them. Charge for whichever is
    // cheaper.
    let alternatives = [(cost::MEMBER_WRITE, count), (cost::SET_BUILD_MEMBER, members.len())];
    let [one_by_one, rebuilding] = alternatives.map(|(price, items)| ctx.cost(price, items));
    let (price, items) = alternatives[usize::from(rebuilding < one_by_one)];
    ctx.try_charge(price, items)?;
    let chosen = distinct_positions(ctx, members.len(), count);
    if wanted.is_some() {
        check_selection(ctx, count, members.bytes(), || chosen.iter().map(|at| members.length_at(*at)))?;
    }
    let popped: Vec<_> = chosen.iter().filter_map(|at| members.at(*at)).collect();
    match (wanted, popped.first()) {
        (Some(_), _) => write_set(ctx, reply, popped)?,
        (None, name) => write_optional(reply, name.copied()),
    }
    if count > 0 {
        ctx.update_set(key, |set| set.remove_at(&chosen))?;
        ctx.notify(Classes::SET, "spop", key);
        ctx.notify_if_deleted(key);
    }
    Ok(())
}

fn srandmember(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let wanted = operands.next();
    if operands.next().is_some() {
        return Err(CommandError::Syntax);
    }
    let Some(wanted) = wanted else {
        let members = ctx.set_members(key)?;
        return reply_optional(reply, members.at(ctx.random_below(members.len())));
    };
    let wanted = negatable(wanted)?;
    let members = ctx.set_members(key)?;
    let chosen = sample_positions(ctx, members.len(), wanted)?;
    check_selection(ctx, chosen.len(), members.bytes(), || chosen.iter().map(|at| members.length_at(*at)))?;
    let chosen: Vec<_> = chosen.into_iter().filter_map(|at| members.at(at)).collect();
    write_strings(ctx, reply, write::array, chosen.into_iter())
}

/// Charges for `passes` over all members of a set.
fn charge_members(ctx: &Context<'_>, set: Set<'_>, price: Price, passes: usize) -> Outcome {
    ctx.try_charge(price.times(passes), set.len())?;
    ctx.try_charge(cost::COMPARED_BYTES.times(passes), set.bytes())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Union,
    Difference,
    Intersection,
}

impl SetOperation {
    /// Looks up the sets and charges for combining them.
    fn inputs<'a, 'k>(
        self,
        ctx: &'a Context<'_>,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Outcome<Vec<Set<'a>>> {
        let mut sets = keys.map(|key| ctx.set_members(key)).collect::<Result<Vec<_>, _>>()?;
        match self {
            Self::Union => {
                sets.iter().try_for_each(|set| charge_members(ctx, *set, cost::SET_UNION_MEMBER, 1))?;
                return Ok(sets);
            }
            Self::Difference => {}
            // Look up the members of the smallest set in the others.
            Self::Intersection => sets.sort_by_key(|set| set.len()),
        }
        if let Some((first, others)) = sets.split_first() {
            charge_members(ctx, *first, cost::MEMBER_LOOKUP, others.len().max(1))?;
        }
        Ok(sets)
    }

    /// Whether a member of the first input is in the result.
    fn includes(self, name: &[u8], others: &[Set<'_>]) -> bool {
        match self {
            Self::Union => true,
            Self::Difference => !others.iter().any(|set| set.contains(name)),
            Self::Intersection => others.iter().all(|set| set.contains(name)),
        }
    }

    /// The distinct members of the result.
    fn of<'a>(self, ctx: &'a Context<'_>, keys: Operands<'_>) -> Outcome<Vec<&'a [u8]>> {
        let sets = self.inputs(ctx, keys)?;
        if self == Self::Union {
            let mut found = HashSet::new();
            return Ok(sets.into_iter().flat_map(Set::iter).filter(|name| found.insert(*name)).collect());
        }
        let Some((first, others)) = sets.split_first() else { return Ok(Vec::new()) };
        let found = first.select(|name| self.includes(name, others).then_some(()).into());
        Ok(found.map(|(name, ())| name).collect())
    }

    fn reply_with(self, ctx: &Context<'_>, keys: Operands<'_>, reply: &mut BytesMut) -> Outcome {
        write_set(ctx, reply, self.of(ctx, keys)?)
    }

    fn store(
        self,
        ctx: &mut Context<'_>,
        mut operands: Operands<'_>,
        reply: &mut BytesMut,
        event: &'static str,
    ) -> Outcome {
        let destination = operands.required()?;
        let found = self.of(ctx, operands)?;
        ctx.try_charge(cost::SET_BUILD_MEMBER, found.len())?;
        let count = found.len();
        let set = set::build(found);
        ctx.replace(destination, Kind::Set, set, event);
        reply_count(reply, count as u64)
    }
}

fn sunion(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    SetOperation::Union.reply_with(ctx, operands, reply)
}

fn sdiff(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    SetOperation::Difference.reply_with(ctx, operands, reply)
}

fn sinter(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    SetOperation::Intersection.reply_with(ctx, operands, reply)
}

fn sunionstore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    SetOperation::Union.store(ctx, operands, reply, "sunionstore")
}

fn sdiffstore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    SetOperation::Difference.store(ctx, operands, reply, "sdiffstore")
}

fn sinterstore(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    SetOperation::Intersection.store(ctx, operands, reply, "sinterstore")
}

fn sintercard(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let count = at_least(1, operands.required()?, "numkeys should be greater than 0")?;
    let mut options = operands.clone();
    if options.by_ref().take(count).count() < count {
        return Err(invalid("Number of keys can't be greater than number of args"));
    }
    let mut max = usize::MAX;
    while let Some(option) = options.next() {
        let limit = options.next().filter(|_| is(option, "LIMIT")).ok_or(CommandError::Syntax)?;

        max = or_unlimited(at_least(0, limit, "LIMIT can't be negative")?);
    }
    let sets = SetOperation::Intersection.inputs(ctx, operands.take(count))?;
    let common = sets.split_first().map_or(0, |(first, others)| {
        let members = first.scan(|name| SetOperation::Intersection.includes(name, others));
        members.filter(|is_common| *is_common).take(max).count()
    });
    reply_count(reply, common as u64)
}
