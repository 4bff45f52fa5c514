//! Reads keys at a revision, and the events after one.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use paxos_server::kv::{Fault, View};
use tonic::Code;

use super::tables::*;
use crate::Proto;
use crate::pb::compare::{Relation, Target};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::{request_op::Op, response_op::Done, *};

/// A page of events ends with the revision that reaches either limit.
const PAGE_EVENTS: usize = 1_000;
const PAGE_BYTES: usize = 1 << 20;

pub(super) fn execute(view: &View, meta: &Meta, op: RequestOp) -> Result<Done> {
    match op.op {
        Some(Op::Range(request)) => range(view, meta, &request).map(Done::Range),
        Some(Op::Txn(txn)) => {
            let (succeeded, ops) = branch(view, meta, txn)?;
            let responses = ops.into_iter().map(|op| Ok(ResponseOp { done: Some(execute(view, meta, op)?) }));
            Ok(Done::Txn(TxnResponse {
                header: None,
                succeeded,
                responses: responses.collect::<Result<_>>()?,
            }))
        }
        _ => Err(reject(Code::Unimplemented, "unknown operation")),
    }
}

/// Whether the conditions of a transaction hold, and the operations that it therefore executes.
pub(super) fn branch(view: &View, meta: &Meta, txn: TxnRequest) -> Result<(bool, Vec<RequestOp>)> {
    for condition in &txn.compare {
        if !holds(view, meta, condition)? {
            return Ok((false, txn.failure));
        }
    }
    Ok((true, txn.success))
}

fn holds(view: &View, meta: &Meta, condition: &Compare) -> Result<bool> {
    let mut kvs = live(view, &condition.key, &condition.range_end, meta.revision)?;
    match (condition.target(), kvs.is_empty()) {
        (Target::Value, true) => return Ok(false),
        (Target::Value, false) => kvs = with_values(view, &kvs)?,
        (_, true) => kvs.push(KeyValue::default()),
        (_, false) => {}
    }
    Ok(kvs.iter().all(|kv| {
        let order = match condition.target() {
            Target::Version => kv.version.cmp(&condition.version),
            Target::Create => kv.create_revision.cmp(&condition.create_revision),
            Target::Mod => kv.mod_revision.cmp(&condition.mod_revision),
            Target::Value => kv.value.cmp(&condition.value),
            Target::Lease => kv.lease.cmp(&condition.lease),
        };
        match condition.result() {
            Relation::Equal => order.is_eq(),
            Relation::Greater => order.is_gt(),
            Relation::Less => order.is_lt(),
            Relation::NotEqual => order.is_ne(),
        }
    }))
}

fn range(view: &View, meta: &Meta, request: &RangeRequest) -> Result<RangeResponse> {
    let revision = if request.revision > 0 { request.revision } else { meta.revision };
    require(revision >= meta.compacted, Code::OutOfRange, COMPACTED)?;
    require(revision <= meta.revision, Code::OutOfRange, FUTURE)?;
    let mut kvs = live(view, &request.key, &request.range_end, revision)?;
    let count = kvs.len().cast_signed() as i64;
    let is_within = |value, min, max| value >= min && (max == 0 || value <= max);
    kvs.retain(|kv| {
        !request.count_only
            && is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
    });
    match request.sort_target() {
        SortTarget::Key => {}
        SortTarget::Version => kvs.sort_by_key(|kv| kv.version),
        SortTarget::Create => kvs.sort_by_key(|kv| kv.create_revision),
        SortTarget::Mod => kvs.sort_by_key(|kv| kv.mod_revision),
        SortTarget::Value => {
            kvs = with_values(view, &kvs)?;
            kvs.sort_by_key(|kv| kv.value.clone());
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
    }
    if request.sort_order() == SortOrder::Descend {
        kvs.reverse();
    }
    let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    let kvs = if request.keys_only { kvs } else { with_values(view, &kvs)? };
    Ok(RangeResponse { header: Some(meta.header()), kvs, more, count })
}

/// The keys that exist at a revision, without their values. An empty `end` selects one key, and a zero byte all that follow.
pub(super) fn live(view: &View, key: &Bytes, end: &Bytes, revision: i64) -> Result<Vec<KeyValue>, Fault> {
    let heads: Box<dyn Iterator<Item = _>> = match **end {
        [] => Box::new(view.get(HEADS, key)?.map(|head| Ok((key.clone(), head))).into_iter()),
        [0] => Box::new(view.range(HEADS, (Included(key), Unbounded))),
        _ => Box::new(view.range(HEADS, (Included(key), Excluded(end)))),
    };
    let mut found = Vec::new();
    for head in heads {
        let (key, (Proto(mut kv), mut previous)) = head?;
        while kv.mod_revision > revision {
            (Proto(kv), previous) = view.get_by(LOG, (previous, &key))?.unwrap_or_default();
        }
        if kv.version > 0 {
            found.push(KeyValue { key, value: Bytes::new(), ..kv });
        }
    }
    Ok(found)
}

pub(super) fn with_values(view: &View, kvs: &[KeyValue]) -> Result<Vec<KeyValue>, Fault> {
    kvs.iter().filter_map(|kv| load(view, kv.mod_revision, &kv.key).transpose()).collect()
}

/// What that revision has written, unless it has deleted the key.
pub(super) fn load(view: &View, revision: i64, key: &Bytes) -> Result<Option<KeyValue>, Fault> {
    let version = view.get_by(LOG, (revision, key))?;
    Ok(version.map(|(Proto(kv), _)| KeyValue { key: key.clone(), ..kv }).filter(|kv| kv.version > 0))
}

pub(super) fn events(view: &View, meta: &Meta, from: i64) -> Result<Page, Fault> {
    let mut page = Page { from: from.max(meta.compacted), through: meta.revision, ..Page::default() };
    let mut bytes = 0;
    let mut last_revision = 0;
    for entry in view.range(LOG, (page.from, Bytes::new())..) {
        let ((revision, key), (Proto(kv), previous)) = entry?;
        if revision > last_revision && (page.events.len() >= PAGE_EVENTS || bytes >= PAGE_BYTES) {
            return Ok(Page { through: revision - 1, ..page });
        }
        last_revision = revision;
        let prev_kv = load(view, previous, &key)?;
        bytes += kv.value.len() + prev_kv.as_ref().map_or(0, |kv| kv.value.len());
        let kind = if kv.version > 0 { event::Kind::Put } else { event::Kind::Delete };
        page.events.push(Event { r#type: kind.into(), kv: Some(KeyValue { key, ..kv }), prev_kv });
    }
    Ok(page)
}
