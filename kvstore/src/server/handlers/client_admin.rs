//! The subcommands of `CLIENT` that act on other connections, which may be on any node.

use std::time::Duration;

use bytes::BytesMut;
use kvstore_engine::{
    ClusterVersion,
    CommandError::{NotAnInteger, Syntax},
    Reply,
};

use super::client_filter::{conditions, kill_filter, list_filter};
use crate::{
    coordinator::{RequestError, invalid},
    resp::{Args, excerpt, is, number, write},
    server::context::{Context, Env, HandlerResult},
    services::clients::Unblock,
};

/// `count-clients filter*`: the reply is the number of clients that `CLIENT KILL filter*` would disconnect.
pub(super) const COUNT_REQUEST: &[u8] = b"count-clients";

/// The result on one node, or the sum over several.
#[derive(Debug, Default)]
struct Outcome {
    /// The number of clients that were killed or unblocked.
    clients: u64,
    /// The lines of `CLIENT LIST`.
    lines: Vec<u8>,
}

pub(super) async fn run_on_all_nodes(cx: &mut Context<'_>) -> HandlerResult {
    if cx.subcommand == "kill" {
        check_kill(cx.env, cx.args.skip(2), cx.session.id).await?;
    }
    // This node goes first, so that invalid arguments are never sent to the others.
    let mut total = run(cx.env, cx.args, Some(cx.session.id))?;
    for (_, reply) in cx.env.call_other_nodes(&cx.args.from(0).collect::<Vec<_>>()).await? {
        match Reply::of(&reply) {
            Reply::Integer(clients) => total.clients += clients.unsigned_abs(),
            _ => total.lines.extend(bulk_payload(&reply).unwrap_or_default()),
        }
    }
    match cx.subcommand {
        "list" => write::bulk(cx.reply, &total.lines),
        "kill" if cx.args.len() == 3 && total.clients == 0 => return Err(invalid!("No such client")),
        "kill" if cx.args.len() > 3 => write::count(cx.reply, total.clients),
        "unblock" => write::count(cx.reply, total.clients),
        _ => return cx.ok(),
    }
    Ok(())
}

/// The payload of `reply`, if it is a RESP bulk string.
fn bulk_payload(reply: &[u8]) -> Option<&[u8]> {
    reply.strip_prefix(b"$")?.splitn(2, |byte| *byte == b'\n').nth(1)?.strip_suffix(b"\r\n")
}

/// Executes a `CLIENT` command that another node has forwarded.
pub(super) fn answer(env: Env<'_>, args: Args<'_>, reply: &mut BytesMut) -> HandlerResult {
    let Outcome { clients, lines } = run(env, args, None)?;
    if lines.is_empty() {
        write::count(reply, clients);
    } else {
        write::bulk(reply, &lines);
    }
    Ok(())
}

/// `caller` is the client that sent the command, if it is connected to this node.
fn run(env: Env<'_>, args: Args<'_>, caller: Option<u64>) -> Result<Outcome, RequestError> {
    let options = args.skip(2);
    let mut outcome = Outcome::default();
    match &args.get(1).to_ascii_lowercase()[..] {
        b"kill" => outcome.clients = env.services.clients.kill(kill_filter(options, caller)?) as u64,
        b"list" => outcome.lines = list(env, options, caller)?.into_bytes(),
        b"pause" => pause(env, options)?,
        b"unblock" => outcome.clients = unblock(env, options)?.into(),
        b"unpause" => env.services.pause.end(),
        _ => return Err(Syntax.into()),
    }
    Ok(outcome)
}

fn pause(env: Env<'_>, options: Args<'_>) -> HandlerResult {
    let millis = number::integer(options.get(0))
        .ok_or_else(|| invalid!("timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| invalid!("timeout is negative"))?;
    let only_writes = match (options.len(), options.get(1)) {
        (1, _) => false,
        (2, mode) if is(mode, "WRITE") || is(mode, "ALL") => is(mode, "WRITE"),
        _ => return Err(invalid!("CLIENT PAUSE mode must be WRITE or ALL")),
    };
    env.services.pause.begin(Duration::from_millis(millis), only_writes);
    Ok(())
}

fn unblock(env: Env<'_>, options: Args<'_>) -> Result<bool, RequestError> {
    let how = match (options.len(), options.get(1)) {
        (1, _) => Unblock::Timeout,
        (2, how) if is(how, "TIMEOUT") => Unblock::Timeout,
        (2, how) if is(how, "ERROR") => Unblock::Error,
        (2, _) => return Err(invalid!("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(Syntax.into()),
    };
    let id = u64::try_from(number::integer(options.get(0)).ok_or(NotAnInteger)?).unwrap_or_default();
    Ok(env.services.clients.with(id, |session| session.handle.unblock(how)).unwrap_or_default())
}

fn list(env: Env<'_>, options: Args<'_>, caller: Option<u64>) -> Result<String, RequestError> {
    let filter = list_filter(options, caller)?;
    let catalog = &env.table.catalog;
    let lines = env.services.clients.collect(|session| filter(session).then(|| session.describe(catalog)));
    Ok(lines.concat())
}

/// Rejects an unknown user, and an address that matches clients of several nodes. An address identifies a
/// connection only within one node: a host can use the same port for connections to different nodes.
async fn check_kill(env: Env<'_>, options: Args<'_>, caller: u64) -> HandlerResult {
    let local = count(env, options, Some(caller))?;
    let filters = || conditions(options);
    for user in
        filters().filter(|(name, _)| is(name, "USER") || is(name, "NOT-USER")).flat_map(|(_, users)| users)
    {
        if env.services.auth.users.find(&String::from_utf8_lossy(user)).is_none() {
            return Err(invalid!("No such user '{}'", excerpt(user)));
        }
    }
    let has_address = options.len() == 1 || filters().any(|(name, _)| is(name, "ADDR"));
    // Earlier releases do not answer the request.
    if !has_address || env.cluster.version.active() < ClusterVersion::V5 {
        return Ok(());
    }
    let request: Vec<_> = [COUNT_REQUEST].into_iter().chain(options.from(0)).collect();
    let replies = env.call_other_nodes(&request).await?;
    let others = replies.iter().filter(|(_, reply)| Reply::of(reply) != Reply::Integer(0)).count();
    match others + usize::from(local > 0) {
        0 | 1 => Ok(()),
        nodes => Err(invalid!(
            "the address matches clients of {nodes} nodes, so none was disconnected; find the client with \
             CLIENT LIST, and use CLIENT KILL ID"
        )),
    }
}

/// Answers [`COUNT_REQUEST`].
pub(super) fn count_matches(env: Env<'_>, options: Args<'_>, reply: &mut BytesMut) -> HandlerResult {
    write::count(reply, count(env, options, None)? as u64);
    Ok(())
}

fn count(env: Env<'_>, options: Args<'_>, caller: Option<u64>) -> Result<usize, RequestError> {
    let matches = kill_filter(options, caller)?;
    Ok(env.services.clients.collect(|session| matches(session).then_some(())).len())
}
