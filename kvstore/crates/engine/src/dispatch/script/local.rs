//! Commands that scripts may call but that have no operation, because the server answers them for clients.

use crate::commands::prelude::*;
use crate::spec::{Command, Flags};

/// Writes the reply for these operands.
type LocalHandler = fn(&Context<'_>, &[&[u8]], &mut BytesMut) -> Outcome;

/// The name, arity and handler of each command.
const COMMANDS: [(&str, isize, LocalHandler); 3] = [("echo", 2, echo), ("ping", -1, ping), ("time", 1, time)];

/// The command with this name, and its implementation.
pub(crate) fn find(name: &[u8]) -> Option<(Command, LocalHandler)> {
    let (name, arity, handler) = COMMANDS.into_iter().find(|(known, ..)| is(name, known))?;
    Some((Command { name, arity, keys: Keys::NONE, flags: Flags::NONE, group: "", summary: "" }, handler))
}

fn echo(_: &Context<'_>, operands: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    reply_optional(reply, operands.first().copied())
}

fn ping(_: &Context<'_>, operands: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    match operands {
        [] => write::simple(reply, "PONG"),
        [text] => write::bulk(reply, text),
        _ => return Err(CommandError::WrongArity("ping".into())),
    }
    Ok(())
}

fn time(ctx: &Context<'_>, _: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    let now = ctx.time()?;
    write::array(reply, 2);
    write::bulk(reply, (now / 1_000).to_string().as_bytes());
    reply_bulk(reply, (now % 1_000 * 1_000).to_string().as_bytes())
}
