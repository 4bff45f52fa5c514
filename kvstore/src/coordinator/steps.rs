//! Admission, routing, encoding and submission.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_engine::{
    ClusterVersion, Flags, Keys, Machine, NodeAddresses, Operation, Reply,
    codec::{self, Header},
    hash_slot, op,
};
use paxos::{ProposeError, Read, ReadError, internal::tasks::join_all};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout},
};

use super::{
    departure::Departure,
    error::RequestError,
    quota::{Quota, settle_limits, update_limit},
    request::{Caller, Failure, Request},
};
use crate::{
    cluster::{Cluster, Proposal, Replica, Stamp, VersionError, WriteError},
    net::ListenerKind,
    resp::Args,
    settings::Route,
};

const NOT_EXECUTED: &str = "; the command was not executed";
const NO_MAJORITY: &str =
    "; this node reaches no majority: start the others, or restore from a backup (see 'kvstore status')";

/// The writes that this node has proposed and that are not answered yet. Those of all nodes fit a leader's
/// queue.
const MAX_IN_FLIGHT_BYTES: usize = 8 << 20;
/// Smaller batches are bounded by the number of clients.
const MIN_COUNTED_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) cluster: Arc<Cluster>,
    quota: Arc<Quota>,
    in_flight: Semaphore,
}

impl Coordinator {
    pub(crate) const fn new(cluster: Arc<Cluster>, quota: Arc<Quota>) -> Self {
        Self { cluster, quota, in_flight: Semaphore::const_new(MAX_IN_FLIGHT_BYTES) }
    }

    /// Right after a bootstrap or an upgrade, waits until the cluster version and the cluster time that a
    /// command needs are available. Above the memory limit, a command that may add data also waits for
    /// eviction, unless that is up to the leaders on other nodes.
    pub(crate) async fn wait_until_ready(&self, operation: &Operation, operands: usize) {
        let Cluster { version, settings, .. } = &*self.cluster;
        version.wait_for(required_version(operation, operands), settings.request_timeout).await;
        if operation.needs_time(operands) {
            let deadline = Instant::now() + settings.request_timeout;
            while version.active() > ClusterVersion::FIRST
                && self.cluster.now().is_none()
                && Instant::now() < deadline
            {
                sleep(Duration::from_millis(5)).await;
            }
        }
        let may_add_data =
            operation.command.flags.has(Flags::DENYOOM) || operation.is_script() && operation.is_write();
        if may_add_data && self.quota.memory.must_wait() && !self.cluster.sharding.is_on() {
            Box::pin(self.quota.memory.wait(settings.request_timeout)).await;
        }
    }

    /// Fails if the client's `command` cannot be used because `operation` needs a newer cluster version.
    pub(crate) async fn require(&self, command: &str, operation: &Operation) -> Result<(), RequestError> {
        self.cluster.version.wait_for(operation.since, self.cluster.settings.request_timeout).await;
        self.check_version(command, operation.since)
    }

    pub(crate) fn check_version(&self, command: &str, required: ClusterVersion) -> Result<(), RequestError> {
        self.cluster.version.check(required).map_err(|error| match error {
            VersionError::Blocked(reason) => RequestError::Invalid(format!(
                "'{command}' is not available until all nodes support it: {reason}"
            )),
            VersionError::Pending => RequestError::Loading(format!(
                "'{command}' is not available yet: the cluster version is being raised"
            )),
        })
    }

    /// Decides whether a command is accepted now.
    pub(crate) fn admit(&self, operation: &Operation, operands: usize) -> Result<(), RequestError> {
        self.check_version(operation.command.name, required_version(operation, operands))?;
        // Reject now: without a timestamp the command would fail while the rest of its transaction commits.
        if operation.is_write() && operation.needs_time(operands) && self.cluster.now().is_none() {
            return Err(RequestError::Loading("the nodes have not agreed on the time yet".into()));
        }
        if operation.command.flags.has(Flags::DENYOOM) { self.quota.admit() } else { Ok(()) }
    }

    /// The group that owns all keys of a command, unless the client must go to another node.
    pub(crate) fn route(
        &self,
        caller: Caller<'_>,
        keys: Keys,
        args: Args<'_>,
        is_read: bool,
    ) -> Result<usize, RequestError> {
        let Cluster { shards, view, directory, .. } = &*self.cluster;
        let mut keys = keys.of(args);
        let given = keys.next();
        let first = given.unwrap_or_default();
        let group = shards.group_of(first);
        if shards.groups() > 1 && keys.any(|key| shards.group_of(key) != group) {
            return Err(RequestError::CrossSlot);
        }
        if self.cluster.route() == Route::Forward {
            return if view.is_removed(group) { Err(self.removed(group)) } else { Ok(group) };
        }
        let redirect = match self.cluster.serving(group) {
            None => match self.cluster.other_member(group, caller.listener) {
                None if self.cluster.sharding.is_on() => {
                    return Err(self.unavailable(format!("no node of group {group} is up{NOT_EXECUTED}")));
                }
                other => other,
            },
            Some(replica) if is_read && caller.read_only || replica.is_leader() => None,
            // A script without keys runs in the first group, which every node has.
            Some(_) if given.is_none() => None,
            // If the leader has no address for this client, the command is forwarded.
            Some(replica) => {
                replica.leader().and_then(|leader| directory.addresses(leader.node, caller.listener))
            }
        };
        redirect.map_or(Ok(group), |addresses| Err(moved(first, &addresses)))
    }

    /// Admits and routes a client's command.
    pub(crate) fn accept(
        &self,
        caller: Caller<'_>,
        operation: &Operation,
        args: Args<'_>,
    ) -> Result<usize, RequestError> {
        let route = || self.route(caller, operation.command.keys, args, !operation.is_write());
        match self.admit(operation, args.len() - 1) {
            Ok(()) => route(),
            // This node's limits do not apply to the groups on other nodes.
            Err(error) if self.cluster.sharding.is_on() => route().and(Err(error)),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn encode<'a>(
        &self,
        caller: Caller<'_>,
        operation: &Operation,
        operands: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
    ) -> Request {
        match caller.grant.filter(|_| operation.is_script()) {
            None => self.stamp(caller, operation, operands.into_iter()),
            Some(grant) => {
                let code = operation.code.to_string();
                let (operation, operands) = with_grant(operation, grant, &code, operands);
                self.stamp(caller, operation, operands.into_iter())
            }
        }
    }

    fn stamp<'a>(
        &self,
        caller: Caller<'_>,
        operation: &Operation,
        operands: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Request {
        let time = if operation.needs_time(operands.clone().count()) { self.cluster.now() } else { None };
        let header = Header { time, database: caller.database, client: None };
        if !operation.is_write() {
            let is_exempt = caller.no_touch && operation.code != op::TOUCH_V4.code;
            let header = Header { client: is_exempt.then_some(codec::NO_TOUCH), ..header };
            return Request::Read(
                self.consistency(caller),
                codec::encoded_with(header, 0, operation.code, operands).freeze(),
            );
        }
        // Cluster version 1 cannot decode the tag.
        let client = caller.write_tag.filter(|_| self.cluster.version.active() > ClusterVersion::FIRST);
        Request::Write(Proposal::encode(Header { client, ..header }, operation.code, operands))
    }

    /// The consistency level of a client's reads of keys.
    pub(crate) fn consistency(&self, caller: Caller<'_>) -> Read {
        caller
            .max_staleness
            .map_or(self.cluster.settings.read, |max_staleness| Read::Bounded { max_staleness })
    }

    /// Encodes a command as an operand of `EXEC`, which supplies the timestamp.
    pub(crate) fn encode_queued(caller: Caller<'_>, operation: &Operation, args: Args<'_>) -> Bytes {
        let header = Header { database: caller.database, ..Header::default() };
        let encoded = match caller.grant.filter(|_| operation.is_script()) {
            None => codec::encoded_with(header, 0, operation.code, args.from(1)),
            Some(grant) => {
                let code = operation.code.to_string();
                let (operation, operands) = with_grant(operation, grant, &code, args.from(1));
                codec::encoded_with(header, 0, operation.code, operands)
            }
        };
        encoded.freeze()
    }

    pub(crate) fn submit(
        &self,
        group: usize,
        request: Request,
    ) -> impl Future<Output = Result<Bytes, Failure>> {
        self.submit_unless(Departure::Never, group, request)
    }

    pub(crate) async fn submit_unless(
        &self,
        departure: Departure<'_>,
        group: usize,
        request: Request,
    ) -> Result<Bytes, Failure> {
        match request {
            Request::Read(read, query) => {
                let replica = self.replica(group).map_err(Failure::Read)?;
                if self.cluster.is_exempt(&replica, read) {
                    return replica.query(read, query).await.map_err(Failure::Read);
                }
                Box::pin(self.query_with_time(&replica, read, query)).await.map_err(Failure::Read)
            }
            Request::Write(proposal) => {
                let _in_flight = self.reserve(departure, proposal.command().len()).await?;
                self.write(departure, group, proposal).await
            }
        }
    }

    async fn query_with_time(
        &self,
        replica: &Replica,
        read: Read,
        mut query: Bytes,
    ) -> Result<Bytes, ReadError> {
        let stamp = self.cluster.stamp_queries(replica, read, std::slice::from_mut(&mut query)).await?;
        let reply = replica.query(read, query).await?;
        if let Some(stamp) = stamp {
            stamp.confirm(replica);
        }
        Ok(reply)
    }

    /// Submits a change of settings, even during a restore, which may be waiting for a higher `maxmemory`.
    pub(crate) async fn submit_settings(&self, request: Request) -> Result<Bytes, Failure> {
        match request {
            Request::Write(proposal) if self.cluster.is_restoring() => {
                self.write(Departure::Never, 0, proposal).await
            }
            request => self.submit(0, request).await,
        }
    }

    async fn write(
        &self,
        departure: Departure<'_>,
        group: usize,
        mut proposal: Proposal,
    ) -> Result<Bytes, Failure> {
        let replica = self.cluster.replicas.get(group).ok_or(Failure::MOVED)?;
        self.wait_for_leader(departure, &replica, 1).await?;
        self.update_limit(&replica).await;
        let writes = std::slice::from_mut(&mut proposal);
        let stamp = if self.cluster.try_stamp_writes(&replica, writes) {
            None
        } else {
            self.stamp_writes(departure, &replica, writes).await?
        };
        let reply = replica.write(proposal).await.map_err(Failure::Write)?;
        if let Some(stamp) = stamp {
            stamp.confirm(&replica);
        }
        Ok(reply)
    }

    pub(super) async fn stamp_writes(
        &self,
        departure: Departure<'_>,
        replica: &Replica,
        writes: &mut [Proposal],
    ) -> Result<Option<Stamp>, Failure> {
        let mut stamped = Box::pin(self.cluster.stamp_writes(replica, writes));
        departure.race(stamped.as_mut()).await.ok_or(Failure::Departed)?.map_err(Failure::Write)
    }

    /// Keeps a client's write out of a group without a leader, whose queue it could not be withdrawn from.
    pub(super) async fn wait_for_leader(
        &self,
        departure: Departure<'_>,
        replica: &Replica,
        writes: usize,
    ) -> Result<(), Failure> {
        if matches!(departure, Departure::Never) || replica.leader().is_some() {
            return Ok(());
        }
        let mut elected =
            Box::pin(timeout(self.cluster.settings.request_timeout, replica.wait_for_leader(writes)));
        let elected = departure.race(elected.as_mut()).await.ok_or(Failure::Departed)?;
        elected.map_err(|_| Failure::Write(WriteError::Proposal(ProposeError::Expired)))
    }

    /// A group can move away between the routing of a command and its execution.
    pub(crate) fn replica(&self, group: usize) -> Result<Arc<Replica>, ReadError> {
        self.cluster.replicas.get(group).ok_or(ReadError::Left)
    }

    /// Waits until writes of this size may be proposed. Keep the result until they are answered. Meanwhile
    /// their connection is not read from.
    pub(super) async fn reserve(
        &self,
        departure: Departure<'_>,
        bytes: usize,
    ) -> Result<Option<SemaphorePermit<'_>>, Failure> {
        if bytes > 0 && self.cluster.is_restoring() {
            return Err(Failure::Restoring);
        }
        self.quota.memory.count_write(&self.cluster, bytes as u64);
        if bytes < MIN_COUNTED_BYTES {
            return Ok(None);
        }
        let bytes = bytes.min(MAX_IN_FLIGHT_BYTES) as u32;
        let limit = self.cluster.settings.request_timeout;
        if let Ok(permit) = self.in_flight.try_acquire_many(bytes) {
            return Ok(Some(permit));
        }
        let mut permit = Box::pin(timeout(limit, self.in_flight.acquire_many(bytes)));
        let permit = departure.race(permit.as_mut()).await.ok_or(Failure::Departed)?;
        // The semaphore is never closed.
        permit.map(Result::ok).map_err(|_| {
            let has_leaders = self.cluster.residents().iter().all(|replica| replica.leader().is_some());
            let error = if has_leaders {
                ProposeError::Overloaded { retry_after: limit }
            } else {
                ProposeError::Expired
            };
            Failure::Write(WriteError::Proposal(error))
        })
    }

    /// Brings the memory limit of a group up to date. Call this before proposing writes to it.
    pub(super) fn update_limit(&self, replica: &Replica) -> impl Future<Output = ()> {
        update_limit(&self.quota.memory, &self.cluster, replica)
    }

    /// Returns once no group enforces a memory limit that this node has derived from earlier settings.
    pub(crate) async fn settle_limits(&self) {
        settle_limits(&self.quota.memory, &self.cluster).await;
    }

    /// Runs a closure on a group's state at a linearizable point. The read is submitted at the call, so
    /// several groups can work in parallel.
    pub(crate) fn inspect<T: Send + 'static, F: FnOnce(&Machine) -> T + Send + 'static>(
        &self,
        group: usize,
        inspect: F,
    ) -> impl Future<Output = Result<T, RequestError>> + use<'_, T, F> {
        self.inspect_at(self.cluster.settings.read, group, inspect)
    }

    /// Like [`inspect`](Self::inspect), at a client's [consistency level](Self::consistency).
    pub(crate) fn inspect_at<T: Send + 'static, F: FnOnce(&Machine) -> T + Send + 'static>(
        &self,
        read: Read,
        group: usize,
        inspect: F,
    ) -> impl Future<Output = Result<T, RequestError>> + use<'_, T, F> {
        let result = self.replica(group).map(|replica| replica.inspect(read, inspect));
        async move { async { result?.await }.await.map_err(|error| self.explain(&Failure::Read(error))) }
    }

    /// Like [`inspect_at`](Self::inspect_at), for a closure that must not see expired keys.
    pub(crate) async fn inspect_keys<T: Send + 'static>(
        &self,
        read: Read,
        group: usize,
        inspect: impl FnOnce(&Machine) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let stamp = async { self.cluster.stamp_read(&*self.replica(group)?, read).await };
        let time = stamp.await.map_err(|error| self.explain(&Failure::Read(error)))?.map(|stamp| stamp.time);
        self.inspect_at(read, group, move |machine| machine.read_at(time, inspect)).await
    }

    /// Executes a write in every group, atomically in each but not across them. Returns the first group's
    /// reply.
    pub(crate) async fn write_to_all(
        &self,
        operation: &Operation,
        database: u8,
        operands: &[&[u8]],
    ) -> Result<Bytes, RequestError> {
        let caller = Caller { database, ..Caller::default() };
        let write =
            |group| self.submit_anywhere(group, self.encode(caller, operation, operands.iter().copied()));
        combine(join_all((0..self.cluster.replicas.groups()).map(write)).await)
    }

    /// The reply for a failed request for `key`. A node that is leaving the group sends the client elsewhere.
    pub(crate) fn explain_for(
        &self,
        failure: &Failure,
        group: usize,
        key: &[u8],
        listener: ListenerKind,
    ) -> RequestError {
        let is_leaving = match failure {
            Failure::Read(ReadError::Left) | Failure::Write(WriteError::Proposal(ProposeError::Leaving)) => {
                true
            }
            Failure::Read(ReadError::Stopped(_))
            | Failure::Write(WriteError::Proposal(ProposeError::Stopped(_))) => {
                self.cluster.replicas.get(group).is_none()
            }
            _ => false,
        };
        match self.cluster.route() {
            Route::Forward if is_leaving => self.removed(group),
            Route::Redirect if is_leaving && let Some(other) = self.cluster.other_member(group, listener) => {
                moved(key, &other)
            }
            _ => self.explain(failure),
        }
    }

    /// The reply for a failed request.
    pub(crate) fn explain(&self, failure: &Failure) -> RequestError {
        match failure {
            Failure::Read(error) => match error {
                ReadError::Overloaded { retry_after } => overloaded(*retry_after),
                ReadError::Stopped(_) => RequestError::Loading(error.to_string()),
                ReadError::Failed(_) => RequestError::Invalid(error.to_string()),
                ReadError::NotLeader { .. } | ReadError::Left => self.unavailable(error.to_string()),
                _ => self.no_leader(""),
            },
            Failure::Write(WriteError::Proposal(error)) => match error {
                _ if !error.is_definite() => RequestError::Unknown(
                    "the outcome is unknown: the command may have been executed, or may be later",
                ),
                ProposeError::Overloaded { retry_after } => overloaded(*retry_after),
                ProposeError::TooLarge { .. } | ProposeError::Skipped => {
                    RequestError::Invalid(error.to_string())
                }
                ProposeError::Stopped(_) => RequestError::Loading(format!("{error}{NOT_EXECUTED}")),
                ProposeError::NotLeader { .. } | ProposeError::Leaving => {
                    self.unavailable(format!("{error}{NOT_EXECUTED}"))
                }
                _ => self.no_leader(NOT_EXECUTED),
            },
            Failure::Restoring => self.unavailable(format!(
                "the cluster is being restored, and serves clients once a majority of its initial members has the \
                 data{NOT_EXECUTED}"
            )),
            Failure::Departed => {
                RequestError::Unavailable(format!("the client has closed its connection{NOT_EXECUTED}"))
            }
            Failure::Skipped => self.unavailable(format!(
                "this node could not order the read after the write before it{NOT_EXECUTED}"
            )),
            Failure::Write(WriteError::ReplyLost) => {
                RequestError::Unknown("the command was executed, but its reply is no longer available")
            }
            Failure::Write(WriteError::Incompatible) => RequestError::Invalid(format!(
                "the group does not accept this node's commands: the nodes run incompatible versions{NOT_EXECUTED}"
            )),
        }
    }

    /// The error that makes clients retry soon. Its prefix depends on `--route`.
    pub(crate) fn unavailable(&self, reason: String) -> RequestError {
        match self.cluster.route() {
            Route::Forward => RequestError::Loading(reason),
            Route::Redirect => RequestError::ClusterDown(reason),
        }
    }

    /// The error that a removed node sends instead of `-MOVED` to clients that may not follow redirects.
    fn removed(&self, group: usize) -> RequestError {
        self.unavailable(format!("this node was removed from group {group}: use another node{NOT_EXECUTED}"))
    }

    fn no_leader(&self, consequence: &str) -> RequestError {
        let millis = self.cluster.settings.request_timeout.as_millis();
        let (up, voters) = self.cluster.voters_up();
        let advice = if voters > 0 && up <= voters / 2 { NO_MAJORITY } else { "" };
        self.unavailable(format!("no leader answered within {millis} ms{consequence}{advice}"))
    }
}

/// Any command with a TTL, such as `SET EX`, needs the cluster version that introduced TTLs.
fn required_version(operation: &Operation, operands: usize) -> ClusterVersion {
    if operation.needs_time(operands) { operation.since.max(op::EXPIRE.since) } else { operation.since }
}

/// Wraps a script so that the state machine checks its calls against `grant`. `code` is its opcode in
/// decimal.
fn with_grant<'a: 'b, 'b>(
    script: &Operation,
    grant: &'b str,
    code: &'b str,
    operands: impl IntoIterator<Item = &'a [u8]>,
) -> (&'static Operation, Vec<&'b [u8]>) {
    let mut wrapped = vec![grant.as_bytes(), code.as_bytes()];
    operands.into_iter().for_each(|operand| wrapped.push(operand));
    (if script.is_write() { &op::EVAL_AS } else { &op::EVAL_RO_AS }, wrapped)
}

fn moved(key: &[u8], to: &NodeAddresses) -> RequestError {
    let (host, port) = to.host_and_port();
    RequestError::Moved { slot: hash_slot(key), address: format!("{host}:{port}") }
}

fn overloaded(retry_after: Duration) -> RequestError {
    RequestError::Busy(format!("overloaded, retry after {} ms", retry_after.as_millis().max(1)))
}

/// The result of a write to all groups. A partial failure must not look as if nothing was executed.
fn combine(results: Vec<Result<Bytes, RequestError>>) -> Result<Bytes, RequestError> {
    let is_clean_failure =
        |result: &Result<_, RequestError>| result.as_ref().is_err_and(|it| !it.may_have_executed());
    if results.len() > 1 && results.iter().any(Result::is_err) && !results.iter().all(is_clean_failure) {
        return Err(RequestError::Unknown(
            "the command may have been executed in only some groups; repeat it",
        ));
    }
    let replies: Vec<Bytes> = results.into_iter().collect::<Result<_, _>>()?;
    for reply in &replies {
        if let Reply::Error(error) = Reply::of(reply) {
            return Err(error.into());
        }
    }
    Ok(replies.into_iter().next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_reached_only_some_groups_is_not_reported_as_rejected() {
        let done = || Ok(Bytes::from_static(b"+OK\r\n"));
        let rejected = || Err(RequestError::Loading("no leader".into()));
        let unknown = || Err(RequestError::Unknown("timeout"));
        for same in [vec![done(), done()], vec![rejected()], vec![rejected(), rejected()], vec![unknown()]] {
            assert_eq!(combine(same.clone()), same[0]);
        }
        for partial in
            [[done(), rejected()], [rejected(), done()], [rejected(), unknown()], [unknown(), done()]]
        {
            assert!(combine(partial.into()).unwrap_err().to_string().contains("only some groups"));
        }
    }
}
