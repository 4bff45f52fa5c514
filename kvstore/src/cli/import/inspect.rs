//! The subcommands of `KV.IMPORT` that read the target. Any node answers them for all groups.

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;

use super::target::Target;
use crate::{backup::fingerprint::Fingerprint, resp::Value};

const MALFORMED: &str = "the target sent a malformed reply to KV.IMPORT";

/// A key of the target.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) key: Bytes,
    pub(super) has_ttl: bool,
    /// What it counts for in `used_memory`.
    pub(super) bytes: u64,
}

/// The fingerprint of each key that exists. Hash fields that expire by `horizon` do not count.
pub(super) async fn fingerprints(
    target: &mut Target<'_>,
    database: u64,
    horizon: u64,
    keys: &[&[u8]],
) -> Result<Vec<Option<Fingerprint>>> {
    let horizon = horizon.to_string();
    let reply = call(target, "DIGEST", database, &[&[horizon.as_bytes()], keys].concat()).await?;
    let parse = |item: &Value| match items(item) {
        [] => Some(None),
        [Value::Integer(digest), Value::Integer(expiry)] => {
            Some(Some(Fingerprint { digest: digest.cast_unsigned(), expires_at: (*expiry).try_into().ok() }))
        }
        _ => None,
    };
    let found: Option<Vec<_>> = items(&reply).iter().map(parse).collect();
    found.filter(|found| found.len() == keys.len()).context(MALFORMED)
}

/// One page of a database's keys, and the next cursor. A scan starts and ends at cursor 0.
pub(super) async fn scan(target: &mut Target<'_>, database: u64, cursor: u64) -> Result<(u64, Vec<Stored>)> {
    let reply = call(target, "SCAN", database, &[cursor.to_string().as_bytes()]).await?;
    let parse = |item: &Value| match items(item) {
        [Value::Bulk(key), Value::Integer(has_ttl), Value::Integer(bytes)] => {
            Some(Stored { key: key.clone(), has_ttl: *has_ttl != 0, bytes: (*bytes).try_into().ok()? })
        }
        _ => None,
    };
    let (next, page) = items(&reply).split_first().context(MALFORMED)?;
    next.to_text().parse().ok().zip(page.iter().map(parse).collect()).context(MALFORMED)
}

/// The bytes that `keys` count for in `used_memory`.
pub(super) async fn size(target: &mut Target<'_>, database: u64, keys: &[&[u8]]) -> Result<u64> {
    call(target, "SIZE", database, keys).await?.to_text().parse().context(MALFORMED)
}

async fn call(target: &mut Target<'_>, subcommand: &str, database: u64, args: &[&[u8]]) -> Result<Value> {
    let database = database.to_string();
    let head = ["KV.IMPORT", subcommand, &database].map(str::as_bytes);
    target.ask(&[&head[..], args].concat()).await.map_err(|error| {
        if error.starts_with("ERR unknown") {
            anyhow!("the target must be kvstore 0.2.6 or later: {error}")
        } else {
            anyhow!("the target failed: {error}")
        }
    })
}

fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}
