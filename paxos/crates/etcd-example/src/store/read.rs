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
        Some(Op::Range(request)) => range(view, meta, &request, None).map(Done::Range),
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
    let mut kvs =
        live(view, &condition.key, &condition.range_end, meta.revision)?.collect::<Result<Vec<_>, _>>()?;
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

pub(super) fn range(
    view: &View,
    meta: &Meta,
    request: &RangeRequest,
    earlier: Option<Count>,
) -> Result<RangeResponse> {
    let revision = if request.revision > 0 { request.revision } else { meta.revision };
    require(revision >= meta.compacted, Code::OutOfRange, COMPACTED)?;
    require(revision <= meta.revision, Code::OutOfRange, FUTURE)?;
    let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
    let is_descending = request.sort_order() == SortOrder::Descend;
    let is_by_key = request.sort_target() == SortTarget::Key;
    let is_within = |value, min, max| value >= min && (max == 0 || value <= max);
    let mut rest = live(view, &request.key, &request.range_end, revision)?;
    let mut kvs = Vec::new();
    let mut count = 0;
    // One key beyond the limit shows that there are more. Any other order needs all keys.
    while !request.count_only
        && (kvs.len() <= limit || !is_by_key)
        && let Some(kv) =
            if is_descending && is_by_key { rest.next_back() } else { rest.next() }.transpose()?
    {
        count += 1;
        if is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
        {
            kvs.push(kv);
        }
    }
    let count = match earlier.filter(|_| kvs.len() > limit) {
        Some((start, total)) => total - count_keys(view, live(view, &start, &request.key, revision)?)?,
        None => count + count_keys(view, rest)?,
    };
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
    if is_descending && !is_by_key {
        kvs.reverse();
    }
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    let kvs = if request.keys_only { kvs } else { with_values(view, &kvs)? };
    Ok(RangeResponse { header: Some(meta.header()), kvs, more, count })
}

fn count_keys(view: &View, mut kvs: impl Iterator<Item = Result<KeyValue, Fault>>) -> Result<i64, Fault> {
    view.streaming(|| kvs.try_fold(0, |count, kv| kv.map(|_| count + 1)))
}

/// The keys that exist at a revision, without their values. An empty `end` selects one key, and a zero byte all that follow.
pub(super) fn live<'a>(
    view: &'a View,
    key: &Bytes,
    end: &Bytes,
    revision: i64,
) -> Result<impl DoubleEndedIterator<Item = Result<KeyValue, Fault>> + use<'a>, Fault> {
    let heads: Box<dyn DoubleEndedIterator<Item = _>> = match **end {
        [] => Box::new(view.get(HEADS, key)?.map(|head| Ok((key.clone(), head))).into_iter()),
        [0] => Box::new(view.range(HEADS, (Included(key), Unbounded))),
        _ => Box::new(view.range(HEADS, (Included(key), Excluded(end)))),
    };
    let at_revision = move |head: Result<(Bytes, Version), Fault>| {
        let (key, (Proto(mut kv), mut previous)) = head?;
        while kv.mod_revision > revision {
            (Proto(kv), previous) =
                view.streaming(|| view.get_by(LOG, (previous, &key)))?.unwrap_or_default();
        }
        Ok((kv.version > 0).then(|| KeyValue { key, value: Bytes::new(), ..kv }))
    };
    Ok(heads.map(at_revision).filter_map(Result::transpose))
}

pub(super) fn with_values(view: &View, kvs: &[KeyValue]) -> Result<Vec<KeyValue>, Fault> {
    kvs.iter().filter_map(|kv| load(view, kv.mod_revision, &kv.key).transpose()).collect()
}

/// What that revision has written, unless it has deleted the key.
pub(super) fn load(view: &View, revision: i64, key: &Bytes) -> Result<Option<KeyValue>, Fault> {
    let version = view.get_by(LOG, (revision, key))?;
    Ok(version.map(|(Proto(kv), _)| KeyValue { key: key.clone(), ..kv }).filter(|kv| kv.version > 0))
}

/// A version that no longer exists is empty.
pub(super) fn versions(view: &View, versions: &[(i64, Bytes)]) -> Result<RangeResponse, Fault> {
    let kvs = versions.iter().map(|(revision, key)| Ok(load(view, *revision, key)?.unwrap_or_default()));
    Ok(RangeResponse { kvs: kvs.collect::<Result<_, Fault>>()?, ..RangeResponse::default() })
}

pub(super) fn events(view: &View, meta: &Meta, from: i64) -> Result<Page, Fault> {
    let mut page = Page { from: from.max(meta.compacted), through: meta.revision, ..Page::default() };
    let mut bytes = 0;
    let mut last_revision = 0;
    let mut log = view.range(LOG, (page.from, Bytes::new())..);
    // No watch could pass a revision that is refused here, and the limit of a command's changes bounds it already.
    while let Some(((revision, key), (Proto(kv), previous))) = view.streaming(|| log.next()).transpose()? {
        if revision > last_revision && (page.events.len() >= PAGE_EVENTS || bytes >= PAGE_BYTES) {
            return Ok(Page { through: revision - 1, ..page });
        }
        last_revision = revision;
        bytes += key.len() + kv.value.len();
        let prev_kv = (kv.version != 1).then(|| KeyValue { mod_revision: previous, ..KeyValue::default() });
        let kind = if kv.version > 0 { event::Kind::Put } else { event::Kind::Delete };
        page.events.push(Event { r#type: kind.into(), kv: Some(KeyValue { key, ..kv }), prev_kv });
    }
    Ok(page)
}
