//! Sends commands and queries to this node's replica, and turns their results into responses.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use paxos::{Read, Slot, service::Replica};
use paxos_server::kv::{Handle, KvMachine, Outcome};
use prost::Message;
use tokio::{sync::Mutex, time::sleep};
use tonic::{Code, Result, Status};

use super::errors::{failed, rejected};
use crate::Proto;
use crate::pb::{Header, HeaderResponse, RangeRequest, RangeResponse};
use crate::store::{Command, Count, Query, Store};

/// Linearizable. With `--lease-reads`, the leader needs no round trip.
pub(super) const CURRENT: Read = Read::Lease;
pub(super) const LOCAL: Read = Read::Stale { at_least: Slot::ZERO };
const MAX_LISTS: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Api {
    pub(super) replica: Replica<KvMachine<Store>>,
    pub(super) store: Handle<Store>,
    /// That of the latest page of each list, by its revision and its end.
    counts: Arc<Mutex<HashMap<(i64, Bytes), Count>>>,
}

impl Api {
    pub(super) fn new(replica: Replica<KvMachine<Store>>) -> Self {
        Self { store: replica.handle(), replica, counts: Arc::default() }
    }

    pub(super) async fn call<R: Message + Default>(&self, command: Command) -> Result<R> {
        self.decode(self.store.call(&command).await.map_err(failed)?)
    }

    pub(super) async fn query<R: Message + Default>(&self, read: Read, query: Query) -> Result<R> {
        self.decode(self.store.query_with(read, &query).await.map_err(failed)?)
    }

    /// Waits for the end of an overload, which other clients cause. A client does not resume a stream that has failed with it.
    pub(super) async fn query_for_stream<R: Message + Default>(&self, read: Read, query: Query) -> Result<R> {
        loop {
            match self.store.query_with(read, &query).await.map_err(failed) {
                Err(status) if status.code() == Code::ResourceExhausted => sleep(RETRY_DELAY).await,
                outcome => return self.decode(outcome?),
            }
        }
    }

    /// Each page of a list reports how many keys remain. A later page derives that from an earlier one.
    pub(super) async fn page(&self, read: Read, request: RangeRequest) -> Result<RangeResponse> {
        // Slices would keep the whole request in memory.
        let [key, end] = [&request.key, &request.range_end].map(|it| Bytes::copy_from_slice(it));
        let revision = request.revision;
        let earlier = self.counts.lock().await.get(&(revision, end.clone())).filter(|it| it.0 < key).cloned();
        let page: RangeResponse = self.query(read, Query::Page(Proto(request), earlier)).await?;
        if page.more {
            let revision = if revision > 0 { revision } else { page.header.unwrap_or_default().revision };
            let mut counts = self.counts.lock().await;
            if counts.len() >= MAX_LISTS {
                counts.clear();
            }
            counts.insert((revision, end), (key, page.count));
        }
        Ok(page)
    }

    pub(super) fn header(&self, revision: i64) -> Header {
        let group = self.replica.group();
        let raft_term = group.leader().borrow().map_or(0, |ballot| ballot.round);
        Header { cluster_id: group.cluster().0, member_id: group.node().0, revision, raft_term }
    }

    fn decode<R: Message + Default>(&self, outcome: Outcome<Store>) -> Result<R> {
        let (revision, body) = outcome.map_err(rejected)?;
        // Every response has its header in field 1, so merging sets it.
        let header = HeaderResponse { header: Some(self.header(revision)) }.encode_to_vec();
        let response = R::decode(body).and_then(|mut response| response.merge(&*header).map(|()| response));
        response.map_err(|error| Status::internal(error.to_string()))
    }
}
