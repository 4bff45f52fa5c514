//! One burst of commands of one connection.
//!
//! Consecutive writes become one burst of proposals for each group, consecutive reads one burst of queries. A read
//! waits for the writes before it and a write for the reads before it, so a client sees its commands done in order.

mod burst;
mod turn;

use std::{sync::Arc, time::Instant};

use bytes::BytesMut;

use self::burst::{Burst, Failure, Reply};
pub(super) use self::turn::Turn;
use super::{
    availability,
    commands::{COMMANDS, Context, Row, Run, blocking, find, pubsub, scripts, transaction::Transaction},
    metrics::Alike,
    repeats::Progress,
    sentinel,
    texts::wrong_arity,
    tracking::{choice::Choice, read_keys},
    unknown::{is_http, unknown_command},
};
use crate::{
    commands::Flags,
    machine::operations::{self as op, Operation},
    resp::{Args, is, write},
};

/// So many bytes are kept for putting together the replies that no group gives.
const MAX_IDLE_REPLY_BYTES: usize = 64 << 10;
/// At most this many commands wait for each other.
const MAX_BURST_COMMANDS: usize = 1024;
/// How many keys reads may name at once, unless a single command names more.
const MAX_READ_KEYS: usize = 256;

/// The reply to every command on an [aborted](super::Session::is_aborted) connection.
const ABORTED: &str =
    "LOADING not executed, because it may depend on an earlier command that failed; reconnect and retry";

/// Whether a command changes what later commands of its connection mean.
fn sets_context(row: &Row, args: Args<'_>) -> bool {
    match row.name {
        "client" => ["CACHING", "REPLY", "TRACKING"].iter().any(|name| is(args.get(1), name)),
        name => ["multi", "readonly", "readwrite", "select", "watch"].contains(&name),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Reads,
    Writes,
}

/// Where a command's reply comes from.
#[derive(Debug)]
enum Answer {
    Group(Asked),
    /// The same, but if it has taken nothing the client waits. Always the last of its burst.
    Attempt(Asked),
    /// It waits for `EXEC`.
    Queued,
    /// An error that is known already.
    Refused(String),
}

/// A command whose reply is the next one of its group.
#[derive(Clone, Copy, Debug)]
struct Asked {
    group: usize,
    /// The command's position in the table.
    index: usize,
    /// Its place among the commands that have been found.
    at: usize,
}

/// The commands of one connection that have been read and not answered.
#[derive(Debug)]
pub(super) struct Pipeline {
    kind: Kind,
    burst: Burst,
    /// In the order of the commands.
    asked: Vec<Answer>,
    /// How many of them are answered.
    answered: usize,
    /// How many keys the reads name.
    keys: usize,
    /// A reply in version 3 before it is translated.
    reply: BytesMut,
    /// What the client is to have before it.
    ahead: BytesMut,
    started: Instant,
    progress: Progress,
    transaction: Transaction,
}

impl Pipeline {
    pub(super) fn new(groups: usize) -> Self {
        Self {
            kind: Kind::Reads,
            burst: Burst::new(groups),
            asked: Vec::new(),
            answered: 0,
            keys: 0,
            reply: BytesMut::new(),
            ahead: BytesMut::new(),
            started: Instant::now(),
            progress: Progress::default(),
            transaction: Transaction::default(),
        }
    }

    /// Notes when the commands that follow were read.
    pub(super) fn begin(&mut self) {
        self.started = Instant::now();
    }

    /// The client has all answers and waits: what it sends now does not belong to what it had sent before.
    pub(super) fn end(&mut self) {
        self.progress.end();
    }

    /// How many bytes of commands wait for `EXEC`.
    pub(super) fn queued_bytes(&self) -> usize {
        self.transaction.bytes()
    }

    /// Takes one command in; replies that are there go to the answers. False if these have no room for more: then it has
    /// not been taken. See [`finish`](Self::finish).
    pub(super) async fn take(&mut self, at: usize, turn: &mut Turn<'_>) -> bool {
        let is_complete =
            self.asked.len() >= MAX_BURST_COMMANDS || matches!(self.asked.last(), Some(Answer::Attempt(_)));
        if !turn.answers.have_room() || (is_complete && !self.finish(turn).await) {
            return false;
        }
        // The client may have left while it waited.
        if turn.session.close {
            return true;
        }
        if turn.session.is_aborted {
            self.asked.push(Answer::Refused(ABORTED.into()));
            return true;
        }
        let args = turn.command(at);
        let Some(index) = find(args.get(0)) else {
            if is_http(args.get(0)) {
                tracing::warn!(
                    client = turn.session.id,
                    peer = %turn.session.peer,
                    "this client speaks HTTP, perhaps a web page that attacks through its reader's browser; disconnected"
                );
                turn.session.close = true;
                return true;
            }
            self.transaction.fail();
            turn.shared.metrics.unknown_commands.increment();
            self.asked.push(Answer::Refused(unknown_command(args)));
            return true;
        };
        let row = &COMMANDS[index];
        turn.session.line.note_command(index);
        if !row.takes(args.len()) {
            turn.shared.metrics.commands[index].failed.increment();
            self.asked.push(Answer::Refused(self.transaction.refuse(row, wrong_arity(row.name))));
            return true;
        }
        if !turn.shared.users.are_known() && !row.flags.has(Flags::STALE) {
            let patience = turn.shared.settings.request_timeout.saturating_sub(self.started.elapsed());
            turn.shared.users.become_known(patience).await;
        }
        let is_starting = !turn.shared.users.are_known();
        if let Err(refusal) = turn.shared.users.check(turn.session, index, args) {
            turn.session.is_aborted = is_starting && sets_context(row, args);
            turn.shared.metrics.commands[index].failed.increment();
            self.transaction.fail();
            self.asked.push(Answer::Refused(refusal));
            return true;
        }
        let refusal = sentinel::refusal(turn.session, row)
            .or_else(|| pubsub::refusal(turn.session, row, args))
            .or_else(|| availability::refusal(turn.shared, turn.session, row));
        if let Some(refusal) = refusal {
            turn.shared.metrics.commands[index].failed.increment();
            self.asked.push(Answer::Refused(self.transaction.refuse(row, refusal)));
            return true;
        }
        if turn.session.tracking.is_some() {
            self.track(row, args, turn);
        }
        // Somebody must get in for `CLIENT UNPAUSE`.
        if turn.shared.pause.is_on() && !["auth", "client", "hello"].contains(&row.name) {
            if !self.finish(turn).await {
                return false;
            }
            let may_write = row.changes() || row.name == "exec";
            turn.shared.pause.wait(may_write, || turn.session.line.is_closing()).await;
        }
        if self.transaction.takes(row) {
            turn.shared.show(turn.session, row, args);
            let queued = self.transaction.queue(turn.shared, turn.session, row, args);
            self.asked.push(queued.map_or_else(Answer::Refused, |()| Answer::Queued));
            return true;
        }
        let run = row.run.chosen(turn.shared, args);
        if let Run::Group(operation) = run {
            return self.take_for_group(operation, index, at, Answer::Group, turn).await;
        }
        if row.flags.has(Flags::BLOCKING)
            && self.burst.has_writes()
            && let Some(operation) =
                blocking::early_attempt(turn.shared, turn.session, turn.client.socket(), args)
        {
            return self.take_for_group(operation, index, at, Answer::Attempt, turn).await;
        }
        if !self.finish(turn).await {
            return false;
        }
        self.carry_out(row, run, args, turn).await;
        turn.shared.show(turn.session, row, args);
        self.answer_here(index, args, turn);
        true
    }

    /// Takes in a command that a group carries out, behind others of its kind.
    async fn take_for_group(
        &mut self,
        operation: &Operation,
        index: usize,
        at: usize,
        answer: fn(Asked) -> Answer,
        turn: &mut Turn<'_>,
    ) -> bool {
        let args = turn.command(at);
        let (kind, keys) = if operation.is_write() {
            (Kind::Writes, 0)
        } else {
            (Kind::Reads, operation.command.keys.of(args).count())
        };
        if kind != self.kind || self.keys + keys > MAX_READ_KEYS {
            if !self.finish(turn).await {
                return false;
            }
            self.kind = kind;
        }
        self.keys += keys;
        turn.shared.gate.wait_for_command(operation, args.len(), turn.shared.settings.request_timeout).await;
        turn.shared.show(turn.session, &COMMANDS[index], args);
        let asked = self.ask(operation, args, turn).map(|group| Asked { group, index, at });
        if asked.is_err() {
            turn.shared.metrics.commands[index].failed.increment();
        }
        self.asked.push(asked.map_or_else(Answer::Refused, answer));
        true
    }

    /// Notes what a command reads before it does, for a client that keeps copies of values.
    fn track(&mut self, row: &Row, args: Args<'_>, turn: &mut Turn<'_>) {
        let is_queued = self.transaction.takes(row);
        if is_queued {
            self.transaction.note_reads(turn.session, row, args);
        } else if row.name == "exec" {
            turn.shared.note_reads(turn.session, self.transaction.reads());
        } else if turn.session.tracking.is_some_and(Choice::keeps_reads) {
            turn.shared.note_reads(turn.session, read_keys(row, args));
        }
        if let Some(choice) = turn.session.tracking.as_mut().filter(|_| !is_queued) {
            // What `CLIENT CACHING` says holds for all of a transaction.
            choice.is_exception &= ["client", "multi"].contains(&row.name);
        }
    }

    /// Has this node answer a command; the reply is left in `reply`.
    async fn carry_out(&mut self, row: &Row, run: Run, args: Args<'_>, turn: &mut Turn<'_>) {
        let may_wait = row.flags.has(Flags::BLOCKING);
        if may_wait {
            // The client should have the answers before it now. What is wrong with the socket is found when the rest is written.
            let _ = turn.answers.write_to(turn.client);
        }
        let (resp3, line) = (turn.session.resp3, Arc::clone(&turn.session.line));
        // A copy that a client keeps must not get there behind the news that it has changed.
        let waits_alone = row.flags.has(Flags::READONLY) && turn.session.tracking.is_some();
        let mut context = Context {
            shared: turn.shared,
            session: turn.session,
            args,
            transaction: &mut self.transaction,
            progress: &mut self.progress,
            client: turn.client.socket(),
            reply: &mut self.reply,
            ahead: &mut self.ahead,
        };
        let told = match (run, context.progress.refusal()) {
            (_, Some(refusal)) if !row.flags.has(Flags::STALE) => Err(refusal.to_owned()),
            (Run::Now(run), _) => run(&mut context),
            (Run::Later(run), _) if may_wait && !waits_alone => tokio::select! {
                biased;
                told = run(&mut context) => told,
                () = line.outbox.write_meanwhile(resp3, turn.answers, turn.client) => Ok(()),
            },
            (Run::Later(run), _) => run(&mut context).await,
            (Run::Group(_) | Run::Chosen(_), _) => Ok(()),
        };
        if may_wait {
            // That it has waited does not make it slow.
            self.begin();
        }
        match told {
            Ok(()) if row.changes() => self.progress.change(),
            Ok(()) => {}
            Err(error) => {
                self.reply.clear();
                write::error(&mut self.reply, &self.progress.tell(error));
            }
        }
    }

    /// Adds a command to the burst; returns its group.
    fn ask(&mut self, operation: &Operation, args: Args<'_>, turn: &Turn<'_>) -> Result<usize, String> {
        let (shared, database) = (turn.shared, turn.session.database);
        if let Some(refusal) = self.progress.refusal() {
            return Err(refusal.to_owned());
        }
        shared.admit(operation, args.len() - 1)?;
        let group = shared.group_for(operation.command.keys, args, turn.session, self.kind == Kind::Reads)?;
        match (self.kind, scripts::rights(shared, turn.session, operation)) {
            (Kind::Reads, None) => {
                self.burst.queries[group].push(shared.query(operation, database, args.from(1)));
            }
            (Kind::Writes, None) => {
                self.burst.drafts[group].push(shared.draft_of(turn.session, operation, args.from(1)));
            }
            (Kind::Reads, Some(rights)) => {
                self.burst.queries[group].push(shared.query(&op::ASK_AS, database, rights.and(args.from(1))));
            }
            (Kind::Writes, Some(rights)) => {
                self.burst.drafts[group].push(shared.draft_of(
                    turn.session,
                    &op::RUN_AS,
                    rights.and(args.from(1)),
                ));
            }
        }
        Ok(group)
    }

    fn answer_here(&mut self, index: usize, args: Args<'_>, turn: &mut Turn<'_>) {
        let failed = self.reply.first() == Some(&b'-');
        let elapsed = self.started.elapsed();
        turn.shared.metrics.commands[index].count(failed, elapsed, 1);
        turn.shared.note_if_slow(elapsed, args, turn.session);
        if !self.ahead.is_empty() {
            turn.session.answer(&mut turn.answers.bytes, &std::mem::take(&mut self.ahead));
        }
        turn.answer(&self.reply);
        self.reply.clear();
        if self.reply.capacity() > MAX_IDLE_REPLY_BYTES {
            self.reply = BytesMut::new();
        }
    }

    /// Waits for the replies to all commands taken in, which go to the answers in order. False if these have no room for
    /// all: then it goes on with the others when it is called again.
    pub(super) async fn finish(&mut self, turn: &mut Turn<'_>) -> bool {
        if self.answered == 0 {
            match (&self.asked[..], self.kind) {
                ([], _) => return true,
                // Of a burst of one nothing needs to be put in order.
                (&[Answer::Group(asked)], kind) => {
                    let reply = match kind {
                        Kind::Writes => {
                            self.burst.write_one(turn.shared, &mut self.progress, asked.group).await
                        }
                        Kind::Reads => self.burst.query_one(turn.shared, asked.group).await,
                    };
                    let failed = self.tell(reply, asked, turn);
                    let elapsed = self.started.elapsed();
                    turn.shared.metrics.commands[asked.index].count(failed, elapsed, 1);
                    turn.shared.note_if_slow(elapsed, turn.command(asked.at), turn.session);
                    self.asked.clear();
                    self.keys = 0;
                    return true;
                }
                (_, Kind::Writes) => self.burst.write(turn.shared, &mut self.progress).await,
                (_, Kind::Reads) => {
                    for (group, queries) in turn.shared.groups.iter().zip(&self.burst.queries) {
                        turn.shared.count_forwarded(group, queries.len());
                    }
                    self.burst.query(turn.shared).await;
                }
            }
        }
        self.answer(turn).await
    }

    async fn answer(&mut self, turn: &mut Turn<'_>) -> bool {
        let shared = turn.shared;
        let mut elapsed = self.started.elapsed();
        let mut alike = Alike::default();
        while self.answered < self.asked.len() && turn.answers.have_room() {
            let asked = match &mut self.asked[self.answered] {
                &mut Answer::Attempt(Asked { group, index, at }) if self.burst.skip_miss(group) => {
                    // The commands before it count now, not when the wait is over.
                    alike.count(shared, elapsed);
                    let (row, args) = (&COMMANDS[index], turn.command(at));
                    self.carry_out(row, row.run.chosen(shared, args), args, turn).await;
                    self.answer_here(index, args, turn);
                    self.answered += 1;
                    continue;
                }
                Answer::Group(asked) | Answer::Attempt(asked) => *asked,
                Answer::Queued => {
                    turn.answer(b"+QUEUED\r\n");
                    self.answered += 1;
                    continue;
                }
                Answer::Refused(error) => {
                    let error = std::mem::take(error);
                    self.refuse(error, turn);
                    self.answered += 1;
                    continue;
                }
            };
            if self.burst.has_more_to_read(asked.group) {
                alike.count(shared, elapsed);
                self.burst.query(shared).await;
                elapsed = self.started.elapsed();
            }
            let reply = self.burst.next_reply(asked.group);
            let failed = self.tell(reply, asked, turn);
            shared.note_if_slow(elapsed, turn.command(asked.at), turn.session);
            if (alike.index, alike.failed) != (asked.index, failed) {
                alike.count(shared, elapsed);
                alike = Alike { index: asked.index, failed, commands: 0 };
            }
            alike.commands += 1;
            self.answered += 1;
        }
        alike.count(shared, elapsed);
        if self.answered < self.asked.len() {
            return false;
        }
        self.asked.clear();
        self.answered = 0;
        self.keys = 0;
        true
    }

    /// Writes a reply; says whether the command has failed.
    fn tell(&mut self, reply: Reply, asked: Asked, turn: &mut Turn<'_>) -> bool {
        let error = match reply {
            Ok(reply) => {
                turn.answer(&reply);
                return reply.first() == Some(&b'-');
            }
            Err(Failure::Told(error) | Failure::NotNow(error)) => error,
            Err(Failure::Leaving) => {
                let mut keys = COMMANDS[asked.index].keys.of(turn.command(asked.at));
                turn.shared.leaving(asked.group, keys.next().unwrap_or_default(), turn.session.door)
            }
        };
        self.refuse(error, turn);
        true
    }

    fn refuse(&mut self, error: String, turn: &mut Turn<'_>) {
        let len = turn.answers.bytes.len();
        write::error(&mut turn.answers.bytes, &self.progress.tell(error));
        turn.session.mute(&mut turn.answers.bytes, len);
    }
}
