//! `KV.SLOTS`: the hash slots that use the most memory, which is where a large tenant is.

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::Bytes;
use kvstore_engine::{CommandError::Syntax, Cursor, Flags, HASH_SLOTS, hash_slot};
use serde::{Deserialize, Serialize};

use super::keyspace::cursor_of;
use crate::{
    coordinator::{Coordinator, Job, RequestError, invalid},
    resp::{is, number, write},
    server::context::{Context, HandlerResult, Row, run_async},
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "kv.slots",
    -1,
    Flags::ADMIN.and(Flags::NOSCRIPT),
    run_async!(slots),
    "Returns the largest hash slots of database 0, each with its group, keys, bytes and largest key",
)];

const DEFAULT_COUNT: usize = 10;
/// A group is blocked for this many keys at a time.
const KEYS_PER_PAGE: &[u8] = b"2048";
/// Enough to show a hash tag.
const SHOWN_KEY_BYTES: usize = 128;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    keys: u64,
    bytes: u64,
    /// The size of the largest key, and the start of its name.
    largest: (u64, Bytes),
}

impl Usage {
    fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.largest = std::mem::take(&mut self.largest).max(other.largest);
    }
}

/// `KV.SLOTS [COUNT count] [GROUP n]`
async fn slots(cx: &mut Context<'_>) -> HandlerResult {
    let shards = cx.env.cluster.shards;
    let mut rest = cx.args.from(1);
    let mut count = DEFAULT_COUNT;
    let mut groups = 0..cx.env.cluster.replicas.groups();
    while let Some(option) = rest.next() {
        let value =
            rest.next().and_then(number::integer).and_then(|it| usize::try_from(it).ok()).ok_or(Syntax)?;
        if is(option, "COUNT") {
            count = value;
        } else if !is(option, "GROUP") {
            return Err(Syntax.into());
        } else if value < shards.groups() {
            groups = value..value + 1;
        } else {
            return Err(invalid!("no such group; the groups are 0 to {}", shards.groups() - 1));
        }
    }
    let mut usages = BTreeMap::<u16, Usage>::new();
    for group in groups {
        let slots = shards.slots(group);
        let mut cursor = Cursor::at(slots.start).number();
        while cursor != Cursor::at(slots.end).number() {
            let (next, page) = cx.env.coordinator.run(group, MeasureSlots { cursor, end: slots.end }).await?;
            page.into_iter().for_each(|(slot, usage)| usages.entry(slot).or_default().add(usage));
            cursor = next;
        }
    }
    let mut largest = Vec::from_iter(usages);
    largest.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    largest.truncate(count);
    write::array(cx.reply, largest.len());
    for (slot, Usage { keys, bytes, largest: (_, key) }) in largest {
        write::map(cx.reply, 5);
        let group = shards.group_of_slot(slot) as u64;
        for (name, value) in [("slot", slot.into()), ("group", group), ("keys", keys), ("bytes", bytes)] {
            write::bulk(cx.reply, name.as_bytes());
            write::count(cx.reply, value);
        }
        write::bulk(cx.reply, b"largest-key");
        write::bulk(cx.reply, &key);
    }
    Ok(())
}

/// Measures one page of the keys from `cursor` up to the slot `end`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MeasureSlots {
    cursor: u64,
    end: u16,
}

impl Job for MeasureSlots {
    const NAME: &str = "measure-slots";
    type Output = (u64, BTreeMap<u16, Usage>);

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let cursor = cursor_of(self.cursor)?;
        let end = self.end.min(HASH_SLOTS);
        let measured = coordinator.inspect(group, move |machine| {
            let database = machine.database(0, None);
            let mut usages = BTreeMap::<u16, Usage>::new();
            let page = database.scan(cursor, end, [&b"COUNT"[..], KEYS_PER_PAGE])?;
            for key in page.keys {
                let bytes = database.memory_usage(&key).unwrap_or_default() as u64;
                let largest = (bytes, key.slice(..key.len().min(SHOWN_KEY_BYTES)));
                usages.entry(hash_slot(&key)).or_default().add(Usage { keys: 1, bytes, largest });
            }
            Ok::<_, RequestError>((page.next.number(), usages))
        });
        measured.await?
    }
}
