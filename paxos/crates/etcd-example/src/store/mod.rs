//! The replicated state: keys with their history, and leases.

mod leases;
mod read;
mod tables;
mod write;

use std::time::SystemTime;

use bytes::Bytes;
use paxos_server::kv::{Fault, KvService, Outcome, Transaction, View};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use self::{tables::*, write::Writer};
use crate::Proto;
use crate::pb::{RequestOp, response_op::Done};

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
    Revision,
    Events { from: i64 },
    TimeToLive { id: i64, with_keys: bool },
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

    fn apply(tx: &mut Transaction, command: Command) -> Outcome<Self> {
        let mut writer = Writer::new(tx)?;
        let response = match command {
            Command::Op(Proto(op)) => encode(writer.execute(op)?),
            Command::Compact { revision } => writer.compact(revision).map(|()| Vec::new())?,
            Command::Grant { id, ttl } => leases::grant(writer.tx, id, ttl)?.encode_to_vec(),
            Command::Renew(id) => leases::renew(writer.tx, id)?.encode_to_vec(),
            Command::Revoke(id) => leases::revoke(&mut writer, id).map(|()| Vec::new())?,
            Command::Expire => leases::expire(&mut writer).map(|()| Vec::new())?,
            Command::Sweep => writer.sweep().map(|()| Vec::new())?,
        };
        writer.tx.put(META, &(), &writer.meta)?;
        Ok((writer.meta.revision, response.into()))
    }

    fn query(view: &View, query: Query) -> Result<Outcome<Self>, Fault> {
        let meta = Meta::read(view)?;
        let response = match query {
            Query::Op(Proto(op)) => read::execute(view, &meta, op).map(encode),
            Query::Revision => Ok(Vec::new()),
            Query::Events { from } => Ok(read::events(view, &meta, from)?.encode_to_vec()),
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
}

fn encode(done: Done) -> Vec<u8> {
    match done {
        Done::Range(response) => response.encode_to_vec(),
        Done::Put(response) => response.encode_to_vec(),
        Done::Delete(response) => response.encode_to_vec(),
        Done::Txn(response) => response.encode_to_vec(),
    }
}
