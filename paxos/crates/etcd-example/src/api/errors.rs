//! The status of each error.

use paxos::service::{
    self,
    UnavailableCause::{Overloaded, ReadersBusy},
};
use paxos_server::kv;
use tonic::{Result, Status};

use crate::pb::{request_op::Op, *};

/// As in etcd.
const MAX_TXN_OPS: usize = 128;

pub(super) fn failed(error: service::Error) -> Status {
    match error {
        _ if matches!(error.unavailable_cause(), Some(Overloaded | ReadersBusy)) => {
            Status::resource_exhausted(error.to_string())
        }
        service::Error::Unavailable(_) => Status::unavailable(error.to_string()),
        service::Error::Rejected(_) if !error.is_internal() => Status::invalid_argument(error.to_string()),
        service::Error::Unknown => Status::deadline_exceeded("etcdserver: request timed out"),
        _ => Status::internal(error.to_string()),
    }
}

pub(super) fn rejected(error: kv::Error<(i32, String)>) -> Status {
    match error {
        kv::Error::Rejected((code, text)) => Status::new(code.into(), text),
        kv::Error::Refused(why) => Status::invalid_argument(why),
        other => Status::internal(format!("{other:?}")),
    }
}

pub(super) fn unsupported(what: &str) -> Status {
    Status::unimplemented(format!("this example does not implement {what}"))
}

/// Refuses an operation of which the store would ignore a part.
pub(super) fn check(op: &Op) -> Result<()> {
    let invalid = |text| Err(Status::invalid_argument(format!("etcdserver: {text}")));
    let knows_order = |it: &RangeRequest| it.sort_order == it.sort_order() as i32;
    let knows_target = |it: &RangeRequest| it.sort_target == it.sort_target() as i32;
    let is_known = |it: &Compare| it.result == it.result() as i32 && it.target == it.target() as i32;
    match op {
        Op::Range(range) if range.key.is_empty() => invalid("key is not provided"),
        Op::Put(put) if put.key.is_empty() => invalid("key is not provided"),
        Op::Delete(delete) if delete.key.is_empty() => invalid("key is not provided"),
        Op::Put(put) if put.ignore_value && !put.value.is_empty() => invalid("value is provided"),
        Op::Put(put) if put.ignore_lease && put.lease != 0 => invalid("lease is provided"),
        Op::Range(range) if !knows_order(range) || !knows_target(range) => Err(unsupported("this order")),
        Op::Txn(txn) if txn.compare.len().max(txn.success.len()).max(txn.failure.len()) > MAX_TXN_OPS => {
            invalid("too many operations in txn request")
        }
        Op::Txn(txn) if !txn.compare.iter().all(is_known) => Err(unsupported("this comparison")),
        Op::Txn(txn) => txn.success.iter().chain(&txn.failure).try_for_each(|inner| match &inner.op {
            Some(Op::Txn(_)) | None => Err(unsupported("this operation within a transaction")),
            Some(inner) => check(inner),
        }),
        _ => Ok(()),
    }
}
