//! Transactions: `MULTI`, what is queued behind it, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`.
//!
//! The queue belongs to the connection. `EXEC` makes one command of it, so that a transaction has one place in the log and
//! one outcome, whichever node the client talks to and whatever becomes of the leader. What is watched is remembered by its
//! revision and goes along: a transaction happens only if none has changed.

use bytes::{BufMut, Bytes, BytesMut};

use super::{ALWAYS, Context, Flags, Keys, Row, Run, Told, databases, scripts};
use crate::{
    machine::{
        codec::{self, Facts},
        operations::{self as op, Operation},
    },
    resp::{Args, Parser, Value, value as reply, write},
    server::{
        Session, Shared,
        groups::value,
        routing::CROSS_SLOT,
        texts::ok,
        tracking::{choice::Choice, read_keys},
    },
};

const fn row(name: &'static str, arity: isize, run: Run, summary: &'static str) -> Row {
    Row::new(name, arity, ALWAYS.and(Flags::FAST).and(Flags::NOSCRIPT), run, summary).group("transactions")
}

pub(super) const ROWS: &[Row] = &[
    row("discard", 1, Run::Now(discard), "Ends a transaction without carrying it out"),
    Row::new(
        "exec",
        1,
        ALWAYS.and(Flags::NOSCRIPT),
        Run::Later(|cx| Box::pin(exec(cx))),
        "Carries out a transaction",
    )
    .group("transactions"),
    row(
        "multi",
        1,
        Run::Later(|cx| Box::pin(multi(cx))),
        "Begins a transaction: what follows waits for EXEC",
    ),
    row("unwatch", 1, Run::Now(unwatch), "Ends WATCH"),
    row(
        "watch",
        -2,
        Run::Later(|cx| Box::pin(watch(cx))),
        "Has the next EXEC do nothing if one of the keys has changed",
    )
    .keys(Keys::ALL),
];

/// What is carried out at once behind `MULTI` too.
const NEVER_QUEUED: [&str; 6] = ["discard", "exec", "multi", "quit", "reset", "watch"];

/// How many bytes a transaction may have: less than a command on the log.
const MAX_BYTES: usize = 15 << 20;
/// How many commands a transaction may have, and how many keys it may watch.
const MAX_COUNT: usize = 64 << 10;

const TOO_LARGE: &str = "ERR the transaction is too large; divide it";

/// What is to be done at `EXEC`.
#[derive(Debug)]
enum Queued {
    /// By the group, in the form of the log.
    Group(Bytes),
    /// By this node: the command as the client sent it.
    Here(Run, BytesMut),
}

/// A key that must not change.
#[derive(Debug)]
struct Watched {
    group: usize,
    database: u8,
    key: Bytes,
    revision: i64,
}

/// A connection's transaction.
#[derive(Debug, Default)]
pub(in crate::server) struct Transaction {
    is_open: bool,
    /// A command could not be queued: nothing may happen.
    is_broken: bool,
    queued: Vec<Queued>,
    writes: bool,
    /// What the user could do when the first command was queued.
    rights: Option<String>,
    /// The group of all keys, and the first of these.
    place: Option<(usize, Bytes)>,
    watched: Vec<Watched>,
    /// The keys that are read, if the client keeps copies of values.
    reads: Vec<Bytes>,
    /// What a queued `SELECT` selects for those behind it.
    database: Option<u8>,
    /// Whether a queued command changes the database or the user for the commands after `EXEC`.
    sets_context: bool,
    bytes: usize,
}

impl Transaction {
    /// How much memory it takes.
    pub(in crate::server) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The client is told of an error instead of `QUEUED`.
    pub(in crate::server) fn fail(&mut self) {
        self.is_broken = self.is_open;
    }

    /// Whether a command waits for `EXEC`.
    pub(in crate::server) fn takes(&self, row: &Row) -> bool {
        self.is_open && !NEVER_QUEUED.contains(&row.name)
    }

    /// What the client is told of a command that is refused for this reason. An `EXEC` like that ends the transaction, and
    /// watches no keys any more.
    pub(in crate::server) fn refuse(&mut self, row: &Row, error: String) -> String {
        if row.name == "exec" {
            self.reset();
            return error.replacen("ERR", "EXECABORT Transaction discarded because of:", 1);
        }
        self.fail();
        error
    }

    pub(in crate::server) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Queues a command; an error is the client's, and spoils the transaction.
    pub(in crate::server) fn queue(
        &mut self,
        shared: &Shared,
        session: &Session,
        row: &Row,
        args: Args<'_>,
    ) -> Told {
        let queued = row.check_subcommand(args).and_then(|()| self.prepared(shared, session, row, args));
        self.is_broken |= queued.is_err();
        let queued = queued?;
        self.bytes += match &queued {
            Queued::Group(bytes) => bytes.len(),
            Queued::Here(_, bytes) => bytes.len(),
        };
        if self.bytes > MAX_BYTES || self.queued.len() >= MAX_COUNT {
            self.is_broken = true;
            self.queued = Vec::new();
            return Err(TOO_LARGE.into());
        }
        self.queued.push(queued);
        self.rights.get_or_insert_with(|| session.access.permissions().unwrap_or_default());
        Ok(())
    }

    /// Notes what a command that is queued will read, if the client keeps it.
    pub(in crate::server) fn note_reads(&mut self, session: &Session, row: &Row, args: Args<'_>) {
        if session.tracking.is_some_and(Choice::keeps_reads) {
            let before = self.reads.len();
            self.reads.extend(read_keys(row, args).map(Bytes::copy_from_slice));
            self.bytes += self.reads[before..].iter().map(Bytes::len).sum::<usize>();
        }
    }

    /// The keys that it reads.
    pub(in crate::server) fn reads(&self) -> impl Iterator<Item = &[u8]> {
        self.reads.iter().map(|key| &key[..])
    }

    fn prepared(
        &mut self,
        shared: &Shared,
        session: &Session,
        row: &Row,
        args: Args<'_>,
    ) -> Result<Queued, String> {
        let Some(operation) = operation(shared, row, args) else {
            if row.flags.has(Flags::READONLY | Flags::WRITE | Flags::ADMIN) {
                return Err(format!("ERR '{}' cannot be part of a transaction", row.name));
            }
            if row.name == "select" {
                // A `SELECT` that is going to fail leaves the commands after it in their database.
                let database = databases::database(args.get(1)).ok().filter(|_| !shared.is_cluster());
                self.database = database.or(self.database);
            }
            self.sets_context |= ["auth", "hello", "select"].contains(&row.name);
            let mut bytes = BytesMut::new();
            write::command(&mut bytes, &args.from(0).collect::<Vec<_>>());
            return Ok(Queued::Here(row.run, bytes));
        };
        shared.admit(operation, args.len() - 1)?;
        let keys = operation.command.keys;
        let group = shared.group_for(keys, args, session, false)?;
        match &self.place {
            Some((place, _)) if *place != group => return Err(CROSS_SLOT.into()),
            Some(_) => {}
            None => {
                let first = keys.of(args).next().unwrap_or_default();
                self.place = Some((group, Bytes::copy_from_slice(first)));
            }
        }
        self.writes |= operation.is_write();
        let facts = Facts { database: self.database.unwrap_or(session.database), ..Facts::default() };
        let operands = args.from(1);
        let command = match scripts::rights(shared, session, operation) {
            None => codec::encoded_with(facts, 0, operation.code, operands),
            Some(rights) => {
                let run = if operation.is_write() { op::RUN_AS } else { op::ASK_AS };
                codec::encoded_with(facts, 0, run.code, rights.and(operands))
            }
        };
        Ok(Queued::Group(command.freeze()))
    }

    async fn execute(self, cx: &mut Context<'_>) -> Told {
        if let Some(refusal) = cx.progress.refusal() {
            return Err(refusal.to_owned());
        }
        if self.is_broken {
            return Err("EXECABORT Transaction discarded because of previous errors.".into());
        }
        if self
            .rights
            .as_ref()
            .is_some_and(|rights| *rights != cx.session.access.permissions().unwrap_or_default())
        {
            return Err("EXECABORT Transaction discarded because the user's rights have changed.".into());
        }
        let place = self.place.clone().or_else(|| {
            let first = self.watched.first()?;
            Some((first.group, first.key.clone()))
        });
        let Some((group, key)) = place else {
            return self.answer(b"", cx).await;
        };
        if self.watched.iter().any(|watched| watched.group != group) {
            return Err(CROSS_SLOT.into());
        }
        let answer = self.ask(group, &key, cx).await?;
        match answer.first() {
            Some(b'*') => {
                let header = answer.windows(2).position(|pair| pair == b"\r\n").map_or(0, |end| end + 2);
                self.answer(&answer[header..], cx).await
            }
            Some(b'_') => {
                write::null_array(cx.reply);
                Ok(())
            }
            _ => {
                cx.reply.put_slice(&answer);
                Ok(())
            }
        }
    }

    /// Has the group carry out what it is to do.
    async fn ask(&self, group: usize, key: &[u8], cx: &mut Context<'_>) -> Result<Bytes, String> {
        let shared = cx.shared;
        let count = self.watched.len().to_string();
        let numbers =
            self.watched.iter().map(|watched| [watched.database.to_string(), watched.revision.to_string()]);
        let numbers: Vec<_> = numbers.collect();
        let mut operands = vec![count.as_bytes()];
        for (watched, [database, revision]) in self.watched.iter().zip(&numbers) {
            operands.extend([database.as_bytes(), &watched.key, revision.as_bytes()]);
        }
        operands.extend(self.queued.iter().filter_map(|queued| match queued {
            Queued::Group(command) => Some(&command[..]),
            Queued::Here(..) => None,
        }));
        if !self.writes {
            let query = shared.query(&op::EXEC_READ, 0, operands);
            return shared.ask(group, shared.settings.read, query).await;
        }
        let draft = shared.draft_of(cx.session, &op::EXEC, operands);
        cx.write(group, key, draft).await
    }

    /// Writes the replies to all commands: the group's, which are here, and between them those of this node.
    async fn answer(&self, mut replies: &[u8], cx: &mut Context<'_>) -> Told {
        write::array(cx.reply, self.queued.len());
        for queued in &self.queued {
            match queued {
                Queued::Group(_) => {
                    let bytes = reply::first_bytes(replies).ok_or("ERR incomplete reply")?;
                    let (reply, rest) = replies.split_at(bytes);
                    if cx.session.resp3 {
                        write::version_3(cx.reply, reply);
                    } else {
                        cx.reply.put_slice(reply);
                    }
                    replies = rest;
                }
                Queued::Here(run, command) => {
                    let (mut parser, mut buffer) = (Parser::default(), command.clone());
                    // It was written here.
                    if parser.parse(&mut buffer).is_ok() && !parser.is_empty() {
                        answer_here(*run, parser.command(0, &buffer), cx).await;
                    }
                }
            }
        }
        Ok(())
    }
}

/// What the state machine carries out of a command: it may be one that the server answers otherwise, for all groups.
fn operation(shared: &Shared, row: &Row, args: Args<'_>) -> Option<&'static Operation> {
    let is_for_one_group = shared.groups.len() == 1 || row.keys != Keys::NONE;
    match row.run.chosen(shared, args) {
        Run::Group(operation) => Some(operation),
        // Here a message has its place behind the group's commands, and its receivers are counted.
        _ if row.flags.has(Flags::PUBSUB) => None,
        _ if is_for_one_group => op::named(row.name.as_bytes()),
        _ => None,
    }
}

/// Writes the reply to a command that this node answers.
async fn answer_here(run: Run, args: Args<'_>, cx: &mut Context<'_>) {
    let mut reply = BytesMut::new();
    let mut inner = Context {
        shared: cx.shared,
        session: cx.session,
        args,
        transaction: cx.transaction,
        progress: cx.progress,
        client: cx.client,
        reply: &mut reply,
        ahead: cx.ahead,
    };
    let told = match run {
        Run::Now(run) => run(&mut inner),
        Run::Later(run) => run(&mut inner).await,
        Run::Group(_) | Run::Chosen(_) => Ok(()),
    };
    match told {
        Ok(()) => cx.reply.unsplit(reply),
        Err(error) => write::error(cx.reply, &error),
    }
}

async fn multi(cx: &mut Context<'_>) -> Told {
    if cx.transaction.is_open {
        return Err("ERR MULTI calls can not be nested".into());
    }
    cx.transaction.is_open = true;
    let gate = &cx.shared.gate;
    // A command of it may need to know what time it is.
    gate.wait_for_command(&op::EXEC, 1, cx.shared.settings.request_timeout).await;
    // While the nodes do not all know transactions, all of it is refused.
    if let Some(refusal) = gate.refusal("multi", &op::EXEC) {
        cx.transaction.is_broken = true;
        return Err(refusal);
    }
    ok(cx.reply);
    Ok(())
}

async fn exec(cx: &mut Context<'_>) -> Told {
    if !cx.transaction.is_open {
        return Err("ERR EXEC without MULTI".into());
    }
    let transaction = std::mem::take(cx.transaction);
    let sets_context = transaction.sets_context;
    transaction.execute(cx).await.inspect_err(|_| cx.session.is_aborted |= sets_context)
}

fn discard(cx: &mut Context<'_>) -> Told {
    if !cx.transaction.is_open {
        return Err("ERR DISCARD without MULTI".into());
    }
    cx.transaction.reset();
    ok(cx.reply);
    Ok(())
}

async fn watch(cx: &mut Context<'_>) -> Told {
    if cx.transaction.is_open {
        return Err("ERR WATCH inside MULTI is not allowed".into());
    }
    // A transaction that is already on its way must not run unguarded. Only `CROSSSLOT` would fail in Redis too.
    add_watched_keys(cx).await.inspect_err(|error| cx.session.is_aborted = error != CROSS_SLOT)
}

async fn add_watched_keys(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, transaction, session, .. } = cx;
    let group = shared.group_for(Keys::ALL, *args, session, false)?;
    let bytes = transaction.bytes + args.from(1).map(<[u8]>::len).sum::<usize>();
    if bytes > MAX_BYTES || transaction.watched.len() + args.len() > MAX_COUNT {
        return Err(TOO_LARGE.into());
    }
    for key in args.from(1) {
        let query = shared.query(&op::REVISION, cx.session.database, [key]);
        let answer = shared.ask(group, shared.settings.read, query).await?;
        let Value::Integer(revision) = value(&answer)? else {
            return Err("ERR unexpected revision".into());
        };
        let (database, key) = (cx.session.database, Bytes::copy_from_slice(key));
        transaction.bytes += key.len();
        transaction.watched.push(Watched { group, database, key, revision });
    }
    ok(cx.reply);
    Ok(())
}

fn unwatch(cx: &mut Context<'_>) -> Told {
    // Behind `MULTI` it is queued, so here a transaction has nothing but what it watches.
    cx.transaction.reset();
    ok(cx.reply);
    Ok(())
}
