//! Commands over the keys of all groups.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::try_join_all;
use kvstore_engine::{
    ClusterVersion,
    CommandError::{InvalidCursor, Syntax},
    Cursor, Flags, HASH_SLOTS, MAX_REPLY_BYTES, Page,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::reply::{list, texts};
use crate::{
    coordinator::{Coordinator, Job, RequestError, invalid},
    resp::{is, number, write},
    server::context::{Context, HandlerResult, Row, run_async},
};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "clusterscan",
        -2,
        Flags::READONLY,
        run_async!(cluster_scan),
        "Iterates over the keys of all shards",
    )
    .group("cluster"),
    Row::new("dbsize", 1, Flags::READONLY.and(Flags::FAST), run_async!(dbsize), "Returns the number of keys"),
    Row::new("keys", 2, Flags::READONLY, run_async!(keys), "Returns the keys that match a pattern")
        .group("generic"),
    Row::new("randomkey", 1, Flags::READONLY, run_async!(randomkey), "Returns a random key").group("generic"),
    Row::new("scan", -2, Flags::READONLY, run_async!(scan), "Iterates over the keys").group("generic"),
];

/// `KEYS` examines this many keys of a group at a time, so that it never blocks the group for long.
const KEYS_PER_PAGE: &[u8] = b"4096";

/// The visible groups, each with its number of keys.
async fn key_counts(cx: &Context<'_>) -> Result<Vec<(usize, u64)>, RequestError> {
    let database = cx.session.database;
    let groups = cx.env.cluster.visible_groups(cx.session.endpoints.listener);
    let count = |group| cx.inspect(group, move |it| (group, it.database(database, None).key_count()));
    try_join_all(groups.into_iter().map(count)).await
}

/// Fails once if the client's list of masters may lack one of the present ones. The error makes a cluster client read
/// the topology again, instead of missing that node's keys.
fn check_masters(cx: &mut Context<'_>) -> HandlerResult {
    let cluster = cx.env.cluster;
    let now = Instant::now();
    if !cluster.is_redis_cluster() {
        return Ok(());
    }
    let masters = cluster.masters(cx.session.endpoints.listener);
    let is_outdated = if let Some(known) = &cx.local.masters {
        !masters.is_subset(known)
    } else {
        let age = cx.local.warned_at.map_or_else(|| cx.session.age(), |at| now - at);
        masters.iter().any(|it| cluster.advertised.has_lapsed(cluster.settings.node, *it, age))
    };
    if !is_outdated {
        return Ok(());
    }
    cx.local.masters = None;
    cx.local.warned_at = Some(now);
    Err(RequestError::ClusterDown("there is a new master: read the topology, and start again".into()))
}

async fn dbsize(cx: &mut Context<'_>) -> HandlerResult {
    check_masters(cx)?;
    let counts = key_counts(cx).await?;
    write::count(cx.reply, counts.iter().map(|(_, keys)| keys).sum());
    Ok(())
}

/// Picks a group with a probability proportional to its number of keys.
async fn randomkey(cx: &mut Context<'_>) -> HandlerResult {
    let database = cx.session.database;
    let mut counts = key_counts(cx).await?;
    while let total @ 1.. = counts.iter().map(|(_, keys)| keys).sum::<u64>() {
        let target = fastrand::u64(..total);
        let mut sum = 0;
        let chosen = counts.iter().position(|(_, keys)| {
            sum += keys;
            target < sum
        });
        let (group, _) = counts.remove(chosen.unwrap_or_default());
        // All keys of the group may have expired.
        if let Some(key) = cx.inspect(group, move |it| it.database(database, None).random_key()).await? {
            write::bulk(cx.reply, &key);
            return Ok(());
        }
    }
    cx.raw(write::NULL)
}

/// One page of a group's keys, from `cursor` on.
async fn page(
    cx: &Context<'_>,
    group: usize,
    cursor: Cursor,
    options: Arc<[Bytes]>,
) -> Result<Page, RequestError> {
    let database = cx.session.database;
    let end = cx.env.cluster.shards.slots(group).end;
    // The group has moved since the scan began, or has a master that the client may not know.
    if cx.env.cluster.sharding.is_on() && cx.env.cluster.serving(group).is_none() {
        return ScanPage { database, cursor: cursor.number(), end, options: options.to_vec() }
            .fetch(cx, group)
            .await;
    }
    let page = cx.inspect(group, move |machine| {
        machine.database(database, None).scan(cursor, end, options.iter().map(|option| &option[..]))
    });
    Ok(page.await??)
}

/// The meaning of a small cursor depends on the cluster version, which another node may have seen rise already.
async fn expand(cx: &Context<'_>, cursor: Cursor) -> Result<Cursor, RequestError> {
    cx.env.cluster.version.wait_for(ClusterVersion::V6, cx.env.cluster.settings.request_timeout).await;
    let expanded = cursor.expanded(ClusterVersion::V6);
    if expanded == cursor {
        return Ok(cursor);
    }
    if cx.env.cluster.version.active() >= ClusterVersion::V6 {
        return Ok(expanded);
    }
    cx.env.coordinator.inspect(0, move |machine| cursor.expanded(machine.store().version())).await
}

/// A cursor is a position in slot order, so it is valid on every node and after a failover.
async fn scan(cx: &mut Context<'_>) -> HandlerResult {
    let shards = cx.env.cluster.shards;
    // Redis accepts an empty cursor and any number. A cursor that we never issued starts at the last slot.
    let cursor = match cx.args.get(1) {
        b"" => Some(Cursor::at(0)),
        given => Cursor::parse(given)
            .filter(|cursor| cursor.slot() < HASH_SLOTS)
            .or_else(|| str::from_utf8(given).ok()?.parse::<u64>().ok().map(|_| Cursor::at(HASH_SLOTS - 1))),
    };
    check_masters(cx)?;
    let cluster = cx.env.cluster;
    let listener = cx.session.endpoints.listener;
    let visible = if cx.local.masters.is_some() {
        cluster.visible_groups(listener)
    } else {
        cluster.scanned_groups(listener)
    };
    let next_visible =
        |slot| visible.iter().map(|group| shards.slots(*group).start).find(|start| *start >= slot);
    let mut cursor = expand(cx, cursor.ok_or(InvalidCursor)?).await?;
    if cursor == Cursor::at(0) {
        cursor = next_visible(0).map_or(cursor, Cursor::at);
    }
    let group = shards.group_of_slot(cursor.slot());
    let options = cx.args.from(2).map(Bytes::copy_from_slice).collect();
    let page = page(cx, group, cursor, options).await?;
    let end = shards.slots(group).end;
    let next = if page.next == Cursor::at(end) { next_visible(end).map(Cursor::at) } else { Some(page.next) };
    write::array(cx.reply, 2);
    texts(cx.reply, &[&next.map_or(0, |next| next.shortened(cluster.version.active())).to_string()]);
    list(cx.reply, &page.keys);
    Ok(())
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`. Unlike `SCAN` on each master, it misses
/// no group whose leader changes meanwhile. Any node can continue it.
async fn cluster_scan(cx: &mut Context<'_>) -> HandlerResult {
    let mut slots = 0..HASH_SLOTS;
    let mut options = Vec::new();
    let mut rest = cx.args.from(2);
    while let Some(name) = rest.next() {
        let value = rest.next().ok_or(Syntax)?;
        if is(name, "SLOT") {
            let slot = number::integer(value).and_then(|slot| u16::try_from(slot).ok());
            let slot = slot
                .filter(|slot| *slot < HASH_SLOTS)
                .ok_or_else(|| invalid!("Invalid or out of range slot"))?;
            slots = slot..slot + 1;
        } else {
            options.extend([name, value].map(Bytes::copy_from_slice));
        }
    }
    let cursor = match cx.args.get(1) {
        b"0" => Cursor::at(slots.start),
        given => Cursor::parse(given).filter(|cursor| slots.contains(&cursor.slot())).ok_or(InvalidCursor)?,
    };
    let group = cx.env.cluster.shards.group_of_slot(cursor.slot());
    let database = cx.session.database;
    let end = cx.env.cluster.shards.slots(group).end.min(slots.end);
    let page = ScanPage { database, cursor: cursor.number(), end, options }.fetch(cx, group).await?;
    let next = if page.next == Cursor::at(slots.end) { 0 } else { page.next.number() };
    write::array(cx.reply, 2);
    texts(cx.reply, &[&next.to_string()]);
    list(cx.reply, &page.keys);
    Ok(())
}

/// One page of the keys from `cursor` up to the slot `end`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ScanPage {
    database: u8,
    cursor: u64,
    end: u16,
    options: Vec<Bytes>,
}

impl ScanPage {
    async fn fetch(self, cx: &Context<'_>, group: usize) -> Result<Page, RequestError> {
        let (next, keys) = cx.env.coordinator.run(group, self).await?;
        Ok(Page { next: cursor_of(next)?, keys })
    }
}

impl Job for ScanPage {
    const NAME: &str = "scan";
    type Output = (u64, Vec<Bytes>);

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let cursor = cursor_of(self.cursor)?;
        let end = self.end.min(HASH_SLOTS);
        let page = coordinator.inspect_keys(coordinator.cluster.settings.read, group, move |machine| {
            machine.database(self.database, None).scan(
                cursor,
                end,
                self.options.iter().map(|option| &option[..]),
            )
        });
        Ok(page.await?.map(|page| (page.next.number(), page.keys))?)
    }
}

pub(super) fn cursor_of(number: u64) -> Result<Cursor, RequestError> {
    Ok(Cursor::parse(number.to_string().as_bytes()).ok_or(InvalidCursor)?)
}

/// Scans all groups in parallel. A key that exists throughout is returned exactly once.
async fn keys(cx: &mut Context<'_>) -> HandlerResult {
    check_masters(cx)?;
    let env = cx.env;
    let shards = cx.env.cluster.shards;
    let options: Arc<[Bytes]> =
        [b"MATCH", cx.args.get(1), b"COUNT", KEYS_PER_PAGE].map(Bytes::copy_from_slice).into();
    let groups = env.cluster.visible_groups(cx.session.endpoints.listener).into_iter();
    let mut cursors: Vec<_> = groups.map(|group| (group, Cursor::at(shards.slots(group).start))).collect();
    let mut found = BytesMut::new();
    let mut count = 0;
    while !cursors.is_empty() {
        let pages = cursors.iter().map(|(group, cursor)| page(cx, *group, *cursor, options.clone()));
        let pages = try_join_all(pages).await?;
        for ((_, cursor), page) in cursors.iter_mut().zip(pages) {
            *cursor = page.next;
            count += page.keys.len();
            page.keys.iter().for_each(|key| write::bulk(&mut found, key));
        }
        if found.len() > MAX_REPLY_BYTES {
            return Err(invalid!(
                "the matching keys exceed the reply limit of {MAX_REPLY_BYTES} bytes; use SCAN"
            ));
        }
        cursors.retain(|(group, cursor)| *cursor != Cursor::at(shards.slots(*group).end));
    }
    write::array(cx.reply, count);
    cx.reply.unsplit(found);
    Ok(())
}
