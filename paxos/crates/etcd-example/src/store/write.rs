//! Writes new versions of keys, and removes compacted ones.

use std::time::Duration;

use bytes::Bytes;
use paxos::service;
use paxos_server::kv::Transaction;
use tonic::Code;

use super::{read, tables::*};
use crate::Proto;
use crate::pb::{request_op::Op, response_op::Done, *};

/// A compaction removes at most this many versions with one command, and then lets others run.
const SWEEP_BATCH: usize = 1_000;
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

/// One command.
pub(super) struct Writer<'a> {
    pub(super) tx: &'a mut Transaction,
    pub(super) meta: Meta,
    /// The revision of all its changes.
    next: i64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(tx: &'a mut Transaction) -> Result<Self> {
        let meta = Meta::read(tx)?;
        Ok(Self { tx, next: meta.revision + 1, meta })
    }

    pub(super) fn execute(&mut self, op: RequestOp) -> Result<Done> {
        match op.op {
            Some(Op::Put(request)) => self.put(request).map(Done::Put),
            Some(Op::Delete(request)) => self.delete(&request).map(Done::Delete),
            Some(Op::Txn(txn)) => {
                let (succeeded, ops) = read::branch(self.tx, &self.meta, txn)?;
                let responses = ops.into_iter().map(|op| Ok(ResponseOp { done: Some(self.execute(op)?) }));
                Ok(Done::Txn(TxnResponse {
                    header: None,
                    succeeded,
                    responses: responses.collect::<Result<_>>()?,
                }))
            }
            Some(Op::Range(_)) | None => read::execute(self.tx, &self.meta, op),
        }
    }

    fn put(&mut self, put: PutRequest) -> Result<PutResponse> {
        let (Proto(old), _) = self.tx.get(HEADS, &put.key)?.unwrap_or_default();
        require(
            old.version > 0 || !(put.ignore_value || put.ignore_lease),
            Code::InvalidArgument,
            "key not found",
        )?;
        require(
            put.lease == 0 || matches!(self.tx.get(LEASES, &put.lease)?, Some((1.., _))),
            Code::NotFound,
            NO_LEASE,
        )?;
        let needs_old = put.prev_kv || put.ignore_value;
        let previous = if needs_old { read::load(self.tx, old.mod_revision, &put.key)? } else { None };
        let new = KeyValue {
            create_revision: if old.version > 0 { old.create_revision } else { self.next },
            version: old.version + 1,
            value: previous.as_ref().filter(|_| put.ignore_value).map_or(put.value, |kv| kv.value.clone()),
            lease: if put.ignore_lease { old.lease } else { put.lease },
            ..KeyValue::default()
        };
        self.replace(&put.key, &old, new)?;
        Ok(PutResponse { header: Some(self.meta.header()), prev_kv: previous.filter(|_| put.prev_kv) })
    }

    pub(super) fn delete(&mut self, delete: &DeleteRangeRequest) -> Result<DeleteRangeResponse> {
        let kvs =
            read::live(self.tx, &delete.key, &delete.range_end, self.next)?.collect::<Result<Vec<_>, _>>()?;
        let prev_kvs = if delete.prev_kv { read::with_values(self.tx, &kvs)? } else { Vec::new() };
        for old in &kvs {
            self.replace(&old.key, old, KeyValue::default())?;
        }
        Ok(DeleteRangeResponse {
            header: Some(self.meta.header()),
            deleted: kvs.len().cast_signed() as i64,
            prev_kvs,
        })
    }

    fn replace(&mut self, key: &Bytes, old: &KeyValue, new: KeyValue) -> Result<()> {
        require(old.mod_revision < self.next, Code::InvalidArgument, "duplicate key given in txn request")?;
        if old.lease != 0 {
            self.tx.delete_by(ATTACHED, (old.lease, key))?;
        }
        if new.lease != 0 {
            self.tx.put_by(ATTACHED, (new.lease, key), &())?;
        }
        let mut version = (Proto(KeyValue { mod_revision: self.next, ..new }), old.mod_revision);
        self.tx.put_by(LOG, (self.next, key), &version)?;
        version.0.0.value.clear();
        self.meta.revision = self.next;
        Ok(self.tx.put(HEADS, key, &version)?)
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<()> {
        require(revision > self.meta.compacted, Code::OutOfRange, COMPACTED)?;
        require(revision <= self.meta.revision, Code::OutOfRange, FUTURE)?;
        self.meta.compacted = revision;
        self.meta.sweep_at = Some(service::now());
        Ok(())
    }

    /// A version before the compacted revision hides its predecessor permanently. If it is a deletion, it can go too.
    pub(super) fn sweep(&mut self) -> Result<()> {
        let versions = self.tx.range(LOG, self.meta.swept.clone()..(self.meta.compacted, Bytes::new()));
        let (versions, bytes) =
            batch(versions.take(SWEEP_BATCH), |((_, key), (kv, _))| key.len() + kv.0.value.len())?;
        let is_full = versions.len() == SWEEP_BATCH || bytes >= batch_bytes();
        self.meta.sweep_at = is_full.then(|| service::now() + SWEEP_PAUSE);
        for ((revision, key), (Proto(kv), previous)) in versions {
            self.tx.delete_by(LOG, (previous, &key))?;
            if kv.version == 0 {
                self.tx.delete_by(LOG, (revision, &key))?;
                if self.tx.get(HEADS, &key)?.is_some_and(|(head, _)| head.0.mod_revision == revision) {
                    self.tx.delete(HEADS, &key)?;
                }
            }
            self.meta.swept = (revision, key);
        }
        Ok(())
    }
}
