//! The memory of a node's large replies and answers, until their callers have taken them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

pub(crate) use super::request::Charged;
use super::{
    group::Group,
    request::{Asked, ReadReply},
};
use crate::{
    error::ReadError,
    host::Read,
    support::{quota::Quota, small_bytes::SmallBytes},
    types::{NodeId, ProposalId},
};

/// Shorter than the deadline of a remote handle, which would take this node for dead.
const MAX_WAIT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// They are apart, so that queries cannot cost a caller its reply.
#[derive(Debug)]
pub(crate) struct ResultQuotas {
    node: Option<NodeId>,
    replies: Arc<Quota>,
    pub(super) answers: Arc<Quota>,
}

impl ResultQuotas {
    /// `None` for a machine that runs in no node.
    pub(crate) fn new(node: Option<NodeId>) -> Arc<Self> {
        Arc::new(Self { node, replies: Quota::new(128 << 20), answers: Quota::new(64 << 20) })
    }

    /// `None` if the caller is not on this node.
    #[inline]
    pub(crate) fn for_reply_to(&self, command: ProposalId) -> Option<&Arc<Quota>> {
        (Some(command.node) == self.node).then_some(&self.replies)
    }
}

/// Like [`Group::query`], but the answer counts against the node's quota.
#[inline]
pub(crate) fn query(
    group: &Group,
    read: Read,
    query: SmallBytes,
) -> impl Future<Output = Result<Charged, ReadError>> + Send + use<> {
    let (reply, answer) = oneshot::channel();
    group.ask_for_client(read, Asked::Short(query), ReadReply::Charged(reply), answer)
}

/// Runs a query again whose answer was discarded, as soon as the quota has space for that many `bytes`.
pub(crate) async fn repeat(
    group: &Group,
    bytes: usize,
    read: Read,
    query: Bytes,
) -> Result<Bytes, ReadError> {
    let deadline = Instant::now() + MAX_WAIT;
    while Instant::now() < deadline {
        if let Some(_claim) = group.0.answer_quota.claim(bytes) {
            return group.query(read, query).await;
        }
        sleep(RETRY_DELAY).await;
    }
    Err(ReadError::Overloaded { retry_after: Duration::from_secs(1) })
}
