//! The replicated state: keys with their history, and leases.

mod leases;
mod read;
mod tables;
mod write;

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use paxos::service;
use paxos_server::kv::{Fault, KvService, Outcome, Transaction, View};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tonic::Code;

pub use self::tables::Count;
use self::{tables::*, write::Writer};
use crate::Proto;
use crate::pb::{Page, RangeRequest, RequestOp, response_op::Done};

/// Every replica computes the response of a write. This fits one previous value of the largest size.
const MAX_RESPONSE_BYTES: usize = 5 << 20;

/// The timer sends `Expire` and `Sweep`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Op(Proto<RequestOp>),
    Compact { revision: i64 },
    Grant { id: i64, ttl: i64 },
    Renew(i64),
    Revoke(i64),
    Expire,
    Sweep,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Query {
    Op(Proto<RequestOp>),
    /// With the count of an earlier page.
    Page(Proto<RangeRequest>, Option<Count>),
    /// A page without events, which spans the revisions that are retained.
    Revision,
    Events {
        from: i64,
    },
    Versions(Vec<(i64, Bytes)>),
    TimeToLive {
        id: i64,
        with_keys: bool,
    },
    Leases,
}

pub struct Store;

impl KvService for Store {
    type Command = Command;
    /// The store's revision, and the encoded response of the method.
    type Reply = (i64, Bytes);
    type Rejection = Rejection;
    type Query = Query;
    type Answer = Outcome<Self>;

    const VERSION: u32 = 2;

    fn apply(tx: &mut Transaction, command: Command) -> Outcome<Self> {
        let mut writer = Writer::new(tx)?;
        let response = match command {
            Command::Op(Proto(op)) => encode(writer.execute(op)?),
            Command::Compact { revision } => writer.compact(revision).map(|()| Vec::new())?,
            Command::Grant { id, ttl } => leases::grant(writer.tx, id, ttl)?.encode_to_vec(),
            Command::Renew(id) => leases::renew(writer.tx, id)?.encode_to_vec(),
            Command::Revoke(id) => leases::revoke(&mut writer, id).map(|_| Vec::new())?,
            Command::Expire => leases::expire(&mut writer).map(|()| Vec::new())?,
            Command::Sweep => writer.sweep().map(|()| Vec::new())?,
        };
        let fits = response.len() <= MAX_RESPONSE_BYTES || service::version() < 2;
        require(fits, Code::InvalidArgument, "the response of a write is too large; read the keys first")?;
        writer.tx.put(META, &(), &writer.meta)?;
        Ok((writer.meta.revision, response.into()))
    }

    fn query(view: &View, query: Query) -> Result<Outcome<Self>, Fault> {
        let meta = Meta::read(view)?;
        let response = match query {
            Query::Op(Proto(op)) => read::execute(view, &meta, op).map(encode),
            Query::Page(Proto(range), earlier) => {
                read::range(view, &meta, &range, earlier).map(|it| it.encode_to_vec())
            }
            Query::Revision => {
                Ok(Page { from: meta.compacted, through: meta.revision, ..Page::default() }.encode_to_vec())
            }
            Query::Events { from } => Ok(read::events(view, &meta, from)?.encode_to_vec()),
            Query::Versions(versions) => Ok(read::versions(view, &versions)?.encode_to_vec()),
            Query::TimeToLive { id, with_keys } => {
                Ok(leases::time_to_live(view, id, with_keys)?.encode_to_vec())
            }
            Query::Leases => Ok(leases::list(view)?.encode_to_vec()),
        };
        Ok(response.map(|response| (meta.revision, response.into())))
    }

    fn timer(view: &View) -> Result<Option<(SystemTime, Command)>, Fault> {
        let expiry = leases::next_expiry(view)?.map(|at| (at, Command::Expire));
        let sweep = Meta::read(view)?.sweep_at.map(|at| (at, Command::Sweep));
        Ok(expiry.into_iter().chain(sweep).min_by_key(|(at, _)| *at))
    }

    /// Clients have seen revisions that the backup lacks. The microseconds since 1970 exceed those, and a watch from any earlier
    /// revision learns that it is compacted.
    fn restored(tx: &mut Transaction) -> Result<(), Fault> {
        let meta = Meta::read(tx)?;
        let micros = service::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64;
        let revision = micros.max(meta.revision + 1);
        tx.put(META, &(), &Meta { revision, compacted: revision, sweep_at: Some(service::now()), ..meta })
    }
}

fn encode(done: Done) -> Vec<u8> {
    match done {
        Done::Range(response) => response.encode_to_vec(),
        Done::Put(response) => response.encode_to_vec(),
        Done::Delete(response) => response.encode_to_vec(),
        Done::Txn(response) => response.encode_to_vec(),
    }
}
