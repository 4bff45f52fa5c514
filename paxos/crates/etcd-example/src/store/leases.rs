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
    let Some((ttl, end)) = tx.get(LEASES, &id)? else {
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

pub(super) fn revoke(writer: &mut Writer<'_>, id: i64) -> Result<()> {
    let (_, end) = writer.tx.get(LEASES, &id)?.ok_or_else(|| reject(Code::NotFound, NO_LEASE))?;
    for key in attached(writer.tx, id)? {
        writer.delete(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() })?;
    }
    writer.tx.delete(EXPIRIES, &(end, id))?;
    Ok(writer.tx.delete(LEASES, &id).map(drop)?)
}

pub(super) fn next_expiry(view: &View) -> Result<Option<SystemTime>, Fault> {
    let first = view.range(EXPIRIES, ..).keys().next().transpose()?;
    Ok(first.map(|(end, _)| end + service::downtime()))
}

pub(super) fn expire(writer: &mut Writer<'_>) -> Result<()> {
    let due: Vec<_> = writer.tx.range(EXPIRIES, ..=(uptime(), i64::MAX)).keys().take(EXPIRY_BATCH).collect();
    due.into_iter().try_for_each(|entry| revoke(writer, entry?.1))
}

pub(super) fn time_to_live(view: &View, id: i64, with_keys: bool) -> Result<TimeToLiveResponse, Fault> {
    let mut response = TimeToLiveResponse { id, ttl: -1, ..TimeToLiveResponse::default() };
    if let Some((ttl, end)) = view.get(LEASES, &id)? {
        response.granted_ttl = ttl;
        response.ttl = end.duration_since(uptime()).unwrap_or_default().as_secs().cast_signed();
        response.keys = if with_keys { attached(view, id)? } else { Vec::new() };
    }
    Ok(response)
}

pub(super) fn list(view: &View) -> Result<LeasesResponse, Fault> {
    let leases = view.range(LEASES, ..).keys().map(|id| Ok(LeaseId { id: id? }));
    Ok(LeasesResponse { header: None, leases: leases.collect::<Result<_, Fault>>()? })
}

fn attached(view: &View, id: i64) -> Result<Vec<Bytes>, Fault> {
    view.with_prefix(ATTACHED, &id).keys().map(|entry| Ok(entry?.1)).collect()
}
