//! What is stored, and why a request is rejected.

use std::time::SystemTime;

use bytes::Bytes;
use paxos::service;
use paxos_server::kv::{Error, Fault, Table, View};
use serde::{Deserialize, Serialize};
use tonic::Code;

use crate::{Proto, pb::*};

pub(super) const META: Table<(), Meta> = Table::new("meta");
/// The newest version of each key, without its value, so that a range is counted without reading values.
pub(super) const HEADS: Table<Bytes, Version> = Table::new("heads");
/// All versions, by revision and key. Watches read their events from it.
pub(super) const LOG: Table<(i64, Bytes), Version> = Table::new("log");
/// The TTL in seconds, and when it ends. A lease with the TTL 0 has ended, but still has keys.
pub(super) const LEASES: Table<i64, (i64, SystemTime)> = Table::new("leases");
pub(super) const EXPIRIES: Table<(SystemTime, i64), ()> = Table::new("expiries");
/// The keys of each lease.
pub(super) const ATTACHED: Table<(i64, Bytes), ()> = Table::new("attached");

/// The value and its metadata, and the revision of the key's previous version. A deletion has the `version` 0.
pub(super) type Version = (Proto<KeyValue>, i64);

/// A key, and the number of keys from there to the end of a range.
pub type Count = (Bytes, i64);

pub(super) const COMPACTED: &str = "mvcc: required revision has been compacted";
pub(super) const FUTURE: &str = "mvcc: required revision is a future revision";
pub(super) const NO_LEASE: &str = "requested lease not found";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Meta {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// Where in [`LOG`] the removal of compacted versions continues, and when.
    pub(super) swept: (i64, Bytes),
    pub(super) sweep_at: Option<SystemTime>,
}

impl Meta {
    pub(super) fn read(view: &View) -> Result<Self, Fault> {
        Ok(view.get(META, &())?.unwrap_or(Self { revision: 1, ..Self::default() }))
    }

    pub(super) fn header(&self) -> Header {
        Header { revision: self.revision, ..Header::default() }
    }
}

/// The bytes of keys and values after which a command leaves the rest of its work to the timer. A timer's command that exceeded
/// a limit of the library would be refused permanently. Old logs must replay as they did in version 1.
pub(super) fn batch_bytes() -> usize {
    if service::version() >= 2 { 4 << 20 } else { usize::MAX }
}

/// The first `items` up to [`batch_bytes`], and their size.
pub(super) fn batch<T>(
    mut items: impl Iterator<Item = Result<T, Fault>>,
    size: impl Fn(&T) -> usize,
) -> Result<(Vec<T>, usize), Fault> {
    let limit = batch_bytes();
    let mut taken = Vec::new();
    let mut bytes = 0;
    while bytes < limit
        && let Some(item) = items.next().transpose()?
    {
        bytes += size(&item);
        taken.push(item);
    }
    Ok((taken, bytes))
}

/// A gRPC code and a text. etcd's clients recognize an error by its text.
pub(super) type Rejection = (i32, String);

pub(super) type Result<T, E = Error<Rejection>> = std::result::Result<T, E>;

pub(super) fn reject(code: Code, text: &str) -> Error<Rejection> {
    Error::Rejected((code.into(), format!("etcdserver: {text}")))
}

pub(super) fn require(condition: bool, code: Code, text: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(reject(code, text)) }
}
