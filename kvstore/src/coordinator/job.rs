//! Work on one group that runs on whichever node serves that group.
//!
//! Commands with keys are redirected instead. Jobs are for the commands that concern all groups, of which a node in a
//! sharded cluster has only some. The request is `job name group cbor`, and the reply is a CBOR [`Answer`] as a bulk
//! string. A job's fields must stay readable by the previous release.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kvstore_engine::CommandError;
use paxos::NodeId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};

use super::{
    error::{RequestError, invalid},
    request::Request,
    steps::Coordinator,
};
use crate::{
    cluster::Proposal,
    resp::{Args, Value, number, write},
};

pub(crate) const JOB_REQUEST: &[u8] = b"job";

const RETRY_DELAY: Duration = Duration::from_millis(50);
const UNKNOWN: RequestError =
    RequestError::Unknown("the outcome is unknown: another node may have executed the command");

pub(crate) trait Job: Clone + Serialize + DeserializeOwned + Send + Sync {
    const NAME: &'static str;
    /// Whether the job may be repeated when its outcome is unknown.
    const IS_IDEMPOTENT: bool = true;
    type Output: Serialize + DeserializeOwned + Send;

    /// Runs the job on this node's replica of `group`.
    fn run(
        self,
        coordinator: &Coordinator,
        group: usize,
    ) -> impl Future<Output = Result<Self::Output, RequestError>> + Send;
}

#[derive(Serialize, Deserialize)]
enum Answer<T> {
    Done(T),
    /// It was not executed, and another node may succeed.
    Unavailable(String),
    Unknown,
    /// An error reply.
    Failed(String),
}

/// An encoded write.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Write(Bytes);

impl Job for Write {
    const NAME: &str = "write";
    const IS_IDEMPOTENT: bool = false;
    type Output = Bytes;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Bytes, RequestError> {
        let result = coordinator.submit(group, Request::Write(Proposal::from_command(&self.0))).await;
        result.map_err(|failure| coordinator.explain(&failure))
    }
}

impl Coordinator {
    /// Runs `job` on a node that serves `group`. It follows the group if that moves meanwhile.
    pub(crate) async fn run<J: Job>(&self, group: usize, job: J) -> Result<J::Output, RequestError> {
        let cluster = &self.cluster;
        if !cluster.sharding.is_on() {
            return job.run(self, group).await;
        }
        let deadline = Instant::now() + cluster.settings.request_timeout;
        let mut error =
            self.unavailable(format!("no node of group {group} is up; the command was not executed"));
        loop {
            let own = cluster.serving(group).map(|_| cluster.settings.node);
            for node in own.into_iter().chain(cluster.other_hosts(group)) {
                let result = if Some(node) == own {
                    job.clone().run(self, group).await
                } else {
                    self.send(node, group, &job).await
                };
                match result {
                    Err(failed) if failed.retry_reason().is_some() => error = failed,
                    Err(failed) if J::IS_IDEMPOTENT && failed.may_have_executed() => error = failed,
                    result => return result,
                }
                if Instant::now() >= deadline {
                    return Err(error);
                }
            }
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`submit`](Self::submit) for a write, but the group may be on other nodes.
    pub(crate) async fn submit_anywhere(
        &self,
        group: usize,
        request: Request,
    ) -> Result<Bytes, RequestError> {
        match request {
            Request::Write(proposal) if self.cluster.sharding.is_on() => {
                self.run(group, Write(Bytes::copy_from_slice(proposal.command()))).await
            }
            request => self.submit(group, request).await.map_err(|failure| self.explain(&failure)),
        }
    }

    async fn send<J: Job>(&self, node: NodeId, group: usize, job: &J) -> Result<J::Output, RequestError> {
        let unreachable =
            || self.unavailable(format!("node {node}, which has group {group}, does not answer"));
        if !self.cluster.calls.callee(node).is_some_and(|callee| callee.is_connected) {
            return Err(unreachable());
        }
        let group = group.to_string();
        let job = encode(job);
        let reply =
            self.cluster.calls.call(node, &[JOB_REQUEST, J::NAME.as_bytes(), group.as_bytes(), &job]).await;
        let answer = match reply.map(|reply| Value::take(&mut reply.into())) {
            Ok(Ok(Some(Value::Bulk(answer)))) => ciborium::from_reader(&answer[..]).ok(),
            _ => None,
        };
        match answer {
            Some(Answer::Done(output)) => Ok(output),
            Some(Answer::Unavailable(why)) => Err(self.unavailable(why)),
            Some(Answer::Failed(reply)) => Err(CommandError::Verbatim(reply).into()),
            None if J::IS_IDEMPOTENT => Err(unreachable()),
            Some(Answer::Unknown) | None => Err(UNKNOWN),
        }
    }
}

/// Answers a [`JOB_REQUEST`] for a job of type `J`.
pub(crate) async fn serve_job<J: Job>(coordinator: &Coordinator, request: Args<'_>, reply: &mut BytesMut) {
    let cluster = &coordinator.cluster;
    let group = number::integer(request.get(2)).and_then(|group| usize::try_from(group).ok());
    let result =
        match (ciborium::from_reader::<J, _>(request.get(3)), group.and_then(|it| cluster.serving(it))) {
            (Ok(job), Some(replica)) => job.run(coordinator, replica.index).await,
            (Ok(_), None) => {
                Err(coordinator.unavailable("the group is moving; the command was not executed".into()))
            }
            (Err(error), _) => {
                Err(invalid!("node {} cannot read a request ({error}): upgrade it", cluster.settings.node))
            }
        };
    let answer = match result {
        Ok(output) => Answer::Done(output),
        Err(error) if error.may_have_executed() => Answer::Unknown,
        Err(error) => error
            .retry_reason()
            .map_or_else(|| Answer::Failed(error.to_string()), |why| Answer::Unavailable(why.into())),
    };
    write::bulk(reply, &encode(&answer));
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).expect("jobs can be encoded, and a vector accepts any write");
    bytes
}
