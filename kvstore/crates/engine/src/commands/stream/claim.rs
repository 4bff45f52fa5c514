//! Commands that transfer pending entries to another consumer, or release them.

use super::shared::{
    charge_entries, exact_id, find_group, find_or_create_consumer, first_id, next_count, write_entry,
    write_id,
};
use crate::types::{Consumer, Delivery, Id, Pending};
use crate::{commands::prelude::*, spec::Behavior};

operations! {
    group = "stream";

    /// Transfers idle pending entries to a consumer.
    XAUTOCLAIM = writes(511, xautoclaim).named("xautoclaim", -6, Keys::ONE).fast().timed()
        .access(key::DELETE);
    /// Transfers the given pending entries to a consumer, if they are idle.
    XCLAIM = writes(512, xclaim).named("xclaim", -6, Keys::ONE).fast().timed().access(key::UPDATE);
    /// Releases pending entries, so that any consumer can claim them at once.
    XNACK = writes(723, xnack).named("xnack", -7, Keys::ONE).fast().access(key::UPDATE);
}

/// Parses `min-idle-time`.
fn min_idle(text: &[u8], command: &str) -> Outcome<u64> {
    let idle = number::integer(text).map(|idle| idle.max(0) as u64);
    idle.ok_or_else(|| invalid(format!("Invalid min-idle-time argument for {command}")))
}

#[derive(Clone, Copy, Debug, Default)]
struct Claim {
    min_idle: u64,
    /// `FORCE`: also claim entries that are not pending.
    is_forced: bool,
    just_ids: bool,
    /// The delivery time to record.
    at: u64,
    /// `RETRYCOUNT`
    count: Option<u64>,
    /// `LASTID`
    last: Id,
}

impl Claim {
    fn parse<'a>(options: impl Iterator<Item = &'a [u8]>, min_idle: u64, now: u64) -> Outcome<Self> {
        let mut found = Self { min_idle, at: now, ..Self::default() };
        let mut options = options.peekable();
        while let Some(option) = options.next() {
            let known = ["IDLE", "TIME", "RETRYCOUNT", "LASTID"].into_iter().find(|known| is(option, known));
            if is(option, "FORCE") {
                found.is_forced = true;
            } else if is(option, "JUSTID") {
                found.just_ids = true;
            } else if let Some(known) = known
                && let Some(argument) = options.next()
            {
                if known == "LASTID" {
                    found.last = exact_id(argument, 0)?;
                    continue;
                }
                let number = number::integer(argument)
                    .ok_or_else(|| invalid(format!("Invalid {known} option argument for XCLAIM")))?;
                // Clamp a future time to `now`: it comes from a client whose clock is ahead.
                let past = |time: i64| u64::try_from(time).ok().filter(|time| *time <= now).unwrap_or(now);
                match known {
                    "IDLE" => found.at = past((now as i64).saturating_sub(number)),
                    "TIME" => found.at = past(number),
                    _ => found.count = u64::try_from(number).ok(),
                }
            } else {
                let option = String::from_utf8_lossy(option);
                return Err(invalid(format!("Unrecognized XCLAIM option '{option}'")));
            }
        }
        Ok(found)
    }

    /// The new delivery state of an entry, or `None` if `consumer` may not claim it.
    fn of(
        &self,
        before: Option<Delivery>,
        consumer: &Consumer,
        now: u64,
        behavior: &Behavior,
    ) -> Option<Delivery> {
        let count = match before {
            Some(before) if !before.is_idle_for(self.min_idle, now) => return None,
            Some(before) => before.count,
            None if self.is_forced => 1,
            None => return None,
        };
        let count = self.count.unwrap_or(if self.just_ids { count } else { next_count(count, behavior) });
        Some(Delivery::to(consumer, self.at, count))
    }
}

fn xclaim(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let group_name = operands.required()?;
    let name = operands.required()?;
    let (stream, mut group) = find_group(ctx, key, group_name, "")?;
    let idle = min_idle(operands.required()?, "XCLAIM")?;
    let now = ctx.stream_time()?;
    let behavior = ctx.behavior();
    let ids: Vec<_> = operands.clone().map_while(|id| Id::parse(id, 0)).collect();
    let claim = Claim::parse(operands.skip(ids.len()), idle, now)?;
    ctx.try_charge(cost::STREAM_CLAIM, ids.len())?;
    if !claim.just_ids {
        charge_entries(ctx, ids.iter().filter_map(|id| stream.entry_bytes(*id)))?;
    }
    let mut entries = BytesMut::new();
    let (is_new, count) = ctx.update_stream(key, |writer| {
        let (mut consumer, is_new) = find_or_create_consumer(writer, &group, name, now)?;
        if claim.last > group.last {
            group.last = claim.last;
            writer.set_group(group_name, &group);
        }
        let mut count = 0;
        for id in ids {
            let stream = writer.view();
            let delivery = claim.of(stream.delivery(&group, id), &consumer, now, behavior);
            let written = stream.map_entry(id, |entry| match delivery {
                None => {}
                Some(_) if claim.just_ids => write_id(&mut entries, id),
                Some(_) => write_entry(&mut entries, entry),
            });
            if written.is_none() {
                writer.acknowledge(&group, id);
                continue;
            }
            let Some(delivery) = delivery else { continue };
            writer.deliver(&group, id, &delivery);
            consumer.active = Some(now);
            count += 1;
        }
        writer.set_consumer(&group, name, &consumer);
        Ok::<_, CommandError>((is_new, count))
    })??;
    if is_new {
        ctx.notify(Classes::STREAM, "xgroup-createconsumer", key);
    }
    write::array(reply, count);
    reply.unsplit(entries);
    Ok(())
}

/// The default `COUNT` of `XAUTOCLAIM`.
const DEFAULT_COUNT: usize = 100;

/// `XAUTOCLAIM` visits at most `COUNT * ATTEMPTS_FACTOR` pending entries.
const ATTEMPTS_FACTOR: usize = 10;

fn xautoclaim(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let group_name = operands.required()?;
    let name = operands.required()?;
    let min_idle = min_idle(operands.required()?, "XAUTOCLAIM")?;
    let first = first_id(operands.required()?)?;
    let mut max = DEFAULT_COUNT;
    let mut just_ids = false;
    while let Some(option) = operands.next() {
        if is(option, "JUSTID") {
            just_ids = true;
        } else if is(option, "COUNT")
            && let Some(count) = operands.next()
        {
            let count = number::integer(count).filter(|count| (1..=i64::MAX / 16).contains(count));
            max = count.ok_or_else(|| invalid("COUNT must be > 0"))? as usize;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let (stream, group) = find_group(ctx, key, group_name, "")?;
    let now = ctx.stream_time()?;
    let behavior = ctx.behavior();
    let mut claimed = Vec::new();
    let mut deleted = Vec::new();
    let mut pending = stream.pending(group.owner, first, Id::MAX);
    let mut left = max.saturating_mul(ATTEMPTS_FACTOR);
    while left > 0
        && claimed.len() + deleted.len() < max
        && let Some(item) = pending.next()
    {
        left -= 1;
        ctx.try_charge(cost::STREAM_PENDING_READ, 1)?;
        let id = item.id();
        let delivery = item.delivery();
        match stream.entry_bytes(id) {
            None => deleted.push(id),
            Some(bytes) if delivery.is_idle_for(min_idle, now) => {
                claimed.push((id, delivery.count, bytes));
            }
            Some(_) => {}
        }
    }
    let next = pending.next().map_or_default(Pending::id);
    drop(pending);
    ctx.try_charge(cost::STREAM_PENDING_WRITE, claimed.len() + deleted.len())?;
    write::array(reply, 3);
    write_id(reply, next);
    write::array(reply, claimed.len());
    if just_ids {
        claimed.iter().for_each(|(id, ..)| write_id(reply, *id));
    } else {
        charge_entries(ctx, claimed.iter().map(|(.., bytes)| *bytes))?;
        claimed.iter().for_each(|(id, ..)| _ = stream.map_entry(*id, |entry| write_entry(reply, entry)));
    }
    write::array(reply, deleted.len());
    deleted.iter().for_each(|id| write_id(reply, *id));
    let is_new = ctx.update_stream(key, |writer| {
        let (mut consumer, is_new) = find_or_create_consumer(writer, &group, name, now)?;
        if !claimed.is_empty() {
            consumer.active = Some(now);
        }
        writer.set_consumer(&group, name, &consumer);
        for (id, count, _) in claimed {
            let count = if just_ids { count } else { next_count(count, behavior) };
            writer.deliver(&group, id, &Delivery::to(&consumer, now, count));
        }
        deleted.iter().for_each(|id| writer.acknowledge(&group, *id));
        Ok::<_, CommandError>(is_new)
    })??;
    if is_new {
        ctx.notify(Classes::STREAM, "xgroup-createconsumer", key);
    }
    Ok(())
}

/// What `XNACK` does to a delivery count.
#[derive(Clone, Copy)]
enum Recount {
    Subtract(u64),
    Set(u64),
}

fn xnack(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let name = operands.required()?;
    let (stream, mut group) = find_group(ctx, key, name, "")?;
    let is_ordered = ctx.behavior().orders_releases;
    let modes = [
        ("SILENT", Recount::Subtract(1)),
        ("FAIL", Recount::Subtract(0)),
        ("FATAL", Recount::Set(i64::MAX as u64)),
    ];
    let mut recount =
        keyword(operands.required()?, modes).ok_or_else(|| invalid("mode must be SILENT, FAIL, or FATAL"))?;
    let mut ids = Vec::new();
    let mut is_forced = false;
    while let Some(option) = operands.next() {
        if is(option, "FORCE") {
            is_forced = true;
        } else if is(option, "IDS")
            && let Some(count) = operands.next()
        {
            let count = at_least(1, count, "numids must be a positive integer")?;
            ids = operands.by_ref().take(count).collect();
            if ids.len() < count {
                return Err(invalid("number of IDs doesn't match numids"));
            }
        } else if is(option, "RETRYCOUNT")
            && let Some(count) = operands.next()
        {
            let count = integer(count)?.try_into();
            recount = Recount::Set(count.map_err(|_| invalid("Invalid RETRYCOUNT value, must be >= 0"))?);
        } else {
            return Err(invalid(format!("Unrecognized XNACK option '{}'", String::from_utf8_lossy(option))));
        }
    }
    if ids.is_empty() {
        return Err(invalid("syntax error, expected IDS keyword"));
    }
    ctx.try_charge(cost::STREAM_CLAIM, ids.len())?;
    let mut ids = ids.into_iter().map(|id| exact_id(id, 0)).collect::<Outcome<Vec<_>>>()?;
    ids.retain(|id| stream.delivery(&group, *id).is_some() || is_forced && stream.contains(*id));
    ctx.update_stream(key, |writer| {
        for id in &ids {
            let count = match recount {
                Recount::Subtract(less) => {
                    writer.view().delivery(&group, *id).map_or(0, |it| it.count.saturating_sub(less))
                }
                Recount::Set(count) => count,
            };
            group.releases += u64::from(is_ordered);
            writer.deliver(&group, *id, &Delivery::released(count, group.releases));
        }
        if is_ordered && !ids.is_empty() {
            writer.set_group(name, &group);
        }
    })?;
    reply_count(reply, ids.len() as u64)
}
