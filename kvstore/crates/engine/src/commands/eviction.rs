//! The operations behind eviction. Clients cannot call them directly.

use super::prelude::*;
use crate::spec::{DATABASES, Malformed};
use crate::store::{PREFETCH_BATCH, Victim};

operations! {
    group = "";

    /// Evicts keys and replies with their number: `revision only-with-ttl victims`. The last operand is a
    /// sequence of encoded victims. A key that was written after `revision` stays.
    EVICT = writes(600, evict);
}

fn evict(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let revision = integer_in::<u64>(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    let needs_ttl = integer(operands.required()?)? != 0;
    let (victims, []) = operands.required()?.as_chunks() else { return Err(Malformed.into()) };
    let victims: Vec<_> = victims.iter().map(|bytes| Victim::decode(*bytes)).collect();
    if victims.iter().any(|victim| victim.database >= DATABASES) {
        return Err(Malformed.into());
    }
    // Commands that the import has yet to copy from its source assume that the keys still exist.
    if ctx.store().import().is_some() {
        return Err(invalid("keys cannot be evicted during 'kvstore import --follow'"));
    }
    let may_evict =
        |record: &Record| record.revision() <= revision && (!needs_ttl || record.expires_at().is_some());
    let before = ctx.store().share();
    let mut evicted = 0;
    for victims in victims.chunk_by(|one, next| one.database == next.database) {
        ctx.in_database(victims[0].database, |ctx| {
            evicted +=
                victims.chunks(PREFETCH_BATCH).map(|victims| remove(ctx, victims, may_evict)).sum::<u64>();
        });
    }
    if let Some(tracker) = ctx.store().tracker.get() {
        tracker.count_evictions(evicted, before.footprint - ctx.store().share().footprint);
    }
    reply_count(reply, evicted)
}

/// Returns the number of evicted keys, which excludes those that had expired already.
fn remove(ctx: &mut Context<'_>, victims: &[Victim], may_evict: impl Fn(&Record) -> bool) -> u64 {
    ctx.keyspace().prefetch_hashes(victims.iter().map(|victim| (victim.slot, victim.hash)));
    if let Some(tracker) = ctx.store().accesses() {
        tracker.prefetch(victims.iter().map(|victim| (victim.database, victim.hash)));
    }
    let mut evicted = 0;
    let mut key = Vec::new();
    for victim in victims {
        let Some(record) =
            ctx.keyspace().by_hash(victim.slot, victim.hash).filter(|record| may_evict(record))
        else {
            continue;
        };
        let is_expired = record.is_expired(ctx.clock());
        record.key().clone_into(&mut key);
        ctx.keyspace_mut().take(&key);
        if is_expired {
            ctx.notify_expired(&key);
        } else {
            ctx.notify_evicted(&key);
            evicted += 1;
        }
    }
    evicted
}
