//! What servers answer by themselves when clients ask, and the state when scripts do.

#![allow(clippy::unnecessary_wraps, reason = "every answer has the same type")]

use bytes::BytesMut;

use crate::{
    commands::{Command, Flags, Keys},
    machine::{Refused, State, operations::Outcome},
    resp::{is, write},
};

/// Writes the reply to a command with these operands.
type Answer = fn(&State, &[&[u8]], &mut BytesMut) -> Outcome;

/// Name, number of arguments as in [`Command`], and what answers it.
const ANSWERS: [(&str, isize, Answer); 3] = [("echo", 2, echo), ("ping", -1, ping), ("time", 1, time)];

/// The command with this name, and its implementation.
pub(super) fn find(name: &[u8]) -> Option<(Command, Answer)> {
    let (name, arity, answer) = ANSWERS.into_iter().find(|(known, ..)| is(name, known))?;
    Some((Command { name, arity, keys: Keys::NONE, flags: Flags::NONE, group: "", summary: "" }, answer))
}

fn echo(_: &State, operands: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    for text in operands {
        write::bulk(reply, text);
    }
    Ok(())
}

fn ping(_: &State, operands: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    match operands {
        [] => write::simple(reply, "PONG"),
        [text] => write::bulk(reply, text),
        _ => return Err(Refused::new("ERR wrong number of arguments for 'ping' command")),
    }
    Ok(())
}

fn time(state: &State, _: &[&[u8]], reply: &mut BytesMut) -> Outcome {
    let now = if state.asked_at.get() > 0 { state.now() } else { state.time()? };
    write::array(reply, 2);
    write::bulk(reply, (now / 1_000).to_string().as_bytes());
    write::bulk(reply, (now % 1_000 * 1_000).to_string().as_bytes());
    Ok(())
}
