//! Scripts: which way they go, and what all groups keep of them.
//!
//! A group runs them. Those that only read are asked for as other reads are, without an entry in the log; a group that does
//! not know their text yet is told it first, so that clients can name them by their SHA-1.

use std::{
    collections::BTreeSet,
    sync::{PoisonError, RwLock},
};

use bytes::Bytes;

use super::{
    Context, Flags, Row, Run, Told,
    subcommands::{Subcommand, named},
};
use crate::{
    lua::{self, sha1},
    machine::operations::{self as op, Operation},
    resp::{Args, Value, is, write},
    server::{Session, Shared, texts::ok},
};

pub(super) const ROWS: &[Row] = &[
    Row::of(op::EVAL.command, Run::Chosen(eval)),
    Row::of(op::EVAL_RO.command, Run::Later(|cx| Box::pin(read(cx)))),
    Row::of(op::EVALSHA.command, Run::Chosen(evalsha)),
    Row::new(
        "script",
        -2,
        Flags::NOSCRIPT,
        Run::Later(|cx| Box::pin(script(cx))),
        "Keeps scripts, and tells which ones are kept",
    )
    .group("scripting")
    .subcommands(KNOWN),
];

/// Which scripts have said that they only read, by the SHA-1 of their texts. One that is not here goes the way of those that
/// write, which is right for all.
#[derive(Debug, Default)]
pub(in crate::server) struct Seen(RwLock<BTreeSet<String>>);

/// More are not remembered: then it begins anew.
const MAX_SEEN: usize = 1_000;

impl Seen {
    /// Whether a text says that its script only reads; if so, this is remembered.
    fn only_reads(&self, text: &[u8]) -> bool {
        let only_reads = text.starts_with(b"#!") && lua::Flags::of(text).is_ok_and(|flags| flags.no_writes);
        if only_reads {
            let mut seen = self.0.write().unwrap_or_else(PoisonError::into_inner);
            if seen.len() >= MAX_SEEN {
                seen.clear();
            }
            seen.insert(sha1::hex(text));
        }
        only_reads
    }

    /// Whether the text with this SHA-1 has said so.
    fn has(&self, sha: &[u8]) -> bool {
        let seen = self.0.read().unwrap_or_else(PoisonError::into_inner);
        !seen.is_empty() && seen.contains(&*String::from_utf8_lossy(sha).to_lowercase())
    }
}

fn eval(shared: &Shared, args: Args<'_>) -> Run {
    if shared.scripts.only_reads(args.get(1)) {
        Run::Later(|cx| Box::pin(read(cx)))
    } else if shared.room.is_short() {
        Run::Group(&op::EVAL_WITHOUT_ROOM)
    } else {
        Run::Group(&op::EVAL)
    }
}

fn evalsha(shared: &Shared, args: Args<'_>) -> Run {
    Run::Group(if shared.scripts.has(args.get(1)) {
        &op::EVALSHA_RO
    } else if shared.room.is_short() {
        &op::EVALSHA_WITHOUT_ROOM
    } else {
        &op::EVALSHA
    })
}

/// What stands before a script's operands in the command of a client who may not do everything.
pub(in crate::server) struct Rights {
    grant: String,
    code: String,
}

/// The rights that a script takes along to its group; `None` if its client may do everything, or the operation runs no script.
pub(in crate::server) fn rights(shared: &Shared, session: &Session, operation: &Operation) -> Option<Rights> {
    // Other commands were judged when they came.
    if operation.command.group != op::EVAL.command.group {
        return None;
    }
    Some(Rights { grant: session.access.grant(shared.gate.level())?, code: operation.code.to_string() })
}

impl Rights {
    /// The operands behind them.
    pub(in crate::server) fn and<'a, I: IntoIterator<Item = &'a [u8]>>(
        &'a self,
        operands: I,
    ) -> std::iter::Chain<std::array::IntoIter<&'a [u8], 2>, I::IntoIter> {
        [self.grant.as_bytes(), self.code.as_bytes()].into_iter().chain(operands)
    }
}

/// Runs a script that only reads.
async fn read(cx: &mut Context<'_>) -> Told {
    let (shared, args, session) = (cx.shared, cx.args, &*cx.session);
    let (text, patience) = (args.get(1), shared.settings.request_timeout);
    shared.gate.wait_for_command(&op::EVAL_RO, args.len(), patience).await;
    shared.admit(&op::EVAL_RO, args.len() - 1)?;
    let group = shared.group_for(op::EVAL_RO.command.keys, args, session, true)?;
    let ask = |operation: &Operation, script: &[u8]| {
        let operands = [script].into_iter().chain(args.from(2));
        let query = match rights(shared, session, operation) {
            None => shared.query(operation, session.database, operands),
            Some(rights) => shared.query(&op::ASK_AS, session.database, rights.and(operands)),
        };
        shared.ask(group, shared.settings.read, query)
    };
    let mut reply: Bytes = ask(&op::EVALSHA_RO, sha1::hex(text).as_bytes()).await?;
    if reply.starts_with(b"-NOSCRIPT") {
        // Without it the script is answered as well, and its SHA-1 stays unknown.
        let _ = shared.writers[group].write_one(shared.draft(&op::SCRIPT_LOAD, 0, [text]), patience).await;
        reply = ask(&op::EVAL_RO, text).await?;
    }
    cx.reply.extend_from_slice(&reply);
    Ok(())
}

const KNOWN: &[Subcommand] = &[
    Subcommand::new("debug", 3, "(YES|SYNC|NO)", "NO is what holds always: there is no debugger"),
    Subcommand::new("exists", -3, "<sha1> [<sha1> ...]", "Return whether scripts are kept: 1 or 0 for each"),
    Subcommand::new("flush", -2, "[ASYNC|SYNC]", "Forget all scripts"),
    Subcommand::new("kill", 2, "", "Scripts end by themselves: there is none to kill"),
    Subcommand::new("load", 3, "<script>", "Keep a script without running it; return its SHA-1"),
];

async fn script(cx: &mut Context<'_>) -> Told {
    let args = cx.args;
    match named("script", KNOWN, args, cx.reply) {
        None => Ok(()),
        Some("debug") if is(args.get(2), "NO") => {
            ok(cx.reply);
            Ok(())
        }
        Some("debug") if is(args.get(2), "YES") || is(args.get(2), "SYNC") => {
            Err("ERR there is no debugger for scripts; redis-cli --ldb has one on a Redis".into())
        }
        Some("debug") => Err("ERR Use SCRIPT DEBUG YES/SYNC/NO".into()),
        Some("kill") => Err("NOTBUSY No scripts in execution right now.".into()),
        Some("exists") => exists(cx).await,
        Some("flush") => {
            let is_mode = |mode| is(mode, "ASYNC") || is(mode, "SYNC");
            if args.len() > 3 || !args.from(2).all(is_mode) {
                return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
            }
            tell_all(&op::SCRIPT_FLUSH, &[], cx).await
        }
        Some(_) => {
            cx.shared.scripts.only_reads(args.get(2));
            tell_all(&op::SCRIPT_LOAD, &[args.get(2)], cx).await
        }
    }
}

/// Has every group do the same; they all reply alike.
async fn tell_all(operation: &Operation, operands: &[&[u8]], cx: &mut Context<'_>) -> Told {
    admit(cx.shared).await?;
    let replies = cx.shared.write_to_all(operation, 0, operands).await?;
    cx.reply.extend_from_slice(replies.first().ok_or("ERR no reply")?);
    Ok(())
}

/// A script is there if all groups keep it: any of them may be the next one to run it.
async fn exists(cx: &mut Context<'_>) -> Told {
    let shared = cx.shared;
    admit(shared).await?;
    let query = shared.query(&op::SCRIPT_EXISTS, 0, cx.args.from(2));
    let mut are_kept = vec![true; cx.args.len() - 2];
    for group in shared.ask_all(shared.settings.read, &query).await {
        let Value::Array(found) = group? else {
            return Err("ERR unexpected reply".into());
        };
        for (is_kept, found) in are_kept.iter_mut().zip(found) {
            *is_kept &= found == Value::Integer(1);
        }
    }
    write::array(cx.reply, are_kept.len());
    for is_kept in are_kept {
        write::integer(cx.reply, i64::from(is_kept));
    }
    Ok(())
}

/// Scripts are in use as soon as all nodes know them.
async fn admit(shared: &Shared) -> Told {
    shared.gate.wait_for(&op::EVAL, shared.settings.request_timeout).await;
    shared.gate.refusal("script", &op::EVAL).map_or(Ok(()), Err)
}
