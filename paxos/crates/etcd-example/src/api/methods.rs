//! All methods except `Watch`.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::BoxStream};
use paxos::{Read, Role};
use paxos_server::Members;
use prost::Message;
use tonic::{Request, Response, Result, Streaming, async_trait};

use super::errors::{check, unsupported};
use super::node::{Api, CURRENT, LOCAL};
use crate::Proto;
use crate::pb::{request_op::Op, *};
use crate::store::{Command, Query};

/// Kubernetes asks a watch for its progress only from this version on.
const VERSION: &str = "3.5.13";
/// How many renewals of one stream are replicated at once.
const CONCURRENT_RENEWALS: usize = 64;

async fn execute<R: Message + Default>(api: &Api, op: Op) -> Result<Response<R>> {
    check(&op)?;
    let read = consistency(&op);
    let op = Proto(RequestOp { op: Some(op) });
    match read {
        Some(read) => api.query(read, Query::Op(op)).await.map(Response::new),
        None => api.call(Command::Op(op)).await.map(Response::new),
    }
}

/// `None` if it may write.
fn consistency(op: &Op) -> Option<Read> {
    match op {
        Op::Range(range) => Some(if range.serializable { LOCAL } else { CURRENT }),
        Op::Put(_) | Op::Delete(_) => None,
        Op::Txn(txn) => {
            let mut inner = txn.success.iter().chain(&txn.failure);
            inner.all(|it| matches!(it.op, Some(Op::Range(_)))).then_some(CURRENT)
        }
    }
}

#[async_trait]
impl kv_server::Kv for Api {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>> {
        match request.into_inner() {
            range if range.limit > 0 => {
                let op = Op::Range(range.clone());
                check(&op)?;
                self.page(consistency(&op).unwrap_or(CURRENT), range).await.map(Response::new)
            }
            range => execute(self, Op::Range(range)).await,
        }
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>> {
        execute(self, Op::Put(request.into_inner())).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>> {
        execute(self, Op::Delete(request.into_inner())).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>> {
        execute(self, Op::Txn(request.into_inner())).await
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Result<Response<HeaderResponse>> {
        let CompactionRequest { revision, physical: false } = request.into_inner() else {
            return Err(unsupported("the option `physical`"));
        };
        self.call(Command::Compact { revision }).await.map(Response::new)
    }
}

#[async_trait]
impl lease_server::Lease for Api {
    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseResponse>>;

    async fn lease_grant(&self, request: Request<GrantRequest>) -> Result<Response<LeaseResponse>> {
        let GrantRequest { id, ttl } = request.into_inner();
        self.call(Command::Grant { id, ttl }).await.map(Response::new)
    }

    async fn lease_revoke(&self, request: Request<LeaseId>) -> Result<Response<HeaderResponse>> {
        let id = request.get_ref().id;
        let response = self.call(Command::Revoke(id)).await?;
        // The timer deletes the remaining keys of a large lease.
        while let TimeToLiveResponse { ttl: 0, granted_ttl: 0, .. } =
            self.query(LOCAL, Query::TimeToLive { id, with_keys: false }).await?
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(Response::new(response))
    }

    async fn lease_keep_alive(
        &self,
        ids: Request<Streaming<LeaseId>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>> {
        let api = self.clone();
        let renew = async |api: Self, lease: Result<LeaseId>| api.call(Command::Renew(lease?.id)).await;
        let renewals = ids.into_inner().map(move |lease| renew(api.clone(), lease));
        Ok(Response::new(renewals.buffered(CONCURRENT_RENEWALS).boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<TimeToLiveRequest>,
    ) -> Result<Response<TimeToLiveResponse>> {
        let TimeToLiveRequest { id, keys } = request.into_inner();
        self.query(CURRENT, Query::TimeToLive { id, with_keys: keys }).await.map(Response::new)
    }

    async fn lease_leases(&self, _: Request<Empty>) -> Result<Response<LeasesResponse>> {
        self.query(CURRENT, Query::Leases).await.map(Response::new)
    }
}

#[async_trait]
impl cluster_server::Cluster for Api {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>> {
        let read = if request.get_ref().linearizable { CURRENT } else { LOCAL };
        let HeaderResponse { header } = self.query(read, Query::Revision).await?;
        let members = request.extensions().get().map_or_default(Members::list);
        let members = members.into_iter().map(|member| Member {
            id: member.id.0,
            name: format!("node-{}", member.id.0),
            peer_urls: vec![format!("tcp://{}", member.peer)],
            client_urls: Vec::from_iter(member.url()),
            is_learner: member.role == Role::Learner,
        });
        Ok(Response::new(MemberListResponse { header, members: members.collect() }))
    }
}

#[async_trait]
impl maintenance_server::Maintenance for Api {
    async fn status(&self, _: Request<Empty>) -> Result<Response<StatusResponse>> {
        let HeaderResponse { header } = self.query(LOCAL, Query::Revision).await?;
        let group = self.replica.group();
        let ballot = *group.leader().borrow();
        let applied = self.replica.applied().borrow().0;
        Ok(Response::new(StatusResponse {
            header,
            version: VERSION.into(),
            leader: ballot.map_or(0, |it| it.node.0),
            raft_term: ballot.map_or(0, |it| it.round),
            raft_index: applied,
            raft_applied_index: applied,
            is_learner: !group.membership().borrow().voters().any(|voter| voter == group.node()),
        }))
    }
}
