//! Leases. Their times exclude outages, during which no client can renew one.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use paxos::service;
use paxos_server::kv::{Fault, Transaction, View};
use tonic::Code;

use super::{tables::*, write::Writer};
use crate::pb::*;

const MAX_TTL: i64 = 9_000_000_000;
/// How many leases one command ends.
const EXPIRY_BATCH: usize = 100;
/// What the deletion of a key counts in addition to its length.
const KEY_BYTES: usize = 200;

fn uptime() -> SystemTime {
    service::now() - service::downtime()
}

pub(super) fn grant(tx: &mut Transaction, id: i64, ttl: i64) -> Result<LeaseResponse> {
    let id = if id == 0 { (service::seed() >> 1).cast_signed() | 1 } else { id };
    require(ttl <= MAX_TTL, Code::OutOfRange, "too large lease TTL")?;
    require(tx.get(LEASES, &id)?.is_none(), Code::FailedPrecondition, "lease already exists")?;
    schedule(tx, id, ttl.max(1))
}

/// The TTL 0 tells the client that the lease has ended.
pub(super) fn renew(tx: &mut Transaction, id: i64) -> Result<LeaseResponse> {
    let Some((ttl @ 1.., end)) = tx.get(LEASES, &id)? else {
        return Ok(LeaseResponse { header: None, id, ttl: 0 });
    };
    tx.delete(EXPIRIES, &(end, id))?;
    schedule(tx, id, ttl)
}

fn schedule(tx: &mut Transaction, id: i64, ttl: i64) -> Result<LeaseResponse> {
    let end = uptime() + Duration::from_secs(ttl.unsigned_abs());
    tx.put(EXPIRIES, &(end, id), &())?;
    tx.put(LEASES, &id, &(ttl, end))?;
    Ok(LeaseResponse { header: None, id, ttl })
}

/// Returns the bytes that it has deleted. A lease with more than a batch becomes due again, behind those that are due already.
pub(super) fn revoke(writer: &mut Writer<'_>, id: i64) -> Result<usize> {
    let (_, end) = writer.tx.get(LEASES, &id)?.ok_or_else(|| reject(Code::NotFound, NO_LEASE))?;
    let (keys, bytes) = batch(attached(writer.tx, id), |key| KEY_BYTES + key.len())?;
    for key in keys {
        writer.delete(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() })?;
    }
    writer.tx.delete(EXPIRIES, &(end, id))?;
    if bytes >= batch_bytes() {
        schedule(writer.tx, id, 0)?;
    } else {
        writer.tx.delete(LEASES, &id)?;
    }
    Ok(bytes)
}

pub(super) fn next_expiry(view: &View) -> Result<Option<SystemTime>, Fault> {
    let first = view.range(EXPIRIES, ..).keys().next().transpose()?;
    Ok(first.map(|(end, _)| end + service::downtime()))
}

pub(super) fn expire(writer: &mut Writer<'_>) -> Result<()> {
    let due: Vec<_> = writer.tx.range(EXPIRIES, ..=(uptime(), i64::MAX)).keys().take(EXPIRY_BATCH).collect();
    let mut bytes = 0;
    for entry in due {
        if bytes < batch_bytes() {
            bytes += revoke(writer, entry?.1)?;
        }
    }
    Ok(())
}

pub(super) fn time_to_live(view: &View, id: i64, with_keys: bool) -> Result<TimeToLiveResponse, Fault> {
    let mut response = TimeToLiveResponse { id, ttl: -1, ..TimeToLiveResponse::default() };
    if let Some((ttl, end)) = view.get(LEASES, &id)? {
        response.granted_ttl = ttl;
        response.ttl = end.duration_since(uptime()).unwrap_or_default().as_secs().cast_signed();
        response.keys = if with_keys { attached(view, id).collect::<Result<_, _>>()? } else { Vec::new() };
    }
    Ok(response)
}

pub(super) fn list(view: &View) -> Result<LeasesResponse, Fault> {
    let leases = view.range(LEASES, ..).keys().map(|id| Ok(LeaseId { id: id? }));
    Ok(LeasesResponse { header: None, leases: leases.collect::<Result<_, Fault>>()? })
}

fn attached(view: &View, id: i64) -> impl Iterator<Item = Result<Bytes, Fault>> {
    view.with_prefix(ATTACHED, &id).keys().map(|entry| Ok(entry?.1))
}
