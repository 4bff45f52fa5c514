//! Blocking commands, such as `BLPOP`.
//!
//! The replicated state knows nothing of blocked clients: there, such a command pops what is available or
//! replies with a null. A client that gets nothing is queued on its keys, on this node only. When a write to
//! one of them is applied, the client probes the local replica, and proposes its command only if an element
//! is available.
//!
//! No element is lost, and none is delivered twice:
//!
//! - An element leaves its key by one log entry, whose reply goes to the client that proposed it. A probe is only
//!   a hint: if another client was faster, the reply is a null and the client stays blocked.
//! - If the leader fails, the writer retries the entry under the same sequence number. A definite failure is
//!   retried while the client is blocked; an unknown outcome is reported.
//! - Nothing is proposed for a client that has disconnected. If it disconnects later, or its node fails
//!   before sending the reply, the element is lost, as in Redis; `BLMOVE` and `XREADGROUP` avoid that.
//! - No write is missed. The client is queued before the first probe, installing a snapshot wakes all clients,
//!   and a timeout is reported only after a linearizable probe. Blocking does not involve the leader, so it
//!   continues across elections.
//! - A node that stops or becomes unavailable closes the connections of blocked clients. A node that only
//!   leaves their keys' group replies with an error.

use std::{collections::BTreeMap, future::pending, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use kvstore_engine::{Awaited, CommandError, Flags, Kind, Operation, Ready, Reply, Wait, op};
use paxos::{ReadError, node::Read};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    cluster::{LOCAL, Replica},
    coordinator::{Failure, Request, RequestError, invalid},
    net::{Duplex, ListenerKind},
    resp::{Args, write},
    server::context::{Context, Env, HandlerResult, Run, run_async},
    services::{
        blocking::Waiter,
        clients::{Session, Unblock},
    },
};

/// The delay before retrying a pop while the group is overloaded or has no leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a client with several keys waits for earlier clients to claim their elements.
const YIELD_DELAY: Duration = Duration::from_millis(1);
/// A client first trusts the local replica, which normally sees a new element promptly. After this long, or
/// at its timeout, it probes linearizably, so that it does not wait in vain on a node that is cut off.
const LOCAL_TRUST: Duration = Duration::from_millis(100);
/// How often a consumer with `CLAIM` looks for entries that have become idle or were released. Neither is an event.
const CLAIM_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for a [`hand_off`].
const MAX_HAND_OFF: Duration = Duration::from_millis(250);
/// Each key costs a few hundred bytes.
const MAX_KEYS: usize = 10_000;

/// `XREAD` and `XREADGROUP` block only with the `BLOCK` option.
pub(super) fn select(_: Env<'_>, args: Args<'_>) -> Run {
    match op::named(args.get(0)) {
        Some(operation) if Wait::of(operation, args).is_none() => Run::Group(operation),
        _ => run_async!(block),
    }
}

/// The operation of a blocking pop, if it may be attempted in the same batch as the preceding writes, which
/// saves a commit. It must not overtake blocked clients. The group must also have a leader, because nothing
/// would notice the client disconnecting while the batch waited for one.
pub(in crate::server) fn early_attempt(
    env: Env<'_>,
    session: &Session,
    socket: &dyn Duplex,
    args: Args<'_>,
) -> Option<&'static Operation> {
    let operation = op::named(args.get(0))?;
    // Exclude `XREADGROUP`, which would be proposed twice before it blocks.
    let wait =
        Wait::of(operation, args).filter(|wait| matches!(wait.awaits, Awaited::List | Awaited::SortedSet))?;
    let is_first =
        wait.keys.iter().all(|key| !env.services.blocked.is_awaited(session.database, args.get(*key)));
    let group = env.coordinator.route(env.caller(session), operation.command.keys, args, false).ok()?;
    let has_leader = env.cluster.replicas.get(group)?.leader().is_some();
    (is_first && has_leader && socket.closed_by_peer().now_or_never().is_none()).then_some(operation)
}

/// Whether a command could see or take an element that is due to a client that is blocked on this node.
pub(in crate::server) fn may_overtake(
    env: Env<'_>,
    database: u8,
    operation: &Operation,
    args: Args<'_>,
) -> bool {
    let command = &operation.command;
    matches!(command.group, "list" | "sorted-set" | "generic")
        && !command.flags.has(Flags::DENYOOM)
        && command.keys.of(args).any(|key| env.services.blocked.is_awaited(database, key))
}

/// Waits until the clients that are blocked on the keys of a command have taken what is there. In Redis they do so
/// within the push, but here each pop is a write of its own.
pub(in crate::server) async fn hand_off(env: Env<'_>, database: u8, operation: &Operation, args: Args<'_>) {
    let blocked = &env.services.blocked;
    let newest = env.services.blocked.newest();
    let served = async {
        for key in operation.command.keys.of(args).map(Bytes::copy_from_slice) {
            let Some(replica) = env.cluster.replicas.get(env.cluster.shards.group_of(&key)) else { continue };
            loop {
                let name = key.clone();
                let kind = replica.inspect(LOCAL, move |machine| {
                    Some(
                        machine
                            .store()
                            .databases()
                            .find(|(number, _)| *number == database)?
                            .1
                            .get(&name)?
                            .kind(),
                    )
                });
                let awaited = match kind.await {
                    Ok(Some(Kind::List)) => Awaited::List,
                    Ok(Some(Kind::Zset)) => Awaited::SortedSet,
                    _ => break,
                };
                if env.services.pause.is_on()
                    || blocked.oldest(database, &key, &awaited).is_none_or(|id| id > newest)
                {
                    break;
                }
                sleep(YIELD_DELAY).await;
            }
        }
    };
    let _ = tokio::time::timeout(MAX_HAND_OFF, served).await;
}

async fn block(cx: &mut Context<'_>) -> HandlerResult {
    let env = cx.env;
    let args = cx.args;
    let started = Instant::now();
    let operation = op::named(args.get(0));
    let found = operation.and_then(|operation| Some((operation, Wait::of(operation, args)?)));
    let (operation, wait) = found.ok_or_else(|| invalid!("'{}' is not a blocking command", cx.spec.name))?;
    cx.while_connected(env.coordinator.wait_until_ready(operation, args.len() - 1)).await?;
    let group = env.coordinator.accept(cx.caller(), operation, args)?;
    if wait.keys.len() > MAX_KEYS {
        return Err(invalid!("a client can block on at most {MAX_KEYS} keys"));
    }
    let database = cx.session.database;
    let listener = cx.session.endpoints.listener;
    // Consumers that claim after different idle times wait for different entries, so they have separate queues.
    let queue = match (&wait.awaits, min_idle(&wait.awaits, args)) {
        (Awaited::ConsumerGroup(name), Some(idle)) => {
            Awaited::ConsumerGroup([name, &b"\0CLAIM "[..], idle].concat().into())
        }
        (awaits, _) => awaits.clone(),
    };
    let mut call = BlockingCall {
        env,
        operation,
        args: args.from(0).map(Bytes::copy_from_slice).collect(),
        group,
        database,
        listener,
        waiter: env.services.blocked.enqueue(database, wait.keys.iter().map(|key| args.get(*key)), queue),
        awaits: wait.awaits,
        resolved_ids: BTreeMap::new(),
    };
    let reply = match call.first_attempt(cx, &wait.keys).await? {
        None => call.wait(cx, wait.timeout.and_then(|timeout| started.checked_add(timeout))).await?,
        reply => reply,
    };
    match reply {
        Some(reply) => cx.reply.extend_from_slice(&reply),
        None if cx.session.is_closed() => {}
        None => write::null_array(cx.reply),
    }
    Ok(())
}

/// The command's reply; `None` if nothing is available.
type Attempt = Result<Option<Bytes>, RequestError>;

/// What a pop would find.
enum Probe {
    /// The keys with elements; empty if the command would block.
    Ready(Vec<Ready>),
    Error(CommandError),
    /// This node has left the group. The client is woken when another node is known.
    Elsewhere,
}

struct BlockingCall<'a> {
    env: Env<'a>,
    operation: &'static Operation,
    /// Owned, because probes run on the group's thread.
    args: Arc<[Bytes]>,
    group: usize,
    database: u8,
    listener: ListenerKind,
    waiter: Waiter<'a>,
    awaits: Awaited,
    /// The stream IDs that replace `$`, by argument position.
    resolved_ids: BTreeMap<usize, String>,
}

impl BlockingCall<'_> {
    async fn first_attempt(&mut self, cx: &mut Context<'_>, keys: &[usize]) -> Attempt {
        let linearizable = self.env.cluster.settings.read;
        match self.awaits {
            // The command updates the consumer's last-seen time even if it finds nothing.
            Awaited::ConsumerGroup(_) => {
                cx.execute(self.group, self.key(), self.request(cx)).await.map(unless_null)
            }
            Awaited::Stream => {
                let reply = self.read(cx, linearizable).await?;
                if reply.is_none() {
                    self.resolve_last_ids(keys).await?;
                }
                Ok(reply)
            }
            Awaited::List | Awaited::SortedSet => {
                let probe = match self.probe(LOCAL).await? {
                    Probe::Error(_) => self.probe(linearizable).await?,
                    probe => probe,
                };
                self.pop(cx, probe).await
            }
        }
    }

    /// Returns `None` at the deadline, or when the connection closes.
    async fn wait(&self, cx: &mut Context<'_>, deadline: Option<Instant>) -> Attempt {
        let client = Arc::clone(&cx.session.handle);
        let _blocked = client.block();
        // The first attempt of a stream command was already linearizable.
        let mut needs_confirmation = matches!(self.awaits, Awaited::List | Awaited::SortedSet);
        // The probe runs concurrently with wakeups, so the client keeps its place while it awaits the leader.
        let trusted_until = Instant::now() + LOCAL_TRUST;
        let mut confirmation = pin!(async {
            sleep_until(deadline.map_or(trusted_until, |deadline| deadline.min(trusted_until))).await;
            self.probe(self.env.cluster.settings.read).await
        });
        let claims = min_idle(&self.awaits, cx.args).is_some();
        while !client.is_closing() {
            match client.unblocked() {
                Some(Unblock::Timeout) => return Ok(None),
                Some(Unblock::Error) => return Err(RequestError::Unblocked),
                None => {}
            }
            let reply = tokio::select! {
                // A disconnected client must not pop anything.
                biased;
                () = cx.socket.closed_by_peer() => break,
                () = client.interrupt.notified() => None,
                () = self.waiter.woken() => self.retry(cx).await?,
                probe = &mut confirmation, if needs_confirmation => {
                    needs_confirmation = false;
                    self.pop(cx, probe?).await?
                }
                () = until(deadline), if !needs_confirmation => return Ok(None),
                () = sleep(CLAIM_INTERVAL), if claims => {
                    if self.waiter.is_first() { self.retry(cx).await? } else { None }
                }
            };
            if reply.is_some() {
                return Ok(reply);
            }
        }
        cx.session.close();
        Ok(None)
    }

    async fn retry(&self, cx: &mut Context<'_>) -> Attempt {
        let client = Arc::clone(&cx.session.handle);
        if !cx.while_connected(self.env.services.pause.wait(self.operation.is_write(), &client)).await? {
            return Ok(None);
        }
        // The user may have lost its permissions while the client was blocked.
        self.env.services.auth.users.check(cx.session, cx.spec, cx.args)?;
        self.check_route(cx)?;
        if self.awaits == Awaited::Stream {
            // With one key, a value of another type does not end the wait.
            let has_one_key = self.operation.command.keys.of(cx.args).count() == 1;
            return Ok(self
                .read(cx, LOCAL)
                .await?
                .filter(|reply| !(has_one_key && reply.starts_with(b"-WRONGTYPE"))));
        }
        match self.probe(LOCAL).await? {
            // As in Redis, a value of another type at the key does not unblock a pop.
            Probe::Error(_) if !matches!(self.awaits, Awaited::ConsumerGroup(_)) => Ok(None),
            probe => self.pop(cx, probe).await,
        }
    }

    /// Proposes the command if the probe has found an element that is not reserved for an earlier client.
    /// After an attempt without a reply, releasing the claim wakes this client again.
    async fn pop(&self, cx: &mut Context<'_>, probe: Probe) -> Attempt {
        let ready = match probe {
            Probe::Ready(ready) => ready,
            Probe::Error(error) => return Err(error.into()),
            Probe::Elsewhere => return self.check_route(cx).map(|()| None),
        };
        // The user may have lost its permissions while the client was blocked, without this node's knowledge.
        let auth = &self.env.services.auth;
        if !ready.is_empty() {
            cx.while_connected(auth.await_lease(self.env.cluster.settings.request_timeout)).await??;
            auth.users.check(cx.session, cx.spec, cx.args)?;
        }
        let claim = ready.iter().enumerate().find_map(|(index, ready)| {
            Some((index, self.waiter.claim(cx.args.get(ready.position), ready.elements)?))
        });
        let Some((index, _claim)) = claim else { return Ok(None) };
        if cx.socket.closed_by_peer().now_or_never().is_some() {
            return Ok(None);
        }
        // The command pops from its first key with elements, whichever key was claimed.
        if ready.iter().take(index).any(|it| self.waiter.claims(cx.args.get(it.position)) < it.elements) {
            sleep(YIELD_DELAY).await;
            return Ok(None);
        }
        match cx.submit(self.group, self.request(cx)).await {
            Ok(reply) => Ok(unless_null(reply)),
            Err(failure) if failure.is_transient_write() => {
                sleep(RETRY_DELAY).await;
                Ok(None)
            }
            Err(failure) => Err(self.explain(&failure)),
        }
    }

    async fn probe(&self, read: Read) -> Result<Probe, RequestError> {
        let database = self.database;
        let args = Arc::clone(&self.args);
        let now = self.env.cluster.now();
        let Ok(replica) = self.replica() else { return Ok(Probe::Elsewhere) };
        match replica.inspect_values(read, move |machine| machine.database(database, now).probe(&args)).await
        {
            Ok(found) => Ok(found.map_or_else(Probe::Error, Probe::Ready)),
            Err(ReadError::Left) => Ok(Probe::Elsewhere),
            Err(error) => Err(self.explain(&Failure::Read(error))),
        }
    }

    fn replica(&self) -> Result<Arc<Replica>, RequestError> {
        self.env.coordinator.replica(self.group).map_err(|error| self.explain(&Failure::Read(error)))
    }

    /// Executes `XREAD`.
    async fn read(&self, cx: &Context<'_>, read: Read) -> Attempt {
        let Request::Read(_, query) = self.request(cx) else { return Ok(None) };
        let reply = self.replica()?.query(read, query).await;
        reply.map(unless_null).map_err(|error| self.explain(&Failure::Read(error)))
    }

    /// For a blocked `XREAD`, `$` means the last ID at the time of the call. The IDs follow the keys.
    async fn resolve_last_ids(&mut self, keys: &[usize]) -> HandlerResult {
        let database = self.database;
        let args = Arc::clone(&self.args);
        let keys = keys.to_vec();
        let replica = self.replica()?;
        let resolved = replica.inspect_values(LOCAL, move |machine| {
            let pairs = keys.iter().filter_map(|at| Some((args.get(*at)?, at + keys.len())));
            let pairs = pairs.filter(|(_, id)| args.get(*id).is_some_and(|id| id == "$"));
            let resolved =
                pairs.map(|(key, id)| Ok((id, machine.database(database, None).last_stream_id(key)?)));
            resolved.collect::<Result<_, CommandError>>()
        });
        self.resolved_ids = resolved.await.map_err(|error| self.explain(&Failure::Read(error)))??;
        Ok(())
    }

    fn request(&self, cx: &Context<'_>) -> Request {
        let argument = |at| self.resolved_ids.get(&at).map_or_else(|| cx.args.get(at), String::as_bytes);
        self.env.coordinator.encode(cx.caller(), self.operation, (1..cx.args.len()).map(argument))
    }

    /// Fails if the client must now go to another node.
    fn check_route(&self, cx: &Context<'_>) -> HandlerResult {
        self.env
            .coordinator
            .route(cx.caller(), self.operation.command.keys, cx.args, !self.operation.is_write())
            .map(drop)
    }

    /// The first key, for a redirect.
    fn key(&self) -> &[u8] {
        let argument = |at: usize| self.args.get(at).map_or(&[][..], |arg| &arg[..]);
        self.operation.command.keys.positions(self.args.len(), argument).next().map_or(&[], argument)
    }

    fn explain(&self, failure: &Failure) -> RequestError {
        self.env.coordinator.explain_for(failure, self.group, self.key(), self.listener)
    }
}

fn min_idle<'a>(awaits: &Awaited, args: Args<'a>) -> Option<&'a [u8]> {
    Wait::min_idle(args).filter(|_| matches!(awaits, Awaited::ConsumerGroup(_)))
}

fn unless_null(reply: Bytes) -> Option<Bytes> {
    Some(reply).filter(|reply| !matches!(Reply::of(reply), Reply::Null))
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
