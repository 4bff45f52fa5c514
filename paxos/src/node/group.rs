//! The handle of a group: what users of a replicated service call.

use std::{boxed::Box, fmt, slice, string::String, sync::Arc, time::Duration, vec, vec::Vec};

use bytes::Bytes;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    audit::DigestComparison,
    event::Event,
    query::Inspection,
    request::{Answers, Batch, Callback, Outcome, Queries, Read, ReadRequest, Reply, Responder, UserRequest},
    shared::Shared,
    status::{GroupStatus, InSync},
    trace::Trace,
};
use crate::{
    error::{ChangeError, ProposeError, ReadError, TransferError},
    metrics::GroupMetrics,
    snapshot::SnapshotError,
    state_machine::StateMachine,
    types::{Ballot, Change, ChangeRejection, GroupId, Membership, NodeId, Role, Slot, Time},
};

/// The pause before [`Group::promote`] asks the leader again.
const PAUSE: Duration = Duration::from_millis(50);

/// A handle to one group of a node. Cloned freely; used from any task or thread.
///
/// Every call after the group or its node has stopped is answered with the reason.
#[derive(Clone)]
pub struct Group(pub(super) Arc<Shared>);

impl Group {
    /// The id of the group.
    pub fn id(&self) -> GroupId {
        self.0.id
    }

    /// The node that this handle belongs to.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Replicates a command and returns the state machine's reply.
    ///
    /// The command takes its place in the order at the *call*, not at the first poll: what one node proposes to one
    /// group is applied in the order of the calls. Dropping the future does not take the command back. Without a leader
    /// it waits; see [`propose_within`](Self::propose_within).
    pub fn propose(
        &self,
        command: Bytes,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        self.propose_one(command, None)
    }

    /// As [`propose`](Self::propose), for at most `timeout`: then it ends [`Expired`](ProposeError::Expired) (it did
    /// not happen) or [`Unknown`](ProposeError::Unknown).
    pub fn propose_within(
        &self,
        command: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        self.propose_one(command, Some(timeout))
    }

    fn propose_one(
        &self,
        command: Bytes,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Outcome> + Send + use<> {
        let (reply, outcome) = oneshot::channel();
        self.push_proposal(command, timeout, |trace| Reply::One(reply, trace));
        // Without an outcome the group went away with its runtime.
        async move { outcome.await.unwrap_or(Err(ProposeError::Unknown)) }
    }

    fn push_proposal(&self, command: Bytes, timeout: Option<Duration>, reply: impl FnOnce(Trace) -> Reply) {
        let reply = reply(Trace::of(self.id(), self.node(), slice::from_ref(&command)));
        let since = Instant::now();
        let deadline = self.deadline(since, timeout);
        let admitted = self.0.admissions.commands.admit(slice::from_ref(&command), timeout);
        if let (_, Some(refusal)) = admitted {
            return reply.send(Err(self.0.refused(refusal, 1)));
        }
        self.0.submit(UserRequest::Propose { command, reply, since, deadline });
    }

    fn deadline(&self, since: Instant, timeout: Option<Duration>) -> Option<Time> {
        timeout.map(|timeout| self.0.clock.time_of(since).plus(timeout))
    }

    /// As [`propose`](Self::propose), with a callback that is called exactly once, as a rule in the group's turn: it
    /// must not block.
    pub fn propose_with(
        &self,
        command: Bytes,
        timeout: Option<Duration>,
        done: Box<dyn FnOnce(Result<Bytes, ProposeError>) + Send>,
    ) {
        self.push_proposal(command, timeout, |trace| Reply::Callback(Callback::new(done), trace));
    }

    /// Proposes a burst of commands, in order, at the cost of little more than one; `timeout` counts for all of them.
    /// Each has its own outcome; the outcomes come in the order of the commands, when all are there. An overloaded group
    /// refuses the end of the burst, never something in front of a command that it takes.
    pub fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Vec<Result<Bytes, ProposeError>>> + Send + use<> {
        let asked = match <[Bytes; 1]>::try_from(commands) {
            // Most bursts have one command: a client that waits for each reply.
            Ok([command]) => Ok(self.propose_one(command, timeout)),
            Err(commands) => Err(self.propose_batch(commands, timeout)),
        };
        async move {
            match asked {
                Ok(one) => vec![one.await],
                Err(batch) => batch.await,
            }
        }
    }

    fn propose_batch(
        &self,
        mut commands: Vec<Bytes>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let count = commands.len();
        let (reply, outcomes) = oneshot::channel();
        let since = Instant::now();
        let deadline = self.deadline(since, timeout);
        let batch = Batch::new(count, reply, Trace::of(self.id(), self.node(), &commands));
        let (admitted, refusal) = self.0.admissions.commands.admit(&commands, timeout);
        if let Some(refusal) = refusal {
            batch.set_from(admitted, Err(self.0.refused(refusal, count - admitted)));
            commands.truncate(admitted);
        }
        if !commands.is_empty() {
            self.0.submit(UserRequest::ProposeAll { commands, batch, since, deadline });
        }
        async move { outcomes.await.unwrap_or_else(|_| vec![Err(ProposeError::Unknown); count]) }
    }

    /// Answers a read from the state machine of this node. Ends [`Expired`](ReadError::Expired) if the query
    /// has not started within [`Config::read_timeout`](super::Config::read_timeout).
    pub fn query(
        &self,
        read: Read,
        query: Bytes,
    ) -> impl Future<Output = Result<Bytes, ReadError>> + Send + use<> {
        let (reply, answer) = oneshot::channel();
        self.ask(read, Queries::One(query, reply), answer)
    }

    /// Answers a burst of reads, all from the same state, at the cost of little more than one.
    ///
    /// Answers are made until they have `max_answer_bytes` together or more; the first one is always made. Queries behind
    /// that come back unanswered, to be asked again: a burst has one answer more in memory than it may, whatever is asked.
    pub fn query_all(
        &self,
        read: Read,
        queries: Vec<Bytes>,
        max_answer_bytes: usize,
    ) -> impl Future<Output = Result<Answers, ReadError>> + Send + use<> {
        let (reply, answers) = oneshot::channel();
        let queries = Queries::Many { queries, max_answer_bytes, reply };
        self.ask(read, queries, answers)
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
        self.ask(Read::Linearizable, Queries::Barrier(reply), applied)
    }

    /// Runs a closure on this node's state machine and returns its result: a read that needs no encoding.
    ///
    /// `M` is the exact type that the group was started with, including wrappers such as
    /// [`Sessions`](crate::sessions::Sessions). With [`Read::Linearizable`] the closure sees every write that was
    /// acknowledged before the call. With [`Read::Stale`] it sees the local state and needs no quorum.
    /// [`Read::Lease`] is treated as linearizable, because the closure cannot be retried if the lease expires.
    ///
    /// The closure runs at most once, between two calls of [`apply`](StateMachine::apply), and delays the next
    /// one. Like a query, it must not block unless the machine [may block](StateMachine::may_block).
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
    /// As for [`query`](Self::query). [`Failed`](ReadError::Failed) if the machine is not an `M` or the closure
    /// panics.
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
        let done = self.ask(read, Queries::Inspect(inspection, reply), done);
        async move {
            done.await?;
            result.await.map_err(|_| ReadError::Failed("the closure did not run".into()))
        }
    }

    fn ask<T: Send>(
        &self,
        read: Read,
        queries: Queries,
        answer: oneshot::Receiver<Result<T, ReadError>>,
    ) -> impl Future<Output = Result<T, ReadError>> + Send + use<T> {
        let since = Instant::now();
        let deadline = self.0.clock.time_of(since).plus(self.0.read_timeout);
        let timeout = (read == Read::Linearizable).then_some(self.0.read_timeout);
        match self.0.admissions.reads.admit_all(queries.all(), timeout) {
            Ok(()) => self.0.submit(UserRequest::Read(ReadRequest { read, queries, since, deadline })),
            Err(refusal) => self.0.refuse_reads(queries, refusal),
        }
        async move {
            answer.await.unwrap_or_else(|_| Err(ReadError::Stopped("the node's runtime has ended".into())))
        }
    }

    /// Makes this voter the group's leader; any node may be asked. Returns who leads, within two election timeouts.
    ///
    /// The leader waits until `to` holds the whole log durably, and tells it to stand at once. Commands go on until
    /// that is nearly so and wait for the rest: nothing is lost, repeated or reordered, and writes pause for about two
    /// message rounds and three disk writes. If `to` does not take over within an election timeout, the leader goes on.
    ///
    /// From then on `to` leads, whatever the priorities and the balance say, until it is gone or hands over, or the voters
    /// or their priorities change.
    ///
    /// # Errors
    ///
    /// [`Rejected`](TransferError::Rejected) says why `to` does not lead.
    pub fn transfer_leadership(
        &self,
        to: NodeId,
    ) -> impl Future<Output = Result<NodeId, TransferError>> + Send + use<> {
        self.transfer(Some(to))
    }

    /// If this node leads the group, hands leadership to the voter that is best fit for it: alive, and with most of the
    /// log. Costs what [`transfer_leadership`](Self::transfer_leadership) costs. Returns who leads, at once if that is
    /// another node already.
    ///
    /// # Errors
    ///
    /// [`Rejected`](TransferError::Rejected) says why this node still leads, or that no leader is known.
    pub fn retire(&self) -> impl Future<Output = Result<NodeId, TransferError>> + Send + use<> {
        self.transfer(None)
    }

    fn transfer(
        &self,
        to: Option<NodeId>,
    ) -> impl Future<Output = Result<NodeId, TransferError>> + Send + use<> {
        let asked = self.ask_group(|reply| Event::Transfer { to, reply });
        let shared = self.0.clone();
        async move {
            let answer = asked.map_err(|retry_after| TransferError::Overloaded { retry_after })?;
            answer.await.map_err(|_| TransferError::Stopped(shared.stop_reason()))?
        }
    }

    /// Asks something of the group itself, unless too many do: then it says when to try again. If no answer comes the
    /// group has stopped.
    fn ask_group<T>(
        &self,
        event: impl FnOnce(Responder<T>) -> Event,
    ) -> Result<oneshot::Receiver<T>, Duration> {
        let (reply, answer) =
            Responder::new(&self.0.responders).ok_or_else(|| self.0.admissions.commands.retry_after())?;
        self.0.notify(event(reply));
        Ok(answer)
    }

    /// Changes who belongs to the group: all of `changes`, in order, or nothing. Any member may be asked.
    ///
    /// `expected_version` is the version of the membership that the caller has looked at: the change is refused if there
    /// is another one by now, so that two operators never undo each other's work, and a retry never changes anything
    /// twice. Without `force` a change is refused after which the group could choose nothing at once: add a node as
    /// learner, wait until it has caught up, then promote it. `force` makes it all the same; never an invalid one.
    ///
    /// A node that is taken out takes no more commands from when the leader has checked the change: it answers
    /// [`Leaving`](ProposeError::Leaving), which is definite, and clients should go to another node. The change is made
    /// when all that it had taken has ended, or after [`Config::election_timeout`](crate::core::Config) if that
    /// takes longer, so that nobody hears [`Unknown`](ProposeError::Unknown) because of it as long as the node is
    /// there. Nodes that the leader does not hear are taken out at once.
    ///
    /// Returns the new membership once it is in force. Ends [`Unknown`](ChangeError::Unknown) after
    /// [`Config::change_timeout`](super::Config::change_timeout).
    ///
    /// # Errors
    ///
    /// [`ChangeError::Refused`] says why nothing was changed, and what to do.
    pub fn change_membership(
        &self,
        expected_version: u64,
        changes: Vec<Change>,
        force: bool,
    ) -> impl Future<Output = Result<Membership, ChangeError>> + Send + use<> {
        let deadline = self.0.clock.now().plus(self.0.change_timeout);
        let expected = expected_version;
        let asked =
            self.ask_group(|reply| Event::ChangeMembership { expected, changes, force, reply, deadline });
        let shared = self.0.clone();
        async move {
            let answer = asked.map_err(|retry_after| ChangeError::Overloaded { retry_after })?;
            answer.await.map_err(|_| ChangeError::Stopped(shared.stop_reason()))?
        }
    }

    /// Who belongs to the group, as far as this node has learned; changes only when it changes. Version 0 is that of a
    /// node that joins and has learned nothing yet.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.0.membership.subscribe()
    }

    /// What the group is now. Always answers: with the last known state if the group is overloaded or has stopped.
    pub async fn status(&self) -> GroupStatus {
        match self.ask_group(Event::Status) {
            Ok(status) => status.await.unwrap_or_else(|_| self.0.last_status()),
            Err(_) => self.0.last_status(),
        }
    }

    /// Saves a snapshot of what is applied on this node now, or later, and returns as of which slot it is; at once if the
    /// newest one is as new as that. Snapshots are taken automatically too: see
    /// [`snapshot_entries`](crate::core::Config::snapshot_entries). Takes as long as writing one takes.
    /// For a [`Persistent`](crate::Persistent) machine it saves a checkpoint, which holds no copy of the database.
    ///
    /// # Errors
    ///
    /// Says why there is none now. After [`Unready`](SnapshotError::Unready) and
    /// [`Overloaded`](SnapshotError::Overloaded) another try makes sense.
    pub async fn save_snapshot(&self) -> Result<Slot, SnapshotError> {
        match self.ask_group(Event::SaveSnapshot) {
            Ok(saved) => saved.await.unwrap_or_else(|_| Err(SnapshotError::Stopped(self.0.stop_reason()))),
            Err(retry_after) => Err(SnapshotError::Overloaded { retry_after }),
        }
    }

    /// Stops dropping old entries of the log on this node (true), say while it is being copied, or goes on with it
    /// (false). Counts until the node stops.
    pub fn pause_trimming(&self, paused: bool) {
        self.0.notify(Event::PauseTrimming(paused));
    }

    /// Has these nodes learn of each command as soon as it is chosen, while this node leads: because somebody there waits for
    /// what others write. The rest may learn of it with the next heartbeat, which costs the cluster less. Each call names all.
    pub fn notify_promptly(&self, nodes: Vec<NodeId>) {
        self.0.notify(Event::HurryTo(nodes));
    }

    #[doc(hidden)] // renamed to `notify_promptly`
    pub fn hurry_to(&self, nodes: Vec<NodeId>) {
        self.notify_promptly(nodes);
    }

    /// Whether this node is in step with the group now: see [`GroupStatus::in_sync`].
    pub async fn in_sync(&self, max_lag_slots: u64) -> InSync {
        self.status().await.in_sync(max_lag_slots)
    }

    /// The leader's ballot as this node knows it; changes only when it changes. `ballot.node` leads, and the ballot is
    /// the fencing token of its leadership.
    pub fn leader(&self) -> watch::Receiver<Option<Ballot>> {
        self.0.leader.subscribe()
    }

    /// Whether this node leads the group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.0.leads()
    }

    /// Why the group stopped or halted, if it did.
    pub fn halted(&self) -> Option<String> {
        self.0.stopped.get().cloned()
    }

    /// Waits until [`halted`](Self::halted) has a reason, and returns it: the state machine failed, the replica
    /// was quarantined, the node halted or was shut down, or the group was removed.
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

    /// The latest comparison of this replica's state digest with its peers', updated as their digests arrive.
    /// `None` before the first one, and while the group has one member or the machine has no digest.
    pub fn digest_comparison(&self) -> watch::Receiver<Option<DigestComparison>> {
        self.0.comparison.subscribe()
    }

    /// Asks all replicas to compare their state digests now, whatever that costs. The result appears in
    /// [`digest_comparison`](Self::digest_comparison).
    pub fn compare_digests(&self) {
        self.0.notify(Event::CompareDigests);
    }

    /// What the group has counted on this node.
    pub fn metrics(&self) -> &Arc<GroupMetrics> {
        &self.0.metrics
    }

    /// Lets a learner vote as soon as it has caught up; any member may be asked. A node that votes already is left as it
    /// is. Returns the membership in which it votes.
    ///
    /// # Errors
    ///
    /// What was in the way after `timeout`: [`Behind`](ChangeRejection::Behind), as a rule. At once, if waiting cannot
    /// help.
    pub async fn promote(&self, node: NodeId, timeout: Duration) -> Result<Membership, ChangeError> {
        let deadline = self.0.clock.after(timeout);
        loop {
            let now = self.membership().borrow().clone();
            let error = match now.member(node).map(|member| member.role) {
                Some(Role::Voter) => return Ok(now),
                Some(Role::Learner) => {
                    let change = self.change_membership(now.version, vec![Change::Promote { node }], false);
                    match timeout_at(deadline, change).await {
                        Ok(Ok(membership)) => return Ok(membership),
                        Ok(Err(error)) => error,
                        Err(_) => return Err(ChangeError::Unknown),
                    }
                }
                // This node may not have heard of it yet.
                None => ChangeError::Refused(ChangeRejection::NoSuchMember { node }),
            };
            if !is_transient(&error) || Instant::now() + PAUSE >= deadline {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
    }
}

/// Whether the same change may succeed in a moment.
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
            .field("halted", &self.0.stopped.get())
            .finish_non_exhaustive()
    }
}
