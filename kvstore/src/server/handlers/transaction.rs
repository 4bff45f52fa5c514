//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! The queue belongs to the connection. `EXEC` turns it into one command, so a transaction has one log entry
//! and one outcome, whichever node the client uses and whatever happens to the leader. The revisions of the
//! watched keys are part of that command, which is executed only if none has changed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kvstore_engine::{Flags, Keys, Operation, Reply, codec, database_index, op};
use tokio::time::Instant;

use super::scripting::count_subscribers;
use crate::{
    coordinator::{Caller, Coordinator, Request, RequestError, invalid},
    resp::{Args, Parser, is, write},
    server::{
        context::{ALWAYS, Context, Env, HandlerResult, Row, Run, run_async},
        pause,
        transaction::{Phase, Queued, Transaction, WatchedKey},
    },
    services::{
        catalog::{CommandSpec, Traits},
        clients::Session,
    },
};

const fn row(name: &'static str, arity: isize, flags: Flags, run: Run, summary: &'static str) -> Row {
    Row::new(name, arity, ALWAYS.and(Flags::NOSCRIPT).and(flags), run, summary).group("transactions")
}

const BEGINS: Traits = Traits::NOT_QUEUED.and(Traits::SETS_CONTEXT);

pub(super) const ROWS: &[Row] = &[
    row("discard", 1, Flags::FAST, Run::Sync(discard), "Discards a transaction").traits(Traits::NOT_QUEUED),
    row("exec", 1, Flags::NONE, run_async!(exec), "Executes a transaction")
        .traits(Traits::NOT_QUEUED.and(Traits::EXECUTES_QUEUE)),
    row("multi", 1, Flags::FAST, run_async!(multi), "Starts a transaction")
        .traits(BEGINS.and(Traits::KEEPS_CACHING).and(Traits::INDEPENDENT)),
    row("unwatch", 1, Flags::FAST, Run::Sync(unwatch), "Forgets the watched keys"),
    row("watch", -2, Flags::FAST, run_async!(watch), "Makes the next EXEC fail if one of the keys changes")
        .traits(BEGINS)
        .keys(Keys::ALL),
];

async fn multi(cx: &mut Context<'_>) -> HandlerResult {
    if cx.local.transaction.phase != Phase::Idle {
        return Err(invalid!("MULTI calls can not be nested"));
    }
    cx.local.transaction.phase = Phase::Queueing;
    cx.while_connected(cx.env.coordinator.wait_until_ready(&op::EXEC, 0)).await?;
    // The transaction stays open, so that the commands after `MULTI` are not executed on their own.
    cx.env.coordinator.check_version("multi", op::EXEC.since).inspect_err(|_| cx.local.transaction.fail())?;
    cx.ok()
}

fn discard(cx: &mut Context<'_>) -> HandlerResult {
    if cx.local.transaction.phase == Phase::Idle {
        return Err(invalid!("DISCARD without MULTI"));
    }
    unwatch(cx)
}

/// Inside `MULTI` this command is queued, so here the transaction holds only watched keys.
fn unwatch(cx: &mut Context<'_>) -> HandlerResult {
    cx.local.transaction = Transaction::default();
    cx.ok()
}

async fn watch(cx: &mut Context<'_>) -> HandlerResult {
    if cx.local.transaction.phase != Phase::Idle {
        return Err(invalid!("WATCH inside MULTI is not allowed"));
    }
    // The client may have pipelined a transaction already, which must not run without its watch. The
    // exception is `CROSSSLOT`, which Redis would return too.
    add_watched_keys(cx).await.inspect_err(|error| cx.session.abort_if(*error != RequestError::CrossSlot))?;
    cx.ok()
}

async fn add_watched_keys(cx: &mut Context<'_>) -> HandlerResult {
    let coordinator = cx.env.coordinator;
    let database = cx.session.database;
    let group = coordinator.route(cx.caller(), Keys::ALL, cx.args, false)?;
    // A new cluster starts at a version that remembers no removals, and leaves it before `MULTI` returns.
    cx.env.cluster.version.wait_for(op::EXEC.since, cx.env.cluster.settings.request_timeout).await;
    let transaction = &mut cx.local.transaction;
    transaction.reserve_watched(cx.args.from(1).map(<[u8]>::len).sum(), cx.args.len() - 1)?;
    let keys: Vec<Bytes> = cx.args.from(1).map(Bytes::copy_from_slice).collect();
    let watched = coordinator.inspect_keys(cx.env.cluster.settings.read, group, move |machine| {
        let state = machine.database(database, None);
        keys.into_iter()
            .map(|key| WatchedKey { group, database, watch: state.watch(&key), key })
            .collect::<Vec<_>>()
    });
    transaction.watched.extend(watched.await?);
    Ok(())
}

/// Queues a command. An error also makes `EXEC` fail.
pub(in crate::server) fn queue(
    env: Env<'_>,
    session: &Session,
    transaction: &mut Transaction,
    spec: &CommandSpec,
    args: Args<'_>,
) -> HandlerResult {
    let mut add = || {
        spec.subcommand(args)?;
        if super::changes::needs_position(args) {
            return Err(invalid!(
                "in a transaction, XGROUP on the change stream takes neither the ID 0 nor MKSTREAM"
            ));
        }
        if transaction.begins_tracking && !session.tracks_reads() && spec.read_keys(args).next().is_some() {
            return Err(invalid!(
                "this read would not be tracked; send CLIENT TRACKING and CLIENT CACHING before MULTI"
            ));
        }
        // The coordinator sees only the flags of the operation, not those of a subcommand such as
        // `FUNCTION LOAD`.
        let may_add_data = spec.resolved(args).flags.has(Flags::DENYOOM);
        if may_add_data && !spec.flags.has(Flags::DENYOOM) {
            env.services.quota.admit()?;
        }
        let queued = match engine_operation(env, spec, args) {
            Some(operation) => Queued::Replicated(
                prepare_replicated(env, session, transaction, operation, args)?,
                spec.index,
            ),
            None => prepare_local(env, transaction, spec, args)?,
        };
        let tracked = spec.read_keys(args).filter(|_| session.tracks_reads());
        let tracked: Vec<Bytes> = tracked.map(Bytes::copy_from_slice).collect();
        let (Queued::Replicated(bytes, _) | Queued::Local(bytes)) = &queued;
        transaction.reserve_command(bytes.len() + tracked.iter().map(Bytes::len).sum::<usize>())?;
        transaction.queued.push(queued);
        transaction.tracked_reads.extend(tracked);
        transaction.may_add_data |= may_add_data;
        transaction.is_paused_with_writes =
            transaction.is_paused_with_writes || pause::may_write(env, spec, args);
        transaction.permissions.get_or_insert_with(|| session.access.permissions().unwrap_or_default());
        Ok(())
    };
    add().inspect_err(|_| transaction.fail())
}

/// The engine's implementation of a command. A keyless command whose handler covers all groups can use it
/// only if there is a single group.
fn engine_operation(env: Env<'_>, spec: &CommandSpec, args: Args<'_>) -> Option<&'static Operation> {
    match env.table.resolve(env, spec, args) {
        Run::Group(operation) => Some(operation),
        // The handler publishes after the group's commands, and can count the recipients.
        _ if spec.flags.has(Flags::PUBSUB) => None,
        _ if env.cluster.replicas.groups() == 1 || spec.keys != Keys::NONE => op::named(spec.name.as_bytes()),
        _ => None,
    }
}

fn prepare_replicated(
    env: Env<'_>,
    session: &Session,
    transaction: &mut Transaction,
    operation: &Operation,
    args: Args<'_>,
) -> Result<Bytes, RequestError> {
    let database = transaction.database.unwrap_or(session.database);
    // Even a transaction of reads goes to the leader.
    let caller = Caller { database, read_only: false, ..env.caller(session) };
    let group = env.coordinator.accept(caller, operation, args)?;
    if let Some(key) = operation.command.keys.of(args).next()
        && transaction.target.get_or_insert_with(|| (group, Bytes::copy_from_slice(key))).0 != group
    {
        return Err(RequestError::CrossSlot);
    }
    transaction.has_writes |= operation.is_write();
    transaction.has_slow_commands |= operation.is_slow();
    transaction.has_scripts |= operation.is_script();
    Ok(Coordinator::encode_queued(caller, operation, args))
}

fn prepare_local(
    env: Env<'_>,
    transaction: &mut Transaction,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<Queued, RequestError> {
    if spec.flags.has(Flags::NO_MULTI) {
        return Err(invalid!("Command not allowed inside a transaction"));
    }
    if spec.flags.has(Flags::READONLY | Flags::WRITE | Flags::ADMIN) {
        return Err(invalid!("'{}' cannot be part of a transaction", spec.name));
    }
    // A `SELECT` that is going to fail leaves the commands after it in their database.
    if spec.traits.has(Traits::SELECTS_DATABASE) && !env.cluster.is_redis_cluster() {
        transaction.database = database_index(args.get(1)).ok().or(transaction.database);
    }
    transaction.sets_context |= spec.traits.has(Traits::SELECTS_DATABASE.and(Traits::AUTHENTICATES));
    let is_client =
        |subcommand, mode| spec.name == "client" && is(args.get(1), subcommand) && is(args.get(2), mode);
    transaction.begins_tracking |= is_client("TRACKING", "ON") || is_client("CACHING", "YES");
    let mut bytes = BytesMut::new();
    write::command(&mut bytes, &args.from(0).collect::<Vec<_>>());
    Ok(Queued::Local(bytes.freeze()))
}

async fn exec(cx: &mut Context<'_>) -> HandlerResult {
    if cx.local.transaction.phase == Phase::Idle {
        return Err(invalid!("EXEC without MULTI"));
    }
    let transaction = std::mem::take(&mut cx.local.transaction);
    execute(cx, &transaction).await.inspect_err(|_| cx.session.abort_if(transaction.sets_context))
}

async fn execute(cx: &mut Context<'_>, transaction: &Transaction) -> HandlerResult {
    cx.local.retry.check()?;
    let Some((group, key)) = validate(cx.session, transaction)? else {
        return write_replies(cx, &transaction.queued, [].into_iter()).await;
    };
    if transaction.may_add_data {
        cx.while_connected(cx.env.coordinator.wait_until_ready(&op::EXEC, 0)).await?;
        cx.env.services.quota.admit().map_err(|error| RequestError::ExecAbort(format!("of: {error}")))?;
    }
    if !transaction.tracked_reads.is_empty() {
        cx.env
            .services
            .tracking
            .record_reads(cx.session.id, transaction.tracked_reads.iter().map(|key| &key[..]));
    }
    let started = Instant::now();
    let reply = cx.execute(group, key, encode(cx.env, cx.session, transaction)).await?;
    count_commands(cx.env, &transaction.queued, &reply, started.elapsed());
    if let Reply::Array(replies) = Reply::of(&reply) {
        return write_replies(cx, &transaction.queued, replies).await;
    }
    write_reply(cx.reply, &reply, cx.session.resp3);
    Ok(())
}

/// The group that executes the transaction, and a key for redirects; `None` if no group is involved.
fn validate<'t>(
    session: &Session,
    transaction: &'t Transaction,
) -> Result<Option<(usize, &'t [u8])>, RequestError> {
    if transaction.phase == Phase::Failed {
        return Err(RequestError::ExecAbort("of previous errors.".into()));
    }
    if transaction
        .permissions
        .as_ref()
        .is_some_and(|it| *it != session.access.permissions().unwrap_or_default())
    {
        return Err(RequestError::ExecAbort("the user's permissions have changed.".into()));
    }
    let watched = transaction.watched.iter().map(|watched| (watched.group, &watched.key[..]));
    let mut keys = transaction.target.iter().map(|(group, key)| (*group, &key[..])).chain(watched);
    let first = keys.next();
    if first.is_some_and(|(first, _)| keys.any(|(group, _)| group != first)) {
        return Err(RequestError::CrossSlot);
    }
    // Commands without keys run in the group of the others, or else in the first one.
    let needs_group = || transaction.queued.iter().any(|it| matches!(it, Queued::Replicated(..)));
    Ok(first.or_else(|| needs_group().then_some((0, &[][..]))))
}

/// The group of a transaction that can join a batch like a single command, because it needs no handler.
pub(in crate::server) fn batchable(
    env: Env<'_>,
    session: &Session,
    transaction: &Transaction,
) -> Option<usize> {
    let is_plain = transaction.phase == Phase::Queueing
        && !(transaction.may_add_data && env.services.quota.is_exceeded())
        && transaction.tracked_reads.is_empty()
        && transaction.queued.iter().all(|queued| matches!(queued, Queued::Replicated(..)));
    validate(session, transaction).ok().flatten().filter(|_| is_plain).map(|(group, _)| group)
}

pub(in crate::server) fn encode(env: Env<'_>, session: &Session, transaction: &Transaction) -> Request {
    let operation = if transaction.has_writes { &op::EXEC } else { &op::EXEC_READ };
    let operands = transaction.operands();
    // A change of a watched key must abort the transaction, however recent it is.
    let max_staleness = session.max_staleness.filter(|_| transaction.watched.is_empty());
    let caller = Caller { max_staleness, ..env.caller(session) };
    let mut request = env.coordinator.encode(caller, operation, operands.iter().map(|operand| &operand[..]));
    if transaction.has_scripts {
        let commands = transaction.queued.iter().filter_map(|queued| match queued {
            Queued::Replicated(command, _) => codec::decode(command).ok(),
            Queued::Local(_) => None,
        });
        let is_script =
            |code| code == op::EVAL_AS.code || op::by_opcode(code).is_some_and(Operation::is_script);
        let scripts = commands.filter(|(code, _)| is_script(*code));
        count_subscribers(env, &mut request, scripts.flat_map(|(_, operands)| operands));
    }
    request
}

/// Adds the commands that the group has executed to the statistics, in equal shares of the `elapsed` time.
pub(in crate::server) fn count_commands(env: Env<'_>, queued: &[Queued], reply: &[u8], elapsed: Duration) {
    let Reply::Array(replies) = Reply::of(reply) else { return };
    let share = elapsed.checked_div(queued.len() as u32).unwrap_or_default();
    let commands = queued.iter().filter_map(|queued| match queued {
        Queued::Replicated(_, index) => Some(*index),
        Queued::Local(_) => None,
    });
    for (index, reply) in commands.zip(replies) {
        env.services.metrics.commands[index].count(env.services.stats.count_if_error(reply), share, 1);
    }
}

/// Converts the group's reply into the reply to `EXEC`, for a transaction that has no local commands.
pub(in crate::server) fn write_reply(out: &mut BytesMut, reply: &[u8], resp3: bool) {
    match Reply::of(reply) {
        Reply::Array(replies) => {
            write::array(out, replies.clone().count());
            replies.for_each(|reply| write_element(out, reply, resp3));
        }
        Reply::Null => write::null_array(out),
        _ => out.extend_from_slice(reply),
    }
}

/// The connection translates a reply to RESP2 at any depth, but normalizes RESP3 only at the top level.
fn write_element(out: &mut BytesMut, reply: &[u8], resp3: bool) {
    if resp3 { write::version_3(out, reply) } else { out.extend_from_slice(reply) }
}

/// Interleaves the group's replies with those of the local commands, which run now.
async fn write_replies<'r>(
    cx: &mut Context<'_>,
    queued: &[Queued],
    mut replies: impl Iterator<Item = &'r [u8]>,
) -> HandlerResult {
    write::array(cx.reply, queued.len());
    for command in queued {
        match command {
            Queued::Local(command) => run_local(cx, command).await?,
            Queued::Replicated(..) => {
                write_element(
                    cx.reply,
                    replies.next().ok_or_else(|| invalid!("incomplete reply"))?,
                    cx.session.resp3,
                );
            }
        }
    }
    Ok(())
}

async fn run_local(cx: &mut Context<'_>, command: &[u8]) -> HandlerResult {
    let mut parser = Parser::default();
    let mut buffer = command.to_vec();
    let mut reply = BytesMut::new();
    parser.parse(&mut buffer).map_err(|error| invalid!("{error}"))?;
    let env = cx.env;
    let args = parser.command(0, &buffer);
    let spec = env.table.catalog.find(args.get(0)).ok_or_else(|| invalid!("unknown queued command"))?;
    let Context { session, local, socket, .. } = cx;
    let mut inner =
        Context { env, session, local, socket: *socket, spec, args, subcommand: "", reply: &mut reply };
    let started = Instant::now();
    if let Err(error) = inner.call(env.table.resolve(env, spec, args)).await {
        reply.clear();
        write::error(&mut reply, &error.to_string());
    }
    let failed = env.services.stats.count_if_error(&reply);
    let elapsed = started.elapsed();
    env.services.metrics.commands[spec.index].count(failed, elapsed, 1);
    env.observe(cx.session, spec, args, failed, elapsed);
    cx.reply.unsplit(reply);
    Ok(())
}
