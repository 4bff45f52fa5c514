//! Commands that scripts may call but that have no operation, because the server answers them for clients.

use crate::commands::prelude::*;
use crate::spec::{Command, Flags};

/// What such a command does.
#[derive(Clone, Copy)]
pub(crate) enum Local {
    /// Writes the reply for these operands.
    Reply(fn(&Context<'_>, &[&[u8]], &mut BytesMut) -> Outcome),
    Select,
}

/// The name, arity and handler of each command.
const COMMANDS: [(&str, isize, Local); 5] = [
    ("echo", 2, Local::Reply(echo)),
    ("info", -1, Local::Reply(info)),
    ("ping", -1, Local::Reply(ping)),
    ("select", 2, Local::Select),
    ("time", 1, Local::Reply(time)),
];

/// The command with this name, and its implementation.
pub(crate) fn find(name: &[u8]) -> Option<(Command, Local)> {
    let (name, arity, handler) = COMMANDS.into_iter().find(|(known, ..)| is(name, known))?;
    Some((Command { name, arity, keys: Keys::NONE, flags: Flags::NONE, group: "", summary: "" }, handler))
}

fn echo(_: &Context<'_>, operands: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    reply_optional(reply, operands.first().copied())
}

/// Only the version, because every replica must get the same reply.
fn info(_: &Context<'_>, sections: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    if !sections.iter().all(|section| is(section, "server")) {
        return Err(invalid(
            "a script can only call INFO SERVER, because the other sections differ between nodes",
        ));
    }
    reply_bulk(reply, b"# Server\r\nredis_version:7.4.0\r\n")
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
    let now = ctx.date_of(ctx.time()?);
    write::array(reply, 2);
    write::bulk(reply, (now / 1_000).to_string().as_bytes());
    reply_bulk(reply, (now % 1_000 * 1_000).to_string().as_bytes())
}
