//! Commands that wait until there is something for them, such as `BLPOP`.
//!
//! Only this node knows who waits, not the replicated state: there such a command [does at once what it
//! can](crate::machine::operations::blocking), and answers a null if that is nothing. A client that gets nothing
//! [watches](crate::server::events) its keys, which costs nothing. When this node has applied a write to one of them, it looks again,
//! at this node's copy, and only if there is something for it the command is proposed.
//!
//! No element is lost, and none is given to two clients:
//!
//! - It leaves its key by one entry of the log, whose answer goes to the client that asked. What the copy had shown was only a reason to
//!   ask: if others were quicker the answer is a null, and the client waits on.
//! - If a leader is lost with the entry, the [writer](crate::server::writer) proposes it again under the same number, so it has one
//!   effect. What certainly did not happen is tried again while the client waits; if the outcome stays unknown, the client is told.
//! - Nothing is proposed for a client that has left. If it leaves later, or its node dies with the answer, the element is gone, as in
//!   Redis; `BLMOVE` and `XREADGROUP` keep it where others find it.
//! - No write is missed. The keys are watched before the first look, a snapshot that replaces the state wakes everybody, and nobody is
//!   told that there is nothing before a linearizable look has shown it. The leader has no part in a wait, so it goes on when another
//!   node leads.
//! - A node that stops or becomes [unavailable](crate::server::availability) closes the connections of blocked
//!   clients. One that leaves only their group replies with an error.
//!
//! Every operation with [`Flags::BLOCKING`](crate::commands::Flags::BLOCKING) is carried out so.

use std::{
    collections::BTreeMap,
    future::{pending, ready},
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{BufMut, Bytes};
use futures_util::FutureExt as _;
use paxos::{ProposeError, ReadError, Slot, node::Read};
use tokio::{
    net::TcpStream,
    time::{sleep, sleep_until},
};

use super::{Context, Run, Told, find};
use crate::{
    machine::operations::{
        self as op, Operation,
        blocking::{awaited, patience},
    },
    net::ListenerKind as Door,
    resp::{Args, Value, is, write},
    server::{
        Session, Shared,
        events::{Interest, Watch},
        groups::value,
        waits::{Unblock, gone},
        writer::{Draft, WriteError},
    },
};

/// What carries such a command out.
pub(super) fn run(_: &Shared, args: Args<'_>) -> Run {
    match op::named(args.get(0)) {
        Some(operation) if patience(args).is_none() => Run::Group(operation),
        _ => Run::Later(|cx| Box::pin(carry_out(cx))),
    }
}

/// The operation of a command that takes something, if it may be tried along with the writes before it in a pipeline, which saves it a
/// commit of its own. It must not overtake clients that wait already, nor wait for a leader there: nobody would see its client leave.
pub(in crate::server) fn early_attempt(
    shared: &Shared,
    session: &Session,
    client: &TcpStream,
    args: Args<'_>,
) -> Option<&'static Operation> {
    // `XREADGROUP` would be proposed twice before it waits.
    let operation =
        op::named(args.get(0)).filter(|found| found.is_write() && found.code != op::XREADGROUP.code)?;
    let mut keys = awaited(operation.command.keys, args.len(), |at| args.get(at));
    let is_first = keys.all(|at| !shared.watches.is_awaited(session.database, args.get(at)));
    let group = shared.group_for(operation.command.keys, args, session, false).ok()?;
    let has_leader = shared.groups[group].leader().borrow().is_some();
    (is_first && has_leader && gone(client).now_or_never().is_none()).then_some(operation)
}

async fn carry_out(cx: &mut Context<'_>) -> Told {
    let (shared, args, began) = (cx.shared, cx.args, Instant::now());
    let operation = op::named(args.get(0)).ok_or("ERR unknown command")?;
    shared.gate.wait_for_command(operation, args.len(), shared.settings.request_timeout).await;
    shared.admit(operation, args.len() - 1)?;
    let (database, door) = (cx.session.database, cx.session.door);
    let mut waiter = Waiter { shared, database, door, operation, args, ends: BTreeMap::new(), group: 0 };
    waiter.group = waiter.find_group(cx)?;
    let keys = awaited(operation.command.keys, args.len(), |at| args.get(at));
    let keys: Vec<_> = keys.map(|at| args.get(at)).take(MAX_KEYS + 1).collect();
    if keys.len() > MAX_KEYS {
        return Err(format!("ERR a client may wait for up to {MAX_KEYS} keys"));
    }
    let watch = shared.watch_keys(cx.session.database, keys, waiter.interest());
    let answer = match waiter.first(cx, &watch).await? {
        None => {
            // Without a time it waits for ever.
            let patience = patience(args).filter(|patience| !patience.is_zero());
            waiter.wait(cx, &watch, patience.and_then(|patience| began.checked_add(patience))).await?
        }
        answer => answer,
    };
    match answer {
        Some(answer) => cx.reply.put_slice(&answer),
        // Nobody is told anything.
        None if cx.session.close => {}
        None => write::null_array(cx.reply),
    }
    Ok(())
}

/// As far as this node has got: what it has once read linearizably is never taken back.
const HERE: Read = Read::Stale { at_least: Slot::ZERO };

/// A pause between two attempts while nobody leads, or too much is open.
const AGAIN: Duration = Duration::from_millis(50);

/// A client that finds nothing to take waits, as what was just stored is news here in a moment. After so long, or when its time is over,
/// the leader is asked: a node that is cut off would have its clients wait in vain.
const MAX_DOUBT: Duration = Duration::from_millis(100);

/// For so many keys one client may wait: each takes some hundred bytes.
const MAX_KEYS: usize = 10_000;

/// A client that may have to wait, and its command.
struct Waiter<'a> {
    shared: &'a Shared,
    database: u8,
    door: Door,
    operation: &'static Operation,
    args: Args<'a>,
    /// What stands for those that mean the end of a stream, which is another one later.
    ends: BTreeMap<usize, String>,
    group: usize,
}

/// What a command that takes something would find.
enum Found {
    Nothing,
    /// The places of keys among the arguments, and how many elements each of them has.
    Elements(Vec<(usize, usize)>),
    Error(String),
    /// This node has left the group. The client is called when it is known where it should wait.
    Elsewhere,
}

impl Waiter<'_> {
    /// The group of the keys; an error tells the client to go elsewhere.
    fn find_group(&self, cx: &Context<'_>) -> Result<usize, String> {
        let only_reads = !self.operation.is_write();
        cx.shared.group_for(self.operation.command.keys, self.args, cx.session, only_reads)
    }

    fn is_in_group(&self) -> bool {
        self.operation.code == op::XREADGROUP.code
    }

    fn interest(&self) -> Interest {
        match self.operation.command.group {
            "list" => Interest::Elements,
            "sorted-set" => Interest::Members,
            _ if self.is_in_group() => {
                let option = self.args.from(1).position(|word| is(word, "GROUP")).unwrap_or_default();
                Interest::GroupEntries(Bytes::copy_from_slice(self.args.get(option + 2)))
            }
            _ => Interest::Entries,
        }
    }

    /// The answer, if there is something for it at once.
    async fn first(&mut self, cx: &mut Context<'_>, watch: &Watch<'_>) -> Result<Option<Bytes>, String> {
        let fresh = cx.shared.settings.read;
        if self.is_in_group() {
            // A consumer counts as seen, though there is nothing for it.
            return cx.write(self.group, self.args.get(1), self.draft(cx)).await.map(unless_null);
        }
        if !self.operation.is_write() {
            let answer = self.read(fresh).await?;
            if answer.is_none() {
                self.fix_ends().await?;
            }
            return Ok(answer);
        }
        // Where there is something, this node knows it as a rule, or hears of it in a moment.
        let found = match self.look(HERE).await? {
            Found::Error(_) => self.look(fresh).await?,
            found => found,
        };
        self.take(cx, watch, found).await
    }

    /// The answer, or nothing if the time is over or the connection is to end.
    async fn wait(
        &self,
        cx: &mut Context<'_>,
        watch: &Watch<'_>,
        deadline: Option<Instant>,
    ) -> Result<Option<Bytes>, String> {
        let line = Arc::clone(&cx.session.line);
        let waiting = line.wait.begin();
        // Others have been asked already whether there is something to read, or for a group.
        let mut is_in_doubt = self.operation.is_write() && !self.is_in_group();
        // Goes on beside the rest: who waits for the leader must not lose its turn to those behind it.
        let latest = Instant::now() + MAX_DOUBT;
        let mut asked = pin!(async {
            sleep_until(deadline.map_or(latest, |deadline| deadline.min(latest)).into()).await;
            self.look(self.shared.settings.read).await
        });
        loop {
            if line.is_closing() {
                break;
            }
            match waiting.unblocked() {
                Some(Unblock::Timeout) => return Ok(None),
                Some(Unblock::Error) => return Err("UNBLOCKED client unblocked via CLIENT UNBLOCK".into()),
                None => {}
            }
            tokio::select! {
                // Who has gone takes nothing.
                biased;
                () = gone(cx.client) => break,
                () = waiting.called() => {}
                () = watch.changed() => {
                    let answer = self.again(cx, watch).await?;
                    if answer.is_some() {
                        return Ok(answer);
                    }
                }
                found = &mut asked, if is_in_doubt => {
                    is_in_doubt = false;
                    let answer = self.take(cx, watch, found?).await?;
                    if answer.is_some() {
                        return Ok(answer);
                    }
                }
                () = until(deadline), if !is_in_doubt => return Ok(None),
            }
        }
        cx.session.close = true;
        Ok(None)
    }

    /// The answer, if there is something for it since this node has applied more.
    async fn again(&self, cx: &mut Context<'_>, watch: &Watch<'_>) -> Result<Option<Bytes>, String> {
        cx.shared.pause.wait(self.operation.is_write(), || cx.session.line.is_closing()).await;
        // The user may have lost its permissions while the client was blocked.
        let index = find(self.args.get(0)).ok_or("ERR unknown command")?;
        cx.shared.users.check(cx.session, index, self.args)?;
        self.find_group(cx)?;
        if !self.operation.is_write() {
            return self.read(HERE).await;
        }
        match self.look(HERE).await? {
            // That a key has come to hold something else is no news to who waits for a list.
            Found::Error(_) if !self.is_in_group() => Ok(None),
            found => self.take(cx, watch, found).await,
        }
    }

    fn operands(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let argument = |at| self.ends.get(&at).map_or_else(|| self.args.get(at), String::as_bytes);
        (1..self.args.len()).map(argument)
    }

    fn draft(&self, cx: &Context<'_>) -> Draft {
        cx.shared.draft_of(cx.session, self.operation, self.operands())
    }

    async fn ask<'k>(
        &self,
        read: Read,
        operation: &Operation,
        operands: impl IntoIterator<Item = &'k [u8], IntoIter: Clone>,
    ) -> Result<Bytes, ReadError> {
        let query = self.shared.query(operation, self.database, operands);
        self.shared.groups[self.group].query(read, query).await
    }

    fn told(&self, error: &ReadError) -> String {
        self.shared.told_of_read(error, self.group, self.args.get(1), self.door)
    }

    async fn read(&self, read: Read) -> Result<Option<Bytes>, String> {
        let answer = self.ask(read, self.operation, self.operands()).await;
        answer.map(unless_null).map_err(|error| self.told(&error))
    }

    async fn look(&self, read: Read) -> Result<Found, String> {
        let answer = match self.ask(read, &op::ATTEMPT, self.args.from(0)).await {
            Err(ReadError::Left) => return Ok(Found::Elsewhere),
            answer => answer.map_err(|error| self.told(&error))?,
        };
        Ok(match value(&answer) {
            Err(error) => Found::Error(error),
            Ok(Value::Array(found)) => {
                let pair = |pair: &[Value]| match pair {
                    [Value::Integer(at), Value::Integer(count)] => Some((*at as usize, *count as usize)),
                    _ => None,
                };
                Found::Elements(found.chunks(2).filter_map(pair).collect())
            }
            Ok(_) => Found::Nothing,
        })
    }

    /// Has the command proposed if it finds something that is not for others who were here before.
    async fn take(
        &self,
        cx: &mut Context<'_>,
        watch: &Watch<'_>,
        found: Found,
    ) -> Result<Option<Bytes>, String> {
        let keys = match found {
            Found::Nothing => return Ok(None),
            Found::Elsewhere => return self.find_group(cx).map(|_| None),
            Found::Error(error) => return Err(error),
            Found::Elements(keys) => keys,
        };
        let free = keys.into_iter().find_map(|(at, elements)| watch.take(self.args.get(at), elements));
        let Some(_taking) = free else { return Ok(None) };
        tokio::select! {
            biased;
            () = gone(cx.client) => return Ok(None),
            () = ready(()) => {}
        }
        match cx.propose(self.group, self.draft(cx)).await {
            Ok(answer) => Ok(unless_null(answer)),
            Err(WriteError::Proposal(ProposeError::Expired | ProposeError::Overloaded { .. })) => {
                // It did not happen. What this client was about to take is still its own, so it is called again.
                sleep(AGAIN).await;
                Ok(None)
            }
            Err(error) => Err(cx.shared.told(&error, self.group, self.args.get(1), cx.session.door)),
        }
    }

    /// To an `XREAD` that waits `$` means the entry that is the last one now, whatever comes later.
    async fn fix_ends(&mut self) -> Told {
        let args = self.args;
        let keys: Vec<usize> = self.operation.command.keys.places(args.len(), |at| args.get(at)).collect();
        let ids = keys.iter().map(|at| at + keys.len());
        let ends: Vec<(usize, usize)> =
            keys.iter().copied().zip(ids).filter(|(_, id)| args.get(*id) == b"$").collect();
        if ends.is_empty() {
            return Ok(());
        }
        let streams = ends.iter().map(|(key, _)| args.get(*key));
        let last = self.ask(HERE, &op::XLAST, streams).await.map_err(|error| self.told(&error))?;
        if let Value::Array(last) = value(&last)? {
            self.ends = ends.into_iter().zip(last).map(|((_, id), last)| (id, last.to_text())).collect();
        }
        Ok(())
    }
}

/// Whether this is the answer of a command that has found nothing.
pub(in crate::server) fn is_null(answer: &[u8]) -> bool {
    matches!(answer, b"_\r\n" | b"*-1\r\n")
}

fn unless_null(answer: Bytes) -> Option<Bytes> {
    Some(answer).filter(|answer| !is_null(answer))
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => pending().await,
    }
}
