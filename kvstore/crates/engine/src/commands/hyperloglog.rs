//! HyperLogLog commands.

use super::prelude::*;
use crate::types::{Sketch, Union, cached_count};

operations! {
    group = "hyperloglog";

    /// Adds elements to a HyperLogLog.
    PFADD = writes(540, pfadd).named("pfadd", -2, Keys::ONE).deny_oom().fast().access(key::INSERT);
    /// Returns the approximate number of distinct elements in the union of HyperLogLogs.
    PFCOUNT = reads(541, pfcount).named("pfcount", -2, Keys::ALL).access(key::READ_AND_CACHE);
    /// Merges HyperLogLogs into the first key.
    PFMERGE = writes(542, pfmerge).named("pfmerge", -2, Keys::ALL).deny_oom()
        .access_first_and_rest(key::READ_AND_INSERT, key::READ);
}

/// The maximum number of bytes to read from a string. No valid HyperLogLog is this long, so truncating a
/// longer string does not change the error.
const MAX_READ_BYTES: usize = 64 << 10;

fn sketch(ctx: &Context<'_>, key: &[u8]) -> Outcome<Option<Sketch>> {
    ctx.string(key)?.map(|value| Sketch::read(&value.read(0..MAX_READ_BYTES))).transpose()
}

fn store(ctx: &mut Context<'_>, key: &[u8], sketch: Sketch) {
    ctx.set_keeping_expiry(key, &sketch.encode());
    ctx.notify(Classes::STRING, "pfadd", key);
}

fn pfadd(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.charge(cost::HYPERLOGLOG_WRITE, 1);
    let found = sketch(ctx, key)?;
    let mut is_changed = found.is_none();
    let mut sketch = found.unwrap_or_else(Sketch::new);
    for element in operands {
        is_changed |= sketch.add(element);
    }
    if is_changed {
        store(ctx, key, sketch);
    }
    reply_integer(reply, is_changed)
}

fn merged(ctx: &Context<'_>, keys: Operands<'_>) -> Outcome<Union> {
    ctx.try_charge(cost::HYPERLOGLOG_KEY, keys.clone().count())?;
    let mut union = Union::new();
    for key in keys {
        if let Some(sketch) = sketch(ctx, key)? {
            union.add(sketch);
        }
    }
    Ok(union)
}

fn pfcount(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut keys = operands.clone();
    let known = match (keys.next(), keys.next()) {
        (Some(key), None) => {
            ctx.string(key)?.map(|value| cached_count(&value.read(0..MAX_READ_BYTES))).transpose()?.flatten()
        }
        _ => None,
    };
    let count = match known {
        Some(count) => count,
        None => merged(ctx, operands)?.count(),
    };
    reply_count(reply, count)
}

fn pfmerge(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let union = merged(ctx, operands.clone())?;
    let key = operands.required()?;
    ctx.charge(cost::HYPERLOGLOG_WRITE, 1);
    let mut sketch = sketch(ctx, key)?.unwrap_or_else(Sketch::new);
    sketch.merge(union);
    store(ctx, key, sketch);
    reply_ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Operation, Record, Store,
        testing::{self, new_store},
    };

    const HEADER_BYTES: usize = 16;
    const ENCODING_AT: usize = 4;

    fn run(store: &mut Store, operation: Operation, operands: &[&str]) -> String {
        testing::run(store, operation, operands).trim_end().into()
    }

    /// The expected counts are what Redis returns after `PFADD k e0`, `PFADD k e1` and so on.
    #[test]
    fn counts_are_those_of_redis() {
        const COUNTS: [(usize, u64); 9] = [
            (1, 1),
            (10, 10),
            (100, 100),
            (700, 704),
            (1_500, 1_509),
            (5_000, 4_968),
            (20_000, 19_901),
            (60_000, 60_187),
            (200_000, 200_859),
        ];
        let mut store = new_store();
        let mut added = 0;
        for (elements, count) in COUNTS {
            let new: Vec<_> = (added..elements).map(|number| format!("e{number}")).collect();
            let operands: Vec<_> = std::iter::once("k").chain(new.iter().map(String::as_str)).collect();
            run(&mut store, PFADD, &operands);
            added = elements;
            assert_eq!(run(&mut store, PFCOUNT, &["k"]), format!(":{count}"), "{elements} elements");
        }
        assert_eq!(run(&mut store, PFMERGE, &["l", "k"]), "+OK");
        assert_eq!(store.space.get(b"l").map(Record::value), store.space.get(b"k").map(Record::value));
    }

    #[test]
    fn corrupt_values_are_rejected() {
        let mut store = new_store();
        run(&mut store, PFADD, &["k", "a"]);
        let value = store.space.get(b"k").unwrap().value().to_vec();
        let cut = &value[..value.len() - 1];
        let longer = [&value[..], b"\x00"].concat();
        for corrupt in [cut, &longer, &value[..HEADER_BYTES]] {
            store.space.set(b"k", corrupt);
            assert!(run(&mut store, PFCOUNT, &["k"]).starts_with("INVALIDOBJ"));
            assert!(run(&mut store, PFADD, &["k", "b"]).starts_with("INVALIDOBJ"));
        }
        store.space.set(b"k", &[&value[..ENCODING_AT], &[0], &value[ENCODING_AT + 1..]].concat());
        assert!(run(&mut store, PFMERGE, &["l", "k"]).starts_with("WRONGTYPE"));
    }
}
