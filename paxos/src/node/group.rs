//! The group handle: the API for commands, reads and administration.

use std::{
    boxed::Box,
    fmt, slice,
    string::String,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
    vec,
    vec::Vec,
};

use bytes::Bytes;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    event::Event,
    liveness::Liveness,
    request::{
        Answers, Asked, Batch, Caller, Outcome, Part, ReadReply, ReadRequest, Reply, Responder, UserRequest,
    },
    shared::Shared,
    trace::Trace,
    worker::Registration,
};
use crate::{
    alarm::Alarms,
    error::{ChangeError, ProposeError, ReadError, TransferError},
    host::{
        self, Commands, Condition, DigestComparison, GroupStatus, InSync, Inspection, Query, Read, Request,
        poison::{Poison, PoisonState},
    },
    metrics::GroupMetrics,
    recovery::fence::Fence,
    snapshot::SnapshotError,
    state_machine::StateMachine,
    support::{
        opaque::{Opaque, WeakOpaque},
        small_bytes::SmallBytes,
        unwind::lock,
    },
    types::{
        Ballot, Change, ChangeRejection, ClusterId, GroupId, GroupIdentity, Membership, NodeId, Role, Slot,
    },
};

/// The pause between the retries of [`Group::promote`].
const PAUSE: Duration = Duration::from_millis(50);

/// A handle to one group on a node. It is cheap to clone and can be used from any task or thread.
///
/// After the group or its node has stopped, requests fail with the reason.
#[derive(Clone)]
pub struct Group(
    pub(super) Opaque<Arc<Shared>>,
    /// Owned by the worker, so that dropping the runtime drops the driver and answers all waiting callers.
    pub(super) WeakOpaque<Registration>,
);

impl Group {
    /// A handle that leaves every read to the worker.
    pub(super) fn without_driver(shared: Arc<Shared>) -> Self {
        Self(Opaque::new(shared), WeakOpaque::new())
    }

    /// Makes this the group whose members are all nodes of the cluster.
    pub(crate) fn become_home(&self, liveness: &Liveness) {
        let _ = liveness.cluster.set(self.membership());
        let _ = liveness.home.set(Arc::downgrade(&self.0));
    }

    /// Waits until the home group, if there is one, lists every node that has joined so far. False if that cannot be confirmed.
    pub(crate) async fn confirm_home(liveness: &Liveness) -> bool {
        let Some(home) = liveness.home.get() else { return true };
        let Some(home) = home.upgrade() else { return false };
        Self::without_driver(home).read_barrier().await.is_ok()
    }

    /// The id of the group.
    pub fn id(&self) -> GroupId {
        self.0.id
    }

    /// The id of the cluster, which is the same on all its nodes.
    pub fn cluster(&self) -> ClusterId {
        self.0.cluster
    }

    /// The node that this handle belongs to.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Replicates a command and returns the state machine's reply.
    ///
    /// The command is submitted when this method is called, not when the future is first polled. Commands
    /// that one node proposes to one group are applied in call order. Dropping the future does not cancel the
    /// command. While there is no leader the command waits; use [`propose_within`](Self::propose_within) to
    /// set a timeout.
    pub fn propose(
        &self,
        command: Bytes,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        self.propose_one(command, None).0
    }

    /// Like [`propose`](Self::propose), with a timeout. When it elapses, the result is
    /// [`Expired`](ProposeError::Expired) if the command was definitely not executed, and otherwise
    /// [`Unknown`](ProposeError::Unknown).
    pub fn propose_within(
        &self,
        command: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        self.propose_one(command, Some(timeout)).0
    }

    fn propose_one(
        &self,
        command: Bytes,
        timeout: Option<Duration>,
    ) -> (impl Future<Output = Outcome> + Send + use<>, usize) {
        let (reply, outcome) = oneshot::channel();
        let reply = Reply::One(reply, Trace::of(self.id(), self.node(), slice::from_ref(&command)));
        let since = self.0.clock.now();
        let deadline = timeout.map(|timeout| since.plus(timeout));
        let (admitted, refusal) = self.0.admissions.commands.admit(slice::from_ref(&command), timeout);
        match refusal {
            Some(refusal) => {
                let refused = self.0.admissions.commands.weigh(slice::from_ref(&command)).count;
                reply.send(|_| Err(self.0.refused(refusal, refused)));
            }
            None => {
                self.0.submit(UserRequest::Propose {
                    commands: Commands::One(command),
                    reply,
                    since,
                    deadline,
                });
            }
        }
        // The channel closes without an outcome if the group's runtime was dropped.
        (async move { outcome.await.unwrap_or(Err(ProposeError::Unknown)) }, admitted)
    }

    /// Proposes a batch of commands in order, for little more than the cost of one. `timeout` covers the
    /// whole batch.
    ///
    /// Returns one result per command, in the same order, once all have completed. An overloaded group
    /// rejects a suffix of the batch: it never admits a command after rejecting an earlier one.
    pub fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Vec<Result<Bytes, ProposeError>>> + Send + use<> {
        self.propose_prefix(commands, timeout).0
    }

    /// Like [`propose_all`](Self::propose_all), and also returns how many of the commands were admitted.
    pub(crate) fn propose_prefix(
        &self,
        commands: Vec<Bytes>,
        timeout: Option<Duration>,
    ) -> (impl Future<Output = Vec<Outcome>> + Send + use<>, usize) {
        let asked = match <[Bytes; 1]>::try_from(commands) {
            // Most batches hold one command, from a client that does not pipeline.
            Ok([command]) => Ok(self.propose_one(command, timeout)),
            Err(commands) => Err(self.propose_batch(commands, timeout)),
        };
        let (Ok((_, admitted)) | Err((_, admitted))) = asked;
        let outcomes = async move {
            match asked {
                Ok((one, _)) => vec![one.await],
                Err((batch, _)) => batch.await,
            }
        };
        (outcomes, admitted)
    }

    fn propose_batch(
        &self,
        mut commands: Vec<Bytes>,
        timeout: Option<Duration>,
    ) -> (impl Future<Output = Vec<Outcome>> + Send + use<>, usize) {
        let count = commands.len();
        let (reply, outcomes) = oneshot::channel();
        let since = self.0.clock.now();
        let deadline = timeout.map(|timeout| since.plus(timeout));
        let trace = Trace::of(self.id(), self.node(), &commands);
        let (admitted, refusal) = self.0.admissions.commands.admit(&commands, timeout);
        let refused = self.0.admissions.commands.weigh(&commands[admitted..]).count;
        commands.truncate(admitted);
        let mut parts: Vec<_> = commands.iter().map(|command| Part::Open { bytes: command.len() }).collect();
        if let Some(refusal) = refusal {
            let error = self.0.refused(refusal, refused);
            parts.resize_with(count, || Part::Ended(Err(error.clone())));
        }
        let reply = Reply::Many(Box::new(Batch { parts, reply, trace }));
        if commands.is_empty() {
            reply.send(|_| Err(ProposeError::Unknown));
        } else {
            self.0.submit(UserRequest::Propose {
                commands: Commands::Many(commands),
                reply,
                since,
                deadline,
            });
        }
        (async move { outcomes.await.unwrap_or_else(|_| vec![Err(ProposeError::Unknown); count]) }, admitted)
    }

    /// Runs a query on this node's state machine. Fails with [`Expired`](ReadError::Expired) or
    /// [`ReadersBusy`](ReadError::ReadersBusy) if the query has not started within
    /// [`Config::read_timeout`](super::Config::read_timeout).
    pub fn query(
        &self,
        read: Read,
        query: Bytes,
    ) -> impl Future<Output = Result<Bytes, ReadError>> + Send + use<> {
        let (reply, answer) = oneshot::channel();
        self.ask_for_client(read, Asked::Short(SmallBytes::Shared(query)), ReadReply::One(reply), answer)
    }

    /// Runs a short query on the calling thread if it has nothing to wait for, which is several times cheaper
    /// than [`query`](Self::query). If this returns `None`, call `query`.
    ///
    /// A [`Read::Linearizable`] always has to wait. Other reads are answered only within a few milliseconds
    /// of a call of `query`, so that they cannot starve the group. The group waits while the query runs, and
    /// is not protected against an undeclared slow query
    /// (`paxos/book/library/large.md#slow-commands-and-queries`).
    pub fn try_query(&self, read: Read, query: &Bytes) -> Option<Bytes> {
        if read == Read::Linearizable || self.0.is_suspended() || self.must_catch_up(read) {
            return None;
        }
        self.1.upgrade()?.try_query(read, query)
    }

    /// Runs a batch of queries against the same state, for little more than the cost of one.
    ///
    /// Queries run in order until their answers total at least `max_answer_bytes`; the first always runs. The
    /// rest are returned unanswered, for the caller to resubmit. Memory use therefore exceeds the limit by at
    /// most one answer.
    pub fn query_all(
        &self,
        read: Read,
        queries: Vec<Bytes>,
        max_answer_bytes: usize,
    ) -> impl Future<Output = Result<Answers, ReadError>> + Send + use<> {
        let (reply, answers) = oneshot::channel();
        self.ask_for_client(
            read,
            Asked::Other(Query::Many { queries, max_answer_bytes }),
            ReadReply::Many(reply),
            answers,
        )
    }

    /// Waits until this node's state machine has applied every write that was acknowledged, on any node,
    /// before the call, and returns the applied slot. A service that then reads its own database directly
    /// gets a linearizable result. Running queries do not delay the barrier.
    ///
    /// # Errors
    ///
    /// As for a [`Read::Linearizable`] query.
    pub fn read_barrier(&self) -> impl Future<Output = Result<Slot, ReadError>> + Send + use<> {
        let (reply, applied) = oneshot::channel();
        self.ask(Read::Linearizable, Query::Barrier, ReadReply::Slot(reply), applied)
    }

    /// Runs a closure on this node's state machine and returns its result: a read that needs no encoding.
    ///
    /// `M` is the exact type that the group was started with, including wrappers such as
    /// [`Sessions`](crate::sessions::Sessions). With [`Read::Linearizable`] the closure sees every write that
    /// was acknowledged before the call. With [`Read::Stale`] it sees the local state and needs no quorum.
    /// [`Read::Lease`] is treated as linearizable, because the closure cannot be retried if the lease
    /// expires.
    ///
    /// The closure runs at most once, between two calls of [`apply`](StateMachine::apply), and delays the
    /// next one. Like a query, it must not block unless the machine [may block](StateMachine::may_block).
    ///
    /// ```
    /// # use paxos::{Group, Read, ReadError, StateMachine, sessions::Sessions};
    /// # async fn example<Bank: StateMachine>(group: Group) -> Result<(), ReadError> {
    /// let open = group.inspect(Read::Linearizable, |bank: &Sessions<Bank>| bank.sessions()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query). [`Failed`](ReadError::Failed) if the machine is not an `M` or the
    /// closure panics.
    pub fn inspect<M, T, F>(
        &self,
        read: Read,
        inspect: F,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + use<M, T, F>
    where
        M: StateMachine,
        T: Send + 'static,
        F: FnOnce(&M) -> T + Send + 'static,
    {
        let (deliver, result) = oneshot::channel();
        let inspection = Inspection::new(move |machine| drop(deliver.send(inspect(machine))));
        let read = if read == Read::Lease { Read::Linearizable } else { read };
        let (reply, done) = oneshot::channel();
        inspected(
            self.ask_for_client(read, Asked::Other(Query::Inspect(inspection)), ReadReply::Slot(reply), done),
            result,
        )
    }

    pub(super) fn run_inspection<T: Send>(
        &self,
        read: Read,
        inspection: Inspection,
        result: oneshot::Receiver<T>,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + use<T> {
        let (reply, done) = oneshot::channel();
        inspected(self.ask(read, Query::Inspect(inspection), ReadReply::Slot(reply), done), result)
    }

    /// Like [`ask`](Self::ask), but a stale read may have to wait until the replica has caught up.
    #[inline]
    pub(super) fn ask_for_client<T: Send>(
        &self,
        read: Read,
        query: Asked,
        reply: ReadReply,
        answer: oneshot::Receiver<Result<T, ReadError>>,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + use<T> {
        let mut submission = None;
        if self.must_catch_up(read) {
            let group = self.clone();
            submission = Some(Box::pin(async move {
                group.confirm_caught_up().await.map(|()| group.submit_read(read, query, reply))
            }));
        } else {
            self.submit_read(read, query, reply);
        }
        async move {
            if let Some(submission) = submission {
                submission.await?;
            }
            answer.await.unwrap_or_else(runtime_ended)
        }
    }

    fn ask<T: Send>(
        &self,
        read: Read,
        query: Query,
        reply: ReadReply,
        answer: oneshot::Receiver<Result<T, ReadError>>,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + use<T> {
        self.submit_read(read, Asked::Other(query), reply);
        async move { answer.await.unwrap_or_else(runtime_ended) }
    }

    #[inline]
    fn submit_read(&self, read: Read, query: Asked, reply: ReadReply) {
        let since = self.0.clock.now();
        let deadline = since.plus(self.0.read_timeout);
        let timeout = (read == Read::Linearizable).then_some(self.0.read_timeout);
        let admitted = match &query {
            Asked::Short(query) => self.0.admissions.reads.admit_all(slice::from_ref(query), timeout),
            Asked::Other(query) => self.0.admissions.reads.admit_all(query.all(), timeout),
        };
        match admitted {
            Ok(()) => self.0.submit(UserRequest::Read(ReadRequest { read, query, reply, since, deadline })),
            Err(refusal) => self.0.refuse_reads(reply, query.weight().count, refusal),
        }
    }

    /// Transfers leadership to the voter `to`. Can be called on any node. Returns the new leader within two
    /// election timeouts.
    ///
    /// The leader waits until `to` has the whole log on disk, then asks it to start an election immediately.
    /// New commands are processed until `to` has nearly caught up, and are then queued; none is lost,
    /// duplicated or reordered. Writes pause for about two round trips and three disk writes. If `to` does
    /// not take over within an election timeout, the old leader resumes.
    ///
    /// Afterwards `to` is pinned (`paxos/book/internals/protocol.md#leader-placement`): it stays the leader
    /// regardless of priorities, distance and balancing, until it fails or becomes much slower than it is
    /// now.
    ///
    /// # Errors
    ///
    /// [`Rejected`](TransferError::Rejected) gives the reason why `to` did not become the leader.
    pub fn transfer_leadership(
        &self,
        to: NodeId,
    ) -> impl Future<Output = Result<NodeId, TransferError>> + Send + use<> {
        self.transfer(Some(to))
    }

    /// If this node is the leader, transfers leadership to the most suitable live voter, at the
    /// same cost as [`transfer_leadership`](Self::transfer_leadership). Returns the new leader. If another
    /// node already leads, returns that node immediately.
    ///
    /// # Errors
    ///
    /// [`Rejected`](TransferError::Rejected) if this node remains the leader or no leader is known.
    pub fn retire(&self) -> impl Future<Output = Result<NodeId, TransferError>> + Send + use<> {
        self.transfer(None)
    }

    fn transfer(
        &self,
        to: Option<NodeId>,
    ) -> impl Future<Output = Result<NodeId, TransferError>> + Send + use<> {
        let asked = self.ask_group(|reply| Event::request(Caller::Transfer(reply), Request::Transfer { to }));
        let shared = self.0.clone();
        async move {
            let answer = asked.map_err(|retry_after| TransferError::Overloaded { retry_after })?;
            answer.await.map_err(|_| TransferError::Stopped(shared.stop_reason()))?
        }
    }

    /// Sends the group an administrative request, or returns a retry delay if too many are pending. The
    /// channel closes without an answer if the group has stopped.
    pub(super) fn ask_group<T>(
        &self,
        event: impl FnOnce(Responder<T>) -> Event,
    ) -> Result<oneshot::Receiver<T>, Duration> {
        let (reply, answer) =
            Responder::new(&self.0.responders).ok_or_else(|| self.0.admissions.commands.retry_after())?;
        self.0.notify(event(reply));
        Ok(answer)
    }

    /// Changes the membership, applying `changes` in order and atomically. Can be called on any member.
    ///
    /// The change is refused unless the current membership has `expected_version`. Concurrent operators
    /// therefore cannot overwrite each other's changes, and retries are idempotent. Without `force`, a change
    /// that would leave the group without a working quorum is refused: add a node as a learner, wait until it
    /// has caught up, then promote it. `force` skips that check, but never allows an invalid change.
    ///
    /// A node that is being removed is drained first. Once the leader has validated the change, the node
    /// rejects new commands with [`Leaving`](ProposeError::Leaving), a definite error after which clients
    /// should use another node. The change is made when the node's pending commands have completed, or at the
    /// latest after [`Config::election_timeout`](crate::core::Config). This spares its clients
    /// [`Unknown`](ProposeError::Unknown) outcomes. Nodes that the leader cannot reach are removed
    /// immediately.
    ///
    /// Returns the new membership once a quorum of its voters has stored it, so that the former members can be retired.
    /// [`membership`](Self::membership) may show it earlier. To wait for that after an unknown outcome, pass no changes:
    /// [`NothingToChange`](ChangeRejection::NothingToChange) is returned under the same condition.
    ///
    /// # Errors
    ///
    /// [`ChangeError::Refused`] explains why nothing was changed and what to do.
    /// [`Unknown`](ChangeError::Unknown) is returned after
    /// [`Config::change_timeout`](super::Config::change_timeout).
    pub fn change_membership(
        &self,
        expected_version: u64,
        changes: Vec<Change>,
        force: bool,
    ) -> impl Future<Output = Result<Membership, ChangeError>> + Send + use<> {
        let deadline = self.0.clock.now().plus(self.0.change_timeout);
        let request = Request::ChangeMembership { expected: expected_version, changes, force, deadline };
        let asked = self.ask_group(|reply| Event::request(Caller::Change(reply), request));
        let shared = self.0.clone();
        async move {
            let answer = asked.map_err(|retry_after| ChangeError::Overloaded { retry_after })?;
            answer.await.map_err(|_| ChangeError::Stopped(shared.stop_reason()))?
        }
    }

    /// The identity (`paxos/book/internals/protocol.md#identity`) of this bootstrap of the group. `None`
    /// until this node has learned it from the log.
    pub fn identity(&self) -> Option<GroupIdentity> {
        *lock(&self.0.identity)
    }

    /// The fence with which `node` can [rejoin](crate::Node::rejoin_group) the group, or `None` while it is a voter.
    /// Call this where the [change](Self::change_membership) that removed, demoted or added it again has returned,
    /// because another replica may not know of that change yet.
    pub fn fence_for(&self, node: NodeId) -> Option<Fence> {
        let is_voter = self.0.membership.borrow().voters().any(|voter| voter == node);
        Some(self.fence()).filter(|fence| !is_voter && fence.slot > Slot::ZERO)
    }

    /// The fence at the latest membership that this node knows.
    pub(crate) fn fence(&self) -> Fence {
        *lock(&self.0.fence)
    }

    /// Watches the membership as this node knows it. Receivers are notified only of changes. The version is 0
    /// on a joining node that has not learned the membership yet.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.0.membership.subscribe()
    }

    /// Returns the group's current status, or the last known status if the group is overloaded, has
    /// stopped, or is [blocked](PoisonState::Stalled) by a command.
    ///
    /// It includes the machine's [digest](StateMachine::digest), for which commands may have to wait.
    pub async fn status(&self) -> GroupStatus {
        self.ask_status(Event::Status).await
    }

    /// Like [`status`](Self::status), but never calls the state machine. Use it for probes and monitoring.
    pub async fn status_without_digest(&self) -> GroupStatus {
        self.ask_status(Event::StatusWithoutDigest).await
    }

    async fn ask_status(&self, event: fn(Responder<GroupStatus>) -> Event) -> GroupStatus {
        let Ok(status) = self.ask_group(event) else { return self.0.last_status() };
        // A command that was not declared slow may block the group's worker permanently.
        let mut poison = self.poison();
        let is_stalled =
            |poison: &Option<Poison>| poison.as_ref().is_some_and(|it| it.state == PoisonState::Stalled);
        tokio::select! {
            biased;
            status = status => status.unwrap_or_else(|_| self.0.last_status()),
            _ = poison.wait_for(is_stalled) => self.0.last_status(),
        }
    }

    /// Saves a snapshot that includes everything applied on this node so far, and returns its slot once it is
    /// written. Returns immediately if the newest snapshot already qualifies. Snapshots are also taken
    /// automatically; see [`snapshot_entries`](crate::core::Config::snapshot_entries).
    ///
    /// For a [`Persistent`](crate::Persistent) machine this saves a checkpoint, which holds no copy of the
    /// database.
    ///
    /// # Errors
    ///
    /// [`Unready`](SnapshotError::Unready) and [`Overloaded`](SnapshotError::Overloaded) are transient and
    /// worth retrying. Other errors say why the snapshot could not be saved.
    pub async fn save_snapshot(&self) -> Result<Slot, SnapshotError> {
        match self.ask_group(|reply| Event::request(Caller::Save(reply), Request::SaveSnapshot)) {
            Ok(saved) => saved.await.unwrap_or_else(|_| Err(SnapshotError::Stopped(self.0.stop_reason()))),
            Err(retry_after) => Err(SnapshotError::Overloaded { retry_after }),
        }
    }

    /// Makes this node refuse commands and queries with `Stopped`, or accept them again. Replication, barriers,
    /// inspections and administration continue.
    pub(super) fn suspend_requests(&self, is_suspended: bool) {
        self.0.is_suspended.store(is_suspended, Relaxed);
    }

    /// Asks whichever node leads to notify this one promptly, or stops asking.
    pub(crate) fn await_commits(&self, liveness: &Liveness, is_asking: bool) {
        lock(&self.0.awaiting).is_asking = is_asking;
        liveness.has_news.notify_one();
    }

    /// Reports whether this node is in sync with the group; see [`GroupStatus::in_sync`]. A node whose
    /// [disk is stalled](Self::is_disk_stalled), or whose state is [ahead of the log](super::Obstacle::AheadOfLog), is not.
    pub async fn in_sync(&self, max_lag_slots: u64) -> InSync {
        self.0.in_sync(&self.status_without_digest().await, max_lag_slots)
    }

    /// See [`Guard::last_command`](crate::host::poison::Guard::last_command).
    pub(crate) fn last_command(&self) -> [u64; 3] {
        self.0.guard.last_command()
    }

    /// Whether the group's pending log writes on this node, or a read of its log, have made no progress for two
    /// election timeouts, or for one second if that is longer. The disk hangs or is full. The node then transfers its
    /// leadership if the other voters form a quorum, and recovers by itself when the disk does.
    pub fn is_disk_stalled(&self) -> bool {
        self.0.metrics.disk_stalled.get() > 0
    }

    /// Watches the leader's ballot as this node knows it. Receivers are notified only of changes.
    /// `ballot.node` is the leader, and the ballot serves as a fencing token.
    pub fn leader(&self) -> watch::Receiver<Option<Ballot>> {
        self.0.leader.subscribe()
    }

    /// Whether this node leads the group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.0.leads()
    }

    /// Whether this replica serves, and if not, why.
    #[inline]
    pub fn condition(&self) -> Condition {
        self.0.health.condition()
    }

    /// The group's alarms on this node. Those that follow from its [status](Self::status) may lag by a second, or in a
    /// quiesced group until the status is asked for.
    pub fn alarms(&self) -> &Alarms {
        &self.0.health.alarms
    }

    /// Why the group stopped or halted, if it did.
    pub fn halted(&self) -> Option<String> {
        self.0.halted()
    }

    /// Waits until the group stops or halts, and returns the same reason as [`halted`](Self::halted): the
    /// state machine failed, the replica was quarantined, the node halted or was shut down, or the group was
    /// removed.
    pub fn wait_halted(&self) -> impl Future<Output = String> + Send + use<> {
        let shared = self.0.clone();
        async move {
            let mut has_ended = shared.has_ended.subscribe();
            tokio::select! {
                _ = has_ended.wait_for(|has_ended| *has_ended) => {}
                // The worker was dropped with its runtime, without ending the group.
                () = shared.mailbox.events.closed() => {}
            }
            shared.stop_reason()
        }
    }

    /// Watches the poison command (`paxos/book/library/service.md#poison-commands`) that this node's state
    /// machine is stuck at, if any. [`skip`](Self::skip) gets the group past it.
    ///
    /// | `apply` | the node | pauses after |
    /// |---|---|---|
    /// | panics or returns an error | halts the group, and names the slot and the command | 2 restarts |
    /// | runs for more than 10 s | raises an alarm that names the slot and the command. `Node::shutdown` no longer waits for it | 2 restarts |
    /// | kills the process | notices that during the next replay, and names the slots and then the command | 3 restarts, or 2 if it `may_be_slow` |
    ///
    /// A *paused* node has applied everything before the command's slot. It votes and serves stale reads, and
    /// rejects other requests with `Stopped`. Its status (`node::GroupStatus::paused`) says why, but
    /// `Group::wait_halted` does not return, so your administration interface stays up. A restart tries the command
    /// again. So does the node itself 30 s after an error, which may have had a local cause.
    pub fn poison(&self) -> watch::Receiver<Option<Poison>> {
        self.0.guard.poison()
    }

    /// The latest comparison of this replica's state digest with its peers', updated as their digests arrive.
    /// `None` before the first comparison, and while the group has one member or the machine has no digest.
    pub fn digest_comparison(&self) -> watch::Receiver<Option<DigestComparison>> {
        self.0.comparison.subscribe()
    }

    /// Asks all replicas to compare their state digests now, whatever that costs. The result appears in
    /// [`digest_comparison`](Self::digest_comparison).
    pub fn compare_digests(&self) {
        self.0.notify(Event::Host(host::Event::CompareDigests));
    }

    /// The group's metrics on this node.
    pub fn metrics(&self) -> &Arc<GroupMetrics> {
        &self.0.metrics
    }

    /// Promotes a learner to voter as soon as it has caught up, and returns the resulting membership. Can be
    /// called on any member. Does nothing if `node` is already a voter.
    ///
    /// # Errors
    ///
    /// Transient errors, usually [`Behind`](ChangeRejection::Behind), are retried until `timeout`, and the
    /// last one is returned. Other errors are returned immediately.
    pub async fn promote(&self, node: NodeId, timeout: Duration) -> Result<Membership, ChangeError> {
        let deadline = self.0.clock.after(timeout);
        let mut is_unknown = false;
        loop {
            let now = self.membership().borrow().clone();
            let error = match now.member(node).map(|member| member.role) {
                Some(Role::Voter) if !is_unknown => return Ok(now),
                Some(role) => {
                    let changes = if role == Role::Voter { vec![] } else { vec![Change::Promote { node }] };
                    match timeout_at(deadline, self.change_membership(now.version, changes, false)).await {
                        Ok(Ok(membership)) => return Ok(membership),
                        Ok(Err(ChangeError::Refused(ChangeRejection::NothingToChange))) => return Ok(now),
                        Ok(Err(error)) => error,
                        Err(_) => return Err(ChangeError::Unknown),
                    }
                }
                // This node may not have learned of the new member yet.
                None => ChangeError::Refused(ChangeRejection::NoSuchMember { node }),
            };
            is_unknown |= error == ChangeError::Unknown;
            if !is_transient(&error) || Instant::now() + PAUSE >= deadline {
                return Err(if is_unknown { ChangeError::Unknown } else { error });
            }
            sleep(PAUSE).await;
        }
    }
}

/// Whether retrying the same change may succeed.
const fn is_transient(error: &ChangeError) -> bool {
    match error {
        ChangeError::Unknown | ChangeError::Overloaded { .. } => true,
        ChangeError::Stopped(_) => false,
        ChangeError::Refused(why) => matches!(
            why,
            ChangeRejection::VersionMismatch { .. }
                | ChangeRejection::UnderWay
                | ChangeRejection::NotReady
                | ChangeRejection::NoLeader
                | ChangeRejection::NoSuchMember { .. }
                | ChangeRejection::Unreachable { .. }
                | ChangeRejection::Behind { .. }
        ),
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("id", &self.0.id)
            .field("node", &self.0.node)
            .field("leader", &*self.0.leader.borrow())
            .field("halted", &self.halted())
            .finish_non_exhaustive()
    }
}

#[cold]
fn runtime_ended<T>(_: oneshot::error::RecvError) -> Result<T, ReadError> {
    Err(ReadError::Stopped("the node's runtime has ended".into()))
}

async fn inspected<T>(
    done: impl Future<Output = Result<Slot, ReadError>>,
    result: oneshot::Receiver<T>,
) -> Result<T, ReadError> {
    done.await?;
    result.await.map_err(|_| ReadError::Failed("the closure did not run".into()))
}
